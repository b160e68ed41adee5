//! Describes log entries in a few words, for `dkv wal dump` and `dkv replay`. Values are left out.

use crate::cli::request::HexLease;
use crate::core::codec::DecodeError;
use crate::core::kv::{Blob, KeyRange, LeaseId, Op, Put, Txn};
use crate::core::machine::{self, Command, Decoded};
use crate::core::raft::{Bytes, Payload};
use crate::core::shard::{self, Change};
use crate::core::state_machine::{self, Envelope};
use crate::core::{auth, geo, takeover};

/// The most leases that are named for one entry.
const NAMED_LEASES_MAX: usize = 8;

pub(crate) fn describe(payload: &Payload<Bytes>) -> String {
    match payload {
        Payload::Noop => "no-op".to_owned(),
        Payload::Configuration(members) => format!("members {members}"),
        Payload::Command(bytes) => {
            entry(bytes).unwrap_or_else(|error| format!("invalid command of {} bytes: {error}", bytes.len()))
        }
    }
}

fn entry(bytes: &Bytes) -> Result<String, DecodeError> {
    let envelope = Envelope::open(bytes);
    let mut text = match envelope.command()? {
        state_machine::Command::Machine(Decoded::Put { put: plain, .. }) => put(&plain),
        state_machine::Command::Machine(Decoded::Other(decoded)) => command(&decoded),
        state_machine::Command::Auth(decoded) => auth_command(&decoded),
        state_machine::Command::Geo(decoded) => geo_command(&decoded),
        state_machine::Command::Shard(decoded) => shard_command(&decoded),
        state_machine::Command::Takeover(decoded) => format!("takeover: {}", takeover_command(&decoded)),
    };
    text.extend(envelope.clock.map(|clock| format!(", clock {clock}")));
    text.extend(envelope.caller.as_ref().map(by));
    Ok(text)
}

fn by(caller: &auth::Caller) -> String {
    caller.user().map(|user| format!(", by {user:?}")).unwrap_or_default()
}

fn auth_command(decoded: &auth::Command) -> String {
    use auth::Command;
    match decoded {
        Command::As(..) => unreachable!("the envelope holds the caller"),
        Command::Change(caller, change) => format!("change the accounts: {change:?}{}", by(caller)),
        Command::TokenKey(_) => "choose the key that signs tokens".to_owned(),
        Command::Copy(accounts) => format!("copy version {} of the accounts", accounts.summary.version),
    }
}

fn takeover_command(decoded: &takeover::Command) -> String {
    use takeover::{Command, Step};
    match decoded {
        Command::Start { source, .. } => format!("follow {:?}, cluster {:x}", source.urls, source.cluster),
        Command::Hold { attempt, millis } => format!("hold writes for up to {millis} ms, attempt {attempt}"),
        Command::Cancel { attempt, reason } => format!("cancel attempt {attempt}: {reason:?}"),
        Command::Abort => "abort".to_owned(),
        Command::Compact(revision) => format!("compact at revision {}", revision.0),
        Command::Open(session) => format!("open session {session:x}"),
        Command::Step { step, .. } => match step {
            Step::Begin { compacted, .. } => format!("copy a snapshot that is compacted at {}", compacted.0),
            Step::Clear => "remove keys of an outdated copy".to_owned(),
            Step::Batch { number, events, .. } => format!("batch {number} with {} changes", events.len()),
            Step::End { revision, .. } => format!("end the copy at revision {}", revision.0),
            Step::Accounts(_) => "copy the users and roles".to_owned(),
            Step::Leases { granted, ended } => {
                format!("copy {} leases, and end {}", granted.len(), ended.len())
            }
            Step::Switch { revision, .. } => format!("switch at revision {}", revision.0),
        },
    }
}

fn geo_command(decoded: &geo::Command) -> String {
    use geo::Command;
    match decoded {
        Command::Write { .. } => unreachable!("the envelope holds the clock"),
        Command::Identify(_) => "choose the cluster's id for links".to_owned(),
        Command::Link { peer, prefixes } => {
            format!("link {prefixes:?} to {:?}, cluster {:016x}", peer.name, peer.id)
        }
        Command::Unlink { name, prefix: Some(prefix) } => format!("unlink {prefix:?} from {name:?}"),
        Command::Unlink { name, prefix: None } => format!("unlink all prefixes from {name:?}"),
        Command::Forget(prefix) => format!("forget the stamps of {prefix:?}"),
        Command::Merge(geo::Batch { pull, changes, copied_from, .. }) => {
            let kind = if copied_from.is_some() { "keys" } else { "changes" };
            format!("merge {} {kind} of {:?} from cluster {:016x}", changes.len(), pull.prefix, pull.source)
        }
        Command::Tidy(_) => "tidy the stamps and tombstones".to_owned(),
    }
}

fn shard_command(command: &shard::Command) -> String {
    use shard::Command;
    match command {
        Command::Map(change) => map_change(change),
        Command::Found(slots) => format!("found the group with slots {slots}"),
        Command::Run { txn, .. } => match (&txn.compares[..], &txn.then[..]) {
            ([], [machine::Op::Put(plain)]) => put(plain),
            ([], [machine::Op::Delete(keys)]) => delete(&keys.keys),
            _ => transaction(txn),
        },
        Command::Prepare { txn, part, .. } => {
            format!("prepare {txn:?}: {} conditions, {} operations", part.compares.len(), part.ops.len())
        }
        Command::Decide { txn, record } => format!("commit {txn:?} in {} groups", record.len()),
        Command::Finish { txn, .. } => format!("finish {txn:?}"),
        Command::Abort(txn) => format!("abort {txn:?} unless it has committed"),
        Command::Forget(txn) => format!("delete the record of {txn:?}"),
        Command::Receive { epoch, slots } => format!("move {epoch}: receive slots {slots}"),
        Command::Import { epoch, page } => {
            let last = if page.is_last { ", and serve the slots" } else { "" };
            format!(
                "move {epoch}: import {} keys and {} deletions{last}",
                page.puts.len(),
                page.deletes.len()
            )
        }
        Command::Freeze { epoch, slots } => format!("move {epoch}: freeze slots {slots}"),
        Command::Release(epoch) => format!("move {epoch}: give up the slots"),
        Command::Enqueue { txn, is_ticket: true, .. } => format!("queue a ticket for {txn:?}"),
        Command::Enqueue { txn, part, .. } => {
            format!("queue {txn:?}: {} conditions, {} operations", part.compares.len(), part.ops.len())
        }
        Command::Renew(txn) => format!("renew the lock of {txn:?}"),
        Command::Suspend { epoch, slots, .. } => format!("move {epoch}: suspend slots {slots}, or commit"),
        Command::Resume(epoch) => format!("move {epoch}: resume the slots unless it has committed"),
        Command::Cancel { epoch, .. } => format!("move {epoch}: keep the slots unless it has committed"),
        Command::Discard(epoch) => format!("move {epoch}: discard the copy"),
        Command::Purge => "delete keys of other slots".to_owned(),
        Command::Compact(revision) => format!("compact at revision {}", revision.0),
    }
}

fn map_change(change: &Change) -> String {
    match change {
        Change::Found { groups, members } => format!("found {groups} groups on {} members", members.len()),
        Change::AddGroup { group, .. } => format!("add group {group}"),
        Change::RemoveGroup(group) => format!("begin to remove group {group}"),
        Change::MoveSlots { slots, to } => format!("move slots {slots} to group {to}"),
        Change::MoveReplica { group, from, to } => {
            format!("move group {group} from member {from:x} to {to:x}")
        }
        Change::Rebalance { members } => format!("rebalance over {} members", members.len()),
        Change::Switch(epoch) => format!("move {epoch}: switch to the target"),
        Change::EndMove(epoch) => format!("move {epoch}: end"),
        Change::Settle { group, version } => {
            format!("group {group} has the replicas of map version {version}")
        }
        Change::Cancel { epoch, .. } => format!("move {epoch}: cancel its change"),
        Change::Revert(epoch) => format!("move {epoch}: end without effect"),
        Change::Lead(leaders) => format!("choose the leaders of {} groups", leaders.len()),
        Change::Retire(group) => format!("remove group {group}"),
        Change::Start { group, member } => {
            format!("member {member:x} has started its replica of group {group}")
        }
        Change::Lose { group, replica } => format!("replica {replica:x} of group {group} is lost"),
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
        Command::ReadLease { term, millis } => format!("read lease of {millis} ms in term {term}"),
        Command::ReleaseReadLease(term) => format!("release the read lease of term {term}"),
        Command::Configure(setting) => format!("change a setting: {setting:?}"),
        Command::Limit(change) => format!("change a limit: {change:?}"),
        Command::CountQuota => "count keys for a new quota".to_owned(),
    }
}

fn store_op(op: &Op) -> String {
    match op {
        Op::NoOp => "empty command".to_owned(),
        Op::Put(plain) => put(plain),
        Op::Del(plain) => delete(&plain.keys),
        Op::Txn(txn) => transaction(txn),
        Op::OpenSession => "open a session".to_owned(),
        Op::CloseSession { client } => format!("close session {}", client.0),
        Op::Note(note) => format!("metadata of member {:x}", note.member),
    }
}

fn put(put: &Put<impl Blob>) -> String {
    format!("put {:?}, {} bytes", put.key.to_value(), put.value.as_slice().len())
}

fn delete(keys: &KeyRange) -> String {
    match keys {
        KeyRange::One(key) => format!("delete {key:?}"),
        KeyRange::Between(from, until) => format!("delete {from:?} to {until:?}"),
        KeyRange::From(from) => format!("delete {from:?} and all later keys"),
    }
}

fn transaction<O>(txn: &Txn<O>) -> String {
    let compares = txn.compares.len();
    let then = txn.then.len();
    let otherwise = txn.otherwise.len();
    format!("transaction: {compares} conditions, {then} then operations, {otherwise} else operations")
}

fn lease_list<'a>(ids: impl ExactSizeIterator<Item = &'a LeaseId>) -> String {
    let count = ids.len();
    let named: Vec<_> = ids.take(NAMED_LEASES_MAX).map(|id| HexLease(id.0).to_string()).collect();
    let others =
        if count > named.len() { format!(" and {} more", count - named.len()) } else { String::new() };
    format!("{} {}{others}", if count == 1 { "lease" } else { "leases" }, named.join(", "))
}
