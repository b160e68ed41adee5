//! The detailed status of a replica: the last entries of its log and, on a leader, the progress of the followers.
//!
//! It is computed on demand. What clients need for every request is in [`RaftStatus`](crate::node::client::RaftStatus).

use std::collections::BTreeMap;

use crate::raft::progress::Flow;
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Rules, Term};

/// How many entries at the end of the log are listed.
const LISTED_ENTRIES_MAX: usize = 32;

/// A replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its id.
    pub id: NodeId,
    /// Its role, in one word.
    pub role: String,
    /// Its term.
    pub term: Term,
    /// The leader that it knows, which may be itself.
    pub leader: Option<NodeId>,
    /// The end of its log.
    pub last: EntryId,
    /// The last entries that the log still holds, oldest first.
    pub listed: Vec<EntryId>,
    /// What it knows to be committed.
    pub commit: Index,
    /// What the store has reported as applied.
    pub applied: Index,
    /// What its latest snapshot covers.
    pub snapshot: Index,
    /// The members.
    pub configuration: Configuration,
    /// The other members, if this one leads.
    pub followers: BTreeMap<NodeId, Follower>,
}

/// A member as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower's log is durable and matches the leader's up to this index.
    pub matched: Index,
    /// The follower has answered since the leader's last quorum check, which happens once per election timeout.
    pub heard: bool,
    /// It needs entries that the leader no longer has, and is being sent a snapshot.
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
