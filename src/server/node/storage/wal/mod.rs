//! The write-ahead log: terms, votes, entries and snapshot records, in the order in which they were written.
//!
//! The *spare* is the file that is prepared to become the log's next segment.
//!
//! # Batches
//!
//! The log is a sequence of batches. A batch holds all [`Write`]s that were waiting when the previous batch became
//! durable (group commit). It has one checksum and is synced before the next batch begins. So a batch is atomic, as
//! [`Durable`] requires, and recovery can tell two cases apart:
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
//! Batches are stored in segments: files of a fixed size that are filled with zeros before use, so that a sync updates
//! no file system metadata. Another thread should [preallocate](prepare_spare) them. Otherwise the log does it on
//! demand.
//!
//! A segment starts with the state after all earlier segments, except for the entries: the term, the vote, the latest
//! snapshot record and the purge point. The oldest segment can be recycled once the newest one starts with a purge
//! point beyond its entries. Every checksum covers the segment's number, so the old batches of a recycled segment are
//! invalid.
//!
//! # Errors
//!
//! After a failed write or sync the content of the disk is unknown, and a later success would prove nothing. The log
//! then accepts no writes until [`Wal::open`] has read it again. That may read a batch which only the page cache has, so
//! it writes the last batch once more. A disk without space for a new segment is different: nothing has been written,
//! and the batch can be retried.
//!
//! Left out: reading entries that are not purged from an open log (a node keeps them in memory), compression and
//! encryption.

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
use self::segment::{ALIGNMENT, FRAME_HEADER_BYTES, Header, frame_at, frame_bytes, seal};
use crate::core::codec::{Wire, Writer};
use crate::core::raft::{Bytes, Durable, EntryId, HardState, SnapshotMeta, Write};
use crate::core::storage::archive::Segment;
use crate::server::node::storage::disk::tracking::BatchHeader;
use crate::server::node::storage::disk::{Disk, DiskFile, explain_overwrite, is_full, sync_found};
use crate::server::node::storage::files::evict;
use crate::server::node::storage::layout::segment_name;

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

    fn apply(&mut self, write: &Write<Bytes>) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(snapshot) = &write.snapshot {
            self.snapshot.clone_from(snapshot);
        }
        if let Some(purge) = write.purge {
            self.purged = purge.to;
        }
    }
}

/// A segment that is durable under its name, and has only its first batch.
struct NewSegment<F> {
    file: F,
    /// The size of the file, and where the second batch goes.
    capacity: usize,
    offset: usize,
}

/// A log that is open for writing.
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
    /// Whether the disk may have the header of an earlier process's torn batch where the next batch goes.
    may_be_torn: bool,
    base: Base,
    buffer: Vec<u8>,
    /// The message of the first failure. After it, the log accepts no writes.
    failure: Option<String>,
    last_sync: Duration,
    archive: Arc<Archive>,
    archive_budget_bytes: u64,
}

/// Why a batch was not appended.
#[derive(Debug)]
pub enum AppendError {
    /// The disk has no space for a new segment. Nothing was written, so the batch can be retried.
    Full,
    /// The disk failed, in this call or an earlier one. Its content is unknown, so the member must stop.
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
    /// Creates a log that begins with the content of `genesis`, which has no entries. `id` should be random.
    ///
    /// # Errors
    /// A log already exists ([`io::ErrorKind::AlreadyExists`]), or the disk failed.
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
        let NewSegment { file, capacity, offset } = create_segment(&disk, header, &base, segment_bytes, 0)?;
        let segments = VecDeque::from([Segment::new(1, base.purged.index)]);
        Ok(Wal {
            disk,
            id,
            segment_bytes,
            segments,
            file,
            capacity,
            offset,
            // The first batch holds `base`.
            next_batch: 2,
            may_be_torn: false,
            base,
            buffer: Vec::new(),
            failure: None,
            last_sync: Duration::ZERO,
            archive: Arc::default(),
            archive_budget_bytes: 0,
        })
    }

    /// Opens a log, and returns its content: every acknowledged batch, and perhaps the one batch after them. All of it
    /// is durable then.
    ///
    /// # Errors
    /// There is no log, it is damaged, or the disk failed. Nothing was changed.
    pub fn open(disk: D, segment_bytes: usize) -> Result<(Wal<D>, Durable<Bytes>), OpenError> {
        sync_segments(&disk)?;
        let mut last_offset = None;
        let (summary, durable) = recovery::read(&disk, |batch| {
            if batch.begins_segment {
                last_offset = None;
            } else if !batch.writes.is_empty() {
                last_offset = Some(batch.offset_bytes);
            }
        })?;
        let file = rewrite_last_batch(&disk, &summary, last_offset)?;
        let Summary { log: id, end_bytes, next_batch, segments, .. } = summary;
        let capacity = usize::try_from(file.length_bytes()?).unwrap_or(usize::MAX);
        let wal = Wal {
            disk,
            id,
            segment_bytes,
            segments,
            file,
            capacity,
            offset: end_bytes,
            next_batch,
            may_be_torn: true,
            base: Base::of(&durable),
            buffer: Vec::new(),
            failure: None,
            last_sync: Duration::ZERO,
            archive: Arc::default(),
            archive_budget_bytes: 0,
        };
        Ok((wal, durable))
    }

    /// Appends the writes as one batch, and returns when it is durable.
    ///
    /// # Errors
    /// See [`AppendError`].
    pub fn append(&mut self, writes: &[Write<Bytes>]) -> Result<(), AppendError> {
        // After a failure the content of the disk is unknown, so a later success would prove nothing.
        if let Some(failure) = &self.failure {
            return Err(AppendError::Failed(io::Error::other(failure.clone())));
        }

        if self.may_be_torn {
            self.erase_torn_batch().map_err(AppendError::Failed)?;
        }

        // A batch is atomic through its one checksum, so it never spans two segments.
        self.begin_batch(writes);
        let begins_segment = !self.batch_fits();
        if begins_segment {
            self.begin_segment(self.segment_bytes)?;
        }
        debug_assert!(self.batch_fits(), "a new segment has space for the batch that needs it");
        debug_assert!(
            self.offset.is_multiple_of(ALIGNMENT),
            "recovery looks for frames only at aligned offsets"
        );

        let written = self.write_batch();
        let segment = self.segments.back_mut().expect("a log has a segment");
        for write in writes {
            self.base.apply(write);
            segment.add(write);
        }
        self.offset += self.buffer.len();
        self.next_batch += 1;
        written.map_err(|error| AppendError::Failed(self.fail(explain_overwrite(error))))?;

        // The new segment may have used up the spare, and may have freed older segments.
        if begins_segment {
            self.replace_spare().map_err(|error| AppendError::Failed(self.fail(error)))?;
        }
        // Readers of the archive get only purged entries, so only a purge changes what they may read.
        if writes.iter().any(|write| write.purge.is_some()) {
            self.publish(&mut self.archive.listing());
        }
        Ok(())
    }

    /// Durably overwrites the header of a torn batch with the end marker.
    ///
    /// The next batch often has the same entries. If it were torn too, its sectors could complete the old batch, which
    /// would then appear after a start has done without it. A start does not erase it, because one that refuses the log
    /// must change nothing.
    fn erase_torn_batch(&mut self) -> io::Result<()> {
        self.mark_end()?;
        self.file.sync().map_err(|error| self.fail(explain_overwrite(error)))?;
        self.may_be_torn = false;
        Ok(())
    }

    /// Writes the batch in the buffer at the end of the log, and syncs it.
    fn write_batch(&mut self) -> io::Result<()> {
        let segment = self.segment();
        let offset = self.offset as u64;
        seal(&mut self.buffer, self.id, segment, self.next_batch);
        self.file.write_at(offset, &self.buffer)?;

        let begun = Instant::now();
        let synced = self.file.sync();
        self.last_sync = begun.elapsed();
        synced?;

        // The tracker rereads a recent batch from time to time, to notice an overwritten file.
        if let Some(tracker) = self.disk.tracker() {
            let bytes = *self.buffer.first_chunk().expect("a frame has a header");
            tracker.appended(BatchHeader { segment, offset, bytes });
        }
        Ok(())
    }

    /// Remembers a failure, so that later writes report the same cause.
    fn fail(&mut self, error: io::Error) -> io::Error {
        self.failure = Some(error.to_string());
        error
    }

    /// The random id that distinguishes this log from any other.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The file that is being written, and where the next batch goes in it.
    #[must_use]
    pub fn end(&self) -> (String, usize) {
        (segment_name(self.segment()), self.offset)
    }

    /// How long the sync of the latest batch took.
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
        // After a failure, the last batch may not be durable.
        if self.failure.is_some() {
            return Ok(());
        }
        // The marker only helps to detect corruption, which is not worth a new segment.
        if !self.batch_fits() {
            return Ok(());
        }

        // The offset and the batch number stay, so that the next batch overwrites the marker.
        let segment = self.segment();
        seal(&mut self.buffer, self.id, segment, self.next_batch);
        let written = self.file.write_at(self.offset as u64, &self.buffer);
        written.map_err(|error| self.fail(explain_overwrite(error)))
    }

    /// Encodes a batch into the buffer, leaving space for its header.
    fn begin_batch(&mut self, writes: &[Write<Bytes>]) {
        self.buffer.clear();
        self.buffer.resize(FRAME_HEADER_BYTES, 0);
        self.buffer.put_count(writes.len());
        for write in writes {
            write.encode(&mut self.buffer);
        }
    }

    /// Whether the current segment has space for the batch in the buffer.
    fn batch_fits(&self) -> bool {
        self.offset + frame_bytes(self.buffer.len()) <= self.capacity
    }

    /// Switches to a new segment of at least `size_bytes`, with space for the batch in the buffer.
    fn begin_segment(&mut self, size_bytes: usize) -> Result<(), AppendError> {
        assert!(self.failure.is_none(), "nothing is written after a failure");
        let number = self.segment() + 1;
        let header = Header { log: self.id, number, first_batch: self.next_batch };
        let needed_bytes = frame_bytes(self.buffer.len());
        match create_segment(&self.disk, header, &self.base, size_bytes, needed_bytes) {
            Ok(NewSegment { file, capacity, offset }) => {
                self.segments.push_back(Segment::new(number, self.base.purged.index));
                self.file = file;
                self.capacity = capacity;
                self.offset = offset;
                self.next_batch += 1;
                Ok(())
            }
            // A segment gets its name only when it is complete, so the log is unchanged and can go on.
            Err(error) if is_full(&error) => Err(AppendError::Full),
            Err(error) => Err(AppendError::Failed(self.fail(error))),
        }
    }
}

/// Syncs the segments before they are read. They may be a fresh copy, or end with the batch of a killed process.
fn sync_segments(disk: &impl Disk) -> io::Result<()> {
    let mut numbers = recovery::segments(disk)?.peekable();
    while let Some(number) = numbers.next() {
        let mut file = disk.open(&segment_name(number))?;
        sync_found(&mut file)?;
        // Only the last segment is written. The start should read what the disk has of it, and not what a failed sync
        // has left in the cache.
        if let (None, Some(local)) = (numbers.peek(), file.as_local()) {
            evict(local);
        }
    }
    // The previous process may have ended between a rename and its sync.
    disk.sync_names()
}

/// Writes the last batch again, and returns its segment. `last_offset` is that of the last batch with writes in the last
/// segment.
fn rewrite_last_batch<D: Disk>(
    disk: &D,
    summary: &Summary,
    last_offset: Option<usize>,
) -> io::Result<D::File> {
    let mut file = disk.open(&summary.last_file())?;
    // After a failed sync, Linux keeps the batch readable and marks its pages as clean. An eviction is only advice, and
    // only a write makes a later sync store them. A batch begins when the previous one is durable, so one is enough.
    if let Some(offset) = last_offset {
        let mut frame = vec![0; summary.end_bytes - offset];
        file.read_at(offset as u64, &mut frame)?;
        let number = summary.segments.back().expect("a log has a segment").number;
        let header = Header { log: summary.log, number, first_batch: summary.next_batch - 1 };
        // The kernel may have evicted such pages since they were first read.
        if frame_at(&frame, 0, header).is_none() {
            let name = summary.last_file();
            return Err(io::Error::other(format!(
                "the last batch of {name} changed while it was read. Start again"
            )));
        }
        file.write_at(offset as u64, &frame).map_err(explain_overwrite)?;
        file.sync().map_err(explain_overwrite)?;
    }
    Ok(file)
}

/// Creates a segment whose first batch holds `base`, with space for a second batch of `needed_bytes`.
fn create_segment<D: Disk>(
    disk: &D,
    header: Header,
    base: &Base,
    segment_bytes: usize,
    needed_bytes: usize,
) -> io::Result<NewSegment<D::File>> {
    let mut start = header.to_bytes();
    let mut batch = vec![0; FRAME_HEADER_BYTES];
    base.hard_state.encode(&mut batch);
    base.snapshot.encode(&mut batch);
    base.purged.encode(&mut batch);
    seal(&mut batch, header.log, header.number, header.first_batch);
    start.extend_from_slice(&batch);

    // The file gets its name only once its start is durable, so recovery never finds a half-written header.
    let wanted = segment_bytes.max(start.len() + needed_bytes);
    let (mut file, capacity) = take_next_file(disk, wanted)?;
    file.write_at(0, &start)?;
    file.sync()?;
    disk.rename(NEXT, &segment_name(header.number))?;
    // The segment is part of the log now. So even a lack of space must not have the kind that lets the log go on with
    // the previous segment.
    disk.sync_names().map_err(|error| if is_full(&error) { io::Error::other(error) } else { error })?;
    Ok(NewSegment { file, capacity, offset: start.len() })
}

/// Returns a file named [`NEXT`] of at least this size, and its size. It is the spare if that is large enough.
fn take_next_file<D: Disk>(disk: &D, wanted_bytes: usize) -> io::Result<(D::File, usize)> {
    // The preallocator may replace the spare at any time, so the log first gives it a name that only the log uses.
    let has_spare = match disk.rename(SPARE, NEXT) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(error),
    };
    if has_spare {
        let file = disk.open(NEXT)?;
        let length = usize::try_from(file.length_bytes()?).unwrap_or(usize::MAX);
        if length >= wanted_bytes {
            return Ok((file, length));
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
    // The log may take the spare at any time, so the file gets that name only when it is complete.
    preallocate(disk, SPARE_WRITING, segment_bytes)?;
    disk.rename(SPARE_WRITING, SPARE)
}

/// Creates a file that is filled with zeros.
fn preallocate<D: Disk>(disk: &D, name: &str, length_bytes: usize) -> io::Result<D::File> {
    let mut file = disk.create(name)?;
    if let Err(error) = write_zeros(&mut file, length_bytes) {
        // The disk may be full, and the unfinished file would only take space.
        drop(disk.remove(name));
        return Err(error);
    }
    Ok(file)
}

/// Durably fills the start of a file with zeros.
fn write_zeros(file: &mut impl DiskFile, length_bytes: usize) -> io::Result<()> {
    let zeros = vec![0; length_bytes.min(ZEROS_BYTES)];
    for offset in (0..length_bytes).step_by(ZEROS_BYTES) {
        let end = length_bytes.min(offset + ZEROS_BYTES);
        file.write_at(offset as u64, &zeros[..end - offset])?;
        if end == length_bytes || end.is_multiple_of(CHUNK_BYTES) {
            file.sync()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod tests;
