//! Reads every intact write of a damaged log and of its archive, for a salvage.
//!
//! A frame's checksum covers the log's id and its segment's number. So a frame can be found and trusted wherever it is,
//! even without the segment's header. Batches are numbered consecutively, which shows where some are missing.

use std::collections::BTreeMap;
use std::io;

use super::{decode_base, decode_writes};
use crate::core::raft::{Bytes, Purge, Write};
use crate::server::node::storage::corruption::Damage;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{archive_of, segment_name, segment_number};
use crate::server::node::storage::wal::segment::{
    ALIGNMENT, FRAME_HEADER_BYTES, Frame, HEADER_BYTES, Header, MAGIC, batch_named_at, frame_at,
};
use crate::server::node::storage::wal::{Base, Wal};

/// What a failing disk loses at once.
const BLOCK_BYTES: usize = 4096;

/// No log has this many batches, so a higher number belongs to no frame and needs no checksum.
const BATCHES_MAX: u64 = 1 << 40;

impl<D: Disk> Wal<D> {
    /// The id of the directory's log, if a header or a batch confirms one. `hinted` is what another file says.
    ///
    /// # Errors
    /// As for [`scan`](Wal::scan).
    pub(crate) fn find_id(disk: &D, hinted: Option<u64>) -> io::Result<Option<u64>> {
        let mut intact = Vec::new();
        let mut guessed = None;
        for (number, name) in files(disk)? {
            let (start, _) = read(disk, &name, HEADER_BYTES)?;
            match Header::of(&start) {
                Ok(header) => intact.push(header.log),
                Err(_) => {
                    guessed = start.get(8..16).and_then(|id| id.try_into().ok()).map(|id| (number, name, id))
                }
            }
        }
        // A segment of another log may have been copied here.
        let votes = |id: &u64| (Some(*id) == hinted, intact.iter().filter(|other| *other == id).count());
        if let Some(id) = intact.iter().copied().max_by_key(votes).or(hinted) {
            return Ok(Some(id));
        }
        let Some((number, name, id)) = guessed else { return Ok(None) };
        let header = Header { log: u64::from_le_bytes(id), number, first_batch: 1 };
        let (bytes, _) = read(disk, &name, usize::MAX)?;
        Ok(next_frame(&bytes, HEADER_BYTES, header).map(|_| header.log))
    }

    /// Passes each intact write of the log with this id to `visit`, and `None` wherever writes may be lost. The start of
    /// a segment counts as a write. Returns the damage.
    ///
    /// # Errors
    /// A segment has another format version, or the system lacks the resources or rights to read it.
    pub(crate) fn scan(
        disk: &D,
        log: u64,
        visit: impl FnMut(Option<Write<Bytes>>),
    ) -> io::Result<Vec<Damage>> {
        let mut scan = Scan { log, visit, next_batch: None, tail: None, damages: Vec::new() };
        let files = files(disk)?;
        if files.is_empty() {
            scan.damages.push(Damage::of_file("log".to_owned(), "the write-ahead log is missing"));
        }
        let mut previous = None;
        for (&number, name) in &files {
            if let Some(missing) = previous.map(|previous| previous + 1).filter(|next| *next < number) {
                scan.damages.push(Damage::of_file(segment_name(missing), "the segment is missing"));
                scan.tail = None;
            }
            previous = Some(number);
            let (bytes, unreadable) = read(disk, name, usize::MAX)?;
            let unreadable_end =
                unreadable.as_ref().map_or(0, |part| part.offset_bytes + part.length_bytes) as usize;
            // The batches in that part are reported with their size below.
            scan.damages.extend(unreadable.map(|part| Damage { length_bytes: 0, ..part }));
            let header = scan.check_header(name, number, &bytes)?;
            let is_last = files.keys().next_back() == Some(&number);
            if !scan.read_batches(name, header, &bytes, unreadable_end) && is_last {
                scan.damages.extend(scan.tail.take());
                (scan.visit)(None);
            }
        }
        Ok(scan.damages)
    }
}

/// The names of the segments and of the archived ones, by number.
fn files(disk: &impl Disk) -> io::Result<BTreeMap<u64, String>> {
    let number = |name: &str| segment_number(name).or_else(|| Some(archive_of(name)?.0));
    Ok(disk.names()?.into_iter().filter_map(|name| Some((number(&name)?, name))).collect())
}

/// Reads the start of a file, with zeros for the blocks that the disk cannot read. Also returns the damage that spans
/// those blocks.
fn read(disk: &impl Disk, name: &str, length_max: usize) -> io::Result<(Vec<u8>, Option<Damage>)> {
    let file = disk.open(name)?;
    let length = usize::try_from(file.length_bytes()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; length.min(length_max)];
    let mut unreadable: Option<Damage> = None;
    for (offset, block) in (0..).step_by(BLOCK_BYTES).zip(bytes.chunks_mut(BLOCK_BYTES)) {
        // An error may pass, and every later entry depends on this block.
        let outcome = file.read_at(offset, block).or_else(|_| file.read_at(offset, block));
        let Err(error) = outcome else { continue };
        block.fill(0);
        let first = Damage { offset_bytes: offset, ..Damage::of_error(name, error)? };
        let damage = unreadable.get_or_insert(first);
        damage.length_bytes = offset + block.len() as u64 - damage.offset_bytes;
    }
    Ok((bytes, unreadable))
}

/// The first intact frame from `offset` on that is not before the header's first batch, and its offset.
fn next_frame(bytes: &[u8], offset: usize, header: Header) -> Option<(usize, Frame<'_>)> {
    (offset..bytes.len()).step_by(ALIGNMENT).find_map(|at| {
        batch_named_at(bytes, at).filter(|batch| (header.first_batch..BATCHES_MAX).contains(batch))?;
        Some((at, frame_at(bytes, at, header)?))
    })
}

/// A log that is being scanned.
struct Scan<V> {
    log: u64,
    visit: V,
    /// `None` until a header or a batch is intact.
    next_batch: Option<u64>,
    /// What follows the last intact batch of the latest segment. It is damage only if batches turn out to be missing.
    tail: Option<Damage>,
    damages: Vec<Damage>,
}

impl<V: FnMut(Option<Write<Bytes>>)> Scan<V> {
    /// Returns the header with which to look for the segment's frames.
    fn check_header(&mut self, name: &str, number: u64, bytes: &[u8]) -> io::Result<Header> {
        if let Some(version) = Header::other_version(bytes) {
            // If the checksum fits this build's magic number, only the digits of the version are corrupt.
            let repaired =
                Vec::from_iter(MAGIC.iter().chain(&bytes[MAGIC.len()..]).take(HEADER_BYTES).copied());
            if Header::of(&repaired).is_err() {
                return Err(super::other_version(name.to_owned(), &version).into());
            }
        }
        match Header::of(bytes) {
            Ok(header) if header.log == self.log && header.number == number => {
                self.next_batch.get_or_insert(header.first_batch);
            }
            Ok(_) => {
                self.damages.push(Damage::of_file(name.to_owned(), "the header belongs to another segment"))
            }
            Err(reason) => self.damages.push(Damage::of_file(name.to_owned(), reason)),
        }
        Ok(Header { log: self.log, number, first_batch: self.next_batch.unwrap_or(1) })
    }

    /// Visits the intact batches of a segment. Returns whether nothing shows that more have followed them.
    fn read_batches(&mut self, name: &str, mut header: Header, bytes: &[u8], unreadable_end: usize) -> bool {
        let corrupt = |from: usize, until: usize| Damage {
            file: name.to_owned(),
            offset_bytes: from as u64,
            length_bytes: until.saturating_sub(from) as u64,
            reason: "batches are corrupt or missing".to_owned(),
        };
        let mut offset = HEADER_BYTES;
        let mut is_marked = false;
        while let Some((at, frame)) = next_frame(bytes, offset, header) {
            // The first batch of a segment only repeats what earlier ones have written.
            let lacks_start = offset == HEADER_BYTES && at > offset;
            let expected = self.next_batch.map(|batch| batch + u64::from(lacks_start));
            let tail = self.tail.take();
            if expected.map_or(lacks_start, |expected| frame.batch != expected) {
                (self.visit)(None);
                self.damages.extend(if at == offset { tail } else { None });
            }
            if at > offset {
                self.damages.push(corrupt(offset, at));
            }
            let writes = decode(frame, at);
            is_marked = writes.as_ref().is_some_and(Vec::is_empty);
            match writes {
                Some(writes) => writes.into_iter().for_each(|write| (self.visit)(Some(write))),
                None => {
                    self.damages.push(corrupt(at, frame.end));
                    (self.visit)(None);
                }
            }
            // The batch after an end marker has the marker's number.
            header.first_batch = frame.batch + u64::from(!is_marked);
            self.next_batch = Some(header.first_batch);
            offset = frame.end;
        }

        let used_bytes = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let has_batches = offset > HEADER_BYTES;
        if has_batches {
            self.tail = Some(corrupt(offset, used_bytes.max(unreadable_end)));
        } else {
            // This explains the missing batches, so the previous segment is not blamed for them.
            self.tail = None;
            self.damages.push(corrupt(offset, used_bytes.max(unreadable_end)));
        }
        let is_cut = !bytes.len().is_multiple_of(ALIGNMENT);
        // Without the end marker, any bytes here may be what is left of a batch.
        let has_remains = bytes.iter().skip(offset).take(FRAME_HEADER_BYTES).any(|byte| *byte != 0);
        let has_more = is_cut || unreadable_end > offset || has_remains;
        has_batches && (is_marked || !has_more)
    }
}

/// The writes of the frame at `offset`.
fn decode(frame: Frame<'_>, offset: usize) -> Option<Vec<Write<Bytes>>> {
    if offset > HEADER_BYTES {
        return decode_writes(frame, offset).ok();
    }
    let Base { hard_state, snapshot, purged } = decode_base(frame.content).ok()?;
    let purge = Some(Purge { to: purged, keep_suffix: true });
    Some(vec![Write { hard_state: Some(hard_state), snapshot: Some(snapshot), purge, entries: Vec::new() }])
}
