//! The file format of a recording, with a streaming writer and reader.
//!
//! ```text
//! file     DKVREC03  frame…
//! frame    length u32 of the record  crc32c u32 of these four bytes  crc32c u32 of the record  record
//! record   0 disk: a piece of the encoding of `Durable`
//!        | 1 start, after all pieces
//!        | 2 steps: number u64 of the first  step…
//!        | 3 end: reason u8
//! start    program bytes  started_us u64  member u64  limits  snapshot policy  applied u64  output
//! step     time_us u64  input  option(output)
//! output   bit set of non-empty parts u8  crc32c u32 of each
//! ```
//!
//! Steps are numbered from 1. Each frame carries the number of its first step, so a missing frame is
//! detected. Timestamps serve only for display and for merging recordings, and may go backwards. A step
//! without an output is one in which the replica panicked.
//!
//! The format has no compression and no index, because a recording is always read from its start.

use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, str};
use core::fmt;

use super::output::Output;
use super::{Effects, Input};
use crate::core::codec::replica::write_durable;
use crate::core::codec::{DecodeError, Reader, Wire, Writer, crc32c, from_bytes};
use crate::core::raft::{Bytes, Durable, Index, Limits, NodeId};
use crate::core::replica::SnapshotPolicy;

/// The first bytes of every recording; the digits are the version.
pub const MAGIC: &[u8; 8] = b"DKVREC03";

/// The length before each record and two checksums. That of the length tells a file that was cut off from one that was
/// changed.
const FRAME_HEADER_BYTES: usize = 12;

/// A frame holds about as much before the next one begins.
pub const FRAME_BYTES: usize = 1 << 18;

/// No record is longer. A step holds at most what fits into one packet, or what one turn of a server's clients ask for.
const RECORD_BYTES_MAX: usize = 1 << 30;

const DISK: u8 = 0;
const START: u8 = 1;
const STEPS: u8 = 2;
const END: u8 = 3;

/// From what a replica started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The version of the program that recorded it.
    pub program: String,
    /// When, in microseconds since 1970.
    pub started_us: u64,
    /// Which member it is.
    pub member: NodeId,
    /// Its limits.
    pub limits: Limits,
    /// When it takes snapshots.
    pub snapshots: SnapshotPolicy,
    /// What its state machine held.
    pub applied: Index,
    /// What it asked for as it started.
    pub output: Output,
}

impl Start {
    /// The start of a replica at this time, which asked for `effects` as it started, in this version of the program.
    #[must_use]
    pub fn new(
        started_us: u64,
        member: NodeId,
        (limits, snapshots): (Limits, SnapshotPolicy),
        applied: Index,
        effects: &Effects,
    ) -> Start {
        let program = env!("CARGO_PKG_VERSION").into();
        let output = Output::of(effects, &mut Vec::new());
        Start { program, started_us, member, limits, snapshots, applied, output }
    }
}

/// One input, and what came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// When, in microseconds since 1970 by the member's clock.
    pub time_us: u64,
    /// What the replica was given.
    pub input: Input,
    /// What it asked for then; nothing if it did not survive.
    pub output: Option<Output>,
}

/// Why a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    /// The server stopped.
    Stopped,
    /// It reached the size that it was allowed.
    Full,
    /// The recorder could not keep up with the replica.
    Late,
    /// The disk had no room, or failed.
    Disk,
    /// The server panicked.
    Panicked,
    /// Nothing says why: the server was killed. So many bytes of a record that is not whole follow.
    Torn {
        /// Bytes that are of no use.
        rest_bytes: u64,
    },
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            End::Stopped => "the server stopped",
            End::Full => "the recording reached its size limit; the server kept running",
            End::Late => "the recorder could not keep up; the server kept running",
            End::Disk => "the recording's disk was full or failed; the server kept running",
            End::Panicked => "the server panicked",
            End::Torn { rest_bytes: 0 } => {
                "the recording has no end marker: the server was killed or is still running"
            }
            End::Torn { rest_bytes } => {
                return write!(
                    f,
                    "the recording is truncated, probably because the server was killed: ignored \
                     {rest_bytes} bytes of an incomplete record"
                );
            }
        })
    }
}

/// A recording that cannot be read on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// Where that shows, in bytes from the start of the file.
    pub offset_bytes: u64,
    /// What is wrong there.
    pub reason: String,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}: {}", self.offset_bytes, self.reason)
    }
}

impl core::error::Error for Unreadable {}

// --- writing ---------------------------------------------------------------------------------------

/// Appends a record with its header.
fn put_frame(out: &mut Vec<u8>, tag: u8, record: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    out.put_u8(tag);
    record(out);
    let (head, record) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
    let length = u32::try_from(record.len()).expect("a record is shorter than 4 GiB").to_le_bytes();
    head[..4].copy_from_slice(&length);
    head[4..8].copy_from_slice(&crc32c(&length).to_le_bytes());
    head[8..].copy_from_slice(&crc32c(record).to_le_bytes());
}

/// Hands out the beginning of a recording, in pieces.
///
/// # Errors
/// That of `take`.
pub fn write_start<E>(
    start: &Start,
    disk: &Durable<Bytes>,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    take(MAGIC)?;
    let mut frame = Vec::new();
    write_durable(disk, FRAME_BYTES, |piece| {
        frame.clear();
        put_frame(&mut frame, DISK, |out| out.extend_from_slice(piece));
        take(&frame)
    })?;
    frame.clear();
    put_frame(&mut frame, START, |out| {
        let Start { program, started_us, member, limits, snapshots, applied, output } = start;
        out.put_bytes(program.as_bytes());
        out.put_u64(*started_us);
        member.encode(out);
        limits.encode(out);
        snapshots.encode(out);
        applied.encode(out);
        output.encode(out);
    });
    take(&frame)
}

/// Appends a frame of steps, the first of which has this number: as many as `steps` gives until the frame is long enough.
/// Returns how many.
pub fn put_steps<'a>(
    first: u64,
    steps: &mut impl Iterator<Item = (u64, &'a Input, Option<Output>)>,
    out: &mut Vec<u8>,
) -> u64 {
    let mut count = 0;
    put_frame(out, STEPS, |out| {
        let end = out.len() + FRAME_BYTES;
        out.put_u64(first);
        while out.len() < end
            && let Some((time_us, input, output)) = steps.next()
        {
            out.put_u64(time_us);
            input.encode(out);
            output.encode(out);
            count += 1;
        }
    });
    count
}

/// Appends the mark that ends a recording.
pub fn put_end(end: End, out: &mut Vec<u8>) {
    put_frame(out, END, |out| {
        out.put_u8(match end {
            End::Stopped => 0,
            End::Full => 1,
            End::Late => 2,
            End::Disk => 3,
            End::Panicked => 4,
            End::Torn { .. } => unreachable!("a truncated recording has no end marker"),
        });
    });
}

// --- reading ---------------------------------------------------------------------------------------

fn decode_start(reader: &mut Reader<'_>) -> Result<Start, DecodeError> {
    let offset = reader.offset();
    let program = str::from_utf8(reader.bytes()?)
        .map_err(|_| DecodeError::new(offset, "the program version is not UTF-8"))?;
    Ok(Start {
        program: program.to_string(),
        started_us: reader.u64()?,
        member: NodeId::decode(reader)?,
        limits: Limits::decode(reader)?,
        snapshots: SnapshotPolicy::decode(reader)?,
        applied: Index::decode(reader)?,
        output: Output::decode(reader)?,
    })
}

fn decode_steps(reader: &mut Reader<'_>, next: u64, steps: &mut VecDeque<Step>) -> Result<(), DecodeError> {
    let offset = reader.offset();
    if reader.u64()? != next {
        return Err(DecodeError::new(offset, "earlier steps are missing"));
    }
    while reader.remaining() > 0 {
        let time_us = reader.u64()?;
        let input = Input::decode(reader)?;
        steps.push_back(Step { time_us, input, output: Option::decode(reader)? });
    }
    Ok(())
}

fn decode_end(reader: &mut Reader<'_>) -> Result<End, DecodeError> {
    let all = [End::Stopped, End::Full, End::Late, End::Disk, End::Panicked];
    reader.tag(all.len() as u8).map(|tag| all[usize::from(tag)])
}

/// Where the bytes of a recording come from: appends the next `count` of them, fewer only at their end, or says why not.
pub trait Source: FnMut(usize, &mut Vec<u8>) -> Result<(), String> {}

impl<F: FnMut(usize, &mut Vec<u8>) -> Result<(), String>> Source for F {}

/// A recording that is being read. Memory follows the longest record, and what the file really holds of it.
pub struct Recording<S> {
    source: S,
    /// Of the next frame.
    offset_bytes: u64,
    record: Vec<u8>,
    /// Steps that were read and not taken, and the number of the first after them.
    steps: VecDeque<Step>,
    next: u64,
    end: Option<End>,
}

impl<S: Source> Recording<S> {
    /// Reads from what a replica started: the content of its disk, and the rest.
    ///
    /// # Errors
    /// This is no recording, or it is damaged or cut off before the first step.
    pub fn open(source: S) -> Result<(Start, Durable<Bytes>, Recording<S>), Unreadable> {
        let record = Vec::new();
        let steps = VecDeque::new();
        let mut recording = Recording { source, offset_bytes: 0, record, steps, next: 1, end: None };
        recording.fill(MAGIC.len())?;
        if recording.record != MAGIC {
            return Err(recording.refuse("not a dkv recording, or an unsupported version"));
        }
        recording.offset_bytes = MAGIC.len() as u64;
        let mut disk = Vec::new();
        loop {
            let at = recording.offset_bytes;
            let Some(tag) = recording.read_frame()? else {
                return Err(recording.refuse("the recording is truncated before its start record"));
            };
            match tag {
                DISK => disk.extend_from_slice(&recording.record[1..]),
                START => {
                    let start = recording.decode(at, decode_start)?;
                    let refuse = |reason| Unreadable { offset_bytes: at, reason };
                    let disk: Durable<Bytes> = from_bytes(&disk)
                        .map_err(|error| refuse(format!("invalid initial disk state: {error}")))?;
                    // What `Node::restore` takes for granted.
                    let first = disk.snapshot.last.index;
                    let last = disk.last().index;
                    if start.applied < first || start.applied > last.max(first) {
                        return Err(refuse("the initial applied index is outside the log".into()));
                    }
                    return Ok((start, disk, recording));
                }
                _ => {
                    return Err(Unreadable {
                        offset_bytes: at,
                        reason: "the start record is missing".into(),
                    });
                }
            }
        }
    }

    /// The next step; nothing at the end.
    ///
    /// # Errors
    /// The recording is damaged. The steps before were right.
    pub fn step(&mut self) -> Result<Option<Step>, Unreadable> {
        while self.steps.is_empty() && self.end.is_none() {
            let at = self.offset_bytes;
            match self.read_frame()? {
                None => {}
                Some(STEPS) => {
                    let mut steps = core::mem::take(&mut self.steps);
                    let next = self.next;
                    self.decode(at, |reader| decode_steps(reader, next, &mut steps))?;
                    self.next += steps.len() as u64;
                    self.steps = steps;
                }
                Some(END) => self.end = Some(self.decode(at, decode_end)?),
                Some(_) => {
                    return Err(Unreadable {
                        offset_bytes: at,
                        reason: "unexpected record after the start".into(),
                    });
                }
            }
        }
        Ok(self.steps.pop_front())
    }

    /// Why it ends, once there are no more steps.
    #[must_use]
    pub fn end(&self) -> Option<End> {
        self.end.filter(|_| self.steps.is_empty())
    }

    fn refuse(&self, reason: &str) -> Unreadable {
        Unreadable { offset_bytes: self.offset_bytes, reason: reason.into() }
    }

    /// Replaces the record by the next `count` bytes, or what there is of them.
    fn fill(&mut self, count: usize) -> Result<(), Unreadable> {
        self.record.clear();
        (self.source)(count, &mut self.record).map_err(|reason| self.refuse(&reason))
    }

    /// Reads the next frame and returns its tag; nothing if the file ends before the frame does.
    fn read_frame(&mut self) -> Result<Option<u8>, Unreadable> {
        self.fill(FRAME_HEADER_BYTES)?;
        let mut header = Reader::new(&self.record);
        let mut rest_bytes = self.record.len() as u64;
        if let (Ok(length), Ok(check), Ok(checksum)) = (header.u32(), header.u32(), header.u32()) {
            let is_intact = crc32c(&length.to_le_bytes()) == check;
            if !is_intact || length == 0 || length as usize > RECORD_BYTES_MAX {
                return Err(self.refuse("the recording is corrupt: invalid frame header"));
            }
            self.fill(length as usize)?;
            if self.record.len() == length as usize {
                if crc32c(&self.record) != checksum {
                    return Err(self.refuse("the recording is corrupt: record checksum mismatch"));
                }
                self.offset_bytes += FRAME_HEADER_BYTES as u64 + u64::from(length);
                return Ok(Some(self.record[0]));
            }
            rest_bytes += self.record.len() as u64;
        }
        self.end = Some(End::Torn { rest_bytes });
        Ok(None)
    }

    /// Decodes the record of the frame at `offset_bytes`, all of it but its tag.
    fn decode<T>(
        &self,
        offset_bytes: u64,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<T, Unreadable> {
        let mut reader = Reader::new(&self.record[1..]);
        let decoded = decode(&mut reader).and_then(|value| reader.finish().map(|()| value));
        decoded.map_err(|DecodeError { offset, reason }| Unreadable {
            offset_bytes: offset_bytes + (FRAME_HEADER_BYTES + 1 + offset) as u64,
            reason: reason.into(),
        })
    }
}
