//! What the leader of the meta group owes: it removes empty groups, and finds members for the replicas that lack one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::Config;
use super::observation::Observation;
use super::work::{Job, Task, Work};
use crate::machine::Level;
use crate::raft::NodeId;
use crate::shard::map::{Change, GroupId, Map, Placement, vacancy, vacated_by};
use crate::shard::rules::Rules;

/// How long the removal of a member may take after its last copy, in units of [`Config::abandoned_after`].
const REMOVAL_WAITS: u32 = 5;

/// Finds members for vacancies, and for the replicas of members that are dead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Relocator {
    /// For each vacancy, the time for which its member is still expected to be removed. After that, it may return.
    departures: BTreeMap<(GroupId, NodeId), Duration>,
    /// The time until the next survey, after one has found no replica that can move.
    rest: Duration,
}

impl Relocator {
    pub(super) fn advance(&mut self, elapsed: Duration, config: &Config, map: &Map) {
        let places =
            map.groups.iter().flat_map(|(group, it)| it.replicas.iter().map(|place| (*group, *place)));
        let vacancies = places.filter_map(|(group, place)| Some((group, vacated_by(place)?)));
        let hands_over = |member: NodeId| {
            map.groups
                .values()
                .any(|it| it.leaving.contains(&member) && !it.replicas.contains(&vacancy(member)))
        };
        let left = |(group, member)| match self.departures.get(&(group, member)) {
            Some(left) if !hands_over(member) => left.saturating_sub(elapsed),
            _ => REMOVAL_WAITS * config.abandoned_after,
        };
        self.departures = vacancies.map(|vacancy| (vacancy, left(vacancy))).collect();
        self.rest = self.rest.saturating_sub(elapsed);
    }

    fn is_departing(&self, member: NodeId) -> bool {
        self.departures.iter().any(|((_, vacated), left)| *vacated == member && !left.is_zero())
    }

    /// A learner stays out of the data groups, unless it is about to vote or an operator has given it replicas.
    fn targets(&self, map: &Map, seen: &Observation) -> Vec<NodeId> {
        let targets = seen.members.iter().filter(|member| {
            let id = member.id;
            let is_used = || map.groups_at(member.id).next().is_some();
            let is_staying = seen.alive.contains(&id) && !seen.dead.contains(&id) && !self.is_departing(id);
            is_staying && (member.is_voter || seen.successors.contains(&id) || is_used())
        });
        targets.map(|member| member.id).collect()
    }

    /// The first place in a group that lacks a member.
    fn open_place(&self, placement: &Placement, seen: &Observation) -> Option<NodeId> {
        // A removal waits until its member has left the group. It should not have to wait for a copy too.
        placement.replicas.iter().copied().find(|place| match vacated_by(*place) {
            Some(member) => !(placement.leaving.contains(&member) && self.is_departing(member)),
            None => seen.dead.contains(place) || !seen.is_member(*place),
        })
    }

    /// Whether a replica could move, if a survey shows a quorum in its group and space on a member.
    fn needs_survey(&self, map: &Map, seen: &Observation) -> bool {
        let mut open = map.groups.iter().filter(|(_, it)| self.open_place(it, seen).is_some());
        self.rest.is_zero()
            && open.any(|(group, _)| map.successor(*group, self.targets(map, seen).into_iter()).is_some())
    }

    /// The moves that the survey in `seen` allows.
    pub(super) fn relocate<R: Rules>(
        &mut self,
        config: &Config,
        map: &Map,
        seen: &Observation,
    ) -> Option<Work<R>> {
        let survey = seen.survey.as_ref()?;
        let targets = self.targets(map, seen);
        let mut planned = map.clone();
        let mut changes = Vec::new();
        for (&group, placement) in &map.groups {
            if let Some(from) = self.open_place(placement, seen)
                && R::may_displace(survey.groups.contains_key(&group))
                && let Some(to) = survey.successor::<R>(&planned, group, &targets)
            {
                let change = Change::MoveReplica { group, from, to };
                planned = planned.assuming(&change);
                changes.push(change);
            }
        }
        if changes.is_empty() {
            self.rest = config.abandoned_after;
            return None;
        }
        Some(Work::Run(Task::Change(changes)))
    }
}

pub(super) fn add_due<R>(
    relocator: &Relocator,
    map: &Map,
    seen: &Observation,
    due: &mut Vec<(Job, Work<R>)>,
) {
    let retiring = map.groups.iter().find(|(_, placement)| placement.is_retiring);
    match (map.moves.first(), retiring) {
        // The leader of the source may run a release that leaves moves to the meta group.
        (Some(intent), _) if map.level < Level::QUEUES => due.push(Work::begin_move(intent, map)),
        (None, Some((&group, _))) => due.push((Job::Retire, Work::Run(Task::Retire(group)))),
        _ => {}
    }
    if relocator.needs_survey(map, seen) {
        due.push((Job::Relocate, Work::Survey));
    }
}

/// The meta group's host removes a dead member only when it holds no replica, and prefers a spare that holds some.
pub(super) fn release<R>(map: &Map, seen: &Observation) -> Option<(Job, Work<R>)> {
    let members = seen.members.iter().map(|member| member.id).filter(|_| !seen.dead.is_empty());
    let released: BTreeSet<NodeId> = members.filter(|id| map.groups_at(*id).next().is_none()).collect();
    (released != seen.released).then_some((Job::Release, Work::Release(released)))
}
