//! A group's part in transactions.
//!
//! Terms:
//!
//! * A transaction's *home* is the group that decides it.
//! * The home keeps a *record* of a commit until all groups have finished it.
//! * A *ticket* keeps a place in the queue of locks for a request that touches only one group.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::evaluate::Applied;
use super::locks::{Footprint, Lock, Locks, Queued, is_locked};
use super::message::{Part, Reply, Scope, TxnId, Verdict, Vote};
use super::rules::Rules;
use super::scope::{Scoped, Stop};
use super::state::{self, LOCK, OPS, RECORD, key_of};
use crate::core::kv::{Compare, EngineError};
use crate::core::machine::{
    Effects, Evaluation, Meta, Op, Removal, RowChange, Shipped, Tables, Txn, verdict,
};
use crate::core::raft::Index;

/// Runs a write that lies within this group. It respects locks, because a prepared transaction relies on its keys.
pub(super) fn run<R: Rules>(view: &impl Tables, scope: &Scope, txn: &Txn) -> Applied {
    evaluate::<R>(view, scope, txn, R::write_checks_locks())
}

/// The keys that [`run`] will replace, unless it refuses the write for its slots or its size.
pub(super) fn removal_of_run<R: Rules>(
    view: &impl Tables,
    scope: &Scope,
    txn: &Txn,
) -> Result<Removal, Stop> {
    let view = Scoped::admit::<R>(view, &scope.slots)?;
    view.check_txn(scope, txn)?;
    Ok(Removal::of_taken_branch(&view, txn)?)
}

/// Evaluates a transaction that lies within this group.
pub(super) fn evaluate<R: Rules>(
    view: &impl Tables,
    scope: &Scope,
    txn: &Txn,
    checks_locks: bool,
) -> Applied {
    let view = Scoped::admit::<R>(view, &scope.slots)?;
    // A write must not change the keys of a prepared transaction.
    // A read must not miss a commit that another group already shows.
    if checks_locks && is_locked::<R>(&view, || Footprint::of::<R>(txn))? {
        return Err(Reply::Conflict.into());
    }
    view.check_txn(scope, txn)?;

    let mut evaluation = Evaluation::<_, Shipped>::new(&view, Meta::of(&view)?);
    let outcome = evaluation.txn(txn)?;
    let effects = evaluation.finish();
    Ok((Reply::Ran { revision: effects.revision, outcome }, effects))
}

/// Evaluates compares on the keys of this group. The coordinator joins the verdicts of all groups.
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

/// Locks a part as entry `index`. A conflict refuses a writer, and queues a reader.
pub(super) fn prepare<R: Rules>(
    view: &impl Tables,
    index: Index,
    txn: TxnId,
    part: &Part,
    is_read_only: bool,
) -> Applied {
    // Only a reader may wait. It can be queued in several groups at once,
    // because no writer from `Prepare` waits for it.
    let waiting_max = if is_read_only { usize::MAX } else { 0 };
    acquire::<R>(view, txn, part, new_lock(index, part, None), waiting_max)
}

/// Locks a part as entry `index`, or queues the lock behind those that conflict with it.
pub(super) fn enqueue<R: Rules>(
    view: &impl Tables,
    index: Index,
    txn: TxnId,
    part: &Part,
    is_ticket: bool,
) -> Applied {
    let queued = Queued { is_ticket, renewed: index };
    // A quarter of a group's locks is kept for transactions that need not wait, so a hot key cannot use up all of them.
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

    // The command is repeated. The lock keeps its place, and the reply says whether it is granted by now.
    if let Some(held) = locks.get(txn) {
        return Err(progress(&view, &locks, held, part)?.into());
    }
    // A move waits for the locks on its slots to go. New ones could keep it waiting for ever.
    if view.ownership.outgoing.as_ref().is_some_and(|outgoing| outgoing.slots.intersects(&lock.slots)) {
        return Err(Reply::NotOwner.into());
    }
    // Every write is checked against each lock, so their number is limited.
    let count = locks.0.len();
    if count >= view.sizes().locks_max {
        return Err(Reply::Conflict.into());
    }
    // The lock would have to wait, and may not.
    if count >= waiting_max && locks.must_wait(&lock) {
        return Err(Reply::Conflict.into());
    }

    let reply = progress(&view, &locks, &lock, part)?;
    // The verdicts must hold until the commit, so only an injected bug leaves the keys that it reads unlocked.
    if !R::locks_reads() {
        lock.footprint.reads.clear();
    }
    // The operations are stored too, so that recovery can finish the part without its coordinator.
    let rows = [state::set(&key_of(LOCK, txn), &lock), state::set(&key_of(OPS, txn), &part.ops)];
    Ok((reply, Effects::of_rows(&view, rows)))
}

/// Evaluates the compares of a part if its lock is granted.
fn progress(view: &Scoped<'_, impl Tables>, locks: &Locks, lock: &Lock, part: &Part) -> Result<Reply, Stop> {
    // An earlier transaction may still change the keys, so a verdict would not last.
    if locks.must_wait(lock) {
        return Ok(Reply::Prepared { index: lock.prepared, verdicts: None });
    }
    // A part cannot be refused after the commit, so its limits are checked here.
    view.check_part(part)?;
    Ok(Reply::Prepared { index: lock.prepared, verdicts: Some(verdicts(view, &part.compares)?) })
}

/// Reports whether the lock that entry `index` has queued is granted. The view may be stale.
pub(super) fn turn<R: Rules>(
    view: &impl Tables,
    txn: TxnId,
    index: Index,
    part: &Part,
) -> Result<Reply, Stop> {
    // This replica has not applied the `Enqueue` yet. The lock is missing here, but it is not gone.
    if view.position().applied.index < index {
        return Ok(Reply::Prepared { index, verdicts: None });
    }

    let locks = Locks::of(view)?;
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    // Recovery or a move may have released the lock. One from another entry is a late copy, and does not count.
    let lock = locks.get(txn).filter(|lock| lock.prepared == index).ok_or(Reply::Conflict)?;

    let oldest_blocker = locks.blockers(lock).last().and_then(|blocker| locks.get(blocker));
    match oldest_blocker {
        // The index changes when that lock goes or is renewed, which shows that the queue is alive.
        Some(first) => Ok(Reply::Waiting(first.queued.map_or(first.prepared, |queued| queued.renewed))),
        None => progress(&view, &locks, lock, part),
    }
}

/// Notes that the coordinator of a queued lock is alive at entry `index`. That postpones the lock's recovery.
pub(super) fn renew(view: &impl Tables, index: Index, txn: TxnId) -> Applied {
    // A late renewal finds no lock, and a lock from `Prepare` has nothing to renew.
    let mut lock = state::read::<Lock>(view, &key_of(LOCK, txn))?.ok_or(Reply::Done)?;
    let queued = lock.queued.as_mut().ok_or(Reply::Done)?;
    queued.renewed = index;
    Ok((Reply::Done, Effects::of_rows(view, [state::set(&key_of(LOCK, txn), &lock)])))
}

/// The changes that delete a transaction's lock and its stored operations.
pub(super) fn unlock(txn: TxnId) -> [RowChange; 2] {
    [LOCK, OPS].map(|prefix| state::remove(&key_of(prefix, txn)))
}

/// Ends the request if this group has the transaction's record.
fn check_uncommitted(view: &impl Tables, txn: TxnId) -> Result<(), Stop> {
    state::read(view, &key_of(RECORD, txn))?.map_or(Ok(()), |record| Err(Reply::Committed(record).into()))
}

/// Commits a transaction at its home: one entry stores the record, runs the home's part and releases its lock.
pub(super) fn decide<R: Rules>(view: &impl Tables, txn: TxnId, record: &Vec<Vote>) -> Applied {
    // A repeated `Decide` gets the record of the first.
    check_uncommitted(view, txn)?;
    let own = record.iter().find(|vote| vote.group == txn.home).ok_or(Reply::Done)?;

    // If the lock is gone, other groups may have aborted already. `finish` then ends the command with `Done`, and only
    // an injected bug commits all the same.
    let (reply, mut effects) = match finish::<R>(view, txn, own) {
        Err(Stop::Reply(reply)) if *reply == Reply::Done && R::decides_after_abort() => {
            (Reply::Committed(record.clone()), Effects::of_rows(view, []))
        }
        finished => finished?,
    };
    effects.rows.push(state::set(&key_of(RECORD, txn), record));
    Ok((reply, effects))
}

/// Runs the operations that `vote` has chosen, and releases the lock.
pub(super) fn finish<R: Rules>(view: &impl Tables, txn: TxnId, vote: &Vote) -> Applied {
    // Without the lock that the vote names, the part has ended already. A late copy of `Prepare` may have taken another
    // lock since, and finishing that one would run the operations twice.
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

/// The keys that [`finish`] will replace. Their size was checked when the lock was granted.
pub(super) fn removal_of_finish(view: &impl Tables, txn: TxnId, vote: &Vote) -> Result<Removal, Stop> {
    let ops: Vec<Op> = state::read(view, &key_of(OPS, txn))?.ok_or(Reply::Done)?;
    let chosen = ops.iter().zip(&vote.chosen).filter(|(_, is_chosen)| **is_chosen);
    Ok(Removal::of_ops(view, chosen.map(|(op, _)| op))?)
}

/// Releases a transaction's lock, unless this group has its record: a commit is final. At the home, this rules out a
/// later commit, because `Decide` needs the lock.
pub(super) fn abort(view: &impl Tables, txn: TxnId) -> Applied {
    check_uncommitted(view, txn)?;
    Ok((Reply::Done, Effects::of_rows(view, unlock(txn))))
}

/// Deletes a record. The sender has seen every group finish, so no recovery needs the record any more.
pub(super) fn forget(view: &impl Tables, txn: TxnId) -> (Reply, Effects) {
    (Reply::Done, Effects::of_rows(view, [state::remove(&key_of(RECORD, txn))]))
}
