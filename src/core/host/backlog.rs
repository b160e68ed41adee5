//! Bounds the entries that the log holds in memory.
//!
//! The *backlog* is the entries that wait to be applied: all of them on a leader, and the committed ones on a follower.
//! Beyond its limit a member refuses writes, and a follower drops the leader's entries as a network might.
//!
//! The applied entries leave the log after a snapshot. The replica waits with that until they are as large as the
//! store, which a small container may not afford. The host then orders the snapshot itself.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use super::compaction::payload_bytes;
use super::{Host, Output, Packet, Rules};
use crate::core::raft::log::Log;
use crate::core::raft::{Bytes, Envelope, Index, Message};
use crate::core::replica;

/// The memory of an entry beside its command.
pub(super) const ENTRY_OVERHEAD_BYTES: u64 = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backlog {
    unapplied: Span,
    since_snapshot: Span,
}

/// The size of the entries in `(after, to]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Span {
    after: Index,
    to: Index,
    size_bytes: u64,
}

impl Span {
    /// Moves the span, and counts only the entries that enter or leave it. The log must not have replaced an entry of
    /// the old span, unless the new one ends earlier.
    fn move_to(&mut self, log: &Log<Bytes>, after: Index, to: Index) {
        let last = log.last().index;
        let after = after.clamp(log.purged().index, last);
        let to = to.clamp(after, last);
        // This runs after every step of the replica, and most steps move neither end.
        if after == self.after && to == self.to {
            return;
        }
        let size_bytes = |after: Index, to: Index| -> u64 {
            if after == to {
                return 0;
            }
            log.range(after, to).map(|entry| ENTRY_OVERHEAD_BYTES + payload_bytes(entry)).sum()
        };
        let overlaps = (log.purged().index..=after).contains(&self.after) && (after..=to).contains(&self.to);
        self.size_bytes = if overlaps {
            self.size_bytes + size_bytes(self.to, to) - size_bytes(self.after, after)
        } else {
            size_bytes(after, to)
        };
        self.after = after;
        self.to = to;
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Counts the entries after a step of the replica.
    pub(super) fn follow_backlog(&mut self) {
        let node = self.replica.node();
        let log = node.log();
        // A follower's uncommitted entries do not count, because it may need further ones before they commit. The
        // leader bounds them.
        let last = if node.is_leader() { log.last().index } else { node.handed_index() };
        self.backlog.unapplied.move_to(log, node.applied_index(), last);
        self.backlog.since_snapshot.move_to(log, log.snapshot().last.index, node.applied_index());
    }

    pub(super) fn is_backlogged(&self) -> bool {
        // The forwarded writes that wait for a slow voter would be entries otherwise.
        let size_bytes = self.backlog.unapplied.size_bytes + self.lags.held_bytes;
        size_bytes > self.config.thresholds.backlog_bytes && H::bounds_backlog()
    }

    /// Whether a packet would add entries to a full backlog. The leader sends them again.
    pub(super) fn overfills_backlog(&self, packet: &Packet) -> bool {
        let Packet::Raft { envelope: Envelope { message, .. }, .. } = packet else { return false };
        let has_entries = matches!(message, Message::AppendEntries { entries, .. } if !entries.is_empty());
        // A leader must learn of its successor.
        has_entries && self.is_backlogged() && !self.node().is_leader()
    }

    /// Orders a snapshot if the applied entries take too much memory.
    pub(super) fn bound_log(&mut self, out: &mut Output) {
        let is_too_large = self.backlog.since_snapshot.size_bytes > self.config.thresholds.log_bytes;
        if !is_too_large || !H::bounds_log() {
            return;
        }
        // A member that has joined and does not know the voters yet cannot take a snapshot.
        let node = self.node();
        if !node.log().configuration_at(node.applied_index()).voters.is_empty() {
            self.order_snapshot_if_idle(out);
        }
    }
}
