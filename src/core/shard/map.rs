//! The state of the meta group: the slots and the replicas of each data group, and the queue of moves.
//!
//! `change` applies a [`Change`] to it.
//!
//! Terms:
//!
//! * A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//! * The *founders* of a group are its initial voters.
//! * A *slot* is a hash bucket of keys, and belongs to one data group.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use super::balance;
use super::slots::{SLOTS, Slots};
use crate::core::machine::Level;
use crate::core::raft::NodeId;

/// How many data groups a cluster can have.
pub const GROUPS_MAX: u16 = 256;

/// How many replicas one member can hold. Each has its own threads, log and connections.
pub const GROUPS_PER_MEMBER_MAX: usize = 64;

/// How many replicas a group has, if the cluster has that many members.
pub const REPLICAS: usize = 3;

/// A Raft group. The id of a removed group is never used again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u16);

impl GroupId {
    /// The group that holds the [`Map`] and the member list. It holds no keys.
    pub const META: GroupId = GroupId(0);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

/// No member's id has this bit.
const VACANT: u64 = 1 << 63;

/// The entry of [`Placement::replicas`] for a place that a member has left without a successor. It is an id of no
/// member, so that a cluster whose lost member keeps it at level 2 can record it with `MoveReplica`.
pub(super) fn vacancy(member: NodeId) -> NodeId {
    NodeId(member.0 | VACANT)
}

/// The member that has left a place, if the place is vacant.
pub(super) fn vacated_by(place: NodeId) -> Option<NodeId> {
    (place.0 & VACANT != 0).then_some(NodeId(place.0 & !VACANT))
}

/// What the map knows of one data group. Members are named by their ids in the meta group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Placement {
    /// The slots that it serves.
    pub slots: Slots,
    /// The members that should hold a replica, and the [vacancies](Placement::vacancies).
    pub replicas: Vec<NodeId>,
    /// The members that must keep their replica until the group has removed it.
    pub leaving: Vec<NodeId>,
    /// The initial voters.
    pub founders: Vec<NodeId>,
    /// The founders that have not created their directory yet. Only they may bootstrap the group. Otherwise founders
    /// that have lost their directories would replace it with an empty one.
    pub unstarted: Vec<NodeId>,
    /// The replicas whose directories are lost, by their ids in the data group. The group replaces them.
    pub lost: Vec<NodeId>,
    /// The map's version at the last change of `replicas` or `lost`, until the group reports that it has these voters.
    pub unsettled: Option<u64>,
    /// Whether the group is being removed.
    pub is_retiring: bool,
}

impl Placement {
    /// The members that hold a replica, or are about to.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().chain(&self.leaving).copied().filter(|place| vacated_by(*place).is_none())
    }

    /// How many replicas the group lacks a member for.
    #[must_use]
    pub fn vacancies(&self) -> usize {
        self.replicas.iter().filter_map(|place| vacated_by(*place)).count()
    }
}

/// A move of slots from one group to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Move {
    /// Moves run one at a time, in the order of their epochs.
    pub epoch: u64,
    /// The slots.
    pub slots: Slots,
    /// The source.
    pub from: GroupId,
    /// The target.
    pub to: GroupId,
}

/// Why a change of slots was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// An operator asked for it.
    Operator,
    /// This target had no space.
    NoRoom(GroupId),
    /// This source had to resume its slots too often.
    TooSlow(GroupId),
}

/// The early end of a change of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Cancellation {
    /// The move that was under way. It is undone, unless it has committed. The later ones were dropped.
    pub epoch: u64,
    /// The map's version at that time.
    pub version: u64,
    /// The reason.
    pub cause: Cause,
}

/// The member that should lead a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Leader {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: NodeId,
}

/// What a map of level 3 knows of the latest changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Pending {
    pub(super) cancellation: Option<Cancellation>,
    /// The new group, until it has got its first slots.
    pub(super) added: Option<GroupId>,
    /// Each stays until its group has settled.
    pub(super) leaders: Vec<Leader>,
}

/// Which group serves each slot, and which members hold each group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Map {
    /// Grows with every change.
    pub version: u64,
    /// The feature level of the meta group, which says what may be sent to any group. It is stored apart from the map.
    pub level: Level,
    /// The data groups.
    pub groups: BTreeMap<GroupId, Placement>,
    /// The moves that are not complete. The first one is under way.
    pub moves: Vec<Move>,
    pub(super) initial_groups: u16,
    pub(super) last_group: u16,
    pub(super) last_epoch: u64,
    pub(super) pending: Pending,
}

/// A change of the map. `members` lists the members that may get replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Change {
    /// Creates the map, unless it exists.
    Found { groups: u16, members: Vec<NodeId> },
    /// Adds the [next group](Map::next_group), and moves an equal share of the slots to it.
    AddGroup { group: GroupId, members: Vec<NodeId> },
    /// Moves a group's slots to the other groups, and then removes it.
    RemoveGroup(GroupId),
    /// Moves slots.
    MoveSlots { slots: Slots, to: GroupId },
    /// Moves one replica of a group to another member.
    MoveReplica { group: GroupId, from: NodeId, to: NodeId },
    /// Spreads the slots evenly over the groups, and the replicas evenly over these members.
    Rebalance { members: Vec<NodeId> },
    /// The target of the move with this epoch serves its slots.
    Switch(u64),
    /// The source of the move with this epoch has deleted its copy.
    EndMove(u64),
    /// A group's voters are the replicas of this version.
    Settle { group: GroupId, version: u64 },
    /// A retiring group holds no slot and no transaction.
    Retire(GroupId),
    /// A founder has created its directory. It votes in its group only after this.
    Start { group: GroupId, member: NodeId },
    /// The directory of the replica with this id in the data group is lost.
    Lose { group: GroupId, replica: NodeId },
    /// Cancels the change to which the move with this epoch belongs. This and the following need [`Level::QUEUES`].
    Cancel { epoch: u64, cause: Cause },
    /// The source of the cancelled move with this epoch keeps its slots.
    Revert(u64),
    /// Transfers the leadership of groups, once their replicas have moved.
    Lead(Vec<Leader>),
}

/// Why the map was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ChangeError {
    /// The map does not exist yet.
    NotFounded,
    /// The map has no such data group.
    NoSuchGroup(GroupId),
    /// Slots are still moving, or a group is being removed.
    Busy,
    /// The only group cannot be removed.
    LastGroup,
    /// The cluster or one of its members would have too many groups.
    TooManyGroups,
    /// A group would have fewer replicas than now.
    TooFewMembers,
    /// The source of a replica holds none of that group.
    NotAReplica,
    /// The target of a replica already holds one of that group.
    AlreadyAReplica,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChangeError::NotFounded => f.write_str("the cluster has no shard map yet"),
            ChangeError::NoSuchGroup(group) => write!(f, "the cluster has no data group {group}"),
            ChangeError::Busy => {
                f.write_str("an earlier change of slots is not complete: `dkv shard list` shows its progress")
            }
            ChangeError::LastGroup => f.write_str("the only data group cannot be removed"),
            ChangeError::TooManyGroups => write!(
                f,
                "a cluster can have at most {GROUPS_MAX} data groups, and a member can hold at most \
                 {GROUPS_PER_MEMBER_MAX}"
            ),
            ChangeError::TooFewMembers => {
                f.write_str("too few members would remain to keep the replicas of each group")
            }
            ChangeError::NotAReplica => f.write_str("the source holds no replica of that group"),
            ChangeError::AlreadyAReplica => f.write_str("the target already holds a replica of that group"),
        }
    }
}

impl core::error::Error for ChangeError {}

impl Map {
    /// The group that serves a slot.
    #[must_use]
    pub fn owner(&self, slot: u16) -> GroupId {
        let found = self.groups.iter().find(|(_, placement)| placement.slots.contains(slot));
        *found.expect("every slot has an owner").0
    }

    /// The slots with which a group starts.
    #[must_use]
    pub fn initial_slots(&self, GroupId(group): GroupId) -> Slots {
        // The initial groups get equal runs, in the order of their ids. For a later group both edges are the end of
        // the slots, so it starts with none.
        let groups = u32::from(self.initial_groups);
        let edge = |count: u16| (u32::from(count).min(groups) * u32::from(SLOTS) / groups) as u16;
        Slots::range(edge(group.saturating_sub(1))..edge(group))
    }

    /// The id that the next new group gets.
    #[must_use]
    pub fn next_group(&self) -> GroupId {
        GroupId(self.last_group.saturating_add(1))
    }

    /// Whether a group existed and was removed. This never changes back, so a stale map may answer it.
    #[must_use]
    pub fn is_removed(&self, group: GroupId) -> bool {
        // A higher id may belong to a group that this map does not know yet.
        (1..=self.last_group).contains(&group.0) && !self.groups.contains_key(&group)
    }

    /// The groups of which a member holds a replica, or is about to.
    pub fn groups_at(&self, member: NodeId) -> impl Iterator<Item = GroupId> {
        let held =
            self.groups.iter().filter(move |(_, placement)| placement.holders().any(|at| at == member));
        held.map(|(group, _)| *group)
    }

    /// The next move of a replica away from a member that `is_dead`, to the least loaded of `targets`.
    #[must_use]
    pub fn next_evacuation(&self, is_dead: impl Fn(NodeId) -> bool, targets: &[NodeId]) -> Option<Change> {
        self.groups.iter().find_map(|(&group, placement)| {
            let from = placement.replicas.iter().copied().find(|member| is_dead(*member))?;
            let to = self.successor(group, targets.iter().copied().filter(|to| !is_dead(*to)))?;
            Some(Change::MoveReplica { group, from, to })
        })
    }

    /// The least loaded of `targets` that can take a replica of a group.
    pub(crate) fn successor(&self, group: GroupId, targets: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let loads = balance::loads(&self.groups);
        let load = |member: &NodeId| loads.get(member).copied().unwrap_or(0);
        let free = targets.filter(|to| !self.groups[&group].replicas.contains(to));
        free.filter(|to| load(to) < GROUPS_PER_MEMBER_MAX).min_by_key(load)
    }

    /// How the latest change of slots has ended early, or is ending.
    #[must_use]
    pub fn cancellation(&self) -> Option<Cancellation> {
        self.pending.cancellation
    }

    /// Whether the move with this epoch is to be undone.
    #[must_use]
    pub fn is_cancelled(&self, epoch: u64) -> bool {
        self.cancellation().is_some_and(|cancellation| cancellation.epoch == epoch)
    }

    /// Whether the move with this epoch is complete or undone. This never changes back, so a stale map may answer it.
    #[must_use]
    pub fn has_ended(&self, epoch: u64) -> bool {
        // A higher epoch may belong to a move that this map does not know yet.
        epoch <= self.last_epoch && self.moves.iter().all(|intent| intent.epoch != epoch)
    }

    /// The member that is about to get the leadership of a group.
    #[must_use]
    pub fn next_leader(&self, group: GroupId) -> Option<NodeId> {
        self.pending.leaders.iter().find(|leader| leader.group == group).map(|leader| leader.member)
    }

    /// The map after the switch of the current move.
    pub(super) fn switched(&self) -> Map {
        self.moves.first().map_or_else(|| self.clone(), |intent| self.assuming(&Change::Switch(intent.epoch)))
    }

    /// The map after a change, or this map if it refuses the change.
    pub(super) fn assuming(&self, change: &Change) -> Map {
        Map::changed(Some(self.clone()), change).unwrap_or_else(|_| self.clone())
    }

    /// Whether slots are moving or a group is being removed.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        !self.moves.is_empty() || self.groups.values().any(|placement| placement.is_retiring)
    }
}
