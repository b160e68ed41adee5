//! Recycles purged segments, and frees their disk space when the log does not need them again.
//!
//! A purge frees several segments at once, and the log uses them up before the next purge. So they keep their names,
//! and each new segment turns only one of them into the spare. A busy log then never has to zero a segment. With an
//! [archive](super::archive), a purged segment joins that, and the archive's oldest file becomes the spare.
//!
//! A segment is free only when a later segment starts after the purge. A log with few writes may take a long time to
//! fill its current segment, so [`Wal::reclaim`] starts the next one early. On a full disk, that one has only a header.
//!
//! The *spare* is the file that is prepared to become the log's next segment. The log's *base* is its state after the
//! writes so far, except for the entries.

use std::io;
use std::sync::Arc;

use super::archive::name_of;
use super::{AppendError, SPARE, Segment, Wal};
use crate::core::storage::archive::{Catalog, File, free_segments, limit_bytes};
use crate::server::node::storage::disk::{Disk, DiskFile, free_bytes};
use crate::server::node::storage::layout::segment_name;

/// A segment is begun early only if that frees at least this many others.
const PURGED_SEGMENTS_MIN: usize = 2;

/// How many free segments may be left when a purge frees more. The log has shrunk if there are others.
const UNUSED_SEGMENTS_MAX: usize = 2;

impl<D: Disk> Wal<D> {
    /// Frees the space of all purged segments that the archive does not keep. Returns whether it changed the log.
    ///
    /// # Errors
    /// The disk failed. The log then accepts no writes.
    pub(crate) fn reclaim(&mut self) -> io::Result<bool> {
        // The archive's limit follows the free disk space, so it may have fallen since the budget was set.
        self.set_archive_budget(self.archive_budget_bytes)?;
        if self.failure.is_some() {
            return Ok(false);
        }

        // A segment with only purged entries is free once a later segment starts after the purge.
        let purge_point = self.base.purged.index;
        let purged = self.segments.iter().take_while(|segment| segment.highest <= purge_point).count();
        let free = self.free_segments(0);
        assert!(free <= purged, "a free segment has only purged entries");
        if free == 0 && purged < PURGED_SEGMENTS_MIN {
            return Ok(false);
        }

        // The buffer is as large as the largest batch so far, so it is freed too.
        self.buffer = Vec::new();
        self.begin_batch(&[]);
        self.remove_purged(purged - free).map_err(|error| self.fail(error))?;
        Ok(true)
    }

    /// Takes the free segments out of the log. `waiting` further ones are purged, and need a new segment to be free.
    fn remove_purged(&mut self, waiting: usize) -> io::Result<()> {
        if waiting >= PURGED_SEGMENTS_MIN {
            match self.begin_segment_early() {
                // Without space for a new segment, those that are already free can still go.
                Ok(()) | Err(AppendError::Full) => {}
                Err(AppendError::Failed(error)) => return Err(error),
            }
        }
        self.recycle(self.free_segments(0))?;
        self.drop_oversized_spare()
    }

    /// Begins a segment only to free the purged ones before it.
    fn begin_segment_early(&mut self) -> Result<(), AppendError> {
        match self.begin_segment(self.segment_bytes) {
            // The purged segments may be what fills the disk, and then no whole segment would ever fit.
            Err(AppendError::Full) => self.begin_segment(0),
            begun => begun,
        }
    }

    /// Sets the disk space that the archive may take, and removes the files beyond it. Returns the previous budget.
    ///
    /// # Errors
    /// As for [`reclaim`](Wal::reclaim).
    pub(crate) fn set_archive_budget(&mut self, budget_bytes: u64) -> io::Result<u64> {
        let before = std::mem::replace(&mut self.archive_budget_bytes, budget_bytes);
        let size_bytes = self.archive.size_bytes();
        if self.failure.is_none() && size_bytes > self.archive_limit(size_bytes) {
            self.recycle(0).map_err(|error| self.fail(error))?;
        }
        self.publish(&mut self.archive.listing());
        Ok(before)
    }

    /// Recycles a segment after the log has begun another.
    pub(super) fn replace_spare(&mut self) -> io::Result<()> {
        // Free segments normally stay for reuse. But if a purge frees more while others are still unused, the log has
        // shrunk and will not need them all.
        let unused = self.free_segments(1);
        let has_more = self.free_segments(0) > unused;
        let surplus = if has_more { unused.saturating_sub(UNUSED_SEGMENTS_MAX) } else { 0 };
        self.recycle(surplus)
    }

    /// How many segments had only purged entries when a segment began. `age` counts back from the newest segment.
    fn free_segments(&self, age: usize) -> usize {
        free_segments(&self.segments, age)
    }

    /// Takes `count` free segments out of the log, and further ones until there is a spare.
    fn recycle(&mut self, mut count: usize) -> io::Result<()> {
        // No file could be recycled, so the directory need not be listed or synced.
        if self.free_segments(0) == 0 && self.archive.size_bytes() == 0 {
            return Ok(());
        }
        let mut has_spare = self.disk.names()?.iter().any(|name| name == SPARE);
        let archive = Arc::clone(&self.archive);
        let mut listing = archive.listing();
        let evicted = listing.catalog.trim(self.archive_limit(archive.size_bytes()));
        self.discard_archived(evicted, &mut has_spare)?;

        // The oldest segment goes first, so that a crash leaves no gap in the log.
        while (count > 0 || !has_spare)
            && self.free_segments(0) > 0
            && let Some(oldest) = self.segments.pop_front()
        {
            count = count.saturating_sub(1);
            self.retire(oldest, &mut listing.catalog, &mut has_spare)?;
        }
        self.publish(&mut listing);
        drop(listing);
        self.disk.sync_names()
    }

    /// Moves a segment that has left the log to the archive, or discards it.
    fn retire(&self, segment: Segment, catalog: &mut Catalog, has_spare: &mut bool) -> io::Result<()> {
        let newest = self.segments.back().expect("a log keeps the segment that it writes");
        assert!(segment.highest <= newest.purged, "recovery needs no entry of a segment that leaves the log");
        let name = segment_name(segment.number);
        let limit_bytes = self.archive_limit(catalog.size_bytes());
        // Without an archive no segment fits, so its size need not be read.
        let size_bytes = if limit_bytes == 0 { u64::MAX } else { self.disk.open(&name)?.length_bytes()? };
        let (evicted, kept) = catalog.retire(segment, size_bytes, limit_bytes);
        self.discard_archived(evicted, has_spare)?;
        match kept {
            Some(file) => self.disk.rename(&name, &name_of(file)),
            None => self.discard(&name, has_spare),
        }
    }

    fn discard_archived(&self, files: Vec<File>, has_spare: &mut bool) -> io::Result<()> {
        for file in files {
            match self.discard(&name_of(file), has_spare) {
                // An operator may delete the archive's files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                discarded => discarded?,
            }
        }
        Ok(())
    }

    /// Makes a file the spare, or removes it if there is one or the file is too short.
    fn discard(&self, name: &str, has_spare: &mut bool) -> io::Result<()> {
        // A short spare would hide that the disk has no space for a whole segment.
        if *has_spare || self.disk.open(name)?.length_bytes()? < self.segment_bytes as u64 {
            return self.disk.remove(name);
        }
        self.disk.rename(name, SPARE)?;
        *has_spare = true;
        Ok(())
    }

    /// The disk space that an archive of this size may take at present.
    fn archive_limit(&self, size_bytes: u64) -> u64 {
        limit_bytes(self.archive_budget_bytes, size_bytes, &self.segments, || free_bytes(&self.disk.path()?))
    }

    /// Removes a spare that is larger than a segment. It was made for one large batch, and would be reused for ever.
    fn drop_oversized_spare(&self) -> io::Result<()> {
        let length_bytes = self.disk.open(SPARE).and_then(|spare| spare.length_bytes());
        if length_bytes.is_ok_and(|length| length > self.segment_bytes as u64) {
            self.disk.remove(SPARE)?;
        }
        Ok(())
    }
}
