//! The settings of a server. The fields of [`Settings`] are frozen, so newer settings are in [`Extras`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::quota::{Memory, QuotaRule, Sizing, history_plan_at_start};
use super::recorder;
use super::storage::disk::free_bytes;
use super::storage::engine::{EngineKind, Options};
pub use crate::core::host::Keep;
use crate::core::host::Timeouts;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::{Metadata, Roster};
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
    pub(crate) memory: Arc<Memory>,
    /// How the member's quota follows its memory limit. Without it, [`Settings::quota_bytes`] holds.
    pub(crate) quota: Option<QuotaRule>,
    /// Whether the cache shrinks when the memory limit falls.
    pub(crate) has_default_cache: bool,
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
            memory: Arc::default(),
            quota: None,
            has_default_cache: false,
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

    /// What the limits of a replica depend on at its start, when it has applied this roster.
    pub(super) fn sizing(&self, settings: &Settings, roster: &Roster) -> Sizing {
        let own_metadata = roster.members.get(settings.identity.member).map(|bytes| &bytes[..]);
        let free_disk_bytes = || free_bytes(&settings.directory).unwrap_or(0);
        let quota = self.quota.unwrap_or(QuotaRule::Fixed(settings.quota_bytes));
        Sizing {
            quota,
            compacts_by_size: self.compacts_by_size,
            keep: self.keep,
            free_disk_bytes: self.engine.is_on_disk().then(free_disk_bytes),
            advertises: self.max_level > Level::FIRST,
            is_sharded: self.is_sharded,
            replicas: self.engine.groups,
            keeps_history: false,
            plan: self.memory.plan(),
            history_plan: history_plan_at_start(&self.memory, quota, own_metadata, settings.is_founder),
        }
    }
}
