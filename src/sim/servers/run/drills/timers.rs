//! Drills that bound the delay of a timer from both sides, and the work of a retry.

use alloc::vec::Vec;
use core::time::Duration;

use super::memory::lift_limits;
use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result, SECOND, beats_in};
use crate::core::apply::Flushable;
use crate::core::host::lanes::Lane;
use crate::core::host::{Keep, Reply, Retention, Rules};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::{Action, Call, Release, Situation, Worker};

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
            if lost_answers == 0 {
                self.stall_while_fetching(id)?;
            }
            // Each failure takes an election timeout, and so may the wait for the next announcement.
            let beats = (2 * lost_answers.min(3) + 2) * ELECTION;
            let has_returned = self.holds_within(beats, |drill| drill.cluster.unrest().is_none());
            require!(has_returned, "{id} is behind {beats} heartbeat intervals after its return");
            let copies = u64::from(lost_answers > 2);
            self.expect_count(Situation::CopyInstalled, copies..=copies)?;
        }
        Ok(())
    }

    /// No leader paces fetched entries, so the follower's slowest worker must. An append has two entries here.
    fn stall_while_fetching(&mut self, id: NodeId) -> Result {
        let worker = *self.random.pick(&[Worker::Log, Worker::Apply]);
        let before = self.node(id)?.log().last().index.0;
        self.stalled.push((id, worker));
        self.wait(ELECTION);
        let count = self.node(id)?.log().last().index.0 - before;
        let count_max = if worker == Worker::Log { 2 } else { 4 };
        require!(count <= count_max, "{id} takes {count} entries while its {worker:?} worker stalls");
        self.stalled.clear();
        Ok(())
    }

    /// A member that has agreed to a level may be rolled back while it is down. The level waits for it, and no longer.
    pub(super) fn raise_without_member(&mut self) -> Result {
        let last = self.any_voter();
        let members: Vec<NodeId> = self.node(last)?.configuration().members().collect();
        if members.iter().any(|id| self.cluster.host(*id).is_none()) {
            return Ok(());
        }
        for id in &members {
            self.perform(Action::Install(*id, if *id == last { Release::Held } else { Release::Latest }));
        }
        self.restart(|_| {})?;
        let leader = *self.voters.iter().find(|id| **id != last).expect("there are three");
        self.call(self.leader()?, Call::Transfer(leader))?;
        let others: Vec<NodeId> = members.into_iter().filter(|id| ![leader, last].contains(id)).collect();
        let absent = *self.random.pick(&others);
        self.perform(Action::Crash(absent, usize::MAX));
        self.wait(2 * ELECTION);

        self.perform(Action::Crash(last, usize::MAX));
        self.perform(Action::Install(last, Release::Latest));
        self.start(last);
        let has_risen = |drill: &Self| drill.cluster.level_at(leader) > Some(Level::FIRST);
        require!(!self.holds_within(REQUEST_TIMEOUT, has_risen), "the level rises while {absent} is down");
        self.start(absent);
        require!(self.holds_within(ELECTION, has_risen), "the level does not rise when {absent} returns");
        Ok(())
    }

    /// The age of history adds up over runs that are each shorter than the retention. Each restart loses under a second.
    pub(super) fn age_over_restarts(&mut self) -> Result {
        const PERIOD: Duration = Duration::from_secs(10);
        self.revoke_leases()?;
        self.restart(|settings| {
            settings.retention = Retention { bytes: None, keep: Some(Keep::Period(PERIOD)) }
        })?;
        self.call(self.leader()?, Call::Write)?;
        let revision = self.revision();
        let written_at = self.now;
        for _ in 0..6 {
            if self.holds_within(2 * SECOND, |drill| drill.compacted() >= revision) {
                require!(
                    self.now >= written_at + beats_in(PERIOD),
                    "restarts make {revision:?} age too quickly"
                );
                return Ok(());
            }
            self.restart(|_| {})?;
        }
        Err("history is never compacted while the members keep restarting".into())
    }

    /// A follower sends a write again that a broken connection has lost. If that fails too, it gives the write up after
    /// an election timeout, and no later one.
    pub(super) fn lose_connection(&mut self) -> Result {
        self.revoke_leases()?;
        self.restart(lift_limits)?;
        self.wait(REQUEST_TIMEOUT);
        let (leader, at) = self.leader_and_follower()?;
        for _ in 0..2 {
            let lost = self.send(at, Call::Write);
            self.perform(Action::Drop((at, leader)));
            self.drain();
            // A write that has waited for a request id was not on the link.
            if self.outcomes.contains_key(&lost) {
                continue;
            }
            self.perform(Action::Reconnect(at, leader));
            if self.cluster.release_at(leader) == Some(Release::Latest) && self.random.chance(500) {
                self.expect_success(0, lost)?;
                continue;
            }
            self.perform(Action::Drop((at, leader)));
            self.call(at, Call::Write)?;
            require!(
                !self.outcomes.contains_key(&lost),
                "{at} gives a write up, although its answer may be on the way"
            );
            let outcome = self.outcome_within(ELECTION, lost)?;
            require!(outcome == Err(Failure::Unknown), "a lost write ends with {outcome:?}");
        }
        self.forward_together(at, leader)
    }

    /// The leader takes several forwarded writes in one turn, and joins their appends. All succeed, even if the append to
    /// their follower is lost.
    fn forward_together(&mut self, at: NodeId, leader: NodeId) -> Result {
        let count = self.random.between(2, 8);
        let tickets = Vec::from_iter((0..count).map(|_| self.send(at, Call::Write)));
        self.perform(Action::DeliverAll((at, leader)));
        let has_append =
            self.cluster.queued((leader, at)).next().is_some_and(|(lane, _)| lane == Lane::Entries);
        if has_append && self.random.chance(500) {
            self.perform(Action::Drop((leader, at)));
        }
        tickets.into_iter().try_for_each(|ticket| self.expect_success(ELECTION, ticket).map(drop))
    }

    /// A member whose announcement is refused repeats it after a short pause, until it succeeds.
    pub(super) fn repeat_announcement(&mut self) -> Result {
        const URL: &str = "http://announced";
        self.revoke_leases()?;
        let (leader, id) = self.leader_and_follower()?;
        self.perform(Action::Crash(id, usize::MAX));
        self.cluster.settings_mut().peer_urls.insert(id, URL);
        self.start(id);
        let voters = self.voters.clone();
        voters.iter().for_each(|id| self.perform(Action::DiskFull(*id, true)));
        let is_announced = |drill: &Self| {
            let metadata = drill.cluster.roster(leader).and_then(|roster| roster.note(id));
            metadata.is_some_and(|metadata| metadata.peer_urls == [URL])
        };
        // Attempts without a pause would be a livelock.
        require!(!self.holds_within(REQUEST_TIMEOUT, is_announced), "full disks take an announcement");
        voters.iter().for_each(|id| self.perform(Action::DiskFull(*id, false)));
        require!(
            self.holds_within(2 * ELECTION, is_announced),
            "{id} does not repeat its announcement in time"
        );
        Ok(())
    }

    /// The reply to a change of members waits one second for a store that has stalled.
    pub(super) fn change_at_stalled_store(&mut self) -> Result {
        self.revoke_leases()?;
        self.restart(lift_limits)?;
        self.wait(REQUEST_TIMEOUT);
        let (leader, at) = self.leader_and_follower()?;
        let removed = *self.voters.iter().find(|id| ![leader, at].contains(id)).expect("there are three");
        let removal = self.send(at, Call::Remove(removed));
        while self.node(at)?.configuration().contains(removed)
            && let Some(action) = self.cluster.next_in_order()
        {
            self.perform(action);
        }
        self.stalled.push((at, Worker::Apply));
        // If some voters lagged behind the last entry, the leader tries the change again with its next heartbeat.
        let is_appended =
            |drill: &Self| drill.node(at).is_ok_and(|node| !node.configuration().contains(removed));
        require!(self.holds_within(1, is_appended), "{leader} does not append the removal of {removed}");
        let early = self.outcome_within(SECOND - 1, removal).ok();
        require!(early.is_none(), "{at} answers {early:?} before it lists the change");
        self.expect_success(1, removal).map(drop)
    }

    pub(super) fn write_and_purge(&mut self, leader: NodeId) -> Result {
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
