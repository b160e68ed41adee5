//! What the event loop reports about its replica.
//!
//! The loop publishes a [`RaftStatus`] at every change, because each request needs one. It computes the detailed
//! [`Status`] only on demand.

use std::collections::BTreeMap;

use crate::core::host::Thread;
use crate::core::raft::progress::Flow;
use crate::core::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Rules, Term};

/// How many entries at the end of the log are listed.
const LISTED_ENTRIES_MAX: usize = 32;

/// A summary of a member's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The member's id.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The known leader, which may be this member.
    pub leader: Option<NodeId>,
    /// The index of the last log entry.
    pub last: Index,
    /// The commit index.
    pub commit: Index,
    /// The latest configuration in the log, which may be uncommitted.
    pub configuration: Configuration,
}

impl RaftStatus {
    pub(super) fn of<R: Rules>(node: &Node<Bytes, R>) -> RaftStatus {
        RaftStatus {
            id: node.id(),
            term: node.term(),
            leader: node.leader(),
            last: node.log().last().index,
            commit: node.commit_index(),
            configuration: node.configuration().clone(),
        }
    }

    /// Whether this member votes, and its promotion is complete.
    ///
    /// A promotion begins with a joint configuration, which also needs a majority of the old voters. Until that ends,
    /// the new vote does not make up for the loss of another member.
    pub(crate) fn is_full_voter(&self) -> bool {
        let Configuration { voters, outgoing, .. } = &self.configuration;
        outgoing.as_ref().unwrap_or(voters).contains(&self.id)
    }

    /// Whether this is still the node's status. Allocates nothing.
    pub(super) fn describes<R: Rules>(&self, node: &Node<Bytes, R>) -> bool {
        let RaftStatus { id: _, term, leader, last, commit, configuration } = self;
        (*term, *leader, *last, *commit, configuration)
            == (
                node.term(),
                node.leader(),
                node.log().last().index,
                node.commit_index(),
                node.configuration(),
            )
    }
}

/// A thread that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the {0} thread has made no progress for two election timeouts; the disk may be hung")]
pub(crate) struct Stall(pub(crate) Thread);

/// The detailed Raft status of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The member's id.
    pub id: NodeId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: String,
    /// The current term.
    pub term: Term,
    /// The known leader, which may be this member.
    pub leader: Option<NodeId>,
    /// The last log entry.
    pub last: EntryId,
    /// Up to 32 entries at the end of the log, oldest first.
    pub listed: Vec<EntryId>,
    /// The commit index.
    pub commit: Index,
    /// The applied index.
    pub applied: Index,
    /// The last index in the latest snapshot.
    pub snapshot: Index,
    /// The latest configuration in the log.
    pub configuration: Configuration,
    /// The replication progress of each peer. Empty unless this member is the leader.
    pub followers: BTreeMap<NodeId, Follower>,
}

/// The leader's view of one follower or learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower's log is durable and matches the leader's up to this index.
    pub matched: Index,
    /// The follower has answered since the leader's last quorum check, which happens once per election timeout.
    pub heard: bool,
    /// The follower is behind the start of the leader's log and is receiving a snapshot.
    pub takes_snapshot: bool,
}

impl Status {
    pub(crate) fn of<R: Rules>(node: &Node<Bytes, R>) -> Status {
        let log = node.log();
        let mut listed: Vec<_> = log.entries().rev().take(LISTED_ENTRIES_MAX).map(|entry| entry.id).collect();
        listed.reverse();
        let others = node.progress().into_iter().flatten().filter(|(id, _)| **id != node.id());
        let followers = others.map(|(id, progress)| {
            let takes_snapshot = matches!(progress.flow, Flow::Snapshot { .. });
            (*id, Follower { matched: progress.match_index, heard: progress.heard, takes_snapshot })
        });
        Status {
            id: node.id(),
            role: node.role().to_string(),
            term: node.term(),
            leader: node.leader(),
            last: log.last(),
            listed,
            commit: node.commit_index(),
            applied: node.applied_index(),
            snapshot: log.snapshot().last.index,
            configuration: node.configuration().clone(),
            followers: followers.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full_voters(configuration: &Configuration) -> Vec<u64> {
        let status = |id| RaftStatus {
            id: NodeId(id),
            term: Term(1),
            leader: None,
            last: Index::ZERO,
            commit: Index::ZERO,
            configuration: configuration.clone(),
        };
        (1..=3).filter(|id| status(*id).is_full_voter()).collect()
    }

    #[test]
    fn a_promotion_is_complete_only_after_the_joint_configuration() {
        let old =
            Configuration { learners: [NodeId(3)].into(), ..Configuration::of_voters([1, 2].map(NodeId)) };
        let joint = Configuration {
            outgoing: Some(old.voters.clone()),
            ..Configuration::of_voters([1, 2, 3].map(NodeId))
        };
        assert_eq!(full_voters(&old), [1, 2]);
        assert_eq!(full_voters(&joint), [1, 2]);
        assert_eq!(full_voters(&joint.after_joint()), [1, 2, 3]);
    }
}
