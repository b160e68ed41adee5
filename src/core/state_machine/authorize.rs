//! States what each command and each query of a shard needs. [`permits`] decides whether a caller has it.
//!
//! Members propose some commands by themselves, such as the expiry of a lease. Without a wrapper these are not checked:
//! the proposer has checked root's calls that lead to one, and the keep-alives that it batches. In a wrapper they come
//! from a client, and need root.

use super::command::{Command, Envelope};
use crate::core::auth::{Access, Caller, Need, Rules, permits};
use crate::core::kv;
use crate::core::machine::{self, Decoded, Halt, Tables};
use crate::core::raft::Bytes;
use crate::core::shard::{self, Query};

/// Decides whether a command may be applied to `view`. `None` stands for an undecodable command.
pub(super) fn authorize<R: Rules>(
    view: &impl Tables,
    envelope: &Envelope<'_>,
    command: Option<&Command<'_>>,
) -> Result<(), Halt> {
    let need = match command.and_then(need_of) {
        Some(need) => need,
        None if envelope.is_wrapped() => Need::Root,
        None => return Ok(()),
    };
    permits::<R>(view, envelope.caller.as_ref().unwrap_or(&Caller::Anonymous), need)
}

/// Decides whether an entry would pass authorization in `view`.
#[doc(hidden)]
pub fn authorize_entry<R: Rules>(view: &impl Tables, entry: &Bytes) -> Result<(), Halt> {
    let envelope = Envelope::open(entry);
    authorize::<R>(view, &envelope, envelope.command().ok().as_ref())
}

/// What a client's command needs. Returns `None` for a command that members propose by themselves.
fn need_of<'a>(command: &'a Command<'_>) -> Option<Need<'a>> {
    match command {
        Command::Machine(Decoded::Put { put, .. }) => Some(Need::of_put(put)),
        Command::Machine(Decoded::Other(command)) => need_of_machine(command),
        Command::Shard(shard::Command::Run { txn, .. }) => Some(Need::Txn(txn)),
        Command::Shard(shard::Command::Prepare { part, .. } | shard::Command::Enqueue { part, .. }) => {
            Some(Need::Ops(&part.compares, &part.ops))
        }
        // A change of the accounts contains its caller, and `auth` checks that caller when it evaluates the change.
        Command::Shard(_) | Command::Geo(_) | Command::Auth(_) | Command::Takeover(_) => None,
    }
}

/// This match has no wildcard, so that a new command does not compile until it states its need.
fn need_of_machine(command: &machine::Command) -> Option<Need<'_>> {
    use machine::Command::*;
    match command {
        Store(command) => match &command.op {
            kv::Op::Put(put) => Some(Need::of_put(put)),
            kv::Op::Del(delete) => Some(Need::Delete(delete)),
            kv::Op::Txn(txn) => Some(Need::TxnOfLevel1(txn)),
            kv::Op::OpenSession | kv::Op::CloseSession { .. } => Some(Need::Root),
            kv::Op::NoOp | kv::Op::Note(_) => None,
        },
        Put(put) => Some(Need::of_put(put)),
        Txn(txn) => Some(Need::Txn(txn)),
        Grant { .. } => Some(Need::User),
        Revoke(id) => Some(Need::Lease(Access::Write, *id)),
        // The leader sets these limits by itself.
        Configure(machine::Setting::EntryLimits(_)) => None,
        Configure(_) | Limit(_) => Some(Need::Root),
        Raise { .. } | Compact(_) | Renew(_) | Expire { .. } | Tick(_) => None,
        ReadLease { .. } | ReleaseReadLease(_) | CountQuota => None,
    }
}

/// What a client needs to send this query to a data group.
#[must_use]
pub fn need_of_query(query: &Query) -> Need<'_> {
    match query {
        Query::Run { txn, .. } => Need::Txn(txn),
        Query::Probe(part) | Query::Confirm { part, .. } | Query::Turn { part, .. } => {
            Need::Ops(&part.compares, &part.ops)
        }
        Query::Changes { keys, .. } | Query::Events { keys, .. } => Need::Read(keys),
        Query::Export { .. } | Query::Measure { .. } | Query::Describe => Need::Root,
    }
}
