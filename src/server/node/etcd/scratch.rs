//! Temporary directories, for the stores and files of a conversion.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use crate::core::kv::EngineError;
use crate::core::machine::Level;
use crate::server::node::disk::any::AnyDisk;
use crate::server::node::disk::{Directory, create_directory_for_owner};
use crate::server::node::runtime::random;
use crate::server::node::storage::engine::Stores;
use crate::server::node::storage::snapshots::More;
use crate::server::node::{EngineKind, EngineOptions, StoredEngine};

/// The name begins with a dot, so a data directory that contains it still counts as empty.
const PREFIX: &str = ".dkv-convert-";

/// The directories that exist. The lock is held while one is created or removed.
static DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn directories() -> MutexGuard<'static, Vec<PathBuf>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A directory that only its owner can read. It is removed when it is dropped.
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
    /// Is appended to the errors of its store.
    pub(crate) remedy: &'static str,
}

impl Scratch {
    pub(crate) fn create(parent: &Path) -> io::Result<Scratch> {
        let path = parent.join(format!("{PREFIX}{:016x}", random()?));
        let mut directories = directories();
        create_directory_for_owner(&path)?;
        directories.push(path.clone());
        Ok(Scratch { path, remedy: "" })
    }

    /// Creates an empty store in the directory, which can hold one store.
    pub(crate) fn empty_store(&self, cache_bytes: u64) -> io::Result<StoredEngine> {
        Directory::take(&self.path)
            .and_then(|disk| StoredEngine::open(disk, engine_options(cache_bytes)))
            .map_err(|error| failed(&self.path, &error, self.remedy))
    }

    /// Creates that store from a snapshot of dkv, which has this level.
    pub(crate) fn store_of_snapshot(
        &self,
        cache_bytes: u64,
        level: Level,
        more: More<'_>,
    ) -> io::Result<StoredEngine> {
        Directory::take(&self.path)
            .and_then(|disk| Stores::new(AnyDisk::new(disk), engine_options(cache_bytes), 0))
            .and_then(|stores| StoredEngine::of_snapshot(&Arc::new(stores), level, more))
            .map_err(|error| failed(&self.path, &error, self.remedy))
    }

    /// Names the directory in an error of a store. Other errors stay as they are.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let is_engine_error = error.get_ref().is_some_and(|error| error.is::<EngineError>());
        if is_engine_error { failed(&self.path, &error, self.remedy) } else { error }
    }
}

fn engine_options(cache_bytes: u64) -> EngineOptions {
    EngineOptions { cache_bytes, ..EngineOptions::new(EngineKind::Redb) }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut directories = directories();
        directories.retain(|path| *path != self.path);
        remove(&self.path);
    }
}

pub(crate) fn failed(path: &Path, error: &io::Error, remedy: &str) -> io::Error {
    let message = format!("cannot use the temporary directory {}: {error}{remedy}", path.display());
    io::Error::new(error.kind(), message)
}

fn remove(path: &Path) {
    // After a signal, the conversion may create a file during the first attempt.
    if let Err(error) = fs::remove_dir_all(path).or_else(|_| fs::remove_dir_all(path))
        && error.kind() != io::ErrorKind::NotFound
    {
        // A command sets up no logging, so a warning would be lost there.
        if tracing::dispatcher::has_been_set() {
            tracing::warn!("cannot remove {}: {error}", path.display());
        } else {
            eprintln!("dkv: cannot remove {}: {error}", path.display());
        }
    }
}

/// Removes the directories that a crash has left in `parent`. No other process may be using it.
pub(crate) fn remove_leftovers(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_scratch) {
            remove(&entry.path());
        }
    }
    Ok(())
}

fn is_scratch(name: &str) -> bool {
    let Some(id) = name.strip_prefix(PREFIX) else { return false };
    id.len() == 16 && u64::from_str_radix(id, 16).is_ok()
}

/// Removes all directories of this process, and calls `exit`.
pub(crate) fn remove_all_and(exit: impl FnOnce()) {
    // The lock stays held, so a conversion cannot report its missing files as an error.
    let directories = directories();
    directories.iter().for_each(|path| remove(path));
    exit();
}
