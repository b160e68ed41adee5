//! Decides changes of the map from a survey of the members. A change that could not end is refused.
//!
//! A change may fill a replica up to its [capacity]. Beyond that, a replica may still get a quota as large as the
//! smallest in its group. Otherwise a member of a full cluster could not be replaced.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. The *founders* of a group are its
//! initial voters.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::balance;
use super::map::{Cause, Change, GroupId, Leader, Map, Move, Placement, vacancy};
use super::message::capacity;
use super::rules::Rules;
use crate::core::machine::Level;
use crate::core::raft::NodeId;

/// What the members that answer say of themselves.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// The quota of each member, for all its replicas together.
    pub(crate) quotas: BTreeMap<NodeId, u64>,
    /// The groups that have a leader.
    pub(crate) groups: BTreeMap<GroupId, GroupSurvey>,
}

/// What the leader of a group says. All ids are those of the meta group.
#[derive(Debug)]
pub(crate) struct GroupSurvey {
    pub(crate) leader: NodeId,
    pub(crate) voters: Vec<NodeId>,
    pub(crate) size_bytes: u64,
}

/// The bytes that a move is taken to add to its target, and to free at its source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MoveSize {
    pub(crate) added: u64,
    pub(crate) freed: u64,
}

/// Why an operator's request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// A group without a leader may need this founder, which has not started its replica.
    NeedsFounder(GroupId, NodeId),
    /// A group has no quorum, or would have none without this member.
    NeedsVoter(GroupId, NodeId),
    NoRoom {
        group: GroupId,
        member: NodeId,
        size_bytes: u64,
        capacity_bytes: u64,
    },
    /// A move of slots cannot be cancelled below level 3.
    LevelTooLow,
    /// Only the leader of a group knows whether the move of a replica has committed.
    NoLeader(GroupId),
}

/// The number of replicas of each member.
type Loads = BTreeMap<NodeId, usize>;

impl Survey {
    /// The size of a group, or 0 if no leader has reported it.
    pub(crate) fn size_bytes(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| group.size_bytes)
    }

    /// The quota of each replica on a member that holds so many. It is unlimited if the member does not answer.
    fn share(&self, member: NodeId, replicas: usize) -> u64 {
        self.quotas.get(&member).unwrap_or(&u64::MAX) / replicas as u64
    }

    /// The smallest quota of a group's replicas.
    fn least_share(&self, placement: &Placement, loads: &Loads) -> u64 {
        let shares = placement.replicas.iter().map(|member| self.share(*member, loads[member]));
        shares.min().unwrap_or(u64::MAX)
    }

    /// The least loaded of `targets` that has space for a replica of a group, beside those that it holds.
    pub(crate) fn successor<R: Rules>(
        &self,
        map: &Map,
        group: GroupId,
        targets: &[NodeId],
    ) -> Option<NodeId> {
        let loads = balance::loads(&map.groups);
        let has_room = |member: &NodeId| {
            // A member divides its quota equally, so one more replica lowers the share of all that it holds.
            let share = self.share(*member, loads.get(member).unwrap_or(&0) + 1);
            // A group beyond that capacity loses nothing, as long as another of its replicas has no larger share.
            let fits = |id: GroupId, placement: &Placement| {
                self.size_bytes(id) <= capacity(share) || share >= self.least_share(placement, &loads)
            };
            let mut held = map.groups.iter().filter(|(id, it)| **id == group || it.replicas.contains(member));
            R::takes_replica(held.all(|(id, placement)| fits(*id, placement)))
        };
        // A replica would not start on a member that does not answer.
        let running = targets.iter().copied().filter(|member| self.quotas.contains_key(member));
        map.successor(group, running.filter(has_room))
    }

    /// Checks the change that leads from one map to the next. `size` is asked for each new move of slots.
    pub(crate) fn check<R: Rules>(
        &self,
        maps: [&Map; 2],
        size: impl Fn(&Move) -> MoveSize,
    ) -> Result<(), Objection> {
        let [before, after] = maps;
        let moves: Vec<_> = after.moves.iter().skip(before.moves.len()).map(|it| (it, size(it))).collect();
        let old_loads = balance::loads(&before.groups);
        let loads = balance::loads(&after.groups);

        for (&group, placement) in &after.groups {
            // A founder loses its right to bootstrap with its place. A group without a leader may need it for a quorum.
            let old = before.groups.get(&group);
            if let Some(old) = old
                && let Some(&founder) =
                    old.unstarted.iter().find(|founder| !placement.unstarted.contains(founder))
                && !R::may_displace(self.groups.contains_key(&group))
            {
                return Err(Objection::NeedsFounder(group, founder));
            }

            let added: u64 = moves.iter().filter(|(it, _)| it.to == group).map(|(_, size)| size.added).sum();
            let freed: u64 =
                moves.iter().filter(|(it, _)| it.from == group).map(|(_, size)| size.freed).sum();
            let size_bytes = (self.size_bytes(group) + added).saturating_sub(freed);
            let old_least_share = old.map(|old| self.least_share(old, &old_loads));
            for &member in &placement.replicas {
                let share = self.share(member, loads[&member]);
                let capacity_bytes = capacity(share);
                // A group that is too full already objects only if the change grows it or lowers its smallest quota.
                // Otherwise a member of a full cluster could not be replaced.
                let is_worse = added > 0 || old_least_share.is_some_and(|least| share < least);
                if size_bytes > capacity_bytes && is_worse {
                    return Err(Objection::NoRoom { group, member, size_bytes, capacity_bytes });
                }
            }
        }
        Ok(())
    }

    /// The changes that take a member out of all its groups, so that it can be removed.
    ///
    /// A running member hands each replica to one of `targets` that has space. Otherwise its place becomes a vacancy,
    /// which the control plane fills when it finds a member.
    pub(crate) fn removal<R: Rules>(
        &self,
        map: &Map,
        member: NodeId,
        targets: &[NodeId],
    ) -> Result<Vec<Change>, Objection> {
        // Each choice sees the loads after the earlier ones.
        let mut planned = map.clone();
        let mut changes = Vec::new();
        for (&group, placement) in map.groups.iter().filter(|(_, it)| it.replicas.contains(&member)) {
            let successor = self.successor::<R>(&planned, group, targets);
            let to = self
                .replacement(group, placement, member, successor)
                .ok_or(Objection::NeedsVoter(group, member))?;
            let change = Change::MoveReplica { group, from: member, to };
            planned = planned.assuming(&change);
            changes.push(change);
        }
        Ok(changes)
    }

    /// What takes the place of `member` in a group: a member or a vacancy. Returns `None` if the group cannot do
    /// without it. `successor` is a member with space for the group.
    fn replacement(
        &self,
        group: GroupId,
        placement: &Placement,
        member: NodeId,
        successor: Option<NodeId>,
    ) -> Option<NodeId> {
        let is_running = |id: &NodeId| self.quotas.contains_key(id);
        // A group without a leader cannot change its members.
        let voters = &self.groups.get(&group)?.voters;

        // The member does not vote yet, and the one that it was to replace still does. Undoing that move needs no copy.
        let predecessor = placement.leaving.iter().copied().find(|id| voters.contains(id) && is_running(id));
        if predecessor.is_some() && !voters.contains(&member) {
            return predecessor;
        }
        // A running member keeps voting until its successor has caught up.
        if successor.is_some() && is_running(&member) {
            return successor;
        }
        // Otherwise the group goes on with one replica fewer, if a majority of the others runs.
        let others = || placement.holders().filter(|id| *id != member && placement.replicas.contains(id));
        if 2 * others().filter(is_running).count() > others().count() {
            return Some(vacancy(member));
        }
        // The last resort is a running voter that was about to leave.
        predecessor
    }

    /// The changes that undo what has not committed, and why something else cannot be undone now. A move of a replica
    /// has committed when the new replica votes.
    pub(crate) fn cancellation(&self, map: &Map) -> (Vec<Change>, Option<Objection>) {
        let mut changes = Vec::new();
        let mut objection = None;

        // Once the map routes the slots of the last move to its target, no move is left to undo.
        match map.moves.last().filter(|last| !map.groups[&last.to].slots.intersects(&last.slots)) {
            Some(_) if map.level < Level::QUEUES => objection = Some(Objection::LevelTooLow),
            Some(last) => changes.push(Change::Cancel { epoch: last.epoch, cause: Cause::Operator }),
            None => {}
        }

        for (&group, placement) in map.groups.iter().filter(|(_, it)| !it.leaving.is_empty()) {
            // Only the group's leader knows who votes.
            let Some(GroupSurvey { voters, .. }) = self.groups.get(&group) else {
                objection.get_or_insert(Objection::NoLeader(group));
                continue;
            };
            // Each new replica that does not vote yet gives its place back to a leaving one that still does.
            let new = placement.replicas.iter().filter(|member| !voters.contains(member));
            let old = placement.leaving.iter().filter(|member| voters.contains(member));
            changes.extend(new.zip(old).map(|(&from, &to)| Change::MoveReplica { group, from, to }));
        }
        (changes, objection)
    }

    /// The change that spreads the leaders over the replicas of a rebalanced map, if one is needed.
    pub(crate) fn leaders(&self, map: &Map) -> Option<Change> {
        let current = |group: GroupId| self.groups.get(&group).map(|group| group.leader);
        let leaders = balance::leaders(&map.groups, current).into_iter();
        let others = leaders.filter(|(group, member)| current(*group) != Some(*member));
        let others: Vec<Leader> = others.map(|(group, member)| Leader { group, member }).collect();
        // A member of level 2 could not decode this change.
        (map.level >= Level::QUEUES && !others.is_empty()).then_some(Change::Lead(others))
    }
}
