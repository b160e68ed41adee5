//! Ends the faults of a group, and checks that it then makes progress.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::host::{CLOCK_DRIFT_PERCENT, Delivery, Rules};
use crate::core::raft::NodeId;
use crate::core::raft::progress::Flow;
use crate::core::state_machine;
use crate::sim::servers::run::plan::{DRAIN_STEPS_MAX, Feature, RECOVERY_HEARTBEATS_MAX, TIMEOUTS};
use crate::sim::servers::{Action, Call, Situation, Worker};

/// For how many heartbeat intervals a cluster must be quiescent. After two election timeouts no stale timer is left.
const QUIET_HEARTBEATS: u64 = 9;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Delivers all messages and does all work.
    pub(in crate::sim::servers::run) fn drain(&mut self) {
        for _ in 0..DRAIN_STEPS_MAX {
            let next = self.cluster.next_unless(|worker| self.stalled.contains(worker));
            let Some(action) = next.filter(|_| !self.journal.has_failed()) else {
                return;
            };
            self.perform(action);
            // Most transfers happen here, and are too short for a random event to hit one.
            if let Action::Deliver((follower, leader), _) = action
                && self.is_amid_transfer(leader, follower)
                && self.random.chance(200)
            {
                self.call(leader, Call::Defragment);
            }
        }
        self.fail_progress("livelock: message delivery does not terminate".into());
    }

    /// Whether a follower has received a part of the leader's snapshot.
    fn is_amid_transfer(&self, leader: NodeId, follower: NodeId) -> bool {
        let progress =
            self.cluster.host(leader).and_then(|host| host.replica().node().progress()?.get(&follower));
        progress.is_some_and(|progress| matches!(progress.flow, Flow::Snapshot { offset: 1.., .. }))
    }

    /// Advances each clock in turn, and lets the cluster react.
    pub(super) fn pass(&mut self, duration: Duration) {
        // The checks of liveness count on even a slow clock to advance that far.
        let real = (duration * 100 / (100 - CLOCK_DRIFT_PERCENT)) + Duration::from_micros(1);
        let duration = if self.pass_together(real) { Duration::ZERO } else { duration };
        for id in self.cluster.members().collect::<Vec<_>>() {
            self.perform(Action::Elapse(id, duration));
            self.drain();
        }
    }

    /// Lets time pass until no leader holds a commit back. Checks that need every follower up to date begin with this.
    pub(super) fn await_announcements(&mut self) {
        for _ in 0..RECOVERY_HEARTBEATS_MAX {
            let holds_commit =
                |id| self.cluster.host(id).is_some_and(|host| host.announcement_deadline().is_some());
            if !self.cluster.members().any(holds_commit) {
                return;
            }
            self.pass(self.cluster.settings().commit_delay);
        }
        self.fail_progress("a leader keeps holding a commit back".into());
    }

    /// Lets one heartbeat interval pass.
    pub(in crate::sim::servers::run) fn beat(&mut self) {
        self.pass(TIMEOUTS.heartbeat);
    }

    /// Ends all faults and waits until the cluster is quiescent.
    pub(super) fn recover(&mut self) {
        self.stalled.clear();
        for (at, peer) in core::mem::take(&mut self.reported) {
            self.perform(Action::Delivery(at, peer, Delivery::Timely));
        }
        for link in self.cluster.cuts().collect::<Vec<_>>() {
            self.perform(Action::Cut(link, false));
        }
        for id in self.cluster.members().collect::<Vec<_>>() {
            self.start(id);
            self.perform(Action::DiskFull(id, false));
            self.perform(Action::FailSnapshotWrites(id, false));
            for hinted in self.cluster.hints(id) {
                self.perform(Action::Hint(id, hinted, false));
            }
        }
        self.pass(TIMEOUTS.heartbeat);
        self.await_quiescence(QUIET_HEARTBEATS - 1);
    }

    /// Waits until the cluster is quiescent, and has been for this many heartbeat intervals.
    pub(super) fn await_quiescence(&mut self, heartbeats: u64) {
        let mut quiet = 0;
        for waited in 0..RECOVERY_HEARTBEATS_MAX {
            if self.has(Feature::Upgrades) {
                self.upgrade_stopped();
            }
            // Such a member rightly waits for ever. The operator acts late, because the store may still shrink.
            if waited == RECOVERY_HEARTBEATS_MAX / 2 {
                self.enlarge_newcomers();
            }
            quiet = if self.cluster.unrest().is_none() { quiet + 1 } else { 0 };
            if quiet > heartbeats || self.journal.has_failed() {
                return;
            }
            self.pass(TIMEOUTS.heartbeat);
        }
        let unrest = self.cluster.unrest().unwrap_or_else(|| "the leader keeps changing".into());
        self.fail_progress(format!("the cluster does not recover: {unrest}"));
    }

    /// Stalls the leader's log or store in a healthy cluster. Writes must resume within five election timeouts.
    pub(super) fn stall_leader(&mut self) {
        let Some(host) = self.cluster.leader().and_then(|leader| self.cluster.host(leader)) else { return };
        let leader = host.replica().node().id();
        let voters = host.replica().node().configuration().voters.clone();
        let others: Vec<NodeId> =
            self.cluster.configured().filter(|id| *id != leader && voters.contains(id)).collect();

        // Writes can resume only if the other voters are a quorum.
        let Some(mut at) = self.pick(&others).filter(|_| 2 * others.len() > voters.len()) else { return };
        let worker = *self.random.pick(&[Worker::Log, Worker::Apply]);
        self.stalled.insert((leader, worker));
        let before = self.succeeded;
        let restarts_before = self.journal.count_of(Situation::CopyRestarted);
        for _ in 0..5 * TIMEOUTS.election.div_duration_f32(TIMEOUTS.heartbeat) as u64 {
            // With tiny limits these writes can exceed the flushes that the new leader keeps for a copy. The copy then
            // starts over until the writes end, and its recipient answers none. So the client moves to that leader.
            let node = self.cluster.host(at).map(|host| host.replica().node());
            let is_copying = node.is_some_and(|node| node.incoming_snapshot().is_some());
            if is_copying && self.journal.count_of(Situation::CopyRestarted) > restarts_before {
                at = self.cluster.leader().unwrap_or(at);
            }
            self.call(at, self.write());
            self.pass(TIMEOUTS.heartbeat);
            if self.succeeded > before {
                return;
            }
        }
        self.fail_progress(format!(
            "no write succeeds at {at} while the {worker:?} worker of {leader} is stalled"
        ));
    }

    /// Requires a write and a read to succeed at every member, and several at once at one, without any timeout.
    pub(super) fn probe(&mut self) {
        for id in self.cluster.configured().collect::<Vec<_>>() {
            for call in [self.write(), Call::Read] {
                let expected = self.succeeded + 1;
                self.call(id, call);
                self.drain();
                if self.succeeded < expected {
                    self.fail_progress(format!("{call:?} does not succeed at {id} in a healthy cluster"));
                }
            }
        }
        let members: Vec<NodeId> = self.cluster.configured().collect();
        if let Some(id) = self.pick(&members) {
            let calls = [self.write(), self.write(), Call::Read];
            let expected = self.succeeded + 3;
            let last = self.cluster.host(id).expect("it runs").replica().node().log().last().index;
            self.call_in_one_turn(id, calls);
            self.drain();
            // With tiny limits the leader may drop one of these entries before it has sent it. The member then needs a
            // snapshot, which holds no outcomes.
            let leader =
                self.cluster.leader().filter(|leader| *leader != id).and_then(|it| self.cluster.host(it));
            let is_overtaken =
                leader.is_some_and(|host| host.replica().node().log().snapshot().last.index > last);
            if self.succeeded < expected && !is_overtaken {
                self.fail_progress(format!(
                    "one of three requests of a turn does not succeed at {id} in a healthy cluster"
                ));
            }
        }
        self.pass(TIMEOUTS.heartbeat);
    }
}
