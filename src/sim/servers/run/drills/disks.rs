//! Drills with disks that are full, hang or fail.

use alloc::vec::Vec;

use super::memory::lift_limits;
use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result, SECOND};
use crate::core::apply::Flushable;
use crate::core::host::{Rules, SnapshotFault, Thread, Thresholds};
use crate::core::raft::{Limits, NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::obligations::Alert;
use crate::sim::servers::{Action, Call, Situation, Worker};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Writes succeed exactly while the voters with space are a quorum. Reads always do.
    pub(super) fn fill_disks(&mut self) -> Result {
        let full: Vec<NodeId> = self.voters.iter().copied().filter(|_| self.random.chance(500)).collect();
        let at = self.any_voter();
        let with_space = self.voters.len() - full.len();
        // The leader learns of its followers' disks first, so its first transfer must succeed.
        let first_leader = self.leader()?;
        for is_leader in [false, true] {
            let ids = full.iter().filter(|id| (**id == first_leader) == is_leader);
            ids.for_each(|id| self.perform(Action::DiskFull(*id, true)));
            self.wait(2);
        }
        let leader = self.leader()?;

        // A full leader hands leadership to a voter with space, if there is one. Nothing else may change the leader.
        let must_move = with_space > 0 && full.contains(&first_leader);
        let is_right = if must_move { !full.contains(&leader) } else { leader == first_leader };
        require!(is_right, "the disks of {full:?} are full, and {leader} leads after {first_leader}");
        self.call(at, Call::Read)?;
        if 2 * with_space > self.voters.len() {
            self.call(at, Call::Write)?;
        } else {
            self.expect(at, Call::Write, 0, Err(Failure::Refused(Refusal::NoRoom)))?;
        }
        if with_space > 0 {
            // An operator must be able to replace the full members.
            self.call(leader, Call::AddLearner)?;
        }
        full.iter().for_each(|id| self.perform(Action::DiskFull(*id, false)));
        self.wait(ELECTION + 1);
        self.call(at, Call::Write).map(drop)
    }

    /// A follower reports a stalled thread after a second. It then declines to lead, and holds writes back.
    pub(super) fn stall_follower(&mut self) -> Result {
        // The follower also holds back the no-ops of a compaction, and sends them all when the stall ends. They would
        // fill a tiny backlog, which then refuses writes at once. `fill_backlog` checks that refusal.
        let bytes_max = Thresholds::default().backlog_bytes;
        let entries_max = Limits::default().unapplied_entries_max;
        let settings = self.cluster.settings();
        if settings.thresholds.backlog_bytes < bytes_max
            || settings.limits.unapplied_entries_max < entries_max
        {
            self.restart(|settings| {
                settings.thresholds.backlog_bytes = bytes_max;
                settings.limits.unapplied_entries_max = entries_max;
            })?;
        }
        let (leader, id) = self.leader_and_follower()?;
        let (worker, thread) =
            *self.random.pick(&[(Worker::Log, Thread::Log), (Worker::Apply, Thread::Apply)]);
        self.stalled.push((id, worker));
        self.call(leader, Call::Write)?;
        let is_reported = |drill: &Self| drill.cluster.has_alert(id, Alert::Stall(thread));
        require!(!self.holds_within(SECOND - 1, is_reported), "{id} reports a stall of less than a second");
        require!(self.holds_within(4, is_reported), "{id} does not report that its {thread} thread stalls");

        let write = self.send(id, Call::Write);
        let transfer = self.send(leader, Call::Transfer(id));
        require!(self.outcome_within(ELECTION + 1, transfer)?.is_err(), "{id} has stalled, and takes over");
        let outcome = self.outcome_within(REQUEST_TIMEOUT, write)?;
        require!(
            matches!(outcome, Err(Failure::Refused(_))),
            "a write at stalled {id} ends with {outcome:?}"
        );

        // A write that is held back succeeds if the stall ends in time.
        let write = self.send(id, Call::Write);
        self.stalled.clear();
        self.expect_success(REQUEST_TIMEOUT, write)?;
        self.settle()
    }

    /// A leader changes its engine just after a snapshot, and has no quorum without a follower that needs that snapshot.
    pub(super) fn convert_before_transfer(&mut self) -> Result {
        self.revoke_leases()?;
        let was_on_disk = self.random.chance(700);
        for id in self.voters.clone() {
            self.perform(Action::Convert(id, was_on_disk));
        }
        self.restart(|settings| {
            lift_limits(settings);
            settings.retention = Default::default();
            settings.archive_bytes = 0;
        })?;
        let (leader, id) = self.leader_and_follower()?;
        self.perform(Action::Crash(id, usize::MAX));
        self.write_and_purge(leader)?;

        let others: Vec<NodeId> =
            self.voters.iter().copied().filter(|other| ![leader, id].contains(other)).collect();
        for lost in &others[..(self.voters.len() - 1) / 2] {
            self.perform(Action::Destroy(*lost));
        }
        self.perform(Action::Crash(leader, usize::MAX));
        self.perform(Action::Convert(leader, !was_on_disk));
        self.start(leader);
        self.start(id);
        self.settle()?;
        self.call(id, Call::Write).map(drop)
    }

    /// A follower that cannot store a snapshot reports that, and tries again at growing intervals.
    pub(super) fn fail_transfer(&mut self) -> Result {
        self.restart(|settings| {
            settings.snapshots.keep_entries = 0;
            settings.archive_bytes = 0;
        })?;
        let (leader, id) = self.leader_and_follower()?;
        self.isolate(id, true);
        self.perform(Action::FailSnapshotWrites(id, true));
        self.call(leader, Call::Write)?;
        // The leader keeps its log only for a follower that it hears.
        let defragment = self.send(leader, Call::Defragment);
        self.expect_success(2 * ELECTION + 2, defragment)?;
        self.isolate(id, false);
        self.cluster.take_situations();
        self.wait(8 * ELECTION);
        // The pauses start at half an election timeout, and double. The last chunk fails twice: when it is stored, and
        // when the file is verified.
        self.expect_count(Situation::TransferFailed, 2..=6)?;
        require!(
            self.cluster.has_alert(id, Alert::Snapshot(SnapshotFault::Receive)),
            "{id} reports no failure"
        );
        self.perform(Action::FailSnapshotWrites(id, false));
        self.settle()
    }
}
