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

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::command::{Command, Op, OpOutcome, Outcome, Refusal, Response, Txn, TxnOutcome, for_each_op};
use super::evaluate::{Halt, evaluate_txn};
use super::meta::{Level, Meta};
use super::tables::Tables;
use crate::core::kv::{
    self, EngineError, KeyRange, LeaseId, Put, Range, Revision, SimpleOp, SimpleOutcome, TxnOp, TxnOpOutcome,
};
use crate::core::raft::Bytes;

/// How often a server proposes a transaction whose compares change between the view and the log.
pub(crate) const ATTEMPTS_MAX: usize = 4;

/// One transaction on its way through a cluster at level 1. An error, or a failed read or proposal, ends it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lowering {
    txn: Arc<Txn>,
    attempts_left: usize,
    /// The revision of the latest view, if the transaction needs one.
    revision: Option<Revision>,
    /// The error of the first branch that aborts in the latest proposal.
    refusal: Option<Refusal>,
}

/// What the driver of a [`Lowering`] must do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next {
    /// Pass a linearizable view to [`Lowering::take_view`], and keep the view.
    Read,
    /// Propose this, and pass its response to [`Lowering::take_response`].
    Propose(Command),
    /// The level has risen. Propose this, and answer with its response.
    ProposeUnchanged(Command),
    /// Pass this and the kept view to [`Lowering::fill_in`], and answer with the result.
    FillIn(Response),
    /// Answer with this.
    Done(Response),
}

impl Lowering {
    /// Begins a transaction that is nested at most one level deep. Its answer is like that of [`Command::Txn`].
    pub(crate) fn start(txn: Txn, attempts_max: usize) -> (Lowering, Next) {
        assert!(attempts_max > 0, "a transaction needs an attempt");
        let mut needs_view = false;
        for_each_op(&txn, &mut |op| needs_view |= has_lease(op) || matches!(op, Op::Range(_, Some(_))));
        let no_random = || unreachable!("only a lease or a revision makes a branch abort");
        let next =
            if needs_view { Next::Read } else { propose(Rewrite::new(Revision::FIRST, no_random).txn(&txn)) };
        (Lowering { txn: Arc::new(txn), attempts_left: attempts_max, revision: None, refusal: None }, next)
    }

    /// Begins an attempt. A compare may read the whole view.
    pub(crate) fn take_view(
        &mut self,
        view: &impl Tables,
        random: impl FnMut() -> u64,
    ) -> Result<Next, Halt> {
        assert!(self.attempts_left > 0, "the transaction has ended");
        // The level has risen meanwhile, so the log can take the transaction as it is.
        if Meta::of(view)?.level >= Level::HISTORY {
            return Ok(Next::ProposeUnchanged(Command::Txn(Txn::clone(&self.txn))));
        }
        // The view is linearizable, so a transaction that fails on it may fail without an entry.
        evaluate_txn(view, &self.txn)?;

        let mut rewrite = Rewrite::new(view.position().revision, random);
        let lowered = rewrite.txn(&self.txn);
        if let Some(refusal) = rewrite.refusal.filter(|_| lowered.check().is_err()) {
            // The transaction deletes a range that holds one of the random keys, so its aborts cannot be expressed.
            return Err(refusal.into());
        }

        self.attempts_left -= 1;
        self.revision = Some(rewrite.revision);
        self.refusal = rewrite.refusal;
        Ok(propose(lowered))
    }

    /// Takes the response to [`Next::Propose`]. After an error the transaction has had no effect.
    pub(crate) fn take_response(&self, Response { revision, outcome }: Response) -> Result<Next, Refusal> {
        let refusal = match outcome {
            Outcome::Store(kv::Outcome::Txn(outcome)) => {
                let response = Response { revision, outcome: Outcome::Txn(lift(outcome)) };
                // If the attempt had a view, the reads at a revision are still to be answered from it.
                return Ok(if self.revision.is_some() {
                    Next::FillIn(response)
                } else {
                    Next::Done(response)
                });
            }
            Outcome::Store(kv::Outcome::Refused(refusal)) => Refusal::Store(refusal),
            Outcome::Refused(refusal) => refusal,
            // A member that lags may still be at level 1 when the cluster has a quota.
            Outcome::OverQuota(_) => return Ok(Next::Done(Response { revision, outcome })),
            outcome => unreachable!("unexpected outcome of a transaction: {outcome:?}"),
        };
        match (refusal, self.refusal) {
            // A compare has turned out differently in the log, and the store has met an abort. Nothing has changed.
            (Refusal::Store(_), Some(_)) if self.attempts_left > 0 => Ok(Next::Read),
            // No attempt is left. The client gets the error that the abort stands for.
            (Refusal::Store(_), Some(cause)) => Err(cause),
            _ => Err(refusal),
        }
    }

    /// Completes the response of [`Next::FillIn`] from the view of the last attempt.
    pub(crate) fn fill_in(
        &self,
        view: &impl Tables,
        mut response: Response,
    ) -> Result<Response, EngineError> {
        assert_eq!(Some(view.position().revision), self.revision, "the view is not that of the last attempt");
        if let Outcome::Txn(outcome) = &mut response.outcome {
            fill_in(&self.txn, view, outcome)?;
        }
        Ok(response)
    }
}

fn propose(txn: kv::Txn) -> Next {
    Next::Propose(kv::Command::new(kv::Op::Txn(txn)).into())
}

/// Converts an outcome of level 1 to that of [`Command::Txn`].
fn lift(outcome: kv::TxnOutcome) -> TxnOutcome {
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
    TxnOutcome { succeeded: outcome.succeeded, outcomes: outcomes.collect() }
}

fn has_lease(op: &Op) -> bool {
    matches!(op, Op::Put(put) if put.lease != LeaseId::NONE)
}

/// Converts a transaction to its form at level 1.
struct Rewrite<R> {
    /// The revision of the view.
    revision: Revision,
    /// The error of the first branch that aborts.
    refusal: Option<Refusal>,
    random: R,
}

impl<R: FnMut() -> u64> Rewrite<R> {
    fn new(revision: Revision, random: R) -> Rewrite<R> {
        Rewrite { revision, refusal: None, random }
    }

    fn txn(&mut self, txn: &Txn) -> kv::Txn {
        let then = self.branch(&txn.then);
        let otherwise = self.branch(&txn.otherwise);
        kv::Txn { compares: txn.compares.clone(), then, otherwise }
    }

    /// Converts a branch of the outer transaction. Each branch that would fail becomes an abort.
    fn branch(&mut self, ops: &[Op]) -> Vec<TxnOp> {
        if self.fails(ops) {
            return vec![abort(None).into()];
        }
        let mut lowered = Vec::with_capacity(ops.len());
        let mut has_abort = false;
        for op in ops {
            let Op::Txn(nested) = op else {
                lowered.push(simple(op).into());
                continue;
            };
            let then_fails = self.fails(&nested.then);
            let otherwise_fails = self.fails(&nested.otherwise);
            // A branch may put a key only once, so only the first nested transaction that aborts can use the empty key.
            // Its own two branches exclude each other, and may share it.
            let mut convert = |ops: &[Op], fails: bool| {
                if fails {
                    vec![abort(has_abort.then(&mut self.random))]
                } else {
                    ops.iter().map(simple).collect()
                }
            };
            let then = convert(&nested.then, then_fails);
            let otherwise = convert(&nested.otherwise, otherwise_fails);
            has_abort |= then_fails || otherwise_fails;
            lowered.push(TxnOp::Txn(kv::Txn { compares: nested.compares.clone(), then, otherwise }));
        }
        lowered
    }

    /// Whether a branch would fail, because level 1 has no leases and no revision but the view's. Notes the first
    /// error.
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

/// Converts any operation except a nested transaction.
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
fn abort(random: Option<u64>) -> SimpleOp {
    let key = random.map_or(Vec::new(), |random| [&[0][..], &random.to_le_bytes()].concat());
    SimpleOp::Put(Put { ignore_value: true, ..Put::new(key, Bytes::default()) })
}

/// Answers the reads at a revision from `view`, which is at that revision.
fn fill_in(txn: &Txn, view: &impl Tables, outcome: &mut TxnOutcome) -> Result<(), EngineError> {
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
    use crate::core::kv::fixture::{Log, put};
    use crate::core::kv::{Compare, Relation, Shipped, Target};
    use crate::core::machine::ReferenceEngine;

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
            let mut rewrite = Rewrite::new(Revision::FIRST, || 7);
            let txn = rewrite.txn(&request);
            assert_eq!(rewrite.refusal, Some(Refusal::LeaseNotFound));
            let mut log = Log::<Shipped>::new(100);
            log.run(put(guard, ""));
            assert_eq!(log.run(txn.clone()).outcome, kv::Outcome::Refused(kv::Refusal::KeyNotFound));
            assert_eq!(log.key("a"), None);

            let mut log = Log::<Shipped>::new(100);
            log.run(txn);
            assert!(log.key("a").is_some(), "without the guard key it takes effect");
        }
    }

    #[test]
    fn an_aborted_transaction_starts_again_until_its_attempts_are_used() {
        let (mut lowering, mut next) = Lowering::start(unless_exists("x", "a"), 2);
        let outcome = Outcome::Store(kv::Outcome::Refused(kv::Refusal::KeyNotFound));
        let aborted = Response { revision: Revision::FIRST, outcome };
        for expected in [Ok(Next::Read), Err(Refusal::LeaseNotFound)] {
            assert_eq!(next, Next::Read);
            let proposal = lowering.take_view(&ReferenceEngine::default(), || 7);
            assert!(matches!(proposal, Ok(Next::Propose(_))), "{proposal:?}");
            assert_eq!(lowering.take_response(aborted.clone()), expected);
            next = expected.unwrap_or(next);
        }
    }
}
