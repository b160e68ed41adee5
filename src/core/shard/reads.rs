//! Answers the queries of a group from one view of its state.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::locks::is_locked;
use super::message::{Part, Query, Reply, Summary};
use super::rules::Rules;
use super::scope::{Scoped, Stop};
use super::slots::Slots;
use super::state::{self, LOCK, Ownership, RECORD};
use super::{participant, transfer};
use crate::core::kv::{EngineError, KeyRange, Record, Revision, View};
use crate::core::machine::{ChangeId, Meta, Tables, changes};

/// Answers a query.
pub fn answer<R: Rules>(view: &impl Tables, query: &Query) -> Result<Reply, EngineError> {
    let answered = match query {
        Query::Run { scope, txn } => {
            participant::evaluate::<R>(view, scope, txn, R::read_checks_locks()).map(|(reply, _)| reply)
        }
        Query::Probe(part) => probe::<R>(view, part),
        Query::Confirm { part, chosen, since } => confirm::<R>(view, part, chosen, *since),
        Query::Export { epoch, slots, cursor } => transfer::export::<R>(view, *epoch, slots, cursor),
        Query::Changes { keys, slot, from, prev_kv } => {
            events::<R>(view, keys, &slot.map(Slots::one).unwrap_or_default(), *from, *prev_kv)
        }
        Query::Events { keys, slots, from, prev_kv, .. } => events::<R>(view, keys, slots, *from, *prev_kv),
        Query::Describe => describe(view),
        Query::Turn { txn, index, part } => participant::turn::<R>(view, *txn, *index, part),
        Query::Measure { slots, from } => transfer::measure(view, slots, from),
    };
    match answered {
        Ok(reply) => Ok(reply),
        Err(Stop::Reply(reply)) => Ok(*reply),
        Err(Stop::Engine(error)) => Err(error),
    }
}

/// The first pass of a read over several groups. It ignores locks, because the second pass checks them.
fn probe<R: Rules>(view: &impl Tables, part: &Part) -> Result<Reply, Stop> {
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    // Without compares this pass reads no key, and the limits can wait for the second.
    if !part.compares.is_empty() {
        view.check_part(part)?;
    }
    let verdicts = participant::verdicts(&view, &part.compares)?;
    Ok(Reply::Probed { revision: view.position().revision, verdicts })
}

/// The second pass of a read over several groups: runs the chosen reads, unless their keys are locked or have changed.
///
/// All first passes precede all second ones. If no group has changed in between, the replies show the moment between
/// the two passes.
/// A commit that only some groups had finished at that moment shows as a lock or a change in the others.
fn confirm<R: Rules>(
    view: &impl Tables,
    part: &Part,
    chosen: &[bool],
    since: Revision,
) -> Result<Reply, Stop> {
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    // A locked key may belong to a commit that another group already shows.
    if R::read_checks_locks() && is_locked::<R>(&view, || part.footprint.clone())? {
        return Err(Reply::Conflict.into());
    }
    // After a change, neither the verdicts nor the keys are those of the moment between the passes.
    if R::confirms_reads() && may_have_changed(&view, part, since)? {
        return Err(Reply::Conflict.into());
    }
    view.check_part(part)?;
    participant::run_chosen(&view, &part.ops, chosen).map(|(reply, _)| reply)
}

/// Whether a key that the part reads may have changed after revision `since`. In doubt it has, which costs a retry.
fn may_have_changed(
    view: &Scoped<'_, impl Tables>,
    part: &Part,
    since: Revision,
) -> Result<bool, EngineError> {
    // The slots have arrived since, and their changes in the other group are not in this history.
    if view.ownership.arrival(&part.scope.slots) > Some(since) {
        return Ok(true);
    }
    // A compaction has discarded some of the changes since.
    if Meta::of(view)?.first_event > since.next() {
        return Ok(true);
    }
    for (visited, change) in changes(view, ChangeId::first_of(since.next())).enumerate() {
        // One query searches only so many changes.
        if visited == view.sizes().changes_per_query || part.footprint.reads_key(&change?.key) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Answers [`Query::Changes`] and [`Query::Events`] with the events of `keys` from a revision on.
fn events<R: Rules>(
    view: &impl Tables,
    keys: &KeyRange,
    slots: &Slots,
    from: Option<Revision>,
    prev_kv: bool,
) -> Result<Reply, Stop> {
    let ownership = Scoped::admit::<R>(view, slots)?.ownership;
    let meta = Meta::of(view)?;
    let mut next = view.position().revision.next();
    let from = from.unwrap_or(next);

    // History does not move with a slot. To a watcher, the revisions before its arrival count as compacted.
    let first = ownership.arrival(slots).unwrap_or(Revision(0)).max(meta.first_event);
    if from < first {
        return Ok(Reply::Compacted(first));
    }

    let sizes = view.sizes();
    let mut events = Vec::new();
    let mut bytes = 0;
    for (visited, change) in changes(view, ChangeId::first_of(from)).enumerate() {
        let change = change?;
        // A reply ends only between two revisions, because the next query starts at a revision.
        if change.id.sequence == 0 && (visited >= sizes.changes_per_query || bytes >= sizes.event_bytes) {
            next = change.id.revision;
            break;
        }
        if keys.contains(&change.key) {
            // At the compacted revision, the previous record may be gone.
            let event = change.event(view, |_| prev_kv && Some(change.id.revision) > meta.compacted)?;
            let size = |record: &Option<Record>| record.as_ref().map_or(0, |record| record.value.len());
            bytes += event.key.len() + size(&event.record) + size(&event.previous);
            events.push(event);
        }
    }
    // A watcher may start at a future revision, and must not be sent back.
    Ok(Reply::Events { events, next: next.max(from) })
}

/// Answers [`Query::Describe`]. A group that has not got its initial slots answers `NotOwner`.
fn describe(view: &impl Tables) -> Result<Reply, Stop> {
    let ownership = Ownership::of(view)?.ok_or(Reply::NotOwner)?;
    let count = |prefix| state::rows_of(view, prefix).try_fold(0, |count, found| found.map(|_| count + 1));
    Ok(Reply::Summary(Summary {
        revision: view.position().revision,
        slots: ownership.served(),
        locks: count(LOCK)?,
        records: count(RECORD)?,
        received_keys: ownership.incoming.map_or(0, |incoming| incoming.received_keys),
    }))
}
