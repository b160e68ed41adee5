//! Reads and verifies a data directory without writing to it, for `dkv wal` and `dkv doctor`.
//!
//! The exception is a fjall store, because fjall has no read-only mode. So a store is opened only under the directory's lock.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::core::checkpoint::is_checkpoint;
use crate::core::kv::View;
use crate::core::machine::Tables;
use crate::core::raft::{Bytes, Durable, EntryId, Index};
pub(crate) use crate::server::embed::config::engine::{engine_at, stored_engine as engine};
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::member::Record;
use crate::server::node::storage::applied_hint;
use crate::server::node::storage::corruption::{Corruption, Kind, REPLACE_STORE, system_remedy};
use crate::server::node::storage::engine::{SharedEngine, start};
use crate::server::node::storage::layout::{GROUPS, LOCK, MEMBER, image_end, store_of};
use crate::server::node::storage::snapshots::Snapshots;
use crate::server::node::storage::unfinished::Unfinished;
use crate::server::node::storage::wal::{self, OpenError, Summary};

/// The time between two messages about the verification of a store.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The remedy for a damaged store if the log names no checkpoint.
const REBUILD_STORE: &str =
    "Delete the store. The member builds a new one from its snapshot file and its log";

/// The verified content of a data directory.
pub(crate) struct Content {
    pub(crate) member: Option<Record>,
    pub(crate) log: Summary,
    pub(crate) durable: Durable<Bytes>,
    /// The last entry that is known to be committed.
    pub(crate) committed: EntryId,
}

/// Repeats `read` until it succeeds or fails twice with the same error. Writes of a running member can look
/// like corruption, but real corruption stays in place.
pub(crate) fn retry_until_stable<T>(mut read: impl FnMut() -> Result<T, OpenError>) -> Result<T, OpenError> {
    let mut seen = None;
    loop {
        match read() {
            Err(error) if seen.as_ref() != Some(&error.to_string()) => seen = Some(error.to_string()),
            outcome => return outcome,
        }
    }
}

/// The group whose files a directory of a sharded cluster holds. The meta group, 0, has the top of the data directory.
pub(crate) fn group_of(path: &Path) -> Option<u16> {
    if path.join(GROUPS).is_dir() {
        return Some(0);
    }
    let path = path.canonicalize().ok()?;
    let parent = path.parent().filter(|parent| parent.ends_with(GROUPS))?;
    path.file_name()?.to_str()?.parse().ok().filter(|_| parent.with_file_name(MEMBER).is_file())
}

/// The directories of the data groups in a data directory, by ascending number.
pub(crate) fn group_directories(path: &Path) -> io::Result<Vec<PathBuf>> {
    let groups = path.join(GROUPS);
    // The groups of an unfinished restore are incomplete too, and need no remedy of their own.
    if !groups.is_dir() || matches!(Unfinished::find(&Directory::look_at(path)?), Ok(Some(_))) {
        return Ok(Vec::new());
    }
    let mut paths = fs::read_dir(groups)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| group_of(path).is_some());
    paths.sort_by_cached_key(|path| group_of(path));
    Ok(paths)
}

/// Verifies the log and the snapshot file, but no store.
pub(crate) fn read(disk: &Directory) -> Result<Content, OpenError> {
    let known = applied_hint::Found::read(disk);
    let (log, durable) = wal::inspect(disk, |_| ())?;
    let known = known.in_log(log.log);
    applied_hint::is_reached(known, &durable, log.last_file(), log.end_bytes).map_err(|damage| {
        // Part of the missing entries is still on disk.
        let kind = if log.is_torn || log.is_cut { Kind::Altered } else { damage.kind };
        OpenError::Damaged(Corruption { kind, ..damage })
    })?;
    // Check the snapshot last: a log that lost its end may name a snapshot that was replaced since.
    if durable.snapshot.last.index > Index::ZERO && !is_checkpoint(&durable.snapshot) {
        Snapshots::new(disk).verify(&durable.snapshot)?;
    }
    let committed = durable.committed_up_to(known).last().map_or(durable.snapshot.last, |entry| entry.id);
    Ok(Content { member: Record::read(disk)?, log, durable, committed })
}

/// What is known about the store or image of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StoreState {
    /// The member needs none to start.
    None,
    /// The member is running, so the store was not opened.
    InUse,
    /// Every row was read.
    Verified,
}

impl StoreState {
    /// The words that follow the name of the engine.
    pub(crate) fn remark(self) -> &'static str {
        match self {
            StoreState::None => "",
            StoreState::InUse => " (store not verified while the member runs)",
            StoreState::Verified => " (store verified)",
        }
    }
}

/// Why a store cannot be used.
pub(crate) struct StoreDamage {
    pub(crate) is_missing: bool,
    /// Whether the log and the snapshot file lack a part of its content.
    pub(crate) is_needed: bool,
    pub(crate) reason: String,
}

impl StoreDamage {
    pub(crate) fn remedy(&self) -> &'static str {
        if self.is_needed { REPLACE_STORE } else { REBUILD_STORE }
    }
}

/// Reads every row of the store of a stopped member, and reports the progress on standard error. The member cannot start
/// meanwhile. `content` is what [`read`] has found.
pub(crate) fn verify_store(
    path: &Path,
    content: &Content,
) -> Result<Result<StoreState, StoreDamage>, OpenError> {
    let disk = Directory::look_at(path)?;
    let is_missing = !disk.names()?.iter().any(|name| store_of(name).is_some() || image_end(name).is_some());
    if is_missing && !is_checkpoint(&content.durable.snapshot) {
        return Ok(Ok(StoreState::None));
    }
    let Some(_lock) = lock_if_stopped(path)? else { return Ok(Ok(StoreState::InUse)) };
    // The member may have stopped only after `content` was read.
    let (log, durable) = wal::inspect(&disk, |_| ())?;
    let mut is_needed = is_checkpoint(&durable.snapshot);
    let state = start::inspect_store(&disk, log.log, &durable).and_then(|store| {
        let Some(store) = store else { return Ok(StoreState::None) };
        let last = durable.last();
        let applied = store.position().applied;
        if !durable.covers(applied) {
            is_needed = true;
            return Err(io::Error::other(format!(
                "the log ends at entry {last}, but the store has entry {applied}"
            )));
        }
        read_rows(path, &store).map(|()| StoreState::Verified)
    });
    match state {
        Err(error) if system_remedy(&error.to_string()).is_some() => Err(error.into()),
        state => {
            Ok(state.map_err(|error| StoreDamage { is_missing, is_needed, reason: start::cause(&error) }))
        }
    }
}

/// Keeps the member from starting until the result is dropped. Returns `None` if it is running.
pub(crate) fn lock_if_stopped(path: &Path) -> io::Result<Option<impl Sized + use<>>> {
    // A copy of a directory may lack the file.
    let lock = match File::open(path.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        lock => Some(lock?),
    };
    match lock.as_ref().map_or(Ok(()), File::try_lock) {
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
        Ok(()) => Ok(Some(lock)),
    }
}

fn read_rows(path: &Path, store: &SharedEngine) -> io::Result<()> {
    let mut read_bytes = 0;
    let mut reported_at = Instant::now();
    let wrong = store.check_values(|size_bytes| {
        read_bytes += size_bytes as u64;
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            let done = read_bytes >> 20;
            let total = store.usage().total_bytes() >> 20;
            eprintln!(
                "{}: verifying the store: {done} of at most {total} MiB",
                super::output::escape::line(path.display())
            );
        }
    })?;
    wrong.map_or(Ok(()), |wrong| Err(io::Error::other(format!("the store is damaged: {wrong}"))))
}
