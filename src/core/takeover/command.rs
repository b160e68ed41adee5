//! The commands of a takeover. All need feature level 4.

use alloc::string::String;
use alloc::vec::Vec;

use super::state::Source;
use crate::core::auth::Accounts;
use crate::core::kv::{Change, LeaseId, Revision};

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Command {
    /// Starts a takeover, or resumes an aborted one. During a takeover it only replaces the URLs.
    Start {
        /// The etcd cluster.
        source: Source,
        /// A random number for the ids of the fences.
        fence_tag: u32,
    },
    /// Begins the next attempt to switch, which may hold writes for `millis`.
    Hold { attempt: u32, millis: u64 },
    /// Ends an attempt to switch, so that its fence may be lifted.
    Cancel { attempt: u32, reason: String },
    /// Stops following.
    Abort,
    /// Repeats a compaction of etcd.
    Compact(Revision),
    /// Opens a session with a number that was never used. It cancels an attempt to switch.
    Open(u64),
    /// A step of the leader. It has no effect outside its session.
    Step { session: u64, step: Step },
}

/// What the leader logs within a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Step {
    /// Begins to copy a snapshot. The copy continues from the store's revision, unless the snapshot is compacted beyond
    /// that. Then [`Clear`](Step::Clear) must follow for as long as the state is [clearing](super::State::clearing).
    Begin { compacted: Revision, accounts: Accounts },
    /// Removes some keys of an outdated copy.
    Clear,
    /// Applies etcd's next changes.
    Batch {
        /// The number of earlier batches in the session.
        number: u64,
        /// The changes, in etcd's order.
        events: Vec<Event>,
        /// Whether the last revision continues in the next batch. The changes then wait for that batch.
        is_partial: bool,
    },
    /// Ends the copy of a snapshot with this revision, after so many batches of the session.
    End { batches: u64, revision: Revision, compacted: Revision },
    /// Replaces the users and roles.
    Accounts(Accounts),
    /// Sets the time to live of some leases, and removes others unless they have keys.
    Leases { granted: Vec<Grant>, ended: Vec<LeaseId> },
    /// Takes over, if the attempt is still under way and the store is at etcd's last revision.
    Switch { attempt: u32, revision: Revision },
}

/// A change that etcd has made.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Event {
    /// etcd's revision of the change.
    pub revision: Revision,
    /// The key, with its new record unless it is deleted.
    pub change: Change,
}

impl Event {
    /// The size of its key and its value.
    pub(crate) fn size_bytes(&self) -> usize {
        match &self.change {
            Change::Put(kv) => kv.key.len() + kv.record.value.len(),
            Change::Delete(key) => key.len(),
        }
    }
}

/// A lease that etcd has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    /// The lease's id.
    pub id: LeaseId,
    /// The time to live that was granted.
    pub ttl_seconds: u64,
}
