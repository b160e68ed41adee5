//! Reads a log: its content, its end, and whether it is torn or corrupt.
//!
//! The log's *base* is its state after the writes so far, except for the entries.

mod scan;

use std::collections::VecDeque;
use std::fmt;
use std::io;

use super::segment::{
    ALIGNMENT, FRAME_HEADER_BYTES, Frame, HEADER_BYTES, Header, batch_named_at, frame_at, later_frame,
};
use super::{Base, Segment};
use crate::core::codec::{DecodeError, Reader, Wire, from_bytes};
use crate::core::raft::{Bytes, Durable, EntryId, HardState, SnapshotMeta, Write};
use crate::server::node::storage::corruption::{Corruption, Kind, REPLACE_OR_SALVAGE, USE_ITS_VERSION};
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{segment_name, segment_number};

/// Why a log was not opened. Nothing was changed.
#[derive(Debug)]
pub enum OpenError {
    /// There is no log.
    Missing,
    /// The log is corrupt, or has a format that this build cannot read.
    Damaged(Corruption),
    /// The disk failed.
    Disk(io::Error),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Missing => write!(f, "no write-ahead log found"),
            OpenError::Damaged(damage) => damage.fmt(f),
            OpenError::Disk(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<io::Error> for OpenError {
    /// An I/O error may wrap a [`Corruption`].
    fn from(error: io::Error) -> OpenError {
        error.downcast().map_or_else(OpenError::Disk, OpenError::Damaged)
    }
}

/// A batch of the log, as it is read.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// The name of its segment.
    pub file: &'a str,
    /// Its offset in that file.
    pub offset_bytes: usize,
    /// Its number.
    pub number: u64,
    /// Whether it is the first of a segment, which repeats the state after the earlier segments.
    pub begins_segment: bool,
    /// Its writes. The first batch of a segment and the end marker have none.
    pub writes: &'a [Write<Bytes>],
}

/// How far a log reaches.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The id of the log.
    pub log: u64,
    /// Where the next batch goes in the last segment.
    pub end_bytes: usize,
    /// The number of the next batch.
    pub next_batch: u64,
    /// Whether an incomplete batch lies there: a crash has interrupted it, or it is being written.
    pub is_torn: bool,
    /// Whether the last file has a size that no segment is created with, which means that it was truncated.
    pub is_cut: bool,
    pub(super) segments: VecDeque<Segment>,
}

impl Summary {
    /// How many segments there are.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The file of the last segment.
    #[must_use]
    pub fn last_file(&self) -> String {
        segment_name(self.segments.back().expect("a log has a segment").number)
    }
}

/// The numbers of the segments, ascending.
pub(super) fn segments(disk: &impl Disk) -> io::Result<impl Iterator<Item = u64>> {
    Ok(disk.names()?.into_iter().filter_map(|name| segment_number(&name)))
}

/// Reads a log without changing it, and passes each batch to `visit`.
///
/// # Errors
/// As for [`Wal::open`](super::Wal::open).
pub fn inspect(
    disk: &impl Disk,
    visit: impl FnMut(Batch<'_>),
) -> Result<(Summary, Durable<Bytes>), OpenError> {
    read(disk, visit)
}

/// Erases the [torn](Summary::is_torn) batch. It was never acknowledged, and opening the log skips it anyway.
///
/// # Errors
/// The disk failed.
pub fn cut_torn(disk: &impl Disk, summary: &Summary) -> io::Result<()> {
    let mut file = disk.open(&summary.last_file())?;
    // Recovery knows a torn batch by the number in its header, so erasing the header is enough.
    file.write_at(summary.end_bytes as u64, &[0; FRAME_HEADER_BYTES])?;
    file.sync()
}

/// Replays all segments, oldest first, and checks that they form one log without gaps.
pub(super) fn read(
    disk: &impl Disk,
    mut visit: impl FnMut(Batch<'_>),
) -> Result<(Summary, Durable<Bytes>), OpenError> {
    let numbers: Vec<u64> = segments(disk)?.collect();
    let last = *numbers.last().ok_or(OpenError::Missing)?;
    // The purge point at the start of the last segment decides which segments may be recycled. The entries up to that
    // point may therefore have gaps, and are skipped.
    let start =
        SegmentStart::read(&read_file(disk, last)?, last).map_err(|defect| defect.in_segment(last))?;
    let purged = start.base.purged;

    let mut reader: Option<LogReader> = None;
    for number in numbers {
        let bytes = read_file(disk, number)?;
        let entered = match reader {
            None => LogReader::begin(&bytes, number, purged),
            Some(reader) => reader.next_segment(&bytes, number),
        };
        let entered = entered.map_err(|defect| defect.in_segment(number))?;
        let replayed = entered.read_batches(&bytes, number == last, &mut visit);
        reader = Some(replayed.map_err(|defect| defect.in_segment(number))?);
    }

    let LogReader { header, offset, next_batch, is_torn, is_cut, segments, durable, .. } =
        reader.ok_or(OpenError::Missing)?;
    let summary = Summary { log: header.log, end_bytes: offset, next_batch, is_torn, is_cut, segments };
    Ok((summary, durable))
}

/// Reads a whole segment. One of another format version is refused here, so that it is not reported as altered.
fn read_file(disk: &impl Disk, number: u64) -> Result<Vec<u8>, OpenError> {
    let name = segment_name(number);
    let file = disk.open(&name)?;
    let length = usize::try_from(file.length_bytes()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_at(0, &mut bytes)?;
    let Some(version) = Header::other_version(&bytes) else { return Ok(bytes) };
    Err(OpenError::Damaged(other_version(name, &version)))
}

fn other_version(file: String, version: &str) -> Corruption {
    let reason = format!("unsupported log format version {version}");
    Corruption { kind: Kind::OtherVersion, file, offset_bytes: 0, reason, remedy: USE_ITS_VERSION }
}

/// A corruption within one segment.
struct Defect {
    offset: usize,
    kind: Kind,
    reason: String,
}

impl Defect {
    fn in_segment(self, number: u64) -> OpenError {
        let Defect { offset, kind, reason } = self;
        let file = segment_name(number);
        OpenError::Damaged(Corruption {
            kind,
            file,
            offset_bytes: offset as u64,
            reason,
            remedy: REPLACE_OR_SALVAGE,
        })
    }
}

fn altered(offset: usize, reason: impl Into<String>) -> Defect {
    Defect { offset, kind: Kind::Altered, reason: reason.into() }
}

/// A log that is being read.
struct LogReader {
    header: Header,
    /// The offset of the next batch in the current segment.
    offset: usize,
    next_batch: u64,
    is_torn: bool,
    is_cut: bool,
    segments: VecDeque<Segment>,
    /// The state after the writes so far, except for the entries.
    base: Base,
    /// The content of the log, from the purge point at the start of the last segment.
    durable: Durable<Bytes>,
}

impl LogReader {
    /// Starts at the oldest segment. Entries up to `purged` are skipped.
    fn begin(bytes: &[u8], number: u64, purged: EntryId) -> Result<LogReader, Defect> {
        let SegmentStart { header, base, offset } = SegmentStart::read(bytes, number)?;
        let segment = Segment::new(number, base.purged.index);
        let Base { hard_state, snapshot, .. } = base.clone();
        let durable = Durable { hard_state, snapshot, purged, entries: VecDeque::new() };
        let next_batch = header.first_batch + 1;
        let segments = [segment].into();
        Ok(LogReader { header, offset, next_batch, is_torn: false, is_cut: false, segments, base, durable })
    }

    /// Continues with a segment, which must start with the state that was read so far.
    fn next_segment(mut self, bytes: &[u8], number: u64) -> Result<LogReader, Defect> {
        let SegmentStart { header, base, offset } = SegmentStart::read(bytes, number)?;
        if header.log != self.header.log {
            let reason = "the segment belongs to another log".to_owned();
            return Err(Defect { offset: 8, kind: Kind::Foreign, reason });
        }
        if number != self.header.number + 1 {
            let reason = format!("segment {} is missing before this one", self.header.number + 1);
            return Err(Defect { offset: 0, kind: Kind::Missing, reason });
        }
        // This reveals a corrupt batch at the end of the previous segment, which alone would look like a torn write.
        if header.first_batch != self.next_batch {
            let reason = format!(
                "the segment starts with batch {}, expected batch {}",
                header.first_batch, self.next_batch
            );
            return Err(altered(0, reason));
        }
        if base != self.base {
            let reason = "the segment's initial state does not match the end of the previous segment";
            return Err(altered(HEADER_BYTES, reason));
        }

        self.segments.push_back(Segment::new(number, base.purged.index));
        self.header = header;
        self.offset = offset;
        self.next_batch = header.first_batch + 1;
        Ok(self)
    }

    /// Replays the batches of the current segment, and decides whether they end cleanly, torn or corrupt.
    fn read_batches(
        mut self,
        bytes: &[u8],
        is_last: bool,
        visit: &mut impl FnMut(Batch<'_>),
    ) -> Result<LogReader, Defect> {
        let file = &segment_name(self.header.number);
        let mut is_marked = false;
        let number = self.header.first_batch;
        visit(Batch { file, offset_bytes: HEADER_BYTES, number, begins_segment: true, writes: &[] });

        while let Some(frame) = frame_at(bytes, self.offset, self.header)
            && frame.batch == self.next_batch
        {
            let offset_bytes = self.offset;
            let writes = decode_writes(frame, offset_bytes)?;
            visit(Batch { file, offset_bytes, number: frame.batch, begins_segment: false, writes: &writes });
            if writes.is_empty() {
                // This is the end marker. The offset stays before it, because the next batch overwrites it.
                is_marked = true;
                break;
            }
            for write in writes {
                self.replay(write)?;
            }
            self.offset = frame.end;
            self.next_batch = frame.batch + 1;
        }

        // A batch begins only after the previous one is durable. So if a later one is intact, the invalid batch here
        // was once durable, and dropping it would forget what this member has acknowledged.
        if let Some((at, batch)) = later_frame(bytes, self.offset, self.header, self.next_batch) {
            let reason = format!(
                "batch {} is corrupt, and valid batch {batch} follows it at byte {at}",
                self.next_batch
            );
            return Err(altered(self.offset, reason));
        }
        // Only the last segment can end with a torn write. For any other, `next_segment` checks that no batch is lost.
        self.is_torn = is_last && !is_marked && batch_named_at(bytes, self.offset) == Some(self.next_batch);
        self.is_cut = !bytes.len().is_multiple_of(ALIGNMENT);
        Ok(self)
    }

    /// Applies one write of the batch at the current offset.
    fn replay(&mut self, write: Write<Bytes>) -> Result<(), Defect> {
        self.segments.back_mut().expect("a segment is being read").add(&write);
        self.base.apply(&write);
        let write = without_purged(write, &mut self.durable);
        if let Err((kind, reason)) = check_follows(&self.durable, &write) {
            let reason = format!("batch {} has a valid checksum but contains {reason}", self.next_batch);
            return Err(Defect { offset: self.offset, kind, reason });
        }
        self.durable.apply(write);
        Ok(())
    }
}

/// The header and the first batch of a segment.
struct SegmentStart {
    header: Header,
    base: Base,
    /// The offset of the second batch.
    offset: usize,
}

impl SegmentStart {
    fn read(bytes: &[u8], number: u64) -> Result<SegmentStart, Defect> {
        let header = Header::of(bytes).map_err(|reason| altered(0, reason))?;
        if header.number != number {
            return Err(altered(16, format!("the header belongs to segment {}", header.number)));
        }

        // A segment gets its name only after this batch is durable, so the batch cannot be torn.
        let frame = match frame_at(bytes, HEADER_BYTES, header) {
            Some(frame) if frame.batch == header.first_batch => frame,
            _ => return Err(altered(HEADER_BYTES, "the first batch of the segment is corrupt")),
        };
        let base = decode_base(frame.content).map_err(|error| altered(HEADER_BYTES, error.to_string()))?;
        Ok(SegmentStart { header, base, offset: frame.end })
    }
}

fn decode_base(content: &[u8]) -> Result<Base, DecodeError> {
    let mut reader = Reader::new(content);
    let hard_state = HardState::decode(&mut reader)?;
    let snapshot = SnapshotMeta::decode(&mut reader)?;
    let purged = EntryId::decode(&mut reader)?;
    Ok(Base { hard_state, snapshot, purged })
}

/// The writes of the frame at `offset`.
fn decode_writes(frame: Frame<'_>, offset: usize) -> Result<Vec<Write<Bytes>>, Defect> {
    from_bytes(frame.content).map_err(|error| {
        altered(offset, format!("batch {} has a valid checksum but cannot be decoded: {error}", frame.batch))
    })
}

/// Adapts an old write to a log that starts at a later purge point. Returns the part of the write beyond that point,
/// and removes from `disk` the entries that the rest has replaced.
fn without_purged(mut write: Write<Bytes>, disk: &mut Durable<Bytes>) -> Write<Bytes> {
    let purged = disk.purged.index;
    // The log already starts at or after this purge. But if a snapshot replaced the whole log, no earlier entry counts.
    if let Some(purge) = write.purge.take_if(|purge| purge.to.index <= purged)
        && !purge.keep_suffix
    {
        disk.entries.clear();
    }
    // A write replaces all entries from its first one on, and this one starts before all that `disk` holds.
    if write.entries.first().is_some_and(|first| first.id.index <= purged) {
        disk.entries.clear();
        write.entries.retain(|entry| entry.id.index > purged);
    }
    write
}

/// Checks that a write can follow the log so far. [`Durable::apply`] asserts the same, but a bad disk must not panic.
fn check_follows(disk: &Durable<Bytes>, write: &Write<Bytes>) -> Result<(), (Kind, &'static str)> {
    let purged = write.purge.map_or(disk.purged, |purge| purge.to).index;
    if purged < disk.purged.index {
        return Err((Kind::Altered, "a purge point before the previous one"));
    }
    // The purge comes before the write's entries, so they must follow what it leaves.
    let keeps = write.purge.is_none_or(|purge| purge.keep_suffix);
    let last = if keeps { disk.last().index.max(purged) } else { purged };
    match write.entries.first().map(|entry| entry.id.index) {
        Some(first) if first <= purged => Err((Kind::Altered, "an entry that was already purged")),
        Some(first) if first > last.next() => Err((Kind::Missing, "entries after a gap in the log")),
        _ => Ok(()),
    }
}
