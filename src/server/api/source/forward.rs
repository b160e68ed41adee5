//! Runs a client's command in etcd, and returns the response that the state machine would give.

use prost::Message;
use prost::bytes::Bytes;
use tonic::Status;

use super::etcd::Etcd;
use crate::core::kv::{self, PutOutcome};
use crate::core::machine::{Command, Op, OpOutcome, Outcome, Response, Txn, TxnOutcome};
use crate::server::client::messages::{
    compare, delete_outcome, delete_request, key_value, named_revision, put_request, range_outcome,
    range_request,
};
use crate::server::proto::{self, method};

impl Etcd {
    /// Sends the command once. The caller has checked its client's permissions, and limits the time.
    pub(crate) async fn forward(&self, command: &Command) -> Result<Response, Status> {
        let done = Outcome::Store(kv::Outcome::NoOp);
        let (header, outcome) = match command {
            Command::Put(put) | Command::Store(kv::Command { op: kv::Op::Put(put), .. }) => {
                let response: proto::PutResponse = self.call(method::kv::PUT, put_request(put)).await?;
                (response.header.clone(), Outcome::Store(kv::Outcome::Put(put_outcome(response))))
            }
            Command::Store(kv::Command { op: kv::Op::Del(delete), .. }) => {
                let response: proto::DeleteRangeResponse =
                    self.call(method::kv::DELETE_RANGE, delete_request(delete)).await?;
                (response.header.clone(), Outcome::Store(kv::Outcome::Deleted(delete_outcome(response))))
            }
            Command::Txn(txn) => {
                let response: ShallowTxn = self.call(method::kv::TXN, txn_request(txn)).await?;
                let unfit = || Status::internal("etcd's response does not match the transaction");
                (response.header.clone(), Outcome::Txn(txn_outcome(txn, response).ok_or_else(unfit)?))
            }
            Command::Compact(revision) => {
                let request =
                    proto::CompactionRequest { revision: revision.0.cast_signed(), physical: false };
                let response: proto::CompactionResponse = self.call(method::kv::COMPACT, request).await?;
                (response.header, done)
            }
            Command::Grant { id, ttl_seconds } => {
                let request = proto::LeaseGrantRequest { ttl: ttl_seconds.cast_signed(), id: id.0 };
                let response: proto::LeaseGrantResponse =
                    self.call(method::lease::LEASE_GRANT, request).await?;
                (response.header, done)
            }
            Command::Revoke(id) => {
                let request = proto::LeaseRevokeRequest { id: id.0 };
                let response: proto::LeaseRevokeResponse =
                    self.call(method::lease::LEASE_REVOKE, request).await?;
                (response.header, done)
            }
            _ => return Err(Status::internal("etcd has no call for this command")),
        };
        Ok(Response { revision: self.revision_of(header.as_ref())?, outcome })
    }
}

fn txn_request(txn: &Txn) -> proto::TxnRequest {
    proto::TxnRequest {
        compare: txn.compares.iter().map(compare).collect(),
        success: txn.then.iter().map(operation).collect(),
        failure: txn.otherwise.iter().map(operation).collect(),
    }
}

fn operation(op: &Op) -> proto::RequestOp {
    let request = match op {
        Op::Range(range, revision) => {
            let revision = revision.map_or(0, named_revision);
            proto::Request::Range(proto::RangeRequest { revision, ..range_request(range) })
        }
        Op::Put(put) => proto::Request::Put(put_request(put)),
        Op::Delete(delete) => proto::Request::DeleteRange(delete_request(delete)),
        Op::Txn(nested) => proto::Request::Txn(txn_request(nested)),
    };
    proto::RequestOp { request: Some(request) }
}

fn put_outcome(response: proto::PutResponse) -> PutOutcome {
    PutOutcome { prev_kv: response.prev_kv.map(key_value) }
}

/// A `TxnResponse` whose nested transactions stay encoded. They may be deeper than prost decodes in one call.
#[derive(Message)]
struct ShallowTxn {
    #[prost(message, tag = 1)]
    header: Option<proto::ResponseHeader>,
    #[prost(bool, tag = 2)]
    succeeded: bool,
    #[prost(message, repeated, tag = 3)]
    responses: Vec<ShallowOp>,
}

#[derive(Message)]
struct ShallowOp {
    #[prost(message, tag = 1)]
    range: Option<proto::RangeResponse>,
    #[prost(message, tag = 2)]
    put: Option<proto::PutResponse>,
    #[prost(message, tag = 3)]
    delete: Option<proto::DeleteRangeResponse>,
    #[prost(bytes = "bytes", optional, tag = 4)]
    txn: Option<Bytes>,
}

/// Returns `None` unless each operation has a response of its kind, on which the encoder of the reply relies.
fn txn_outcome(txn: &Txn, ShallowTxn { succeeded, responses, .. }: ShallowTxn) -> Option<TxnOutcome> {
    let mut responses = responses.into_iter();
    let mut outcomes = Vec::new();
    for op in if succeeded { &txn.then } else { &txn.otherwise } {
        let response = responses.next()?;
        outcomes.push(match op {
            Op::Range(..) => OpOutcome::Range(range_outcome(response.range?)),
            Op::Put(_) => OpOutcome::Put(put_outcome(response.put?)),
            Op::Delete(_) => OpOutcome::Deleted(delete_outcome(response.delete?)),
            Op::Txn(nested) => OpOutcome::Txn(txn_outcome(nested, ShallowTxn::decode(response.txn?).ok()?)?),
        });
    }
    Some(TxnOutcome { succeeded, outcomes })
}
