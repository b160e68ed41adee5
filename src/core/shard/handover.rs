//! How the source of a move gives up its slots, or keeps them.
//!
//! ```text
//! serving ─Suspend─► draining ─Suspend─► frozen ─Suspend─► committed ─Release─► purging
//!    ▲                  │ no new locks      │ no requests
//!    └─Resume, Cancel───┴───────────────────┘
//! ```
//!
//! The source's log alone decides whether a move commits, so it can take its slots back while the target or the meta
//! group is down. It exports the last page only after the commit. `Freeze`, of level 2, commits as it freezes.
//!
//! A *move* takes slots, which are hash buckets of keys, from a source group to a target group. Its *epoch* is its
//! number, and moves run one at a time in that order. A group stores the epoch of the last move that it has completed
//! or cancelled, and so recognizes late commands. A lock is *binding* if its transaction may rely on it already.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::evaluate::Applied;
use super::locks::Locks;
use super::message::{Cursor, Reply};
use super::participant::unlock;
use super::rules::Rules;
use super::slots::Slots;
use super::state::{Outgoing, Ownership};
use super::transfer::{ownership, store};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::{Effects, Meta, RowChange, Tables};

/// Freezes the slots unless a lock binds them. Returns the changes that remove the locks which only wait for them.
fn drain<R: Rules>(
    view: &impl Tables,
    ownership: &mut Ownership,
    epoch: u64,
    slots: &Slots,
) -> Result<Vec<RowChange>, EngineError> {
    let locks = Locks::of(view)?;
    let on_slots = locks.0.iter().filter(|(_, lock)| lock.slots.intersects(slots));
    let (binding, waiting): (Vec<_>, Vec<_>) = on_slots.partition(|(_, lock)| locks.is_binding::<R>(lock));
    // A transaction with a binding lock may still commit here, and the target would miss its writes. The others rely on
    // nothing yet, so they lose their locks and try again.
    let frozen_at = (binding.is_empty() || R::freezes_with_locks()).then(|| view.position().revision);
    ownership.outgoing = Some(Outgoing { epoch, slots: slots.clone(), frozen_at });
    Ok(waiting.into_iter().flat_map(|(txn, _)| unlock(*txn)).collect())
}

/// Stores the result of [`drain`]. `Conflict` tells the mover that locks remain, and that it must ask again.
fn drained(view: &impl Tables, ownership: &Ownership, epoch: u64, evicted: Vec<RowChange>) -> Applied {
    let reply = if ownership.frozen_at(epoch).is_some() { Reply::Done } else { Reply::Conflict };
    Ok((reply, Effects::of_rows(view, evicted.into_iter().chain([ownership.to_change()]))))
}

/// Freezes the slots of a move at level 2. The move commits as soon as they are frozen.
pub(super) fn freeze<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots) -> Applied {
    let mut ownership = ownership(view)?;
    // The slots are frozen already, so the command is a duplicate. Or this group has completed or cancelled the move.
    if ownership.frozen_at(epoch).is_some() || !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::Done.into());
    }
    let evicted = drain::<R>(view, &mut ownership, epoch, slots)?;
    drained(view, &ownership, epoch, evicted)
}

/// Freezes the slots of a move, and commits the move once the target's `cursor` shows that it has all their changes.
pub(super) fn suspend<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots, cursor: &Cursor) -> Applied {
    let mut ownership = ownership(view)?;
    // This group has completed or cancelled the move. A late command must not freeze its slots again.
    if !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::NotOwner.into());
    }
    // A commit is final, even if this command has an older cursor.
    if ownership.has_committed(epoch) {
        return Err(Reply::Done.into());
    }

    let evicted = match ownership.frozen_at(epoch) {
        Some(_) => Vec::new(),
        None => drain::<R>(view, &mut ownership, epoch, slots)?,
    };
    // While the target lacks changes, the source can take the slots back, so they do not depend on the target yet.
    ownership.is_revocable = ownership.frozen_at(epoch).is_some_and(|last| !cursor.is_past(last));
    drained(view, &ownership, epoch, evicted)
}

/// Serves the slots of the move `epoch` again, unless it has committed. The slots of another move stay as they are.
fn revoke<R: Rules>(ownership: &mut Ownership, epoch: u64) {
    // After the commit the target may serve the slots at any moment, and they would have two owners.
    let may_revoke = R::may_revoke(ownership.has_committed(epoch));
    if ownership.outgoing.take_if(|outgoing| outgoing.epoch == epoch && may_revoke).is_some() {
        ownership.is_revocable = false;
    }
}

/// Serves suspended slots again, unless their move has committed. The move has not ended, so a later `Suspend` counts.
pub(super) fn resume<R: Rules>(view: &impl Tables, epoch: u64) -> Applied {
    let mut ownership = ownership(view)?;
    revoke::<R>(&mut ownership, epoch);
    Ok(store(view, Reply::Done, &ownership))
}

/// Ends a move and keeps its slots for good. Answers `NotOwner` instead if the move has committed.
pub(super) fn cancel<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots) -> Applied {
    let mut ownership = ownership(view)?;
    revoke::<R>(&mut ownership, epoch);
    // Slots that are still frozen, or are gone, show that the move has committed.
    if !slots.without(&ownership.served()).is_empty() {
        return Err(Reply::NotOwner.into());
    }
    // Record the move as ended. Otherwise a late `Suspend` could freeze the slots again, and commit a move that the map
    // has dropped. Only an injected bug skips this.
    if R::cancel_ends_epoch() {
        ownership.epoch = ownership.epoch.max(epoch);
    }
    Ok(store(view, Reply::Done, &ownership))
}

/// Gives up the frozen slots of a move whose target serves them. Their keys are purged afterwards.
pub(super) fn release(view: &impl Tables, epoch: u64) -> Applied {
    let mut ownership = ownership(view)?;
    let outgoing = ownership.outgoing.take().filter(|outgoing| outgoing.epoch == epoch);
    // A late or repeated command finds no frozen slots of its move.
    let Some(Outgoing { slots, frozen_at: Some(frozen_at), .. }) = outgoing else {
        return Err(Reply::Done.into());
    };

    ownership.slots = ownership.slots.without(&slots);
    ownership.epoch = epoch;
    for arrival in &mut ownership.arrivals {
        arrival.slots = arrival.slots.without(&slots);
    }
    ownership.arrivals.retain(|arrival| !arrival.slots.is_empty());
    ownership.purge = Some(Key::from(""));

    // An event takes its value from the live key, so the events of the purged keys must go first.
    let mut meta = Meta::of(view)?;
    meta.compacted = meta.compacted.max(Some(frozen_at));
    meta.first_event = meta.first_event.max(frozen_at.next());
    Ok((Reply::Done, Effects::of_rows(view, [meta.to_change(), ownership.to_change()])))
}
