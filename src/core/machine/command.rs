//! The commands of the state machine, and its responses.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::auth_error::AuthError;
use super::limits::{Excess, Principal, Quota, RateLimit};
use super::meta::Level;
use super::settings::Setting;
use super::takeover_error::TakeoverError;
use crate::core::kv::{
    self, Delete, DeleteOutcome, KeyRange, KeyValue, LeaseId, Put, PutOutcome, Range, RangeOutcome, Revision,
};
use crate::core::raft::{Bytes, Index, Term};

/// The content of a log entry. All commands but `Store` and `Raise` need [`Level::HISTORY`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Command {
    /// A command of level 1, with its meaning and its bytes. Its lease is only a number, and attaches no key.
    Store(kv::Command),
    /// Raises the feature level, unless the member metadata has changed.
    Raise {
        /// The new level.
        level: Level,
        /// The [digest](super::members_digest) of the metadata on which the leader decided.
        digest: u32,
    },
    /// Sets a key and attaches it to the put's lease, which must exist.
    Put(Put),
    /// Runs a transaction.
    Txn(Txn),
    /// Discards the history before a revision.
    Compact(Revision),
    /// Creates a lease.
    Grant {
        /// The lease's id. It must not be [`LeaseId::NONE`].
        id: LeaseId,
        /// The time to live in seconds, from 1 to [`TTL_SECONDS_MAX`](super::TTL_SECONDS_MAX).
        ttl_seconds: u64,
    },
    /// Ends a lease and deletes its keys in one revision.
    Revoke(LeaseId),
    /// Restarts the time to live of these leases.
    Renew(Vec<LeaseId>),
    /// Revokes leases whose time is up. It has no effect in an entry of another term.
    Expire {
        /// The term of the leader that decided.
        term: Term,
        /// Each lease with the entry of its last renewal. A lease that was renewed since then stays.
        leases: Vec<(LeaseId, Index)>,
    },
    /// Advances the lease clock by one [tick](super::TICK), if it still shows this number.
    Tick(u64),
    /// Changes a replicated setting.
    Configure(Setting),
    /// Lets a leader serve reads without a quorum. It changes no state: the [hosts](crate::core::host) act on the entry.
    ReadLease {
        /// The leader's term.
        term: Term,
        /// The lease's duration. It is a value that [`Setting::ReadLeaseMillis`] has had.
        millis: u32,
    },
    /// The leader of this term no longer uses its earlier read leases.
    ReleaseReadLease(Term),
    /// Changes the quotas or the rate limits. It needs [level 4](Level::EPOCHS).
    Limit(LimitChange),
    /// Counts some more keys for a new quota, if one needs that. It needs level 4 too.
    CountQuota,
}

/// A change of the quotas or of the rate limits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum LimitChange {
    /// Adds a quota, or replaces that of the same prefix.
    SetQuota(Quota),
    /// Removes the quota of this prefix.
    RemoveQuota(Bytes),
    /// Adds a rate limit, or replaces that of the same principal.
    SetRate(RateLimit),
    /// Removes the rate limit of this principal.
    RemoveRate(Principal),
}

impl Command {
    /// Whether the command may add live data, so that the quota applies.
    #[must_use]
    pub fn may_grow(&self) -> bool {
        match self {
            Command::Store(command) => command.op.may_put(),
            Command::Put(_) | Command::Grant { .. } => true,
            Command::Txn(txn) => txn.may_grow(),
            _ => false,
        }
    }

    /// Roughly the size of the encoding, so that a buffer need not grow and copy the values.
    pub(crate) fn estimated_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 128;
        let of_put = |put: &Put| put.key.len() + put.value.len();
        let mut bytes = OVERHEAD_BYTES;
        match self {
            Command::Store(kv::Command { op: kv::Op::Put(put), .. }) | Command::Put(put) => {
                bytes += of_put(put)
            }
            Command::Txn(txn) => for_each_op(txn, &mut |op| {
                bytes += OVERHEAD_BYTES + if let Op::Put(put) = op { of_put(put) } else { 0 };
            }),
            _ => {}
        }
        bytes
    }
}

impl From<kv::Command> for Command {
    fn from(command: kv::Command) -> Command {
        Command::Store(command)
    }
}

/// A transaction that may nest to any depth within [`TXN_OPS_MAX`](kv::TXN_OPS_MAX).
pub type Txn = kv::Txn<Op>;

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Op {
    /// Reads keys. A read at a revision does not see the transaction's own changes.
    Range(Range, Option<Revision>),
    /// Sets a key.
    Put(Put),
    /// Removes keys.
    Delete(Delete),
    /// A nested transaction.
    Txn(Txn),
}

/// What an [`Op`] does to which keys. Validation, the quota, and the routing and locking of shards follow from it.
pub(crate) enum KeyUse<'a> {
    Reads(&'a KeyRange),
    Sets(&'a Bytes),
    Deletes(&'a KeyRange),
    Nested(&'a Txn),
}

impl Op {
    pub(crate) fn key_use(&self) -> KeyUse<'_> {
        match self {
            Op::Range(range, _) => KeyUse::Reads(&range.keys),
            Op::Put(put) => KeyUse::Sets(&put.key),
            Op::Delete(delete) => KeyUse::Deletes(&delete.keys),
            Op::Txn(nested) => KeyUse::Nested(nested),
        }
    }

    /// Whether the operation may add live data.
    pub(crate) fn may_grow(&self) -> bool {
        match self.key_use() {
            KeyUse::Sets(_) => true,
            KeyUse::Reads(_) | KeyUse::Deletes(_) => false,
            KeyUse::Nested(txn) => txn.may_grow(),
        }
    }
}

impl Txn {
    /// Whether any branch may add live data.
    pub(crate) fn may_grow(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(Op::may_grow)
    }
}

/// Visits the operations of all branches, including nested transactions and their operations.
pub fn for_each_op<'a>(txn: &'a Txn, visit: &mut impl FnMut(&'a Op)) {
    for op in txn.then.iter().chain(&txn.otherwise) {
        visit(op);
        if let Op::Txn(nested) = op {
            for_each_op(nested, visit);
        }
    }
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Response {
    /// The store's revision after the command.
    pub revision: Revision,
    /// The command's result.
    pub outcome: Outcome,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// A result that level 1 knows. `Put` has one too, and a command without a result has `NoOp`.
    Store(kv::Outcome),
    /// A transaction ran.
    Txn(TxnOutcome),
    /// The time to live of each renewed lease in seconds, or 0 if the lease does not exist.
    Renewed(Vec<u64>),
    /// The reply to a command of a sharded cluster, as it travels between members.
    Shard(Bytes),
    /// The reply to a command of a link, as it travels between members.
    Geo(Bytes),
    /// The command was not executed.
    Refused(Refusal),
    /// The command was not executed, because it would exceed the quota of a prefix.
    OverQuota(Box<Excess>),
}

/// The result of a transaction.
pub type TxnOutcome = kv::TxnOutcome<OpOutcome>;

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum OpOutcome {
    /// Of a read.
    Range(RangeOutcome),
    /// Of a put.
    Put(PutOutcome),
    /// Of a delete.
    Deleted(DeleteOutcome),
    /// Of a nested transaction.
    Txn(TxnOutcome),
}

/// Why a command was not executed. It depends only on the log, so it is the same on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// A reason that level 1 knows.
    Store(kv::Refusal),
    /// The command needs a higher feature level.
    LevelTooLow,
    /// The revision has been compacted.
    Compacted,
    /// The store has not reached the revision.
    FutureRevision,
    /// The lease does not exist.
    LeaseNotFound,
    /// A lease with this id exists.
    LeaseExists,
    /// The time to live is out of range.
    InvalidTtl,
    /// The caller is denied, or the users and roles cannot change as asked.
    Auth(AuthError),
    /// The command would delete more keys than one entry may.
    TooManyKeys,
    /// The command would return or copy more stored bytes than one entry may.
    TooManyBytes,
    /// The lease holds as many keys as one entry may delete.
    LeaseFull,
    /// The state of a takeover from etcd does not allow the command.
    Takeover(TakeoverError),
    /// The cluster has as many quotas, or as many rate limits, as it can have.
    TooManyRules,
    /// The quota or the rate limit does not exist.
    RuleNotFound,
}

impl From<kv::Response> for Response {
    fn from(kv::Response { revision, outcome }: kv::Response) -> Response {
        Response { revision, outcome: Outcome::Store(outcome) }
    }
}

impl Response {
    /// The response as level 1 knows it. A result that level 1 lacks becomes `NoOp`.
    #[must_use]
    pub fn into_level_1(self) -> kv::Response {
        let outcome = if let Outcome::Store(outcome) = self.outcome { outcome } else { kv::Outcome::NoOp };
        kv::Response { revision: self.revision, outcome }
    }

    /// The total size of the keys and values in the response, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        match &self.outcome {
            Outcome::Store(outcome) => outcome.size_bytes(),
            Outcome::Txn(outcome) => txn_bytes(outcome),
            Outcome::Shard(reply) | Outcome::Geo(reply) => reply.len() as u64,
            Outcome::Renewed(_) | Outcome::Refused(_) | Outcome::OverQuota(_) => 0,
        }
    }
}

/// The total size of the keys and values in the outcome of a transaction.
pub(crate) fn txn_bytes(txn: &TxnOutcome) -> u64 {
    outcomes_bytes(&txn.outcomes)
}

/// The total size of the keys and values in the outcomes of operations.
pub(crate) fn outcomes_bytes(outcomes: &[OpOutcome]) -> u64 {
    let of = |kvs: &[KeyValue]| kvs.iter().map(|kv| (kv.key.len() + kv.record.value.len()) as u64).sum();
    let sizes = outcomes.iter().map(|outcome| match outcome {
        OpOutcome::Range(range) => of(&range.kvs),
        OpOutcome::Put(put) => of(put.prev_kv.as_slice()),
        OpOutcome::Deleted(delete) => of(&delete.prev_kvs),
        OpOutcome::Txn(nested) => txn_bytes(nested),
    });
    sizes.sum()
}
