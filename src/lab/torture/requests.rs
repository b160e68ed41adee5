//! Translates history operations into etcd requests, and their responses back.
//!
//! A single read, put or delete uses its own RPC, and everything else is a transaction. Every response carries the store's
//! revision, which orders all writes.

use std::time::Duration;

use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::core::raft::Bytes;
use crate::server::client::{call, call_with_metadata, stream};
use crate::server::proto::{
    self, Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, Request, RequestOp, ResponseHeader, TargetUnion,
    TxnRequest, TxnResponse, metadata, method,
};
use crate::sim::history::{Call, Doing, Found, Return, Step};

/// The errors of requests that have no effect (`docs/reference/api.md`). etcd's API identifies errors by these exact messages.
const REFUSALS: [&str; 7] = [
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: no leader",
    "etcdserver: leader changed",
    FENCED,
    "this cluster is still copying etcd: try again, or use etcd",
    "the takeover was aborted, so this cluster is out of date: use etcd",
];

/// The answer to a write while the alarm `CORRUPT` is raised, with which a takeover fences etcd.
pub(super) const FENCED: &str = "etcdserver: corrupt cluster";

/// A SHA-256.
const HASH_BYTES: usize = 32;

/// The endpoint of a member's client address.
pub(super) fn endpoint(address: &str) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).expect("a loopback address is a valid URL")
}

/// Whether a request that failed with this status has no effect. After any other failure the effect is unknown.
pub(super) fn is_refusal(status: &Status) -> bool {
    REFUSALS.contains(&status.message())
}

/// Gives up on a request after `limit`.
pub(super) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(limit, request).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

pub(super) fn found(kv: &KeyValue) -> Found {
    Found {
        value: Bytes::from(kv.value.as_slice()),
        create_revision: kv.create_revision.cast_unsigned(),
        mod_revision: kv.mod_revision.cast_unsigned(),
        version: kv.version.cast_unsigned(),
    }
}

pub(super) fn revision(header: Option<ResponseHeader>) -> Option<u64> {
    header.map(|header| header.revision.cast_unsigned())
}

fn range(key: &Bytes, serializable: bool) -> RangeRequest {
    RangeRequest { key: key.to_vec(), serializable, ..RangeRequest::default() }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn step(step: &Step) -> RequestOp {
    operation(match step {
        Step::Get(key) => Request::Range(range(key, false)),
        Step::Put(key, value) => {
            Request::Put(PutRequest { key: key.to_vec(), value: value.to_vec(), ..PutRequest::default() })
        }
        Step::Delete(key) => {
            Request::DeleteRange(DeleteRangeRequest { key: key.to_vec(), ..DeleteRangeRequest::default() })
        }
    })
}

/// A comparison that a key has this value, or does not exist.
fn compare(key: &Bytes, value: Option<&Bytes>) -> Compare {
    let (target, union) = match value {
        Some(value) => (CompareTarget::Value, TargetUnion::Value(value.to_vec())),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.to_vec(),
        target_union: Some(union),
        range_end: Vec::new(),
    }
}

/// Reads the store's revision and all keys. A serializable read may return an earlier state.
pub(super) async fn read_all(
    channel: Channel,
    serializable: bool,
) -> Result<(u64, Vec<(Bytes, Found)>), Status> {
    let everything =
        RangeRequest { key: vec![0], range_end: vec![0], serializable, ..RangeRequest::default() };
    let answer: RangeResponse = call(channel, method::kv::RANGE, everything).await?;
    let keys = answer.kvs.iter().map(|kv| (Bytes::from(kv.key.as_slice()), found(kv)));
    Ok((revision(answer.header).unwrap_or_default(), keys.collect()))
}

/// The hash at the end of a member's snapshot. It covers the member's whole state and its applied index.
pub(super) async fn snapshot_hash(channel: Channel) -> Result<Vec<u8>, Status> {
    let mut messages = stream(channel).await?;
    let mut end = Vec::new();
    while let Some(message) = messages.message().await? {
        end.extend(message.blob);
        end.drain(..end.len().saturating_sub(HASH_BYTES));
    }
    Ok(end)
}

/// Sends an operation to a member and returns its result.
pub(super) async fn execute(channel: Channel, requested: &Call) -> Result<Return, Status> {
    execute_stamped(channel, requested, &mut None).await
}

fn take_stamp<T>(response: Response<T>, stamp: &mut Option<String>) -> T {
    *stamp =
        response.metadata().get(metadata::STAMP).and_then(|stamp| stamp.to_str().ok()).map(str::to_owned);
    response.into_inner()
}

/// As [`execute`], and sets `stamp` if the operation wrote a replicated key.
pub(super) async fn execute_stamped(
    channel: Channel,
    requested: &Call,
    stamp: &mut Option<String>,
) -> Result<Return, Status> {
    let plain = |header, found| Return { succeeded: true, revision: revision(header), found };
    let (compares, then, otherwise) = match requested {
        Call::Read(keys) => match &keys[..] {
            [key] => {
                let answer: RangeResponse = call(channel, method::kv::RANGE, range(key, false)).await?;
                return Ok(plain(answer.header, vec![(key.clone(), answer.kvs.first().map(found))]));
            }
            keys => (&[][..], keys.iter().map(|key| step(&Step::Get(key.clone()))).collect(), Vec::new()),
        },
        Call::Write { compares, then, otherwise } => match &then[..] {
            [Step::Get(read), Step::Put(key, value)] if compares.is_empty() && read == key => {
                let key_bytes = key.to_vec();
                let value = value.to_vec();
                let put = PutRequest { key: key_bytes, value, prev_kv: true, ..PutRequest::default() };
                let answer: PutResponse =
                    take_stamp(call_with_metadata(channel, method::kv::PUT, put).await?, stamp);
                return Ok(plain(answer.header, vec![(key.clone(), answer.prev_kv.as_ref().map(found))]));
            }
            [Step::Get(read), Step::Delete(key)] if compares.is_empty() && read == key => {
                let delete = DeleteRangeRequest { key: key.to_vec(), range_end: Vec::new(), prev_kv: true };
                let answer: DeleteRangeResponse =
                    take_stamp(call_with_metadata(channel, method::kv::DELETE_RANGE, delete).await?, stamp);
                return Ok(plain(answer.header, vec![(key.clone(), answer.prev_kvs.first().map(found))]));
            }
            then => (
                &compares[..],
                then.iter().map(step).collect(),
                otherwise.iter().map(step).collect::<Vec<_>>(),
            ),
        },
    };
    let compare = compares.iter().map(|(key, value)| compare(key, value.as_ref())).collect();
    let txn = TxnRequest { compare, success: then, failure: otherwise };
    let answer: TxnResponse = take_stamp(call_with_metadata(channel, method::kv::TXN, txn).await?, stamp);
    let gets =
        requested.steps(answer.succeeded).zip(&answer.responses).filter_map(|(step, response)| {
            match (step, &response.response) {
                (Doing::Get(key), Some(proto::Response::Range(range))) => {
                    Some((key.clone(), range.kvs.first().map(found)))
                }
                _ => None,
            }
        });
    Ok(Return { succeeded: answer.succeeded, revision: revision(answer.header), found: gets.collect() })
}
