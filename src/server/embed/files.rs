//! The I/O of the [decisions of a start](crate::core::storage::directory). Each mark is an empty file or directory.

use std::path::Path;
use std::{fs, io};

use super::error::ServeError;
use super::recover::{RecoverError, recover_at_startup, unusable};
use super::restart::has_member;
use crate::core::raft::{Configuration, Payload};
use crate::core::storage::directory::{self, ForceMarker, Ignored, Refusal};
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::member::Record;
use crate::server::node::storage::bootstrap::{self, Survivor};
use crate::server::node::storage::layout::{GROUPS, LOCK};
use crate::server::node::storage::wal::inspect;

const FORCE_PREFIX: &str = ".force-new-cluster-";
pub(super) const JOINING: &str = ".joining";

/// A locked data directory.
pub(super) struct Files<'a> {
    pub(super) disk: &'a Directory,
    pub(super) path: &'a Path,
    /// The name of its member.
    pub(super) name: String,
}

impl Files<'_> {
    pub(super) fn explain(&self, refusal: Refusal<ServeError>) -> ServeError {
        let path = self.path.to_owned();
        match refusal {
            Refusal::Failed(error) => error,
            Refusal::ForcesShards => self.cannot_force(RecoverError::Sharded),
            Refusal::Emptied => ServeError::Emptied(path),
            Refusal::UnfinishedJoin => ServeError::UnfinishedJoin(path),
            Refusal::UnknownLog => ServeError::UnknownLog(path),
            Refusal::NotSharded => ServeError::NotSharded(path),
        }
    }

    /// Empties a directory that a failed join has only locked and marked. Talos then passes its `--initial-*` flags again.
    pub(super) fn leave_empty(&self) {
        let Ok(names) = self.disk.names() else { return };
        if names.iter().any(|name| name != LOCK && name != JOINING) {
            return;
        }
        // The mark goes last, because it guards a directory that is not empty.
        if self.disk.remove(LOCK).is_ok() {
            drop(fs::remove_file(self.path.join(JOINING)));
        }
    }

    fn failed(&self, source: io::Error) -> ServeError {
        ServeError::Open { directory: self.path.to_owned(), source }
    }

    fn cannot_force(&self, source: RecoverError) -> ServeError {
        ServeError::Force { directory: self.path.to_owned(), source }
    }

    /// The name of the mark that begins with `prefix`.
    fn mark(&self, prefix: &str) -> Result<Option<String>, ServeError> {
        let names = self.disk.names().map_err(|error| self.failed(error))?;
        Ok(names.into_iter().find(|name| name.starts_with(prefix)))
    }

    fn replace_mark(&self, old: Option<&str>, new: Option<&str>) -> Result<(), ServeError> {
        let changed = match (old, new) {
            (None, Some(new)) => self.disk.create(new).map(drop),
            (Some(old), None) => self.disk.remove(old),
            (Some(old), Some(new)) if old != new => self.disk.rename(old, new),
            _ => return Ok(()),
        };
        changed.and_then(|()| self.disk.sync_names()).map_err(|error| self.failed(error))
    }
}

impl directory::Files for Files<'_> {
    type Survivor = Survivor;
    type Error = ServeError;

    fn finish(&mut self) -> Result<(), ServeError> {
        bootstrap::finish(self.disk).map_err(|error| self.failed(error))
    }

    fn record(&self) -> Result<Option<Record>, ServeError> {
        Record::read(self.disk).map_err(|error| self.failed(error))
    }

    fn has_member(&self) -> bool {
        has_member(self.path)
    }

    fn configuration(&self) -> Result<Configuration, ServeError> {
        let (_, log) = inspect(self.disk, |_| ()).map_err(|error| self.failed(io::Error::other(error)))?;
        let latest = log.entries.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some(configuration),
            Payload::Noop | Payload::Command(_) => None,
        });
        Ok(Configuration::clone(latest.unwrap_or(&log.snapshot.configuration)))
    }

    fn is_sharded(&self) -> bool {
        self.path.join(GROUPS).is_dir()
    }

    fn set_sharded(&mut self, is_sharded: bool) -> Result<(), ServeError> {
        let changed = if is_sharded {
            self.disk.make_directory(GROUPS)
        } else {
            fs::remove_dir(self.path.join(GROUPS)).and_then(|()| self.disk.sync_names())
        };
        changed.map_err(|error| self.failed(error))
    }

    fn is_joining(&self) -> Result<bool, ServeError> {
        self.path.join(JOINING).try_exists().map_err(|error| self.failed(error))
    }

    fn set_joining(&mut self, is_joining: bool) -> Result<(), ServeError> {
        self.replace_mark(self.is_joining()?.then_some(JOINING), is_joining.then_some(JOINING))
    }

    fn force_marker(&self) -> Result<Option<ForceMarker>, ServeError> {
        let Some(name) = self.mark(FORCE_PREFIX)? else { return Ok(None) };
        Ok(Some(match u64::from_str_radix(&name[FORCE_PREFIX.len()..], 16) {
            Ok(cluster) => ForceMarker::Leaves(cluster),
            Err(_) => ForceMarker::Spent,
        }))
    }

    fn set_force_marker(&mut self, marker: Option<ForceMarker>) -> Result<(), ServeError> {
        let name = marker.map(|marker| match marker {
            ForceMarker::Leaves(cluster) => format!("{FORCE_PREFIX}{cluster:016x}"),
            ForceMarker::Spent => format!("{FORCE_PREFIX}none"),
        });
        self.replace_mark(self.mark(FORCE_PREFIX)?.as_deref(), name.as_deref())
    }

    fn read_survivor(&self) -> Result<(Survivor, Configuration), ServeError> {
        let survivor =
            bootstrap::read_survivor(self.disk).map_err(|error| self.cannot_force(unusable(error)))?;
        let configuration = survivor.configuration.clone();
        Ok((survivor, configuration))
    }

    fn recover(&mut self, survivor: Survivor) -> Result<(), ServeError> {
        recover_at_startup(self.disk, self.path, &self.name, &survivor)
            .map_err(|error| self.cannot_force(error))
    }

    fn warn(&mut self, reason: Ignored) {
        match reason {
            Ignored::Repeated => tracing::warn!(
                "ignoring --force-new-cluster: the previous start had it too. To force another cluster, start once \
                 without the flag, or run `dkv recover`"
            ),
            Ignored::Alone => {
                tracing::warn!("ignoring --force-new-cluster: the data directory lists no other member")
            }
        }
    }
}
