//! The files of the [archive](crate::core::storage::archive), and the reading of purged entries.
//!
//! An archived segment is only renamed, to `archive-NUMBER-LOWEST`. A start does not read it. `LOWEST` is the lowest
//! index that a write in the segment has replaced, or 0 if a snapshot has replaced the whole log. A segment counts only
//! if all its batches are intact.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Wal;
use super::segment::{HEADER_BYTES, Header, frame_at};
use crate::core::codec::from_bytes;
use crate::core::raft::{Bytes, Entry, Index, Write};
use crate::core::storage::archive::{Catalog, File, Lookup, Reader};
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{archive_name, archive_of, segment_name};

/// What the log's thread shares with the readers of purged entries.
#[derive(Debug, Default)]
pub(crate) struct Archive {
    /// Locked while a listed file is opened or renamed.
    listing: Mutex<Listing>,
    size_bytes: AtomicU64,
}

/// The catalog, and what a reader needs to verify its files.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) catalog: Catalog,
    log: u64,
    /// The number of the batch after the last one that the catalog describes.
    next_batch: u64,
}

impl Archive {
    pub(super) fn listing(&self) -> MutexGuard<'_, Listing> {
        self.listing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The disk space of the archived segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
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
        let listing = self.listing();
        let log = listing.log;
        let (file, next, mut reader) = match listing.catalog.find(after) {
            Lookup::Missing => return Ok(None),
            Lookup::NotPurged => return Ok(Some(Vec::new())),
            Lookup::Read { file, next, reader } => (file, next, reader),
        };
        // The reader must know where the batches end, or a corrupt last one would go unnoticed.
        let end_batch = match next {
            Some(next) => first_batch(disk, log, next).map_err(|error| in_file(next, &error))?,
            None => listing.next_batch,
        };
        let opened = disk.open(&name_of(file)).map_err(|error| in_file(file, &error))?;

        // The file is open, and the log's thread must not wait while it is read.
        drop(listing);
        let header = read_header(&opened, log, file.number).map_err(|error| in_file(file, &error))?;
        replay(&opened, header, end_batch, &mut reader).map_err(|error| in_file(file, &error))?;
        Ok(reader.finish())
    }
}

pub(super) fn name_of(File { number, lowest, is_archived }: File) -> String {
    if is_archived { archive_name(number, lowest) } else { segment_name(number) }
}

fn in_file(file: File, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", name_of(file)))
}

fn corrupt(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads the header of a segment, which must have this log id and number.
fn read_header(file: &impl DiskFile, log: u64, number: u64) -> io::Result<Header> {
    let mut bytes = [0; HEADER_BYTES];
    file.read_at(0, &mut bytes)?;
    let header = Header::of(&bytes).map_err(corrupt)?;
    if header.log != log || header.number != number {
        return Err(corrupt("the header belongs to another segment"));
    }
    Ok(header)
}

/// The number of the first batch in a file of the log with this id.
fn first_batch(disk: &impl Disk, log: u64, file: File) -> io::Result<u64> {
    let opened = disk.open(&name_of(file))?;
    Ok(read_header(&opened, log, file.number)?.first_batch)
}

/// Passes a segment's writes to a reader. The log may recycle the file meanwhile, which the checksums reveal.
fn replay(file: &impl DiskFile, header: Header, end_batch: u64, reader: &mut Reader) -> io::Result<()> {
    let mut bytes = vec![0; usize::try_from(file.length_bytes()?).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;

    let mut offset = HEADER_BYTES;
    for batch in header.first_batch..end_batch {
        let frame = match frame_at(&bytes, offset, header) {
            Some(frame) if frame.batch == batch => frame,
            _ => return Err(corrupt(&format!("batch {batch} is corrupt"))),
        };
        offset = frame.end;
        // The first batch of a segment holds no writes.
        if batch == header.first_batch {
            continue;
        }
        for write in from_bytes::<Vec<Write<Bytes>>>(frame.content)? {
            reader.replay(write);
        }
    }
    Ok(())
}

impl<D: Disk> Wal<D> {
    /// Lists the archived segments that lead up to the log, and removes the others. Until a
    /// [budget](Wal::set_archive_budget) is set, the archive keeps its size.
    ///
    /// # Errors
    /// The disk failed.
    pub(crate) fn open_archive(&mut self) -> io::Result<Arc<Archive>> {
        let mut files = Vec::new();
        for name in self.disk.names()? {
            let Some((number, lowest)) = archive_of(&name) else { continue };
            // Recovery needs no archived segment, so one that cannot be read must not fail the start.
            let size_bytes = self.archived_bytes(&name, number);
            if let Err(error) = &size_bytes {
                tracing::warn!("removing {name} and the archived segments before it: {error}");
            }
            files.push((File { number, lowest, is_archived: true }, size_bytes.ok()));
        }
        let (catalog, useless) = Catalog::open(self.segments.front().expect("a log has a segment"), files);
        for file in useless {
            self.disk.remove(&name_of(file))?;
        }

        self.archive_budget_bytes = catalog.size_bytes();
        let mut listing = self.archive.listing();
        listing.catalog = catalog;
        self.publish(&mut listing);
        Ok(Arc::clone(&self.archive))
    }

    /// The size of an archived file, which must be the segment of this log with this number.
    fn archived_bytes(&self, name: &str, number: u64) -> io::Result<u64> {
        let file = self.disk.open(name)?;
        read_header(&file, self.id, number)?;
        file.length_bytes()
    }

    /// Shows readers the log's segments, its purge point and the size of the archive.
    pub(super) fn publish(&self, listing: &mut Listing) {
        let Wal { ref segments, archive_budget_bytes, segment_bytes, .. } = *self;
        listing.catalog.publish(segments, self.base.purged.index, archive_budget_bytes, segment_bytes as u64);
        listing.log = self.id;
        listing.next_batch = self.next_batch;
        self.archive.size_bytes.store(listing.catalog.size_bytes(), Ordering::Relaxed);
    }
}
