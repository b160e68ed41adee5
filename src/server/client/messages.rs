//! Converts the requests of [`kv`](crate::core::kv) into etcd's messages, and etcd's responses into its outcomes.

use crate::core::kv::{
    Compare, Delete, DeleteOutcome, KeyRange, KeyValue, LeaseId, Put, PutOutcome, Range, RangeOutcome,
    Record, Relation, Revision, SimpleOp, SimpleOutcome, Target, Txn, TxnOutcome,
};
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{
    self, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TargetUnion, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest,
};

/// Keys are never empty, so this is the smallest one. As the end of a range, etcd takes it for "no end".
const ZERO: &[u8] = &[0];

/// The `key` and the `range_end` of etcd's requests.
fn bounds(keys: &KeyRange) -> (Vec<u8>, Vec<u8>) {
    match keys {
        KeyRange::One(key) => (key.to_vec(), Vec::new()),
        KeyRange::From(start) => (ZERO.max(start).to_vec(), ZERO.to_vec()),
        // No key precedes such an end. Passed on as it is, it would select one key, or all keys from the start on.
        KeyRange::Between(_, end) if **end <= *ZERO => (vec![1], vec![1]),
        KeyRange::Between(start, end) => (ZERO.max(start).to_vec(), end.to_vec()),
    }
}

/// A revision in a request. The revision 0 would mean the latest one there, so it becomes the first.
pub(crate) fn named_revision(revision: Revision) -> i64 {
    i64::try_from(revision.max(Revision::FIRST).0).unwrap_or(i64::MAX)
}

pub(crate) fn range_request(range: &Range) -> RangeRequest {
    let (key, range_end) = bounds(&range.keys);
    RangeRequest {
        key,
        range_end,
        limit: i64::try_from(range.limit).unwrap_or(i64::MAX),
        count_only: range.count_only,
        keys_only: range.keys_only,
        ..RangeRequest::default()
    }
}

pub(crate) fn put_request(put: &Put) -> PutRequest {
    PutRequest {
        key: put.key.to_vec(),
        value: put.value.to_vec(),
        lease: put.lease.0,
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

pub(crate) fn delete_request(delete: &Delete) -> DeleteRangeRequest {
    let (key, range_end) = bounds(&delete.keys);
    DeleteRangeRequest { key, range_end, prev_kv: delete.prev_kv }
}

pub(crate) fn txn_request(txn: &Txn<SimpleOp>) -> TxnRequest {
    TxnRequest {
        compare: txn.compares.iter().map(compare).collect(),
        success: txn.then.iter().map(operation).collect(),
        failure: txn.otherwise.iter().map(operation).collect(),
    }
}

pub(crate) fn compare(compare: &Compare) -> proto::Compare {
    let (key, range_end) = bounds(&compare.keys);
    let result = match compare.relation {
        Relation::Equal => CompareResult::Equal,
        Relation::Greater => CompareResult::Greater,
        Relation::Less => CompareResult::Less,
        Relation::NotEqual => CompareResult::NotEqual,
    };
    let (target, operand) = match &compare.target {
        Target::Value(value) => (CompareTarget::Value, TargetUnion::Value(value.to_vec())),
        Target::Version(version) => (CompareTarget::Version, TargetUnion::Version(*version)),
        Target::CreateRevision(revision) => (CompareTarget::Create, TargetUnion::CreateRevision(*revision)),
        Target::ModRevision(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(*revision)),
        Target::Lease(lease) => (CompareTarget::Lease, TargetUnion::Lease(lease.0)),
    };
    proto::Compare {
        result: result.into(),
        target: target.into(),
        key,
        range_end,
        target_union: Some(operand),
    }
}

fn operation(op: &SimpleOp) -> RequestOp {
    let request = match op {
        SimpleOp::Range(range) => proto::Request::Range(range_request(range)),
        SimpleOp::Put(put) => proto::Request::Put(put_request(put)),
        SimpleOp::Delete(delete) => proto::Request::DeleteRange(delete_request(delete)),
    };
    RequestOp { request: Some(request) }
}

pub(crate) fn watch_request(keys: &KeyRange, start: Option<Revision>) -> WatchRequest {
    let (key, range_end) = bounds(keys);
    let start_revision = start.map_or(0, named_revision);
    // Reports of progress move a watcher past the changes of other keys, which may then be compacted.
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision,
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

pub(crate) fn revision(header: Option<&ResponseHeader>) -> Revision {
    Revision(header.expect("every response has a header").revision.cast_unsigned())
}

pub(crate) fn key_value(pair: proto::KeyValue) -> KeyValue {
    let record = Record {
        value: pair.value.into(),
        create_revision: Revision(pair.create_revision.cast_unsigned()),
        mod_revision: Revision(pair.mod_revision.cast_unsigned()),
        version: pair.version.cast_unsigned(),
        lease: LeaseId(pair.lease),
    };
    KeyValue { key: pair.key.as_slice().into(), record }
}

pub(crate) fn range_outcome(response: RangeResponse) -> RangeOutcome {
    let kvs = response.kvs.into_iter().map(key_value).collect();
    RangeOutcome { kvs, more: response.more, count: response.count.cast_unsigned() }
}

pub(crate) fn delete_outcome(response: DeleteRangeResponse) -> DeleteOutcome {
    let prev_kvs = response.prev_kvs.into_iter().map(key_value).collect();
    DeleteOutcome { deleted: response.deleted.cast_unsigned(), prev_kvs }
}

pub(crate) fn txn_outcome(response: TxnResponse) -> TxnOutcome<SimpleOutcome> {
    TxnOutcome {
        succeeded: response.succeeded,
        outcomes: response.responses.into_iter().map(outcome).collect(),
    }
}

fn outcome(response: ResponseOp) -> SimpleOutcome {
    match response.response.expect("every operation has a response") {
        proto::Response::Range(range) => SimpleOutcome::Range(range_outcome(range)),
        proto::Response::Put(put) => SimpleOutcome::Put(PutOutcome { prev_kv: put.prev_kv.map(key_value) }),
        proto::Response::DeleteRange(delete) => SimpleOutcome::Deleted(delete_outcome(delete)),
        proto::Response::Txn(_) => unreachable!("this client sends no nested transaction"),
    }
}
