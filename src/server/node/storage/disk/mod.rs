//! The disk as the log and the snapshots use it: a flat directory of files with explicit durability.
//!
//! As on any POSIX file system, syncing a file makes its bytes durable, and syncing the directory makes its name durable.
//! [`Directory`] is a real directory. [`SimulatedDisk`](simulated::SimulatedDisk) is in memory, loses what was not synced,
//! and injects faults.
//!
//! Left out: read-ahead and memory mapping.

pub(crate) mod any;
mod naming;
pub mod simulated;
pub(crate) mod tracking;

use std::fs::{self, DirBuilder, OpenOptions, TryLockError};
use std::io;
use std::ops::Deref;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use self::naming::{failed, failed_on};
pub use self::tracking::Tracker;
use super::engine::EngineKind;
use super::files::{evict, sync_path};
use super::layout::{LOCK, MEMBER, store_of};

/// A flat directory of files. Implement it to run a member on other storage.
pub trait Disk {
    /// An open file.
    type File: DiskFile;

    /// Lists the names of all files in ascending order.
    ///
    /// # Errors
    /// The directory cannot be read.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// The file does not exist ([`io::ErrorKind::NotFound`]) or cannot be opened.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates an empty file, replacing any existing one.
    ///
    /// # Errors
    /// The file cannot be created.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing any existing one.
    ///
    /// # Errors
    /// The file does not exist, or the directory cannot be changed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// There is no such file, or the directory cannot be changed.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Syncs the directory, which makes all earlier creations, renames and removals durable.
    ///
    /// # Errors
    /// The sync failed. It is then unknown which changes since the last sync are durable.
    fn sync_names(&self) -> io::Result<()>;

    /// The tracker of a locked [`Directory`]. With it, a server stops when the directory is deleted, moved or
    /// replaced. A wrapper that passes all I/O through may forward this call.
    fn tracker(&self) -> Option<Arc<Tracker>> {
        None
    }

    /// The path of the directory, if it is in the local file system. The fjall engine needs it.
    fn path(&self) -> Option<PathBuf> {
        None
    }

    /// Like [`open`](Disk::open), but bypasses the page cache if this disk has one. Offsets, lengths and the addresses
    /// of buffers must then be multiples of 4096.
    ///
    /// # Errors
    /// As for [`open`](Disk::open), or the file system does not support direct I/O.
    fn open_direct(&self, name: &str) -> io::Result<Self::File> {
        self.open(name)
    }
}

/// An open file.
pub trait DiskFile {
    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// The file system failed.
    fn length_bytes(&self) -> io::Result<u64>;

    /// Reads exactly `bytes.len()` bytes at `offset`.
    ///
    /// # Errors
    /// The file is too short ([`io::ErrorKind::UnexpectedEof`]) or cannot be read.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Writes `bytes` at `offset`. They are durable after the next [`sync`](DiskFile::sync). A crash before
    /// that may keep any part of them.
    ///
    /// # Errors
    /// The write failed. Any part of it may have reached the file.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// The sync failed. It is then unknown what is durable, even if a retry succeeds. Do not write to the
    /// file again.
    fn sync(&mut self) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros. The redb engine needs this.
    ///
    /// # Errors
    /// The file system failed. The provided method always fails.
    fn set_length(&mut self, _length_bytes: u64) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this disk cannot change the length of a file"))
    }

    /// Returns the disk space that the file takes, which is less than its length if it has holes.
    ///
    /// # Errors
    /// The file system failed.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.length_bytes()
    }

    /// The local file, if reading it is the same as [`read_at`](DiskFile::read_at). Any number of threads can then read.
    #[doc(hidden)]
    fn as_local(&self) -> Option<&fs::File> {
        None
    }
}

impl<D: Disk, P: Deref<Target = D>> Disk for P {
    type File = D::File;

    fn names(&self) -> io::Result<Vec<String>> {
        (**self).names()
    }

    fn open(&self, name: &str) -> io::Result<D::File> {
        (**self).open(name)
    }

    fn create(&self, name: &str) -> io::Result<D::File> {
        (**self).create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        (**self).rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        (**self).remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        (**self).sync_names()
    }

    fn tracker(&self) -> Option<Arc<Tracker>> {
        (**self).tracker()
    }

    fn path(&self) -> Option<PathBuf> {
        (**self).path()
    }

    fn open_direct(&self, name: &str) -> io::Result<D::File> {
        (**self).open_direct(name)
    }
}

/// The time between two attempts on a full disk.
pub(crate) const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);

/// Whether an operation failed because the disk or the user's quota is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The free space of the file system that holds `path`, if that reports its size.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let system = nix::sys::statvfs::statvfs(path).ok()?;
    if system.blocks() == 0 {
        return None;
    }
    let free_bytes = u128::from(system.blocks_available()) * u128::from(system.fragment_size());
    free_bytes.try_into().ok()
}

/// Fails as a full disk does, if the file system that holds `path` has less free space than this.
pub(crate) fn require_space(path: &Path, needed_bytes: u64) -> io::Result<()> {
    let Some(free_bytes) = free_bytes(path) else { return Ok(()) };
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let error = io::Error::from(nix::errno::Errno::ENOSPC);
    let needed = needed_bytes.div_ceil(1 << 20);
    let message = format!("{error}: at least {needed} MiB are needed, and {} MiB are free", free_bytes >> 20);
    Err(io::Error::new(error.kind(), message))
}

/// How to keep a full copy-on-write file system from stopping a member.
pub(crate) const COPY_ON_WRITE_REMEDY: &str = "Keep free space on the file system, or use ext4 or XFS. On btrfs, `chattr +C` on the empty data \
     directory disables copy-on-write";

/// Adds the cause and the remedy if overwriting a preallocated file failed for lack of space.
pub(crate) fn explain_overwrite(error: io::Error) -> io::Error {
    if !is_full(&error) {
        return error;
    }
    let message = format!(
        "{error}: there is no space to overwrite a preallocated file, as happens on a thin volume, and on copy-on-write \
         file systems such as btrfs and ZFS. Free some space and restart the member. {COPY_ON_WRITE_REMEDY}"
    );
    io::Error::new(error.kind(), message)
}

/// A member's files hold clients' values, so only their owner may read them.
const OWNER_ONLY_DIRECTORY: u32 = 0o700;
const OWNER_ONLY_FILE: u32 = 0o600;

/// Creates a file that only its owner can read. An existing file is unlinked first, so its readers see nothing new.
///
/// # Errors
/// The file cannot be created.
pub fn create_for_owner(path: &Path) -> io::Result<fs::File> {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    OpenOptions::new().create_new(true).write(true).mode(OWNER_ONLY_FILE).open(path)
}

/// Creates a directory that only its owner can read.
pub(crate) fn create_directory_for_owner(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(OWNER_ONLY_DIRECTORY).create(path)
}

/// The remedy to append to the error of a directory that a member may not use. It is empty for other errors.
pub(crate) fn access_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            ". Create the directory if it is missing, and give it to the member's user with `chown -R`"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            ". Under systemd, the directory must be in the unit's ReadWritePaths, and exist when the unit starts. \
             If the kernel has made the file system read-only after an error, keep the directory and check the file system"
        }
        _ => "",
    }
}

/// Makes the directory entry of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    match sync_directory(parent) {
        // A user may be allowed to create entries in a directory without being allowed to open it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let synced = fs::File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(failed("sync", path))
}

/// Syncs a file that a start has found. If that fails, the next start must not read what the disk has rejected.
pub(crate) fn sync_found(file: &mut impl DiskFile) -> io::Result<()> {
    file.sync().inspect_err(|_| file.as_local().into_iter().for_each(evict))
}

/// `path` and its ancestors, as far as they do not exist. The innermost comes first.
pub(crate) fn missing_directories(path: &Path) -> Vec<&Path> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && path.symlink_metadata().is_err();
    path.ancestors().take_while(is_missing).collect()
}

/// The subdirectory of a data directory of etcd in which a member keeps dkv's files.
pub(crate) const CONVERTED: &str = "dkv";

/// Why a tool refuses a data directory of etcd.
pub(crate) const ETCD_DIRECTORY: &str = "this is an etcd data directory";

/// What to do instead.
pub(crate) const ETCD_REMEDY: &str =
    "Start `dkv serve` on it, or fill another directory from an etcd snapshot with `dkv snapshot restore`";

/// Whether `path` has etcd's layout, in which `member` is a directory.
pub(crate) fn is_etcd_directory(path: &Path) -> bool {
    ["wal", "snap"].iter().any(|name| path.join(MEMBER).join(name).is_dir())
}

fn refuse_etcd(path: &Path) -> io::Result<()> {
    if is_etcd_directory(path) {
        let message = format!("{ETCD_DIRECTORY}. Nothing was changed. {ETCD_REMEDY}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(())
}

/// A [`Disk`] in a directory of the local file system.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Holds the lock. `None` for a directory that is opened read-only.
    tracker: Option<Arc<Tracker>>,
}

impl Directory {
    /// Opens a directory and locks it for this process. Creates it durably, with mode 0700, if it does not
    /// exist.
    ///
    /// # Errors
    /// The directory cannot be created, is an etcd data directory, or is locked by another process
    /// ([`io::ErrorKind::WouldBlock`]).
    pub fn take(path: &Path) -> io::Result<Directory> {
        let directory = Directory::take_unsynced(path)?;
        // Another program may have just created the directory, or those above it.
        sync_path(path)?;
        Ok(directory)
    }

    /// As [`take`](Directory::take), without waiting for the disk. The caller syncs the path.
    pub(crate) fn take_unsynced(path: &Path) -> io::Result<Directory> {
        refuse_etcd(path)?;
        DirBuilder::new().recursive(true).mode(OWNER_ONLY_DIRECTORY).create(path)?;
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true).mode(OWNER_ONLY_FILE);
        let lock_path = path.join(LOCK);
        let lock = options.open(&lock_path).map_err(failed("open", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => {
                Ok(Directory { path: path.to_path_buf(), tracker: Some(Arc::new(Tracker::new(path, lock)?)) })
            }
            Err(TryLockError::Error(error)) => Err(failed("lock", &lock_path)(error)),
            Err(TryLockError::WouldBlock) => {
                let reason = "the directory is locked by another process";
                Err(io::Error::new(io::ErrorKind::WouldBlock, reason))
            }
        }
    }

    /// The path of a file that is about to be created, renamed or removed. Fails if the directory is no longer in
    /// place, because the path could then lead to a file of another member.
    fn path_to_change(&self, name: &str) -> io::Result<PathBuf> {
        if let Some(tracker) = &self.tracker {
            tracker.check_directory()?;
            tracker.forget(name);
        }
        Ok(self.path.join(name))
    }

    fn track(&self, name: &str) -> io::Result<()> {
        let Some(tracker) = &self.tracker else { return Ok(()) };
        tracker.track(name).map_err(|error| failed("open", &self.path.join(name))(error))
    }

    /// Durably creates a subdirectory, or accepts an empty one.
    ///
    /// # Errors
    /// The name is taken ([`io::ErrorKind::AlreadyExists`]), or the directory cannot be created.
    pub fn make_directory(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        let Err(error) = create_directory_for_owner(&path) else { return self.sync_names() };
        if error.kind() == io::ErrorKind::AlreadyExists && fs::read_dir(&path)?.next().is_none() {
            return Ok(());
        }
        Err(error)
    }

    /// Opens a directory read-only, without locking it.
    ///
    /// # Errors
    /// The directory cannot be read, or is an etcd data directory.
    pub fn look_at(path: &Path) -> io::Result<Directory> {
        fs::read_dir(path)?;
        refuse_etcd(path)?;
        Ok(Directory { path: path.to_path_buf(), tracker: None })
    }
}

impl Disk for Directory {
    type File = fs::File;

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(failed("list", &self.path))? {
            let entry = entry.map_err(failed("list", &self.path))?;
            // dkv's names are ASCII, so a name that is not UTF-8 is not one of them.
            if let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<fs::File> {
        let path = self.path.join(name);
        let opened = OpenOptions::new().read(true).write(self.tracker.is_some()).open(&path);
        let file = opened.map_err(failed("open", &path))?;
        self.track(name)?;
        Ok(file)
    }

    fn create(&self, name: &str) -> io::Result<fs::File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(OWNER_ONLY_FILE);
        let path = self.path_to_change(name)?;
        options.open(&path).map_err(failed("create", &path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let target = self.path_to_change(to)?;
        let source = self.path_to_change(from)?;
        fs::rename(&source, &target).map_err(failed("rename", &source))?;
        // `sync_names` does not cover subdirectories.
        if to.contains('/') { sync_parent(&target) } else { self.track(to) }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path_to_change(name)?;
        let removed = match store_of(name) {
            Some((_, EngineKind::Fjall)) => fs::remove_dir_all(&path),
            _ => fs::remove_file(&path),
        };
        removed.map_err(failed("remove", &path))
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_directory(&self.path)
    }

    fn tracker(&self) -> Option<Arc<Tracker>> {
        self.tracker.clone()
    }

    fn path(&self) -> Option<PathBuf> {
        Some(self.path.clone())
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, name: &str) -> io::Result<fs::File> {
        let mut options = OpenOptions::new();
        options.read(true).write(self.tracker.is_some()).custom_flags(nix::fcntl::OFlag::O_DIRECT.bits());
        let explain =
            |error: io::Error| io::Error::new(error.kind(), format!("direct I/O failed for {name}: {error}"));
        options.open(self.path.join(name)).map_err(explain)
    }
}

impl DiskFile for fs::File {
    fn length_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata().map_err(failed_on("read", self))?.len())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset).map_err(failed_on("read", self))
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset).map_err(failed_on("write", self))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data().map_err(failed_on("sync", self))
    }

    fn set_length(&mut self, length_bytes: u64) -> io::Result<()> {
        self.set_len(length_bytes).map_err(failed_on("resize", self))
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata().map_err(failed_on("read", self))?.blocks() * 512)
    }

    fn as_local(&self) -> Option<&fs::File> {
        Some(self)
    }
}
