//! The model of the map: every short sequence of changes in the meta group, valid or not.
//!
//! A reference predicts each refusal and the whole next map, except for the choices of the balancer. Those must have
//! the properties that it promises.

use std::collections::{BTreeMap, BTreeSet};

use dkv::raft::NodeId;
use dkv::shard::{
    Cause, Change, ChangeError, Command, GROUPS_MAX, GroupId, Map, Move, Placement, Reply, SLOTS, Slots,
    read_map,
};
use dkv::sim::isolation::Anomaly;
use dkv::sim::variants::assert_all;
use dkv::state_machine::{Proposal, StateMachine};
use stateright::{Model, Property};

use super::slots::{check_keys, check_sets};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{IN_MEMORY, Violation, checked, ensure, invariants, script};

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) groups: u16,
    pub(super) members: u64,
    /// Whether the changes are those of replicas, or those of slots.
    pub(super) changes_replicas: bool,
    /// How many changes follow the first map. One without an effect does not count.
    pub(super) length: u8,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    machine: StateMachine,
    /// The highest epoch of a move in any map so far.
    highest_epoch: u64,
    /// The highest id of a group in any map so far.
    highest_group: u16,
    steps_left: u8,
    violation: Option<Violation>,
}

fn members(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

/// The changes of slots to try on this map. Some are invalid or name another epoch, and must have no effect.
fn changes_of_slots(map: &Map) -> Vec<Change> {
    let next = map.next_group();
    let epoch = map.moves.first().map_or(1, |it| it.epoch);
    let add = |group, count| Change::AddGroup { group, members: members(1..=count) };
    let mut changes = vec![
        add(next, 4),
        add(next, 0),
        add(GroupId(next.0 - 1), 4),
        Change::Rebalance { members: members(1..=3) },
    ];
    changes.push(Change::Found { groups: 7, members: members([9]) });
    changes.extend(
        [1, 2, 3].map(GroupId).into_iter().flat_map(|it| [Change::RemoveGroup(it), Change::Retire(it)]),
    );
    changes.extend([1, 3].map(|to| Change::MoveSlots { slots: Slots::range(1000..3000), to: GroupId(to) }));
    changes.extend([epoch - 1, epoch, epoch + 1].map(Change::Switch));
    changes.extend([epoch - 1, epoch + 1].map(Change::EndMove));
    // A mover ends its move only after the switch.
    let is_switched = map.moves.first().is_none_or(|it| !map.groups[&it.from].slots.intersects(&it.slots));
    if is_switched {
        changes.push(Change::EndMove(epoch));
    }
    changes
}

/// The changes of replicas to try on this map, both valid and invalid ones.
fn changes_of_replicas(map: &Map) -> Vec<Change> {
    let group = GroupId(1);
    let mut changes = Vec::from([(1, 4), (4, 1), (2, 5), (2, 3)].map(|(from, to)| Change::MoveReplica {
        group,
        from: NodeId(from),
        to: NodeId(to),
    }));
    changes.extend([1..=2, 1..=3, 2..=5].map(|ids| Change::Rebalance { members: members(ids) }));
    changes.extend([map.version - 1, map.version].map(|version| Change::Settle { group, version }));
    changes.extend([group, GroupId(9)].map(|group| Change::Start { group, member: NodeId(2) }));
    changes.extend([Change::Lose { group, replica: NodeId(7) }, Change::RemoveGroup(GroupId(2))]);
    changes.push(Change::AddGroup { group: map.next_group(), members: members([5, 4, 4, 2, 1]) });
    changes
}

/// How many of these groups have a replica on each of these members.
fn loads<'a>(groups: impl Iterator<Item = &'a Placement> + Clone, members: &[NodeId]) -> Vec<usize> {
    members.iter().map(|member| groups.clone().filter(|it| it.replicas.contains(member)).count()).collect()
}

/// Whether the counts differ by at most one.
fn is_even(counts: impl IntoIterator<Item = usize>) -> bool {
    let counts = BTreeSet::from_iter(counts);
    counts.first().zip(counts.last()).is_none_or(|(least, most)| most - least <= 1)
}

/// The error that the meta group must give for this change, if any. The first arm that matches wins.
fn refusal(map: &Map, change: &Change) -> Option<ChangeError> {
    let is_busy = !map.moves.is_empty() || map.groups.values().any(|it| it.is_retiring);
    let has = |group: &GroupId, member| map.groups[group].replicas.contains(member);
    Some(match change {
        Change::AddGroup { .. } | Change::RemoveGroup(_) | Change::MoveSlots { .. } if is_busy => {
            ChangeError::Busy
        }
        Change::AddGroup { group, .. } if *group != map.next_group() => ChangeError::Busy,
        Change::AddGroup { members, .. } if members.is_empty() => ChangeError::TooFewMembers,
        Change::RemoveGroup(group)
        | Change::MoveSlots { to: group, .. }
        | Change::MoveReplica { group, .. }
        | Change::Settle { group, .. }
        | Change::Start { group, .. }
        | Change::Lose { group, .. }
            if !map.groups.contains_key(group) =>
        {
            ChangeError::NoSuchGroup(*group)
        }
        Change::RemoveGroup(_) if map.groups.len() == 1 => ChangeError::LastGroup,
        Change::MoveReplica { group, from, .. } if !has(group, from) => ChangeError::NotAReplica,
        Change::MoveReplica { group, to, .. } if has(group, to) => ChangeError::AlreadyAReplica,
        Change::Rebalance { members } if map.groups.values().any(|it| it.replicas.len() > members.len()) => {
            ChangeError::TooFewMembers
        }
        _ => return None,
    })
}

/// The slots of each group after all moves. Each move must take slots that its source has.
fn final_slots(map: &Map) -> Result<BTreeMap<GroupId, Slots>, Anomaly> {
    let mut slots = BTreeMap::from_iter(map.groups.iter().map(|(id, it)| (*id, it.slots.clone())));
    for (at, it) in map.moves.iter().enumerate() {
        let owns = |group| it.slots.without(&slots[&group]).is_empty();

        // The first move may have switched already, and then its target has the slots.
        let is_valid =
            !it.slots.is_empty() && it.from != it.to && (owns(it.from) || (at == 0 && owns(it.to)));
        ensure!(
            moves_are_valid,
            is_valid && !map.groups[&it.to].is_retiring,
            "{it:?} is not valid in {map:?}"
        );
        slots
            .extend([(it.from, slots[&it.from].without(&it.slots)), (it.to, slots[&it.to].union(&it.slots))]);
    }
    Ok(slots)
}

/// Gives a group new replicas. A member keeps its replica until the group has settled, and only a founder that still
/// holds one may bootstrap.
fn place(placement: &mut Placement, replicas: &[NodeId], version: u64) {
    if placement.replicas != replicas {
        placement.leaving = [&placement.replicas[..], &placement.leaving].concat();
        placement.leaving.retain(|member| !replicas.contains(member));
        placement.unstarted.retain(|member| replicas.contains(member));
        placement.replicas = replicas.to_vec();
        placement.unsettled = Some(version);
    }
}

/// A group that `AddGroup` or `Found` has made must be on the least loaded members, with no change under way.
fn check_new_group(before: &[&Placement], new: &Placement, members: &[NodeId]) -> Result<(), Anomaly> {
    let (chosen, others): (Vec<_>, Vec<_>) =
        BTreeSet::from_iter(members).into_iter().partition(|it| new.replicas.contains(it));
    let load = |members: &[NodeId]| loads(before.iter().copied(), members);
    let has_least_loaded = chosen.len() == 3 && load(&chosen).iter().max() <= load(&others).iter().min();
    // If the group uses every member, there was no choice.
    let is_well_placed = chosen.len() == new.replicas.len() && (others.is_empty() || has_least_loaded);

    let all_are_founders = new.founders == new.replicas && new.unstarted == new.replicas;
    let is_settled = new.unsettled.is_none() && new.leaving.is_empty() && new.lost.is_empty();
    let is_fresh = all_are_founders && is_settled && !new.is_retiring;
    ensure!(map_is_balanced, is_well_placed && is_fresh, "a new group is {new:?}");
    Ok(())
}

/// Predicts the map that follows an accepted change, and compares it with `new`.
fn check_change(old: &Map, change: &Change, new: &Map) -> Result<(), Anomaly> {
    let groups = expected_groups(old, change, new)?;
    let moves = expected_moves(old, change, new)?;

    // A change without an effect keeps the version.
    let has_effect = groups != old.groups || moves != old.moves;
    let version = old.version + u64::from(has_effect);
    let is_expected = groups == new.groups && moves == new.moves && version == new.version;
    ensure!(
        map_matches,
        is_expected,
        "the map is {new:?}, not {groups:?} with {moves:?} at version {version}"
    );
    Ok(())
}

/// The groups after a change. Where the balancer chooses, its choice in `new` is checked and then adopted.
fn expected_groups(old: &Map, change: &Change, new: &Map) -> Result<BTreeMap<GroupId, Placement>, Anomaly> {
    let mut groups = old.groups.clone();
    let version = old.version + 1;
    let current_move = old.moves.first();
    let mut edit = |group: &GroupId, change: &dyn Fn(&mut Placement)| {
        if let Some(placement) = groups.get_mut(group) {
            change(placement);
        }
    };
    match change {
        Change::Found { .. } | Change::MoveSlots { .. } | Change::EndMove(_) => {}
        Change::AddGroup { group, members } => {
            check_new_group(&Vec::from_iter(old.groups.values()), &new.groups[group], members)?;
            groups.insert(*group, new.groups[group].clone());
        }
        Change::RemoveGroup(group) => edit(group, &|it| it.is_retiring = true),
        Change::MoveReplica { group, from, to } => edit(group, &|it| {
            let replicas = it.replicas.iter().map(|member| if member == from { *to } else { *member });
            let replicas = Vec::from_iter(replicas);
            place(it, &replicas, version);
        }),
        Change::Rebalance { members } => {
            ensure!(
                map_is_balanced,
                has_balanced_replicas(new, members),
                "the replicas are {:?}",
                new.groups
            );
            // If the replicas were balanced before, none may move.
            if !has_balanced_replicas(old, members) {
                for (id, chosen) in &new.groups {
                    edit(id, &|it| place(it, &chosen.replicas, version));
                }
            }
        }
        // Only the current move can switch. Any other epoch is ignored.
        Change::Switch(epoch) => {
            if let Some(intent) = current_move.filter(|it| it.epoch == *epoch) {
                edit(&intent.from, &|it| it.slots = it.slots.without(&intent.slots));
                edit(&intent.to, &|it| it.slots = it.slots.union(&intent.slots));
            }
        }
        // A report about another version of the placement does not settle this one.
        Change::Settle { group, version } => edit(group, &|it| {
            if it.unsettled == Some(*version) {
                it.unsettled = None;
                it.leaving.clear();
                it.lost.clear();
            }
        }),
        Change::Start { group, member } => edit(group, &|it| it.unstarted.retain(|other| other != member)),
        Change::Lose { group, replica } => edit(group, &|it| {
            if !it.lost.contains(replica) {
                it.lost.push(*replica);
                it.unsettled = Some(version);
            }
        }),
        // A retiring group stays until the last move has ended, because it may still have slots.
        Change::Retire(group) => {
            let is_retiring = groups.get(group).is_some_and(|it| it.is_retiring);
            if is_retiring && current_move.is_none() {
                groups.remove(group);
            }
        }
        _ => panic!("the reference lacks {change:?}"),
    }
    Ok(groups)
}

/// Whether each group has its replicas on distinct ones of `members`, and those members have even loads.
fn has_balanced_replicas(map: &Map, members: &[NodeId]) -> bool {
    let is_placed = |placement: &Placement| {
        let on_members = members.iter().filter(|member| placement.replicas.contains(member)).count();
        placement.replicas.len() == members.len().min(3) && on_members == placement.replicas.len()
    };
    map.groups.values().all(is_placed) && is_even(loads(map.groups.values(), members))
}

/// The moves after a change. Where the balancer plans them, its plan in `new` is checked and then adopted.
fn expected_moves(old: &Map, change: &Change, new: &Map) -> Result<Vec<Move>, Anomaly> {
    match change {
        Change::AddGroup { .. } | Change::RemoveGroup(_) => check_spread(old, change, new)?,
        // While the map is busy, a rebalance moves only replicas.
        Change::Rebalance { .. } if !old.is_busy() => check_spread(old, change, new)?,
        Change::MoveSlots { slots, to } => {
            let wanted = |(id, it): (&GroupId, &Placement)| {
                (*id, if id == to { it.slots.union(slots) } else { it.slots.without(slots) })
            };
            let wanted = BTreeMap::from_iter(old.groups.iter().map(wanted));
            ensure!(moves_are_valid, final_slots(new)? == wanted, "{:?} move", new.moves);
        }
        Change::EndMove(epoch) if old.moves.first().is_some_and(|it| it.epoch == *epoch) => {
            return Ok(old.moves[1..].to_vec());
        }
        _ => return Ok(old.moves.clone()),
    }
    Ok(new.moves.clone())
}

/// The planned moves must empty the retiring groups and spread the slots evenly over the others, without waste.
fn check_spread(old: &Map, change: &Change, new: &Map) -> Result<(), Anomaly> {
    let slots = final_slots(new)?;
    let (leaving, staying): (Vec<_>, Vec<_>) = slots.iter().partition(|(id, _)| new.groups[id].is_retiring);
    let is_spread =
        leaving.iter().all(|(_, it)| it.is_empty()) && is_even(staying.iter().map(|(_, it)| it.len()));

    // It is wasteful if a group both gives and takes slots, or if a rebalance moves slots that were even.
    let gives_and_takes = new.moves.iter().any(|it| new.moves.iter().any(|other| other.to == it.from));
    let was_even = is_even(old.groups.values().map(|it| it.slots.len()));
    let moves_even_slots = matches!(change, Change::Rebalance { .. }) && was_even && new.is_busy();
    ensure!(
        map_is_balanced,
        is_spread && !gives_and_takes && !moves_even_slots,
        "{:?} lead to {slots:?}",
        new.moves
    );
    Ok(())
}

/// The map must list the groups that `member` holds. If the member dies, one of its replicas must move to the least
/// loaded member that has no replica of that group.
fn check_member(map: &Map, member: NodeId) -> Result<(), Anomaly> {
    let held =
        map.groups.iter().filter(|(_, it)| it.replicas.contains(&member) || it.leaving.contains(&member));
    ensure!(map_matches, map.groups_at(member).eq(held.map(|(id, _)| *id)), "{member:?} lacks a group");

    let targets = members(1..=5);
    let load = |members: &[NodeId]| loads(map.groups.values(), members);
    let found = map.next_evacuation(|it| it == member, &targets);
    let is_right = match found {
        Some(Change::MoveReplica { group, from, to }) => {
            let replicas = &map.groups[&group].replicas;
            let free = Vec::from_iter(targets.into_iter().filter(|it| !replicas.contains(it)));
            let is_least_loaded = load(&free).into_iter().min() == load(&[to]).pop();
            from == member && replicas.contains(&from) && free.contains(&to) && is_least_loaded
        }
        // Doing nothing is right only if the member has no replica.
        _ => load(&[member]) == [0],
    };
    ensure!(map_is_balanced, is_right, "the death of {member:?} leads to {found:?}");
    Ok(())
}

impl State {
    fn map(&self) -> Option<Map> {
        read_map(self.machine.engine()).expect(IN_MEMORY)
    }

    /// Applies a change. The reply must be this refusal, or `Done` if there is none.
    fn propose(&mut self, change: &Change, refusal: Option<ChangeError>) -> Result<(), Anomaly> {
        let entry = script::entry_after(self.machine.applied(), &Command::Map(change.clone()).to_entry());
        let reply = self.machine.apply(&entry).expect(IN_MEMORY).and_then(Command::reply);
        ensure!(
            refusals_match,
            reply == Some(refusal.map_or(Reply::Done, Reply::Unchanged)),
            "{change:?} gets {reply:?}"
        );
        Ok(())
    }

    /// Checks what must hold of every map. `old` is the map before it.
    fn audit(&mut self, old: Option<&Map>, map: &Map) -> Result<(), Anomaly> {
        // Each slot has exactly one owner if the groups cover all slots, and their counts add up to no more.
        let all = map.groups.values().fold(Slots::default(), |all, it| all.union(&it.slots));
        let count: usize = map.groups.values().map(|it| it.slots.len()).sum();
        ensure!(
            one_owner,
            all.len() == count && count == usize::from(SLOTS),
            "the groups have {count} slots"
        );
        final_slots(map)?;

        // Groups recognize the late steps of an old move by its epoch, so epochs must only grow.
        for it in map.moves.iter().filter(|it| old.is_none_or(|old| !old.moves.contains(it))) {
            ensure!(moves_are_valid, it.epoch > self.highest_epoch, "the epoch of {it:?} is not new");
            self.highest_epoch = it.epoch;
        }

        // The id of a removed group is never used again.
        self.highest_group = map.groups.keys().fold(self.highest_group, |highest, id| highest.max(id.0));
        let is_removed =
            |id: u16| (1..=self.highest_group).contains(&id) && !map.groups.contains_key(&GroupId(id));
        let is_right = (0..9).all(|id| map.is_removed(GroupId(id)) == is_removed(id));
        ensure!(map_matches, is_right && map.next_group().0 == self.highest_group + 1, "an id is used again");
        members(1..=5).into_iter().try_for_each(|member| check_member(map, member))
    }

    /// Creates the first map of the scenario. Before that, it tries the invalid ways to create one.
    fn found(&mut self, setup: &Setup) -> Result<(), Anomaly> {
        use ChangeError::{LastGroup, NotFounded, TooFewMembers, TooManyGroups};
        let found = |groups, count| Change::Found { groups, members: members(1..=count) };
        self.propose(&Change::Switch(1), Some(NotFounded))?;
        for (groups, count, refusal) in [
            (0, 1, LastGroup),
            (1, 0, TooFewMembers),
            (65, 3, TooManyGroups),
            (GROUPS_MAX + 1, 30, TooManyGroups),
        ] {
            self.propose(&found(groups, count), Some(refusal))?;
        }

        // Three members can have 64 groups, and no more.
        let mut full = self.clone();
        full.propose(&found(64, 3), None)?;
        full.propose(&Change::AddGroup { group: GroupId(65), members: members(1..=3) }, Some(TooManyGroups))?;
        self.propose(&found(setup.groups, setup.members), None)?;
        let map = self.map().expect("it is founded");
        let groups = Vec::from_iter(map.groups.values());
        (0..groups.len())
            .try_for_each(|at| check_new_group(&groups[..at], groups[at], &members(1..=setup.members)))?;
        ensure!(map_is_balanced, is_even(groups.iter().map(|it| it.slots.len())), "the first map is {map:?}");
        // The model of the control plane checks these by their effects.
        let of_level_3 = vec![
            Change::Cancel { epoch: 1, cause: Cause::Operator },
            Change::Revert(1),
            Change::Lead(Vec::new()),
        ];
        assert_all(&[changes_of_slots(&map), changes_of_replicas(&map), of_level_3].concat());
        self.audit(None, &map)
    }
}

pub(super) struct MapModel {
    pub(super) setup: &'static Setup,
    pub(super) counters: Counters,
}

impl Model for MapModel {
    type State = State;
    type Action = Change;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            machine: StateMachine::default(),
            highest_epoch: 0,
            highest_group: 0,
            steps_left: self.setup.length,
            violation: None,
        };
        state.violation =
            checked(|| check_sets().and_then(|()| check_keys()).and_then(|()| state.found(self.setup)));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Change>) {
        if self.counters.expand() && state.violation.is_none() && state.steps_left > 0 {
            let changes = if self.setup.changes_replicas { changes_of_replicas } else { changes_of_slots };
            actions.extend(state.map().iter().flat_map(changes));
        }
    }

    fn next_state(&self, state: &State, change: Change) -> Option<State> {
        let mut next = State { steps_left: state.steps_left - 1, ..state.clone() };
        let old = state.map()?;
        let mut has_effect = true;
        next.violation = checked(|| {
            let refusal = refusal(&old, &change);
            next.propose(&change, refusal)?;
            let new = next.map().expect("it is founded");
            has_effect = new != old;
            ensure!(errors_have_no_effect, refusal.is_none() || !has_effect, "a refusal has changed the map");
            if refusal.is_none() {
                check_change(&old, &change, &new)?;
            }
            if has_effect { next.audit(Some(&old), &new) } else { Ok(()) }
        });

        // A change without an effect has been checked, and would only lead to the same map again.
        if !has_effect && next.violation.is_none() {
            return None;
        }
        self.counters.count(0);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<MapModel>> {
        let all = vec![
            Property::sometimes("group_is_removed", |_, state: &State| {
                state.map().is_some_and(|map| map.groups.len() < state.highest_group.into())
            }),
            Property::sometimes("moves_are_queued", |_, state: &State| {
                state.map().is_some_and(|map| map.moves.len() > 1)
            }),
            Property::sometimes("two_replicas_leave", |_, state: &State| {
                state.map().is_some_and(|map| map.groups.values().any(|it| it.leaving.len() > 1))
            }),
        ];
        let invariants = invariants! {
            refusals_match errors_have_no_effect map_matches one_owner moves_are_valid map_is_balanced slots_match no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for MapModel {
    const KINDS: &'static [&'static str] = &["change"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
