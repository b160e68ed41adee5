//! A replica in detail, for whoever looks: the end of its log entry by entry, and of a leader how far the others are.
//!
//! It is taken when somebody asks, and costs nothing otherwise. What clients need all the time is in
//! [`RaftStatus`](crate::node::client::RaftStatus).

use std::collections::BTreeMap;

use crate::raft::progress::Flow;
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Rules, Term};

/// As many entries at the end of a log are listed.
const LISTED_ENTRIES_MAX: usize = 32;

/// A replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its id.
    pub id: NodeId,
    /// What it is in its term, in a word.
    pub role: String,
    /// Its term.
    pub term: Term,
    /// Whom it follows, itself if it leads.
    pub leader: Option<NodeId>,
    /// The end of its log.
    pub last: EntryId,
    /// The entries at that end, as far as the log still has them, in its order.
    pub listed: Vec<EntryId>,
    /// What it knows to be committed.
    pub commit: Index,
    /// What the store has reported as applied.
    pub applied: Index,
    /// What its latest snapshot covers.
    pub snapshot: Index,
    /// Who takes part.
    pub configuration: Configuration,
    /// The others, as it sees them while it leads.
    pub followers: BTreeMap<NodeId, Follower>,
}

/// A member as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Up to here its log is known to be on its disk, and the same.
    pub matched: Index,
    /// It was heard since the leader last counted whom it hears, which it does once in an election timeout.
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
