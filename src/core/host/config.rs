//! The settings with which a [`Host`](super::Host) starts.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::metadata::{Capacity, Metadata};
use super::{IDS_PER_GENERATION, Retention, Rules, SavedTimers, Shipped, Thresholds};
use crate::core::machine::{Level, Region};
use crate::core::raft::NodeId;

/// The default of [`Config::forwards_max`].
pub(crate) const FORWARDS_MAX: usize = 2048;

/// A member's timeouts. All members of a cluster should use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timeouts {
    /// The time between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// The shortest election timeout. The longest is twice this.
    pub election: Duration,
    /// The request timeout: how long a request waits for a leader and for its outcome.
    pub patience: Duration,
}

impl Timeouts {
    /// Timeouts with etcd's request timeout: five seconds plus two election timeouts.
    #[must_use]
    pub fn new(heartbeat: Duration, election: Duration) -> Timeouts {
        Timeouts { heartbeat, election, patience: Duration::from_secs(5) + 2 * election }
    }

    /// By how much a read lease of this duration can delay a failover that takes the election timeout.
    #[must_use]
    pub fn failover_delay(self, read_lease: Duration) -> Duration {
        // A successor's wait overlaps the election timeout that passes before it is elected.
        Shipped::read_lease_wait(read_lease).saturating_sub(self.election)
    }
}

impl Default for Timeouts {
    /// etcd's defaults.
    fn default() -> Timeouts {
        Timeouts::new(Duration::from_millis(100), Duration::from_millis(1000))
    }
}

/// What stays fixed while a host runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Config {
    /// The timeouts.
    pub timeouts: Timeouts,
    /// The generation of this [incarnation](super::admission::Incarnation). It must be durable already.
    pub generation: u64,
    /// A random number, drawn anew at each start.
    pub seed: u64,
    /// The name and URLs that this member publishes.
    pub metadata: Metadata,
    /// The initial members, if this member bootstrapped the cluster with them.
    pub initial_members: BTreeMap<NodeId, Metadata>,
    /// How many request ids one generation covers. Checkers lower it.
    pub ids_per_generation: u64,
    /// How many writes a follower has in flight to its leader, at least 1. Checkers lower it.
    pub forwards_max: usize,
    /// The highest feature level that this member agrees to. [`Config::new`] sets level 1.
    pub max_level: Level,
    /// How much history this member keeps when it leads.
    pub retention: Retention,
    /// Whether the engine is on disk. From feature level 2 on, its snapshots are then checkpoints.
    pub is_on_disk: bool,
    /// The limit on this member's [archive](super::Host::archive_budget_bytes). With 0, which [`Config::new`] sets, it
    /// fetches no purged entries either.
    pub archive_bytes: u64,
    /// Whether this member offers to take the place of a dead voter, for as long as it is a learner.
    pub is_spare: bool,
    /// Whether the cluster is sharded. A dead member is then removed only after
    /// [`Input::Released`](super::Input::Released) has named it.
    pub is_sharded: bool,
    /// The region that this member publishes.
    pub region: Option<Region>,
    /// What this member publishes of its limits.
    pub(crate) capacity: Option<Capacity>,
    /// What the previous run on this log has saved. With it, the host's time must start at zero.
    pub(crate) timers: SavedTimers,
    /// How long a leader may wait for an append that tells a follower of a commit. [`Config::new`] sets zero.
    pub(crate) commit_delay: Duration,
    pub(crate) thresholds: Thresholds,
}

impl Config {
    /// The configuration of a member that joined a running cluster.
    #[must_use]
    pub fn new(timeouts: Timeouts, generation: u64, seed: u64, metadata: Metadata) -> Config {
        Config {
            timeouts,
            generation,
            seed,
            metadata,
            initial_members: BTreeMap::new(),
            ids_per_generation: IDS_PER_GENERATION,
            forwards_max: FORWARDS_MAX,
            max_level: Level::FIRST,
            retention: Retention::default(),
            is_on_disk: false,
            archive_bytes: 0,
            is_spare: false,
            is_sharded: false,
            region: None,
            capacity: None,
            timers: SavedTimers::default(),
            commit_delay: Duration::ZERO,
            thresholds: Thresholds::default(),
        }
    }
}
