//! The write-ahead log: terms, votes, entries and snapshot records, in the order in which they were written.
//!
//! # Batches
//!
//! The log is a sequence of batches. A batch holds all [`Write`]s that were waiting when the previous batch became durable
//! (group commit). It has one checksum and is synced before the next batch begins. So a batch is atomic, as [`Durable`]
//! requires, and recovery can tell two cases apart:
//!
//! - An invalid batch at the end was torn by a crash. It was never acknowledged, so it is dropped.
//! - An invalid batch before a valid one was once durable. The log is corrupt and is [refused](OpenError::Damaged), because
//!   a member must not forget its votes and acknowledgements.
//!
//! To extend this to the last batch, an empty batch follows it [once it is durable](Wal::mark_end). The next batch
//! overwrites this end marker. The marker is not synced, so after a power failure a corrupt last batch may look torn.
//!
//! # Segments
//!
//! Batches are stored in segments: files of a fixed size that are filled with zeros before use, so that a sync updates no
//! file system metadata. Another thread should [preallocate](prepare_spare) them. Otherwise the log does it on demand.
//!
//! A segment starts with the state after all earlier segments, except for the entries: the term, the vote, the latest
//! snapshot record and the purge point. The oldest segment can be recycled once the newest one starts with a purge point beyond
//! its entries. Every checksum covers the segment's number, so the old batches of a recycled segment are invalid.
//!
//! # Errors
//!
//! After a failed write or sync the content of the disk is unknown, and a later success would prove nothing. The log then
//! accepts no writes until [`Wal::open`] has read it again. A disk without space for a new segment is different: nothing
//! has been written, and the batch can be retried.
//!
//! Left out: reading entries that are not purged from an open log (a node keeps them in memory), compression and encryption.

mod archive;
mod reclaim;
mod recovery;
mod segment;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use self::archive::Archive;
pub use self::recovery::{Batch, OpenError, Summary, cut_torn, inspect};
pub(super) use self::segment::MAGIC as SEGMENT_MAGIC;
use self::segment::{FRAME_HEADER_BYTES, Header, frame_bytes, seal};
use crate::codec::{Wire, Writer};
use crate::node::storage::disk::tracking::BatchHeader;
use crate::node::storage::disk::{Disk, DiskFile, explain_overwrite, is_full};
use crate::node::storage::layout::segment_name;
use crate::raft::{Bytes, Durable, EntryId, HardState, Index, SnapshotMeta, Write};

/// The default size of a segment. A larger batch gets a larger segment.
pub const SEGMENT_BYTES: usize = 16 << 20;

/// The preallocated segment, and the temporary names of the log's next segment and of a new preallocated one.
const SPARE: &str = "spare";
const NEXT: &str = "next";
const SPARE_WRITING: &str = "spare-writing";

/// How much of a segment is zeroed between two syncs, so that no other sync waits for all of it.
const CHUNK_BYTES: usize = 1 << 20;

/// The size of one write of zeros. Linux caches a file in folios of that size, and each later write and sync of a
/// batch visits every block of its folio.
const ZEROS_BYTES: usize = 4 << 10;

/// The state after all writes so far, except for the entries.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Base {
    hard_state: HardState,
    snapshot: SnapshotMeta,
    purged: EntryId,
}

impl Base {
    fn of(disk: &Durable<Bytes>) -> Base {
        Base { hard_state: disk.hard_state, snapshot: disk.snapshot.clone(), purged: disk.purged }
    }

    fn take(&mut self, write: &Write<Bytes>) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(snapshot) = &write.snapshot {
            self.snapshot.clone_from(snapshot);
        }
        self.purged = write.purge.map_or(self.purged, |purge| purge.to);
    }
}

/// What decides when a segment can be recycled, and which entries it has.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u64,
    /// What was purged when it began.
    purged: Index,
    /// The highest index of an entry in it.
    highest: Index,
    /// The lowest index from which a write in it [replaces](archive::replaced_from) entries.
    lowest: Index,
}

impl Segment {
    fn new(number: u64, purged: Index) -> Segment {
        Segment { number, purged, highest: Index::ZERO, lowest: Index(u64::MAX) }
    }

    fn take(&mut self, write: &Write<Bytes>) {
        self.highest = write.entries.last().map_or(self.highest, |last| self.highest.max(last.id.index));
        self.lowest = archive::replaced_from(write).map_or(self.lowest, |from| self.lowest.min(from));
    }
}

/// A log that is open to be written.
#[derive(Debug)]
pub struct Wal<D: Disk> {
    disk: D,
    /// A random id that distinguishes this log's segments from those of any other.
    id: u64,
    segment_bytes: usize,
    /// Oldest first; the last one is being written.
    segments: VecDeque<Segment>,
    file: D::File,
    /// The size of the file, and where the next batch goes.
    capacity: usize,
    offset: usize,
    next_batch: u64,
    base: Base,
    buffer: Vec<u8>,
    /// The message of the first failure. After it, the log accepts no writes.
    failure: Option<String>,
    last_sync: Duration,
    archive: Arc<Archive>,
    archive_budget_bytes: u64,
}

/// Why a batch was not taken.
#[derive(Debug)]
pub enum AppendError {
    /// There is no room on the disk. Nothing was written; the same may be tried again.
    Full,
    /// The disk failed, now or before. What it holds is not known: the node must stop.
    Failed(io::Error),
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AppendError::Full => write!(f, "the disk has no space for a new log segment"),
            AppendError::Failed(error) => write!(f, "the log can no longer be written: {error}"),
        }
    }
}

impl std::error::Error for AppendError {}

impl<D: Disk> Wal<D> {
    /// Makes a log that begins with the content of `genesis`, which has no entries. `id` should be drawn at random.
    ///
    /// # Errors
    /// There is a log already ([`io::ErrorKind::AlreadyExists`]), or the disk failed.
    ///
    /// # Panics
    /// `genesis` has entries.
    pub fn create(disk: D, id: u64, genesis: &Durable<Bytes>, segment_bytes: usize) -> io::Result<Wal<D>> {
        assert!(genesis.entries.is_empty(), "a log begins without entries");
        if recovery::segments(&disk)?.next().is_some() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "a write-ahead log already exists"));
        }
        let base = Base::of(genesis);
        let header = Header { log: id, number: 1, first_batch: 1 };
        let (file, capacity, offset) = begin(&disk, header, &base, segment_bytes, 0)?;
        let segments = VecDeque::from([Segment::new(1, base.purged.index)]);
        let next_batch = 2;
        let buffer = Vec::new();
        Ok(Wal {
            disk,
            id,
            segment_bytes,
            segments,
            file,
            capacity,
            offset,
            next_batch,
            base,
            buffer,
            failure: None,
            last_sync: Duration::ZERO,
            archive: Arc::default(),
            archive_budget_bytes: 0,
        })
    }

    /// Opens a log, and returns what it holds: all that was ever acknowledged, and perhaps the one batch after it.
    ///
    /// # Errors
    /// There is no log, it is damaged, or the disk failed. Nothing was changed.
    pub fn open(disk: D, segment_bytes: usize) -> Result<(Wal<D>, Durable<Bytes>), OpenError> {
        let (summary, durable) = recovery::read(&disk, |_| ())?;
        let Summary { log: id, end_bytes, next_batch, segments, .. } = summary;
        let last = segments.back().expect("a log has a segment");
        let mut file = disk.open(&segment_name(last.number))?;
        // A process that was killed may have left the last batch with the system alone.
        file.sync()?;
        let capacity = usize::try_from(file.length_bytes()?).unwrap_or(usize::MAX);
        let base = Base::of(&durable);
        let buffer = Vec::new();
        let wal = Wal {
            disk,
            id,
            segment_bytes,
            segments,
            file,
            capacity,
            offset: end_bytes,
            next_batch,
            base,
            buffer,
            failure: None,
            last_sync: Duration::ZERO,
            archive: Arc::default(),
            archive_budget_bytes: 0,
        };
        Ok((wal, durable))
    }

    /// Writes these as one batch, and returns when it is durable.
    ///
    /// # Errors
    /// See [`AppendError`].
    pub fn append(&mut self, writes: &[Write<Bytes>]) -> Result<(), AppendError> {
        if let Some(failure) = &self.failure {
            return Err(AppendError::Failed(io::Error::other(failure.clone())));
        }
        self.begin_batch(writes);
        let begins_segment = self.offset + frame_bytes(self.buffer.len()) > self.capacity;
        if begins_segment {
            self.begin_segment()?;
        }
        let segment = self.segments.back_mut().expect("a log has a segment");
        seal(&mut self.buffer, self.id, segment.number, self.next_batch);
        let written = self.file.write_at(self.offset as u64, &self.buffer).and_then(|()| {
            let begun = Instant::now();
            let synced = self.file.sync();
            self.last_sync = begun.elapsed();
            synced
        });
        if written.is_ok()
            && let Some(tracker) = self.disk.tracker()
        {
            let bytes = *self.buffer.first_chunk().expect("a frame has a header");
            tracker.appended(BatchHeader { segment: segment.number, offset: self.offset as u64, bytes });
        }
        for write in writes {
            self.base.take(write);
            segment.take(write);
        }
        self.offset += self.buffer.len();
        self.next_batch += 1;
        let recycled = |()| if begins_segment { self.replace_spare() } else { Ok(()) };
        let appended = written.map_err(explain_overwrite).and_then(recycled);
        appended.map_err(|error| AppendError::Failed(self.fail(error)))?;
        if writes.iter().any(|write| write.purge.is_some()) {
            self.publish(&mut self.archive.catalog());
        }
        Ok(())
    }

    /// Remembers a failure, so that later writes report the same cause.
    fn fail(&mut self, error: io::Error) -> io::Error {
        self.failure = Some(error.to_string());
        error
    }

    /// Its id, which tells it from any other log.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The file that is being written, and where the next batch goes in it.
    #[must_use]
    pub fn end(&self) -> (String, usize) {
        (segment_name(self.segments.back().expect("a log has a segment").number), self.offset)
    }

    /// How long the disk took to make the last batch durable that was written.
    #[must_use]
    pub fn last_sync(&self) -> Duration {
        self.last_sync
    }

    /// The size of the batch that was just appended.
    pub(crate) fn last_batch_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// The size of an ordinary segment.
    pub(crate) fn segment_bytes(&self) -> usize {
        self.segment_bytes
    }

    /// The number of the segment that is being written.
    #[must_use]
    pub fn segment(&self) -> u64 {
        self.segments.back().expect("a log has a segment").number
    }

    /// Writes the end marker: an empty batch which shows that the last batch was durable.
    ///
    /// # Errors
    /// The disk failed. The log then accepts no writes, as after a failed [`append`](Wal::append).
    pub fn mark_end(&mut self) -> io::Result<()> {
        self.begin_batch(&[]);
        if self.failure.is_some() || self.offset + frame_bytes(self.buffer.len()) > self.capacity {
            return Ok(());
        }
        let segment = self.segments.back().expect("a log has a segment");
        seal(&mut self.buffer, self.id, segment.number, self.next_batch);
        let written = self.file.write_at(self.offset as u64, &self.buffer);
        written.map_err(|error| self.fail(explain_overwrite(error)))
    }

    /// Encodes a batch into the buffer, leaving space for its header.
    fn begin_batch(&mut self, writes: &[Write<Bytes>]) {
        self.buffer.clear();
        self.buffer.resize(FRAME_HEADER_BYTES, 0);
        self.buffer.put_count(writes.len());
        writes.iter().for_each(|write| write.encode(&mut self.buffer));
    }

    /// Switches to a new segment with space for the batch in the buffer.
    fn begin_segment(&mut self) -> Result<(), AppendError> {
        let number = self.segments.back().expect("a log has a segment").number + 1;
        let header = Header { log: self.id, number, first_batch: self.next_batch };
        match begin(&self.disk, header, &self.base, self.segment_bytes, frame_bytes(self.buffer.len())) {
            Ok((file, capacity, offset)) => {
                self.segments.push_back(Segment::new(number, self.base.purged.index));
                self.file = file;
                self.capacity = capacity;
                self.offset = offset;
                self.next_batch += 1;
                Ok(())
            }
            // The segment has its name only when it is complete.
            Err(error) if is_full(&error) => Err(AppendError::Full),
            Err(error) => Err(AppendError::Failed(self.fail(error))),
        }
    }
}

/// Makes a segment: its header and its first batch, which holds `base`, with room for another one of `needed_bytes`.
/// Returns the file, its size, and where that goes.
fn begin<D: Disk>(
    disk: &D,
    header: Header,
    base: &Base,
    segment_bytes: usize,
    needed_bytes: usize,
) -> io::Result<(D::File, usize, usize)> {
    let mut start = header.to_bytes();
    let mut batch = vec![0; FRAME_HEADER_BYTES];
    base.hard_state.encode(&mut batch);
    base.snapshot.encode(&mut batch);
    base.purged.encode(&mut batch);
    seal(&mut batch, header.log, header.number, header.first_batch);
    start.extend_from_slice(&batch);
    let wanted = segment_bytes.max(start.len() + needed_bytes);
    let (mut file, capacity) = next(disk, wanted)?;
    file.write_at(0, &start)?;
    file.sync()?;
    disk.rename(NEXT, &segment_name(header.number))?;
    disk.sync_names()?;
    Ok((file, capacity, start.len()))
}

/// Returns a zeroed or recycled segment named [`NEXT`].
fn next<D: Disk>(disk: &D, wanted_bytes: usize) -> io::Result<(D::File, usize)> {
    // Another one may take the spare segment's name at any time, so it is opened under one that is the log's alone.
    match disk.rename(SPARE, NEXT) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        renamed => {
            renamed?;
            let file = disk.open(NEXT)?;
            let length = usize::try_from(file.length_bytes()?).unwrap_or(usize::MAX);
            if length >= wanted_bytes {
                return Ok((file, length));
            }
        }
    }
    Ok((preallocate(disk, NEXT, wanted_bytes)?, wanted_bytes))
}

/// Preallocates a segment unless one is ready. Any thread may call this while the log is written.
///
/// # Errors
/// The disk failed or is full.
pub fn prepare_spare(disk: &impl Disk, segment_bytes: usize) -> io::Result<()> {
    if disk.names()?.iter().any(|name| name == SPARE) {
        return Ok(());
    }
    preallocate(disk, SPARE_WRITING, segment_bytes)?;
    disk.rename(SPARE_WRITING, SPARE)
}

/// Creates a file that is filled with zeros.
fn preallocate<D: Disk>(disk: &D, name: &str, length_bytes: usize) -> io::Result<D::File> {
    let zeros = vec![0; length_bytes.min(ZEROS_BYTES)];
    let mut file = disk.create(name)?;
    let written = (0..length_bytes).step_by(ZEROS_BYTES).try_for_each(|offset| {
        let end = length_bytes.min(offset + ZEROS_BYTES);
        file.write_at(offset as u64, &zeros[..end - offset])?;
        if end == length_bytes || end.is_multiple_of(CHUNK_BYTES) { file.sync() } else { Ok(()) }
    });
    if let Err(error) = written {
        // Others may need the room that it takes.
        drop(disk.remove(name));
        return Err(error);
    }
    Ok(file)
}

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod tests;
