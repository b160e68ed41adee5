//! Stores large values apart from the index, so that each is written once.
//!
//! From feature level 3 on, an engine on disk gives each large value the next number, and stores it under that number
//! in [`Space::Values`]. Its live row holds a reference. An update or a delete moves that row into the history, and the
//! sweep removes the value with it. Values, rows and the next number pass through the same layers, so each flush is
//! atomic for all of them. A copy and a rewrite take them as they are, and so read the values in the order of writing.
//!
//! A store from below level 3 has its values in its rows. Both kinds of row can stand side by side, so it is
//! [converted](convert) in place, in steps that are flushed like any other change. The [apply loop](crate::core::apply) also
//! converts the rows of a large entry, out of turn.
//!
//! # Invariants
//!
//! * Each reference names a stored value of its length, and each stored value is named by exactly one row.
//! * No stored value has the next number or a higher one.
//! * Below level 3 no row has a reference.
//! * Every large value in a row is at or after the cursor of the conversion.

use alloc::format;
use alloc::vec::Vec;

use super::Rules;
use crate::core::kv::{Change, EngineError, Key, KeyRange, KeyValue};
use crate::core::machine::{IndexRow, Indexed, Level, Meta, Reference, Row, RowChange, Table, Tables, Value};
use crate::core::raft::Bytes;

/// What a step of a conversion counts for a row beside its bytes.
const ROW_COST_BYTES: u64 = 256;

/// The history with the replaced values.
const PAST: Space = Space::Table(Table::Past);

/// A part of a store with keys of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Space {
    /// The live keys.
    Live,
    /// A table of the state machine.
    Table(Table),
    /// The values that are stored apart, by their numbers.
    Values,
}

impl Space {
    /// Whether its rows are records, whose values may be stored apart.
    #[must_use]
    pub fn has_records(self) -> bool {
        matches!(self, Space::Live | PAST)
    }
}

/// What a store records about its values with each flush.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Values {
    /// The number of the next value.
    pub(crate) next: u64,
    /// The first row that may still hold a large value.
    pub(crate) unconverted: Option<(Space, Key)>,
}

impl Values {
    /// The state of a store of which nothing is known but that it has no references.
    #[must_use]
    pub fn unconverted() -> Values {
        Values { next: 0, unconverted: Some((Space::Live, "".into())) }
    }

    /// Takes note of a row that is stored as it is. `apart_bytes_min` is the size of a large value.
    pub fn note<R: Rules>(&mut self, space: Space, key: &Key, row: &IndexRow, apart_bytes_min: usize) {
        // A copy receives values under the donor's numbers, and must not give one of those to a new value.
        if space == Space::Values
            && R::copy_continues_numbers()
            && let Some(id) = key.first_chunk()
        {
            self.next = self.next.max(u64::from_be_bytes(*id).saturating_add(1));
            return;
        }
        // A large value stays in this row, so the conversion must begin here at the latest.
        if space.has_records()
            && row.inline_bytes() >= apart_bytes_min
            && self.unconverted.as_ref().is_none_or(|(first, from)| (space, key) < (*first, from))
        {
            self.unconverted = Some((space, key.clone()));
        }
    }
}

/// An engine, as it stores its rows.
pub trait Spaces: Tables {
    /// Whether it has a store on disk. An engine in memory shares its values, and has references only after a copy.
    fn is_on_disk(&self) -> bool;

    /// The state of its values.
    fn values(&mut self) -> &mut Values;

    /// Sets or removes a row, and returns the one that it replaces. A removed value is not returned.
    ///
    /// # Errors
    /// The store cannot be read.
    fn set(&mut self, space: Space, key: Key, row: Option<IndexRow>)
    -> Result<Option<IndexRow>, EngineError>;

    /// Adds a row of the history or a value. These are new, so nothing is read.
    fn add(&mut self, space: Space, key: Key, row: IndexRow);
}

/// The key of a value.
pub(crate) fn value_key(reference: Reference) -> Key {
    reference.id.to_be_bytes()[..].into()
}

/// Checks what an engine has found under the key of a value.
pub(crate) fn found_value(reference: Reference, found: Option<IndexRow>) -> Result<Bytes, EngineError> {
    match found.map(|row| row.value) {
        Some(Value::Inline(bytes)) if bytes.len() == reference.length as usize => Ok(bytes),
        _ => Err(EngineError { reason: format!("value {} is missing or has another length", reference.id) }),
    }
}

/// Whether an engine at this level stores large values apart.
pub fn separates<R: Rules>(engine: &impl Spaces, level: Level) -> bool {
    // Below level 3, an older release that knows no references may still open the store.
    engine.is_on_disk() && (level >= Level::QUEUES || !R::separates_only_at_level_3())
}

/// Returns a row as it is to be stored. If the engine `separates`, a large value is added and replaced by its
/// reference.
pub fn place<R: Rules>(
    engine: &mut impl Spaces,
    separates: bool,
    space: Space,
    key: &Key,
    row: IndexRow,
) -> IndexRow {
    if !engine.is_on_disk() || !space.has_records() {
        return row;
    }
    let apart_bytes_min = engine.sizes().apart_bytes_min;
    match row.value {
        Value::Inline(bytes) if separates && bytes.len() >= apart_bytes_min => {
            let reference = Reference { id: engine.values().next, length: bytes.len() as u32 };
            engine.values().next += 1;
            engine.add(Space::Values, value_key(reference), Row { words: [0; 4], bytes }.into());
            IndexRow { words: row.words, value: Value::Apart(reference) }
        }
        _ => {
            // The row stays as it is. If its value is large, a later conversion must find it.
            engine.values().note::<R>(space, key, &row, apart_bytes_min);
            row
        }
    }
}

/// Stores the changes of one batch. A value goes with its row, unless the batch moves that row into the history.
///
/// # Errors
/// The store cannot be read.
pub fn commit<R: Rules>(
    engine: &mut impl Spaces,
    changes: impl Iterator<Item = Change>,
    rows: Vec<RowChange>,
) -> Result<(), EngineError> {
    let separates = engine.is_on_disk() && separates::<R>(engine, Meta::of(engine)?.level);

    // A reference in a new row of a table has come from a live row, which this batch replaces or deletes.
    let mut moved: Vec<Reference> =
        rows.iter().filter_map(|change| change.row.as_ref()?.reference()).collect();
    moved.sort_unstable();

    let rows = rows.into_iter().map(|RowChange { table, key, row }| (Space::Table(table), key, row));
    let changes = changes.map(|change| match change {
        Change::Put(KeyValue { key, record }) => (Space::Live, key, Some(record.into())),
        Change::Delete(key) => (Space::Live, key, None),
    });
    for (space, key, row) in rows.chain(changes) {
        let row = row.map(|row| place::<R>(engine, separates, space, &key, row));
        match (space, row) {
            // A row of the history is new, so there is no old row to read.
            (Space::Table(Table::Events | Table::Past), Some(row)) => engine.add(space, key, row),
            (_, row) => {
                let Some(old) = engine.set(space, key, row)?.and_then(|old| old.reference()) else {
                    continue;
                };
                // Exactly one row names each value, so the value is garbage unless the history has taken it over.
                let has_moved = R::keeps_moved_value() && moved.binary_search(&old).is_ok();
                if !has_moved && R::frees_value() {
                    engine.set(Space::Values, value_key(old), None)?;
                }
            }
        }
    }
    Ok(())
}

/// Moves the large values of the next rows apart, until it has read about `bytes_max` bytes.
///
/// # Errors
/// The store cannot be read.
pub fn convert<R: Rules>(engine: &mut impl Spaces, bytes_max: u64) -> Result<(), EngineError> {
    let Some((space, from)) = engine.values().unconverted.take() else { return Ok(()) };
    let apart_bytes_min = engine.sizes().apart_bytes_min;

    // The rows are collected first, because the engine cannot change during a scan.
    let mut large = Vec::new();
    let rest = if space == Space::Live {
        let keys = KeyRange::From(from.as_slice().into());
        let next = find_large(engine.index_range(&keys), apart_bytes_min, bytes_max, &mut large)?;
        // The history follows when the live keys are done.
        next.map(|key| (space, key)).or_else(|| R::converts_history().then(|| (PAST, "".into())))
    } else {
        find_large(engine.past_rows(from, None), apart_bytes_min, bytes_max, &mut large)?
            .map(|key| (space, key))
    };

    for (key, row) in large {
        let row = place::<R>(engine, true, space, &key, row);
        engine.set(space, key, Some(row))?;
    }
    engine.values().unconverted = rest;
    Ok(())
}

/// Collects the rows with a large value until it has read enough. Returns the key of the next row, if one is left.
fn find_large(
    rows: impl Iterator<Item = Indexed>,
    apart_bytes_min: usize,
    bytes_max: u64,
    large: &mut Vec<(Key, IndexRow)>,
) -> Result<Option<Key>, EngineError> {
    let mut read_bytes = 0;
    for found in rows {
        let (key, row) = found?;
        if read_bytes > bytes_max {
            return Ok(Some(key));
        }
        read_bytes += ROW_COST_BYTES + (key.len() + row.inline_bytes()) as u64;
        if row.inline_bytes() >= apart_bytes_min {
            large.push((key, row));
        }
    }
    Ok(None)
}

/// Checks the invariants for all rows of a store, which come in its order. Returns what is wrong.
///
/// # Errors
/// The store cannot be read.
pub fn check<E>(
    rows: impl Iterator<Item = Result<(Space, Key, IndexRow), E>>,
    values: &Values,
    level: Level,
    apart_bytes_min: usize,
) -> Result<Option<alloc::string::String>, E> {
    let mut named = Vec::new();
    let mut stored = Vec::new();
    // If the recorded state is right, noting all rows again does not change it.
    let mut seen = values.clone();
    for found in rows {
        let (space, key, row) = found?;
        seen.note::<super::Shipped>(space, &key, &row, apart_bytes_min);
        named.extend(row.reference());
        if let (Space::Values, Some(id)) = (space, key.first_chunk()) {
            stored.push(Reference { id: u64::from_be_bytes(*id), length: row.value_bytes() as u32 });
        }
    }

    named.sort_unstable();
    let first_lacking = |all: &[Reference], within: &[Reference]| {
        all.iter().find(|reference| within.binary_search(reference).is_err()).map(|reference| reference.id)
    };
    Ok(if let Some(id) = first_lacking(&named, &stored) {
        Some(format!("a row names value {id}, which is missing"))
    } else if let Some(id) = first_lacking(&stored, &named) {
        Some(format!("no row names value {id}"))
    } else if named.len() > stored.len() {
        Some("two rows name one value".into())
    } else if level < Level::QUEUES && !stored.is_empty() {
        Some(format!("a value is stored apart at feature level {level}"))
    } else if seen.next != values.next {
        Some(format!("the next value would get the number {}, which may be taken", values.next))
    } else {
        (seen != *values).then(|| "the conversion has passed a large value".into())
    })
}
