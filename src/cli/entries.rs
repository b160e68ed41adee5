//! Describes log entries in a few words, for `dkv wal dump` and `dkv replay`. Values are left out.

use super::request::HexLease;
use crate::codec::from_bytes;
use crate::kv::{KeyRange, LeaseId, Op, Put, Txn};
use crate::machine::Command;
use crate::raft::{Bytes, Payload};

/// The most leases that are named for one entry.
const NAMED_LEASES_MAX: usize = 8;

pub(super) fn describe(payload: &Payload<Bytes>) -> String {
    match payload {
        Payload::Noop => "no-op".to_owned(),
        Payload::Configuration(members) => format!("members {members}"),
        Payload::Command(bytes) => match from_bytes(bytes) {
            Ok(decoded) => command(&decoded),
            Err(error) => format!("invalid command of {} bytes: {error}", bytes.len()),
        },
    }
}

fn command(command: &Command) -> String {
    match command {
        Command::Store(command) => store_op(&command.op),
        Command::Raise { level, .. } => format!("raise the feature level to {level}"),
        Command::Put(leased) if leased.lease == LeaseId::NONE => put(leased),
        Command::Put(leased) => format!("{}, lease {}", put(leased), HexLease(leased.lease.0)),
        Command::Txn(txn) => transaction(txn),
        Command::Compact(revision) => format!("compact at revision {}", revision.0),
        Command::Grant { id, ttl_seconds } => format!("grant lease {} for {ttl_seconds} s", HexLease(id.0)),
        Command::Revoke(id) => format!("revoke lease {}", HexLease(id.0)),
        Command::Renew(ids) => format!("renew {}", lease_list(ids.iter())),
        Command::Expire { term, leases } => {
            format!("expire {}, decided in term {term}", lease_list(leases.iter().map(|(id, _)| id)))
        }
        Command::Tick(count) => format!("advance the lease clock from {count}"),
    }
}

fn store_op(op: &Op) -> String {
    match op {
        Op::NoOp => "empty command".to_owned(),
        Op::Put(plain) => put(plain),
        Op::Del(delete) => match &delete.keys {
            KeyRange::One(key) => format!("delete {key:?}"),
            KeyRange::Between(from, until) => format!("delete {from:?} to {until:?}"),
            KeyRange::From(from) => format!("delete {from:?} and all later keys"),
        },
        Op::Txn(txn) => transaction(txn),
        Op::OpenSession => "open a session".to_owned(),
        Op::CloseSession { client } => format!("close session {}", client.0),
        Op::Note(note) => format!("metadata of member {:x}", note.member),
    }
}

fn put(put: &Put) -> String {
    format!("put {:?}, {} bytes", put.key, put.value.len())
}

fn transaction<O>(txn: &Txn<O>) -> String {
    let (compares, then, otherwise) = (txn.compares.len(), txn.then.len(), txn.otherwise.len());
    format!("transaction: {compares} conditions, {then} then operations, {otherwise} else operations")
}

fn lease_list<'a>(ids: impl ExactSizeIterator<Item = &'a LeaseId>) -> String {
    let count = ids.len();
    let named: Vec<_> = ids.take(NAMED_LEASES_MAX).map(|id| HexLease(id.0).to_string()).collect();
    let others =
        if count > named.len() { format!(" and {} more", count - named.len()) } else { String::new() };
    format!("{} {}{others}", if count == 1 { "lease" } else { "leases" }, named.join(", "))
}
