//! Feeds hosts with the reports of gossip and of the shard map, and checks the members that leaders remove.

use alloc::collections::BTreeSet;
use alloc::format;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::host::admission::LogPosition;
use crate::core::host::{Input, Rules};
use crate::core::raft::{Configuration, NodeId};
use crate::core::state_machine;
use crate::sim::servers::Situation;
use crate::sim::servers::properties::{Checked, Property, Violation};

/// The set with or without `id`, if that changes it.
fn toggled(mut set: BTreeSet<NodeId>, id: NodeId, is_in: bool) -> Option<BTreeSet<NodeId>> {
    let has_changed = if is_in { set.insert(id) } else { set.remove(&id) };
    has_changed.then_some(set)
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The members that gossip reports as dead to a member.
    #[must_use]
    pub fn hints(&self, at: NodeId) -> BTreeSet<NodeId> {
        self.process(at).map(|process| process.observer.hints()).unwrap_or_default()
    }

    /// Whether a running member has applied that it is a spare.
    pub(in crate::sim::servers) fn is_spare(&self, id: NodeId) -> bool {
        self.process(id).is_some_and(|process| process.apply.roster().is_spare(id))
    }

    pub(super) fn hint(&mut self, at: NodeId, id: NodeId, is_dead: bool) -> Result<bool, Violation> {
        let hints = self.process(at).and_then(|process| toggled(process.observer.hints(), id, is_dead));
        hints.map_or(Ok(false), |hints| self.step(at, Input::Hints(hints)).map(|()| true))
    }

    pub(super) fn release(&mut self, at: NodeId, id: NodeId, is_released: bool) -> Result<bool, Violation> {
        let members =
            self.process(at).and_then(|process| toggled(process.observer.released.clone(), id, is_released));
        members.map_or(Ok(false), |members| self.step(at, Input::Released(members)).map(|()| true))
    }

    /// A leader has appended the configuration `next`. Any removal that no operator asked for must be a valid repair.
    pub(super) fn check_removals(
        &mut self,
        leader: NodeId,
        previous: &Configuration,
        next: &Configuration,
    ) -> Checked {
        let spare = next.voters.difference(&previous.voters).next().copied();
        let is_removed = |id: &NodeId| !next.voters.contains(id) && !next.learners.contains(id);
        for dead in previous.voters.union(&previous.learners).copied().filter(is_removed) {
            // An operator's removal promotes no member, so a change that does both is always a repair.
            if spare.is_some() || !self.dismissed.contains(&dead) {
                Property::VotersKept.require(next.voters.len() >= previous.voters.len(), || {
                    format!("{leader} removes voter {dead} and promotes no spare")
                })?;
                self.check_repair(leader, dead, spare)?;
                self.check_placement(leader, previous, next)?;
            }
        }
        Ok(())
    }

    /// A host reports its dead members. Each must have been silent for long enough, and the set must have changed.
    pub(super) fn check_reported_dead(&mut self, id: NodeId, members: BTreeSet<NodeId>) -> Checked {
        let process = self.process(id).expect("it runs");
        for dead in &members {
            process.observer.check_dead(process.clock, *dead)?;
        }
        let is_new = process.observer.dead != members;
        if !members.is_empty() {
            self.checker.seen.push(Situation::MemberDeclaredDead);
        }
        Property::AlertsMatch.require(is_new, || format!("{id} repeats that {members:?} are dead"))?;
        self.process_mut(id).expect("it runs").observer.dead = members;
        Ok(())
    }

    /// A leader removes the member `dead` by itself, and promotes `spare` in its place if there is one.
    fn check_repair(&mut self, leader: NodeId, dead: NodeId, spare: Option<NodeId>) -> Checked {
        let process = self.process(leader).expect("it runs");
        let now = process.clock;
        let observer = &process.observer;
        let committed = observer.check_dead(now, dead)?;
        Property::AlertsMatch.require(observer.dead.contains(&dead), || {
            format!("{leader} removes {dead}, and has not reported it as dead")
        })?;

        // In a sharded cluster the replicas must move first, and to the spare that is promoted.
        Property::ReplicasMovedFirst
            .require(!self.settings.is_sharded || observer.released.contains(&dead), || {
                format!("{leader} removes {dead}, which still holds replicas")
            })?;
        let is_announced = spare.is_none_or(|spare| observer.successors.contains(&spare));
        Property::ReplicasMovedFirst.require(!self.settings.is_sharded || is_announced, || {
            format!("{leader} promotes {spare:?}, but the replicas go to {:?}", observer.successors)
        })?;
        if self.process(dead).is_some() {
            self.checker.seen.push(Situation::RunningMemberRemoved);
        }

        // A spare that lags would count towards the quorum before it can help to commit.
        let Some(spare) = spare else { return Ok(()) };
        let last =
            self.servers.get(&spare).map(|server| LogPosition::by(server.directory.disk.synced()).last);
        Property::SpareCaughtUp
            .require(self.settings.is_spare(spare) && last.is_none_or(|last| last >= committed), || {
                format!("{leader} promotes {spare}, which is not a spare that has entry {committed}")
            })?;
        self.process_mut(leader).expect("it runs").observer.check_pace(now)
    }
}
