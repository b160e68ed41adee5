//! The requests that a group answers, and its replies.
//!
//! Any request may be lost or arrive late. Every request but [`Command::Run`] may also arrive twice.
//!
//! Terms:
//!
//! * A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//! * A transaction's *home* is the group that decides it.
//! * The home keeps a *record* of a commit until all groups have finished it.
//! * A *ticket* keeps a place in the queue of locks for a request that touches only one group.

use alloc::vec::Vec;
use core::fmt;

use super::locks::Footprint;
use super::map::{Change, ChangeError, GroupId};
use super::slots::Slots;
use crate::core::kv::{Compare, Key, KeyRange, KeyValue, Revision};
use crate::core::machine::{Event, Level, Op, OpOutcome, Refusal, Txn, TxnOutcome, Usage};
use crate::core::raft::{Bytes, Index};
use crate::core::replica::Failure;

/// One attempt at a transaction that takes locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct TxnId {
    /// The group that holds the decision.
    pub home: GroupId,
    /// The coordinator's random number.
    pub nonce: u64,
    /// The number of the coordinator's earlier attempts.
    pub attempt: u32,
}

impl fmt::Debug for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{:x}.{}@{:?}", self.nonce, self.attempt, self.home)
    }
}

/// What a request covers in one group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Scope {
    /// The group must serve all these slots. The request sees no others.
    pub slots: Slots,
    /// How many bytes of keys and values the request may compare, return or delete here.
    pub bytes_max: u64,
}

/// One group's share of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Part {
    /// The slots.
    pub scope: Scope,
    /// The keys to lock.
    pub footprint: Footprint,
    /// The compares of all levels.
    pub compares: Vec<Compare>,
    /// The operations of all branches, without nesting.
    pub ops: Vec<Op>,
}

/// Whether a compare holds for all keys that a group has in its range. `None` means that it has none.
pub type Verdict = Option<bool>;

/// What one group must do for a committed transaction. The votes of all groups are the transaction's record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Vote {
    /// The group.
    pub group: GroupId,
    /// The entry that took its lock.
    pub prepared: Index,
    /// Whether each operation of its part runs.
    pub chosen: Vec<bool>,
}

/// How far the target of a move has copied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Cursor {
    /// It has nothing.
    Start,
    /// It has the keys before `next`, each as of revision `since` or later.
    Scan { next: Key, since: Revision },
    /// It has all keys, and all changes before this one.
    Follow { revision: Revision, sequence: u32 },
}

impl Cursor {
    /// Whether the target has all keys, and all changes up to this revision.
    pub(super) fn is_past(&self, last: Revision) -> bool {
        matches!(self, Cursor::Follow { revision, .. } if *revision > last)
    }
}

/// One step of a copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Page {
    /// The page applies only to a target at this cursor.
    pub from: Cursor,
    /// The cursor after the page. [`Cursor::Start`] discards the copy, because the source has compacted its changes.
    pub to: Cursor,
    /// The keys to set.
    pub puts: Vec<KeyValue>,
    /// The keys to delete.
    pub deletes: Vec<Key>,
    /// The source's revision.
    pub revision: Revision,
    /// Whether the page reaches that revision.
    pub is_caught_up: bool,
    /// Whether the target serves the slots after this page.
    pub is_last: bool,
}

/// The content of a log entry in a sharded cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Command {
    /// Changes the map. Only the meta group takes it.
    Map(Change),
    /// Gives a new data group its slots.
    Found(Slots),
    /// Runs a transaction that lies within this group.
    Run { scope: Scope, txn: Txn },
    /// Locks a part and evaluates its compares. A conflict refuses the lock, unless the transaction only reads: its
    /// lock is then queued, and keeps further writers out.
    Prepare { txn: TxnId, part: Part, is_read_only: bool },
    /// Commits a transaction at its home, and finishes the part there.
    Decide { txn: TxnId, record: Vec<Vote> },
    /// Runs the chosen operations of a part in one revision, and releases its lock.
    Finish { txn: TxnId, vote: Vote },
    /// Returns a transaction's record if this group has it, and otherwise releases its lock.
    Abort(TxnId),
    /// Deletes a record.
    Forget(TxnId),
    /// Begins a move at its target, or reports how far it is.
    Receive { epoch: u64, slots: Slots },
    /// Adds a page to the target's copy.
    Import { epoch: u64, page: Page },
    /// Refuses new locks on slots of the source, and all requests for them once the old locks are gone.
    Freeze { epoch: u64, slots: Slots },
    /// The source gives up its frozen slots.
    Release(u64),
    /// Deletes some keys of slots that the group does not own.
    Purge,
    /// Discards the group's history before a revision.
    Compact(Revision),
    /// Takes a lock, which is granted when no earlier one conflicts with it. A ticket only keeps a place in that queue,
    /// for a request within one group. This command and the following ones need [`Level::QUEUES`].
    Enqueue { txn: TxnId, part: Part, is_ticket: bool },
    /// Shows that the coordinator of a lock from `Enqueue` is alive.
    Renew(TxnId),
    /// As `Freeze`, but it can be undone. It commits the move once the target's `cursor` is past the last change.
    Suspend { epoch: u64, slots: Slots, cursor: Cursor },
    /// The source serves its slots again, unless the move has committed. The move goes on.
    Resume(u64),
    /// The source keeps its slots for good. It answers `NotOwner` if the move has committed.
    Cancel { epoch: u64, slots: Slots },
    /// The target of a cancelled move gives up its copy. The map must no longer have the move.
    Discard(u64),
}

impl Command {
    /// The feature level that the meta group must have before the command is proposed to any group.
    #[must_use]
    pub fn level(&self) -> Level {
        use Command::*;
        match self {
            Enqueue { .. } | Renew(_) | Suspend { .. } | Resume(_) | Cancel { .. } | Discard(_) => {
                Level::QUEUES
            }
            Map(Change::Cancel { .. } | Change::Revert(_) | Change::Lead(_)) => Level::QUEUES,
            _ => Level::HISTORY,
        }
    }

    /// Whether the command is a page of a move that would leave its target too little space for its own writes.
    #[must_use]
    pub fn overfills(&self, used_bytes: u64, quota_bytes: u64) -> bool {
        let Command::Import { page, .. } = self else { return false };
        self.may_grow() && used_bytes + page.puts.iter().map(quota_cost).sum::<u64>() > capacity(quota_bytes)
    }

    /// Whether the quota applies. It never keeps a commit or a move from completing.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        match self {
            Command::Run { txn, .. } => txn.may_grow(),
            Command::Prepare { part, .. } | Command::Enqueue { part, .. } => {
                part.ops.iter().any(Op::may_grow)
            }
            // Only the scan of a move can be refused.
            // The changes after it may be the last ones, for which frozen slots wait.
            Command::Import { page, .. } => {
                !matches!(page.from, Cursor::Follow { .. }) && !page.puts.is_empty()
            }
            _ => false,
        }
    }
}

/// The bytes with which a key counts against the quota.
pub(super) fn quota_cost(kv: &KeyValue) -> u64 {
    let mut usage = Usage::default();
    usage.replace_key(kv.key.len(), None, Some(kv.record.value.len()));
    usage.live_bytes
}

/// How much of a replica's quota a move may fill. The last tenth stays free for clients' writes.
pub(super) fn capacity(quota_bytes: u64) -> u64 {
    quota_bytes - quota_bytes / 10
}

/// A request that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Query {
    /// Evaluates a transaction that only reads and lies within this group.
    Run { scope: Scope, txn: Txn },
    /// The first pass of a read over several groups: evaluates the compares.
    Probe(Part),
    /// The second pass: runs the chosen reads, unless their keys are locked or have changed after `since`.
    Confirm { part: Part, chosen: Vec<bool>, since: Revision },
    /// Reads the next page of a move at its source.
    Export { epoch: u64, slots: Slots, cursor: Cursor },
    /// Reads the events of a range from a revision on. Without `from`, it only reports the next revision. With `slot`,
    /// the group must have served that slot for all these revisions.
    Changes { keys: KeyRange, slot: Option<u16>, from: Option<Revision>, prev_kv: bool },
    /// Describes the group.
    Describe,
    /// Evaluates the compares of the lock that entry `index` has queued, if it is granted. Any replica may answer,
    /// because the keys of a granted lock do not change.
    Turn { txn: TxnId, index: Index, part: Part },
    /// Adds up the sizes of some keys of these slots, from a key on.
    Measure { slots: Slots, from: Key },
    /// As `Changes`, for any number of slots, and from feature level 4 on. A replica waits for events only for a
    /// member's `feed`, which names that member's version of the accounts. It answers `Conflict` if its own are later.
    Events { keys: KeyRange, slots: Slots, from: Option<Revision>, prev_kv: bool, feed: Option<u64> },
}

/// What is asked of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Request {
    /// A command for its log.
    Propose(Command),
    /// A linearizable read.
    Read(Query),
    /// A read of one replica's state, which may be stale.
    StaleRead(Query),
    /// An encoded command of any module for its log. The quota does not apply to it.
    Entry(Bytes),
}

/// The state of a data group.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Summary {
    /// Its revision.
    pub revision: Revision,
    /// The slots that it serves.
    pub slots: Slots,
    /// The transactions that hold a lock.
    pub locks: u64,
    /// The committed transactions whose record it holds.
    pub records: u64,
    /// The keys that it has received in the current move.
    pub received_keys: u64,
}

/// A group's reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Reply {
    /// The command has taken effect, now or earlier, or has nothing left to act on.
    Done,
    /// The outcome of `Run`, and the group's revision after it.
    Ran { revision: Revision, outcome: TxnOutcome },
    /// The part is locked since entry `index`. A queued lock has no verdicts yet.
    Prepared { index: Index, verdicts: Option<Vec<Verdict>> },
    /// The result of `Probe`.
    Probed { revision: Revision, verdicts: Vec<Verdict> },
    /// The outcomes of the chosen operations, and the group's revision after them.
    Finished { revision: Revision, outcomes: Vec<OpOutcome> },
    /// The transaction has committed, with this record.
    Committed(Vec<Vote>),
    /// Another transaction holds a lock, or has changed the keys between two passes.
    Conflict,
    /// The group does not serve these slots, or is giving them up.
    NotOwner,
    /// The request exceeds the bytes of its scope.
    TooLarge,
    /// The store refuses the request.
    Refused(Refusal),
    /// The target of a move waits for the page at this cursor.
    Receiving(Cursor),
    /// The group has keys to purge.
    Purging,
    /// The result of `Export`.
    Page(Page),
    /// The events of whole revisions, and the revision at which to go on.
    Events { events: Vec<Event>, next: Revision },
    /// The group has events only from this revision on.
    Compacted(Revision),
    /// The result of `Describe`.
    Summary(Summary),
    /// The map was not changed.
    Unchanged(ChangeError),
    /// The map shows that the group was removed. It had no lock and no record then.
    Removed,
    /// The request did not reach the group's log, or its outcome is unknown.
    Failed(Failure),
    /// The result of `Measure`, as the quota counts, and the key at which to go on.
    Measured { bytes: u64, next: Option<Key> },
    /// The lock of a `Turn` is not granted. This entry last took or renewed the first lock that it waits for. It stays
    /// the same only while the queue stands still.
    Waiting(Index),
}
