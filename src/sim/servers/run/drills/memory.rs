//! Drills that bound what a member holds in memory.

use alloc::vec::Vec;

use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::metadata::Capacity;
use crate::core::host::{Reply, Retention, Rules};
use crate::core::machine::{self, EntryLimits, Outcome, Tables};
use crate::core::raft::{Index, NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine::{self, Response};
use crate::sim::servers::{Call, Settings, Worker};

/// The value of each write, and an upper bound on its entry.
const VALUE_BYTES: u64 = 1000;
const ENTRY_BYTES: u64 = VALUE_BYTES + 100;

/// The limit on the backlog, and on the log since a snapshot.
const LIMIT_BYTES: u64 = 3 * VALUE_BYTES;

/// The quota of the smallest member.
const QUOTA_BYTES: u64 = 20 * VALUE_BYTES;

/// Leaves the members only the limits that a drill sets afterwards.
pub(super) fn lift_limits(settings: &mut Settings) {
    let defaults = Settings::new(settings.members);
    settings.limits = defaults.limits;
    settings.thresholds = defaults.thresholds;
    settings.snapshots = defaults.snapshots;
    settings.forwards_max = defaults.forwards_max;
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// The size of the commands after this entry in a member's log.
    pub(super) fn log_bytes(&self, id: NodeId, after: Index) -> Result<u64> {
        let entries = self.node(id)?.log().entries().filter(|entry| entry.id.index > after);
        Ok(entries.map(crate::core::host::payload_bytes).sum())
    }

    pub(super) fn unapplied_bytes(&self, id: NodeId) -> Result<u64> {
        self.log_bytes(id, self.node(id)?.applied_index())
    }

    /// While entries cannot be committed, the leader refuses writes beyond its backlog. While a follower cannot apply
    /// them, it takes none beyond its own.
    pub(super) fn fill_backlog(&mut self) -> Result {
        self.restart(|settings| {
            lift_limits(settings);
            settings.thresholds.backlog_bytes = LIMIT_BYTES;
        })?;
        let (leader, follower) = self.leader_and_follower()?;
        let stops_commits = self.random.chance(500);
        let full = if stops_commits { leader } else { follower };
        self.stalled = if stops_commits {
            self.voters.iter().filter(|id| **id != leader).map(|id| (*id, Worker::Log)).collect()
        } else {
            Vec::from([(follower, Worker::Apply)])
        };

        for _ in 0..10 {
            self.send(leader, Call::Fill(VALUE_BYTES));
            self.drain();
        }
        let bytes = self.unapplied_bytes(full)?;
        require!(bytes <= LIMIT_BYTES + 2 * ENTRY_BYTES, "{full} holds {bytes} bytes that are not applied");
        for at in [full, follower] {
            self.expect(at, Call::Write, 0, Err(Failure::Refused(Refusal::Busy)))?;
        }
        self.stalled.clear();
        self.settle()?;
        self.call(follower, Call::Write).map(drop)
    }

    /// One member has little memory. Whichever member leads, no entry, history or log may outgrow it.
    pub(super) fn fit_smallest_member(&mut self) -> Result {
        self.revoke_leases()?;
        // The deletes of earlier drills would not count against the limit on the history.
        self.compact()?;
        let small = self.any_voter();
        let capacity = |id: NodeId| {
            let entry = if id == small { EntryLimits::new(3, 1 << 20) } else { EntryLimits::HIGHEST };
            (id, Capacity { quota_bytes: if id == small { QUOTA_BYTES } else { 1 << 30 }, entry, fit: None })
        };
        let capacities = self.voters.iter().copied().map(capacity).collect();
        self.restart(|settings| {
            lift_limits(settings);
            settings.thresholds.log_bytes = LIMIT_BYTES;
            settings.retention = Retention { bytes: Some((1 << 28, 1 << 30)), keep: None };
            settings.capacities = capacities;
        })?;
        self.wait(2);

        // Each write has another of four keys.
        let at = self.any_voter();
        for _ in 0..4 {
            self.call(at, Call::Write)?;
        }
        let reply = self.call(at, Call::Clear)?;
        let refused = Outcome::Refused(machine::Refusal::TooManyKeys);
        let is_refused = matches!(&reply, Reply::Applied(_, Response::Machine(it)) if it.outcome == refused);
        require!(is_refused, "{small} can delete three keys, and a delete of four ends with {reply:?}");

        for _ in 0..12 {
            self.call(at, Call::Fill(VALUE_BYTES))?;
            self.wait(1);
        }
        let history_bytes = |drill: &Self| drill.cluster.view(small).map_or(0, |it| it.usage().history_bytes);
        let is_compacted = self.holds_within(100, |drill| history_bytes(drill) <= QUOTA_BYTES / 4);
        require!(is_compacted, "{small} keeps {} bytes of history", history_bytes(self));
        let bytes = self.log_bytes(small, Index::ZERO)?;
        require!(bytes <= LIMIT_BYTES + ENTRY_BYTES, "{small} keeps {bytes} bytes of entries");
        Ok(())
    }
}
