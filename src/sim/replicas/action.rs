//! The actions of a simulation. A seed generates them, a replay repeats them and shrinking removes them.
//!
//! An action with nothing to act on has no effect, so every subsequence of a run can be replayed.

use alloc::vec::Vec;

use crate::core::raft::{MemberChange, NodeId, Timer};
use crate::sim::cluster::Worker;
use crate::sim::cluster::links::Link;
use crate::sim::history::Call;

/// The index of a client.
pub type ClientNumber = u8;

/// One step of a simulation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delivers a message.
    Deliver {
        /// The link that carries the message.
        link: Link,
        /// The message's index on the link. It overtakes this many earlier messages.
        position: u32,
    },
    /// Drops a message.
    Drop {
        /// The link that carries the message.
        link: Link,
        /// The message's index on the link.
        position: u32,
    },
    /// Adds a copy of a message to the end of its link.
    Duplicate {
        /// The link that carries the message.
        link: Link,
        /// The message's index on the link.
        position: u32,
    },
    /// Makes a member's oldest unsynced writes durable.
    Sync {
        /// The member.
        id: NodeId,
        /// The number of writes.
        count: u32,
    },
    /// Runs the next task of one of a member's background workers.
    Work {
        /// The member.
        id: NodeId,
        /// The worker.
        worker: Worker,
    },
    /// Fires a timer.
    Timeout {
        /// The member.
        id: NodeId,
        /// The timer.
        timer: Timer,
    },

    /// An idle client without a session requests one.
    OpenSession {
        /// The client.
        client: ClientNumber,
        /// The member that receives the request.
        at: NodeId,
    },
    /// An idle client starts an operation. A write uses the client's session if it has one.
    Call {
        /// The client.
        client: ClientNumber,
        /// The member that receives the request.
        at: NodeId,
        /// The operation.
        call: Call,
    },
    /// A client sends its pending operation again. A write in a session keeps its sequence number.
    Retry {
        /// The client.
        client: ClientNumber,
        /// The member that receives the request.
        at: NodeId,
    },
    /// A client times out and cancels its outstanding requests. It may still retry a read, or a write in a session. The
    /// outcome of any other write stays unknown.
    GiveUp {
        /// The client.
        client: ClientNumber,
    },
    /// A client exits, abandoning its pending operation. A new client without a session replaces it.
    Replace {
        /// The client.
        client: ClientNumber,
    },

    /// Cuts these directed links, and drops the messages on them.
    Cut(Vec<Link>),
    /// Restores these directed links.
    Restore(Vec<Link>),
    /// Crashes a member.
    Crash {
        /// The member.
        id: NodeId,
        /// The number of unsynced writes that survive, oldest first.
        keep: u32,
    },
    /// Restarts a member from its disk.
    Restart(NodeId),
    /// Copies a member's synced state, for a later [`RollBackDisk`](Action::RollBackDisk).
    BackUp(NodeId),
    /// Crashes a member and empties its data directory.
    LoseDisk(NodeId),
    /// Crashes a member and replaces its data directory with its latest backup.
    RollBackDisk(NodeId),
    /// Changes the rate of a member's clock.
    SetClockRate {
        /// The member.
        id: NodeId,
        /// The rate, where 1000 is the correct one.
        permille: u64,
    },

    /// Makes a member write a snapshot and compact its log.
    Compact(NodeId),
    /// Starts a new member with an empty disk.
    Join(NodeId),
    /// An operator requests a membership change.
    ChangeMembers {
        /// The member that receives the request.
        at: NodeId,
        /// The changes.
        changes: Vec<MemberChange>,
    },
    /// An operator requests a leadership transfer.
    Transfer {
        /// The member that receives the request.
        at: NodeId,
        /// The transfer target.
        to: NodeId,
    },
    /// Deletes a member that is down from the simulation.
    Retire(NodeId),
}

impl Action {
    /// The member whose state the action may change, if there is one.
    pub(super) fn member(&self) -> Option<NodeId> {
        match self {
            Action::Deliver { link: (_, to), .. } => Some(*to),
            Action::Sync { id, .. }
            | Action::Work { id, .. }
            | Action::Timeout { id, .. }
            | Action::Crash { id, .. }
            | Action::Restart(id)
            | Action::Compact(id)
            | Action::Join(id)
            | Action::LoseDisk(id)
            | Action::RollBackDisk(id) => Some(*id),
            Action::OpenSession { at, .. }
            | Action::Call { at, .. }
            | Action::Retry { at, .. }
            | Action::ChangeMembers { at, .. }
            | Action::Transfer { at, .. } => Some(*at),
            Action::Drop { .. }
            | Action::Duplicate { .. }
            | Action::GiveUp { .. }
            | Action::Replace { .. }
            | Action::Cut(_)
            | Action::Restore(_)
            | Action::BackUp(_)
            | Action::SetClockRate { .. }
            | Action::Retire(_) => None,
        }
    }

    /// The members that a client's or operator's request is sent to or refers to. One of them may not exist when a
    /// subsequence of a run is replayed.
    pub(super) fn named_members(&self) -> Vec<NodeId> {
        match self {
            Action::OpenSession { at, .. } | Action::Call { at, .. } | Action::Retry { at, .. } => {
                Vec::from([*at])
            }
            Action::ChangeMembers { at, changes } => {
                let named = changes.iter().map(|change| match change {
                    MemberChange::AddLearner(id) | MemberChange::Promote(id) | MemberChange::Remove(id) => {
                        *id
                    }
                });
                named.chain([*at]).collect()
            }
            Action::Transfer { at, to } => Vec::from([*at, *to]),
            _ => Vec::new(),
        }
    }
}
