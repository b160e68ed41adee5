//! The backend of an unsharded cluster, whose members each hold all keys.
//!
//! A read uses a view of the store. A write is one log entry, which every member applies. So three guards first
//! estimate its cost from a view: `visits` its time, `estimate` its response, and `deletes` the memory of an old store.
//!
//! A put without a lease and a delete are encoded as commands of [level 1](Level) at every level.

mod backup;
mod deletes;
mod estimate;
mod txn_level_1;
mod visits;

use std::sync::Arc;
use std::vec;

use tonic::Status;

pub(crate) use self::backup::EtcdSnapshots;
use self::estimate::{Footprint, reserve_for_read};
use super::{Encode, Routing, compaction_revision};
use crate::core::auth::Need;
use crate::core::kv::{self, Delete, KeyRange, LeaseId, Put, Revision, View};
use crate::core::machine::{
    Command, Level, Op, OpOutcome, Outcome, Removal, Response, Txn, TxnOutcome, evaluate_txn,
};
use crate::core::requests::reads::{Shape, waits};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::reply::Reply;
use crate::server::api::limits::SHORT_BYTES;
use crate::server::api::member::{Member, caller};
use crate::server::node::SharedEngine;
use crate::server::proto::{CompactionRequest, ResponseHeader};

#[derive(Clone)]
pub(crate) struct Local {
    pub(super) member: Arc<Member>,
}

impl Local {
    /// Returns the view that a read sees, if it gives the caller what the read needs.
    pub(super) async fn view(&self, need: Need<'_>, routing: &Routing) -> Result<Arc<SharedEngine>, Status> {
        let mut view = None;
        for wait in waits(routing.is_serializable, routing.min_revision()?) {
            // An old view must not keep its memory during the next wait.
            drop(view);
            view = Some(self.member.view_after(wait).await?);
        }
        let mut view = view.expect("every read has a wait");
        let phase = errors::takeover::require_serving(&*view)?;
        if phase.is_mirror() && !routing.is_serializable {
            drop(view);
            view = Arc::new(Box::pin(self.member.with_writes_of_etcd()).await?);
        }
        caller::require(&*view, need)?;
        Ok(view)
    }

    pub(super) async fn put(&self, put: Put, share: &Share, encode: impl Encode) -> Result<Reply, Status> {
        let has_lease = put.lease != LeaseId::NONE;
        if has_lease && self.member.client.level() < Level::HISTORY {
            // Another member may have granted the lease at a level that this member has yet to apply.
            self.member.read().await?;
            if self.member.client.level() < Level::HISTORY {
                return Err(errors::lease_not_found());
            }
        }
        let reservation = self.reserve_for_write(Footprint::of_put(&put), share).await?;
        let command = if has_lease { Command::Put(put) } else { kv::Command::new(kv::Op::Put(put)).into() };
        let (response, stamp) = self.member.submit_stamped(&command).await?;
        let Outcome::Store(kv::Outcome::Put(outcome)) = response.outcome else {
            unreachable!("unexpected response to a put: {response:?}")
        };
        Ok(encode(OpOutcome::Put(outcome), self.member.header(response.revision))
            .with_stamp(stamp)
            .with_reservation(reservation))
    }

    pub(super) async fn delete(
        &self,
        delete: Delete,
        share: &Share,
        encode: impl Encode,
    ) -> Result<Reply, Status> {
        self.check_deletion(|| Removal::Ranges(vec![delete.keys.clone()]), share).await?;
        let turn = match &delete.keys {
            KeyRange::One(_) => None,
            range => Box::pin(self.delete_turn(vec![range.clone()], share)).await?,
        };
        let reservation = self.reserve_for_write(Footprint::of_delete(&delete), share).await?;
        let (response, stamp) =
            self.member.submit_stamped(&kv::Command::new(kv::Op::Del(delete)).into()).await?;
        drop(turn);
        let header = self.member.header(response.revision);
        let is_short = response.size_bytes() <= SHORT_BYTES;
        let Outcome::Store(kv::Outcome::Deleted(outcome)) = response.outcome else {
            unreachable!("unexpected response to a delete: {response:?}")
        };
        let reply = move || Ok(encode(OpOutcome::Deleted(outcome), header));
        Ok(share.compute(is_short, reply).await?.with_stamp(stamp).with_reservation(reservation))
    }

    /// Runs a transaction against a view if it only reads, and through the log if it may write.
    pub(super) async fn txn(
        &self,
        txn: Txn,
        routing: &Routing,
        share: &Share,
        encode: impl Fn(TxnOutcome, ResponseHeader) -> Reply + Send + 'static,
    ) -> Result<Reply, Status> {
        let Shape { writes, is_deep } = Shape::of(&txn);
        if is_deep {
            self.member.require_history("a transaction that is nested more than one level deep").await?;
        }
        if !writes {
            let view = self.view(Need::Txn(&txn), routing).await?;
            let reservation = reserve_for_read(&txn, &view, share).await?;
            let header = self.member.header(view.position().revision);
            let is_short = reads_single_keys(&txn);
            let reply = share
                .walk(&view, is_short, move |view| Ok(encode(evaluate_txn(view, &txn)?, header.clone())));
            return Ok(reply.await?.with_reservation(reservation));
        }
        self.check_visits(&txn, share).await?;
        self.check_deletion(|| Removal::of_txn(&txn), share).await?;
        let ranges = deletes::deleted_ranges(&txn);
        let turn = if ranges.is_empty() { None } else { Box::pin(self.delete_turn(ranges, share)).await? };
        let reservation = self.reserve_for_write(Footprint::of_txn(&txn), share).await?;
        let (response, stamp) = if self.member.client.level() >= Level::HISTORY {
            self.member.submit_stamped(&Command::Txn(txn)).await?
        } else {
            (Box::pin(self.submit_at_level_1(txn, share)).await?, None)
        };
        drop(turn);
        let header = self.member.header(response.revision);
        let is_short = response.size_bytes() <= SHORT_BYTES;
        let Response { outcome: Outcome::Txn(outcome), .. } = response else {
            unreachable!("unexpected response to a transaction: {response:?}")
        };
        share
            .compute(is_short, move || {
                Ok(encode(outcome, header).with_stamp(stamp).with_reservation(reservation))
            })
            .await
    }

    pub(super) async fn revoke(&self, id: LeaseId, share: &Share) -> Result<Revision, Status> {
        self.check_deletion(|| Removal::Leases(vec![id]), share).await?;
        Ok(self.member.submit(&Command::Revoke(id)).await?.revision)
    }

    pub(super) async fn compact(&self, request: &CompactionRequest) -> Result<Revision, Status> {
        self.member.require_history("compaction").await?;
        let response = self.member.submit(&Command::Compact(compaction_revision(request)?)).await?;
        if request.physical {
            self.member.client.await_sweep().await.map_err(errors::failed)?;
        }
        Ok(response.revision)
    }
}

/// The operations of both branches, without those of nested transactions.
fn operations(txn: &Txn) -> impl Iterator<Item = &Op> {
    txn.then.iter().chain(&txn.otherwise)
}

/// Whether no compare and no read covers a range, so that the reply needs no sorting.
fn reads_single_keys(txn: &Txn) -> bool {
    let is_single = |keys: &KeyRange| matches!(keys, KeyRange::One(_));
    txn.compares.iter().all(|compare| is_single(&compare.keys))
        && operations(txn).all(|op| matches!(op, Op::Range(range, _) if is_single(&range.keys)))
}
