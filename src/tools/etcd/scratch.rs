//! The temporary directory in which an etcd snapshot is converted.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io, process, thread};

use tokio::signal::unix::{SignalKind, signal};

use crate::node::disk::create_directory_for_owner;
use crate::node::runtime::random;

/// The directories that exist, or `None` until signals are handled. The lock is held while one is created or removed.
static DIRECTORIES: Mutex<Option<Vec<PathBuf>>> = Mutex::new(None);

fn directories() -> MutexGuard<'static, Option<Vec<PathBuf>>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A directory that only its owner can read. It is removed when it is dropped, and on SIGINT and SIGTERM.
pub(crate) struct Scratch {
    pub(super) path: PathBuf,
}

impl Scratch {
    /// The name begins with a dot, so a data directory that contains it still counts as empty.
    pub(crate) fn create(parent: &Path) -> io::Result<Scratch> {
        let path = parent.join(format!(".dkv-convert-{:016x}", random()?));
        let mut directories = directories();
        if directories.is_none() {
            exit_on_signals()?;
        }
        let paths = directories.get_or_insert_default();
        create_directory_for_owner(&path).map_err(|error| failed(&path, &error))?;
        paths.push(path.clone());
        Ok(Scratch { path })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let mut directories = directories();
        directories.iter_mut().for_each(|paths| paths.retain(|path| *path != self.path));
        remove(&self.path);
    }
}

pub(super) fn failed(path: &Path, error: &io::Error) -> io::Error {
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
                let (mut interrupt, mut terminate) = (signal(kinds[0])?, signal(kinds[1])?);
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
