//! A temporary directory for a benchmark that writes much, and the disk space that it uses.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Error;
use crate::cli::up::data_directory;

/// The disk space that a benchmark leaves to other programs.
const RESERVE_BYTES: u64 = 512 << 20;

/// Dropping it removes the directory.
pub(super) struct Scratch {
    pub(super) path: PathBuf,
}

impl Scratch {
    /// Creates a directory below `parent`. Fails unless the disk has `needed_bytes` free.
    pub(super) fn create(parent: Option<&Path>, needed_bytes: u64) -> Result<Scratch, Error> {
        let parent = data_directory(parent)?;
        let path = parent.join(format!("bench-{}", std::process::id()));
        let created = fs::create_dir_all(&parent).and_then(|()| fs::create_dir(&path));
        created.map_err(|source| Error::File { path: parent, source })?;
        let scratch = Scratch { path };
        scratch.check_space(needed_bytes).map(|()| scratch)
    }

    /// Fails unless the disk has `needed_bytes` free, beyond the reserve.
    pub(super) fn check_space(&self, needed_bytes: u64) -> Result<(), Error> {
        let system = nix::sys::statvfs::statvfs(&self.path).map_err(|errno| self.failed(errno.into()))?;
        let free_bytes = u128::from(system.blocks_available()) * u128::from(system.fragment_size());
        let needed_bytes = u128::from(needed_bytes) + u128::from(RESERVE_BYTES);
        if free_bytes >= needed_bytes {
            return Ok(());
        }
        let path = self.path.parent().unwrap_or(&self.path).to_owned();
        Err(Error::NoSpace { path, free_mib: free_bytes >> 20, needed_mib: needed_bytes >> 20 })
    }

    pub(super) fn failed(&self, source: io::Error) -> Error {
        Error::File { path: self.path.clone(), source }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.path).ok();
    }
}

/// The space that the files below a directory take. A file that vanishes meanwhile counts as empty.
pub(crate) fn disk_bytes(directory: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}
