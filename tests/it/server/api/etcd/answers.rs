//! Decodes responses and removes what differs between any two clusters.

use std::fmt::Debug;

use dkv::api::messages::{Response, ResponseHeader, ResponseOp, TxnResponse};
use prost::Message;
use tonic::Code;

/// A response as text, or the code and the message of an error.
pub(super) type Answer = Result<String, (Code, String)>;

pub(super) fn text(response: impl Debug) -> String {
    format!("{response:?}")
}

/// Checks that a header has the ids and the term, and removes them. Returns its revision.
pub(super) fn anonymize(header: &mut Option<ResponseHeader>) -> i64 {
    let header = header.as_mut().expect("every response has a header");
    assert!(header.cluster_id > 0 && header.member_id > 0 && header.raft_term > 0, "{header:?}");
    *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
    header.revision
}

/// A `TxnResponse` with its operations still encoded. prost cannot decode the deepest responses in one call.
#[derive(Message)]
pub(super) struct ShallowTxn {
    #[prost(message, optional, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(bytes = "vec", repeated, tag = "3")]
    responses: Vec<Vec<u8>>,
}

/// The case of a `ResponseOp` that holds a nested transaction.
#[derive(Message)]
struct ShallowOp {
    #[prost(message, optional, tag = "4")]
    txn: Option<ShallowTxn>,
}

impl ShallowTxn {
    pub(super) fn into_response(self) -> TxnResponse {
        let decode = |bytes: &Vec<u8>| match ShallowOp::decode(&bytes[..]).expect("the message decodes").txn {
            Some(txn) => ResponseOp { response: Some(Response::Txn(txn.into_response())) },
            None => ResponseOp::decode(&bytes[..]).expect("the message decodes"),
        };
        let responses = self.responses.iter().map(decode).collect();
        TxnResponse { header: self.header, succeeded: self.succeeded, responses }
    }
}
