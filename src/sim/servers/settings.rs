//! The settings of a cluster of simulated servers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::host::metadata::Capacity;
use crate::core::host::{PeerLevels, Retention, Thresholds, Timeouts};
use crate::core::machine::{EntryLimits, Level, Sizes};
use crate::core::raft::{Limits, NodeId};
use crate::core::replica::SnapshotPolicy;

/// The program that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Release {
    /// A release that knows only level 1. It drops the levels from the initial members' metadata when it starts, and
    /// stops at an entry or snapshot of level 2.
    Old,
    /// This release with `--max-level 1`.
    Held,
    /// A release that agrees to level 2.
    Second,
    /// This release.
    Latest,
}

impl Release {
    pub(super) fn max_level(self) -> Level {
        match self {
            Release::Old | Release::Held => Level::FIRST,
            Release::Second => Level::HISTORY,
            Release::Latest => Level::LATEST,
        }
    }

    /// What its handshake says.
    pub(super) fn levels(self) -> PeerLevels {
        let agreed = self.max_level();
        PeerLevels { agreed, readable: if self == Release::Held { Level::LATEST } else { agreed } }
    }
}

/// The settings of the members. Each reads them when it starts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Settings {
    /// The number of initial members. Their ids begin at 1, and member 1 leads the first term.
    pub members: u64,
    /// The timeouts of every host.
    pub timeouts: Timeouts,
    /// The limits of every replica.
    pub limits: Limits,
    /// When replicas take snapshots.
    pub snapshots: SnapshotPolicy,
    /// See [`Config::ids_per_generation`](crate::core::host::Config::ids_per_generation).
    pub ids_per_generation: u64,
    /// See [`Config::forwards_max`](crate::core::host::Config::forwards_max).
    pub forwards_max: usize,
    /// The release of a member for which no other is chosen.
    pub release: Release,
    /// The releases of the first members, in the order of their ids.
    pub initial_releases: Vec<Release>,
    /// An initial member that does not start with the others.
    pub late_member: Option<NodeId>,
    /// How much history leaders keep.
    pub retention: Retention,
    /// The members from this id on offer themselves as spares.
    pub first_spare: Option<NodeId>,
    /// See [`Config::is_sharded`](crate::core::host::Config::is_sharded).
    pub is_sharded: bool,
    /// The number of regions, or 0. A member's region is its id modulo this.
    pub regions: u64,
    /// The members whose engine is on disk at their first start.
    pub on_disk: BTreeSet<NodeId>,
    /// The size of the changes at which a member on disk begins a flush.
    pub flush_bytes: u64,
    /// How many rows a donor sends at a time, at least 1.
    pub rows_per_piece: usize,
    /// How many changed rows a donor keeps for its recipients.
    pub kept_rows_max: u64,
    /// See [`Config::archive_bytes`](crate::core::host::Config::archive_bytes).
    pub archive_bytes: u64,
    /// Whether this is a data group of a sharded cluster. Its watchers are then fed by any of its replicas.
    pub is_data_group: bool,
    /// Whether each member records the steps of its replica, and a second replica replays them.
    pub is_recorded: bool,
    /// The size limits of every state machine.
    pub sizes: Sizes,
    /// How long a leader may wait for an append that tells a follower of a commit.
    pub(super) commit_delay: Duration,
    /// The thresholds of every host and apply loop.
    pub(super) thresholds: Thresholds,
    /// How many items of queued work an apply loop takes as one batch.
    pub(super) works_per_batch: usize,
    /// How many writes a segment of the log holds. Without segments, no member has an archive.
    pub(super) writes_per_segment: Option<usize>,
    /// The limits that members advertise.
    pub(super) capacity: Option<Capacity>,
    /// The members that have other limits.
    pub(super) capacities: BTreeMap<NodeId, Capacity>,
    /// The members that advertise another peer URL than at their first start.
    pub(super) peer_urls: BTreeMap<NodeId, &'static str>,
}

impl Settings {
    /// A server's defaults, but at level 1 and without snapshots or compaction.
    #[must_use]
    pub fn new(members: u64) -> Settings {
        Settings {
            members,
            timeouts: Timeouts::default(),
            limits: Limits::default(),
            snapshots: SnapshotPolicy::default(),
            ids_per_generation: crate::core::host::IDS_PER_GENERATION,
            forwards_max: crate::core::host::FORWARDS_MAX,
            release: Release::Held,
            initial_releases: Vec::new(),
            late_member: None,
            retention: Retention::default(),
            first_spare: None,
            is_sharded: false,
            regions: 0,
            on_disk: BTreeSet::new(),
            flush_bytes: 1 << 20,
            rows_per_piece: 1 << 10,
            kept_rows_max: 1 << 20,
            archive_bytes: 0,
            is_data_group: false,
            is_recorded: false,
            sizes: Sizes::PRODUCTION,
            commit_delay: Duration::ZERO,
            thresholds: Thresholds::default(),
            works_per_batch: 1,
            writes_per_segment: None,
            capacity: None,
            capacities: BTreeMap::new(),
            peer_urls: BTreeMap::new(),
        }
    }

    /// The level that a member's host agrees to. A data group takes level 3 from the meta group.
    pub(super) fn max_level(&self, release: Release) -> Level {
        release.max_level().min(if self.is_data_group { Level::HISTORY } else { Level::LATEST })
    }

    pub(super) fn capacity_of(&self, id: NodeId) -> Option<Capacity> {
        self.capacities.get(&id).copied().or(self.capacity)
    }

    pub(super) fn set_quota(&mut self, quota_bytes: u64) {
        self.capacity = Some(Capacity { quota_bytes, entry: EntryLimits::HIGHEST, fit: None });
    }

    /// The ids of the initial members.
    pub fn initial_members(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.members).map(NodeId)
    }

    /// The number of a member's region, if the cluster has regions.
    pub(super) fn region(&self, id: NodeId) -> Option<u64> {
        id.0.checked_rem(self.regions)
    }

    pub(super) fn is_spare(&self, id: NodeId) -> bool {
        self.first_spare.is_some_and(|first| id >= first)
    }
}
