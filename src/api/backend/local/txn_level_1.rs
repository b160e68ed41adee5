//! Runs a transaction that writes with a command of [level 1](Level), which release 0.1.0 can apply.
//!
//! Such a command knows neither leases nor reads at a revision, and etcd checks both only in the branch that is taken.
//! So a transaction that names a lease or a revision takes three steps:
//!
//! 1. It is evaluated against a linearizable view. If it fails there, that is the result.
//! 2. It is proposed. The compares may turn out differently in the log, so each branch that would fail is replaced by an
//!    operation that aborts the transaction. After such an abort it starts again.
//! 3. Its reads at the view's revision are answered from the view.
//!
//! The level may rise before the entry. The command stays correct, because it never puts a key with a lease.

use std::sync::Arc;

use tonic::{Code, Status};

use super::Local;
use crate::api::grpc::budget::Share;
use crate::kv::{
    self, EngineError, KeyRange, LeaseId, Put, Range, Revision, SimpleOp, SimpleOutcome, TxnOp, TxnOpOutcome,
    View,
};
use crate::machine::{
    Command, Level, Meta, Op, OpOutcome, Outcome, Refusal, Response, Txn, TxnOutcome, evaluate_txn,
    for_each_op,
};
use crate::node::SharedEngine;
use crate::raft::Bytes;

/// How often a transaction is proposed whose compares change between the view and the log.
const ATTEMPTS_MAX: usize = 4;

impl Local {
    /// Responds like [`Command::Txn`]. The transaction must be nested at most one level deep.
    pub(super) async fn submit_at_level_1(&self, txn: Txn, share: &Share) -> Result<Response, Status> {
        let mut needs_view = false;
        for_each_op(&txn, &mut |op| needs_view |= has_lease(op) || matches!(op, Op::Range(_, Some(_))));
        if !needs_view {
            return self.submit_lowered(Lowering::new(Revision::FIRST).txn(&txn)).await;
        }
        let (txn, mut attempts) = (Arc::new(txn), 0);
        loop {
            attempts += 1;
            let view = self.member.read().await?;
            if Meta::of(&view)?.level >= Level::HISTORY {
                return self.member.submit(&Command::Txn(Arc::unwrap_or_clone(txn))).await;
            }
            let checked = Arc::clone(&txn);
            // A compare may cover the whole store.
            share.walk(&view, false, move |view| Ok(evaluate_txn(view, &checked).map(drop)?)).await?;
            let mut lowering = Lowering::new(view.position().revision);
            let lowered = lowering.txn(&txn);
            if let Some(refusal) = lowering.refusal.filter(|_| lowered.check().is_err()) {
                // The transaction deletes a range that holds one of the random keys.
                return Err(refusal.into());
            }
            match (self.submit_lowered(lowered).await, lowering.refusal) {
                (Ok(mut response), _) => {
                    let complete = move || {
                        if let Outcome::Txn(outcome) = &mut response.outcome {
                            fill_in(&txn, &view, outcome)?;
                        }
                        Ok(response)
                    };
                    return share.compute(false, complete).await;
                }
                // The store has aborted it, and nothing has changed.
                (Err(status), Some(refusal)) if status.code() == Code::InvalidArgument => {
                    if attempts == ATTEMPTS_MAX {
                        return Err(refusal.into());
                    }
                }
                (Err(status), _) => return Err(status),
            }
        }
    }

    async fn submit_lowered(&self, txn: kv::Txn) -> Result<Response, Status> {
        let Response { revision, outcome } =
            self.member.submit(&kv::Command::new(kv::Op::Txn(txn)).into()).await?;
        let Outcome::Store(kv::Outcome::Txn(outcome)) = outcome else {
            unreachable!("unexpected outcome of a transaction: {outcome:?}")
        };
        let simple = |outcome| match outcome {
            SimpleOutcome::Range(found) => OpOutcome::Range(found),
            SimpleOutcome::Put(put) => OpOutcome::Put(put),
            SimpleOutcome::Deleted(delete) => OpOutcome::Deleted(delete),
        };
        let outcomes = outcome.outcomes.into_iter().map(|outcome| match outcome {
            TxnOpOutcome::Simple(outcome) => simple(outcome),
            TxnOpOutcome::Txn(kv::TxnOutcome { succeeded, outcomes }) => {
                OpOutcome::Txn(TxnOutcome { succeeded, outcomes: outcomes.into_iter().map(simple).collect() })
            }
        });
        let outcome = TxnOutcome { succeeded: outcome.succeeded, outcomes: outcomes.collect() };
        Ok(Response { revision, outcome: Outcome::Txn(outcome) })
    }
}

fn has_lease(op: &Op) -> bool {
    matches!(op, Op::Put(put) if put.lease != LeaseId::NONE)
}

/// Converts a transaction to its form at level 1.
struct Lowering {
    /// The revision of the view.
    revision: Revision,
    /// The error of the first branch that aborts.
    refusal: Option<Refusal>,
}

impl Lowering {
    fn new(revision: Revision) -> Lowering {
        Lowering { revision, refusal: None }
    }

    fn txn(&mut self, txn: &Txn) -> kv::Txn {
        let [then, otherwise] = [&txn.then, &txn.otherwise].map(|ops| {
            if self.fails(ops) {
                return vec![abort(true).into()];
            }
            let mut is_first = true;
            let ops = ops.iter().map(|op| {
                let Op::Txn(nested) = op else { return simple(op).into() };
                let branches = [&nested.then, &nested.otherwise].map(|ops| (ops, self.fails(ops)));
                let [then, otherwise] = branches.map(|(ops, fails)| {
                    if fails { vec![abort(is_first)] } else { ops.iter().map(simple).collect() }
                });
                is_first &= branches.iter().all(|(_, fails)| !fails);
                TxnOp::Txn(kv::Txn { compares: nested.compares.clone(), then, otherwise })
            });
            ops.collect()
        });
        kv::Txn { compares: txn.compares.clone(), then, otherwise }
    }

    /// Whether a branch names a lease, or another revision than the view's.
    fn fails(&mut self, ops: &[Op]) -> bool {
        let refusal = ops.iter().find_map(|op| match op {
            Op::Range(_, Some(named)) => {
                Meta::without_history(self.revision).check_read(*named, self.revision).err()
            }
            op => has_lease(op).then_some(Refusal::LeaseNotFound),
        });
        self.refusal = self.refusal.or(refusal);
        refusal.is_some()
    }
}

fn simple(op: &Op) -> SimpleOp {
    match op {
        Op::Range(range, None) => SimpleOp::Range(range.clone()),
        // The view answers this read, so the store has nothing to find.
        Op::Range(_, Some(_)) => SimpleOp::Range(Range::new(KeyRange::One(Bytes::default()))),
        Op::Put(put) => SimpleOp::Put(put.clone()),
        Op::Delete(delete) => SimpleOp::Delete(delete.clone()),
        Op::Txn(_) => unreachable!("deeper transactions need level 2"),
    }
}

/// An operation that makes the store refuse the whole transaction: it keeps the value of a key that does not exist.
///
/// No client can put or delete the empty key. A branch may put a key only once, so further aborts get random keys.
fn abort(is_first: bool) -> SimpleOp {
    let random = || [&[0][..], &getrandom::u64().unwrap_or_default().to_le_bytes()].concat();
    let key = if is_first { Vec::new() } else { random() };
    SimpleOp::Put(Put { ignore_value: true, ..Put::new(key, Bytes::default()) })
}

/// Answers the reads at a revision from `view`, which is at that revision.
fn fill_in(txn: &Txn, view: &SharedEngine, outcome: &mut TxnOutcome) -> Result<(), EngineError> {
    let ops = if outcome.succeeded { &txn.then } else { &txn.otherwise };
    ops.iter().zip(&mut outcome.outcomes).try_for_each(|pair| match pair {
        (Op::Range(range, Some(_)), OpOutcome::Range(found)) => view.read(range).map(|read| *found = read),
        (Op::Txn(nested), OpOutcome::Txn(outcome)) => fill_in(nested, view, outcome),
        _ => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::fixture::{Log, put};
    use crate::kv::{Compare, Relation, Shipped, Target};

    /// Puts `key` if `guard` does not exist, and otherwise puts it with a lease.
    fn unless_exists(guard: &str, key: &str) -> Txn {
        let put = |lease| vec![Op::Put(Put { lease: LeaseId(lease), ..Put::new(key, "") })];
        let keys = KeyRange::One(guard.into());
        let compares = vec![Compare { keys, relation: Relation::Equal, target: Target::Version(0) }];
        Txn { compares, then: put(0), otherwise: put(5) }
    }

    #[test]
    fn the_store_aborts_a_failing_branch_that_is_taken_only_in_the_log() {
        let nested = [("x", "a"), ("y", "b")].map(|(guard, key)| Op::Txn(unless_exists(guard, key)));
        let nested = Txn { compares: Vec::new(), then: nested.into(), otherwise: Vec::new() };
        for (request, guard) in [(unless_exists("x", "a"), "x"), (nested.clone(), "x"), (nested, "y")] {
            let mut lowering = Lowering::new(Revision::FIRST);
            let txn = lowering.txn(&request);
            assert_eq!(lowering.refusal, Some(Refusal::LeaseNotFound));
            let mut log = Log::<Shipped>::new(100);
            log.run(put(guard, ""));
            assert_eq!(log.run(txn.clone()).outcome, kv::Outcome::Refused(kv::Refusal::KeyNotFound));
            assert_eq!(log.key("a"), None);

            let mut log = Log::<Shipped>::new(100);
            log.run(txn);
            assert!(log.key("a").is_some(), "without the guard key it takes effect");
        }
    }
}
