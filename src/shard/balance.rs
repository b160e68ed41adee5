//! Chooses where slots, replicas and leaders should be. It counts them, and knows nothing of their size or their load.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::map::{GroupId, Placement, REPLICAS, vacated_by};
use super::slots::{SLOTS, Slots};
use crate::raft::NodeId;

type Groups = BTreeMap<GroupId, Placement>;

/// The number of replicas that each member should hold. Members without any are left out.
pub(super) fn loads(groups: &Groups) -> BTreeMap<NodeId, usize> {
    let mut loads = BTreeMap::new();
    for member in groups.values().flat_map(|placement| &placement.replicas) {
        *loads.entry(*member).or_default() += 1;
    }
    loads
}

/// The members for a new group.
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
    let mut staying: Vec<_> = groups.iter().filter(|(_, placement)| !placement.is_retiring).collect();
    // The largest groups keep the remainder, so that a balanced map stays as it is.
    staying.sort_by_key(|(_, placement)| core::cmp::Reverse(placement.slots.len()));
    let total = usize::from(SLOTS);
    let count = staying.len();
    let shares = staying.iter().enumerate();
    let shares: BTreeMap<GroupId, usize> =
        shares.map(|(at, (group, _))| (**group, total / count + usize::from(at < total % count))).collect();
    let mut lacking: Vec<(GroupId, usize)> = shares
        .iter()
        .map(|(group, share)| (*group, share.saturating_sub(groups[group].slots.len())))
        .collect();
    let mut moves = Vec::new();
    for (from, source) in groups {
        let share = shares.get(from).copied().unwrap_or(0);
        let mut surplus = source.slots.last(source.slots.len().saturating_sub(share));
        for (to, lack) in &mut lacking {
            let moved = surplus.last(*lack);
            *lack -= moved.len();
            surplus = surplus.without(&moved);
            moves.extend((!moved.is_empty()).then_some((moved, *from, *to)));
        }
    }
    moves
}

/// The replicas of each group, all on `members` and equally many on each, give or take one.
pub(super) fn replicas(groups: &Groups, members: &[NodeId]) -> BTreeMap<GroupId, Vec<NodeId>> {
    let mut groups = groups.clone();
    groups.values_mut().for_each(|placement| placement.replicas.retain(|member| members.contains(member)));
    let known = loads(&groups);
    let mut loads: BTreeMap<NodeId, usize> =
        members.iter().map(|member| (*member, known.get(member).copied().unwrap_or(0))).collect();
    let mut placed: BTreeMap<GroupId, Vec<NodeId>> =
        groups.into_iter().map(|(group, placement)| (group, placement.replicas)).collect();
    for replicas in placed.values_mut() {
        while replicas.len() < REPLICAS {
            let free = loads.iter_mut().filter(|(member, _)| !replicas.contains(member));
            let Some((member, load)) = free.min_by_key(|(_, load)| **load) else { break };
            replicas.push(*member);
            *load += 1;
        }
    }
    let by_load = |(member, load): (&NodeId, &usize)| (*load, *member);
    while let Some((most, from)) = loads.iter().map(by_load).max()
        && let Some((least, to)) = loads.iter().map(by_load).min()
        && most > least + 1
    {
        let movable =
            placed.values_mut().find(|replicas| replicas.contains(&from) && !replicas.contains(&to));
        let replicas = movable.expect("the member with more groups has one that the other lacks");
        replicas.iter_mut().filter(|member| **member == from).for_each(|member| *member = to);
        loads.extend([(from, most - 1), (to, least + 1)]);
    }
    placed
}

/// A leader for each group among its replicas, as evenly as they allow. A `current` leader stays if that is as even.
pub(super) fn leaders(
    groups: &Groups,
    current: impl Fn(GroupId) -> Option<NodeId>,
) -> BTreeMap<GroupId, NodeId> {
    let first = |(group, Placement { replicas, .. }): (&GroupId, &Placement)| {
        (*group, current(*group).filter(|member| replicas.contains(member)).unwrap_or(replicas[0]))
    };
    let mut leaders: BTreeMap<GroupId, NodeId> = groups.iter().map(first).collect();
    let members: Vec<NodeId> = loads(groups).into_keys().collect();
    while let Some(transfers) = members.iter().find_map(|from| relief(groups, &leaders, *from)) {
        leaders.extend(transfers);
    }
    leaders
}

/// The shortest chain of transfers from a member to one that leads at least two groups fewer.
fn relief(
    groups: &Groups,
    leaders: &BTreeMap<GroupId, NodeId>,
    from: NodeId,
) -> Option<Vec<(GroupId, NodeId)>> {
    let led_by = |member: NodeId| {
        leaders.iter().filter(move |(_, leader)| **leader == member).map(|(group, _)| *group)
    };
    let mut chains = VecDeque::from([(from, Vec::new())]);
    let mut seen = BTreeSet::from([from]);
    let most = led_by(from).count().checked_sub(2)?;
    while let Some((member, chain)) = chains.pop_front() {
        if led_by(member).count() <= most {
            return Some(chain);
        }
        for group in led_by(member) {
            let next =
                groups[&group].replicas.iter().filter(|to| vacated_by(**to).is_none() && seen.insert(**to));
            chains.extend(next.map(|to| (*to, [&chain[..], &[(group, *to)]].concat())));
        }
    }
    None
}
