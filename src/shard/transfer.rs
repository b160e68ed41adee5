//! A group's part in a move of slots.
//!
//! The target pulls pages from the source: first the keys in order, then the current record of each key that has changed
//! since the first page. Its cursor is replicated, so any member can resume the move. Pages and purges bypass the history.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::evaluate::Applied;
use super::message::{Cursor, Page, Reply};
use super::rules::Rules;
use super::scope::Stop;
use super::slots::{Slots, slot_of};
use super::state::{self, Arrival, Incoming, Outgoing, Ownership};
use crate::kv::{EngineError, Key, KeyRange, KeyValue, Revision};
use crate::machine::{ChangeId, Effects, Meta, Sizes, Tables, changes};

fn ownership(view: &impl Tables) -> Result<Ownership, Stop> {
    Ok(Ownership::of(view)?.ok_or(Reply::NotOwner)?)
}

fn store(view: &impl Tables, reply: Reply, ownership: &Ownership) -> (Reply, Effects) {
    (reply, Effects::of_rows(view, [ownership.to_change()]))
}

fn keys_from(key: &Key) -> KeyRange {
    KeyRange::From(key.as_slice().into())
}

/// Whether a step ends after so many keys or changes, with so many bytes.
fn is_full(view: &impl Tables, visited: usize, bytes: usize) -> bool {
    let Sizes { visits_per_page, page_bytes, .. } = view.sizes();
    visited == visits_per_page || bytes >= page_bytes
}

/// What a target that is not complete needs next.
fn need(ownership: &Ownership) -> Reply {
    match (&ownership.purge, &ownership.incoming) {
        (None, Some(incoming)) => Reply::Receiving(incoming.cursor.clone()),
        _ => Reply::Purging,
    }
}

pub(super) fn receive<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots) -> Applied {
    let mut ownership = ownership(view)?;
    if !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::Done.into());
    }
    let fresh = Incoming { epoch, slots: slots.clone(), cursor: Cursor::Start, received_keys: 0 };
    ownership.incoming.get_or_insert(fresh);
    Ok(store(view, need(&ownership), &ownership))
}

pub(super) fn export<R: Rules>(
    view: &impl Tables,
    epoch: u64,
    slots: &Slots,
    from: &Cursor,
) -> Result<Reply, Stop> {
    let (ownership, revision) = (ownership(view)?, view.position().revision);
    if !slots.without(&ownership.slots).is_empty() {
        return Err(Reply::NotOwner.into());
    }
    let mut page = Page {
        from: from.clone(),
        to: Cursor::Start,
        puts: Vec::new(),
        deletes: Vec::new(),
        revision,
        is_caught_up: false,
        is_last: false,
    };
    match *from {
        Cursor::Start => scan(view, slots, (&Key::from(""), revision), &mut page)?,
        Cursor::Scan { ref next, since } => scan(view, slots, (next, since), &mut page)?,
        Cursor::Follow { revision, .. } if revision < Meta::of(view)?.first_event => {}
        Cursor::Follow { revision, sequence } => {
            follow(view, slots, ChangeId { revision, sequence }, &mut page)?
        }
    }
    let is_frozen = ownership.outgoing.is_some_and(|out| out.epoch == epoch && out.frozen_at.is_some());
    page.is_last = R::is_last_page(is_frozen, page.is_caught_up);
    Ok(Reply::Page(page))
}

fn scan(
    view: &impl Tables,
    slots: &Slots,
    (next, since): (&Key, Revision),
    page: &mut Page,
) -> Result<(), EngineError> {
    let (keys, mut bytes) = (keys_from(next), 0);
    for (visited, kv) in view.range(&keys).enumerate() {
        let kv = kv?;
        if is_full(view, visited, bytes) {
            page.to = Cursor::Scan { next: kv.key, since };
            return Ok(());
        }
        if slots.contains(slot_of(&kv.key)) {
            bytes += kv.key.len() + kv.record.value.len();
            page.puts.push(kv);
        }
    }
    page.to = Cursor::Follow { revision: since.next(), sequence: 0 };
    page.is_caught_up = since == page.revision;
    Ok(())
}

fn follow(view: &impl Tables, slots: &Slots, from: ChangeId, page: &mut Page) -> Result<(), EngineError> {
    let (mut records, mut bytes, mut rest) = (BTreeMap::new(), 0, None);
    for (visited, change) in changes(view, from).enumerate() {
        let change = change?;
        if is_full(view, visited, bytes) {
            rest = Some(change.id);
            break;
        }
        let key = Key::from(&change.key);
        if slots.contains(slot_of(&key)) && !records.contains_key(&key) {
            let record = view.get(&key)?.map(|kv| kv.record);
            bytes += key.len() + record.as_ref().map_or(0, |record| record.value.len());
            records.insert(key, record);
        }
    }
    for (key, record) in records {
        match record {
            Some(record) => page.puts.push(KeyValue { key, record }),
            None => page.deletes.push(key),
        }
    }
    let ChangeId { revision, sequence } = rest.unwrap_or(ChangeId::first_of(page.revision.next()));
    (page.to, page.is_caught_up) = (Cursor::Follow { revision, sequence }, rest.is_none());
    Ok(())
}

pub(super) fn import<R: Rules>(view: &impl Tables, epoch: u64, page: &Page) -> Applied {
    let mut ownership = ownership(view)?;
    if !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::Done.into());
    }
    let needed = need(&ownership);
    let mut incoming =
        ownership.incoming.take().filter(|found| found.epoch == epoch).ok_or(Reply::NotOwner)?;
    if needed != Reply::Receiving(page.from.clone()) {
        return Err(needed.into());
    }
    let mut effects = Effects::of_rows(view, []);
    for key in &page.deletes {
        effects.changes.0.extend(view.get(key)?.map(|found| (found.key, None)));
    }
    effects.changes.0.extend(page.puts.iter().map(|kv| (kv.key.clone(), Some(kv.record.clone()))));
    if R::raises_revision() {
        effects.revision = effects.revision.max(page.revision);
    }
    incoming.received_keys += page.puts.len() as u64;
    let reply = if page.is_last {
        effects.revision = effects.revision.next();
        (ownership.slots, ownership.epoch) = (ownership.slots.union(&incoming.slots), epoch);
        ownership.arrivals.push(Arrival { slots: incoming.slots, revision: effects.revision });
        Reply::Done
    } else {
        if page.to == Cursor::Start {
            (ownership.purge, incoming.received_keys) = (Some(Key::from("")), 0);
        }
        ownership.incoming = Some(Incoming { cursor: page.to.clone(), ..incoming });
        need(&ownership)
    };
    effects.rows.push(ownership.to_change());
    Ok((reply, effects))
}

pub(super) fn freeze<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots) -> Applied {
    let mut ownership = ownership(view)?;
    let is_frozen = ownership.outgoing.as_ref().is_some_and(|outgoing| outgoing.frozen_at.is_some());
    if is_frozen || !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::Done.into());
    }
    let mut is_locked = false;
    for found in state::locks(view) {
        is_locked |= found?.1.slots.intersects(slots) && !R::freezes_with_locks();
    }
    let frozen_at = (!is_locked).then(|| view.position().revision);
    ownership.outgoing = Some(Outgoing { epoch, slots: slots.clone(), frozen_at });
    Ok(store(view, if is_locked { Reply::Conflict } else { Reply::Done }, &ownership))
}

pub(super) fn release(view: &impl Tables, epoch: u64) -> Applied {
    let mut ownership = ownership(view)?;
    let outgoing = ownership.outgoing.take().filter(|outgoing| outgoing.epoch == epoch);
    let Some(Outgoing { slots, frozen_at: Some(frozen_at), .. }) = outgoing else {
        return Err(Reply::Done.into());
    };
    (ownership.slots, ownership.epoch) = (ownership.slots.without(&slots), epoch);
    ownership.arrivals.iter_mut().for_each(|arrival| arrival.slots = arrival.slots.without(&slots));
    ownership.arrivals.retain(|arrival| !arrival.slots.is_empty());
    ownership.purge = Some(Key::from(""));
    // An event takes its value from the live key, so the events of the purged keys must go first.
    let mut meta = Meta::of(view)?;
    (meta.compacted, meta.first_event) =
        (meta.compacted.max(Some(frozen_at)), meta.first_event.max(frozen_at.next()));
    Ok((Reply::Done, Effects::of_rows(view, [meta.to_change(), ownership.to_change()])))
}

pub(super) fn purge(view: &impl Tables) -> Applied {
    let mut ownership = ownership(view)?;
    let keys = keys_from(&ownership.purge.take().ok_or(Reply::Done)?);
    let (mut effects, mut bytes) = (Effects::of_rows(view, []), 0);
    for (visited, kv) in view.range(&keys).enumerate() {
        let KeyValue { key, record } = kv?;
        if is_full(view, visited, bytes / 8) {
            ownership.purge = Some(key);
            break;
        }
        bytes += record.value.len();
        if !ownership.slots.contains(slot_of(&key)) {
            effects.changes.0.insert(key, None);
        }
    }
    effects.rows.push(ownership.to_change());
    Ok((if ownership.purge.is_some() { Reply::Purging } else { Reply::Done }, effects))
}
