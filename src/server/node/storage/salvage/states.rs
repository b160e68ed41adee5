//! The stores, images and snapshots of a damaged directory, from which a salvage can begin.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;

use crate::core::checkpoint::is_checkpoint;
use crate::core::kv::{SESSION_TTL_ENTRIES, View};
use crate::core::machine::{Shipped, Snapshot};
use crate::core::raft::{EntryId, Index, SnapshotMeta};
use crate::server::node::storage::backup;
use crate::server::node::storage::corruption::{Corruption, Damage};
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::engine::{SharedEngine, start};
use crate::server::node::storage::layout::{image_end, snapshot_end, snapshot_name, store_of};
use crate::server::node::storage::snapshots::{self, Head, Snapshots};

pub(super) struct States<'a> {
    disk: &'a AnyDisk,
    /// The latest comes first.
    states: Vec<State>,
    /// Whether a store or an image exists, even a damaged one.
    has_store: bool,
}

struct State {
    name: String,
    last: EntryId,
    source: Source,
}

enum Source {
    /// It is open, but most of it has not been read.
    Store(Box<SharedEngine>),
    Image,
    Snapshot(SnapshotMeta),
    /// Only the log has the checksum of a snapshot, and no intact batch records this one.
    UnrecordedSnapshot,
}

impl<'a> States<'a> {
    /// Lists the states of the log with this id, if that is known. `recorded` has the snapshots that the log names.
    pub(super) fn list(
        disk: &'a AnyDisk,
        log: Option<u64>,
        recorded: &BTreeMap<EntryId, SnapshotMeta>,
        damages: &mut Vec<Damage>,
    ) -> io::Result<States<'a>> {
        let mut states = Vec::new();
        let mut has_store = false;
        for name in disk.names()? {
            if let Some(last) = snapshot_end(&name) {
                let source =
                    recorded.get(&last).cloned().map_or(Source::UnrecordedSnapshot, Source::Snapshot);
                states.push(State { name, last, source });
            } else if let Some(last) = image_end(&name) {
                has_store = true;
                states.push(State { name, last, source: Source::Image });
            } else if store_of(&name).is_some() {
                match start::inspect_named(disk, log.unwrap_or_default(), &name) {
                    // The entries of another log have the same ids, but other commands.
                    Ok(Some((store, header))) if header.is_of_this_log || log.is_none() => {
                        states.push(State {
                            name,
                            last: header.applied,
                            source: Source::Store(store.into()),
                        });
                    }
                    Ok(_) => continue,
                    Err(error) => damages.push(Damage::of_error(&name, without_remedy(&error))?),
                }
                has_store = true;
            }
        }
        states.sort_by_key(|state| Reverse(state.last.index));
        Ok(States { disk, states, has_store })
    }

    /// The last entry of each state. It is committed, even if the state turns out to be damaged.
    pub(super) fn ends(&self) -> Vec<EntryId> {
        self.states.iter().map(|state| state.last).collect()
    }

    /// The latest state that passes all its checksums, or else the empty store.
    pub(super) fn latest_verified(&self, damages: &mut Vec<Damage>) -> io::Result<SharedEngine> {
        let found =
            self.first_intact(|state| !matches!(state.source, Source::UnrecordedSnapshot), damages)?;
        Ok(found.map_or_else(|| SharedEngine::new(SESSION_TTL_ENTRIES), |(_, engine)| engine))
    }

    /// The latest snapshot after `index` that has no checksum but can be decoded, and its name.
    pub(super) fn unverified_after(
        &self,
        index: Index,
        damages: &mut Vec<Damage>,
    ) -> io::Result<Option<(String, SharedEngine)>> {
        let is_wanted =
            |state: &State| matches!(state.source, Source::UnrecordedSnapshot) && state.last.index > index;
        self.first_intact(is_wanted, damages)
    }

    /// The damage if the directory has no file for the log's latest snapshot or checkpoint.
    pub(super) fn missing(&self, latest: &SnapshotMeta) -> Option<Damage> {
        if is_checkpoint(latest) {
            return (!self.has_store).then(|| Damage::of_file("store".to_owned(), "the store is missing"));
        }
        let name = snapshot_name(latest.last);
        let is_missing = self.states.iter().all(|state| state.name != name);
        is_missing.then(|| Damage::of_file(name, "the snapshot is missing"))
    }

    fn first_intact(
        &self,
        is_wanted: impl Fn(&State) -> bool,
        damages: &mut Vec<Damage>,
    ) -> io::Result<Option<(String, SharedEngine)>> {
        for state in self.states.iter().filter(|state| is_wanted(state)) {
            match state.read(self.disk) {
                Ok(engine) => return Ok(Some((state.name.clone(), engine))),
                Err(error) => damages.push(match error.downcast::<Corruption>() {
                    Ok(corruption) => corruption.into(),
                    Err(error) => Damage::of_error(&state.name, without_remedy(&error))?,
                }),
            }
        }
        Ok(None)
    }
}

/// The remedies of a store are those of a member that starts.
fn without_remedy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), start::cause(error))
}

impl State {
    /// Reads all of it.
    fn read(&self, disk: &AnyDisk) -> io::Result<SharedEngine> {
        let engine = match &self.source {
            Source::Store(store) => match store.check_values(|_| ())? {
                Some(wrong) => return Err(io::Error::other(wrong)),
                None => SharedEngine::clone(store),
            },
            Source::Image => backup::read(&disk.open(&self.name)?)?.state,
            Source::Snapshot(snapshot) => {
                install(Snapshots::new(disk).load(snapshot, |more| Snapshot::read(more))?)?
            }
            Source::UnrecordedSnapshot => {
                let file = disk.open(&self.name)?;
                let size_bytes = file.length_bytes()?;
                let Head { state_offset, .. } = Head::read(&file, size_bytes)?;
                install(snapshots::state(&file, state_offset, size_bytes, |more| Snapshot::read(more))?)?
            }
        };
        if engine.position().applied != self.last {
            return Err(io::Error::other("its last entry does not match its name"));
        }
        Ok(engine)
    }
}

fn install(snapshot: Snapshot) -> io::Result<SharedEngine> {
    let mut engine = SharedEngine::new(SESSION_TTL_ENTRIES);
    snapshot.install::<Shipped>(&mut engine)?;
    Ok(engine)
}
