//! The history of the store: an undo log beside the live keys.
//!
//! | table | key | row |
//! |---|---|---|
//! | `Events` | revision, sequence | the changed key, and whether it was created, updated or deleted |
//! | `Past` | escaped key, revision, sequence | the record that an update or a delete replaced |
//!
//! The sequence numbers the changes of one revision. The record of a key at revision R is in its first `Past` row after
//! R, or else it is the live record. If that record was written after R, the key did not exist at R.
//!
//! A compaction only changes [`Meta`]. Reads and snapshots ignore the rows that it makes obsolete, and each member
//! [sweeps](sweep) them in its own time.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

#[cfg(feature = "server")]
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::iter;

use super::index::{IndexRow, Indexed, Value};
use super::meta::Meta;
use super::rules::Rules;
use super::tables::{Row, RowChange, Table, Tables};
use crate::core::kv::{
    EngineError, Key, KeyRange, KeyValue, Range, RangeOutcome, Record, Revision, after_prefix,
};
use crate::core::raft::Bytes;

/// The row of the `Meta` table with the first revision after those that the store has skipped.
const GAP: &[u8] = b"state/gap";

/// Identifies a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ChangeId {
    pub(crate) revision: Revision,
    pub(crate) sequence: u32,
}

impl ChangeId {
    pub(super) const BYTES: usize = 12;

    pub(crate) fn first_of(revision: Revision) -> ChangeId {
        ChangeId { revision, sequence: 0 }
    }

    fn to_bytes(self) -> [u8; ChangeId::BYTES] {
        let mut bytes = [0; ChangeId::BYTES];
        bytes[..8].copy_from_slice(&self.revision.0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.sequence.to_be_bytes());
        bytes
    }

    /// Splits the key of a row into the escaped key, if it has one, and the change.
    pub(super) fn split(row_key: &[u8]) -> (&[u8], ChangeId) {
        let (rest, sequence) = row_key.split_last_chunk().expect("a history row ends with its change");
        let (escaped, revision) = rest.split_last_chunk().expect("a history row ends with its change");
        let revision = Revision(u64::from_be_bytes(*revision));
        let sequence = u32::from_be_bytes(*sequence);
        (escaped, ChangeId { revision, sequence })
    }
}

/// Encodes a key so that a suffix does not change its order: 0 becomes 0 255, and 0 0 ends it.
fn escape(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + 2 + ChangeId::BYTES);
    for part in key.split(|byte| *byte == 0) {
        escaped.extend_from_slice(part);
        escaped.extend([0, 255]);
    }
    // No zero follows the last part, so its 0 255 becomes the end, 0 0.
    escaped.pop();
    escaped.push(0);
    escaped
}

/// The inverse of [`escape`].
fn unescape(escaped: &[u8]) -> Key {
    let content = &escaped[..escaped.len() - 2];
    if !content.contains(&0) {
        return content.into();
    }
    // Each zero is followed by a 255, which is dropped.
    let mut follows_zero = false;
    let bytes = content.iter().copied().filter(|byte| !core::mem::replace(&mut follows_zero, *byte == 0));
    bytes.collect::<Vec<u8>>().as_slice().into()
}

/// The key of the row in `Past` that holds what change `id` has replaced.
fn past_key(mut escaped: Vec<u8>, id: ChangeId) -> Key {
    escaped.extend(id.to_bytes());
    escaped.as_slice().into()
}

/// The key whose record a row of the `Past` table holds.
#[cfg(feature = "server")]
pub(crate) fn key_of_past(row_key: &[u8]) -> Key {
    unescape(ChangeId::split(row_key).0)
}

/// Splits the key of a row in `Past` into the record's key and the encoded change.
///
/// It also splits any other bytes, such as the bound of a range. A row then compares with those bytes as its two parts
/// compare with the result.
#[cfg(feature = "server")]
pub(crate) fn split_past_key(row_key: &[u8]) -> (Cow<'_, [u8]>, &[u8]) {
    let until_zero = |bytes: &[u8]| bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let (first, mut rest) = row_key.split_at(until_zero(row_key));
    let mut key = Cow::Borrowed(first);
    loop {
        match rest {
            [0, 0, change @ ..] => return (key, change),
            [0, 255, more @ ..] => {
                let (part, after) = more.split_at(until_zero(more));
                key.to_mut().push(0);
                key.to_mut().extend_from_slice(part);
                rest = after;
            }
            // These bytes follow all rows of the key, and precede those of its successor.
            [0, _, ..] => {
                key.to_mut().push(0);
                return (key, &[]);
            }
            // These bytes precede all rows of the key.
            _ => return (key, &[]),
        }
    }
}

/// The inverse of [`split_past_key`], for the key of a row.
#[cfg(feature = "server")]
pub(crate) fn join_past_key(key: &[u8], change: &[u8]) -> Key {
    let mut row_key = escape(key);
    row_key.extend_from_slice(change);
    row_key.as_slice().into()
}

/// Whether [`escape`] can have produced these bytes.
pub(super) fn is_escaped(bytes: &[u8]) -> bool {
    let Some(content) = bytes.strip_suffix(&[0, 0]) else { return false };
    let mut after_zeros = content.split(|byte| *byte == 0).skip(1);
    after_zeros.all(|part| part.first() == Some(&255))
}

/// The replaced records of the keys with a prefix, as far as they are not compacted.
#[cfg(feature = "server")]
pub(crate) fn old_versions(
    view: &impl Tables,
    prefix: &[u8],
) -> Result<impl Iterator<Item = Indexed>, EngineError> {
    let meta = Meta::of(view)?;
    let escaped = escape(prefix);
    // Without its end, the escaped prefix is a prefix of all longer escaped keys.
    let from = &escaped[..escaped.len() - 2];
    let is_kept = move |found: &Indexed| match found {
        Ok((key, row)) => !is_obsolete::<super::Shipped>(&meta, Table::Past, key, &row.words),
        Err(_) => true,
    };
    let rows = view.past_rows(from.into(), after_prefix(from)).filter(is_kept);
    Ok(rows.map(|found| found.map(|(key, row)| (key_of_past(&key), row))))
}

/// What a change did to its key. The numbers are part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Created = 0,
    Updated = 1,
    Deleted = 2,
}

/// A row of the `Events` table.
pub(crate) struct Logged {
    pub(crate) id: ChangeId,
    pub(super) kind: Kind,
    pub(crate) key: Bytes,
}

/// Adds the rows of a change that replaces `old`.
pub(super) fn log(
    rows: &mut Vec<RowChange>,
    id: ChangeId,
    key: &[u8],
    old: Option<IndexRow>,
    is_delete: bool,
) {
    let kind = match (&old, is_delete) {
        (_, true) => Kind::Deleted,
        (Some(_), false) => Kind::Updated,
        (None, false) => Kind::Created,
    };
    let event = Row { words: [kind as u64, 0, 0, 0], bytes: key.into() };
    rows.push(RowChange::new(Table::Events, id.to_bytes()[..].into(), Some(event)));
    if let Some(old) = old {
        rows.push(RowChange { table: Table::Past, key: past_key(escape(key), id), row: Some(old) });
    }
}

/// The keys of the changes that [`log`] has added to `rows`.
pub(super) fn logged_keys(rows: &[RowChange]) -> impl Iterator<Item = &[u8]> {
    let events = rows.iter().filter(|change| change.table == Table::Events);
    events.filter_map(|change| match &change.row.as_ref()?.value {
        Value::Inline(key) => Some(key.as_slice()),
        Value::Apart(_) => None,
    })
}

/// The changes from `from` on, in order, as far as they have not been swept.
pub(crate) fn changes(
    view: &impl Tables,
    from: ChangeId,
) -> impl Iterator<Item = Result<Logged, EngineError>> {
    view.rows(Table::Events, from.to_bytes()[..].into()).map(|found| {
        let (key, Row { words: [kind, ..], bytes }) = found?;
        let kind = match kind {
            0 => Kind::Created,
            1 => Kind::Updated,
            _ => Kind::Deleted,
        };
        Ok(Logged { id: ChangeId::split(&key).1, kind, key: bytes })
    })
}

/// The oldest revision from which this member still has all events. Until the sweep, it precedes `meta.first_event`.
pub(super) fn first_unswept(view: &impl Tables, meta: &Meta) -> Result<Revision, EngineError> {
    let first = changes(view, ChangeId::first_of(Revision(0))).next().transpose()?;
    // A sweep may have stopped within a revision, whose events are then incomplete.
    let whole =
        first.map(|Logged { id, .. }| if id.sequence == 0 { id.revision } else { id.revision.next() });
    // The events before a gap may still be here, but they do not lead to the present.
    let after_gap = Revision(view.row(Table::Meta, GAP)?.map_or(0, |row| row.words[0]));
    Ok(whole.map_or(meta.first_event, |revision| revision.max(after_gap).min(meta.first_event)))
}

/// Records that the store lacks the events just before `revision`.
pub(super) fn gap_before(revision: Revision) -> RowChange {
    RowChange::new(Table::Meta, GAP.into(), Some(Row { words: [revision.0, 0, 0, 0], ..Row::default() }))
}

/// A change of one key, as a watcher sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Event {
    /// The key.
    pub key: Key,
    /// The revision of the change.
    pub revision: Revision,
    /// The new record, or `None` for a delete.
    pub record: Option<Record>,
    /// The record at the previous revision, unless the change created the key or that revision is compacted.
    pub previous: Option<Record>,
    /// Takes the place of `previous` if its value is left on disk, to be read from the same view when it is sent.
    pub(crate) unread: Option<Box<IndexRow>>,
}

impl Logged {
    /// Looks up the records before and after the change. The earlier one is left out unless `wants_previous` takes it.
    pub(crate) fn event(
        &self,
        view: &impl Tables,
        wants_previous: impl FnOnce(&IndexRow) -> bool,
    ) -> Result<Event, EngineError> {
        let escaped = escape(&self.key);
        let revision = self.id.revision;
        let mut previous = None;
        let mut record = None;
        let until = after_prefix(&escaped);
        for found in view.past_rows(past_key(escaped, ChangeId::first_of(revision)), until) {
            let (row_key, replaced) = found?;
            // The key's next change has replaced the record that this change wrote.
            if ChangeId::split(&row_key).1 > self.id {
                record = Some(replaced);
                break;
            }
            // A transaction may change a key several times. The previous record is the one from before its revision,
            // unless the key was deleted and is created again.
            if replaced.mod_revision() < revision && self.kind != Kind::Created {
                previous = Some(replaced);
            }
        }

        let record = match (self.kind, record) {
            (Kind::Deleted, _) => None,
            // The key has not changed since, so the change's record is still the live one.
            (_, None) => view.index_get(&self.key)?.map(|(_, live)| live),
            (_, replaced) => replaced,
        };
        let load = |row: Option<IndexRow>| row.map(|row| row.load(view).map(Record::from)).transpose();
        let record = load(record)?;
        let previous = load(previous.filter(wants_previous))?;
        Ok(Event { key: Key::from(&self.key), revision, record, previous, unread: None })
    }
}

/// The keys of a range that a walk of `Past` meets, each with the first record that was replaced after `revision`.
fn replaced_after(
    view: &impl Tables,
    keys: &KeyRange,
    revision: Revision,
) -> impl Iterator<Item = Result<(Key, Option<IndexRow>), EngineError>> {
    let (from, until) = match keys {
        KeyRange::One(key) => (key, after_prefix(&escape(key))),
        KeyRange::Between(from, until) => (from, Some(escape(until).as_slice().into())),
        KeyRange::From(from) => (from, None),
    };
    let seek = move |escaped, revision| {
        view.past_rows(past_key(escaped, ChangeId::first_of(revision)), until.clone()).peekable()
    };
    let mut rows = seek(escape(from), revision.next());
    iter::from_fn(move || {
        let first = match rows.peek()? {
            Ok((first, _)) => first.clone(),
            Err(error) => return Some(Err(error.clone())),
        };
        let escaped = ChangeId::split(&first).0;
        let mut record = None;
        // Two rounds pass all rows of this key. The first stops at the wanted row, and the second at the next key.
        for end in [revision.next(), Revision(u64::MAX)] {
            let precedes = |found: &Indexed| {
                let split = found.as_ref().map(|(row_key, _)| ChangeId::split(row_key));
                split.is_ok_and(|(key, id)| key == escaped && id.revision < end)
            };
            // A few steps are cheaper than a seek, but a key may have any number of rows.
            if (0..view.sizes().steps_before_seek).all(|_| rows.next_if(precedes).is_some()) {
                rows = seek(escaped.to_vec(), end);
            }
            match rows.peek() {
                Some(Ok((next, row))) if ChangeId::split(next).0 == escaped => record = Some(row.clone()),
                Some(Err(error)) => return Some(Err(error.clone())),
                _ => break,
            }
        }
        Some(Ok((unescape(escaped), record)))
    })
}

/// One step of a walk over a range at a revision.
pub(crate) enum Visit {
    /// A key as it was at the revision.
    Found(Key, IndexRow),
    /// A key whose live record or history belongs to other revisions. The next step may still find this key.
    Skipped(#[cfg_attr(not(feature = "server"), expect(dead_code))] Key),
}

impl Visit {
    pub(crate) fn found(self) -> Option<(Key, IndexRow)> {
        if let Visit::Found(key, row) = self { Some((key, row)) } else { None }
    }
}

/// Iterates over a range as it was at `revision`, which [must be readable](Meta::check_read). Stop after an error.
pub fn range_at(
    view: &impl Tables,
    keys: &KeyRange,
    revision: Revision,
) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
    index_at(view, keys, revision)
        .map(move |found| found.and_then(|(key, row)| row.key_value(key, view, true)))
}

/// As [`range_at`], without reading the values that are stored apart.
pub(crate) fn index_at(
    view: &impl Tables,
    keys: &KeyRange,
    revision: Revision,
) -> impl Iterator<Item = Indexed> {
    visits_at(view, keys, revision).filter_map(|visit| visit.map(Visit::found).transpose())
}

/// As [`index_at`], in steps of bounded cost. Any number of keys may be skipped between two that are found.
pub(crate) fn visits_at(
    view: &impl Tables,
    keys: &KeyRange,
    revision: Revision,
) -> impl Iterator<Item = Result<Visit, EngineError>> {
    let mut live = view.index_range(keys);
    // The latest revision needs no history. For an older one, the live keys are merged with the replaced records.
    let mut merge = (revision < view.position().revision)
        .then(|| Box::new((live.next(), replaced_after(view, keys, revision).peekable())));
    iter::from_fn(move || {
        let Some((next_live, past)) = merge.as_deref_mut() else {
            return Some(live.next()?.map(|(key, row)| Visit::Found(key, row)));
        };

        // The lower key comes first, and an error before any key. For the same key, the history comes before the live
        // record.
        let takes_past = match (&*next_live, past.peek()) {
            (Some(Err(_)), _) | (_, None) => false,
            (Some(Ok((current, _))), Some(Ok((key, _)))) => key <= current,
            (_, Some(_)) => true,
        };
        let found = if takes_past {
            match past.next()? {
                // The key has not changed since the revision. If it is live, the next step finds it.
                Ok((key, None)) => return Some(Ok(Visit::Skipped(key))),
                Ok((key, Some(record))) => {
                    // The key has changed since the revision, so its live record is too new.
                    if matches!(next_live, Some(Ok((current, _))) if *current == key) {
                        *next_live = live.next();
                    }
                    Ok((key, record))
                }
                Err(error) => Err(error),
            }
        } else {
            let current = next_live.take()?;
            *next_live = live.next();
            current
        };

        // A record that was written after the revision means that the key did not exist then.
        Some(found.map(|(key, row)| {
            if row.mod_revision() > revision { Visit::Skipped(key) } else { Visit::Found(key, row) }
        }))
    })
}

/// The number of keys in a range at `revision`. It walks the range and the later events in step, until either ends.
pub fn count_at(view: &impl Tables, keys: &KeyRange, revision: Revision) -> Result<u64, EngineError> {
    let mut visits = visits_at(view, keys, revision);
    let mut walked = 0;
    let mut created = 0;
    let mut deleted = 0;
    for change in changes(view, ChangeId::first_of(revision.next())) {
        // The range has ended first, so all its keys are counted.
        let Some(visit) = visits.next() else { return Ok(walked) };
        walked += u64::from(visit?.found().is_some());
        let Logged { kind, key, .. } = change?;
        created += u64::from(kind == Kind::Created && keys.contains(&key));
        deleted += u64::from(kind == Kind::Deleted && keys.contains(&key));
    }
    // The events have ended first. Undoing them on the current count gives the count at the revision.
    Ok(view.count(keys)? + deleted - created)
}

/// Answers a read at `revision`. Its cost follows the limit, not the size of the range.
pub fn read_at(view: &impl Tables, range: &Range, revision: Revision) -> Result<RangeOutcome, EngineError> {
    let rows = index_at(view, &range.keys, revision);
    let load = |key, row: IndexRow| row.key_value(key, view, !range.keys_only);
    read_rows(range, rows, load, || count_at(view, &range.keys, revision))
}

/// How many keys a read returns at most.
pub(crate) fn returned_keys_max(range: &Range) -> usize {
    match range.limit {
        _ if range.count_only => 0,
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    }
}

/// Answers a read from the rows of its range. `count` counts them all, and is called only if the limit is reached.
pub(super) fn read_rows<E: From<EngineError>>(
    range: &Range,
    rows: impl Iterator<Item = Indexed>,
    mut load: impl FnMut(Key, IndexRow) -> Result<KeyValue, E>,
    count: impl FnOnce() -> Result<u64, EngineError>,
) -> Result<RangeOutcome, E> {
    let limit = returned_keys_max(range);
    let mut kvs = Vec::new();
    for found in rows.take(limit) {
        let (key, row) = found?;
        kvs.push(load(key, row)?);
    }
    let count = if kvs.len() < limit { kvs.len() as u64 } else { count()? };
    Ok(RangeOutcome { more: !range.count_only && count > kvs.len() as u64, kvs, count })
}

/// Whether a compaction has made a row obsolete.
///
/// The events of the compacted revision stay, but lose their previous values, as in etcd. Otherwise a compaction at the
/// revision of a large delete would free nothing. A record that lived only within that revision is an event's value.
pub(super) fn is_obsolete<R: Rules>(meta: &Meta, table: Table, row_key: &[u8], words: &[u64; 4]) -> bool {
    if !matches!(table, Table::Events | Table::Past) {
        return false;
    }
    let revision = ChangeId::split(row_key).1.revision;
    // The second word of a record is its mod revision.
    let is_previous_value = table == Table::Past && words[1] < revision.0;
    let is_compacted_value = is_previous_value && Some(revision) <= meta.compacted;
    R::is_event_obsolete(revision, meta.first_event) || is_compacted_value
}

/// Lists the rows to remove among `budget` changes from `from` on. Returns where to go on, unless the sweep is
/// complete.
pub(super) fn sweep<R: Rules>(
    view: &impl Tables,
    meta: &Meta,
    from: ChangeId,
    budget: usize,
    removals: &mut Vec<RowChange>,
) -> Result<Option<ChangeId>, EngineError> {
    for (visited, change) in changes(view, from).enumerate() {
        let Logged { id, key, kind } = change?;
        // The changes ascend, so no later one is compacted either.
        if Some(id.revision) > meta.compacted {
            break;
        }
        if visited == budget {
            return Ok(Some(id));
        }

        // The events of the compacted revision stay, because a watch may start there.
        if R::is_event_obsolete(id.revision, meta.first_event) {
            removals.push(RowChange::new(Table::Events, id.to_bytes()[..].into(), None));
        }
        // Only an update or a delete has replaced a record.
        if kind != Kind::Created {
            let key = past_key(escape(&key), id);
            if view.past_row(&key)?.is_some_and(|row| is_obsolete::<R>(meta, Table::Past, &key, &row.words)) {
                removals.push(RowChange::new(Table::Past, key, None));
            }
        }
    }
    Ok(None)
}
