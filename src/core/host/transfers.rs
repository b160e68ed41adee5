//! Helps snapshot transfers finish: backs off after a failure, and keeps the log while a follower catches up.
//!
//! The replica repeats a chunk at every heartbeat and restarts a rejected transfer at once. The host drops such chunks,
//! as a network might, until a pause has passed.
//!
//! A new snapshot restarts a transfer and purges the entries that the follower needs next. Under heavy writes the
//! follower would never catch up. So a leader withholds the report of a new snapshot from its replica, as a slow disk
//! might, until every follower that advances has passed that snapshot.
//!
//! A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::backoff::Backoff;
use super::compaction::payload_bytes;
use super::{Effect, Host, Output, Packet, ReplicaInput, Rules, SnapshotFault, SnapshotWork};
use crate::core::checkpoint::is_checkpoint;
use crate::core::raft::progress::Flow;
use crate::core::raft::{Bytes, EntryId, Envelope, Index, Message, NodeId};
use crate::core::replica;

/// A follower has stalled if it does not advance for this many election timeouts, plus the time to verify the snapshot.
const STALL_ELECTIONS: u32 = 10;
const VERIFY_BYTES_PER_SECOND: u64 = 32 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Transfers {
    outgoing: BTreeMap<NodeId, Outgoing>,
    /// The end of the snapshot that this member failed to receive, until it has caught up.
    failed_incoming: Option<Index>,
    receiving: Backoff,
    withheld: Option<Withheld>,
}

/// The transfer to one follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Outgoing {
    /// The snapshot and offset of the latest chunk.
    chunk: (EntryId, u64),
    repeats: Backoff,
    restarts: Backoff,
}

/// The `SnapshotWritten` reports that wait for followers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Withheld {
    reports: Vec<ReplicaInput>,
    /// The end of the newest of those snapshots.
    last: Index,
    /// The followers' furthest progress, and when they made it.
    progress: Progress,
    progressed_at: Duration,
    /// The last entry that `grown_bytes` includes.
    counted: Index,
    grown_bytes: u64,
}

/// How far all followers together have come. The indexes are compared first, because an offset ends with its transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Progress {
    /// The sum of their matched indexes, each up to the withheld snapshot.
    indexes: u64,
    /// The sum of their offsets in the snapshot that is being sent.
    offsets: u64,
}

impl Transfers {
    pub(super) fn is_withholding(&self) -> bool {
        self.withheld.is_some()
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Sends a chunk, unless its file is damaged or its transfer pauses.
    pub(super) fn send_chunk(&mut self, envelope: Envelope<Bytes>, out: &mut Output) {
        let Message::InstallSnapshot { snapshot, offset, length } = &envelope.message else { return };
        // A checkpoint has no file to read, so its announcement goes out directly.
        if is_checkpoint(snapshot) {
            return out.effects.push(Effect::Send(Packet::Raft { envelope, chunk: Some(Bytes::default()) }));
        }
        // The transfer waits until a compaction has replaced the file.
        if self.compaction.is_damaged(snapshot.last) {
            return;
        }

        let now = self.now;
        let election = self.config.timeouts.election;
        let transfer = self.transfers.outgoing.entry(envelope.to).or_default();
        let chunk = (snapshot.last, *offset);
        if chunk != transfer.chunk {
            let (previous_snapshot, _) = transfer.chunk;
            transfer.chunk = chunk;
            transfer.repeats = Backoff::default();
            // The same snapshot starts over, so the follower could not store it or found it damaged.
            if previous_snapshot == snapshot.last && *offset == 0 {
                transfer.restarts.fail::<H>(now, election);
                let reason = format!("member {:x} discarded the snapshot that it was receiving", envelope.to);
                out.effects.push(Effect::SnapshotFailed(SnapshotFault::Send, reason));
            }
        }

        // A chunk without bytes only asks whether the snapshot is installed.
        if *length > 0 {
            // The replica sends the chunk again with a later heartbeat.
            if transfer.restarts.pause(now).or(transfer.repeats.pause(now)).is_some() {
                return;
            }
            // A chunk may simply have been lost, so these pauses are shorter.
            transfer.repeats.fail::<H>(now, election / 8);
        }
        out.effects.push(Effect::Snapshot(SnapshotWork::Send(envelope)));
    }

    /// Whether a packet is a chunk that arrives during the pause after a failure.
    pub(super) fn is_early_chunk(&self, packet: &Packet) -> bool {
        self.transfers.receiving.pause(self.now).is_some()
            && matches!(packet, Packet::Raft { chunk: Some(_), .. })
    }

    /// Rejects the leader's snapshot and begins a pause. The leader restarts the transfer, which may fail in the same
    /// way.
    pub(super) fn fail_receiving(&mut self, last: EntryId, reason: String, out: &mut Output) {
        self.transfers.failed_incoming = Some(last.index);
        self.transfers.receiving.fail::<H>(self.now, self.config.timeouts.election);
        out.effects.push(Effect::SnapshotFailed(SnapshotFault::Receive, reason));
        self.step_replica(ReplicaInput::SnapshotRejected(last), out);
    }

    /// Takes a `SnapshotWritten` report. [`follow_transfers`](Host::follow_transfers) passes it on.
    pub(super) fn withhold(&mut self, last: Index, report: ReplicaInput) {
        assert!(
            matches!(report, ReplicaInput::SnapshotWritten { .. }),
            "only the report of a snapshot is withheld"
        );
        // The limits on the wait count from the first report, so that further snapshots do not extend it.
        let counted = self.node().log().last().index;
        let first = Withheld { progressed_at: self.now, counted, ..Withheld::default() };
        let withheld = self.transfers.withheld.get_or_insert(first);
        withheld.last = withheld.last.max(last);
        withheld.reports.push(report);
    }

    /// Forgets the transfers that have ended, and releases the reports that no follower holds up.
    pub(super) fn follow_transfers(&mut self, out: &mut Output) {
        let node = self.replica.node();
        self.transfers.outgoing.retain(|to, _| {
            let progress = node.progress().and_then(|followers| followers.get(to));
            progress.is_some_and(|progress| matches!(progress.flow, Flow::Snapshot { .. }))
        });
        // The fault ends when this member has caught up, whether by a snapshot or by entries.
        if self.transfers.failed_incoming.take_if(|last| *last <= node.commit_index()).is_some() {
            out.effects.push(Effect::SnapshotRecovered(SnapshotFault::Receive));
        }

        let Some(mut withheld) = self.transfers.withheld.take() else { return };
        if H::keeps_log_for_followers() && self.is_worth_waiting(&mut withheld) {
            self.transfers.withheld = Some(withheld);
        } else {
            for report in withheld.reports {
                self.step_replica(report, out);
            }
        }
    }

    /// Whether a follower is catching up that the withheld snapshot would set back.
    fn is_worth_waiting(&self, withheld: &mut Withheld) -> bool {
        let log = self.node().log();
        let election = self.config.timeouts.election;
        // Only a leader has followers to wait for.
        let Some(followers) = self.node().progress() else { return false };
        // The old snapshot cannot be sent, so a follower that needs one waits for the new one.
        if self.compaction.is_damaged(log.snapshot().last) {
            return false;
        }

        let mut is_needed = false;
        let mut progress = Progress::default();
        for (id, follower) in followers {
            // A follower that is silent for the longest election timeout counts as down, and is not waited for.
            let is_heard = self.heard.get(id).is_some_and(|at| self.now <= *at + 2 * election);
            // A copy needs no log until it is installed.
            let is_copying = is_checkpoint(log.snapshot()) && matches!(follower.flow, Flow::Snapshot { .. });
            is_needed |= is_heard && !is_copying && follower.match_index < withheld.last;
            progress.indexes += follower.match_index.min(withheld.last).0;
            if let Flow::Snapshot { offset, .. } = follower.flow {
                progress.offsets += offset;
            }
        }
        // Only a new maximum counts, so a transfer that keeps starting over does not extend the wait.
        if progress > withheld.progress {
            withheld.progress = progress;
            withheld.progressed_at = self.now;
        }

        let appended = log.range(withheld.counted.max(log.purged().index), log.last().index);
        withheld.grown_bytes += appended.map(payload_bytes).sum::<u64>();
        withheld.counted = log.last().index;

        let size_bytes = log.snapshot().size_bytes;
        let stall = election * STALL_ELECTIONS + Duration::from_secs(size_bytes / VERIFY_BYTES_PER_SECOND);
        let grown_bytes_min = if self.config.is_on_disk {
            self.config.thresholds.withheld_log_bytes_on_disk
        } else {
            self.config.thresholds.withheld_log_bytes
        };
        // The log is in memory, so it must not grow without bound for a follower that is stuck or too slow.
        let has_stalled = self.now >= withheld.progressed_at + stall;
        // Once the log has grown by twice the snapshot, a new snapshot is clearly less to send than those entries.
        let grown_bytes_max = grown_bytes_min.max(2 * size_bytes).min(self.config.thresholds.log_bytes);
        let is_outpaced = withheld.grown_bytes >= grown_bytes_max;
        is_needed && !has_stalled && !is_outpaced
    }
}
