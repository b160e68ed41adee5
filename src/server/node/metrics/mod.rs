//! The counters and histograms that a server's threads update.
//!
//! Values that the server [publishes](crate::server::node::client::Client::raft_status) anyway are not counted again.
//! `api::metrics` exports both to Prometheus.
//!
//! Left out: rates and averages, which the monitoring system derives.

pub(crate) mod activity;
pub(crate) mod backups;
pub(crate) mod health;
pub(crate) mod integrity;
pub(crate) mod peers;
pub(crate) mod pullers;
pub(crate) mod slowness;
pub(crate) mod snapshot_faults;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use self::activity::Activity;
use self::backups::BackupHealth;
use self::health::Health;
use self::integrity::Integrity;
use self::peers::SharedPeerProgress;
use self::pullers::Pullers;
use self::slowness::Slowness;
use self::snapshot_faults::SnapshotFaults;
/// The name in release 0.1.0.
#[doc(hidden)]
pub use super::instruments::Histogram as Times;
pub use super::instruments::{Counter, Histogram};
use crate::core::codec::from_bytes;
use crate::core::machine::{Command, Outcome};
use crate::core::raft::NodeId;

/// How many log lines this process has dropped.
pub(crate) static DROPPED_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// The same for audit logs.
pub(crate) static DROPPED_AUDIT_LINES: AtomicU64 = AtomicU64::new(0);

/// The spans that did not fit into their queue, or whose export failed.
pub(crate) static DROPPED_SPANS: AtomicU64 = AtomicU64::new(0);

/// The traffic between this member and one peer.
#[derive(Debug)]
pub struct Traffic {
    /// Bytes sent to the peer.
    pub sent_bytes: Counter,
    /// Bytes received from the peer.
    pub received_bytes: Counter,
    /// Heartbeat round-trip times while this member leads. Buckets range from 0.1 ms to 3.3 s, as in etcd.
    pub round_trips: Histogram,
    /// Whether this member leads and the peer has not answered recently.
    pub is_silent: AtomicBool,
}

impl Default for Traffic {
    fn default() -> Traffic {
        Traffic {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            round_trips: Histogram::new(Duration::from_micros(100), 16),
            is_silent: AtomicBool::new(false),
        }
    }
}

/// What has become of this member's connections to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionHistory {
    pub(crate) is_up: bool,
    /// Why the latest attempt failed, until one succeeds.
    pub(crate) failure: Option<String>,
    pub(crate) losses: u64,
    pub(crate) failed_attempts: u64,
}

/// The changes of leases that this member has applied.
#[derive(Debug, Default)]
pub(crate) struct LeaseCounts {
    pub(crate) granted: Counter,
    pub(crate) renewed: Counter,
    /// As in etcd, this includes the leases that expired.
    pub(crate) revoked: Counter,
    pub(crate) expired: Counter,
}

impl LeaseCounts {
    /// Counts an applied command, given the numbers of leases before and after it.
    pub(crate) fn add(&self, command: &[u8], outcome: &Outcome, before: usize, after: usize) {
        if let Outcome::Renewed(ttls) = outcome {
            self.renewed.add(ttls.iter().filter(|ttl| **ttl > 0).count() as u64);
        } else if after > before {
            self.granted.add((after - before) as u64);
        } else if after < before {
            let ended = (before - after) as u64;
            self.revoked.add(ended);
            if let Ok(Command::Expire { .. }) = from_bytes(command) {
                self.expired.add(ended);
            }
        }
    }
}

/// All counters of one server.
#[derive(Debug)]
pub struct Metrics {
    /// How often this member learned of a new leader.
    pub leader_changes: Counter,
    /// Commands that this server's clients proposed.
    pub proposals: Counter,
    /// Proposals that finished, or that the client abandoned.
    pub proposals_ended: Counter,
    /// Proposals that failed, or whose outcome is unknown.
    pub proposals_failed: Counter,
    /// The time to sync one batch of the log. Buckets range from 1 ms to 8.2 s, as in etcd.
    pub log_syncs: Histogram,
    /// The time to apply and publish one batch of entries, which is the commit of an engine in memory.
    pub(crate) applies: Histogram,
    /// The time of one requested defragmentation. Buckets range from 0.1 s to 410 s, as in etcd.
    pub(crate) defragments: Histogram,
    pub(crate) snapshot_faults: SnapshotFaults,
    pub(crate) leases: LeaseCounts,
    pub(crate) activity: Activity,
    pub(crate) gossip_sent_bytes: Counter,
    /// The dead voters that this member has replaced as the leader, and the dead learners that it has evicted.
    pub(crate) replacements: Counter,
    pub(crate) evictions: Counter,
    /// The linearizable reads that this member served under its read lease, and those that a quorum confirmed.
    pub(crate) lease_reads: Counter,
    pub(crate) quorum_reads: Counter,
    /// The compactions that this member has proposed before the history's retention ended.
    pub(crate) early_compactions: Counter,
    /// Is set if the member has a target for backups.
    pub(crate) backups: OnceLock<Arc<BackupHealth>>,
    pub(crate) health: Health,
    pub(crate) integrity: Integrity,
    pub(crate) pullers: Pullers,
    pub(crate) slowness: Slowness,
    pub(crate) peer_progress: SharedPeerProgress,
    traffic: Mutex<BTreeMap<NodeId, Arc<Traffic>>>,
    connections: Mutex<BTreeMap<NodeId, ConnectionHistory>>,
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics {
            leader_changes: Counter::default(),
            proposals: Counter::default(),
            proposals_ended: Counter::default(),
            proposals_failed: Counter::default(),
            log_syncs: Histogram::new(Duration::from_millis(1), 14),
            applies: Histogram::new(Duration::from_millis(1), 14),
            defragments: Histogram::new(Duration::from_millis(100), 13),
            snapshot_faults: SnapshotFaults::default(),
            leases: LeaseCounts::default(),
            activity: Activity::default(),
            gossip_sent_bytes: Counter::default(),
            replacements: Counter::default(),
            evictions: Counter::default(),
            lease_reads: Counter::default(),
            quorum_reads: Counter::default(),
            early_compactions: Counter::default(),
            backups: OnceLock::new(),
            health: Health::default(),
            integrity: Integrity::default(),
            pullers: Pullers::default(),
            slowness: Slowness::default(),
            peer_progress: SharedPeerProgress::default(),
            traffic: Mutex::default(),
            connections: Mutex::default(),
        }
    }
}

impl Metrics {
    /// The traffic counters for one peer, created on first use.
    ///
    /// # Panics
    /// Another thread panicked while it held the lock.
    #[must_use]
    pub fn traffic_with(&self, member: NodeId) -> Arc<Traffic> {
        Arc::clone(self.traffic.lock().expect("the lock is not poisoned").entry(member).or_default())
    }

    /// The traffic counters of all peers seen so far, apart from those that were removed.
    ///
    /// # Panics
    /// Another thread panicked while it held the lock.
    #[must_use]
    pub fn traffic(&self) -> BTreeMap<NodeId, Arc<Traffic>> {
        self.traffic.lock().expect("the lock is not poisoned").clone()
    }

    /// Drops all that is known of the peers that were removed.
    pub(crate) fn forget_peers(&self, is_removed: impl Fn(NodeId) -> bool) {
        self.traffic.lock().expect("the lock is not poisoned").retain(|peer, _| !is_removed(*peer));
        self.connections.lock().expect("the lock is not poisoned").retain(|peer, _| !is_removed(*peer));
        self.slowness.forget_links(&is_removed);
        let mut progress = self.peer_progress.lock();
        progress.lags.retain(|lag| !is_removed(lag.voter));
        progress.blocked.retain(|peer, _| !is_removed(*peer));
    }

    pub(crate) fn note_connection(&self, member: NodeId, update: impl FnOnce(&mut ConnectionHistory)) {
        update(self.connections.lock().expect("the lock is not poisoned").entry(member).or_default());
    }

    pub(crate) fn connection_to(&self, member: NodeId) -> ConnectionHistory {
        self.connections.lock().expect("the lock is not poisoned").get(&member).cloned().unwrap_or_default()
    }

    /// Whether a peer has accepted this member's connection, although no peer has ever sent it a packet.
    pub(crate) fn has_only_outgoing_connections(&self) -> bool {
        let has_received = self.traffic().values().any(|traffic| traffic.received_bytes.get() > 0);
        let connections = self.connections.lock().expect("the lock is not poisoned");
        !has_received && connections.values().any(|history| history.is_up)
    }

    /// Counts a proposal. Dropping the returned guard counts its end.
    pub(crate) fn begin_proposal(&self) -> Proposal<'_> {
        self.proposals.add(1);
        Proposal { metrics: self, has_succeeded: false }
    }
}

/// A pending proposal. One that its client abandons counts as failed.
pub(crate) struct Proposal<'a> {
    metrics: &'a Metrics,
    pub(crate) has_succeeded: bool,
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        self.metrics.proposals_failed.add(u64::from(!self.has_succeeded));
        self.metrics.proposals_ended.add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_ends_when_its_guard_is_dropped() {
        let metrics = Metrics::default();
        let pending = metrics.begin_proposal();
        assert_eq!((metrics.proposals.get(), metrics.proposals_ended.get()), (1, 0));
        drop(pending);
        assert_eq!((metrics.proposals_ended.get(), metrics.proposals_failed.get()), (1, 1));
    }
}
