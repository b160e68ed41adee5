//! Short forms of etcd's requests.

use dkv::api::messages::{PutRequest, RangeRequest, Request, RequestOp, TxnRequest};
use tonic::transport::Channel;

use super::grpc::ask;

/// A put of a value with this length.
pub(crate) fn put(key: &str, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes], ..PutRequest::default() }
}

/// A range of the keys that start with `NAME/`.
pub(crate) fn prefix(name: &str) -> RangeRequest {
    RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..RangeRequest::default()
    }
}

/// A transaction without compares.
pub(crate) fn txn(steps: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = steps.into_iter().map(|step| RequestOp { request: Some(step) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// Puts `count` keys that start with `NAME/`, in transactions of at most 1 MiB.
pub(crate) async fn fill(channel: &Channel, name: &str, count: usize, value_bytes: usize) {
    let puts: Vec<_> =
        (0..count).map(|at| Request::Put(put(&format!("{name}/{at:05}"), value_bytes))).collect();
    for puts in puts.chunks(((1 << 20) / value_bytes).min(128)) {
        ask(channel, "KV/Txn", &txn(puts.to_vec())).await.expect("the keys are written");
    }
}
