//! A directory for backups. It may be on a network volume, where any call can hang and none can be cancelled. So each call
//! has a thread of its own, which is left behind if it misses its deadline.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use prost::bytes::Bytes;

use super::{STOP_POLL, stopping};
use crate::server::node::storage::disk::{
    access_remedy, create_directory_for_owner, create_for_owner, require_space, sync_parent,
};
use crate::server::node::storage::files::in_file;
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Put};
use crate::server::threads;

/// Marks a file that is still being written.
pub(super) const UNFINISHED: &str = ".part";

/// A file on the file system of the data directory is synced after this many bytes, because the syncs of the log wait
/// behind it. Elsewhere the steps are larger.
const SHARED_SYNC_BYTES: u64 = 1 << 20;
const SYNC_BYTES: u64 = 8 << 20;

/// The space that a backup leaves free on the file system of the data directory.
const RESERVE_BYTES: u64 = 512 << 20;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The calls of this process that have not returned. Each holds a thread and at most one chunk.
static CALLS: AtomicUsize = AtomicUsize::new(0);
const CALLS_MAX: usize = 32;

pub(crate) struct Volume {
    pub(super) path: PathBuf,
    pub(super) is_stopping: Arc<AtomicBool>,
}

impl Volume {
    /// Runs `work` on the file with this name.
    fn call<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let hung = |reason: String| io::Error::new(ErrorKind::TimedOut, reason);
        if CALLS.load(Ordering::Relaxed) >= CALLS_MAX {
            return Err(hung(format!(
                "{CALLS_MAX} earlier calls to the directory still hang: repair its volume, or restart the member"
            )));
        }
        let path = if name.is_empty() { self.path.clone() } else { self.path.join(name) };
        let (sender, outcome) = mpsc::channel();
        threads::spawn("backup-files", move || {
            CALLS.fetch_add(1, Ordering::Relaxed);
            drop(sender.send(work(&path)));
            CALLS.fetch_sub(1, Ordering::Relaxed);
        })?;

        let began = Instant::now();
        while began.elapsed() < CALL_TIMEOUT {
            match outcome.recv_timeout(STOP_POLL) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) if !self.is_stopping.load(Ordering::Relaxed) => {}
                // A panic of the thread stops the member too.
                Err(_) => return Err(stopping()),
            }
        }
        Err(hung(format!("the directory has not answered for {} seconds", CALL_TIMEOUT.as_secs())))
    }

    /// Fails unless the directory exists.
    pub(super) fn require(&self) -> io::Result<()> {
        self.call("", |directory| fs::read_dir(directory).map(drop))
    }

    /// The names and lengths of the files. The directory need not exist.
    pub(super) fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.call("", files)
    }

    /// Returns a chunk of a file, and the file's length.
    pub(super) fn read(&self, name: &str, offset: u64) -> io::Result<(Bytes, u64)> {
        self.call(name, move |path| {
            let mut file = File::open(path)?;
            let length_bytes = file.metadata()?.len();
            let count = length_bytes.saturating_sub(offset).min(CHUNK_BYTES as u64);
            let mut chunk = vec![0; count as usize];
            file.seek(SeekFrom::Start(offset))?;
            file.read_exact(&mut chunk)?;
            Ok((chunk.into(), length_bytes))
        })
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        self.call(name, |path| fs::remove_file(path).map_err(in_file(path)))
    }

    /// Stores what `write` produces, and returns its length.
    pub(super) fn put(
        &self,
        name: &str,
        data_directory: &Path,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let explain =
            |error: io::Error| io::Error::new(error.kind(), format!("{error}{}", access_remedy(&error)));
        let device = self.call("", |directory| {
            // The parent must exist: if it is missing, a volume may not be mounted.
            if !directory.exists() {
                create_directory_for_owner(directory)?;
                sync_parent(directory)?;
            }
            Ok(directory.metadata()?.dev())
        });
        let is_shared = device.map_err(explain)? == data_directory.metadata()?.dev();
        let unfinished = format!("{name}{UNFINISHED}");
        let file =
            self.call(&unfinished, |path| create_for_owner(path).map_err(in_file(path))).map_err(explain)?;

        // Even closing a file can hang. So each call takes the file along, and one that fails does not return it.
        let mut open = Some(Writer { file, is_shared, length_bytes: 0, synced_bytes: 0 });
        let written = write(&mut |chunk| {
            let writer = open.take().ok_or_else(|| io::Error::other("an earlier write has failed"))?;
            let chunk = chunk.to_vec();
            open = Some(self.call(&unfinished, move |path| writer.append(path, &chunk))?);
            Ok(())
        });
        let Some(writer) = open else {
            return Err(written.expect_err("the failure of a chunk ends the backup"));
        };
        let finished = self.path.join(name);
        self.call(&unfinished, move |path| {
            if let Err(error) = written.and_then(|()| writer.publish(path, &finished).map_err(in_file(path)))
            {
                drop(fs::remove_file(path));
                return Err(error);
            }
            sync_parent(&finished).map_err(in_file(&finished))?;
            Ok(writer.length_bytes)
        })
    }
}

/// A file that is being written.
struct Writer {
    file: File,
    /// Whether the data directory is on the same file system.
    is_shared: bool,
    length_bytes: u64,
    synced_bytes: u64,
}

impl Writer {
    /// Removes the file if the chunk cannot be written.
    fn append(mut self, path: &Path, chunk: &[u8]) -> io::Result<Writer> {
        self.write(path, chunk).inspect_err(|_| drop(fs::remove_file(path))).map_err(in_file(path))?;
        Ok(self)
    }

    fn write(&mut self, path: &Path, chunk: &[u8]) -> io::Result<()> {
        if self.is_shared {
            require_space(path, RESERVE_BYTES).map_err(|error| {
                io::Error::other(format!(
                    "{error}. The data directory is on the same file system, and needs them"
                ))
            })?;
        }
        self.file.write_all(chunk)?;
        self.length_bytes += chunk.len() as u64;
        let unsynced_bytes_max = if self.is_shared { SHARED_SYNC_BYTES } else { SYNC_BYTES };
        if self.length_bytes - self.synced_bytes >= unsynced_bytes_max {
            self.synced_bytes = self.length_bytes;
            self.file.sync_data()?;
        }
        Ok(())
    }

    /// Gives the file its final name. That name promises a complete backup, so the content becomes durable first.
    fn publish(&self, path: &Path, finished: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(path, finished)
    }
}

fn files(directory: &Path) -> io::Result<Vec<(String, u64)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let mut files = Vec::new();
    for entry in entries {
        // The name of a backup is ASCII, so a name that is not UTF-8 belongs to another file.
        let Ok(name) = entry.file_name().into_string() else { continue };
        match entry.metadata() {
            // Another member has removed or renamed the file since the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            metadata => files.push((name, metadata?.len())),
        }
    }
    Ok(files)
}
