//! etcd's `KV` service, for unsharded and sharded clusters alike.
//!
//! `translate` turns a request into an [`Op`] and the outcome into the reply. In between, the [`Backend`] runs the
//! operation. A range is the exception: if the backend has a view of all keys, `range` and `range_stream` encode the
//! reply from that view, so that it never has to fit into memory.

mod range;
mod range_stream;
mod translate;

use std::sync::Arc;

use tonic::Status;

use self::translate::{Read, Step};
use super::backend::{Backend, Encode, Routing};
use super::errors;
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::member::Member;
use crate::core::kv::View;
use crate::core::machine::Op;
use crate::server::proto::{CompactionRequest, CompactionResponse, RangeRequest, Request};

pub(crate) struct KvService {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
    /// The most operations in a transaction.
    pub(crate) txn_ops: usize,
}

impl KvService {
    pub(crate) async fn range(
        &self,
        request: RangeRequest,
        mut routing: Routing,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        routing.is_serializable = request.serializable;
        let read = Read::of(&request)?;
        let Some(view) = self.backend.view(&read.range.keys, &routing).await? else {
            let op = Op::Range(read.range, read.revision);
            let step = Step::Read(read.shape);
            return Box::pin(self.backend.execute(op, &routing, &share, encoder(step))).await;
        };
        let header = self.member.header(view.position().revision);
        if let Some(found) = range::read_small_key(&view, &read, &share).await? {
            return Ok(read.shape.answer(found, header));
        }
        Box::pin(range::reply(Arc::unwrap_or_clone(view), read, header, &share)).await
    }

    /// Serves `Put`, `DeleteRange` and `Txn`.
    pub(crate) async fn execute(
        &self,
        request: Request,
        mut routing: Routing,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        routing.is_serializable = matches!(&request, Request::Txn(txn) if translate::is_serializable(txn));
        let (op, step) = translate::operation(request, self.txn_ops)?;
        if let Op::Txn(txn) = &op {
            txn.check_within(self.txn_ops).map_err(errors::refused)?;
        }
        self.backend.execute(op, &routing, &share, encoder(step)).await
    }

    pub(crate) async fn compact(
        &self,
        request: CompactionRequest,
        routing: Routing,
    ) -> Result<CompactionResponse, Status> {
        let revision = self.backend.compact(&request, &routing).await?;
        Ok(CompactionResponse { header: Some(self.member.header(revision)) })
    }
}

fn encoder(step: Step) -> impl Encode {
    move |outcome, header| step.answer(outcome, header)
}
