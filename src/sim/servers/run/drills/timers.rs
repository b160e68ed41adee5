//! Drills that bound the delay of a timer from both sides, and the work of a retry.

use alloc::vec::Vec;

use super::memory::lift_limits;
use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result, SECOND};
use crate::apply::Flushable;
use crate::host::{Reply, Retention, Rules};
use crate::raft::NodeId;
use crate::sim::servers::{Action, Call, Release, Situation, Worker};
use crate::state_machine;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// A cluster without clients writes nothing, and only exchanges heartbeats.
    pub(super) fn stay_idle(&mut self) -> Result {
        self.revoke_leases()?;
        // A member that has not learned of its removal keeps trying to announce itself.
        let configured: Vec<NodeId> = self.cluster.configured().collect();
        for id in self.cluster.members().filter(|id| !configured.contains(id)).collect::<Vec<_>>() {
            self.perform(Action::Destroy(id));
        }
        // This outlasts the compactions and snapshots that the last writes have made due.
        self.wait(4 * REQUEST_TIMEOUT);
        let leader = self.leader()?;
        let followers = self.node(leader)?.configuration().members().count() as u64 - 1;
        let before = self.work;
        self.wait(3 * REQUEST_TIMEOUT);
        let work = self.work - before;
        require!(work <= 2 * followers * 3 * REQUEST_TIMEOUT, "an idle cluster takes {work} steps");
        Ok(())
    }

    /// A follower that was away fetches the purged entries. It copies the store only after three fetches have failed.
    pub(super) fn return_after_purge(&mut self) -> Result {
        self.revoke_leases()?;
        for id in self.voters.clone() {
            self.perform(Action::Convert(id, true));
        }
        self.restart(|settings| {
            lift_limits(settings);
            settings.thresholds.size_step_bytes = 100;
            settings.limits.append_entries_max = 2;
            settings.retention = Retention::default();
            settings.archive_bytes = 1 << 30;
        })?;
        let (leader, id) = self.leader_and_follower()?;
        // The archive may be as large as the store. Two purges take the segment of an installed snapshot out of the log.
        self.call(leader, Call::Fill(20_000))?;
        self.write_and_purge(leader)?;
        self.write_and_purge(leader)?;

        // The second absence must not suffer from the first.
        for _ in 0..2 {
            self.isolate(id, true);
            self.write_and_purge(leader)?;
            let lost_answers = *self.random.pick(&[0, 0, 2, u64::MAX]);
            self.isolate(id, false);
            self.cluster.take_situations();
            self.lost_fetches = lost_answers;
            // Each failure takes an election timeout, and so may the wait for the next announcement.
            let beats = (2 * lost_answers.min(3) + 2) * ELECTION;
            let has_returned = self.holds_within(beats, |drill| drill.cluster.unrest().is_none());
            require!(has_returned, "{id} is behind {beats} heartbeat intervals after its return");
            let copies = u64::from(lost_answers > 2);
            self.expect_count(Situation::CopyInstalled, copies..=copies)?;
        }
        Ok(())
    }

    fn write_and_purge(&mut self, leader: NodeId) -> Result {
        for _ in 0..8 {
            self.call(leader, Call::Write)?;
        }
        let defragment = self.send(leader, Call::Defragment);
        self.expect_success(2 * ELECTION + 2, defragment).map(drop)
    }

    /// The leadership reaches the preferred region after three checks, and follows a change of that setting.
    pub(super) fn follow_region(&mut self) -> Result {
        // Each member has a region of its own.
        self.restart(|settings| settings.regions = 1000)?;
        for _ in 0..2 {
            self.wait(REQUEST_TIMEOUT);
            let (leader, target) = self.leader_and_follower()?;
            self.call(leader, Call::LeaderRegion(Some(target.0)))?;
            let has_moved = |drill: &Self| drill.leader() == Ok(target);
            require!(!self.holds_within(3 * ELECTION - 1, has_moved), "{target} leads before three checks");
            require!(self.holds_within(2, has_moved), "{target} does not lead after three checks");
        }
        Ok(())
    }

    /// A leader replaces a dead voter after the `dead-after` that is in force, which has just risen or fallen.
    pub(super) fn replace_in_time(&mut self) -> Result {
        self.restart(|settings| {
            settings.regions = 0;
            settings.is_sharded = false;
            settings.first_spare = Some(NodeId(1));
        })?;
        let (leader, lost) = self.leader_and_follower()?;
        let addition = self.send(leader, Call::AddLearner);
        let Ok(Reply::Added(spare)) = self.outcome_within(REQUEST_TIMEOUT, addition)? else {
            return Ok(());
        };
        self.perform(Action::Install(spare, Release::Latest));
        self.start(spare);
        self.settle()?;
        let [before, after] = *self.random.pick(&[[1, 3], [3, 1]]);
        self.call(leader, Call::DeadAfter(1000 * before))?;
        self.call(leader, Call::AutoReplace(true))?;
        self.wait(3 * SECOND);

        self.perform(Action::Destroy(lost));
        self.perform(Action::Hint(leader, lost, true));
        self.call(leader, Call::DeadAfter(1000 * after))?;
        let is_replaced =
            |drill: &Self| drill.node(leader).is_ok_and(|it| !it.configuration().contains(lost));
        require!(!self.holds_within(after * SECOND - 1, is_replaced), "{lost} is replaced before {after} s");
        require!(self.holds_within(ELECTION, is_replaced), "{lost} is still a voter after {after} s");
        Ok(())
    }

    /// A stalled leader that finds no successor tries again at growing intervals, and succeeds once there is one.
    pub(super) fn resign_without_successor(&mut self) -> Result {
        self.revoke_leases()?;
        let (leader, follower) = self.leader_and_follower()?;
        let others = self.voters.clone().into_iter().filter(|id| *id != leader);
        self.stalled.push((leader, Worker::Apply));
        self.call(follower, Call::Read)?;
        self.send(leader, Call::Write);
        self.drain();
        // A member whose own store stalls declines to lead.
        self.stalled.extend(others.map(|id| (id, Worker::Apply)));
        self.send(leader, Call::Write);
        let mut transferring = 0;
        for beat in 0..20 * SECOND {
            self.wait(1);
            transferring +=
                u64::from(beat >= 10 * SECOND && self.node(self.leader()?)?.transferee().is_some());
        }
        require!(transferring <= 4 * SECOND, "transfers fill {transferring} heartbeat intervals of 10 s");

        let stalled = self.leader()?;
        self.stalled.retain(|(id, _)| *id == stalled);
        let has_moved = |drill: &Self| drill.leader().is_ok_and(|leader| leader != stalled);
        require!(self.holds_within(12 * SECOND, has_moved), "{stalled} stalls, and still leads");
        Ok(())
    }
}
