//! A sorted key-value store with etcd's transactions and with client sessions, and the types of its requests.
//!
//! # Determinism
//!
//! [`Store`] applies committed entries in order and returns a [`Response`] for each command. It uses no clock
//! and no randomness, so replicas that applied the same entries are equal and returned the same responses. A
//! command that cannot be executed gets a [`Refusal`], which is a response like any other. An [`EngineError`]
//! may occur on one replica only, so it is never a response and stops the node.
//!
//! # Revisions
//!
//! The store starts at revision 1. Each command that changes a key increments the revision, so the first
//! change has revision 2. All changes of one command share a revision. A put counts as a change even if the
//! value is the same. Reads, deletes of missing keys, transactions that write nothing, refused commands and
//! session commands leave the revision unchanged.
//!
//! Each key has a create revision, a mod revision, a version (the number of puts since its creation) and a
//! lease. A key that is deleted and put again restarts at version 1.
//!
//! # Transactions
//!
//! A [`Txn`] evaluates its compares and then executes one of two branches atomically. All compares, including
//! those of nested transactions, see the state before the transaction. Each operation sees the effects of
//! earlier ones. A failed compare is a normal outcome, not an error. The types allow one level of nesting.
//!
//! As in etcd, a branch may not put a key twice, or put a key that it also deletes. Deletes of open-ended
//! ranges are exempt. Both branches are checked, whichever is taken.
//!
//! # Sessions
//!
//! A client that gets no response cannot know whether its request took effect, so it retries. Within a
//! session (dissertation §6.3), a retry gets the cached response and is not executed again. A session's id is
//! the index of the entry that opened it. The client gives each request a higher sequence number than the
//! last, and has one request outstanding at a time. The store keeps the last sequence number and its
//! response:
//!
//! | sequence number | result |
//! |---|---|
//! | higher than the last | executed, and the response is cached |
//! | equal to the last | the cached response; not executed |
//! | lower than the last | [`Refusal::SequenceTooOld`]; not executed |
//! | any, in an unknown session | [`Refusal::SessionExpired`]; not executed |
//!
//! A session expires when it is unused for more than [`Sessions::ttl_entries`] entries. Sessions are part of
//! the state and of every snapshot.
//!
//! # Source layout
//!
//! | file | content |
//! |---|---|
//! | `command`, `key`, `response` | request and response types |
//! | `store` | applies entries |
//! | `check`, `txn` | validate requests, and evaluate them without writing |
//! | `session`, `members` | the session table and member metadata |
//! | `engine`, `tree` | the storage interface, and an in-memory implementation with its B+tree |
//! | `rules` | the safety decisions, which a checker overrides one at a time |
//!
//! The encodings are in [`codec::kv`](crate::core::codec::kv).
//!
//! # Invariants
//!
//! * Each entry advances the position by exactly one. Keys, sessions and the position change in one batch.
//! * For every key, create revision ≤ mod revision ≤ the store's revision, and version ≥ 1.
//! * Every stored session was last used at or before the applied entry, and has not expired.
//! * A refused command changes only the position and the session table.
//! * `restore(snapshot())` is the identity.
//!
//! # Limitations
//!
//! * Only the latest record of each key is kept, and a lease is only a number attached to a key. Servers
//!   wrap the store in a state machine that adds history, watches and leases.
//! * The layer that accepts requests must enforce size limits and etcd's rule that keys are not empty. It
//!   must also do any sorting, and any filtering by revision.
//! * A read counts its whole range, regardless of its limit.
//! * [`Store::snapshot`] builds the whole snapshot in memory.
//! * The number of sessions is bounded only by their time to live.

pub(crate) mod check;
mod command;
mod engine;
#[cfg(test)]
pub(crate) mod fixture;
mod key;
mod members;
mod response;
mod rules;
mod session;
mod store;
mod tree;
pub(crate) mod txn;

pub use check::TXN_OPS_MAX;
pub use command::{
    Blob, ClientId, Command, Compare, Delete, KeyRange, LeaseId, Op, Part, Put, Range, Relation, Revision,
    SessionTag, SimpleOp, Target, Txn, TxnOp,
};
pub use engine::{BTreeEngine, Batch, Change, Engine, EngineError, Position, Snapshot, View};
pub use key::Key;
pub(crate) use key::after_prefix;
pub use members::{MemberNote, Members};
pub use response::{
    DeleteOutcome, KeyValue, Outcome, PutOutcome, RangeOutcome, Record, Refusal, Response, SimpleOutcome,
    TxnOpOutcome, TxnOutcome,
};
pub use rules::{Rules, Shipped, Verdict};
pub use session::{Answer, Session, SessionChange, Sessions};
pub use store::{SESSION_TTL_ENTRIES, Store};
pub use tree::Tree;
#[cfg(feature = "server")]
pub(crate) use tree::{common as common_prefix_bytes, head as key_head};
