//! Chooses where slots, replicas and leaders should be. It counts them, and knows nothing of their size or their load.
//!
//! A *slot* is a hash bucket of keys, and belongs to one data group.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::map::{GroupId, Placement, REPLICAS, vacated_by};
use super::slots::{SLOTS, Slots};
use crate::core::raft::NodeId;

type Groups = BTreeMap<GroupId, Placement>;

/// The number of replicas that each member should hold. Members without any are left out.
pub(super) fn loads(groups: &Groups) -> BTreeMap<NodeId, usize> {
    let mut loads = BTreeMap::new();
    for member in groups.values().flat_map(|placement| &placement.replicas) {
        *loads.entry(*member).or_default() += 1;
    }
    loads
}

/// The members for a new group: those with the fewest replicas.
/// Ids break ties, so the order of `members` does not matter.
pub(super) fn least_loaded(groups: &Groups, members: &[NodeId]) -> Vec<NodeId> {
    let loads = loads(groups);
    let mut chosen = members.to_vec();
    chosen.sort_by_key(|member| (loads.get(member), *member));
    chosen.dedup();
    chosen.truncate(REPLICAS);
    chosen
}

/// The moves after which the groups that stay have equally many slots, give or take one.
pub(super) fn slots(groups: &Groups) -> Vec<(Slots, GroupId, GroupId)> {
    let shares = shares(groups);
    let mut lacking: Vec<(GroupId, usize)> = shares
        .iter()
        .map(|(group, share)| (*group, share.saturating_sub(groups[group].slots.len())))
        .collect();

    // Only a surplus moves, and only to a group below its share. So no more slots move than must.
    let mut moves = Vec::new();
    for (from, source) in groups {
        // A retiring group has no share, and gives up all its slots.
        let share = shares.get(from).copied().unwrap_or(0);
        let mut surplus = source.slots.last(source.slots.len().saturating_sub(share));
        for (to, lack) in &mut lacking {
            let moved = surplus.last(*lack);
            *lack -= moved.len();
            surplus = surplus.without(&moved);
            if !moved.is_empty() {
                debug_assert_ne!(from, to, "a group with a surplus lacks no slots");
                moves.push((moved, *from, *to));
            }
        }
    }
    moves
}

/// How many slots each group that stays should have.
fn shares(groups: &Groups) -> BTreeMap<GroupId, usize> {
    let mut staying: Vec<_> = groups.iter().filter(|(_, placement)| !placement.is_retiring).collect();
    // The largest groups keep the remainder, so that a balanced map stays as it is.
    staying.sort_by_key(|(_, placement)| core::cmp::Reverse(placement.slots.len()));
    let total = usize::from(SLOTS);
    let count = staying.len();
    let share = |rank: usize| total / count + usize::from(rank < total % count);
    staying.iter().enumerate().map(|(rank, (group, _))| (**group, share(rank))).collect()
}

/// The replicas of each group, all on `members` and equally many on each, give or take one.
pub(super) fn replicas(groups: &Groups, members: &[NodeId]) -> BTreeMap<GroupId, Vec<NodeId>> {
    // Moving a replica costs a copy of its group, so those that are on `members` already are the starting point.
    let mut groups = groups.clone();
    for placement in groups.values_mut() {
        placement.replicas.retain(|member| members.contains(member));
    }
    let known = loads(&groups);
    let mut loads: BTreeMap<NodeId, usize> =
        members.iter().map(|member| (*member, known.get(member).copied().unwrap_or(0))).collect();
    let mut placed: BTreeMap<GroupId, Vec<NodeId>> =
        groups.into_iter().map(|(group, placement)| (group, placement.replicas)).collect();

    // Each open place goes to the least loaded member that lacks the group.
    for replicas in placed.values_mut() {
        while replicas.len() < REPLICAS {
            let free = loads.iter_mut().filter(|(member, _)| !replicas.contains(member));
            let Some((member, load)) = free.min_by_key(|(_, load)| **load) else { break };
            replicas.push(*member);
            *load += 1;
        }
    }

    // Replicas then move from the most to the least loaded member. A difference of one cannot be improved.
    let by_load = |(member, load): (&NodeId, &usize)| (*load, *member);
    while let Some((most, from)) = loads.iter().map(by_load).max()
        && let Some((least, to)) = loads.iter().map(by_load).min()
        && most > least + 1
    {
        let movable =
            placed.values_mut().find(|replicas| replicas.contains(&from) && !replicas.contains(&to));
        let replicas = movable.expect("the member with more groups has one that the other lacks");
        for member in replicas.iter_mut().filter(|member| **member == from) {
            *member = to;
        }
        loads.extend([(from, most - 1), (to, least + 1)]);
    }
    placed
}

/// A leader for each group among its replicas, as evenly as they allow. A `current` leader stays if that is as even.
pub(super) fn leaders(
    groups: &Groups,
    current: impl Fn(GroupId) -> Option<NodeId>,
) -> BTreeMap<GroupId, NodeId> {
    // A transfer interrupts its group, so the search starts from the current leaders.
    let mut leaders = BTreeMap::new();
    for (&group, Placement { replicas, .. }) in groups {
        let staying = current(group).filter(|member| replicas.contains(member));
        leaders.insert(group, staying.unwrap_or(replicas[0]));
    }

    // Each chain makes the spread more even, so this ends.
    let members: Vec<NodeId> = loads(groups).into_keys().collect();
    while let Some(transfers) = members.iter().find_map(|from| relief(groups, &leaders, *from)) {
        leaders.extend(transfers);
    }
    leaders
}

/// The shortest chain of transfers from a member to one that leads at least two groups fewer.
///
/// A group can be led only by one of its replicas, so a direct transfer may not exist. Each member within a chain takes
/// one group and passes on another, which leaves its load as it is.
fn relief(
    groups: &Groups,
    leaders: &BTreeMap<GroupId, NodeId>,
    from: NodeId,
) -> Option<Vec<(GroupId, NodeId)>> {
    let led_by = |member: NodeId| {
        leaders.iter().filter(move |(_, leader)| **leader == member).map(|(group, _)| *group)
    };
    // With a difference of one, the two members would only swap their loads.
    let most = led_by(from).count().checked_sub(2)?;

    // The search is breadth-first.
    let mut chains = VecDeque::from([(from, Vec::new())]);
    let mut seen = BTreeSet::from([from]);
    while let Some((member, chain)) = chains.pop_front() {
        if led_by(member).count() <= most {
            return Some(chain);
        }
        for group in led_by(member) {
            // A vacancy cannot lead.
            for &to in groups[&group].replicas.iter().filter(|place| vacated_by(**place).is_none()) {
                if seen.insert(to) {
                    chains.push_back((to, [&chain[..], &[(group, to)]].concat()));
                }
            }
        }
    }
    None
}
