//! The files of a start. [`store`] decides which state a member starts from, and which stores it removes.

use std::io;
use std::sync::Arc;

use super::options::{EngineKind, Options};
use super::shared::SharedEngine;
use super::store::in_store;
use super::stored::StoredEngine;
use super::stores::Stores;
use crate::core::checkpoint::{Shipped, is_checkpoint};
use crate::core::kv::{SESSION_TTL_ENTRIES, View};
use crate::core::machine::{Level, Snapshot, read_level};
use crate::core::raft::{Bytes, Durable, Index, SnapshotMeta};
use crate::core::storage::store::{self, Engine, Header, Listed, Opened, Problem, Refusal, Search};
use crate::server::node::error::ServerError;
use crate::server::node::storage::backup;
use crate::server::node::storage::corruption::{
    GO_ON_WITHOUT, REPLACE_STORE, resource_remedy, system_remedy,
};
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::{Directory, Disk, DiskFile, is_full, sync_found};
use crate::server::node::storage::files::{evict, sync_tree};
use crate::server::node::storage::layout::{
    BOOTSTRAP, UNFINISHED_NAMES, image_end, image_name, is_settings_file, is_snapshot, snapshot_end, store_of,
};
use crate::server::node::storage::snapshots::Snapshots;

/// The name of a store or an image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(pub(super) String);

impl Name {
    fn kind(&self) -> EngineKind {
        store_of(&self.0).map_or(EngineKind::Memory, |(_, kind)| kind)
    }
}

/// The stores and images of a directory.
pub(super) struct Files<'a>(pub(super) &'a Arc<Stores>);

impl Files<'_> {
    /// Opens a store or an image, unless it is incomplete.
    fn try_open(&self, name: &Name) -> io::Result<Option<(StoredEngine, Header)>> {
        let Files(stores) = self;
        if name.kind() == EngineKind::Memory {
            let image = backup::read(&stores.disk.open(&name.0)?)?;
            let found = StoredEngine::new(stores, image.state, None);
            // An image never changes after it is written, and records no log.
            let header = Header {
                applied: found.position().applied,
                was_live: false,
                is_of_this_log: true,
                size_bytes: found.engine.size_bytes(),
            };
            return Ok(Some((found, header)));
        }
        let Some((found, origin)) = StoredEngine::of_store(stores, &name.0, name.kind())? else {
            return Ok(None);
        };
        let header = Header {
            applied: found.position().applied,
            was_live: origin.was_live,
            is_of_this_log: origin.log == stores.log,
            size_bytes: found.engine.size_bytes(),
        };
        Ok(Some((found, header)))
    }

    /// The remedy for a store that cannot be opened, if the cause lies outside its files.
    fn outside_remedy(&self, kind: io::ErrorKind, problem: &str) -> Option<&'static str> {
        if let Some(remedy) = resource_remedy(problem) {
            return Some(remedy);
        }
        match kind {
            io::ErrorKind::InvalidInput if self.0.options.direct_io => Some("Omit --direct-io"),
            io::ErrorKind::WouldBlock => Some("Stop the process that uses it"),
            _ => None,
        }
    }
}

impl store::Stores for Files<'_> {
    type Name = Name;
    type Store = StoredEngine;
    type Error = ServerError;

    fn list(&self) -> Result<Vec<Listed<Name>>, ServerError> {
        let mut listed = Vec::new();
        for name in self.0.disk.names()? {
            let image_end = image_end(&name);
            if store_of(&name).is_none() && image_end.is_none() {
                continue;
            }
            let name = Name(name);
            listed.push(Listed { is_configured: name.kind() == self.0.options.kind, image_end, name });
        }
        Ok(listed)
    }

    fn open(&self, name: &Name) -> Opened<StoredEngine, ServerError> {
        let error = match self.try_open(name) {
            Ok(Some((found, header))) => return Opened::Complete(found, header),
            Ok(None) => return Opened::Incomplete,
            Err(error) => error,
        };
        let problem = in_store("open", &name.0, &cause(&error));
        // A damaged store may be replaced and removed, so an error with another cause must not count as damage.
        match self.outside_remedy(error.kind(), &problem) {
            Some(remedy) => {
                Opened::Unavailable(io::Error::new(error.kind(), format!("{problem}. {remedy}")).into())
            }
            None => Opened::Damaged(io::Error::other(problem).into()),
        }
    }
}

impl store::StoresMut for Files<'_> {
    fn name_of(&self, engine: &StoredEngine) -> Option<Name> {
        Some(Name(match &engine.writer {
            Some(writer) => writer.name().to_owned(),
            None => image_name(engine.position().applied),
        }))
    }

    fn convert(&mut self, name: &Name, found: StoredEngine) -> Result<StoredEngine, ServerError> {
        let old = &found.engine;
        let kind = name.kind();
        let wanted = self.0.options.kind;
        tracing::info!(
            "converting the store from {kind} to {wanted}: {} keys, {} MiB",
            old.key_count(),
            old.size_bytes() >> 20
        );
        let mut new =
            StoredEngine::of_view(self.0, old).map_err(|error| explain_conversion(error, kind, wanted))?;
        new.secure().map_err(|error| explain_conversion(error, kind, wanted))?;
        tracing::info!("converted the store to {wanted}");
        Ok(new)
    }

    fn build(&mut self, snapshot: Option<&SnapshotMeta>) -> Result<StoredEngine, ServerError> {
        let Files(stores) = self;
        let Some(snapshot) = snapshot else {
            let mut empty = StoredEngine::create(stores)?;
            empty.flush()?;
            return Ok(empty);
        };
        if stores.options.is_on_disk() {
            let kind = stores.options.kind;
            tracing::info!("building the {kind} store from a snapshot of {} MiB", snapshot.size_bytes >> 20);
        }
        load(stores, &Snapshots::new(&stores.disk), snapshot)
    }

    fn verify(&mut self, snapshot: &SnapshotMeta) -> Result<(), ServerError> {
        let verified = Snapshots::new(&self.0.disk).verify(snapshot);
        verified.map(drop).map_err(|source| ServerError::Snapshot { last: snapshot.last, source })
    }

    fn record_engine(&mut self) -> Result<(), ServerError> {
        Ok(self.0.create().map(drop)?)
    }

    fn remove(&mut self, name: &Name) -> Result<(), ServerError> {
        Ok(self.0.disk.remove(&name.0)?)
    }

    fn remove_snapshots_after(&mut self, index: Index) -> Result<(), ServerError> {
        for name in self.0.disk.names()? {
            if snapshot_end(&name).is_some_and(|end| end.index > index) {
                self.0.disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

/// Adds the remedy if the conversion of a store found the disk full.
fn explain_conversion(error: io::Error, kind: EngineKind, wanted: EngineKind) -> io::Error {
    if !is_full(&error) {
        return error;
    }
    let remedy =
        format!("The {kind} store is unchanged. Free space for a second copy, or start with --engine {kind}");
    io::Error::new(error.kind(), format!("cannot convert the store to {wanted}: {error}. {remedy}"))
}

fn describe(problems: &[Problem<Name, ServerError>]) -> String {
    let texts = problems.iter().map(|problem| match problem {
        Problem::Behind(Name(name), last) => format!("{name} ends at entry {last}"),
        Problem::Damaged(error) => error.to_string(),
    });
    Vec::from_iter(texts).join("; ")
}

/// The error if a checkpoint has no store.
fn missing(problems: &[Problem<Name, ServerError>], checkpoint: &SnapshotMeta) -> io::Error {
    let cause = if problems.is_empty() { "the store is missing".to_owned() } else { describe(problems) };
    let remedy = system_remedy(&cause).unwrap_or(REPLACE_STORE);
    let reason = format!(
        "{cause}. The log cannot rebuild it, because it starts after entry {}. Nothing was changed. {remedy}",
        checkpoint.last
    );
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// The message of an error without the remedy.
pub(crate) fn cause(error: &io::Error) -> String {
    let message = error.to_string();
    message.replace(&format!(". {}", system_remedy(&message).unwrap_or(REPLACE_STORE)), "")
}

/// A new engine with the content of a snapshot file.
pub(crate) fn load<D: Disk>(
    stores: &Arc<Stores>,
    files: &Snapshots<D>,
    snapshot: &SnapshotMeta,
) -> Result<StoredEngine, ServerError> {
    let failed = |source| ServerError::Snapshot { last: snapshot.last, source };
    // The level decides where a store puts values, but follows the keys in the file. So a store needs two passes.
    let level = if stores.options.is_on_disk() {
        files.load(snapshot, |more| read_level(more)).map_err(failed)?
    } else {
        Level::FIRST
    };
    files.load(snapshot, |more| StoredEngine::of_snapshot(stores, level, more)).map_err(failed)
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
    // The member may have stopped on a full disk, so this comes before anything needs space.
    remove_unfinished(&stores.disk)?;
    sync_state(&stores.disk)?;
    let engine = if stores.options.is_on_disk() { Engine::OnDisk } else { Engine::InMemory(quota_bytes) };
    let opened = store::open(&mut Files(stores), log, engine).map_err(|refusal| match refusal {
        Refusal::Failed(error) => error,
        Refusal::Missing(problems) => missing(&problems, &log.snapshot).into(),
        Refusal::LogIsShort(applied) => {
            let last = log.last();
            let reason = format!(
                "the log ends at entry {last}, but the store has entry {applied}. Nothing was changed. {GO_ON_WITHOUT}"
            );
            io::Error::new(io::ErrorKind::InvalidData, reason).into()
        }
        Refusal::TooLarge(name, size_bytes) => {
            let kind = name.kind();
            let reason = format!(
                "the {kind} store holds {size_bytes} bytes, more than the quota of {quota_bytes} bytes for the memory \
                 engine. Nothing was changed. Start with --engine {kind}, or raise --quota-backend-bytes"
            );
            io::Error::other(reason).into()
        }
    })?;
    // A removed snapshot or copy may be ahead of the log. If a power cut brought it back, a salvage would conclude that
    // the log has lost its end.
    stores.disk.sync_names()?;
    Ok(opened)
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

/// Syncs every snapshot, image and store, and the records of settings. A killed process, or a fresh copy of the directory,
/// leaves some only in the page cache, and the member is about to rely on one state and remove the others.
fn sync_state(disk: &AnyDisk) -> io::Result<()> {
    for name in disk.names()? {
        let kind = store_of(&name).map(|(_, kind)| kind);
        if let (Some(EngineKind::Fjall), Some(path)) = (kind, disk.path()) {
            sync_tree(&path.join(name))?;
            continue;
        }
        let is_state = kind.is_some() || is_snapshot(&name) || image_end(&name).is_some();
        if !is_state && !is_settings_file(&name) && name != BOOTSTRAP {
            continue;
        }
        // The reader of a file that cannot be opened reports that, with its remedy.
        let Ok(mut file) = disk.open(&name) else { continue };
        sync_found(&mut file)?;
        // After a failed write to a hole, ext4 keeps the pages but leaves their blocks marked as unwritten. redb would
        // use those pages again, the sync would succeed, and the blocks would read as zeros after a reboot.
        if let (Some(EngineKind::Redb), Some(local)) = (kind, file.as_local()) {
            evict(local);
        }
    }
    Ok(())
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
            content.install::<crate::core::machine::Shipped>(&mut engine).map_err(io::Error::from)?;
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
    let stores = Arc::new(stores.read_only());
    let Search { chosen, problems } = store::search::<Shipped, _>(&Files(&stores), log)?;
    let is_damaged = problems.iter().any(|problem| matches!(problem, Problem::Damaged(_)));
    match chosen {
        None if is_checkpoint(&log.snapshot) => Err(missing(&problems, &log.snapshot)),
        None if is_damaged => Err(io::Error::other(describe(&problems))),
        chosen => Ok(chosen.map(|chosen| chosen.store.engine)),
    }
}

/// Opens the store with this name for a tool, unless it is incomplete. The member must not be running.
pub(crate) fn inspect_named(
    disk: &AnyDisk,
    log_id: u64,
    name: &str,
) -> io::Result<Option<(SharedEngine, Header)>> {
    let stores = Arc::new(Stores::new(disk.clone(), Options::new(EngineKind::Redb), log_id)?.read_only());
    let opened = Files(&stores).try_open(&Name(name.to_owned()))?;
    Ok(opened.map(|(found, header)| (found.engine, header)))
}
