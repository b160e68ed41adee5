//! The backend of a sharded cluster. Every operation is a transaction that a coordinator on this member runs.
//!
//! Revisions belong to groups. A reply from one group has that group's revision, and any other has revision 0.
//! `docs/scale/shards.md` says what holds.

mod backup;
mod events;
mod feeds;

use std::sync::Arc;

use tonic::Status;

pub(crate) use self::events::GroupEvents;
use self::feeds::Feeds;
use super::{Routing, compaction_revision};
use crate::core::auth::Need;
use crate::core::kv::Revision;
use crate::core::machine::{Op, Txn, TxnOutcome, for_each_op, txn_bytes};
use crate::core::raft::NodeId;
use crate::core::shard::{self, Answer, Command, GroupId, TxnError};
use crate::server::api::errors::{failed, shards as errors};
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::reply::Reply;
use crate::server::api::limits::SHORT_BYTES;
use crate::server::api::member::{Member, caller};
use crate::server::node::SharedEngine;
use crate::server::node::shards::Shards;
use crate::server::proto::{CompactionRequest, ResponseHeader, method};

#[derive(Clone)]
pub(crate) struct Sharded {
    pub(super) member: Arc<Member>,
    pub(super) shards: Arc<Shards>,
    feeds: Arc<Feeds>,
}

/// The error for a method that needs one order of all writes.
pub(super) fn unsupported(method: &str) -> Option<Status> {
    let needs_leases = [method::lease::PREFIX, method::lock::PREFIX, method::election::PREFIX];
    match method {
        method::maintenance::HASH => Some(errors::needs_group("HashKV, which replaces Hash here,")),
        method::kv::RANGE_STREAM => Some(errors::no_range_stream()),
        method::limits::SET_QUOTA => Some(errors::no_quotas()),
        _ => needs_leases.iter().any(|service| method.starts_with(service)).then(errors::no_leases),
    }
}

impl Sharded {
    pub(super) fn new(member: Arc<Member>, shards: Arc<Shards>) -> Sharded {
        Sharded { member, shards, feeds: Arc::default() }
    }

    /// The data group that the call names, if any.
    async fn pinned(&self, routing: &Routing) -> Result<Option<GroupId>, Status> {
        let Some(group) = routing.group()? else { return Ok(None) };
        let has_group = |map: Option<Arc<shard::Map>>| map.is_some_and(|map| map.groups.contains_key(&group));
        let exists = has_group(self.shards.await_map().await)
            || has_group(self.shards.current_map().await.map_err(failed)?);
        if exists { Ok(Some(group)) } else { Err(errors::no_such_group(group)) }
    }

    pub(super) async fn txn(
        &self,
        txn: Txn,
        routing: &Routing,
        share: &Share,
        encode: impl Fn(TxnOutcome, ResponseHeader) -> Reply + Send + 'static,
    ) -> Result<Reply, Status> {
        let pinned = self.pinned(routing).await?;
        // A minimum revision means nothing without its group, so such a read is linearizable.
        let may_be_stale = routing.is_serializable && matches!(routing.min_revision(), Ok(None));
        if may_be_stale {
            // The map may arrive with a replay, so the wait for it comes first.
            self.shards.await_map().await.ok_or(TxnError::Moving)?;
            self.member.local_view().await?;
        }
        // Each group checks the caller too, but the replica that answers may have an older copy of the accounts.
        self.member.authorize(Need::Txn(&txn)).await?;
        let mut writes = false;
        for_each_op(&txn, &mut |op| writes |= matches!(op, Op::Put(_) | Op::Delete(_)));
        let (Answer { outcome, revisions }, _admission) =
            self.shards.execute(txn, caller::current(), &share.ranges, pinned, may_be_stale).await?;
        let revision = if let [(_, Some(revision))] = revisions[..] { revision } else { Revision(0) };
        let header = self.member.header(revision);
        let size_bytes = txn_bytes(&outcome);
        if size_bytes <= SHORT_BYTES {
            return Ok(encode(outcome, header));
        }
        // A write has taken effect by now, so its error must not promise the opposite.
        let reserved =
            share.reserve(share.limits().connection_reserved_bytes().min(size_bytes as usize)).await;
        let reservation = reserved.map_err(|error| if writes { TxnError::Unknown.into() } else { error })?;
        share.compute(false, move || Ok(encode(outcome, header).with_reservation(reservation))).await
    }

    /// The data groups serve even while the meta group has no quorum.
    pub(super) async fn open_watch(&self, routing: &Routing) -> Result<GroupEvents, Status> {
        let pinned = self.pinned(routing).await?;
        Ok(GroupEvents {
            member: Arc::clone(&self.member),
            shards: Arc::clone(&self.shards),
            feeds: Arc::clone(&self.feeds),
            pinned,
            caller: caller::current(),
        })
    }

    pub(super) async fn compact(
        &self,
        request: &CompactionRequest,
        routing: &Routing,
    ) -> Result<Revision, Status> {
        let group = self.pinned(routing).await?.ok_or_else(|| errors::needs_group("a compaction"))?;
        let revision = compaction_revision(request)?;
        caller::require(&self.member.read().await?, Need::Root)?;
        match self.shards.call(group, &shard::Request::Propose(Command::Compact(revision))).await {
            shard::Reply::Done => Ok(Revision(0)),
            shard::Reply::Refused(refusal) => Err(refusal.into()),
            shard::Reply::Failed(failure) => Err(failed(failure)),
            _ => Err(TxnError::Moving.into()),
        }
    }

    pub(super) async fn view_for_hash(&self, routing: &Routing) -> Result<SharedEngine, Status> {
        let group = self.pinned(routing).await?.ok_or_else(|| errors::needs_group("HashKV"))?;
        Ok(self.shards.replica(group).ok_or_else(|| errors::not_held(group))?.view())
    }

    pub(super) async fn take_out(&self, member: NodeId) -> Result<(), Status> {
        self.shards
            .take_out(member)
            .await
            .map_err(|error| errors::refused(error, &self.member.client.members()))
    }
}
