//! Takes snapshots outside the replica's snapshot policy, and retries failed snapshot writes.
//!
//! A compaction begins when an operator defragments, when the store has shrunk, or when the snapshot file is damaged.
//!
//! ```text
//! append no-ops, if needed ──► take a snapshot ──► wait until the old log and the older snapshots are removed
//! ```
//!
//! The replica keeps a fixed number of entries behind a snapshot, so large ones leave the log only when no-ops follow.
//!
//! A damaged file is rewritten in place if nothing was applied since. Snapshots are canonical, so the new file has the
//! size and checksum that the log names. This needs no quorum, which may depend on that very snapshot.
//!
//! The replica postpones a snapshot while it sends or receives one, even if that transfer can never end. The host then
//! orders the snapshot itself. Raft allows a snapshot of applied entries at any time.
//!
//! A *ticket* names a request between its caller and the host. A *checkpoint* is the snapshot of a member on disk: a
//! flush of its store that the log records, without a file.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use super::backoff::Backoff;
use super::requests::{Caller, Operation};
use super::timers::earliest;
use super::{ApplyWork, Effect, Host, Output, ReplicaInput, Reply, Rules, SnapshotFault, Ticket};
use crate::core::checkpoint::is_checkpoint;
use crate::core::codec::to_bytes;
use crate::core::kv::{Command, Op};
use crate::core::raft::progress::Flow;
use crate::core::raft::{Bytes, Entry, EntryId, Index, Payload, Refusal};
use crate::core::replica::{self, Failure};

/// For how many election timeouts a store must stay shrunk. It may be filled again at once.
const SHRUNK_ELECTIONS: u32 = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Compaction {
    phase: Option<Phase>,
    /// The defragment requests that the running compaction answers, and those that need the next one.
    served: Vec<Ticket>,
    waiting: Vec<Ticket>,
    store_bytes: u64,
    /// The largest size of the store since the last compaction.
    peak_bytes: u64,
    /// When the store will have been shrunk for long enough.
    shrunk_at: Option<Duration>,
    /// The log's snapshot, if its file is damaged.
    damaged: Option<EntryId>,
    repairs: Backoff,
    /// Whether a snapshot that the host ordered is being written.
    is_writing: bool,
    /// The snapshot that could not be written, until another is.
    failed: Option<EntryId>,
    writes: Backoff,
    /// The files of the snapshots before this index are removed.
    removed_before: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// No-ops fill the log up to `end`. The current batch reaches `batch_end`, or is given up at `deadline`.
    NoOps { end: Index, batch_end: Index, deadline: Duration },
    /// A snapshot must reach this index.
    Snapshot(Index),
}

pub(crate) fn payload_bytes(entry: &Entry<Bytes>) -> u64 {
    match &entry.payload {
        Payload::Command(command) => command.len() as u64,
        Payload::Noop | Payload::Configuration(_) => 0,
    }
}

impl Compaction {
    /// The state at a start. The store may have shrunk since its snapshot.
    pub(super) fn new(snapshot_bytes: u64) -> Compaction {
        Compaction { store_bytes: snapshot_bytes, peak_bytes: snapshot_bytes, ..Compaction::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.phase.is_none() && self.damaged.is_none() && self.failed.is_none()
    }

    pub(super) fn store_bytes(&self) -> u64 {
        self.store_bytes
    }

    pub(super) fn is_damaged(&self, snapshot: EntryId) -> bool {
        self.damaged == Some(snapshot)
    }

    pub(super) fn deadline(&self, now: Duration) -> Option<Duration> {
        let next = match self.phase {
            Some(Phase::NoOps { deadline, .. }) => Some(deadline),
            Some(Phase::Snapshot(_)) => None,
            None => self.shrunk_at,
        };
        earliest(&[next, self.repairs.pause(now), self.writes.pause(now)])
    }

    pub(super) fn defragment(&mut self, ticket: Ticket) {
        self.waiting.push(ticket);
    }

    pub(super) fn removed_before(&mut self, last: EntryId) {
        self.removed_before = self.removed_before.max(last.index);
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether a compaction is under way. The executor should then free the disk space of a purge at once.
    #[must_use]
    pub fn is_compacting(&self) -> bool {
        self.compaction.phase.is_some()
    }

    /// Takes a worker's report.
    pub(super) fn take_report(&mut self, report: ReplicaInput, out: &mut Output) {
        // A file from an earlier leader may end at the same entry as a checkpoint, but it is no copy.
        if let ReplicaInput::SnapshotInstalled(last) = report
            && self.incoming_checkpoint() == Some(last)
        {
            return;
        }
        let ReplicaInput::SnapshotWritten { last, size_bytes, checksum } = report else {
            return self.step_replica(report, out);
        };

        self.compaction.is_writing = false;
        if self.compaction.failed.take().is_some() {
            out.effects.push(Effect::SnapshotRecovered(SnapshotFault::Write));
        }
        // The replica purges its log when it learns of a new snapshot, and a follower may still need those entries.
        if !self.compaction.is_damaged(last) {
            return self.withhold(last.index, report);
        }

        // The file was rewritten in place, which changes nothing for the replica. It is valid only if it matches what
        // the log names.
        let named = self.node().log().snapshot();
        if (named.size_bytes, named.checksum) == (size_bytes, checksum) {
            self.compaction.damaged = None;
            out.effects.push(Effect::SnapshotRecovered(SnapshotFault::Read));
        }
    }

    /// The snapshot that ends at `last` could not be received, written or read.
    pub(super) fn take_fault(
        &mut self,
        fault: SnapshotFault,
        last: EntryId,
        reason: String,
        out: &mut Output,
    ) {
        let state = &mut self.compaction;
        match fault {
            SnapshotFault::Receive => self.fail_receiving(last, reason, out),
            SnapshotFault::Write => {
                state.is_writing = false;
                state.failed = Some(last);
                state.writes.fail::<H>(self.now, self.config.timeouts.election);
                out.effects.push(Effect::SnapshotFailed(fault, reason));

                // The write is repeated until it succeeds, but a defragment request has no timeout and must not wait
                // for that.
                let refused = |ticket| Effect::Reply(ticket, Err(Failure::Refused(Refusal::NoRoom)));
                out.effects.extend(state.served.drain(..).chain(state.waiting.drain(..)).map(refused));
            }
            // Only the log's snapshot counts, and only once. The file of a replaced snapshot is rightly gone.
            SnapshotFault::Read
                if last == self.replica.node().log().snapshot().last && !state.is_damaged(last) =>
            {
                state.damaged = Some(last);
                out.effects.push(Effect::SnapshotFailed(fault, reason));
            }
            SnapshotFault::Read | SnapshotFault::Send => {}
        }
    }

    /// Schedules a compaction if the store has lost half of its peak size. The old snapshot still takes that space.
    pub(super) fn take_store_size(&mut self, size_bytes: u64) {
        let state = &mut self.compaction;
        state.store_bytes = size_bytes;
        state.peak_bytes = state.peak_bytes.max(size_bytes);

        let has_shrunk = state.peak_bytes - size_bytes >= size_bytes.max(self.config.thresholds.shrunk_bytes);
        // The wait counts from the first such size, and is called off if the store grows again.
        let at = state.shrunk_at.unwrap_or(self.now + self.config.timeouts.election * SHRUNK_ELECTIONS);
        state.shrunk_at = has_shrunk.then_some(at);
    }

    /// Does what is due for a compaction or a failed write.
    pub(super) fn advance_compaction(&mut self, out: &mut Output) {
        let snapshot = self.node().log().snapshot().last;
        // A newer snapshot has replaced the damaged one.
        if self.compaction.damaged.take_if(|damaged| *damaged != snapshot).is_some() {
            out.effects.push(Effect::SnapshotRecovered(SnapshotFault::Read));
        }

        let state = &self.compaction;
        if let Some(last) = state.failed.filter(|_| !state.is_writing) {
            if last.index <= snapshot.index {
                // A snapshot from the leader has overtaken it. The replica ignores all but the end of the request.
                self.take_report(ReplicaInput::SnapshotWritten { last, size_bytes: 0, checksum: 0 }, out);
                self.follow_transfers(out);
            } else if state.writes.pause(self.now).is_none() && H::retries_snapshot_write() {
                // The replica still waits for the failed snapshot, and asks for no other.
                self.order_snapshot(out);
            }
        }

        // Requests that arrived during one compaction need the next, so this loops.
        while self.compaction.phase.is_some() || self.begin_compaction(out) {
            if !self.run_compaction(out) {
                return;
            }
            self.compaction.phase = None;
            for ticket in self.compaction.served.drain(..) {
                out.effects.push(Effect::Reply(ticket, Ok(Reply::Done)));
            }
        }
    }

    /// Begins a compaction if there is a reason for one. Returns whether it did.
    fn begin_compaction(&mut self, out: &mut Output) -> bool {
        let now = self.now;
        let node = self.replica.node();
        let applied = node.applied_index();
        let state = &mut self.compaction;
        debug_assert!(state.phase.is_none() && state.served.is_empty(), "the previous compaction has ended");

        let repairs =
            state.damaged.is_some() && state.repairs.pause(now).is_none() && H::replaces_damaged_snapshot();
        let is_requested = !state.waiting.is_empty();
        let has_shrunk = state.shrunk_at.is_some_and(|at| at <= now);
        if !repairs && !is_requested && !has_shrunk {
            return false;
        }

        if repairs {
            // Each attempt begins a pause, because the disk may damage the new file too.
            state.repairs.fail::<H>(now, self.config.timeouts.election);
            let snapshot = node.log().snapshot().last.index;
            // There is no later entry to take a new snapshot of, so the same file is written again. That needs a store
            // at exactly the snapshot's entry.
            if H::repairs_in_place(snapshot, applied) {
                if !state.is_writing && state.failed.is_none() && snapshot == applied {
                    self.order_snapshot(out);
                }
                return false;
            }
        }

        state.served = take(&mut state.waiting);
        state.shrunk_at = None;
        state.peak_bytes = state.store_bytes;
        let end = applied.plus(self.no_ops_needed());
        self.compaction.phase = Some(Phase::NoOps { end, batch_end: applied, deadline: now });
        true
    }

    /// How many no-ops must precede the snapshot. They displace the entries that the log keeps behind it, if those are
    /// large.
    fn no_ops_needed(&self) -> u64 {
        let log = self.node().log();
        let applied = self.node().applied_index();
        let keep_entries = self.replica.snapshot_policy().keep_entries;
        let kept_after = Index(applied.0.saturating_sub(keep_entries)).max(log.purged().index);
        let kept_bytes: u64 = log.range(kept_after, applied.max(kept_after)).map(payload_bytes).sum();
        let are_large = kept_bytes > self.compaction.store_bytes.max(self.config.thresholds.kept_bytes);
        // A member on disk keeps many more entries, but only a few tens of megabytes of them.
        if are_large && !self.config.is_on_disk { keep_entries } else { 0 }
    }

    /// Takes the compaction as far as it gets. Returns whether it is complete.
    fn run_compaction(&mut self, out: &mut Output) -> bool {
        let applied = self.node().applied_index();
        if let Some(Phase::NoOps { end, batch_end, deadline }) = self.compaction.phase {
            // The current batch may still commit.
            if applied < batch_end && self.now < deadline {
                return false;
            }
            // The next batch follows only if this one was applied. Without a quorum the snapshot is taken as the log
            // is.
            if (batch_end..end).contains(&applied) && self.node().leader().is_some() {
                let count = self.config.thresholds.no_ops_per_batch.min(end.0 - applied.0);
                let no_op = Bytes::from(to_bytes(&Command::new(Op::NoOp)));
                for _ in 0..count {
                    self.submit(Caller::Nobody, Operation::Propose(no_op.clone()));
                }
                let batch_end = applied.plus(count);
                let deadline = self.now + self.config.timeouts.patience;
                self.compaction.phase = Some(Phase::NoOps { end, batch_end, deadline });
                return false;
            }
            self.compaction.phase = Some(Phase::Snapshot(applied));
        }

        let Some(Phase::Snapshot(goal)) = self.compaction.phase else { return false };
        let node = self.node();
        let state = &self.compaction;
        // The snapshot exists, but the space is free only when the older files are removed.
        if goal <= node.log().snapshot().last.index {
            return goal <= state.removed_before;
        }
        // A member that has joined and does not know the voters yet cannot take a snapshot.
        if node.log().configuration_at(applied.max(node.log().snapshot().last.index)).voters.is_empty() {
            return true;
        }
        // That snapshot may reach the goal. If it does not, a later step orders another.
        if self.is_snapshot_under_way() {
            return false;
        }

        // The replica would postpone the snapshot until the transfer ends, which may never happen.
        let mut followers = node.progress().into_iter().flatten();
        let is_transferring = node.incoming_snapshot().is_some()
            || followers.any(|(_, follower)| matches!(follower.flow, Flow::Snapshot { .. }));
        if is_transferring && H::snapshots_during_transfer() {
            self.order_snapshot(out);
        } else {
            self.step_replica(ReplicaInput::Compact, out);
        }
        false
    }

    /// Whether a snapshot is being written, must be written again, or has yet to be reported to the replica.
    fn is_snapshot_under_way(&self) -> bool {
        self.replica.is_taking_snapshot()
            || self.compaction.is_writing
            || self.compaction.failed.is_some()
            || self.transfers.is_withholding()
    }

    pub(super) fn order_snapshot_if_idle(&mut self, out: &mut Output) {
        if !self.is_snapshot_under_way() {
            self.order_snapshot(out);
        }
    }

    /// Orders a snapshot of everything that was handed to the store.
    fn order_snapshot(&mut self, out: &mut Output) {
        assert!(!self.compaction.is_writing, "the host orders one snapshot at a time");
        let handed = self.node().handed_index();
        let log = self.node().log();
        let configuration = log.configuration_at(handed).clone();

        // A member on disk has a file after a conversion, or from its leader. A checkpoint at the same entry would not
        // replace that file.
        let rewrites_file = handed == log.snapshot().last.index
            && self.compaction.is_damaged(log.snapshot().last)
            && !is_checkpoint(log.snapshot());
        let work = if rewrites_file && self.config.is_on_disk {
            ApplyWork::WriteFile(configuration)
        } else {
            ApplyWork::Entries { entries: Vec::new(), wants_responses: false, snapshot: Some(configuration) }
        };
        out.effects.push(Effect::Apply(work));
        self.compaction.is_writing = true;
    }
}
