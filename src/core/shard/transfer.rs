//! Copies the keys of a move of slots, and deletes a copy that is not needed.
//!
//! The target pulls pages from the source: first the keys in order, then the current record of each key that has
//! changed since the first page. Its cursor is replicated, so any member can resume the move.
//! Pages and purges bypass the history.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::evaluate::Applied;
use super::message::{Cursor, Page, Reply, quota_cost};
use super::rules::Rules;
use super::scope::Stop;
use super::slots::{Slots, slot_of};
use super::state::{Arrival, Incoming, Ownership};
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::kv::{EngineError, Key, KeyRange, KeyValue, Revision};
use crate::core::machine::{ChangeId, Effects, Level, Meta, Sizes, Tables, changes};

/// The group's ownership. A group that has not got its initial slots answers `NotOwner`.
pub(super) fn ownership(view: &impl Tables) -> Result<Ownership, Stop> {
    Ok(Ownership::of(view)?.ok_or(Reply::NotOwner)?)
}

/// The result of a command that changes only the ownership.
pub(super) fn store(view: &impl Tables, reply: Reply, ownership: &Ownership) -> (Reply, Effects) {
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

/// Whether a page with `bytes` ends before a value, because the two together might not fit into an entry.
///
/// Only the restore of etcd's snapshot brings a value that comes close to the limit. Such a value is older than any move,
/// so only a scan meets it.
fn needs_own_page(bytes: usize, value_bytes: usize) -> bool {
    bytes > 0 && value_bytes > ENTRY_BYTES_MAX / 2
}

/// What a target that is not complete needs next.
fn need(ownership: &Ownership) -> Reply {
    // A purge deletes the keys of all slots that the group does not own, so it must end before a copy goes on.
    match (&ownership.purge, &ownership.incoming) {
        (None, Some(incoming)) => Reply::Receiving(incoming.cursor.clone()),
        _ => Reply::Purging,
    }
}

/// Begins a move at its target, or reports how far the move is.
pub(super) fn receive<R: Rules>(view: &impl Tables, epoch: u64, slots: &Slots) -> Applied {
    let mut ownership = ownership(view)?;
    // Moves run in the order of their epochs.
    // So this one has ended if the group has completed it or has begun a later one.
    let has_later = ownership.incoming.as_ref().is_some_and(|incoming| incoming.epoch > epoch);
    if !R::is_new_epoch(epoch, ownership.epoch) || has_later {
        return Err(Reply::Done.into());
    }

    // A copy of an earlier move was cancelled.
    // A copy of this move is kept, so that a new mover goes on from its cursor.
    drop_copy(&mut ownership, epoch.saturating_sub(1));
    let fresh = Incoming { epoch, slots: slots.clone(), cursor: Cursor::Start, received_keys: 0 };
    ownership.incoming.get_or_insert(fresh);
    Ok(store(view, need(&ownership), &ownership))
}

/// Reads the page after the target's cursor `from`, at the source of a move.
pub(super) fn export<R: Rules>(
    view: &impl Tables,
    epoch: u64,
    slots: &Slots,
    from: &Cursor,
) -> Result<Reply, Stop> {
    let ownership = ownership(view)?;
    let revision = view.position().revision;
    // The source has released the slots, and may have purged their keys. Frozen slots are still its own.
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
    // The changes after a freeze are those of other slots.
    // Neither they nor their compaction may keep frozen slots waiting.
    let meta = Meta::of(view)?;
    let last = ownership.frozen_at(epoch).filter(|_| meta.level >= Level::QUEUES).unwrap_or(revision);
    match *from {
        Cursor::Start => scan(view, slots, &Key::from(""), revision, &mut page)?,
        Cursor::Scan { ref next, since } => scan(view, slots, next, since, &mut page)?,
        // Changes that the target needs are compacted. The page leads to `Cursor::Start`, and the copy starts over.
        Cursor::Follow { revision, .. } if revision < meta.first_event && revision <= last => {}
        Cursor::Follow { revision, sequence } => {
            follow(view, slots, ChangeId { revision, sequence }, last, &mut page)?
        }
    }

    // The target serves the slots after the last page. So the source must be unable to take them back, and the target
    // must have all their changes.
    page.is_last = R::is_last_page(ownership.has_committed(epoch), page.is_caught_up);
    Ok(Reply::Page(page))
}

/// Fills a page with the keys of `slots` from `next` on. The scan began at revision `since`.
fn scan(
    view: &impl Tables,
    slots: &Slots,
    next: &Key,
    since: Revision,
    page: &mut Page,
) -> Result<(), EngineError> {
    let keys = keys_from(next);
    let mut bytes = 0;
    for (visited, found) in view.index_range(&keys).enumerate() {
        let (key, row) = found?;
        if is_full(view, visited, bytes) || needs_own_page(bytes, row.value_bytes()) {
            page.to = Cursor::Scan { next: key, since };
            return Ok(());
        }
        if slots.contains(slot_of(&key)) {
            bytes += key.len() + row.value_bytes();
            page.puts.push(row.key_value(key, view, true)?);
        }
    }

    // The pages have come from different revisions, so the target needs every change since the first one.
    page.to = Cursor::Follow { revision: since.next(), sequence: 0 };
    page.is_caught_up = since == page.revision;
    Ok(())
}

/// Fills a page with the keys of `slots` that have changed from `from` on, up to revision `last`.
fn follow(
    view: &impl Tables,
    slots: &Slots,
    from: ChangeId,
    last: Revision,
    page: &mut Page,
) -> Result<(), EngineError> {
    let mut records = BTreeMap::new();
    let mut bytes = 0;
    let mut rest = None;
    for (visited, change) in changes(view, from).enumerate() {
        let change = change?;
        if change.id.revision > last {
            break;
        }
        if is_full(view, visited, bytes) {
            rest = Some(change.id);
            break;
        }
        // History does not move, so the target needs only the current record of a key, however often it has changed.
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
    page.to = Cursor::Follow { revision, sequence };
    page.is_caught_up = rest.is_none();
    Ok(())
}

/// Adds a page to the target's copy. After the last page, the target serves the slots.
pub(super) fn import<R: Rules>(view: &impl Tables, epoch: u64, page: &Page) -> Applied {
    let mut ownership = ownership(view)?;
    // The move has ended here. A late page would overwrite what clients have written since.
    if !R::is_new_epoch(epoch, ownership.epoch) {
        return Err(Reply::Done.into());
    }
    let needed = need(&ownership);
    let mut incoming =
        ownership.incoming.take().filter(|found| found.epoch == epoch).ok_or(Reply::NotOwner)?;
    // The page is late or repeated, or a purge must come first. The reply tells the mover where to go on.
    if needed != Reply::Receiving(page.from.clone()) {
        return Err(needed.into());
    }

    let mut effects = write_page::<R>(view, page)?;
    incoming.received_keys += page.puts.len() as u64;

    let reply = if page.is_last {
        // The arrival takes a revision of its own. At every earlier one, the group lacked these slots.
        effects.revision = effects.revision.next();
        ownership.slots = ownership.slots.union(&incoming.slots);
        ownership.epoch = epoch;
        ownership.arrivals.push(Arrival { slots: incoming.slots, revision: effects.revision });
        Reply::Done
    } else {
        // The copy starts over. The source may have deleted some of its keys, so it is purged first.
        if page.to == Cursor::Start {
            ownership.purge = Some(Key::from(""));
            incoming.received_keys = 0;
        }
        ownership.incoming = Some(Incoming { cursor: page.to.clone(), ..incoming });
        need(&ownership)
    };
    effects.rows.push(ownership.to_change());
    Ok((reply, effects))
}

/// The changes that write a page's records as they are, with the source's revisions and without events.
fn write_page<R: Rules>(view: &impl Tables, page: &Page) -> Result<Effects, EngineError> {
    let mut effects = Effects::of_rows(view, []);
    for key in &page.deletes {
        // The source may have deleted a key before any page had it.
        if let Some((key, _)) = view.index_get(key)? {
            effects.changes.0.insert(key, None);
        }
    }
    effects.changes.0.extend(page.puts.iter().map(|kv| (kv.key.clone(), Some(kv.record.clone()))));
    // Otherwise a later write here could lower a key's `mod_revision`, and break a compare-and-swap.
    if R::raises_revision() {
        effects.revision = effects.revision.max(page.revision);
    }
    Ok(effects)
}

/// Gives up the copy of this move or an earlier one, which was cancelled.
fn drop_copy(ownership: &mut Ownership, epoch: u64) {
    if let Some(incoming) = ownership.incoming.take_if(|incoming| incoming.epoch <= epoch) {
        // The epoch ends, so that a late `Receive` cannot begin the copy again.
        ownership.epoch = ownership.epoch.max(incoming.epoch);
        ownership.purge = Some(Key::from(""));
    }
}

/// Gives up the copy of a cancelled move. The reply says whether keys remain to be purged.
pub(super) fn discard(view: &impl Tables, epoch: u64) -> Applied {
    let mut ownership = ownership(view)?;
    drop_copy(&mut ownership, epoch);
    Ok(store(view, if ownership.purge.is_some() { Reply::Purging } else { Reply::Done }, &ownership))
}

/// Adds up the quota that the keys of `slots` use, from the key `from` on. One call is one step of the sum.
pub(super) fn measure(view: &impl Tables, slots: &Slots, from: &Key) -> Result<Reply, Stop> {
    let keys = keys_from(from);
    let mut visited_bytes = 0;
    let mut bytes = 0;
    for (visited, kv) in view.range(&keys).enumerate() {
        let kv = kv?;
        // A step sends no keys, so it visits as many as eight pages.
        if is_full(view, visited / 8, visited_bytes / 8) {
            return Ok(Reply::Measured { bytes, next: Some(kv.key) });
        }
        visited_bytes += kv.record.value.len();
        if slots.contains(slot_of(&kv.key)) {
            bytes += quota_cost(&kv);
        }
    }
    Ok(Reply::Measured { bytes, next: None })
}

/// Deletes the next keys of slots that the group does not own.
/// One entry visits only so many, and stores where it ended.
pub(super) fn purge(view: &impl Tables) -> Applied {
    let mut ownership = ownership(view)?;
    // Without a purge under way, such keys are the copy of a move, and a late command must not delete them.
    let from = ownership.purge.take().ok_or(Reply::Done)?;

    let keys = keys_from(&from);
    let mut effects = Effects::of_rows(view, []);
    let mut bytes = 0;
    for (visited, found) in view.index_range(&keys).enumerate() {
        let (key, row) = found?;
        // A step sends no values, so it may pass eight times the bytes of a page.
        if is_full(view, visited, bytes / 8) {
            ownership.purge = Some(key);
            break;
        }
        bytes += row.value_bytes();
        if !ownership.slots.contains(slot_of(&key)) {
            effects.changes.0.insert(key, None);
        }
    }
    effects.rows.push(ownership.to_change());
    Ok((if ownership.purge.is_some() { Reply::Purging } else { Reply::Done }, effects))
}
