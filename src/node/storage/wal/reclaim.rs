//! Frees the disk space of a purged log without waiting for further writes.
//!
//! A segment can be removed only when a later segment starts after the purge. A log with few writes may take
//! a long time to fill its current segment, so it starts the next one early.

use std::io;

use super::{AppendError, SPARE, Wal};
use crate::node::storage::disk::{Disk, DiskFile};

/// Beginning a segment early must free at least this many.
const PURGED_SEGMENTS_MIN: usize = 2;

impl<D: Disk> Wal<D> {
    /// Removes the segments whose entries are all purged, if there are enough of them.
    ///
    /// # Errors
    /// The disk failed, and the log takes nothing any more.
    pub(crate) fn reclaim(&mut self) -> io::Result<()> {
        let purged = self.segments.iter().take_while(|segment| segment.highest <= self.base.purged.index);
        if self.failure.is_some() || purged.count() < PURGED_SEGMENTS_MIN {
            return Ok(());
        }
        // The buffer is as large as the largest batch so far.
        self.buffer = Vec::new();
        self.begin_batch(&[]);
        let reclaimed = match self.begin_segment() {
            Ok(()) => self.drop_purged_segments().and_then(|()| self.drop_oversized_spare()),
            Err(AppendError::Full) => Ok(()),
            Err(AppendError::Failed(error)) => Err(error),
        };
        reclaimed.map_err(|error| self.fail(error))
    }

    /// A segment that was made for one large batch would otherwise be reused for ever.
    fn drop_oversized_spare(&self) -> io::Result<()> {
        let length_bytes = self.disk.open(SPARE).and_then(|spare| spare.length_bytes());
        if length_bytes.is_ok_and(|length| length > self.segment_bytes as u64) {
            self.disk.remove(SPARE)?;
        }
        Ok(())
    }
}
