//! etcd's API on a sharded cluster. Every key-value request is a transaction that a coordinator runs.
//!
//! Revisions belong to groups. A reply from one group has that group's revision, and any other has revision 0. Calls that
//! are not listed here concern the meta group, and so the members. `docs/scale/shards.md` says what holds.

mod backup;

use std::sync::Arc;

use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;

use crate::api::errors::shards as errors;
use crate::api::grpc::budget::Share;
use crate::api::grpc::reply::Reply;
use crate::api::grpc::{self, RequestBody};
use crate::api::kv::range::{LEAST_REVISION, SHORT_BYTES};
use crate::api::kv::translate::{self as kv, Read};
use crate::api::messages::{
    DefragmentRequest, DefragmentResponse, DeleteRangeRequest, HashKvRequest, PutRequest, RangeRequest,
    ResponseHeader, TxnRequest,
};
use crate::api::proto::{CompactionRequest, CompactionResponse};
use crate::api::txn::is_serializable;
use crate::api::{Api, auth};
use crate::auth::Need;
use crate::kv::Revision;
use crate::machine::{Op, OpOutcome, Txn, TxnOutcome, txn_bytes};
use crate::node::shards::Shards;
use crate::shard::{self, Answer, Command, GroupId, TxnError};

/// The metadata that limits a call to one group, in decimal digits.
pub(crate) const PINNED_GROUP: &str = "dkv-shard";

/// What the metadata of a call says.
#[derive(Clone)]
pub(crate) struct Routing {
    pub(crate) shards: Arc<Shards>,
    group: Option<Result<GroupId, Status>>,
    /// A minimum revision means nothing without its group, so such a read is linearizable.
    names_revision: bool,
}

impl Routing {
    fn of(shards: &Arc<Shards>, headers: &HeaderMap) -> Routing {
        let group = headers.get(PINNED_GROUP).map(|value| {
            value.to_str().ok().and_then(|digits| digits.parse().ok()).map(GroupId).ok_or_else(|| {
                Status::invalid_argument(format!(
                    "invalid {PINNED_GROUP} {value:?}: expected a group's number"
                ))
            })
        });
        Routing { shards: Arc::clone(shards), group, names_revision: headers.contains_key(LEAST_REVISION) }
    }

    /// The data group that the call names, if any.
    pub(crate) async fn pinned(&self) -> Result<Option<GroupId>, Status> {
        let Some(group) = self.group.clone().transpose()? else { return Ok(None) };
        let has_group = |map: Option<Arc<shard::Map>>| map.is_some_and(|map| map.groups.contains_key(&group));
        let exists = has_group(self.shards.await_map().await)
            || has_group(self.shards.current_map().await.map_err(crate::api::errors::failed)?);
        if exists { Ok(Some(group)) } else { Err(errors::no_such_group(group)) }
    }
}

fn only_outcome(mut outcome: TxnOutcome) -> OpOutcome {
    outcome.outcomes.pop().expect("the transaction has one operation")
}

fn of_op(op: Op) -> Txn {
    Txn { compares: Vec::new(), then: vec![op], otherwise: Vec::new() }
}

impl Api {
    /// Serves the groups of a sharded cluster. The API's own server is then the meta group.
    pub(crate) fn with_shards(self, shards: Option<Arc<Shards>>) -> Api {
        Api { shards, ..self }
    }

    pub(crate) async fn call_sharded(
        self: &Arc<Api>,
        shards: &Arc<Shards>,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let (uri, intake, routing) =
            (request.uri().clone(), &self.intake, &Routing::of(shards, request.headers()));
        match uri.path() {
            "/etcdserverpb.KV/Range" => {
                intake.reply(request, |request, share| self.sharded_range(routing, request, share)).await
            }
            "/etcdserverpb.KV/Put" => {
                intake.reply(request, |request, share| self.sharded_put(routing, request, share)).await
            }
            "/etcdserverpb.KV/DeleteRange" => {
                intake.reply(request, |request, share| self.sharded_delete(routing, request, share)).await
            }
            "/etcdserverpb.KV/Txn" => {
                intake.reply(request, |request, share| self.sharded_txn(routing, request, share)).await
            }
            _ => Box::pin(self.call_sharded_other(routing, request)).await,
        }
    }

    async fn call_sharded_other(
        self: &Arc<Api>,
        routing: &Routing,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let (uri, intake) = (request.uri().clone(), &self.intake);
        let needs_leases = ["/etcdserverpb.Lease/", "/v3lockpb.Lock/", "/v3electionpb.Election/"];
        let refusal = match uri.path() {
            "/etcdserverpb.Watch/Watch" => {
                let routing = routing.clone();
                let serve = |api: Arc<Api>, reader, writer| api.sharded_watch(routing, reader, writer);
                return self.bidi_stream(request, serve).await;
            }
            "/etcdserverpb.KV/Compact" => {
                return intake.unary(request, |request| self.sharded_compact(routing, request)).await;
            }
            "/etcdserverpb.Maintenance/HashKV" => {
                return intake
                    .reply(request, |request, share| self.sharded_hash(routing, request, share))
                    .await;
            }
            "/etcdserverpb.Maintenance/Defragment" => {
                return intake.unary(request, |request| self.sharded_defragment(routing, request)).await;
            }
            "/etcdserverpb.Maintenance/Snapshot" => {
                return intake.stream(request, |request| Ok(self.sharded_snapshot(routing, request))).await;
            }
            "/etcdserverpb.Maintenance/Hash" => errors::needs_group("HashKV, which replaces Hash here,"),
            "/etcdserverpb.KV/RangeStream" => errors::no_range_stream(),
            path if needs_leases.iter().any(|service| path.starts_with(service)) => errors::no_leases(),
            _ => return self.call_other(request).await,
        };
        grpc::drain(request.into_body()).await;
        refusal.into_http()
    }

    /// Runs a transaction, and has `reply` encode its outcome.
    async fn coordinate(
        &self,
        routing: &Routing,
        (txn, is_serializable): (Txn, bool),
        share: &Share,
        reply: impl FnOnce(TxnOutcome, ResponseHeader) -> Reply + Send + 'static,
    ) -> Result<Reply, Status> {
        let (pinned, may_be_stale) = (routing.pinned().await?, is_serializable && !routing.names_revision);
        let Answer { outcome, revisions } =
            routing.shards.execute((txn, auth::caller()), pinned, may_be_stale).await?;
        let revision = if let [(_, Some(revision))] = revisions[..] { revision } else { Revision(0) };
        let (header, size_bytes) = (self.header(revision), txn_bytes(&outcome));
        if size_bytes <= SHORT_BYTES {
            return Ok(reply(outcome, header));
        }
        // A write has taken effect by now, so its reply must not be refused.
        let reservation = share.reserve(size_bytes as usize).await.unwrap_or_default();
        share.compute(false, move || Ok(reply(outcome, header).with_reservation(reservation))).await
    }

    async fn sharded_range(
        &self,
        routing: &Routing,
        request: RangeRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let Read { range, revision, shape } = Read::of(&request)?;
        let reply = move |outcome, header| match only_outcome(outcome) {
            OpOutcome::Range(found) => shape.answer(found, header),
            other => unreachable!("unexpected outcome of a read: {other:?}"),
        };
        self.coordinate(routing, (of_op(Op::Range(range, revision)), request.serializable), &share, reply)
            .await
    }

    async fn sharded_put(
        &self,
        routing: &Routing,
        request: PutRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let reply = |outcome, header| match only_outcome(outcome) {
            OpOutcome::Put(put) => kv::put_response(header, put.prev_kv),
            other => unreachable!("unexpected outcome of a put: {other:?}"),
        };
        self.coordinate(routing, (of_op(Op::Put(kv::put(request)?)), false), &share, reply).await
    }

    async fn sharded_delete(
        &self,
        routing: &Routing,
        request: DeleteRangeRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let reply = |outcome, header| match only_outcome(outcome) {
            OpOutcome::Deleted(found) => kv::delete_response(header, found.deleted, found.prev_kvs),
            other => unreachable!("unexpected outcome of a delete: {other:?}"),
        };
        self.coordinate(routing, (of_op(Op::Delete(kv::delete(&request)?)), false), &share, reply).await
    }

    async fn sharded_txn(
        &self,
        routing: &Routing,
        request: TxnRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let is_serializable = is_serializable(&request);
        let (txn, shapes) = kv::transaction(request, self.intake.limits.txn_ops)?;
        let reply = move |outcome, header| shapes.answer(outcome, header);
        self.coordinate(routing, (txn, is_serializable), &share, reply).await
    }

    async fn sharded_compact(
        &self,
        routing: &Routing,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, Status> {
        let group = routing.pinned().await?.ok_or_else(|| errors::needs_group("a compaction"))?;
        let revision =
            Revision(u64::try_from(request.revision).map_err(|_| crate::api::errors::compacted())?);
        auth::require(&self.client.read().await.map_err(crate::api::errors::failed)?, Need::Root)?;
        match routing.shards.call(group, &shard::Request::Propose(Command::Compact(revision))).await {
            shard::Reply::Done => Ok(CompactionResponse { header: Some(self.header(Revision(0))) }),
            shard::Reply::Refused(refusal) => Err(refusal.into()),
            shard::Reply::Failed(failure) => Err(crate::api::errors::failed(failure)),
            _ => Err(TxnError::Moving.into()),
        }
    }

    async fn sharded_hash(
        &self,
        routing: &Routing,
        request: HashKvRequest,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let group = routing.pinned().await?.ok_or_else(|| errors::needs_group("HashKV"))?;
        let replica = routing.shards.replica(group).ok_or_else(|| errors::not_held(group))?;
        Ok(Reply::of(&self.hash_at(replica.view(), request.revision, &share).await?))
    }

    async fn sharded_defragment(
        &self,
        routing: &Routing,
        request: DefragmentRequest,
    ) -> Result<DefragmentResponse, Status> {
        for replica in routing.shards.replicas().into_values() {
            replica.defragment().await.map_err(crate::api::errors::failed)?;
        }
        self.defragment(request).await
    }
}
