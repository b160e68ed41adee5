//! The part of a run in which the cluster repairs itself: spares, arbitrary hints, flapping links and lost members.

use alloc::format;
use alloc::vec::Vec;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::raft::{Configuration, NodeId};
use crate::core::state_machine;
use crate::sim::servers::run::plan::{REGIONS_MAX, TIMEOUTS};
use crate::sim::servers::{Action, Call, Situation};

/// The values of `dead-after`, in milliseconds. The first is shorter than an election timeout.
const DEAD_AFTER: [u64; 2] = [300, 1000];

/// For how many heartbeat intervals a healthy cluster may keep a member that all report as dead.
const REPAIR_HEARTBEATS_MAX: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// Gossip tells one member that another is dead or alive, whether or not that is true.
    Hint,
    /// A member is cut off, and gossip tells all others that it is dead.
    Isolate,
    /// The link from a member to the leader fails or recovers.
    Flap,
    Release,
    Switch,
    Wait,
}

/// Each event with its highest rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 6] = [
    (Event::Hint, 80),
    (Event::Isolate, 10),
    (Event::Flap, 30),
    (Event::Release, 60),
    (Event::Switch, 4),
    (Event::Wait, 20),
];

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Injects an event that concerns the automatic replacement of dead members.
    pub(super) fn disturb_steward(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let (Some(id), Some(other)) = (self.pick(&members), self.pick(&members)) else { return };
        let leader = self.cluster.leader().unwrap_or(other);
        let at = *self.random.pick(&[leader, other]);
        let is_on = self.random.chance(650);
        match event {
            Event::Hint => self.perform(Action::Hint(at, id, is_on)),
            Event::Isolate => {
                for peer in members {
                    self.perform(Action::Cut((id, peer), true));
                    self.perform(Action::Hint(peer, id, true));
                }
            }
            Event::Flap => self.perform(Action::Cut((id, leader), is_on)),
            Event::Release => self.perform(Action::Released(at, id, is_on)),
            Event::Switch => {
                let dead_after = *self.random.pick(&DEAD_AFTER);
                self.call(id, Call::DeadAfter(dead_after));
                self.call(id, Call::AutoReplace(is_on));
                self.strike();
            }
            Event::Wait => (0..self.random.between(1, 6)).for_each(|_| self.pass(TIMEOUTS.heartbeat)),
        }
    }

    pub(super) fn configuration(&self) -> Option<Configuration> {
        Some(self.cluster.host(self.cluster.leader()?)?.replica().node().configuration().clone())
    }

    /// Turns auto-replace on in a healthy cluster, and adds a spare if there is none, or none in `region`.
    pub(super) fn enable_repairs(&mut self, region: Option<u64>) {
        if !self.has_history() {
            return;
        }
        let dead_after = *self.random.pick(&DEAD_AFTER);
        for call in [Call::DeadAfter(dead_after), Call::AutoReplace(true)] {
            if let Some(leader) = self.cluster.leader() {
                self.call(leader, call);
            }
            self.drain();
        }
        // The first member that is added may be a plain learner.
        for _ in 0..=region.map_or(1, |_| REGIONS_MAX) {
            let is_placed = |id| region.is_none() || self.cluster.region(id) == region;
            let has_spare = self.cluster.configured().any(|id| self.cluster.is_spare(id) && is_placed(id));
            let Some(leader) = self.cluster.leader().filter(|_| !has_spare) else { return };
            let known = self.added.len();
            self.call(leader, Call::AddLearner);
            self.drain();
            if let Some(&id) = self.added.get(known) {
                self.start(id);
            }
            self.await_quiescence(1);
        }
    }

    /// Destroys a member of a healthy cluster that can do without it. Links then flap and gossip errs for a while. Once
    /// gossip tells the truth, the member must be replaced or evicted.
    pub(super) fn lose_member(&mut self) {
        let Some(Configuration { voters, .. }) = self.configuration() else { return };
        let is_dispensable = |id: &NodeId| voters.len() >= 3 || !voters.contains(id);
        let members: Vec<NodeId> = self.cluster.configured().filter(is_dispensable).collect();
        let Some(lost) = self.pick(&members) else { return };
        self.perform(Action::Destroy(lost));
        for _ in 0..self.random.below(12) {
            if self.random.chance(400)
                && let Some(leader) = self.cluster.leader()
            {
                self.report_dead(leader, lost);
            }
            let event = *self.random.pick(&[Event::Hint, Event::Flap, Event::Wait]);
            self.disturb_steward(event);
        }
        self.recover();

        // A spare in the lost voter's region can always take its place without weakening the placement.
        self.enable_repairs(self.cluster.region(lost).filter(|_| voters.contains(&lost)));
        for _ in 0..REPAIR_HEARTBEATS_MAX {
            if self.configuration().is_some_and(|configuration| !configuration.contains(lost)) {
                self.count(Situation::LostMemberRemoved);
                return self.recover();
            }
            self.cluster.members().collect::<Vec<_>>().into_iter().for_each(|at| self.report_dead(at, lost));
            self.pass(TIMEOUTS.heartbeat);
        }
        let waited = TIMEOUTS.heartbeat * REPAIR_HEARTBEATS_MAX as u32;
        self.fail_progress(format!("{lost} is still a member after being dead for {waited:?}"));
    }

    fn report_dead(&mut self, at: NodeId, id: NodeId) {
        self.perform(Action::Hint(at, id, true));
        self.perform(Action::Released(at, id, true));
    }
}
