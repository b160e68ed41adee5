//! What the leader of the meta group owes: it removes empty groups, and finds members for the replicas that lack one.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::Config;
use super::observation::Observation;
use super::work::{Job, Task, Work};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::shard::map::{Change, GroupId, Map, Placement, vacancy, vacated_by};
use crate::core::shard::rules::Rules;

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
    /// Lets time pass, and keeps one timer for each vacancy of the map.
    pub(super) fn advance(&mut self, elapsed: Duration, config: &Config, map: &Map) {
        let places =
            map.groups.iter().flat_map(|(group, it)| it.replicas.iter().map(|place| (*group, *place)));
        let vacancies = places.filter_map(|(group, place)| Some((group, vacated_by(place)?)));

        // A member cannot be removed while it still hands a replica to a successor,
        // so its timers start only after that.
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

    /// Whether the member has left a vacancy, and is still expected to be removed.
    fn is_departing(&self, member: NodeId) -> bool {
        self.departures.iter().any(|((_, vacated), left)| *vacated == member && !left.is_zero())
    }

    /// The members that may get a replica.
    fn targets(&self, map: &Map, seen: &Observation) -> Vec<NodeId> {
        let targets = seen.members.iter().filter(|member| {
            let id = member.id;
            // A replica would not start on a member that is down, and would soon have to leave one that is going.
            if !seen.alive.contains(&id) || seen.dead.contains(&id) || self.is_departing(id) {
                return false;
            }
            // A learner stays out of the data groups, unless it is about to vote or an operator has given it replicas.
            member.is_voter || seen.successors.contains(&id) || map.groups_at(id).next().is_some()
        });
        targets.map(|member| member.id).collect()
    }

    /// The first place in a group that lacks a member.
    fn open_place(&self, placement: &Placement, seen: &Observation) -> Option<NodeId> {
        placement.replicas.iter().copied().find(|place| match vacated_by(*place) {
            // A removal waits until its member has left the group. It should not have to wait for a copy too.
            Some(member) => !(placement.leaving.contains(&member) && self.is_departing(member)),
            // The member is about to be removed as dead, or is gone already.
            None => seen.dead.contains(place) || !seen.is_member(*place),
        })
    }

    /// Whether a replica could move, if a survey shows a quorum in its group and space on a member.
    fn needs_survey(&self, map: &Map, seen: &Observation) -> bool {
        // A survey asks every member, so one that has found nothing is not repeated at once.
        if !self.rest.is_zero() {
            return false;
        }
        let mut open = map.groups.iter().filter(|(_, it)| self.open_place(it, seen).is_some());
        open.any(|(group, _)| map.successor(*group, self.targets(map, seen).into_iter()).is_some())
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

        // Each choice sees the loads after the earlier ones.
        let mut planned = map.clone();
        let mut changes = Vec::new();
        for (&group, placement) in &map.groups {
            let Some(from) = self.open_place(placement, seen) else { continue };
            // A group without a leader cannot admit a new replica, and may need this very member for a quorum.
            if !R::may_displace(survey.groups.contains_key(&group)) {
                continue;
            }
            let Some(to) = survey.successor::<R>(&planned, group, &targets) else { continue };
            let change = Change::MoveReplica { group, from, to };
            planned = planned.assuming(&change);
            changes.push(change);
        }

        // No replica can move at present, so the next survey waits.
        if changes.is_empty() {
            self.rest = config.abandoned_after;
            return None;
        }
        Some(Work::Run(Task::Change(changes)))
    }
}

/// Adds the work that the leader of the meta group owes.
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
        // A retiring group is empty once all moves have ended.
        (None, Some((&group, _))) => due.push((Job::Retire, Work::Run(Task::Retire(group)))),
        _ => {}
    }
    if relocator.needs_survey(map, seen) {
        due.push((Job::Relocate, Work::Survey));
    }
}

/// The work that tells the meta group's host which members hold no replica, if it does not know already. The host
/// removes a dead member only when it holds none, and prefers a spare that holds some.
pub(super) fn release<R>(map: &Map, seen: &Observation) -> Option<(Job, Work<R>)> {
    // The host needs the list only while a member is dead.
    let mut released = BTreeSet::new();
    if !seen.dead.is_empty() {
        let members = seen.members.iter().map(|member| member.id);
        released.extend(members.filter(|id| map.groups_at(*id).next().is_none()));
    }
    (released != seen.released).then_some((Job::Release, Work::Release(released)))
}
