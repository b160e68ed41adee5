//! Decides how the leader of a data group brings its members in line with the [map](super::Map).
//!
//! A voter is removed only when all wanted members vote, so a move never lowers the number of voters. The
//! exception is a voter whose directory is lost. It can never vote again, and its successor needs its address.

use crate::core::raft::NodeId;

/// A member of a data group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replica {
    /// Its id in the data group.
    pub id: NodeId,
    /// The id of its process in the meta group, if that lists it.
    pub member: Option<NodeId>,
    /// Whether it votes. A new replica promotes itself when it has caught up.
    pub is_voter: bool,
    /// Whether its directory is lost.
    pub is_lost: bool,
}

/// The next step of a group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaChange {
    /// Add a replica for this member of the meta group.
    Add(NodeId),
    /// Remove the replica with this id.
    Remove(NodeId),
    /// Transfer leadership to the replica with this id.
    Transfer(NodeId),
    /// Wait for a new replica to catch up.
    Wait,
    /// The group has exactly the wanted voters.
    Settled,
}

/// The next step for the replica `leader`, whose group has the members `actual` and should be on `wanted`.
#[must_use]
pub fn next_replica_change(wanted: &[NodeId], actual: &[Replica], leader: NodeId) -> ReplicaChange {
    let is_wanted = |replica: &&Replica| replica.member.is_some_and(|member| wanted.contains(&member));
    let unwanted = || actual.iter().filter(|replica| !is_wanted(replica));
    let is_missing = |member: &&NodeId| actual.iter().all(|replica| replica.member != Some(**member));

    // An unwanted learner does not count for a quorum, and may never catch up.
    if let Some(learner) = unwanted().find(|replica| !replica.is_voter) {
        return ReplicaChange::Remove(learner.id);
    }
    // A lost replica can never vote again, and its successor needs its address.
    if let Some(lost) = actual.iter().find(|replica| replica.is_lost) {
        return ReplicaChange::Remove(lost.id);
    }
    // All wanted members must vote before another voter leaves, so that the group never has fewer voters.
    if let Some(member) = wanted.iter().find(is_missing) {
        return ReplicaChange::Add(*member);
    }
    if actual.iter().any(|replica| !replica.is_voter) {
        return ReplicaChange::Wait;
    }
    // The leader goes last, because it carries out these steps.
    if let Some(voter) = unwanted().find(|replica| replica.id != leader) {
        return ReplicaChange::Remove(voter.id);
    }
    // Only the leader is unwanted, and its successor will remove it.
    // The newest replica has just caught up, so it is running.
    if unwanted().next().is_some() {
        let newest = actual.iter().filter(is_wanted).map(|replica| replica.id).max();
        return newest.map_or(ReplicaChange::Wait, ReplicaChange::Transfer);
    }
    ReplicaChange::Settled
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The member that has lost its directory.
    const LOST: u64 = 9;

    /// Each replica has the id of its member plus 10. The leader is on member 1.
    fn next(wanted: [u64; 3], voters: &[u64], learners: &[u64]) -> ReplicaChange {
        let replica = |member: &u64| Replica {
            id: NodeId(member + 10),
            member: Some(NodeId(*member)),
            is_voter: voters.contains(member),
            is_lost: *member == LOST,
        };
        let actual: Vec<_> = voters.iter().chain(learners).map(replica).collect();
        next_replica_change(&wanted.map(NodeId), &actual, NodeId(11))
    }

    #[test]
    fn a_voter_leaves_only_after_its_successor_votes() {
        assert_eq!(next([1, 2, 4], &[1, 2, 3], &[]), ReplicaChange::Add(NodeId(4)));
        assert_eq!(next([1, 2, 4], &[1, 2, 3], &[4]), ReplicaChange::Wait);
        assert_eq!(next([1, 2, 4], &[1, 2, 3, 4], &[]), ReplicaChange::Remove(NodeId(13)));
        assert_eq!(next([1, 2, 4], &[1, 2, 4], &[]), ReplicaChange::Settled);
    }

    #[test]
    fn a_leader_that_must_leave_transfers_leadership() {
        assert_eq!(next([2, 3, 4], &[1, 2, 3, 4], &[]), ReplicaChange::Transfer(NodeId(14)));
    }

    #[test]
    fn a_lost_replica_leaves_before_its_member_joins_again() {
        assert_eq!(next([1, 2, LOST], &[1, 2, LOST], &[]), ReplicaChange::Remove(NodeId(LOST + 10)));
        assert_eq!(next([1, 2, LOST], &[1, 2], &[]), ReplicaChange::Add(NodeId(LOST)));
    }

    #[test]
    fn a_target_that_never_started_can_be_replaced() {
        assert_eq!(next([1, 2, 5], &[1, 2, 3], &[4]), ReplicaChange::Remove(NodeId(14)));
    }
}
