//! The notation in which scenarios list commands, and counterexamples show them.
//!
//! ```text
//! command      raise [3|4|stale] | compact REVISION | tick [COUNT] | set NAME VALUE | read-lease | release
//!              | grant LEASE [for SECONDS] | revoke LEASE | renew LEASE… | expire (LEASE of INDEX)… [deposed]
//!              | put… | delete… | new put… | txn TRANSACTION | old put… | old txn TRANSACTION
//!              | noop | note | open | close SESSION | session SESSION SEQUENCE command
//!              | quota PREFIX keys|bytes NUMBER [log] | unquota PREFIX | count | limit CLIENT WRITES | unlimit CLIENT
//! CLIENT       USER | cn=NAME | ADDRESS | default
//! TRANSACTION  [if COMPARE and COMPARE… then] OPERATION, OPERATION… [else OPERATION, OPERATION…]
//! OPERATION    put KEY [lease LEASE] [prev] [same-value] [same-lease] | delete KEYS [prev]
//!              | get KEYS [at REVISION] [limit NUMBER] [count] [keys] | (TRANSACTION)
//! COMPARE      KEYS=VALUE | KEYS version=N | KEYS created=N | KEYS modified=N | KEYS lease=N, also with ! < >
//! KEYS         KEY | FROM..UNTIL | FROM.. | *
//! ```
//!
//! As in a server, a put without a lease and a delete have the encoding of level 1. `old` and `new` choose an encoding.
//! A list may abbreviate: `put [a|b]` stands for `put a` and `put b`.

use dkv::codec::to_bytes;
use dkv::kv::{
    self, ClientId, Compare, Delete, KeyRange, LeaseId, MemberNote, Members, Put, Range, Relation, Revision,
    SimpleOp, Target, TxnOp,
};
use dkv::machine::{
    Command, EntryLimits, Level, LimitChange, Mode, Op, Principal, Quota, RateLimit, ReferenceEngine,
    Response, Setting, Txn, members_digest,
};
use dkv::raft::{Entry, EntryId, Index, NodeId, Payload, Term};
use dkv::state_machine::{Proposal, RuleSet, StateMachine};

use super::bugs::Injected;

pub(super) type Member = StateMachine<ReferenceEngine, RuleSet<Injected>>;

const TERM: Term = Term(1);

/// Writes out the abbreviations of a list.
pub(crate) fn expand(patterns: &[impl AsRef<str>]) -> Vec<String> {
    let expand_one = |pattern: &str| {
        let Some((before, rest)) = pattern.split_once('[') else { return vec![pattern.to_owned()] };
        let (choices, after) = rest.split_once(']').expect("a bracket is closed");
        expand(&Vec::from_iter(choices.split('|').map(|choice| format!("{before}{choice}{after}"))))
    };
    patterns.iter().flat_map(|pattern| expand_one(pattern.as_ref())).collect()
}

pub(crate) fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

fn lease(text: &str) -> LeaseId {
    LeaseId(number(text))
}

pub(crate) fn keys(text: &str) -> KeyRange {
    match text.split_once("..") {
        None if text == "*" => KeyRange::all(),
        None => KeyRange::One(text.into()),
        Some((from, "")) => KeyRange::From(from.into()),
        Some((from, until)) => KeyRange::Between(from.into(), until.into()),
    }
}

/// Splits a text at each separator that is outside all parentheses.
fn split<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (at, _) in text.match_indices(separator) {
        if text[..at].matches('(').count() == text[..at].matches(')').count() {
            parts.push(&text[start..at]);
            start = at + separator.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

fn compare(text: &str) -> Compare {
    let at = text.find(['=', '!', '<', '>']).expect("a compare has a relation");
    let relation = match &text[at..=at] {
        "=" => Relation::Equal,
        "!" => Relation::NotEqual,
        "<" => Relation::Less,
        _ => Relation::Greater,
    };
    let (range, field) = text[..at].split_once(' ').unwrap_or((&text[..at], ""));
    let operand = &text[at + 1..];
    let target = match field {
        "" => Target::Value(operand.into()),
        "version" => Target::Version(number(operand)),
        "created" => Target::CreateRevision(number(operand)),
        "modified" => Target::ModRevision(number(operand)),
        "lease" => Target::Lease(lease(operand)),
        _ => panic!("unknown compare {text:?}"),
    };
    Compare { keys: keys(range), target, relation }
}

fn operation(text: &str, value: &str) -> Op {
    if let Some(nested) = text.strip_prefix('(').and_then(|text| text.strip_suffix(')')) {
        return Op::Txn(txn(nested, value));
    }
    let words = Vec::from_iter(text.split(' '));
    let has = |flag| words[2..].contains(&flag);
    let option = |name| words[2..].windows(2).find(|pair| pair[0] == name).map(|pair| pair[1]);
    match words[..] {
        ["put", key, ..] => Op::Put(Put {
            lease: option("lease").map_or(LeaseId::NONE, lease),
            prev_kv: has("prev"),
            ignore_value: has("same-value"),
            ignore_lease: has("same-lease"),
            ..Put::new(key, if has("same-value") { "" } else { value })
        }),
        ["delete", range, ..] => Op::Delete(Delete { keys: keys(range), prev_kv: has("prev") }),
        ["get", range, ..] => {
            let limit = option("limit").map_or(0, number);
            let count_only = has("count");
            let keys_only = has("keys");
            Op::Range(
                Range { keys: keys(range), limit, count_only, keys_only },
                option("at").map(number).map(Revision),
            )
        }
        _ => panic!("unknown operation {text:?}"),
    }
}

/// Parses a transaction. Its puts write `value`.
pub(crate) fn txn(text: &str, value: &str) -> Txn {
    let (compares, branches) = match text.strip_prefix("if ").and_then(|text| text.split_once(" then ")) {
        Some((compares, branches)) => (compares.split(" and ").map(compare).collect(), branches),
        None => (Vec::new(), text),
    };
    let mut branches = split(branches, " else ")
        .into_iter()
        .map(|ops| split(ops, ", ").into_iter().map(|op| operation(op, value)).collect());
    Txn {
        compares,
        then: branches.next().unwrap_or_default(),
        otherwise: branches.next().unwrap_or_default(),
    }
}

/// The same transaction at level 1, unless it nests too deeply or reads at a revision.
pub(crate) fn of_level_1(txn: &Txn) -> Option<kv::Txn> {
    fn convert<O>(txn: &Txn, of_op: fn(&Op) -> Option<O>) -> Option<kv::Txn<O>> {
        let [then, otherwise] =
            [&txn.then, &txn.otherwise].map(|ops| ops.iter().map(of_op).collect::<Option<_>>());
        Some(kv::Txn { compares: txn.compares.clone(), then: then?, otherwise: otherwise? })
    }
    fn simple(op: &Op) -> Option<SimpleOp> {
        match op.clone() {
            Op::Range(range, None) => Some(SimpleOp::Range(range)),
            Op::Put(put) => Some(SimpleOp::Put(put)),
            Op::Delete(delete) => Some(SimpleOp::Delete(delete)),
            _ => None,
        }
    }
    convert(txn, |op| match op {
        Op::Txn(nested) => convert(nested, simple).map(TxnOp::Txn),
        _ => simple(op).map(TxnOp::Simple),
    })
}

fn setting(name: &str, value: &str) -> Setting {
    match name {
        "auto-replace" => Setting::AutoReplace(value == "on"),
        "dead-after" => Setting::DeadAfterMillis(number(value)),
        "open-join" => Setting::OpenJoin(value == "on"),
        "leader-region" => Setting::LeaderRegion(value.parse().ok().filter(|_| value != "none")),
        "read-lease" => Setting::ReadLeaseMillis(number(value)),
        "removed-keys" => {
            Setting::EntryLimits(EntryLimits::new(number(value), EntryLimits::HIGHEST.loaded_bytes))
        }
        _ => panic!("unknown setting {name:?}"),
    }
}

fn principal(text: &str) -> Principal {
    match (text.parse(), text.strip_prefix("cn=")) {
        (Ok(address), _) => Principal::Address(address),
        (_, Some(name)) => Principal::Certificate(name.to_owned()),
        _ if text == "default" => Principal::Default,
        _ => Principal::User(text.to_owned()),
    }
}

/// The prefix `*` is the empty one.
fn limit_change(words: &[&str]) -> LimitChange {
    let prefix = words[1].trim_end_matches('*').into();
    let mode = if words.ends_with(&["log"]) { Mode::LogOnly } else { Mode::Enforce };
    match *words {
        ["quota", _, "keys", limit, ..] => {
            LimitChange::SetQuota(Quota::new(prefix, Some(number(limit)), None, mode))
        }
        ["quota", _, "bytes", limit, ..] => {
            LimitChange::SetQuota(Quota::new(prefix, None, Some(number(limit)), mode))
        }
        ["unquota", _] => LimitChange::RemoveQuota(prefix),
        ["limit", client, writes] => {
            let mut limit = RateLimit::new(principal(client), mode);
            limit.writes = Some(number(writes));
            LimitChange::SetRate(limit)
        }
        ["unlimit", client] => LimitChange::RemoveRate(principal(client)),
        _ => panic!("unknown change of a limit {words:?}"),
    }
}

/// Parses a command. Its puts write `value`.
pub(crate) fn command(text: &str, value: &str) -> Command {
    let words = Vec::from_iter(text.split(' '));
    let after = |count: usize| words[count..].join(" ");
    let old = |op| Command::from(kv::Command::new(op));
    let digest = members_digest(&Members::default());
    match words[..] {
        ["raise"] => Command::Raise { level: Level::HISTORY, digest },
        ["raise", "3"] => Command::Raise { level: Level::QUEUES, digest },
        ["raise", "4"] => Command::Raise { level: Level::EPOCHS, digest },
        ["raise", "stale"] => Command::Raise { level: Level::HISTORY, digest: !digest },
        ["compact", revision] => Command::Compact(Revision(number(revision))),
        ["grant", id] => Command::Grant { id: lease(id), ttl_seconds: 10 },
        ["grant", id, "for", seconds] => Command::Grant { id: lease(id), ttl_seconds: number(seconds) },
        ["revoke", id] => Command::Revoke(lease(id)),
        ["renew", ref ids @ ..] => Command::Renew(ids.iter().map(|id| lease(id)).collect()),
        ["expire", ref rest @ ..] => Command::Expire {
            term: if rest.contains(&"deposed") { Term(0) } else { TERM },
            leases: rest
                .as_chunks()
                .0
                .iter()
                .map(|[id, _, index]| (lease(id), Index(number(index))))
                .collect(),
        },
        ["tick"] => Command::Tick(0),
        ["tick", count] => Command::Tick(number(count)),
        ["set", name, value] => Command::Configure(setting(name, value)),
        ["quota" | "unquota" | "limit" | "unlimit", ..] => Command::Limit(limit_change(&words)),
        ["count"] => Command::CountQuota,
        ["read-lease"] => Command::ReadLease { term: TERM, millis: 100 },
        ["release"] => Command::ReleaseReadLease(TERM),
        ["txn", ..] => Command::Txn(txn(&after(1), value)),
        ["old", "txn", ..] => old(kv::Op::Txn(of_level_1(&txn(&after(2), value)).expect("level 1 has it"))),
        ["noop"] => old(kv::Op::NoOp),
        ["note"] => old(kv::Op::Note(MemberNote { member: NodeId(1), known: None, note: "note".into() })),
        ["open"] => old(kv::Op::OpenSession),
        ["close", session] => old(kv::Op::CloseSession { client: ClientId(number(session)) }),
        ["session", session, sequence, ..] => {
            let Command::Store(inner) = command(&after(3), value) else {
                panic!("{text:?} is not of level 1")
            };
            kv::Command::tagged(ClientId(number(session)), number(sequence), inner.op).into()
        }
        ["old" | "new", ..] => single_write(&after(1), words[0], value),
        _ => single_write(text, "", value),
    }
}

/// A put or a delete outside a transaction. `encoding` is `old`, `new`, or empty for the one that a server chooses.
fn single_write(text: &str, encoding: &str, value: &str) -> Command {
    let old = |op| Command::from(kv::Command::new(op));
    match (encoding, operation(text, value)) {
        ("new", Op::Put(put)) => Command::Put(put),
        // A put of level 1 would not attach its key to the lease.
        ("", Op::Put(put)) if put.lease != LeaseId::NONE => Command::Put(put),
        (_, Op::Put(put)) => old(kv::Op::Put(put)),
        (_, Op::Delete(delete)) => old(kv::Op::Del(delete)),
        _ => panic!("{text:?} needs a transaction"),
    }
}

/// The entry after `applied`, with this command. The value of a put names its entry.
pub(super) fn entry(text: &str, applied: EntryId) -> (EntryId, Command) {
    let index = applied.index.next();
    (EntryId::new(TERM, index), command(text, &index.0.to_string()))
}

/// The entry after `applied`, with these bytes.
pub(crate) fn entry_after(applied: EntryId, command: &[u8]) -> Entry<dkv::raft::Bytes> {
    Entry { id: EntryId::new(TERM, applied.index.next()), payload: Payload::Command(command.into()) }
}

/// Applies a command as the member's next entry.
pub(super) fn apply(member: &mut Member, text: &str) -> Response {
    let (_, command) = entry(text, member.applied());
    let response = member.apply(&entry_after(member.applied(), &to_bytes(&command)));
    let reply = response.expect("the command is valid").and_then(Command::reply);
    let (response, _) = reply.expect("a command has a response");
    response
}
