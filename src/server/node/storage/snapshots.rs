//! Snapshot files: the state machine after a log entry, in the format of
//! [`snapshot_file`](crate::core::codec::packet::snapshot_file).
//!
//! A file is written under a temporary name, synced and then renamed. The [log](crate::server::node::storage::wal)
//! records it only after that, so the log never names an incomplete file. A snapshot from the leader arrives
//! in chunks in a separate file. A repeated or overlapping chunk is harmless, and the size and checksum are
//! verified once, at the end.
//!
//! Left out: incremental snapshots.

use std::io;

use crate::core::codec::packet::{open_snapshot_file, snapshot_file};
use crate::core::codec::{Crc32c, DecodeError};
use crate::core::raft::ready::Stage;
use crate::core::raft::{Configuration, EntryId, SnapshotMeta};
use crate::server::node::storage::corruption::{Corruption, Kind, PUT_BACK};
use crate::server::node::storage::disk::{Disk, DiskFile, require_space};
use crate::server::node::storage::layout::{image_end, is_snapshot, snapshot_name};

/// A snapshot on its way to its name, our own or a leader's.
pub(crate) const WRITING: &str = "snapshot-writing";
pub(crate) const ARRIVING: &str = "arriving";

/// Files are read and written in pieces of this size.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// Takes the next piece of a file.
pub type Put<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Adds the next piece of a file to what it is given, and says whether there was one.
pub type More<'a> = &'a mut dyn FnMut(&mut Vec<u8>) -> io::Result<bool>;

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The snapshots of one member.
#[derive(Debug)]
pub struct Snapshots<D: Disk> {
    disk: D,
    arriving: Option<Arriving<D::File>>,
}

/// The snapshot that a leader is sending, and the file that has its chunks so far.
#[derive(Debug)]
struct Arriving<F> {
    snapshot: SnapshotMeta,
    file: F,
}

impl<D: Disk> Snapshots<D> {
    /// The snapshots in a directory.
    pub fn new(disk: D) -> Snapshots<D> {
        Snapshots { disk, arriving: None }
    }

    /// Writes the snapshot that ends at `last`, durably; `state` hands out the state machine's bytes. Returns its size in
    /// bytes and its CRC-32C.
    ///
    /// # Errors
    /// The disk failed or is full. There is no such snapshot then, and the others are as they were.
    pub fn write(
        &self,
        last: EntryId,
        configuration: &Configuration,
        state: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<(u64, u32)> {
        let written = self.write_file(last, configuration, state)?;
        self.sync_names()?;
        Ok(written)
    }

    /// Makes the names of new snapshots durable. The log shares the directory, so a failure must stop the member.
    pub(crate) fn sync_names(&self) -> io::Result<()> {
        self.disk.sync_names()
    }

    /// As [`write`](Snapshots::write), but without [`sync_names`](Snapshots::sync_names). It may be retried after any failure.
    pub(crate) fn write_file(
        &self,
        last: EntryId,
        configuration: &Configuration,
        state: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<(u64, u32)> {
        let mut file = self.disk.create(WRITING)?;
        let mut size_bytes = 0;
        let mut checksum = Crc32c::new();
        let mut put = |piece: &[u8]| {
            file.write_at(size_bytes, piece)?;
            size_bytes += piece.len() as u64;
            checksum = checksum.update(piece);
            // A sync of the log may wait for all unsynced data of the file system, so little of it must build up.
            file.sync()
        };
        let written = put(&snapshot_file(last, configuration, &[])).and_then(|()| state(&mut put));
        if let Err(error) = written {
            // The disk may be full, and the log needs the space that the unfinished file takes.
            drop(self.disk.remove(WRITING));
            return Err(error);
        }
        self.disk.rename(WRITING, &snapshot_name(last))?;
        Ok((size_bytes, checksum.finish()))
    }

    /// A piece of a snapshot, to be sent. Nothing if the file is gone, replaced by a later one.
    ///
    /// # Errors
    /// The disk failed, or the file is shorter.
    pub fn piece(&self, last: EntryId, offset: u64, length: u32) -> io::Result<Option<Vec<u8>>> {
        let file = match self.disk.open(&snapshot_name(last)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; length as usize];
        file.read_at(offset, &mut bytes)?;
        Ok(Some(bytes))
    }

    /// Keeps a piece that a leader sent. One of another snapshot than the last starts anew.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn stage(&mut self, stage: &Stage, bytes: &[u8]) -> io::Result<()> {
        if !self.is_receiving(&stage.snapshot) {
            let file = self.disk.create(ARRIVING)?;
            self.arriving = Some(Arriving { snapshot: stage.snapshot.clone(), file });
        }
        let arriving = self.arriving.as_mut().expect("the transfer has begun");
        arriving.file.write_at(stage.offset, bytes)
    }

    /// Fails if the transfer of this snapshot has not begun, and so many copies of it do not fit on the disk.
    pub(crate) fn check_space(&mut self, snapshot: &SnapshotMeta, copies: u64) -> io::Result<()> {
        let Some(path) = self.disk.path() else { return Ok(()) };
        if self.is_receiving(snapshot) {
            return Ok(());
        }
        // The file of an earlier transfer takes space that this one can use.
        self.discard_received(snapshot.last);
        require_space(&path, snapshot.size_bytes.saturating_mul(copies))
    }

    /// Makes durable what arrived, if it is that snapshot and intact. Returns whether it is.
    ///
    /// # Errors
    /// The disk failed. What arrived is given up.
    pub fn install(&mut self, snapshot: &SnapshotMeta) -> io::Result<bool> {
        let is_installed = self.install_file(snapshot)?;
        if is_installed {
            self.sync_names()?;
        }
        Ok(is_installed)
    }

    /// Whether the first chunks of this snapshot are stored.
    pub(crate) fn is_receiving(&self, snapshot: &SnapshotMeta) -> bool {
        self.arriving.as_ref().is_some_and(|arriving| arriving.snapshot == *snapshot)
    }

    /// Removes the file of a transfer, unless it is that of a snapshot that ends after `last`.
    pub(crate) fn discard_received(&mut self, last: EntryId) {
        if let Some(arriving) = &self.arriving
            && arriving.snapshot.last > last
        {
            return;
        }
        self.arriving = None;
        // Usually there is no such file. One that stays only takes space, and the next transfer replaces it.
        drop(self.disk.remove(ARRIVING));
    }

    /// As [`install`](Snapshots::install), but without [`sync_names`](Snapshots::sync_names).
    pub(crate) fn install_file(&mut self, snapshot: &SnapshotMeta) -> io::Result<bool> {
        let Some(Arriving { snapshot: arrived, mut file }) = self.arriving.take() else { return Ok(false) };
        if arrived != *snapshot || file.length_bytes()? != snapshot.size_bytes {
            return Ok(false);
        }
        if sum(&file, snapshot.size_bytes)? != snapshot.checksum {
            return Ok(false);
        }
        file.sync()?;
        self.disk.rename(ARRIVING, &snapshot_name(snapshot.last))?;
        Ok(true)
    }

    /// Reads a snapshot that the log has marked: `read` asks for the state machine's bytes, piece by piece.
    ///
    /// # Errors
    /// The file is missing or damaged (a [`Corruption`]), or cannot be read; or that of `read`.
    pub fn load<T>(
        &self,
        snapshot: &SnapshotMeta,
        read: impl FnOnce(More<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.verify(snapshot)?;
        let name = snapshot_name(snapshot.last);
        let file = self.open_marked(snapshot)?;
        let head = Head::read(&file, snapshot.size_bytes).map_err(|error| as_corruption(&name, error))?;
        if head.last != snapshot.last {
            return Err(damaged(name, 8, "the snapshot's last entry does not match its file name").into());
        }
        state(&file, head.state_offset, snapshot.size_bytes, read)
    }

    /// Whether a snapshot that the log has marked is there and intact.
    ///
    /// # Errors
    /// As for [`load`](Snapshots::load).
    pub fn verify(&self, snapshot: &SnapshotMeta) -> io::Result<()> {
        let file = self.open_marked(snapshot)?;
        if sum(&file, snapshot.size_bytes)? != snapshot.checksum {
            return Err(damaged(snapshot_name(snapshot.last), 0, WRONG_SUM).into());
        }
        Ok(())
    }

    /// Opens a snapshot that is as long as the log says.
    fn open_marked(&self, snapshot: &SnapshotMeta) -> io::Result<D::File> {
        let name = snapshot_name(snapshot.last);
        let file = match self.disk.open(&name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let gone = damaged(name, 0, "the snapshot is missing, and the log starts after it");
                return Err(Corruption { kind: Kind::Missing, ..gone }.into());
            }
            opened => opened?,
        };
        let length = file.length_bytes()?;
        if length != snapshot.size_bytes {
            let reason =
                format!("the snapshot has {length} bytes, but the log records {}", snapshot.size_bytes);
            return Err(damaged(name, length.min(snapshot.size_bytes), reason).into());
        }
        Ok(file)
    }

    /// Removes the snapshots and images before this one. The durable log must already name it.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_before(&self, last: EntryId) -> io::Result<()> {
        let marked = snapshot_name(last);
        let names = self.disk.names()?;
        let has_file = names.contains(&marked);
        for name in &names {
            let is_old = match image_end(name) {
                // Without a snapshot file, the image is the only copy of the state at this entry.
                Some(end) if end == last => has_file,
                Some(end) => end < last,
                // The numbers in a name have a fixed width, so snapshots sort by their last entries.
                None => is_snapshot(name) && *name < marked,
            };
            if is_old {
                self.disk.remove(name)?;
            }
        }
        Ok(())
    }
}

/// What precedes the state machine's bytes in a snapshot file.
pub(crate) struct Head {
    pub(crate) last: EntryId,
    pub(crate) configuration: Configuration,
    /// Where those bytes begin.
    pub(crate) state_offset: u64,
}

impl Head {
    /// Reads the head of a snapshot file of this size.
    ///
    /// # Errors
    /// The file is not a snapshot (a [`DecodeError`]), or cannot be read.
    pub(crate) fn read(file: &impl DiskFile, size_bytes: u64) -> io::Result<Head> {
        let mut bytes = Vec::new();
        piece(file, 0, size_bytes, &mut bytes)?;
        let (last, configuration, state) = open_snapshot_file(&bytes)?;
        Ok(Head { last, configuration, state_offset: (bytes.len() - state.len()) as u64 })
    }
}

/// Has the state machine's bytes read, piece by piece: those from `from` on to the end.
///
/// # Errors
/// The file cannot be read; or that of `read`.
pub(crate) fn state<T>(
    file: &impl DiskFile,
    from: u64,
    size_bytes: u64,
    read: impl FnOnce(More<'_>) -> io::Result<T>,
) -> io::Result<T> {
    let mut at = from;
    read(&mut |bytes| {
        let count = piece(file, at, size_bytes, bytes)?;
        at += count;
        Ok(count > 0)
    })
}

/// Adds the piece at `at` of a file of this size, and returns how long it is.
fn piece(file: &impl DiskFile, at: u64, size_bytes: u64, bytes: &mut Vec<u8>) -> io::Result<u64> {
    let start = bytes.len();
    let count = (size_bytes - at).min(CHUNK_BYTES as u64);
    bytes.resize(start + count as usize, 0);
    file.read_at(at, &mut bytes[start..])?;
    Ok(count)
}

const WRONG_SUM: &str = "the snapshot's checksum does not match the one in the log";

fn damaged(file: String, offset_bytes: u64, reason: impl Into<String>) -> Corruption {
    Corruption { kind: Kind::Altered, file, offset_bytes, reason: reason.into(), remedy: PUT_BACK }
}

/// Turns a [`DecodeError`] into the corruption of this file. Other errors stay as they are.
fn as_corruption(file: &str, error: io::Error) -> io::Error {
    match error.downcast::<DecodeError>() {
        Ok(error) => damaged(file.to_owned(), error.offset as u64, error.reason).into(),
        Err(error) => error,
    }
}

/// The CRC-32C of a file.
fn sum(file: &impl DiskFile, length_bytes: u64) -> io::Result<u32> {
    let mut checksum = Crc32c::new();
    let mut offset = 0;
    let mut piece = vec![0; CHUNK_BYTES];
    while offset < length_bytes {
        let count = (length_bytes - offset).min(CHUNK_BYTES as u64);
        #[allow(clippy::cast_possible_truncation)] // at most a piece
        let piece = &mut piece[..count as usize];
        file.read_at(offset, piece)?;
        checksum = checksum.update(piece);
        offset += count;
    }
    Ok(checksum.finish())
}
