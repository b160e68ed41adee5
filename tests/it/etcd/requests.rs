//! Generates random requests. They use few keys so that they conflict, combine all options, and are sometimes
//! invalid. Revisions are generated relative to the current revision: see [`at`].

use dkv::api::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp, TargetUnion, TxnRequest,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// At most twelve: etcd sorts so few of them in a way that keeps equals in the order of keys.
const KEYS: [&[u8]; 11] = [b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"c", b"d", b"\xff", b"\xff\xff"];

/// Requests that follow each other.
pub(super) fn case() -> impl Strategy<Value = Vec<Request>> {
    vec(request(), 1..200)
}

fn request() -> impl Strategy<Value = Request> {
    prop_oneof![
        8 => put().prop_map(Request::Put),
        6 => range(6).prop_map(Request::Range),
        2 => delete().prop_map(Request::DeleteRange),
        6 => txn().prop_map(Request::Txn),
    ]
}

/// True once in `times`.
fn rarely(times: u32) -> impl Strategy<Value = bool> {
    prop_oneof![times - 1 => Just(false), 1 => Just(true)]
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![80 => select(KEYS.to_vec()).prop_map(<[u8]>::to_vec), 1 => Just(Vec::new())]
}

/// A key and the end of a range.
fn keys() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let end = prop_oneof![4 => Just(Vec::new()), 2 => Just(vec![0]), 4 => key()];
    prop_oneof![9 => (key(), end), 1 => Just((vec![0], vec![0]))]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    select(vec![&b""[..], b"1", b"2", b"10", b"\xff\0"]).prop_map(<[u8]>::to_vec)
}

/// 0, or so many revisions before the next one, so that 1 is the present.
fn distance() -> impl Strategy<Value = i64> {
    prop_oneof![3 => Just(0), 1 => 1..12_i64]
}

/// The number of a sort's order or target, often the usual one.
fn choice(known: i32) -> impl Strategy<Value = i32> {
    prop_oneof![2 => Just(0), 2 => 0..known]
}

/// For each read at the present or a future revision, `plain` reads name none.
fn range(plain: usize) -> impl Strategy<Value = RangeRequest> {
    let revision = [vec![0; plain], vec![1, -1]].concat();
    let limit = select(vec![0, 0, 0, 1, 2, 3, 20, -1]);
    let filters = (distance(), distance(), distance(), distance(), rarely(3));
    let flags = (any::<bool>(), rarely(5), rarely(8));
    (keys(), select(revision), limit, choice(3), choice(5), flags, filters).prop_map(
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
    // No lease exists.
    let lease = rarely(40).prop_map(|has_lease| i64::from(has_lease) * 7);
    (key(), value(), lease, any::<bool>(), rarely(6), rarely(6)).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| {
            // Mostly without what contradicts it.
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
        (0..2_i64).prop_map(TargetUnion::Lease),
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
        30 => range(20).prop_map(|request| Some(Request::Range(request))),
        20 => delete().prop_map(|request| Some(Request::DeleteRange(request))),
        1 => Just(None),
    ];
    request.prop_map(|request| RequestOp { request })
}

fn txn_of<S: Strategy<Value = RequestOp>>(step: impl Fn() -> S) -> impl Strategy<Value = TxnRequest> {
    (vec(compare(), 0..3), vec(step(), 0..5), vec(step(), 0..4))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let step = || {
        let nested = txn_of(simple).prop_map(|txn| RequestOp { request: Some(Request::Txn(txn)) });
        prop_oneof![5 => simple(), 1 => nested]
    };
    // As many steps as are allowed, and more; nested ones share the number.
    let many = (simple(), 120..135_usize, 0..12_usize).prop_map(|(step, count, nested)| {
        let within = TxnRequest { success: vec![step.clone(); nested], ..TxnRequest::default() };
        let mut success = vec![step; count];
        success.push(RequestOp { request: Some(Request::Txn(within)) });
        TxnRequest { success, ..TxnRequest::default() }
    });
    prop_oneof![80 => txn_of(step), 1 => many].prop_map(|mut txn| {
        if removes_endlessly(&txn) {
            keep_nothing(&mut txn);
        }
        txn
    })
}

/// Whether something removes all keys from one on.
fn removes_endlessly(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|step| match &step.request {
        Some(Request::DeleteRange(delete)) => delete.range_end == [0],
        Some(Request::Txn(nested)) => removes_endlessly(nested),
        _ => false,
    })
}

/// Has no put keep the value or lease of its key: etcd stops for good if the same transaction has just removed it.
fn keep_nothing(txn: &mut TxnRequest) {
    for step in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut step.request {
            Some(Request::Put(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
            Some(Request::Txn(nested)) => keep_nothing(nested),
            _ => {}
        }
    }
}

/// The request with revisions in place of distances, for a store at revision `present`.
pub(super) fn at(present: i64, request: &Request) -> Request {
    let revision = |distance: &mut i64| {
        if *distance != 0 {
            // -1 is the future.
            *distance = if *distance < 0 { present - *distance } else { present + 1 - *distance };
        }
    };
    let mut request = request.clone();
    match &mut request {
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
            for step in txn.success.iter_mut().chain(&mut txn.failure) {
                step.request = step.request.as_ref().map(|request| at(present, request));
            }
        }
    }
    request
}
