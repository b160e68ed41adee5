//! Temporary directories, for the stores and files of a conversion.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io, process, thread};

use tokio::signal::unix::{SignalKind, signal};

use crate::kv::EngineError;
use crate::machine::Level;
use crate::node::disk::any::AnyDisk;
use crate::node::disk::{Directory, create_directory_for_owner};
use crate::node::runtime::random;
use crate::node::storage::engine::Stores;
use crate::node::storage::snapshots::More;
use crate::node::{EngineKind, EngineOptions, StoredEngine};

/// The directories that exist, or `None` until signals are handled. The lock is held while one is created or removed.
static DIRECTORIES: Mutex<Option<Vec<PathBuf>>> = Mutex::new(None);

fn directories() -> MutexGuard<'static, Option<Vec<PathBuf>>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A directory that only its owner can read. It is removed when it is dropped, and on SIGINT and SIGTERM.
pub(crate) struct Scratch {
    pub(crate) path: PathBuf,
}

impl Scratch {
    /// Creates a directory for a store.
    pub(crate) fn create(parent: &Path) -> io::Result<Scratch> {
        Scratch::create_plainly(parent).map_err(|error| failed(parent, &error))
    }

    /// As [`create`](Scratch::create), for a directory that `--scratch-dir` does not move.
    ///
    /// The name begins with a dot, so a data directory that contains it still counts as empty.
    pub(crate) fn create_plainly(parent: &Path) -> io::Result<Scratch> {
        let path = parent.join(format!(".dkv-convert-{:016x}", random()?));
        let mut directories = directories();
        if directories.is_none() {
            exit_on_signals()?;
        }
        let paths = directories.get_or_insert_default();
        create_directory_for_owner(&path)?;
        paths.push(path.clone());
        Ok(Scratch { path })
    }

    /// Creates an empty store in the directory, which can hold one store.
    pub(crate) fn empty_store(&self, cache_bytes: u64) -> io::Result<StoredEngine> {
        Directory::take(&self.path)
            .and_then(|disk| StoredEngine::open(disk, engine_options(cache_bytes)))
            .map_err(|error| failed(&self.path, &error))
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
            .map_err(|error| failed(&self.path, &error))
    }

    /// Names the directory in an error of a store. Other errors stay as they are.
    pub(crate) fn explain(&self, error: io::Error) -> io::Error {
        let is_engine_error = error.get_ref().is_some_and(|error| error.is::<EngineError>());
        if is_engine_error { failed(&self.path, &error) } else { error }
    }
}

fn engine_options(cache_bytes: u64) -> EngineOptions {
    EngineOptions { cache_bytes, ..EngineOptions::new(EngineKind::Redb) }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut directories = directories();
        directories.iter_mut().for_each(|paths| paths.retain(|path| *path != self.path));
        remove(&self.path);
    }
}

fn failed(path: &Path, error: &io::Error) -> io::Error {
    let message = format!(
        "cannot use the temporary directory {}: {error}. Choose another --scratch-dir",
        path.display()
    );
    io::Error::new(error.kind(), message)
}

fn remove(path: &Path) {
    // After a signal, the conversion may create a file during the first attempt.
    if let Err(error) = fs::remove_dir_all(path).or_else(|_| fs::remove_dir_all(path))
        && error.kind() != io::ErrorKind::NotFound
    {
        eprintln!("dkv: cannot remove {}: {error}", path.display());
    }
}

/// From now on, SIGINT and SIGTERM remove the directories and end the process. SIGHUP is left alone, for `nohup`.
fn exit_on_signals() -> io::Result<()> {
    let (sender, registered) = std::sync::mpsc::channel();
    let watch = move || {
        let watched = tokio::runtime::Builder::new_current_thread().enable_io().build().and_then(|runtime| {
            runtime.block_on(async {
                let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
                let mut interrupt = signal(kinds[0])?;
                let mut terminate = signal(kinds[1])?;
                sender.send(Ok(())).ok();
                Ok(tokio::select! {
                    _ = interrupt.recv() => kinds[0],
                    _ = terminate.recv() => kinds[1],
                })
            })
        });
        match watched {
            Ok(kind) => {
                // The lock stays held, so the conversion cannot report its missing files as an error.
                let directories = directories();
                directories.iter().flatten().for_each(|path| remove(path));
                process::exit(128 + kind.as_raw_value());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    };
    thread::Builder::new().name("signals".to_owned()).spawn(watch)?;
    registered.recv().map_err(io::Error::other)?
}
