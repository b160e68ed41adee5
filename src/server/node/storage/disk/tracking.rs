//! Detects that a data directory, or a file that its member relies on, is no longer in place.
//!
//! Writes to an open file keep succeeding after the file is deleted or replaced, and a restart then finds none of them.
//! So a locked [`Directory`](super::Directory) tracks the `member` file and the log segments that it opens or renames.
//! [`Tracker::check`] compares them with what their paths lead to now. It also rereads the header of a recent batch,
//! because copying over a file keeps its inode. [`Tracker::lost_snapshot`] checks the newest snapshot, which a
//! member can write again from memory.
//!
//! The lock is never held during I/O. Instead, a file is forgotten before dkv itself renames or removes it, and a
//! mismatch counts only if the file is still tracked afterwards.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::core::raft::EntryId;
use crate::server::node::storage::corruption::{CHECK_DEVICE, system_remedy};
use crate::server::node::storage::layout::{
    LOCK, MEMBER, segment_name, segment_number, snapshot_end, snapshot_name,
};

/// The position and the header of a durable batch of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchHeader {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) bytes: [u8; 16],
}

/// Tracks a locked directory, so that a server notices when the directory or its files are deleted or
/// replaced.
#[derive(Debug)]
pub struct Tracker {
    path: PathBuf,
    directory: File,
    lock: File,
    state: Mutex<State>,
}

impl Drop for Tracker {
    fn drop(&mut self) {
        // Closing would not release the lock while a child that another thread has just forked still has the
        // descriptor. If this fails, the lock lasts until that child has started its program.
        drop(self.lock.unlock());
    }
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, Arc<Tracked>>,
    /// The newest snapshot.
    snapshot: Option<SnapshotFile>,
    latest_batch: Option<BatchHeader>,
    /// The latest batch at the previous check. A batch that was written after an overwrite does not reveal it.
    earlier_batch: Option<BatchHeader>,
}

#[derive(Clone, Copy, Debug)]
struct SnapshotFile {
    last: EntryId,
    length_bytes: u64,
}

#[derive(Debug)]
struct Tracked {
    /// Tracked files never change their size.
    length_bytes: u64,
    /// `None` for older segments, so that a long log does not use up file descriptors.
    file: Option<File>,
}

/// What happened to a file or a directory.
#[derive(Debug, thiserror::Error)]
enum Change {
    #[error("was deleted, moved or unmounted")]
    Gone,
    #[error("was replaced or mounted over")]
    Replaced,
    #[error("was truncated or overwritten")]
    Overwritten,
    #[error("is no longer accessible ({0})")]
    Inaccessible(io::Error),
}

impl From<io::Error> for Change {
    fn from(error: io::Error) -> Change {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Change::Gone,
            io::ErrorKind::UnexpectedEof => Change::Overwritten,
            _ => Change::Inaccessible(error),
        }
    }
}

impl Change {
    fn of(self, path: &Path) -> io::Error {
        let remedy = match &self {
            // Nothing shows that the files have changed, so the remedy must not discard them.
            Change::Inaccessible(error) => system_remedy(&error.to_string()).unwrap_or(CHECK_DEVICE),
            Change::Gone | Change::Replaced | Change::Overwritten => {
                "Put it back unchanged, or start this member with --replace and an empty data directory"
            }
        };
        io::Error::other(format!(
            "{} {self} while it was in use, so new writes would not survive a restart. {remedy}",
            path.display()
        ))
    }
}

/// Checks that `path` exists, and leads to the `open` file if there is one.
fn locate(path: &Path, open: Option<&File>) -> Result<Metadata, Change> {
    let found = fs::metadata(path)?;
    let Some(open) = open else { return Ok(found) };
    let open = open.metadata()?;
    if open.dev() != found.dev() || open.ino() != found.ino() {
        return Err(Change::Replaced);
    }
    Ok(found)
}

impl Tracked {
    fn check(&self, path: &Path, batches: &[BatchHeader]) -> Result<(), Change> {
        if locate(path, self.file.as_ref())?.len() != self.length_bytes {
            return Err(Change::Overwritten);
        }
        let Some(file) = &self.file else { return Ok(()) };
        for batch in batches.iter().filter(|batch| path.ends_with(segment_name(batch.segment))) {
            let mut bytes = [0; 16];
            file.read_exact_at(&mut bytes, batch.offset)?;
            if bytes != batch.bytes {
                return Err(Change::Overwritten);
            }
        }
        Ok(())
    }
}

impl Tracker {
    /// Tracks the directory at `path`, and holds its locked file.
    pub(super) fn new(path: &Path, lock: File) -> io::Result<Tracker> {
        Ok(Tracker { path: path.to_owned(), directory: File::open(path)?, lock, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to track the file with this name, if it is the `member` file, a log segment or a snapshot.
    pub(super) fn track(&self, name: &str) -> io::Result<()> {
        if let Some(last) = snapshot_end(name) {
            return self.track_snapshot(name, last);
        }
        let is_needed = name == MEMBER || segment_number(name).is_some();
        if !is_needed || self.state().files.contains_key(name) {
            return Ok(());
        }
        let file = File::open(self.path.join(name))?;
        let tracked = Tracked { length_bytes: file.metadata()?.len(), file: Some(file) };
        let mut state = self.state();
        state.files.insert(name.to_owned(), Arc::new(tracked));
        // Segments sort by their numbers, and only the newest one keeps its file open.
        let segments = state.files.iter_mut().filter(|(name, _)| *name != MEMBER);
        for (_, older) in segments.rev().skip(1) {
            if older.file.is_some() {
                *older = Arc::new(Tracked { length_bytes: older.length_bytes, file: None });
            }
        }
        Ok(())
    }

    fn track_snapshot(&self, name: &str, last: EntryId) -> io::Result<()> {
        let length_bytes = fs::metadata(self.path.join(name))?.len();
        let mut state = self.state();
        // A file that is opened again keeps its first size. Otherwise a truncation in between would go unnoticed.
        if state.snapshot.is_none_or(|newest| newest.last < last) {
            state.snapshot = Some(SnapshotFile { last, length_bytes });
        }
        Ok(())
    }

    /// Must be called before dkv renames, replaces or removes the file.
    pub(super) fn forget(&self, name: &str) {
        let mut state = self.state();
        state.files.remove(name);
        state.snapshot.take_if(|newest| Some(newest.last) == snapshot_end(name));
    }

    /// Records a batch that the log has made durable.
    pub(crate) fn appended(&self, batch: BatchHeader) {
        let mut state = self.state();
        state.latest_batch = Some(batch);
        state.earlier_batch.get_or_insert(batch);
    }

    /// Checks that the path still leads to the directory that was locked.
    pub(super) fn check_directory(&self) -> io::Result<()> {
        locate(&self.path, Some(&self.directory)).map(drop).map_err(|change| change.of(&self.path))
    }

    /// Checks the directory and all tracked files. It blocks on the file system.
    ///
    /// # Errors
    /// Something is not in place. The message names it and the remedy.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.check_directory()?;
        let mut state = self.state();
        let batches: Vec<_> = state.earlier_batch.into_iter().chain(state.latest_batch).collect();
        state.earlier_batch = state.latest_batch;
        let files = state.files.clone();
        drop(state);

        for (name, tracked) in files {
            let path = self.path.join(&name);
            let Err(change) = tracked.check(&path, &batches) else { continue };
            // dkv forgets a file before it renames or removes it. So only a file that is still tracked was changed by
            // another program.
            let is_tracked = self.state().files.get(&name).is_some_and(|now| Arc::ptr_eq(now, &tracked));
            if is_tracked {
                return Err(change.of(&path));
            }
        }
        // Without the lock file, a second process could use the directory.
        let path = self.path.join(LOCK);
        locate(&path, Some(&self.lock)).map(drop).map_err(|change| change.of(&path))
    }

    /// The newest snapshot and what happened to its file, if that is gone or has another size.
    pub(crate) fn lost_snapshot(&self) -> Option<(EntryId, String)> {
        let SnapshotFile { last, length_bytes } = self.state().snapshot?;
        let path = self.path.join(snapshot_name(last));
        let what = match locate(&path, None) {
            Ok(found) if found.len() == length_bytes => return None,
            Ok(_) => "was truncated or overwritten".to_owned(),
            Err(Change::Gone) => "is missing".to_owned(),
            Err(change) => change.to_string(),
        };
        Some((last, format!("{} {what}", path.display())))
    }

    /// The name of the directory's file system, if it is known to be copy-on-write.
    #[cfg(target_os = "linux")]
    pub(crate) fn copy_on_write_file_system(&self) -> Option<&'static str> {
        // The type of the magic number differs between platforms.
        match i128::from(nix::sys::statfs::fstatfs(&self.directory).ok()?.filesystem_type().0) as u32 {
            0x9123_683E => Some("btrfs"),
            0x2FC1_2FC1 => Some("ZFS"),
            0xCA45_1A4E => Some("bcachefs"),
            _ => None,
        }
    }

    /// File systems are identified only on Linux.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn copy_on_write_file_system(&self) -> Option<&'static str> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use nix::errno::Errno;

    use super::*;
    use crate::server::node::storage::disk::Directory;

    #[test]
    fn a_file_system_that_has_stopped_is_no_reason_to_empty_the_directory() {
        for errno in [Errno::EIO, Errno::EROFS, Errno::ESTALE] {
            let message = Change::from(io::Error::from(errno)).of(Path::new("data/member")).to_string();
            assert!(
                message.contains("Keep the data directory") && !message.contains("--replace"),
                "{message}"
            );
        }
    }

    #[test]
    fn a_dropped_directory_is_unlocked_although_a_forked_child_has_its_descriptor() {
        let path = env::temp_dir().join(format!("dkv-forked-lock-{}", process::id()));
        let directory = Directory::take(&path).expect("the directory is new");
        // A duplicate shares the lock, as the descriptor in a forked child does.
        let tracker = directory.tracker.as_ref().expect("the directory is locked");
        let _in_child = tracker.lock.try_clone().expect("a descriptor is free");
        Directory::take(&path).expect_err("the directory is in use");
        drop(directory);
        Directory::take(&path).expect("the directory is free");
        fs::remove_dir_all(path).expect("the directory exists");
    }
}
