//! Runs a transaction: against a view if it only reads, and through the log if it may write.

use std::sync::Arc;

use tonic::Status;

use super::backend::local::deletes::Deletion;
use super::backend::local::estimate::{Footprint, reserve_for_read};
use super::grpc::budget::Share;
use super::grpc::reply::Reply;
use super::kv::range::SHORT_BYTES;
use super::kv::translate as kv;
use super::messages::{Request, RequestOp, TxnRequest};
use super::{Api, auth};
use crate::auth::Need;
use crate::kv::{KeyRange, Revision, View};
use crate::machine::{Command, Level, Op, Outcome, Response, Txn, evaluate_txn, for_each_op};

impl Api {
    pub(super) async fn txn(
        &self,
        request: TxnRequest,
        least: Result<Revision, Status>,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let is_serializable = is_serializable(&request);
        let (txn, shapes) = kv::transaction(request, self.intake.limits.txn_ops)?;
        let (mut writes, mut is_deep) = (false, false);
        for_each_op(&txn, &mut |op| match op {
            Op::Range(..) => {}
            Op::Put(_) | Op::Delete(_) => writes = true,
            Op::Txn(nested) => is_deep |= operations(nested).any(|op| matches!(op, Op::Txn(_))),
        });
        if is_deep {
            self.require_history("a transaction that is nested more than one level deep").await?;
        }
        if !writes {
            let view = self.seen(is_serializable, least?).await?;
            auth::require(&*view, Need::Txn(&txn))?;
            let reservation = reserve_for_read(&txn, &view, &share).await?;
            let (header, is_short) = (self.header(view.position().revision), reads_single_keys(&txn));
            let reply = share.walk(&view, is_short, move |view| {
                Ok(shapes.answer(evaluate_txn(view, &txn)?, header.clone()))
            });
            return Ok(reply.await?.with_reservation(reservation));
        }
        self.check_visits(&txn, &share).await?;
        self.check_deletion(|| Deletion::of_txn(&txn), &share).await?;
        let reservation = self.reserve_for_write(Footprint::of_txn(&txn), &share).await?;
        let (response, stamp) = if self.client.level() >= Level::HISTORY {
            self.submit_stamped(&Command::Txn(txn)).await?
        } else {
            (Box::pin(self.submit_at_level_1(txn, &share)).await?, None)
        };
        let (header, is_short) = (self.header(response.revision), response.size_bytes() <= SHORT_BYTES);
        let Response { outcome: Outcome::Txn(outcome), .. } = response else {
            unreachable!("unexpected response to a transaction: {response:?}")
        };
        share
            .compute(is_short, move || {
                Ok(shapes.answer(outcome, header).with_stamp(stamp).with_reservation(reservation))
            })
            .await
    }
}

/// The operations of both branches, without those of nested transactions.
fn operations(txn: &Txn) -> impl Iterator<Item = &Op> {
    txn.then.iter().chain(&txn.otherwise)
}

/// Whether all steps are serializable reads. Unlike in etcd, compares without any step are linearizable: their client has
/// not asked for less.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let is_local = |op: &RequestOp| matches!(&op.request, Some(Request::Range(range)) if range.serializable);
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some() && steps.all(is_local)
}

/// Whether no compare and no read covers a range, so that the reply needs no sorting.
fn reads_single_keys(txn: &Txn) -> bool {
    let is_single = |keys: &KeyRange| matches!(keys, KeyRange::One(_));
    txn.compares.iter().all(|compare| is_single(&compare.keys))
        && operations(txn).all(|op| matches!(op, Op::Range(range, _) if is_single(&range.keys)))
}
