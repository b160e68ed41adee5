//! The detailed status of a replica: the last entries of its log and, on a leader, the progress of the followers.
//!
//! It is computed on demand. What clients need for every request is in [`RaftStatus`](crate::node::client::RaftStatus).

use std::collections::BTreeMap;

use crate::raft::progress::Flow;
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Rules, Term};

/// How many entries at the end of the log are listed.
const LISTED_ENTRIES_MAX: usize = 32;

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
