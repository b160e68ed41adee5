//! Finds the state that a member starts from, and converts it to the configured engine.
//!
//! If the log names a snapshot file, every store is only a cache of that file and the log. If it names a checkpoint, a
//! store or an image must have the state. A conversion builds a complete new store before it removes the old one, so a
//! crash leaves one of them or both.
//!
//! A member may have stopped on a full disk. So a start removes what a crash has left before it needs any space.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use super::options::{EngineKind, Options};
use super::shared::SharedEngine;
use super::store::REMEDY;
use super::stored::StoredEngine;
use super::stores::Stores;
use crate::checkpoint::{Fitness, Shipped, fitness, is_checkpoint};
use crate::kv::{SESSION_TTL_ENTRIES, View};
use crate::machine::{Level, Snapshot, read_level};
use crate::node::error::ServerError;
use crate::node::storage::backup;
use crate::node::storage::corruption::{GO_ON_WITHOUT, system_remedy};
use crate::node::storage::disk::any::AnyDisk;
use crate::node::storage::disk::{Directory, Disk, is_full};
use crate::node::storage::layout::{UNFINISHED_NAMES, image_end, image_name, snapshot_end, store_of};
use crate::node::storage::snapshots::Snapshots;
use crate::raft::{Bytes, Durable, Index, SnapshotMeta};

/// The stores and images of a directory, in the order to try them: the configured kind first, then the newest.
pub(super) fn candidates(stores: &Stores) -> io::Result<Vec<(String, EngineKind)>> {
    let kind_of =
        |name: &str| store_of(name).map(|(_, kind)| kind).or(image_end(name).map(|_| EngineKind::Memory));
    let names = stores.disk.names()?.into_iter();
    let mut found: Vec<_> = names.filter_map(|name| kind_of(&name).map(|kind| (name, kind))).collect();
    found.sort_by_key(|(name, kind)| (*kind != stores.options.kind, Reverse(name.clone())));
    Ok(found)
}

/// What the search of a directory found.
#[derive(Default)]
struct Search {
    usable: Option<(StoredEngine, EngineKind)>,
    /// Whether that store has entries that the log has lost.
    log_is_short: bool,
    /// Why stores cannot be used.
    problems: Vec<String>,
    /// Whether a store could not be opened.
    is_damaged: bool,
}

impl Search {
    fn run(stores: &Arc<Stores>, log: &Durable<Bytes>) -> io::Result<Search> {
        let mut search = Search::default();
        for (name, kind) in candidates(stores)? {
            let open = || match image_end(&name) {
                Some(last) if fitness::<Shipped, _>(last, false, log) != Fitness::Usable => Ok(None),
                Some(_) => {
                    let image = backup::read(&stores.disk.open(&name)?)?;
                    Ok::<_, io::Error>(Some((StoredEngine::new(stores, image.state, None), false)))
                }
                None => {
                    let found = StoredEngine::of_store(stores, &name, kind)?;
                    Ok(found
                        .filter(|(_, origin)| origin.log == stores.log)
                        .map(|(found, origin)| (found, origin.was_live)))
                }
            };
            match open() {
                Ok(Some((found, was_live))) => {
                    match fitness::<Shipped, _>(found.position().applied, was_live, log) {
                        Fitness::Behind => {
                            search.problems.push(format!("{name} ends at entry {}", found.position().applied))
                        }
                        Fitness::Uninstalled => {}
                        verdict => {
                            return Ok(Search {
                                usable: Some((found, kind)),
                                log_is_short: verdict != Fitness::Usable,
                                ..search
                            });
                        }
                    }
                }
                Ok(None) => {}
                Err(error) => {
                    let problem = format!("cannot open {name}: {}", cause(&error));
                    let remedy = system_remedy(&problem).or(match error.kind() {
                        io::ErrorKind::InvalidInput if stores.options.direct_io => Some("Omit --direct-io"),
                        io::ErrorKind::WouldBlock => Some("Stop the process that uses it"),
                        _ => None,
                    });
                    // The store may be intact, so no other may take its place.
                    if let Some(remedy) = remedy {
                        return Err(io::Error::new(error.kind(), format!("{problem}. {remedy}")));
                    }
                    search.is_damaged = true;
                    search.problems.push(problem);
                }
            }
        }
        Ok(search)
    }

    /// The error if a checkpoint has no store.
    fn missing(&self, checkpoint: &SnapshotMeta) -> io::Error {
        let cause = if self.problems.is_empty() {
            "the store is missing".to_owned()
        } else {
            self.problems.join("; ")
        };
        let reason = format!(
            "{cause}. The log cannot rebuild it, because it starts after entry {}. Nothing was changed. {REMEDY}",
            checkpoint.last
        );
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }
}

/// The message of an error without the remedy.
pub(crate) fn cause(error: &io::Error) -> String {
    let message = error.to_string();
    message.replace(&format!(". {}", system_remedy(&message).unwrap_or(REMEDY)), "")
}

/// A new engine with the content of a snapshot file.
pub(crate) fn load<D: Disk>(
    stores: &Arc<Stores>,
    files: &Snapshots<D>,
    snapshot: &SnapshotMeta,
) -> Result<StoredEngine, ServerError> {
    // The level follows the keys, but decides where a store puts their values.
    let level = if stores.options.is_on_disk() {
        files.load(snapshot, |more| read_level(more))
    } else {
        Ok(Level::FIRST)
    };
    let loaded =
        level.and_then(|level| files.load(snapshot, |more| StoredEngine::of_snapshot(stores, level, more)));
    loaded.map_err(|source| ServerError::Snapshot { last: snapshot.last, source })
}

/// Opens the configured engine at or after the log's snapshot, and removes all other stores.
///
/// # Errors
/// The state is missing or damaged, or would exceed `quota_bytes` in memory.
pub(crate) fn open(
    stores: &Arc<Stores>,
    log: &Durable<Bytes>,
    quota_bytes: u64,
) -> Result<StoredEngine, ServerError> {
    remove_unfinished(&stores.disk)?;
    let wanted = stores.options.kind;
    let needs_store = is_checkpoint(&log.snapshot);
    let mut search = if needs_store || stores.options.is_on_disk() {
        Search::run(stores, log)?
    } else {
        Search::default()
    };
    let opened = match search.usable.take() {
        Some((found, _)) if search.log_is_short => {
            let last = log.last();
            let applied = found.position().applied;
            let reason = format!(
                "the log ends at entry {last}, but the store has entry {applied}. Nothing was changed. {GO_ON_WITHOUT}"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason).into());
        }
        Some((found, kind)) if kind == wanted => found,
        Some((found, kind)) => convert(stores, &found, kind, quota_bytes)?,
        None if needs_store => return Err(search.missing(&log.snapshot).into()),
        None if log.snapshot.last.index == Index::ZERO => {
            let mut empty = StoredEngine::create(stores)?;
            empty.flush().map(|()| empty)?
        }
        None => {
            if stores.options.is_on_disk() {
                remove_useless_stores(stores, &log.snapshot)?;
                tracing::info!(
                    "building the {wanted} store from a snapshot of {} MiB",
                    log.snapshot.size_bytes >> 20
                );
            }
            load(stores, &Snapshots::new(&stores.disk), &log.snapshot)?
        }
    };
    let kept = (needs_store || opened.writer.is_some()).then(|| name_of(&opened));
    remove_stores_except(stores, kept.as_deref())?;

    // A crash came between the renaming of this file and its record in the log.
    for name in stores.disk.names()? {
        if snapshot_end(&name).is_some_and(|end| end.index > log.snapshot.last.index) {
            stores.disk.remove(&name)?;
        }
    }
    Ok(opened)
}

/// The name of the store or the image that holds an engine's state.
fn name_of(engine: &StoredEngine) -> String {
    match &engine.writer {
        Some(writer) => writer.name().to_owned(),
        None => image_name(engine.position().applied),
    }
}

/// Removes the files that a crash has left unfinished. One that stays only takes space, so the start goes on.
fn remove_unfinished(disk: &AnyDisk) -> io::Result<()> {
    for name in disk.names()?.into_iter().filter(|name| UNFINISHED_NAMES.contains(&name.as_str())) {
        if let Err(error) = disk.remove(&name) {
            tracing::warn!("cannot remove the unfinished file {name}: {error}");
        }
    }
    Ok(())
}

/// Removes all stores and images but one.
fn remove_stores_except(stores: &Stores, kept: Option<&str>) -> io::Result<()> {
    for (name, _) in candidates(stores)? {
        if Some(name.as_str()) != kept {
            stores.disk.remove(&name)?;
        }
    }
    Ok(())
}

/// Makes space for a store that is built from a snapshot file, because none of those in the directory can be used.
fn remove_useless_stores(stores: &Stores, snapshot: &SnapshotMeta) -> Result<(), ServerError> {
    if candidates(stores)?.is_empty() {
        return Ok(());
    }
    // If the file is damaged, an older store is the best that this member has.
    let verified = Snapshots::new(&stores.disk).verify(snapshot);
    verified.map_err(|source| ServerError::Snapshot { last: snapshot.last, source })?;
    remove_stores_except(stores, None)?;
    // An empty store records the engine, in case the new one does not fit.
    Ok(stores.create().map(drop)?)
}

fn convert(
    stores: &Arc<Stores>,
    found: &StoredEngine,
    kind: EngineKind,
    quota_bytes: u64,
) -> io::Result<StoredEngine> {
    let old = &found.engine;
    let wanted = stores.options.kind;
    let size_bytes = old.size_bytes();
    if wanted == EngineKind::Memory && size_bytes > quota_bytes {
        return Err(io::Error::other(format!(
            "the {kind} store holds {size_bytes} bytes, more than the quota of {quota_bytes} bytes for the memory engine. \
             Nothing was changed. Start with --engine {kind}, or raise --quota-backend-bytes"
        )));
    }
    tracing::info!(
        "converting the store from {kind} to {wanted}: {} keys, {} MiB",
        old.key_count(),
        size_bytes >> 20
    );
    // An earlier attempt may have left most of a new store.
    remove_stores_except(stores, Some(&name_of(found)))?;
    let explain = |error: io::Error| {
        if !is_full(&error) {
            return error;
        }
        let remedy = format!(
            "The {kind} store is unchanged. Free space for a second copy, or start with --engine {kind}"
        );
        io::Error::new(error.kind(), format!("cannot convert the store to {wanted}: {error}. {remedy}"))
    };
    let mut new = StoredEngine::of_view(stores, old).map_err(explain)?;
    new.secure().map_err(explain)?;
    tracing::info!("converted the store to {wanted}");
    Ok(new)
}

/// Records the engine in a directory without a store, by an incomplete one. The next start replaces that.
pub(crate) fn record_engine(disk: Directory, kind: EngineKind) -> io::Result<()> {
    let stores = Stores::new(AnyDisk::new(disk), Options::new(kind), 0)?;
    if stores.options.is_on_disk() { stores.create().map(drop) } else { Ok(()) }
}

/// Reads the state at or after the log's snapshot, for a tool. The member must not be running. The state may be
/// beyond a log that has lost its end.
///
/// # Errors
/// The state is missing or damaged.
pub(crate) fn inspect<D: Disk>(
    disk: &D,
    log_id: u64,
    log: &Durable<Bytes>,
) -> Result<SharedEngine, ServerError> {
    let snapshot = &log.snapshot;
    if !is_checkpoint(snapshot) {
        let mut engine = SharedEngine::new(SESSION_TTL_ENTRIES);
        if snapshot.last.index > Index::ZERO {
            let content = Snapshots::new(disk).load(snapshot, |more| Snapshot::read(more));
            let content = content.map_err(|source| ServerError::Snapshot { last: snapshot.last, source })?;
            content.install::<crate::machine::Shipped>(&mut engine).map_err(io::Error::from)?;
        }
        return Ok(engine);
    }
    Ok(inspect_store(disk, log_id, log)?.expect("a checkpoint without a store is an error"))
}

/// Opens the store or image that the member would start from, for a tool. The member must not be running. Returns `None`
/// if there is none, and the member would build one from its snapshot file and its log.
pub(crate) fn inspect_store(
    disk: &impl Disk,
    log_id: u64,
    log: &Durable<Bytes>,
) -> io::Result<Option<SharedEngine>> {
    let path =
        disk.path().ok_or_else(|| io::Error::other("a store can be inspected only in a local directory"))?;
    let stores =
        Stores::new(AnyDisk::new(Directory::look_at(&path)?), Options::new(EngineKind::Redb), log_id)?;
    let mut search = Search::run(&Arc::new(stores.read_only()), log)?;
    match search.usable.take() {
        None if is_checkpoint(&log.snapshot) => Err(search.missing(&log.snapshot)),
        None if search.is_damaged => Err(io::Error::other(search.problems.join("; "))),
        found => Ok(found.map(|(found, _)| found.engine)),
    }
}
