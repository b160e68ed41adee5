//! Answers the queries of a group from one view of its state.

use alloc::vec::Vec;

use super::locks::is_locked;
use super::message::{Part, Query, Reply, Summary};
use super::rules::Rules;
use super::scope::{Scoped, Stop};
use super::slots::Slots;
use super::state::{self, LOCK, Ownership, RECORD};
use super::{participant, transfer};
use crate::kv::{EngineError, KeyRange, Record, Revision, View};
use crate::machine::{ChangeId, Meta, Tables, changes};

/// Answers a query.
pub fn answer<R: Rules>(view: &impl Tables, query: &Query) -> Result<Reply, EngineError> {
    let answered = match query {
        Query::Run { scope, txn } => {
            participant::evaluate::<R>(view, scope, txn, R::read_checks_locks()).map(|(reply, _)| reply)
        }
        Query::Probe(part) => probe::<R>(view, part),
        Query::Confirm { part, chosen, since } => confirm::<R>(view, part, chosen, *since),
        Query::Export { epoch, slots, cursor } => transfer::export::<R>(view, *epoch, slots, cursor),
        Query::Changes { keys, slot, from, prev_kv } => events::<R>(view, keys, *slot, *from, *prev_kv),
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

fn probe<R: Rules>(view: &impl Tables, part: &Part) -> Result<Reply, Stop> {
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    if !part.compares.is_empty() {
        view.check_part(part)?;
    }
    let verdicts = participant::verdicts(&view, &part.compares)?;
    Ok(Reply::Probed { revision: view.position().revision, verdicts })
}

/// All first passes precede all second ones. If no group has changed in between, the replies show the moment between
/// the two passes. A commit that only some groups had finished at that moment shows as a lock or a change in the others.
fn confirm<R: Rules>(
    view: &impl Tables,
    part: &Part,
    chosen: &[bool],
    since: Revision,
) -> Result<Reply, Stop> {
    let view = Scoped::admit::<R>(view, &part.scope.slots)?;
    if (R::read_checks_locks() && is_locked::<R>(&view, || part.footprint.clone())?)
        || (R::confirms_reads() && may_have_changed(&view, part, since)?)
    {
        return Err(Reply::Conflict.into());
    }
    view.check_part(part)?;
    participant::run_chosen(&view, &part.ops, chosen).map(|(reply, _)| reply)
}

fn may_have_changed(
    view: &Scoped<'_, impl Tables>,
    part: &Part,
    since: Revision,
) -> Result<bool, EngineError> {
    if view.ownership.arrival(&part.scope.slots) > Some(since) || Meta::of(view)?.first_event > since.next() {
        return Ok(true);
    }
    for (visited, change) in changes(view, ChangeId::first_of(since.next())).enumerate() {
        if visited == view.sizes().changes_per_query || part.footprint.reads_key(&change?.key) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn events<R: Rules>(
    view: &impl Tables,
    keys: &KeyRange,
    slot: Option<u16>,
    from: Option<Revision>,
    prev_kv: bool,
) -> Result<Reply, Stop> {
    let slots = slot.map(Slots::one).unwrap_or_default();
    let ownership = Scoped::admit::<R>(view, &slots)?.ownership;
    let meta = Meta::of(view)?;
    let mut next = view.position().revision.next();
    let from = from.unwrap_or(next);
    let first = ownership.arrival(&slots).unwrap_or(Revision(0)).max(meta.first_event);
    if from < first {
        return Ok(Reply::Compacted(first));
    }
    let sizes = view.sizes();
    let mut events = Vec::new();
    let mut bytes = 0;
    for (visited, change) in changes(view, ChangeId::first_of(from)).enumerate() {
        let change = change?;
        if change.id.sequence == 0 && (visited >= sizes.changes_per_query || bytes >= sizes.event_bytes) {
            next = change.id.revision;
            break;
        }
        if keys.contains(&change.key) {
            let event = change.event(view, |_| prev_kv && Some(change.id.revision) > meta.compacted)?;
            let size = |record: &Option<Record>| record.as_ref().map_or(0, |record| record.value.len());
            bytes += event.key.len() + size(&event.record) + size(&event.previous);
            events.push(event);
        }
    }
    Ok(Reply::Events { events, next: next.max(from) })
}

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
