//! What the leader of the meta group owes: it removes empty groups, and finds members for the replicas that lack one.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::Config;
use super::observation::Observation;
use super::work::{Job, Task, Work};
use crate::machine::Level;
use crate::raft::NodeId;
use crate::shard::map::{Change, GroupId, Map, vacated_by};

/// How long the removal of a member may take after it has left a group, in units of [`Config::abandoned_after`].
const REMOVAL_WAITS: u32 = 5;

/// For each vacancy, the time for which its member is still expected to be removed. After that, it may return.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Vacancies(BTreeMap<(GroupId, NodeId), Duration>);

impl Vacancies {
    pub(super) fn advance(&mut self, elapsed: Duration, config: &Config, map: &Map) {
        let places =
            map.groups.iter().flat_map(|(group, it)| it.replicas.iter().map(|place| (*group, *place)));
        let vacancies = places.filter_map(|(group, place)| Some((group, vacated_by(place)?)));
        let whole = REMOVAL_WAITS * config.abandoned_after;
        let left = |vacancy| self.0.get(&vacancy).map_or(whole, |left| left.saturating_sub(elapsed));
        self.0 = vacancies.map(|vacancy| (vacancy, left(vacancy))).collect();
    }

    fn is_departing(&self, member: NodeId) -> bool {
        self.0.iter().any(|((_, vacated), left)| *vacated == member && !left.is_zero())
    }
}

pub(super) fn add_due<R>(
    vacancies: &Vacancies,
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

    // A learner stays out of the data groups, unless it is about to vote or an operator has given it replicas.
    let targets = seen.members.iter().filter(|member| {
        let (id, is_used) = (member.id, || map.groups_at(member.id).next().is_some());
        let is_staying = seen.alive.contains(&id) && !seen.dead.contains(&id) && !vacancies.is_departing(id);
        is_staying && (member.is_voter || seen.successors.contains(&id) || is_used())
    });
    let mut planned = Cow::Borrowed(map);
    for (&group, placement) in &map.groups {
        // A removal waits until its member has left the group. It should not have to wait for a copy too.
        let lacks_member = |place: &NodeId| match vacated_by(*place) {
            Some(member) => !(placement.leaving.contains(&member) && vacancies.is_departing(member)),
            None => seen.dead.contains(place) || !seen.is_member(*place),
        };
        if let Some(from) = placement.replicas.iter().copied().find(lacks_member)
            && let Some(to) = planned.successor(group, targets.clone().map(|member| member.id))
        {
            let change = Change::MoveReplica { group, from, to };
            planned = Cow::Owned(planned.assuming(&change));
            due.push((Job::Relocate(group), Work::Run(Task::Relocate(group, change))));
        }
    }
}

/// The meta group's host removes a dead member only when it holds no replica, and prefers a spare that holds some.
pub(super) fn release<R>(map: &Map, seen: &Observation) -> Option<(Job, Work<R>)> {
    let members = seen.members.iter().map(|member| member.id).filter(|_| !seen.dead.is_empty());
    let released: BTreeSet<NodeId> = members.filter(|id| map.groups_at(*id).next().is_none()).collect();
    (released != seen.released).then_some((Job::Release, Work::Release(released)))
}
