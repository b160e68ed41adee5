//! One layer of changes in memory. An engine in memory consists of a single layer.

use std::ops::Bound;

use super::maps::{Change, Maps};
use super::store::Write;
use crate::core::checkpoint::values::Space;
use crate::core::kv::Key;
use crate::core::machine::{IndexRow, Table};

/// The estimated memory of a change, without its key and its bytes.
const CHANGE_OVERHEAD_BYTES: usize = 160;

/// The number of spaces.
pub(super) const SPACES: u8 = 2 + Table::ALL.len() as u8;

/// All spaces, in the order of a store.
pub(super) fn spaces() -> impl Iterator<Item = Space> {
    [Space::Live].into_iter().chain(Table::ALL.map(Space::Table)).chain([Space::Values])
}

/// The first byte of a space's keys in a store.
pub(super) const fn prefix(space: Space) -> u8 {
    match space {
        Space::Live => 0,
        Space::Table(table) => 1 + table as u8,
        Space::Values => SPACES - 1,
    }
}

/// Splits the key of a store into its space and the rest.
pub(super) fn split(stored: &[u8]) -> Option<(Space, &[u8])> {
    match stored.split_first()? {
        (0, key) => Some((Space::Live, key)),
        (number, key) if *number == prefix(Space::Values) => Some((Space::Values, key)),
        (number, key) => Some((Space::Table(*Table::ALL.get(usize::from(number - 1))?), key)),
    }
}

/// A key as a store has it.
pub(super) fn stored_key(prefix: u8, key: &[u8]) -> Vec<u8> {
    [&[prefix], key].concat()
}

/// The estimated memory of a change.
pub(super) fn change_bytes(key: &[u8], row: Option<&IndexRow>) -> u64 {
    (key.len() + row.map_or(0, IndexRow::inline_bytes) + CHANGE_OVERHEAD_BYTES) as u64
}

/// The estimated memory of a batch.
pub(super) fn batch_bytes(batch: &[Write]) -> u64 {
    batch.iter().map(|(key, row)| change_bytes(key, row.as_ref())).sum()
}

/// The new row of each changed key, or `None` for a delete.
#[derive(Clone, Debug, Default)]
pub(super) struct Layer {
    pub(super) maps: Maps,
    /// The estimated memory of all [`insert`](Layer::insert)s.
    pub(super) size_bytes: u64,
}

impl Layer {
    /// Records a change, and returns the row that this layer had.
    pub(super) fn insert(&mut self, space: Space, key: Key, row: Option<IndexRow>) -> Option<IndexRow> {
        let bytes = change_bytes(&key, row.as_ref());
        let old = self.maps.change(Change { space, key, slot: Some(row) });
        // Each put under a quota replaces a row of `Meta`. No history keeps the old one, so it must not hasten a flush.
        let freed_bytes = match &old {
            Some(old) if space == Space::Table(Table::Meta) => change_bytes(&[], Some(old)),
            _ => 0,
        };
        self.size_bytes += bytes.saturating_sub(freed_bytes);
        old
    }

    /// Removes a row without a trace, for an engine in memory.
    pub(super) fn remove(&mut self, space: Space, key: &Key) -> Option<IndexRow> {
        self.maps.change(Change { space, key: key.clone(), slot: None })
    }

    /// All changes, in the order of a store.
    pub(super) fn writes(&self) -> impl Iterator<Item = Write> {
        spaces().flat_map(|space| {
            let rows = self.maps.range(space, (Bound::Unbounded, Bound::Unbounded));
            rows.map(move |(key, row)| (stored_key(prefix(space), &key), row))
        })
    }
}
