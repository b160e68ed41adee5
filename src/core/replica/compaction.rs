//! Decides when a replica takes a snapshot and how much of the log it purges.

use super::{Replica, Rules, SnapshotPolicy};
use crate::core::raft::progress::Flow;
use crate::core::raft::{Command, Entry, Index, Payload};

impl SnapshotPolicy {
    /// A snapshot transfer postpones a due snapshot only until the log has grown to this multiple of the
    /// threshold.
    pub const OVERDUE_FACTOR: u64 = 4;
}

/// How large what was applied since the latest snapshot is, counted as it is applied: a log may hold millions of entries, and
/// nobody is to wait until they are added up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct Growth {
    /// The end of that snapshot.
    since: Index,
    /// The last entry that is counted.
    counted: Index,
    size_bytes: u64,
}

impl<C: Command, A: Clone + Eq + Ord, R: Rules> Replica<C, A, R> {
    /// The policy for automatic snapshots.
    #[must_use]
    pub fn snapshot_policy(&self) -> SnapshotPolicy {
        self.policy
    }

    /// Whether a snapshot requested with [`Input::Compact`](super::Input::Compact) has yet to start.
    #[must_use]
    pub fn is_asked_for_snapshot(&self) -> bool {
        self.compact
    }

    /// Whether the executor is writing a snapshot. The replica requests only one at a time.
    #[must_use]
    pub fn is_taking_snapshot(&self) -> bool {
        self.taking_snapshot
    }

    /// Whether a snapshot is to be taken now, after a step before which entries were applied up to `before`.
    pub(super) fn wants_snapshot(&mut self, before: Index) -> bool {
        if self.policy.by_size || self.policy.log_bytes > 0 {
            self.count_growth();
        }
        let snapshot = self.node.log().snapshot().last.index;
        let behind = self.node.applied_index().0.saturating_sub(snapshot.0);
        let every = self.policy.every_entries;
        let are_many = every > 0
            && behind >= every
            && (!self.policy.by_size
                || (behind / every > before.0.saturating_sub(snapshot.0) / every && self.has_grown(1)));
        let due = are_many || self.are_large(1);
        if behind == 0 || self.taking_snapshot || !(due || self.compact) {
            self.compact &= behind > 0;
            return false;
        }
        // Who founded the cluster is in no entry. A member that joined and has not seen a change yet would take a
        // snapshot that says there are no members.
        if self.node.log().configuration_at(self.node.applied_index()).voters.is_empty() {
            return false;
        }
        let sending = self.node.progress().is_some_and(|progress| {
            progress.values().any(|progress| matches!(progress.flow, Flow::Snapshot { .. }))
        });
        // A transfer is worth waiting for, but not for ever: a follower may never finish.
        let overdue = (are_many
            && behind >= every.saturating_mul(SnapshotPolicy::OVERDUE_FACTOR)
            && (!self.policy.by_size || self.has_grown(SnapshotPolicy::OVERDUE_FACTOR)))
            || self.are_large(SnapshotPolicy::OVERDUE_FACTOR);
        if !overdue && (sending || self.node.incoming_snapshot().is_some()) {
            return false;
        }
        self.compact = false;
        true
    }

    fn count_growth(&mut self) {
        let log = self.node.log();
        let applied = self.node.applied_index();
        let since = log.snapshot().last.index;
        if self.growth.since != since {
            self.growth = Growth { since, counted: since, size_bytes: 0 };
        }
        if applied <= self.growth.counted {
            return;
        }
        self.growth.size_bytes += log.range(self.growth.counted, applied).map(size_bytes).sum::<u64>();
        self.growth.counted = applied;
    }

    /// Whether the entries since the last snapshot are so many times as large as that.
    fn has_grown(&self, times: u64) -> bool {
        self.growth.size_bytes >= self.node.log().snapshot().size_bytes.saturating_mul(times)
    }

    /// Whether they are, and have so many times as many bytes as the log may have.
    fn are_large(&self, times: u64) -> bool {
        let most = self.policy.log_bytes;
        most > 0 && self.growth.size_bytes >= most.saturating_mul(times) && self.has_grown(times)
    }

    /// Up to where the log can go once there is a snapshot up to `last`: what is kept is for followers that lag a little.
    pub(super) fn purge_to(&self, last: Index) -> Index {
        let SnapshotPolicy { keep_entries, log_bytes: most, .. } = self.policy;
        let to = Index(last.0.saturating_sub(keep_entries));
        let log = self.node.log();
        let from = to.max(log.purged().index);
        if most == 0 || last <= from {
            return to;
        }
        let mut kept_bytes = 0;
        let kept = log.range(from, last).rev().take_while(|entry| {
            kept_bytes += size_bytes(entry);
            kept_bytes <= most
        });
        Index(last.0 - kept.count() as u64)
    }
}

fn size_bytes<C: Command>(entry: &Entry<C>) -> u64 {
    match &entry.payload {
        Payload::Command(command) => command.size_bytes() as u64,
        Payload::Noop | Payload::Configuration(_) => 0,
    }
}
