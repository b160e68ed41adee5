//! The archive: purged segments that a member keeps for followers that were away, and the reading of purged entries.
//!
//! An archived segment is only renamed, to `archive-NUMBER-LOWEST`. A start does not read it. `LOWEST` is the lowest
//! index that a write in the segment has replaced, or 0 if a snapshot has replaced the whole log.
//!
//! A write replaces all entries from its first one on. So the final version of an entry is in the newest segment whose
//! `LOWEST` does not exceed the entry's index. The final version of a purged entry is committed.
//!
//! This holds only if no later write is overlooked. The archive therefore has no gap and ends where the log begins, and
//! a segment counts only if all its batches are intact.
//!
//! The log's *base* is its state after the writes so far, except for the entries.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::segment::{HEADER_BYTES, Header, frame_at};
use super::{Segment, Wal};
use crate::codec::from_bytes;
use crate::node::storage::disk::{Disk, DiskFile};
use crate::node::storage::layout::{archive_name, archive_of, segment_name};
use crate::raft::{Bytes, Entry, Index, Write};

/// What the log's thread shares with the readers of purged entries.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// Locked while a listed file is opened or renamed.
    catalog: Mutex<Catalog>,
    size_bytes: AtomicU64,
}

/// The files that hold purged entries, as of the latest purge or later.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The archived segments, oldest first, with their sizes.
    archived: VecDeque<(Listed, u64)>,
    /// The log's own segments, which follow them. Empty if the budget is less than a segment.
    live: Vec<Listed>,
    log: u64,
    purged: Index,
    /// The number of the batch after the last one in `live`.
    next_batch: u64,
}

#[derive(Clone, Debug)]
struct Listed {
    name: String,
    number: u64,
    lowest: Index,
}

/// An open segment, and what is needed to read purged entries from it.
struct Found<F> {
    listed: Listed,
    file: F,
    log: u64,
    /// The last purged entry that no later segment replaces.
    last: Index,
    /// The number of the first batch that need not be read.
    end_batch: u64,
}

impl Archive {
    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The disk space of the archived segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Lists the log's oldest segment as archived, and returns its new name.
    pub(super) fn push(&self, catalog: &mut Catalog, segment: Segment, size_bytes: u64) -> String {
        let Segment { number, lowest, .. } = segment;
        let name = archive_name(number, lowest);
        catalog.archived.push_back((Listed { name: name.clone(), number, lowest }, size_bytes));
        self.size_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        name
    }

    /// Forgets the oldest file if the archive exceeds the limit, and returns its name. A limit of 0 keeps no file.
    pub(super) fn pop_beyond(&self, catalog: &mut Catalog, limit_bytes: u64) -> Option<String> {
        let (oldest, size_bytes) =
            catalog.archived.pop_front_if(|_| limit_bytes == 0 || self.size_bytes() > limit_bytes)?;
        self.size_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
        Some(oldest.name)
    }

    /// Reads the purged entries that follow entry `after`, as far as one segment has them. The list is empty if the log
    /// has not purged the next entry, and `None` if no file has it. This blocks on the disk.
    ///
    /// # Errors
    /// A file is damaged, missing or unreadable.
    pub(crate) fn entries_after(
        &self,
        disk: &impl Disk,
        after: Index,
    ) -> io::Result<Option<Vec<Entry<Bytes>>>> {
        let catalog = self.catalog();
        // The budget is less than a segment, so this member keeps no archive.
        if catalog.live.is_empty() {
            return Ok(None);
        }
        // The next entry is not purged, so it may not be committed. Raft itself sends such entries.
        if after >= catalog.purged {
            return Ok(Some(Vec::new()));
        }

        let Some(found) = catalog.find(disk, after.next())? else { return Ok(None) };
        // The file is open, and the log's thread must not wait while it is read.
        drop(catalog);
        let entries = found.read(after).map_err(|error| in_file(&found.listed, &error))?;
        // The segment may lack the next entry, for example if a snapshot has replaced it.
        Ok(entries.first().is_some_and(|first| first.id.index == after.next()).then_some(entries))
    }
}

fn in_file(listed: &Listed, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", listed.name))
}

fn corrupt(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads the header of a segment, which must have this log id and number.
fn read_header(file: &impl DiskFile, log: u64, number: u64) -> io::Result<Header> {
    let mut bytes = [0; HEADER_BYTES];
    file.read_at(0, &mut bytes)?;
    let header = Header::of(&bytes).map_err(corrupt)?;
    let is_expected = header.log == log && header.number == number;
    is_expected.then_some(header).ok_or_else(|| corrupt("the header belongs to another segment"))
}

impl Catalog {
    /// Opens the segment with the last write that replaced the entry at `index`.
    fn find<D: Disk>(&self, disk: &D, index: Index) -> io::Result<Option<Found<D::File>>> {
        let log = self.log;
        let mut last = self.purged;
        let mut next = None::<&Listed>;
        for listed in self.archived.iter().map(|(listed, _)| listed).chain(&self.live).rev() {
            // This segment does not have the entry. It replaces those from `lowest` on, so their versions in older
            // segments are not final.
            if listed.lowest > index {
                last = last.min(listed.lowest.prev());
                next = Some(listed);
                continue;
            }
            // The reader must know where the batches end, or a corrupt last one would go unnoticed.
            let first_batch = |next: &Listed| {
                let header = disk.open(&next.name).and_then(|file| read_header(&file, log, next.number));
                header.map(|header| header.first_batch).map_err(|error| in_file(next, &error))
            };
            let end_batch = next.map_or(Ok(self.next_batch), first_batch)?;
            let file = disk.open(&listed.name).map_err(|error| in_file(listed, &error))?;
            return Ok(Some(Found { listed: listed.clone(), file, log, last, end_batch }));
        }
        Ok(None)
    }
}

impl<F: DiskFile> Found<F> {
    /// Replays the segment's writes. The log may recycle the file meanwhile, which the checksums reveal.
    fn read(&self, after: Index) -> io::Result<Vec<Entry<Bytes>>> {
        let header = read_header(&self.file, self.log, self.listed.number)?;
        let mut bytes = vec![0; usize::try_from(self.file.length_bytes()?).map_err(io::Error::other)?];
        self.file.read_at(0, &mut bytes)?;

        let mut entries = Vec::<Entry<Bytes>>::new();
        let mut offset = HEADER_BYTES;
        for batch in header.first_batch..self.end_batch {
            let frame = frame_at(&bytes, offset, header).filter(|frame| frame.batch == batch);
            let frame = frame.ok_or_else(|| corrupt(&format!("batch {batch} is corrupt")))?;
            offset = frame.end;
            // The first batch of a segment holds no writes.
            if batch == header.first_batch {
                continue;
            }
            for write in from_bytes::<Vec<Write<Bytes>>>(frame.content)? {
                // A write replaces all entries from its first one on, even if none of its own is wanted.
                if let Some(replaced) = replaced_from(&write) {
                    entries.truncate(entries.partition_point(|entry| entry.id.index < replaced));
                }
                let is_wanted = |entry: &Entry<Bytes>| after < entry.id.index && entry.id.index <= self.last;
                entries.extend(write.entries.into_iter().filter(is_wanted));
            }
        }
        Ok(entries)
    }
}

/// The index from which a write replaces the log's entries, or 0 if it drops all of them.
pub(super) fn replaced_from(write: &Write<Bytes>) -> Option<Index> {
    if write.purge.is_some_and(|purge| !purge.keep_suffix) {
        return Some(Index::ZERO);
    }
    write.entries.first().map(|first| first.id.index)
}

impl<D: Disk> Wal<D> {
    /// Lists the archived segments that lead up to the log, and removes the others. Until a
    /// [budget](Wal::set_archive_budget) is set, the archive keeps its size.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn open_archive(&mut self) -> io::Result<Arc<Archive>> {
        let mut catalog = Catalog::default();
        let mut size_bytes = 0;
        let mut next = self.segments.front().expect("a log has a segment").number;
        // The newest file comes first, and each one must directly precede the one before.
        for name in self.disk.names()?.into_iter().rev() {
            let Some((number, lowest)) = archive_of(&name) else { continue };
            let length_bytes = |file: D::File| read_header(&file, self.id, number).and(file.length_bytes());
            match self.disk.open(&name).and_then(length_bytes) {
                Ok(length_bytes) if number == next - 1 && number > 0 => {
                    catalog.archived.push_front((Listed { name, number, lowest }, length_bytes));
                    next = number;
                    size_bytes += length_bytes;
                }
                // The file is unreadable, belongs to another log, or lies before a gap. A missing segment might have
                // replaced its entries.
                _ => self.disk.remove(&name)?,
            }
        }

        self.archive_budget_bytes = size_bytes;
        self.publish(&mut catalog);
        self.archive = Arc::new(Archive { catalog: Mutex::new(catalog), size_bytes: size_bytes.into() });
        Ok(Arc::clone(&self.archive))
    }

    /// Shows readers the log's segments and its purge point.
    pub(super) fn publish(&self, catalog: &mut Catalog) {
        let listed = |&Segment { number, lowest, .. }| Listed { name: segment_name(number), number, lowest };
        // An archive that cannot hold one segment is off, which readers see from an empty list.
        let is_on = self.archive_budget_bytes >= self.segment_bytes as u64;
        catalog.live = self.segments.iter().filter(|_| is_on).map(listed).collect();
        catalog.log = self.id;
        catalog.purged = self.base.purged.index;
        catalog.next_batch = self.next_batch;
    }
}
