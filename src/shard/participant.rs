//! A group's part in transactions.

use alloc::vec::Vec;

use super::evaluate::Applied;
use super::locks::{Footprint, Lock, Locks, Queued, is_locked};
use super::message::{Part, Reply, Scope, TxnId, Verdict, Vote};
use super::rules::Rules;
use super::scope::{Scoped, Stop};
use super::state::{self, LOCK, OPS, RECORD, key_of};
use crate::kv::{Compare, EngineError};
use crate::machine::{Effects, Evaluation, Meta, Op, RowChange, Shipped, Tables, Txn, verdict};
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
    if checks_locks && is_locked::<R>(&view, || Footprint::of::<R>(txn))? {
        return Err(Reply::Conflict.into());
    }
    view.check_txn(scope, txn)?;
    let mut evaluation = Evaluation::<_, Shipped>::new(&view, Meta::of(&view)?);
    let outcome = evaluation.txn(txn)?;
    let effects = evaluation.finish();
    Ok((Reply::Ran { revision: effects.revision, outcome }, effects))
}

pub(super) fn verdicts(view: &impl Tables, compares: &[Compare]) -> Result<Vec<Verdict>, EngineError> {
    compares.iter().map(|compare| verdict(compare, view)).collect()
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
    // Only a reader may wait. It can be queued in several groups at once, because no writer from `Prepare` waits for it.
    let waiting_max = if is_read_only { usize::MAX } else { 0 };
    acquire::<R>(view, txn, part, new_lock(index, part, None), waiting_max)
}

/// A quarter of a group's locks is kept for transactions that need not wait.
pub(super) fn enqueue<R: Rules>(
    view: &impl Tables,
    index: Index,
    txn: TxnId,
    part: &Part,
    is_ticket: bool,
) -> Applied {
    let queued = Queued { is_ticket, renewed: index };
    let locks_max = view.sizes().locks_max;
    acquire::<R>(view, txn, part, new_lock(index, part, Some(queued)), locks_max - locks_max / 4)
}

fn new_lock(prepared: Index, part: &Part, queued: Option<Queued>) -> Lock {
    Lock { prepared, slots: part.scope.slots.clone(), footprint: part.footprint.clone(), queued }
}

/// Takes a lock, unless the transaction has one. It may wait only while the group has fewer than `waiting_max` locks.
fn acquire<R: Rules>(
    view: &impl Tables,
    txn: TxnId,
    part: &Part,
    mut lock: Lock,
    waiting_max: usize,
) -> Applied {
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    let locks = Locks::of(&view)?;
    if let Some(held) = locks.get(txn) {
        return Err(progress(&view, &locks, held, part)?.into());
    } else if view.ownership.outgoing.as_ref().is_some_and(|outgoing| outgoing.slots.intersects(&lock.slots))
    {
        return Err(Reply::NotOwner.into());
    }
    let count = locks.0.len();
    if count >= view.sizes().locks_max || (count >= waiting_max && locks.blockers(&lock).next().is_some()) {
        return Err(Reply::Conflict.into());
    }
    let reply = progress(&view, &locks, &lock, part)?;
    lock.footprint.reads.retain(|_| R::locks_reads());
    let rows = [state::set(&key_of(LOCK, txn), &lock), state::set(&key_of(OPS, txn), &part.ops)];
    Ok((reply, Effects::of_rows(&view, rows)))
}

/// Evaluates the compares of a part if its lock is granted.
fn progress(view: &Scoped<'_, impl Tables>, locks: &Locks, lock: &Lock, part: &Part) -> Result<Reply, Stop> {
    if locks.blockers(lock).next().is_some() {
        return Ok(Reply::Prepared { index: lock.prepared, verdicts: None });
    }
    view.check_part(part)?;
    Ok(Reply::Prepared { index: lock.prepared, verdicts: Some(verdicts(view, &part.compares)?) })
}

pub(super) fn turn<R: Rules>(
    view: &impl Tables,
    txn: TxnId,
    index: Index,
    part: &Part,
) -> Result<Reply, Stop> {
    if view.position().applied.index < index {
        return Ok(Reply::Prepared { index, verdicts: None });
    }
    let locks = Locks::of(view)?;
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    let lock = locks.get(txn).filter(|lock| lock.prepared == index).ok_or(Reply::Conflict)?;
    match locks.blockers(lock).last().and_then(|first| locks.get(first)) {
        Some(first) => Ok(Reply::Waiting(first.queued.map_or(first.prepared, |queued| queued.renewed))),
        None => progress(&view, &locks, lock, part),
    }
}

pub(super) fn renew(view: &impl Tables, index: Index, txn: TxnId) -> Applied {
    let mut lock = state::read::<Lock>(view, &key_of(LOCK, txn))?.ok_or(Reply::Done)?;
    lock.queued.as_mut().ok_or(Reply::Done)?.renewed = index;
    Ok((Reply::Done, Effects::of_rows(view, [state::set(&key_of(LOCK, txn), &lock)])))
}

pub(super) fn unlock(txn: TxnId) -> [RowChange; 2] {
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
