//! The settings of a server. The fields of [`Settings`] are frozen, so newer settings are in [`Extras`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::quota::{MemoryPlan, Quota};
use super::recorder;
use super::storage::disk::free_bytes;
use super::storage::engine::{EngineKind, Options};
pub use crate::core::host::Keep;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::{Capacity, Metadata};
use crate::core::host::{HISTORY_SHARE, Retention, Timeouts};
use crate::core::machine::{Level, Region};
use crate::core::raft::NodeId;
use crate::core::replica::SnapshotPolicy;

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The ids of the cluster and the member.
    pub identity: Identity,
    /// All members, including this one: the initial members, or the list that this member received when it
    /// joined.
    pub members: BTreeMap<NodeId, Metadata>,
    /// Whether to bootstrap a new cluster with `members` as its voters. If false, a new member joins a
    /// running cluster.
    pub is_founder: bool,
    /// The name and URLs that this member publishes.
    pub note: Metadata,
    /// Additional peer addresses to try, by member name.
    pub addresses: BTreeMap<String, String>,
    /// The data directory.
    pub directory: PathBuf,
    /// The heartbeat, election and request timeouts.
    pub pace: Timeouts,
    /// When to take snapshots.
    pub snapshots: SnapshotPolicy,
    /// The size of a write-ahead log segment.
    pub segment_bytes: usize,
    /// The quota for the size of keys and values. The member refuses puts once it is reached.
    pub quota_bytes: u64,
    /// Where to record the replica's inputs for `dkv replay`. `None` disables recording.
    pub recording: Option<recorder::Settings>,
}

/// Further settings for [`Server::start_with`](super::server::Server::start_with).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Extras {
    pub(crate) max_level: Level,
    compacts_by_size: bool,
    keep: Option<Keep>,
    pub(crate) engine: Options,
    pub(crate) archive_bytes: u64,
    /// Whether the server is one group of a sharded cluster.
    pub(crate) is_sharded: bool,
    pub(crate) is_spare: bool,
    /// Whether the member may start under another name than its log has.
    pub(crate) allows_new_name: bool,
    pub(crate) region: Option<Region>,
    pub(crate) memory: MemoryPlan,
}

impl Default for Extras {
    /// The latest feature level, compaction by size, and the engine in memory.
    fn default() -> Extras {
        Extras {
            max_level: Level::LATEST,
            compacts_by_size: true,
            keep: None,
            engine: Options::new(EngineKind::Memory),
            archive_bytes: Extras::ARCHIVE_BYTES,
            is_sharded: false,
            is_spare: false,
            allows_new_name: false,
            region: None,
            memory: MemoryPlan::of_process(),
        }
    }
}

impl Extras {
    /// The default of [`archive_bytes`](Extras::archive_bytes).
    pub(crate) const ARCHIVE_BYTES: u64 = 1 << 30;

    /// Keeps the cluster from rising above a feature level, so that it can be rolled back. A level that the cluster has
    /// reached stays. A number outside the levels of this release counts as the nearest one.
    #[must_use]
    pub fn max_level(self, level: u8) -> Extras {
        Extras { max_level: Level::new(level.max(1)).unwrap_or(Level::LATEST), ..self }
    }

    /// Sets whether the leader compacts the history when it takes too much of the quota, the memory or the disk.
    #[must_use]
    pub fn compact_by_size(self, is_on: bool) -> Extras {
        Extras { compacts_by_size: is_on, ..self }
    }

    /// Sets a limit on the age of history.
    #[must_use]
    pub fn keep(self, keep: Option<Keep>) -> Extras {
        Extras { keep, ..self }
    }

    /// Chooses the engine. A data directory of another engine is converted at the start.
    ///
    /// Reads of a view on disk block. Do not make them on the thread that [runs](super::server::Server::run) the server.
    #[must_use]
    pub fn engine(self, kind: EngineKind) -> Extras {
        Extras { engine: Options { kind, ..self.engine }, ..self }
    }

    /// Sets the size of the cache of an engine on disk. The default is 128 MiB.
    #[must_use]
    pub fn cache_bytes(self, cache_bytes: u64) -> Extras {
        Extras { engine: Options { cache_bytes, ..self.engine }, ..self }
    }

    /// Sets whether redb bypasses the page cache of the operating system.
    #[must_use]
    pub fn direct_io(self, direct_io: bool) -> Extras {
        Extras { engine: Options { direct_io, ..self.engine }, ..self }
    }

    /// Limits the purged log segments that a member on disk keeps for followers that were away. The default is 1 GiB.
    /// With 0, the member keeps none and does not use those of its leader.
    #[must_use]
    pub fn archive_bytes(self, archive_bytes: u64) -> Extras {
        Extras { archive_bytes, ..self }
    }

    /// Sets whether this member, while it is a learner, offers to take the place of a dead voter.
    #[must_use]
    pub fn spare(self, is_spare: bool) -> Extras {
        Extras { is_spare, ..self }
    }

    /// Sets the region that this member publishes.
    #[must_use]
    pub fn region(self, region: Option<Region>) -> Extras {
        Extras { region, ..self }
    }

    pub(super) fn quota(&self, limit_bytes: u64) -> Quota {
        let smallest_bytes = u64::MAX.into();
        Quota { limit_bytes: limit_bytes.into(), smallest_bytes, compacts_history: self.compacts_by_size }
    }

    /// What the member tells its peers of its limits, unless they must not depend on them.
    pub(super) fn capacity(&self, quota_bytes: u64) -> Option<Capacity> {
        // The quotas of data groups change as replicas come and go, and their leaders ask for them.
        let quota_bytes = if self.is_sharded { u64::MAX } else { quota_bytes };
        // At level 1, the metadata stays as release 0.1.0 writes it.
        (self.max_level > Level::FIRST).then(|| Capacity {
            quota_bytes,
            entry: self.memory.entry_limits(),
            fit: None,
        })
    }

    /// The limits on the history of a replica in `directory`, which has this quota.
    pub(super) fn retention(&self, quota_bytes: u64, directory: &Path, replicas: u64) -> Retention {
        // A quota may exceed the memory, or be unlimited.
        let usual_bytes = quota_bytes.min(self.memory.default_quota_bytes()) / HISTORY_SHARE;
        let history_bytes = match self.keep {
            None => usual_bytes,
            // A full disk refuses even a compaction, and a store needs space to be rewritten.
            Some(_) if self.engine.is_on_disk() => {
                usual_bytes.max(free_bytes(directory).unwrap_or(0) / HISTORY_SHARE / replicas)
            }
            Some(_) => quota_bytes.min(self.memory.limit_bytes() / 2),
        };
        Retention { bytes: self.compacts_by_size.then_some((history_bytes, quota_bytes)), keep: self.keep }
    }
}
