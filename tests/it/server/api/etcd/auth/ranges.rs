//! Probes for the ranges that dkv and etcd authorize differently. A probe has no effect, and etcd allows it exactly if dkv
//! must allow the original call.

use dkv::api::messages::{RangeRequest, Request, RequestOp, TxnRequest};
use dkv::api::proto::WatchRequest;
use dkv::api::proto::watch_request::RequestUnion;

use super::wire::Call;

/// A read of the keys that a call watches.
fn watched(call: &Call) -> Option<RangeRequest> {
    match (call.method == "Watch/Watch").then(|| call.request.to::<WatchRequest>())?.request_union? {
        RequestUnion::CreateRequest(watch) => {
            Some(RangeRequest { key: watch.key, range_end: watch.range_end, ..Default::default() })
        }
        _ => None,
    }
}

/// The probe for an open-ended watch, of which etcd checks only the first key (GHSA-xg4h-6gfc-h4m8).
pub(super) fn open_watch_as_read(call: &Call) -> Option<Call> {
    watched(call).filter(|read| read.range_end == [0]).map(|read| Call::new("KV/Range", read))
}

/// The probe for a call with empty or inverted ranges. etcd's decision on those depends on the shape of its tree of
/// permissions.
pub(super) fn with_first_keys(call: &Call) -> Option<Call> {
    let original = match call.method {
        "KV/Range" => Request::Range(call.request.to()),
        "KV/DeleteRange" => Request::DeleteRange(call.request.to()),
        "KV/Txn" => Request::Txn(call.request.to()),
        _ => Request::Range(watched(call)?),
    };
    let mut request = original.clone();
    replace_empty_ranges(&mut request);
    (request != original).then(|| {
        // etcd checks both branches, and never takes this one.
        let failure = vec![RequestOp { request: Some(request) }];
        Call::new("KV/Txn", TxnRequest { failure, ..Default::default() })
    })
}

fn replace_empty_ranges(request: &mut Request) {
    let replace = |key: &[u8], end: &mut Vec<u8>| {
        if *end != [0] && end.as_slice() <= key {
            end.clear();
        }
    };
    match request {
        Request::Range(range) => replace(&range.key, &mut range.range_end),
        Request::DeleteRange(delete) => replace(&delete.key, &mut delete.range_end),
        Request::Txn(txn) => {
            txn.compare.iter_mut().for_each(|compare| replace(&compare.key, &mut compare.range_end));
            let ops = txn.success.iter_mut().chain(&mut txn.failure);
            ops.filter_map(|op| op.request.as_mut()).for_each(replace_empty_ranges);
        }
        Request::Put(_) => {}
    }
}
