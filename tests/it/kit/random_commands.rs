//! Random commands on a few keys and leases, so that they often conflict.

use dkv::kv::{
    self, ClientId, Compare, Delete, KeyRange, LeaseId, MemberNote, Put, Range, Relation, Revision, SimpleOp,
    Target, TxnOp,
};
use dkv::machine::{Command, Level, Op, TTL_SECONDS_MAX};
use dkv::raft::{Bytes, Index, NodeId, Term};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

/// Prefixes of each other, with the bytes that the history's escaping uses.
const KEYS: &[&[u8]] = &[b"", b"\0", b"a", b"a\0", b"a\0\0", b"a\0\xff", b"a\x01", b"ab", b"b", b"\xff\xff"];

/// One key is hot, so that it gets more versions than a read steps over.
fn key() -> impl Strategy<Value = Bytes> {
    prop_oneof![1 => Just(&b"a"[..]), 2 => select(KEYS)].prop_map(Bytes::from)
}

pub(crate) fn keys() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        3 => key().prop_map(KeyRange::One),
        2 => (key(), key()).prop_map(|(from, until)| KeyRange::Between(from, until)),
        1 => key().prop_map(KeyRange::From),
    ]
}

/// A negative id sorts last in the tables.
fn lease() -> impl Strategy<Value = LeaseId> {
    select(vec![1, 1, 256, -1, 0]).prop_map(LeaseId)
}

fn value() -> impl Strategy<Value = Bytes> {
    vec(0..3u8, 0..3).prop_map(Bytes::from)
}

pub(crate) fn put() -> impl Strategy<Value = Put> {
    (key(), value(), option::of(lease()), 0..32u8, any::<bool>()).prop_map(
        |(key, value, lease, rare, prev_kv)| Put {
            key,
            value: if rare == 0 { Bytes::default() } else { value },
            lease: lease.unwrap_or(LeaseId::NONE),
            ignore_value: rare < 2,
            ignore_lease: (2..5).contains(&rare),
            prev_kv,
        },
    )
}

pub(crate) fn delete() -> impl Strategy<Value = Delete> {
    (keys(), any::<bool>()).prop_map(|(keys, prev_kv)| Delete { keys, prev_kv })
}

fn range() -> impl Strategy<Value = Range> {
    (keys(), 0..3u64, 0..6u8).prop_map(|(keys, limit, form)| Range {
        keys,
        limit,
        count_only: form == 0,
        keys_only: form == 1,
    })
}

/// A distance from the next revision, which `aim` in the tests of `machine` resolves.
fn age() -> impl Strategy<Value = Revision> {
    prop_oneof![4 => 0..6u64, 1 => 0..60u64].prop_map(Revision)
}

fn txn<O: std::fmt::Debug>(op: impl Strategy<Value = O> + Clone) -> impl Strategy<Value = kv::Txn<O>> {
    let target = prop_oneof![
        value().prop_map(Target::Value),
        (-1..3i64).prop_map(Target::Version),
        (0..20i64).prop_map(Target::CreateRevision),
        (0..20i64).prop_map(Target::ModRevision),
        lease().prop_map(Target::Lease),
    ];
    let relation = select(vec![Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater]);
    let compare =
        (keys(), target, relation).prop_map(|(keys, target, relation)| Compare { keys, target, relation });
    (vec(compare, 0..2), vec(op.clone(), 0..4), vec(op, 0..3))
        .prop_map(|(compares, then, otherwise)| kv::Txn { compares, then, otherwise })
}

pub(crate) fn level_1_txn() -> impl Strategy<Value = kv::Txn> {
    let simple = prop_oneof![
        range().prop_map(SimpleOp::Range),
        put().prop_map(SimpleOp::Put),
        delete().prop_map(SimpleOp::Delete)
    ]
    .boxed();
    txn(prop_oneof![4 => simple.clone().prop_map(TxnOp::Simple), 1 => txn(simple).prop_map(TxnOp::Txn)]
        .boxed())
}

fn level_1() -> impl Strategy<Value = kv::Command> {
    let note = (option::of(value()), value()).prop_map(|(known, note)| MemberNote {
        member: NodeId(1),
        known,
        note,
    });
    let op = prop_oneof![
        16 => put().prop_map(kv::Op::Put),
        3 => delete().prop_map(kv::Op::Del),
        4 => level_1_txn().prop_map(kv::Op::Txn),
        1 => note.prop_map(kv::Op::Note),
        1 => Just(kv::Op::OpenSession),
    ];
    (op, option::weighted(0.1, (1..6u64, 1..3u64))).prop_map(|(op, session)| match session {
        Some((client, sequence)) => kv::Command::tagged(ClientId(client), sequence, op),
        None => kv::Command::new(op),
    })
}

/// Any command. The tests of `machine` pass it through `aim` to make it fit a state.
pub(crate) fn command() -> impl Strategy<Value = Command> {
    let simple = prop_oneof![
        2 => (range(), option::of(age())).prop_map(|(range, age)| Op::Range(range, age)),
        3 => put().prop_map(Op::Put),
        2 => delete().prop_map(Op::Delete),
    ];
    let op = simple.prop_recursive(3, 6, 2, |op| txn(op).prop_map(Op::Txn)).boxed();
    let is_stale = || prop::bool::weighted(0.2).prop_map(u64::from);
    let expired = vec((lease(), is_stale().prop_map(Index)), 0..4);
    let ttl = select(vec![0, 1, 5, 5, TTL_SECONDS_MAX, TTL_SECONDS_MAX + 1]);
    prop_oneof![
        20 => level_1().prop_map(Command::Store),
        3 => is_stale().prop_map(|digest| Command::Raise { level: Level::HISTORY, digest: digest as u32 }),
        10 => put().prop_map(Command::Put),
        14 => txn(op).prop_map(Command::Txn),
        2 => age().prop_map(Command::Compact),
        7 => (lease(), ttl).prop_map(|(id, ttl_seconds)| Command::Grant { id, ttl_seconds }),
        1 => lease().prop_map(Command::Revoke),
        1 => vec(lease(), 0..4).prop_map(Command::Renew),
        2 => (is_stale(), expired).prop_map(|(term, leases)| Command::Expire { term: Term(term), leases }),
        1 => is_stale().prop_map(Command::Tick),
    ]
}
