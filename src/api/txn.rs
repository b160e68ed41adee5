//! Decides how a transaction is run: from a view of the store, through the log, or both.
//!
//! A transaction without puts and deletes is a read, and adds nothing to the log.
//!
//! The store knows neither leases nor reads at a revision, and etcd checks both only in the branch that is taken. So a
//! transaction that writes and names a lease or a revision takes three steps:
//!
//! 1. It is checked against a linearizable view. If the branch that is taken there fails, that is the result.
//! 2. It is proposed. The compares may turn out differently in the log, so each branch that would fail is replaced by a
//!    step that aborts the transaction. After such an abort it is checked again.
//! 3. Its reads at the view's revision are answered from the view.

use std::sync::Arc;

use tonic::{Code, Status};

use super::budget::Share;
use super::estimate::{Footprint, reserve_for_read};
use super::kv::{self, Reads, Step, Transaction};
use super::messages::{Request, RequestOp, ResponseHeader, TxnRequest};
use super::reply::Reply;
use super::{Api, errors, reads};
use crate::kv::{
    EngineError, KeyRange, LeaseId, Op, Outcome, Put, Range, Refusal, Revision, SimpleOp, SimpleOutcome, Txn,
    TxnOp, TxnOpOutcome, TxnOutcome, View,
};
use crate::node::SharedEngine;
use crate::raft::Bytes;

/// How often a transaction is proposed whose compares change between the view and the log.
const ATTEMPTS_MAX: usize = 4;

/// A step that touches keys, with the options that the store does not know.
type Planned<'a> = (&'a SimpleOp, &'a Step);

impl Api {
    pub(super) async fn txn(
        &self,
        request: TxnRequest,
        least: Result<Revision, Status>,
        share: Arc<Share>,
    ) -> Result<Reply, Status> {
        let is_serializable = is_serializable(&request);
        let transaction = kv::transaction(request)?;
        let (mut writes, mut needs_view) = (false, false);
        transaction.for_each_step(|(op, step)| {
            writes |= !matches!(op, SimpleOp::Range(_));
            needs_view |= has_lease(op) || revision_of(step) > 0;
        });
        if !writes {
            return self.read_txn(transaction, self.seen(is_serializable, least?).await?, &share).await;
        }
        self.check_visits(&transaction.txn, &share).await?;
        let reservation = self.reserve_for_write(Footprint::of_txn(&transaction.txn), &share).await?;
        let reply = if needs_view {
            self.checked_txn(Arc::new(transaction), &share).await?
        } else {
            let Transaction { txn, reads } = transaction;
            let (header, outcome, size_bytes) = self.propose_txn(txn).await?;
            share.compute(size_bytes <= reads::SHORT_BYTES, move || Ok(reads.answer(outcome, header))).await?
        };
        Ok(reply.with_reservation(reservation))
    }

    async fn propose_txn(&self, txn: Txn) -> Result<(ResponseHeader, TxnOutcome, u64), Status> {
        match self.propose(Op::Txn(txn)).await? {
            (header, Outcome::Txn(outcome), size_bytes) => Ok((header, outcome, size_bytes)),
            (_, other, _) => unreachable!("unexpected outcome of a transaction: {other:?}"),
        }
    }

    /// Answers a transaction that only reads.
    async fn read_txn(
        &self,
        transaction: Transaction,
        view: SharedEngine,
        share: &Share,
    ) -> Result<Reply, Status> {
        let reservation = reserve_for_read(&transaction.txn, &view, share).await?;
        let (header, is_short) = (self.header(view.position().revision), transaction.reads_single_keys());
        let reply = move || {
            Ok(transaction.reads.answer(transaction.read(&view)?, header).with_reservation(reservation))
        };
        share.compute(is_short, reply).await
    }

    /// Runs a transaction that writes, and names a lease or a revision.
    async fn checked_txn(&self, transaction: Arc<Transaction>, share: &Share) -> Result<Reply, Status> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let view = self.client.read().await.map_err(errors::failed)?;
            let (checked, seen) = (Arc::clone(&transaction), view.clone());
            // A compare may cover the whole store.
            share.compute(false, move || checked.check(&seen)).await?;
            let (txn, failure) = transaction.proposal(view.position().revision)?;
            match (self.propose_txn(txn).await, failure) {
                (Ok((header, mut outcome, _)), _) => {
                    let run = move || {
                        transaction.fill_in(&view, &mut outcome)?;
                        Ok(transaction.reads.answer(outcome, header))
                    };
                    return share.compute(false, run).await;
                }
                // The store has aborted it, and nothing has changed.
                (Err(status), Some(failure)) if status.code() == Code::InvalidArgument => {
                    if attempts == ATTEMPTS_MAX {
                        return Err(failure);
                    }
                }
                (Err(status), _) => return Err(status),
            }
        }
    }
}

/// Whether all steps are serializable reads. Unlike in etcd, compares without any step are linearizable: their client has
/// not asked for less.
fn is_serializable(request: &TxnRequest) -> bool {
    let is_local = |op: &RequestOp| matches!(&op.request, Some(Request::Range(range)) if range.serializable);
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some() && steps.all(is_local)
}

fn has_lease(op: &SimpleOp) -> bool {
    matches!(op, SimpleOp::Put(put) if put.lease != LeaseId::NONE)
}

/// The revision at which a step reads, or 0.
fn revision_of(step: &Step) -> i64 {
    if let Step::Read(read) = step { read.revision } else { 0 }
}

/// Checks the lease or the revision that a step names, for a store at `revision`.
fn check_step((op, step): Planned<'_>, revision: Revision) -> Result<(), Status> {
    if has_lease(op) { Err(errors::lease_not_found()) } else { reads::is_kept(revision_of(step), revision) }
}

/// The steps of one branch.
fn branch<'a, O>(
    txn: &'a Txn<O>,
    reads: &'a Reads,
    succeeded: bool,
) -> impl Iterator<Item = (&'a O, &'a Step)> {
    if succeeded { &txn.then } else { &txn.otherwise }.iter().zip(reads.taken(succeeded))
}

fn succeeds<O>(txn: &Txn<O>, view: &SharedEngine) -> Result<bool, EngineError> {
    txn.compares.iter().try_fold(true, |all, compare| Ok(all && compare.holds(view)?))
}

fn nested_reads(step: &Step) -> &Reads {
    let Step::Txn(reads) = step else { unreachable!("the reads mirror the steps") };
    reads
}

/// A step that makes the store refuse the whole transaction: it keeps the value of a key that does not exist.
///
/// No client can put or delete the empty key. A branch may put a key only once, so further steps get random keys.
fn abort(is_first: bool) -> SimpleOp {
    let random = || [&[0][..], &getrandom::u64().unwrap_or_default().to_le_bytes()].concat();
    let key = if is_first { Vec::new() } else { random() };
    SimpleOp::Put(Put { ignore_value: true, ..Put::new(key, Bytes::default()) })
}

/// The step as it is proposed. A read at a revision is answered from the view, so the store has nothing to find.
fn proposed((op, step): Planned<'_>) -> SimpleOp {
    if revision_of(step) > 0 {
        SimpleOp::Range(Range::new(KeyRange::One(Bytes::default())))
    } else {
        op.clone()
    }
}

impl Transaction {
    /// Visits the steps of all branches.
    fn for_each_step(&self, mut visit: impl FnMut(Planned<'_>)) {
        for (op, step) in [true, false].into_iter().flat_map(|side| branch(&self.txn, &self.reads, side)) {
            match op {
                TxnOp::Simple(op) => visit((op, step)),
                TxnOp::Txn(nested) => {
                    let sides = [true, false].into_iter();
                    sides.flat_map(|side| branch(nested, nested_reads(step), side)).for_each(&mut visit);
                }
            }
        }
    }

    /// Whether no compare and no read covers a range, so that evaluating them takes no time.
    fn reads_single_keys(&self) -> bool {
        let is_single = |keys: &KeyRange| matches!(keys, KeyRange::One(_));
        let is_simple =
            |op: &TxnOp| matches!(op, TxnOp::Simple(SimpleOp::Range(read)) if is_single(&read.keys));
        self.txn.compares.iter().all(|compare| is_single(&compare.keys))
            && self.txn.then.iter().chain(&self.txn.otherwise).all(is_simple)
    }

    /// Evaluates a transaction that only reads.
    fn read(&self, view: &SharedEngine) -> Result<TxnOutcome, Status> {
        let read = |(op, step): Planned<'_>| -> Result<SimpleOutcome, Status> {
            let SimpleOp::Range(range) = op else { unreachable!("the transaction only reads") };
            check_step((op, step), view.position().revision)?;
            Ok(SimpleOutcome::Range(view.read(range)?))
        };
        let succeeded = succeeds(&self.txn, view)?;
        let outcomes = branch(&self.txn, &self.reads, succeeded).map(|(op, step)| match op {
            TxnOp::Simple(op) => read((op, step)).map(TxnOpOutcome::Simple),
            TxnOp::Txn(nested) => {
                let succeeded = succeeds(nested, view)?;
                let outcomes = branch(nested, nested_reads(step), succeeded).map(read);
                Ok(TxnOpOutcome::Txn(TxnOutcome { succeeded, outcomes: outcomes.collect::<Result<_, _>>()? }))
            }
        });
        Ok(TxnOutcome { succeeded, outcomes: outcomes.collect::<Result<_, _>>()? })
    }

    /// Checks the steps that are taken in `view`, in etcd's order: first the puts, then the reads.
    fn check(&self, view: &SharedEngine) -> Result<(), Status> {
        let mut taken = Vec::new();
        for (op, step) in branch(&self.txn, &self.reads, succeeds(&self.txn, view)?) {
            match op {
                TxnOp::Simple(op) => taken.push((op, step)),
                TxnOp::Txn(nested) => {
                    taken.extend(branch(nested, nested_reads(step), succeeds(nested, view)?))
                }
            }
        }
        taken.sort_by_key(|(op, _)| !matches!(op, SimpleOp::Put(_)));
        taken.into_iter().try_for_each(|(op, step)| {
            if let SimpleOp::Put(put) = op
                && (put.ignore_value || put.ignore_lease)
                && view.get(&put.key)?.is_none()
            {
                return Err(errors::refused(Refusal::KeyNotFound));
            }
            check_step((op, step), view.position().revision)
        })
    }

    /// What to propose after a check at `revision`, and the error of a branch that now aborts, if there is one.
    fn proposal(&self, revision: Revision) -> Result<(Txn, Option<Status>), Status> {
        let mut failure = None;
        let mut fails = |planned: Planned<'_>| {
            check_step(planned, revision).map_err(|error| _ = failure.get_or_insert(error)).is_err()
        };
        let [then, otherwise] = [true, false].map(|side| {
            let steps = || branch(&self.txn, &self.reads, side);
            if steps().any(|(op, step)| matches!(op, TxnOp::Simple(op) if fails((op, step)))) {
                return vec![abort(true).into()];
            }
            let mut is_first = true;
            let steps = steps().map(|(op, step)| match op {
                TxnOp::Simple(op) => proposed((op, step)).into(),
                TxnOp::Txn(nested) => {
                    let steps = |side| branch(nested, nested_reads(step), side);
                    let failing = [true, false].map(|side| steps(side).any(&mut fails));
                    let [then, otherwise] = [(true, failing[0]), (false, failing[1])].map(|(side, fails)| {
                        if fails { vec![abort(is_first)] } else { steps(side).map(proposed).collect() }
                    });
                    is_first &= failing == [false; 2];
                    TxnOp::Txn(Txn { compares: nested.compares.clone(), then, otherwise })
                }
            });
            steps.collect()
        });
        let txn = Txn { compares: self.txn.compares.clone(), then, otherwise };
        match failure {
            // The transaction deletes a range that holds one of the random keys.
            Some(failure) if txn.check().is_err() => Err(failure),
            failure => Ok((txn, failure)),
        }
    }

    /// Answers the reads at a revision from `view`, which is at that revision.
    fn fill_in(&self, view: &SharedEngine, outcome: &mut TxnOutcome) -> Result<(), EngineError> {
        let fill = |step: &Step, outcome: &mut SimpleOutcome| match step {
            Step::Read(read) if read.revision > 0 => {
                view.read(&read.range).map(|found| *outcome = SimpleOutcome::Range(found))
            }
            _ => Ok(()),
        };
        let mut steps = self.reads.taken(outcome.succeeded).iter().zip(&mut outcome.outcomes);
        steps.try_for_each(|(step, outcome)| match outcome {
            TxnOpOutcome::Simple(outcome) => fill(step, outcome),
            TxnOpOutcome::Txn(nested) => {
                let mut steps = nested_reads(step).taken(nested.succeeded).iter().zip(&mut nested.outcomes);
                steps.try_for_each(|(step, outcome)| fill(step, outcome))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::{Compare, PutRequest};
    use crate::kv::Shipped;
    use crate::kv::fixture::{Log, put};

    fn step(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn put_step(key: &str, lease: i64) -> RequestOp {
        step(Request::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() }))
    }

    /// Puts `key` if `guard` does not exist, and otherwise puts it with a lease.
    fn unless_exists(guard: &str, key: &str) -> TxnRequest {
        let compare = vec![Compare { key: guard.into(), ..Compare::default() }];
        TxnRequest { compare, success: vec![put_step(key, 0)], failure: vec![put_step(key, 5)] }
    }

    #[test]
    fn the_store_aborts_a_failing_branch_that_is_taken_only_in_the_log() {
        let nested =
            [("x", "a"), ("y", "b")].map(|(guard, key)| step(Request::Txn(unless_exists(guard, key))));
        let nested = TxnRequest { success: nested.into(), ..TxnRequest::default() };
        for (request, guard) in [(unless_exists("x", "a"), "x"), (nested.clone(), "x"), (nested, "y")] {
            let transaction = kv::transaction(request).expect("it is well-formed");
            let (txn, failure) = transaction.proposal(Revision::FIRST).expect("it can be proposed");
            assert_eq!(failure.map(|status| status.code()), Some(Code::NotFound));
            let mut log = Log::<Shipped>::new(100);
            log.run(put(guard, ""));
            assert_eq!(log.run(txn.clone()).outcome, Outcome::Refused(Refusal::KeyNotFound));
            assert_eq!(log.key("a"), None);

            let mut log = Log::<Shipped>::new(100);
            log.run(txn);
            assert!(log.key("a").is_some(), "without the guard key it takes effect");
        }
    }
}
