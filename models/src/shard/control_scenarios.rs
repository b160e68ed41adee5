//! The bounds of the model of the control plane. Group 1 starts on the members 1 to 3. Of two groups, it has the keys
//! `a` and `b`, and group 2 has `x`.

use dkv::shard::GroupId;
use dkv::sim::control::Action::*;
use dkv::sim::control::Setup as Cluster;

use super::control::Setup;

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);

/// Two of a group's three founders start late, and are taken for dead meanwhile.
pub(super) const LATE_FOUNDERS: Setup = Setup {
    cluster: Cluster::new(5, 1),
    is_running: false,
    prefix: &[Start(1), Start(4), Start(5), DeclareDead(2), DeclareDead(3)],
    sequences: &[&[Start(2), Start(3)]],
    witnesses: &["everything_completes", "replica_is_relocated"],
};

/// An operator rebalances without them.
pub(super) const LATE_REBALANCE: Setup = Setup {
    prefix: &[Start(1), Start(4), Start(5)],
    sequences: &[&[Start(2), Start(3)], &[Rebalance]],
    witnesses: &["everything_completes"],
    ..LATE_FOUNDERS
};

/// A founder loses its directory at any step, and returns with the first map. Its peers may be down then.
pub(super) const WIPED_FOUNDER: Setup = Setup {
    cluster: Cluster::new(3, 1),
    is_running: false,
    prefix: &[Start(1), Start(2), Start(3)],
    sequences: &[&[Wipe(3, G1), Forget(3), Start(3)], &[Crash(1), Start(1)]],
    witnesses: &["everything_completes", "replica_is_lost"],
};

/// A replica starts from an older copy of its directory.
pub(super) const OLD_DIRECTORY: Setup = Setup {
    is_running: true,
    prefix: &[Rewind(1, G1)],
    sequences: &[&[Start(1), Crash(1), Start(1)], &[Lag(2)]],
    ..WIPED_FOUNDER
};

/// The leader's replica moves. Its successor restarts with a map that does not list it, and the move is cancelled.
pub(super) const REPLICA_MOVE: Setup = Setup {
    cluster: Cluster::new(4, 1),
    is_running: true,
    prefix: &[MoveReplica(G1, 1, 4)],
    sequences: &[&[Crash(4), Forget(4), Start(4)], &[Cancel], &[Lag(1)]],
    witnesses: &["everything_completes"],
};

/// The new replica loses its directory, and the leader changes.
pub(super) const WIPED_SUCCESSOR: Setup = Setup {
    prefix: &[MoveReplica(G1, 3, 4)],
    sequences: &[&[Wipe(4, G1), Start(4)], &[Crash(1), Start(1)]],
    witnesses: &["everything_completes", "replica_is_lost"],
    ..REPLICA_MOVE
};

/// One of three members loses its disk, and is replaced at its address.
pub(super) const REPLACE_MEMBER: Setup = Setup {
    cluster: Cluster::new(3, 2),
    is_running: true,
    prefix: &[Put("a"), Destroy(1)],
    sequences: &[&[RemoveMember(1), RemoveMember(1), AddMember(1)], &[Crash(2), Start(2)]],
    witnesses: &["everything_completes", "place_is_vacant"],
};

/// One of six members is replaced. Each holds one replica, and has no space for a second one.
pub(super) const CROWDED_MEMBERS: Setup = Setup {
    cluster: Cluster::new(6, 2).with_quota(800),
    prefix: &[Put("a"), Put("b"), Put("x"), Put("{x}1"), Destroy(1)],
    sequences: &[&[RemoveMember(1), RemoveMember(1), AddMember(1)]],
    ..REPLACE_MEMBER
};

/// Two running members of three are removed at once. The operator may stop at any point.
pub(super) const SHRINK: Setup = Setup {
    cluster: Cluster::new(3, 1),
    prefix: &[Put("a")],
    sequences: &[&[RemoveMember(1), RemoveMember(1)], &[RemoveMember(3), RemoveMember(3)]],
    ..REPLACE_MEMBER
};

/// A member is taken for dead, and may return while a spare takes its place.
pub(super) const DEAD_MEMBER: Setup = Setup {
    prefix: &[AddSpare(4), AddSpare(5), Crash(1), DeclareDead(1)],
    sequences: &[&[Start(1)], &[Crash(2), Start(2)]],
    witnesses: &["everything_completes", "replica_is_relocated"],
    ..SHRINK
};

/// The target of a move fills up after the move was accepted. It has space for two keys.
pub(super) const FULL_TARGET: Setup = Setup {
    cluster: Cluster::new(1, 2).with_quota(1000),
    is_running: true,
    prefix: &[Raise, Put("a"), Put("x"), MoveSlot("a", G2)],
    sequences: &[&[Put("{x}1")], &[Put("{a}1")], &[Crash(1), Start(1)]],
    witnesses: &["everything_completes", "target_is_full", "copy_is_discarded"],
};

/// The clients write more than a move copies. The target's members go down, and the move is cancelled.
pub(super) const BUSY_MOVE: Setup = Setup {
    cluster: Cluster::new(5, 2),
    is_running: true,
    prefix: &[Raise, Put("a"), Put("b"), Put("{a}1"), MoveSlot("a", G2), Crash(5)],
    sequences: &[&[Put("a")], &[Crash(4)], &[Elapse], &[Cancel]],
    witnesses: &["everything_completes", "slots_are_resumed", "copy_is_discarded"],
};

/// The source keeps compacting what the target needs. The level rises during the move.
pub(super) const COMPACTED_MOVE: Setup = Setup {
    cluster: Cluster::new(1, 2).compacting(),
    is_running: true,
    prefix: &[Put("a"), Put("b"), Put("{a}1"), MoveSlot("a", G2)],
    sequences: &[&[Put("a"), Put("b"), Compact(G1)], &[Raise, Elapse]],
    witnesses: &["everything_completes", "slots_are_resumed"],
};

/// A group is added and another is removed. Either change may be cancelled.
pub(super) const GROUP_CHANGES: Setup = Setup {
    cluster: Cluster::new(1, 2),
    is_running: true,
    prefix: &[Raise, Put("a"), Put("x"), AddGroup],
    sequences: &[&[RemoveGroup(G1)], &[Cancel]],
    witnesses: &["everything_completes", "copy_is_discarded"],
};
