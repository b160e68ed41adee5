//! The notation in which scenarios list commands, and counterexamples show them.
//!
//! ```text
//! raise | compact REVISION | grant LEASE | revoke LEASE | renew LEASE | expire LEASE of INDEX | tick
//! put KEY | put KEY lease LEASE | delete KEYS | txn OPERATION, OPERATION… (these, and get KEYS at REVISION)
//! ```
//!
//! `KEYS` is one key, or `*` for all. As in a server, a put without a lease and a delete have the encoding of level 1.

use dkv::codec::to_bytes;
use dkv::kv::{self, Delete, KeyRange, LeaseId, Members, Put, Range, Revision};
use dkv::machine::{Command, Level, Op, ReferenceEngine, Response, Txn, members_digest};
use dkv::raft::{Entry, EntryId, Index, Payload, Term};
use dkv::state_machine::{Proposal, RuleSet, StateMachine};

use super::bugs::Injected;

pub(super) type Member = StateMachine<ReferenceEngine, RuleSet<Injected>>;

const TERM: Term = Term(1);

fn number(text: &str) -> u64 {
    text.parse().expect("a script has a number here")
}

fn lease(text: &str) -> LeaseId {
    LeaseId(number(text).cast_signed())
}

pub(super) fn keys(text: &str) -> KeyRange {
    if text == "*" { KeyRange::all() } else { KeyRange::One(text.into()) }
}

/// The value of a put names its entry.
fn operation(text: &str, index: Index) -> Op {
    let put = |key: &str| Put::new(key, index.0.to_string().as_str());
    match text.split(' ').collect::<Vec<&str>>()[..] {
        ["put", key] => Op::Put(put(key)),
        ["put", key, "lease", id] => Op::Put(Put { lease: lease(id), ..put(key) }),
        ["delete", range] => Op::Delete(Delete::new(keys(range))),
        ["get", range, "at", revision] => {
            Op::Range(Range::new(keys(range)), Some(Revision(number(revision))))
        }
        _ => panic!("unknown operation {text:?}"),
    }
}

/// The entry after `applied`, with this command.
pub(super) fn entry(text: &str, applied: EntryId) -> (EntryId, Command) {
    let index = applied.index.next();
    let command = match text.split(' ').collect::<Vec<&str>>()[..] {
        ["raise"] => Command::Raise { level: Level::HISTORY, digest: members_digest(&Members::default()) },
        ["compact", revision] => Command::Compact(Revision(number(revision))),
        ["grant", id] => Command::Grant { id: lease(id), ttl_seconds: 10 },
        ["revoke", id] => Command::Revoke(lease(id)),
        ["renew", id] => Command::Renew(vec![lease(id)]),
        ["expire", id, "of", renewed] => {
            Command::Expire { term: TERM, leases: vec![(lease(id), Index(number(renewed)))] }
        }
        ["tick"] => Command::Tick(0),
        ["txn", ..] => {
            let then = text["txn ".len()..].split(", ").map(|text| operation(text, index)).collect();
            Command::Txn(Txn { compares: Vec::new(), then, otherwise: Vec::new() })
        }
        _ => match operation(text, index) {
            Op::Put(put) if put.lease != LeaseId::NONE => Command::Put(put),
            Op::Put(put) => kv::Command::new(kv::Op::Put(put)).into(),
            Op::Delete(delete) => kv::Command::new(kv::Op::Del(delete)).into(),
            _ => panic!("{text:?} needs a transaction"),
        },
    };
    (EntryId::new(TERM, index), command)
}

/// Applies a command as the member's next entry.
pub(super) fn apply(member: &mut Member, text: &str) -> Response {
    let (id, command) = entry(text, member.applied());
    let entry = Entry { id, payload: Payload::Command(to_bytes(&command).into()) };
    let response = member.apply(&entry).expect("the command is valid");
    response.and_then(Command::reply).expect("a command has a response").0
}
