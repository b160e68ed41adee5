//! Reads a log: its content, its end, and whether it is torn or corrupt.

use std::collections::VecDeque;
use std::fmt;
use std::io;

use super::segment::{
    ALIGNMENT, FRAME_HEADER_BYTES, Frame, HEADER_BYTES, Header, batch_named_at, frame_at, later_frame,
};
use super::{Base, Segment};
use crate::codec::{DecodeError, Reader, Wire};
use crate::node::storage::corruption::{Corruption, Kind, REPLACE, USE_ITS_VERSION};
use crate::node::storage::disk::{Disk, DiskFile};
use crate::node::storage::layout::{segment_name, segment_number};
use crate::raft::{Bytes, Durable, EntryId, HardState, SnapshotMeta, Write};

/// Why a log was not opened. Nothing was changed.
#[derive(Debug)]
pub enum OpenError {
    /// There is no log.
    Missing,
    /// There is one, and it must not be used, or cannot.
    Damaged(Corruption),
    /// The disk did not answer.
    Disk(io::Error),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Missing => write!(f, "no write-ahead log found"),
            OpenError::Damaged(damage) => damage.fmt(f),
            OpenError::Disk(error) => write!(f, "cannot read a file: {error}"),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<io::Error> for OpenError {
    /// What was found out about a file may have come as an error of the disk.
    fn from(error: io::Error) -> OpenError {
        error.downcast().map_or_else(OpenError::Disk, OpenError::Damaged)
    }
}

/// A batch of the log, as it is read.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// The file that it is in.
    pub file: &'a str,
    /// Where it begins there.
    pub offset_bytes: usize,
    /// Its number.
    pub number: u64,
    /// Whether it is the first of a segment, which repeats what is known.
    pub begins_segment: bool,
    /// What was written. Nothing for the first of a segment, and for one that only shows that those before it were
    /// durable.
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
    /// Whether something stands there: a batch that a crash interrupted, or one that is being written.
    pub is_torn: bool,
    /// Whether the last file has a size that no segment is given, so that something was cut off.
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

/// Reads a log without changing it, and shows every batch.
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
    // Without its number it is no batch. What else is left of it means nothing, as all that stands there.
    file.write_at(summary.end_bytes as u64, &[0; FRAME_HEADER_BYTES])?;
    file.sync()
}

pub(super) fn read(
    disk: &impl Disk,
    mut visit: impl FnMut(Batch<'_>),
) -> Result<(Summary, Durable<Bytes>), OpenError> {
    let numbers: Vec<u64> = segments(disk)?.collect();
    let last = *numbers.last().ok_or(OpenError::Missing)?;
    let damaged = |number| {
        move |(offset, kind, reason)| {
            let file = segment_name(number);
            let offset_bytes = offset as u64;
            OpenError::Damaged(Corruption { kind, file, offset_bytes, reason, remedy: REPLACE })
        }
    };
    // Segments are dropped by what was purged when the last one began, so earlier ones may have a gap before that.
    let (_, Base { purged, .. }, _) = first_batch(&read_file(disk, last)?, last).map_err(damaged(last))?;
    let mut reader: Option<LogReader> = None;
    for number in numbers {
        let bytes = read_file(disk, number)?;
        let read = match reader {
            None => LogReader::begin(&bytes, number, purged),
            Some(reader) => reader.next_segment(&bytes, number),
        };
        let read = read.and_then(|reading| reading.read_batches(&bytes, number == last, &mut visit));
        reader = Some(read.map_err(damaged(number))?);
    }
    let LogReader { header, offset, next_batch, is_torn, is_cut, segments, durable, .. } =
        reader.ok_or(OpenError::Missing)?;
    let summary = Summary { log: header.log, end_bytes: offset, next_batch, is_torn, is_cut, segments };
    Ok((summary, durable))
}

fn read_file(disk: &impl Disk, number: u64) -> Result<Vec<u8>, OpenError> {
    let name = segment_name(number);
    let file = disk.open(&name)?;
    let length = usize::try_from(file.length_bytes()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_at(0, &mut bytes)?;
    let Some(version) = Header::other_version(&bytes) else { return Ok(bytes) };
    let reason = format!("unsupported log format version {version}");
    let kind = Kind::OtherVersion;
    let remedy = USE_ITS_VERSION;
    Err(OpenError::Damaged(Corruption { kind, file: name, offset_bytes: 0, reason, remedy }))
}

/// The offset, the kind and the evidence of a corruption.
type Defect = (usize, Kind, String);

fn altered<T>(offset: usize, reason: impl Into<String>) -> Result<T, Defect> {
    Err((offset, Kind::Altered, reason.into()))
}

/// A log that is being read.
struct LogReader {
    header: Header,
    /// Where to go on in the present segment.
    offset: usize,
    next_batch: u64,
    is_torn: bool,
    is_cut: bool,
    segments: VecDeque<Segment>,
    /// What the writes so far came to, but the entries.
    base: Base,
    /// The log from where the last segment lets it begin.
    durable: Durable<Bytes>,
}

impl LogReader {
    /// Starts at the oldest segment. Entries up to `purged` are skipped.
    fn begin(bytes: &[u8], number: u64, purged: EntryId) -> Result<LogReader, Defect> {
        let (header, base, offset) = first_batch(bytes, number)?;
        let segment = Segment::new(number, base.purged.index);
        let Base { hard_state, snapshot, .. } = base.clone();
        let durable = Durable { hard_state, snapshot, purged, entries: VecDeque::new() };
        let next_batch = header.first_batch + 1;
        let is_torn = false;
        let is_cut = false;
        let segments = [segment].into();
        Ok(LogReader { header, offset, next_batch, is_torn, is_cut, segments, base, durable })
    }

    /// Continues with a segment, which must start with the state that was read so far.
    fn next_segment(mut self, bytes: &[u8], number: u64) -> Result<LogReader, Defect> {
        let (header, base, offset) = first_batch(bytes, number)?;
        if header.log != self.header.log {
            return Err((8, Kind::Foreign, "the segment belongs to another log".to_owned()));
        }
        if number != self.header.number + 1 {
            let reason = format!("segment {} is missing before this one", self.header.number + 1);
            return Err((0, Kind::Missing, reason));
        }
        if header.first_batch != self.next_batch {
            let reason = format!(
                "the segment starts with batch {}, expected batch {}",
                header.first_batch, self.next_batch
            );
            return altered(0, reason);
        }
        if base != self.base {
            return altered(
                HEADER_BYTES,
                "the segment's initial state does not match the end of the previous segment",
            );
        }
        self.segments.push_back(Segment::new(number, base.purged.index));
        self.header = header;
        self.offset = offset;
        self.next_batch = header.first_batch + 1;
        Ok(self)
    }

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
            let undecodable = |error: DecodeError| {
                (
                    offset_bytes,
                    Kind::Altered,
                    format!("batch {} has a valid checksum but cannot be decoded: {error}", frame.batch),
                )
            };
            let writes: Vec<Write<Bytes>> = crate::codec::from_bytes(frame.content).map_err(undecodable)?;
            visit(Batch { file, offset_bytes, number: frame.batch, begins_segment: false, writes: &writes });
            if writes.is_empty() {
                // It shows that what is before it was durable. The next batch takes its place.
                is_marked = true;
                break;
            }
            for write in writes {
                self.segments.back_mut().expect("a segment is being read").take(&write);
                self.base.take(&write);
                let write = without_purged(write, &mut self.durable);
                if let Err((kind, reason)) = fits(&self.durable, &write) {
                    let reason = format!("batch {} has a valid checksum but contains {reason}", frame.batch);
                    return Err((offset_bytes, kind, reason));
                }
                self.durable.apply(write);
            }
            self.offset = frame.end;
            self.next_batch = frame.batch + 1;
        }
        if let Some((at, batch)) = later_frame(bytes, self.offset, self.header, self.next_batch) {
            let reason = format!(
                "batch {} is corrupt, and valid batch {batch} follows it at byte {at}",
                self.next_batch
            );
            return altered(self.offset, reason);
        }
        // Whether the next segment goes on where this one ends is seen there.
        self.is_torn = is_last && !is_marked && batch_named_at(bytes, self.offset) == Some(self.next_batch);
        self.is_cut = !bytes.len().is_multiple_of(ALIGNMENT);
        Ok(self)
    }
}

/// The header of a segment, and its first batch.
fn first_batch(bytes: &[u8], number: u64) -> Result<(Header, Base, usize), Defect> {
    let header = Header::of(bytes).map_err(|reason| (0, Kind::Altered, reason.to_owned()))?;
    if header.number != number {
        return altered(16, format!("the header belongs to segment {}", header.number));
    }
    let frame = frame_at(bytes, HEADER_BYTES, header).filter(|frame| frame.batch == header.first_batch);
    let Some(Frame { content, end, .. }) = frame else {
        return altered(HEADER_BYTES, "the first batch of the segment is corrupt");
    };
    let mut reader = Reader::new(content);
    let mut base = || {
        let hard_state = HardState::decode(&mut reader)?;
        let snapshot = SnapshotMeta::decode(&mut reader)?;
        Ok(Base { hard_state, snapshot, purged: EntryId::decode(&mut reader)? })
    };
    let base = base().map_err(|error: DecodeError| (HEADER_BYTES, Kind::Altered, error.to_string()))?;
    Ok((header, base, end))
}

/// What is left of a write for a log that begins later than it did then. What the write cuts off goes.
fn without_purged(mut write: Write<Bytes>, disk: &mut Durable<Bytes>) -> Write<Bytes> {
    let purged = disk.purged.index;
    if let Some(purge) = write.purge.take_if(|purge| purge.to.index <= purged)
        && !purge.keep_suffix
    {
        disk.entries.clear();
    }
    if write.entries.first().is_some_and(|first| first.id.index <= purged) {
        disk.entries.clear();
        write.entries.retain(|entry| entry.id.index > purged);
    }
    write
}

/// Whether a write can follow: [`Durable::apply`] asserts what is asked here.
fn fits(disk: &Durable<Bytes>, write: &Write<Bytes>) -> Result<(), (Kind, &'static str)> {
    let purged = write.purge.map_or(disk.purged, |purge| purge.to).index;
    if purged < disk.purged.index {
        return Err((Kind::Altered, "a purge point before the previous one"));
    }
    let keeps = write.purge.is_none_or(|purge| purge.keep_suffix);
    let last = if keeps { disk.last().index.max(purged) } else { purged };
    match write.entries.first().map(|entry| entry.id.index) {
        Some(first) if first <= purged => Err((Kind::Altered, "an entry that was already purged")),
        Some(first) if first > last.next() => Err((Kind::Missing, "entries after a gap in the log")),
        _ => Ok(()),
    }
}
