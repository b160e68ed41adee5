//! Generates random ranges, puts, deletes and transactions. They use few keys and leases so that they conflict, combine all
//! options, and are sometimes invalid. They hold [distances](Revisions::resolve) in place of revisions.

use dkv::api::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp, TargetUnion, TxnRequest,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// With the keys of two locks, a store has at most twelve keys. etcd's sort is stable up to that size.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"c", b"\xff", b"\xff\xff"];

/// The distance of the compacted revision. Its two neighbours have the neighbouring distances.
pub(super) const COMPACTED: i64 = 1000;

/// The distance of a negative revision.
pub(super) const NEGATIVE: i64 = -1000;

/// The bounds of a store's history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Revisions {
    pub(super) compacted: i64,
    pub(super) current: i64,
}

impl Revisions {
    /// The revision at a distance: 0 stays 0, 1 is the current revision, 2 the one before, and -1 the next.
    pub(super) fn resolve(self, distance: i64) -> i64 {
        match distance {
            0 => 0,
            NEGATIVE => -3,
            ..0 => self.current - distance,
            _ if distance >= COMPACTED - 1 => self.compacted + distance - COMPACTED,
            _ => (self.current + 1 - distance).max(1),
        }
    }
}

pub(super) fn request() -> impl Strategy<Value = Request> {
    prop_oneof![
        8 => put().prop_map(Request::Put),
        6 => range(2).prop_map(Request::Range),
        2 => delete().prop_map(Request::DeleteRange),
        6 => txn().prop_map(Request::Txn),
    ]
}

/// True with a probability of one in `times`.
pub(super) fn rarely(times: u32) -> impl Strategy<Value = bool> {
    prop_oneof![times - 1 => Just(false), 1 => Just(true)]
}

pub(super) fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![80 => select(KEYS.to_vec()).prop_map(<[u8]>::to_vec), 1 => Just(Vec::new())]
}

/// A key and the end of a range.
pub(super) fn keys() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let end = prop_oneof![4 => Just(Vec::new()), 2 => Just(vec![0]), 4 => key()];
    prop_oneof![9 => (key(), end), 1 => Just((vec![0], vec![0]))]
}

pub(super) fn value() -> impl Strategy<Value = Vec<u8>> {
    select(vec![&b""[..], b"1", b"2", b"10", b"\xff\0"]).prop_map(<[u8]>::to_vec)
}

/// A lease that may exist.
pub(super) fn lease() -> impl Strategy<Value = i64> {
    select(vec![1, 1, 1, 0xab, 0xab, i64::MAX, -5])
}

/// The distance of a revision that a request reads, watches from or compacts at.
pub(super) fn revision() -> impl Strategy<Value = i64> {
    prop_oneof![
        6 => 1..5_i64,
        4 => 5..30_i64,
        4 => COMPACTED - 1..=COMPACTED + 1,
        2 => -3..0_i64,
        1 => select(vec![0, NEGATIVE]),
    ]
}

/// The distance of a revision that a request compares with.
fn distance() -> impl Strategy<Value = i64> {
    prop_oneof![3 => Just(0), 1 => 1..12_i64]
}

/// The number of a sort's order or target, often the usual one.
fn choice(known: i32) -> impl Strategy<Value = i32> {
    prop_oneof![2 => Just(0), 2 => 0..known]
}

/// For each read that names a revision, `plain` reads name none.
fn range(plain: u32) -> impl Strategy<Value = RangeRequest> {
    let revision = prop_oneof![plain => Just(0), 1 => revision()];
    let limit = select(vec![0, 0, 0, 1, 2, 3, 20, -1]);
    let filters = (distance(), distance(), distance(), distance(), rarely(3));
    let flags = (any::<bool>(), rarely(5), rarely(8));
    (keys(), revision, limit, choice(3), choice(5), flags, filters).prop_map(
        |((key, range_end), revision, limit, sort_order, sort_target, flags, filters)| {
            let (serializable, keys_only, count_only) = flags;
            let (min_mod, max_mod, min_create, max_create, is_filtered) = filters;
            let filter = |distance| if is_filtered { distance } else { 0 };
            RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order,
                sort_target,
                serializable,
                keys_only,
                count_only,
                min_mod_revision: filter(min_mod),
                max_mod_revision: filter(max_mod),
                min_create_revision: filter(min_create),
                max_create_revision: filter(max_create),
            }
        },
    )
}

fn put() -> impl Strategy<Value = PutRequest> {
    let lease = prop_oneof![4 => Just(0), 1 => lease()];
    (key(), value(), lease, any::<bool>(), rarely(6), rarely(6)).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| {
            // Usually omits the fields that conflict with the option.
            let value = if ignore_value && value != b"10" { Vec::new() } else { value };
            PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (keys(), any::<bool>()).prop_map(|((key, range_end), prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn target() -> impl Strategy<Value = TargetUnion> {
    prop_oneof![
        (0..4_i64).prop_map(TargetUnion::Version),
        distance().prop_map(TargetUnion::CreateRevision),
        distance().prop_map(TargetUnion::ModRevision),
        value().prop_map(TargetUnion::Value),
        prop_oneof![Just(0), lease()].prop_map(TargetUnion::Lease),
    ]
}

/// The number of the target that a compare with this operand usually has.
fn usual_target(operand: &TargetUnion) -> i32 {
    match operand {
        TargetUnion::Version(_) => 0,
        TargetUnion::CreateRevision(_) => 1,
        TargetUnion::ModRevision(_) => 2,
        TargetUnion::Value(_) => 3,
        TargetUnion::Lease(_) => 4,
    }
}

fn compare() -> impl Strategy<Value = Compare> {
    (keys(), 0..4, target(), 0..5, rarely(12)).prop_map(
        |((key, range_end), result, operand, other_target, is_odd)| {
            let target = if is_odd { other_target } else { usual_target(&operand) };
            Compare { result, target, key, target_union: Some(operand), range_end }
        },
    )
}

fn simple() -> impl Strategy<Value = RequestOp> {
    let request = prop_oneof![
        40 => put().prop_map(|request| Some(Request::Put(request))),
        // etcd documents that a negative revision means the current one. In a transaction it calls it compacted.
        30 => range(6).prop_map(|request| {
            let revision = if request.revision == NEGATIVE { 0 } else { request.revision };
            Some(Request::Range(RangeRequest { revision, ..request }))
        }),
        20 => delete().prop_map(|request| Some(Request::DeleteRange(request))),
        1 => Just(None),
    ];
    request.prop_map(|request| RequestOp { request })
}

fn txn_of<S: Strategy<Value = RequestOp>>(step: impl Fn() -> S) -> impl Strategy<Value = TxnRequest> {
    (vec(compare(), 0..3), vec(step(), 0..5), vec(step(), 0..4))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
}

fn nest(txn: TxnRequest) -> RequestOp {
    RequestOp { request: Some(Request::Txn(txn)) }
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let once = || prop_oneof![5 => simple(), 1 => txn_of(simple).prop_map(nest)].boxed();
    let twice = move || prop_oneof![4 => simple(), 1 => txn_of(once).prop_map(nest)];
    // A chain of transactions, each in the branch that its parent takes. Some are deeper than the limit.
    let depth = prop_oneof![3..20, 120..132];
    let deep = (txn_of(simple), depth).prop_map(|(innermost, depth)| {
        let never = Compare { key: b"none".to_vec(), result: 1, ..Compare::default() };
        (0..depth).fold(innermost, |inner, level| match level % 3 {
            0 => TxnRequest { compare: vec![never.clone()], success: Vec::new(), failure: vec![nest(inner)] },
            _ => TxnRequest { success: vec![nest(inner)], ..TxnRequest::default() },
        })
    });
    // As many steps as are allowed, and more; nested ones share the number.
    let many = (simple(), 120..135_usize, 0..12_usize).prop_map(|(step, count, nested)| {
        let within = TxnRequest { success: vec![step.clone(); nested], ..TxnRequest::default() };
        let mut success = vec![step; count];
        success.push(nest(within));
        TxnRequest { success, ..TxnRequest::default() }
    });
    prop_oneof![60 => txn_of(once), 20 => txn_of(twice), 2 => deep, 1 => many].prop_map(|mut txn| {
        if has_open_ended_delete(&txn) {
            clear_ignore_options(&mut txn);
        }
        txn
    })
}

/// Whether a transaction deletes a range without an end.
fn has_open_ended_delete(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|step| match &step.request {
        Some(Request::DeleteRange(delete)) => delete.range_end == [0],
        Some(Request::Txn(nested)) => has_open_ended_delete(nested),
        _ => false,
    })
}

/// Clears `ignore_value` and `ignore_lease`. etcd exits if the same transaction has just deleted the key of such a put.
fn clear_ignore_options(txn: &mut TxnRequest) {
    for step in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut step.request {
            Some(Request::Put(put)) => {
                put.ignore_value = false;
                put.ignore_lease = false;
            }
            Some(Request::Txn(nested)) => clear_ignore_options(nested),
            _ => {}
        }
    }
}

/// Replaces the distances of a request by revisions.
pub(super) fn resolve(revisions: Revisions, request: &mut Request) {
    let revision = |distance: &mut i64| *distance = revisions.resolve(*distance);
    match request {
        Request::Range(range) => {
            revision(&mut range.revision);
            revision(&mut range.min_mod_revision);
            revision(&mut range.max_mod_revision);
            revision(&mut range.min_create_revision);
            revision(&mut range.max_create_revision);
        }
        Request::Put(_) | Request::DeleteRange(_) => {}
        Request::Txn(txn) => {
            for compare in &mut txn.compare {
                if let Some(TargetUnion::CreateRevision(distance) | TargetUnion::ModRevision(distance)) =
                    &mut compare.target_union
                {
                    revision(distance);
                }
            }
            let steps = txn.success.iter_mut().chain(&mut txn.failure);
            steps.filter_map(|step| step.request.as_mut()).for_each(|request| resolve(revisions, request));
        }
    }
}
