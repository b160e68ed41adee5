//! The state machine's responses.
//!
//! A response depends only on the log, so it is the same on every replica. That includes refusals. Failures
//! that do not depend on the log, such as a disk error, are [`EngineError`](super::EngineError)s instead.

use alloc::vec::Vec;
use core::fmt;

use super::command::{ClientId, LeaseId, Revision};
use super::key::Key;
use crate::core::raft::types::Bytes;

/// The value and metadata stored for a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    /// The value.
    pub value: Bytes,
    /// The revision that created the key. A key that is deleted and put again gets a new one.
    pub create_revision: Revision,
    /// The revision of the last put.
    pub mod_revision: Revision,
    /// The number of puts since the key was created, starting at 1.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
}

impl Record {
    /// Whether some sequence of puts leads to these revisions and this version.
    pub(crate) fn is_possible(&self) -> bool {
        // Each put after the one that created the key took a revision of its own.
        Revision::FIRST < self.create_revision
            && self.create_revision <= self.mod_revision
            && (1..=self.mod_revision.0 - self.create_revision.0 + 1).contains(&self.version)
    }
}

impl Record {
    /// The record of a key created at `revision`.
    #[must_use]
    pub fn created(value: Bytes, lease: LeaseId, revision: Revision) -> Record {
        Record { value, create_revision: revision, mod_revision: revision, version: 1, lease }
    }

    /// Updates the record for a put at `revision`. Panics if `revision` is before the last put.
    pub fn put(&mut self, value: Bytes, lease: LeaseId, revision: Revision) {
        assert!(self.mod_revision <= revision, "{revision:?} is before {:?}", self.mod_revision);
        self.value = value;
        self.mod_revision = revision;
        self.version += 1;
        self.lease = lease;
    }
}

/// A key with its record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyValue {
    /// The key.
    pub key: Key,
    /// The key's value and metadata.
    pub record: Record,
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Response {
    /// The store's revision after the command. If the command changed keys, this is the revision of those
    /// changes.
    pub revision: Revision,
    /// The command's result.
    pub outcome: Outcome,
}

impl Response {
    /// The total size of the keys and values in the response, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.outcome.size_bytes()
    }
}

impl Outcome {
    pub(crate) fn size_bytes(&self) -> u64 {
        let of = |found: &[KeyValue]| -> u64 {
            found.iter().map(|found| (found.key.len() + found.record.value.len()) as u64).sum()
        };
        let of_step = |outcome: &SimpleOutcome| match outcome {
            SimpleOutcome::Range(outcome) => of(&outcome.kvs),
            SimpleOutcome::Put(outcome) => of(outcome.prev_kv.as_slice()),
            SimpleOutcome::Deleted(outcome) => of(&outcome.prev_kvs),
        };
        match self {
            Outcome::Put(outcome) => of(outcome.prev_kv.as_slice()),
            Outcome::Deleted(outcome) => of(&outcome.prev_kvs),
            Outcome::Txn(outcome) => {
                let steps = outcome.outcomes.iter().map(|step| match step {
                    TxnOpOutcome::Simple(outcome) => of_step(outcome),
                    TxnOpOutcome::Txn(nested) => nested.outcomes.iter().map(of_step).sum(),
                });
                steps.sum()
            }
            Outcome::NoOp | Outcome::SessionOpened { .. } | Outcome::SessionClosed | Outcome::Refused(_) => 0,
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// The result of a no-op or a member metadata update.
    NoOp,
    /// A key was set.
    Put(PutOutcome),
    /// Zero or more keys were removed.
    Deleted(DeleteOutcome),
    /// A transaction ran. A failed compare is reported here, as `succeeded: false`.
    Txn(TxnOutcome),
    /// A session was opened.
    SessionOpened {
        /// The session's id, which is the index of the entry.
        client: ClientId,
    },
    /// The session was closed.
    SessionClosed,
    /// The command was not executed, and no key changed.
    Refused(Refusal),
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PutOutcome {
    /// The previous key-value pair, if it was requested and the key existed.
    pub prev_kv: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DeleteOutcome {
    /// The number of keys removed.
    pub deleted: u64,
    /// The removed key-value pairs in ascending order, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RangeOutcome {
    /// The key-value pairs in ascending order, up to the limit. Empty if only the count was requested.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit excluded any keys.
    pub more: bool,
    /// The number of keys in the range, regardless of the limit.
    pub count: u64,
}

/// The result of a transaction. `O` mirrors the request: [`TxnOpOutcome`], or [`SimpleOutcome`] for a nested
/// transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnOutcome<O = TxnOpOutcome> {
    /// Whether every compare held, so that `then` ran rather than `otherwise`.
    pub succeeded: bool,
    /// One result per operation of the branch that ran, in order.
    pub outcomes: Vec<O>,
}

/// The result of an operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TxnOpOutcome {
    /// The outcome of a read, put or delete.
    Simple(SimpleOutcome),
    /// The outcome of a nested transaction.
    Txn(TxnOutcome<SimpleOutcome>),
}

/// The result of a read, put or delete in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SimpleOutcome {
    /// The outcome of a read.
    Range(RangeOutcome),
    /// The outcome of a put.
    Put(PutOutcome),
    /// The outcome of a delete.
    Deleted(DeleteOutcome),
}

/// The reason why a command was not executed. A refusal depends only on the log, so it is the same on every
/// replica. A refused command changes only the store's position and its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// A transaction puts a key twice, or puts a key that it also deletes. As in etcd, the deletion of a range without
    /// an end does not count, so that a transaction can replace all keys.
    DuplicateKey,
    /// A transaction has more compares or operations than [`TXN_OPS_MAX`](super::TXN_OPS_MAX).
    TooManyOperations,
    /// A put sets `ignore_value` or `ignore_lease`, but the key does not exist.
    KeyNotFound,
    /// A put sets `ignore_value` and also provides a value.
    ValueProvided,
    /// A put sets `ignore_lease` and also provides a lease.
    LeaseProvided,
    /// The session has expired, was closed or was never opened. It is unknown whether an earlier attempt at
    /// the same request took effect.
    SessionExpired,
    /// The session has already answered a later request, so the client has abandoned this one.
    SequenceTooOld,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::DuplicateKey => "duplicate key in transaction",
            Refusal::TooManyOperations => "too many operations in transaction",
            Refusal::KeyNotFound => "key not found",
            Refusal::ValueProvided => "a value is provided together with ignore_value",
            Refusal::LeaseProvided => "a lease is provided together with ignore_lease",
            Refusal::SessionExpired => "session expired",
            Refusal::SequenceTooOld => "sequence number is lower than the session's last one",
        })
    }
}

impl core::error::Error for Refusal {}
