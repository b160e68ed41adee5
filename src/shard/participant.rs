//! A group's part in transactions.

use alloc::vec::Vec;

use super::evaluate::Applied;
use super::locks::{Footprint, Lock, is_locked};
use super::message::{Part, Reply, Scope, TxnId, Verdict, Vote};
use super::rules::Rules;
use super::scope::{Scoped, Stop};
use super::state::{self, LOCK, OPS, RECORD, key_of};
use crate::kv::{Compare, EngineError, View};
use crate::machine::{Effects, Evaluation, Meta, Op, RowChange, Shipped, Tables, Txn};
use crate::raft::Index;

pub(super) fn run<R: Rules>(view: &impl Tables, scope: &Scope, txn: &Txn) -> Applied {
    evaluate::<R>(view, scope, txn, R::write_checks_locks())
}

/// Evaluates a transaction that lies within this group.
pub(super) fn evaluate<R: Rules>(
    view: &impl Tables,
    scope: &Scope,
    txn: &Txn,
    checks_locks: bool,
) -> Applied {
    let view = Scoped::admit::<R>(view, &scope.slots)?;
    if checks_locks && is_locked(&view, None, || Footprint::of::<R>(txn))? {
        return Err(Reply::Conflict.into());
    }
    view.check_txn(scope, txn)?;
    let mut evaluation = Evaluation::<_, Shipped>::new(&view, Meta::of(&view)?);
    let outcome = evaluation.txn(txn)?;
    let effects = evaluation.finish();
    Ok((Reply::Ran { revision: effects.revision, outcome }, effects))
}

pub(super) fn verdicts(view: &impl View, compares: &[Compare]) -> Result<Vec<Verdict>, EngineError> {
    let verdict =
        |compare: &Compare| view.range(&compare.keys).next().map(|_| compare.holds(view)).transpose();
    compares.iter().map(verdict).collect()
}

/// Runs the chosen operations in one revision.
pub(super) fn run_chosen(view: &impl Tables, ops: &[Op], chosen: &[bool]) -> Applied {
    let mut evaluation = Evaluation::<_, Shipped>::new(view, Meta::of(view)?);
    let ops = ops.iter().zip(chosen).filter(|(_, is_chosen)| **is_chosen);
    let outcomes = ops.map(|(op, _)| evaluation.operation(op)).collect::<Result<_, _>>()?;
    let effects = evaluation.finish();
    Ok((Reply::Finished { revision: effects.revision, outcomes }, effects))
}

pub(super) fn prepare<R: Rules>(
    view: &impl Tables,
    index: Index,
    txn: TxnId,
    part: &Part,
    is_read_only: bool,
) -> Applied {
    let slots = &part.scope.slots;
    let view = Scoped::admit::<R>(view, slots)?;
    let held = state::read::<Lock>(&view, &key_of(LOCK, txn))?;
    let is_blocked = is_locked(&view, Some(txn), || part.footprint.clone())?;
    if held.is_none() {
        if view.ownership.outgoing.as_ref().is_some_and(|outgoing| outgoing.slots.intersects(slots)) {
            return Err(Reply::NotOwner.into());
        } else if is_blocked && !is_read_only || state::rows_of(&view, LOCK).count() >= view.sizes().locks_max
        {
            return Err(Reply::Conflict.into());
        }
    }
    // Only a reader can be queued. What conflicts with a writer's lock is a reader that is queued behind it.
    let verdicts = if is_blocked && is_read_only {
        None
    } else {
        view.check_part(part)?;
        Some(verdicts(&view, &part.compares)?)
    };
    if let Some(held) = held {
        return Err(Reply::Prepared { index: held.prepared, verdicts }.into());
    }
    let mut lock = Lock { prepared: index, slots: slots.clone(), footprint: part.footprint.clone() };
    lock.footprint.reads.retain(|_| R::locks_reads());
    let rows = [state::set(&key_of(LOCK, txn), &lock), state::set(&key_of(OPS, txn), &part.ops)];
    Ok((Reply::Prepared { index, verdicts }, Effects::of_rows(&view, rows)))
}

fn unlock(txn: TxnId) -> [RowChange; 2] {
    [LOCK, OPS].map(|prefix| state::remove(&key_of(prefix, txn)))
}

/// Ends the request if this group has the transaction's record.
fn check_uncommitted(view: &impl Tables, txn: TxnId) -> Result<(), Stop> {
    state::read(view, &key_of(RECORD, txn))?.map_or(Ok(()), |record| Err(Reply::Committed(record).into()))
}

pub(super) fn decide<R: Rules>(view: &impl Tables, txn: TxnId, record: &Vec<Vote>) -> Applied {
    check_uncommitted(view, txn)?;
    let own = record.iter().find(|vote| vote.group == txn.home).ok_or(Reply::Done)?;
    let (reply, mut effects) = match finish::<R>(view, txn, own) {
        Err(Stop::Reply(reply)) if *reply == Reply::Done && R::decides_after_abort() => {
            (Reply::Committed(record.clone()), Effects::of_rows(view, []))
        }
        finished => finished?,
    };
    effects.rows.push(state::set(&key_of(RECORD, txn), record));
    Ok((reply, effects))
}

pub(super) fn finish<R: Rules>(view: &impl Tables, txn: TxnId, vote: &Vote) -> Applied {
    let lock = state::read::<Lock>(view, &key_of(LOCK, txn))?;
    let lock = lock.filter(|lock| R::finishes_lock(vote.prepared, lock.prepared)).ok_or(Reply::Done)?;
    let ops: Vec<Op> = state::read(view, &key_of(OPS, txn))?.unwrap_or_default();
    let (reply, mut effects) = match run_chosen(&Scoped::locked(view, &lock.slots)?, &ops, &vote.chosen) {
        // Only a read at a revision can be refused now, and only a transaction without writes has one here.
        Err(Stop::Reply(refusal)) => (*refusal, Effects::of_rows(view, [])),
        applied => applied?,
    };
    effects.rows.extend(unlock(txn));
    Ok((reply, effects))
}

pub(super) fn abort(view: &impl Tables, txn: TxnId) -> Applied {
    check_uncommitted(view, txn)?;
    Ok((Reply::Done, Effects::of_rows(view, unlock(txn))))
}

pub(super) fn forget(view: &impl Tables, txn: TxnId) -> (Reply, Effects) {
    (Reply::Done, Effects::of_rows(view, [state::remove(&key_of(RECORD, txn))]))
}
