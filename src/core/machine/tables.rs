//! Tables of byte rows, which an engine stores beside the live keys. No engine interprets them.

use alloc::vec::Vec;

use super::index::{IndexRow, Indexed, Reference};
use super::sizes::Sizes;
use crate::core::kv::{Batch, Change, Engine, EngineError, Key, KeyRange, LeaseId, Record, Revision, View};
use crate::core::raft::Bytes;

/// A table. The numbers are part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Table {
    /// The feature level and the state of sharding. Every engine keeps this table in memory.
    Meta = 0,
    /// The key of each change, in the order of the changes.
    Events = 1,
    /// The record that each change replaced, in the order of the keys.
    Past = 2,
    /// The leases.
    Leases = 3,
    /// The keys that are attached to each lease.
    Leased = 4,
    /// The stamp of each key that is replicated between clusters, tombstones included.
    Stamps = 5,
    /// Those keys in the order of their latest change.
    Feed = 6,
}

impl Table {
    /// All tables, in ascending order.
    pub const ALL: [Table; 7] =
        [Table::Meta, Table::Events, Table::Past, Table::Leases, Table::Leased, Table::Stamps, Table::Feed];
}

/// A row: four numbers, and bytes that may share their allocation with a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Row {
    pub(crate) words: [u64; 4],
    pub(crate) bytes: Bytes,
}

impl From<Record> for Row {
    fn from(Record { value, create_revision, mod_revision, version, lease }: Record) -> Row {
        Row { words: [create_revision.0, mod_revision.0, version, lease.0.cast_unsigned()], bytes: value }
    }
}

impl From<Row> for Record {
    fn from(Row { words: [created, modified, version, lease], bytes }: Row) -> Record {
        let create_revision = Revision(created);
        let mod_revision = Revision(modified);
        Record { value: bytes, create_revision, mod_revision, version, lease: LeaseId(lease.cast_signed()) }
    }
}

/// Sets a row, or removes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    pub(crate) table: Table,
    pub(crate) key: Key,
    /// A new row of `Past` may take over the reference of the live row that the same batch replaces.
    pub(crate) row: Option<IndexRow>,
}

impl RowChange {
    pub(crate) fn new(table: Table, key: Key, row: Option<Row>) -> RowChange {
        RowChange { table, key, row: row.map(IndexRow::from) }
    }
}

/// The estimated memory of a store, which the quota limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Usage {
    /// The live keys and the leases.
    pub live_bytes: u64,
    /// The history, including rows that await the sweep.
    pub history_bytes: u64,
}

/// The memory per key for its revisions, its lengths and its share of the map.
const KEY_OVERHEAD_BYTES: u64 = 200;

/// The same for a row.
const ROW_OVERHEAD_BYTES: u64 = 160;

impl Usage {
    /// The memory of the whole store.
    #[must_use]
    pub fn total_bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }

    /// The size of one live key.
    #[cfg(feature = "server")]
    pub(crate) fn of_key(key_bytes: usize, value_bytes: usize) -> u64 {
        (key_bytes + value_bytes) as u64 + KEY_OVERHEAD_BYTES
    }

    /// Accounts for a live key whose value changes its length. `None` means that the key does not exist.
    pub(crate) fn replace_key(&mut self, key_bytes: usize, old: Option<usize>, new: Option<usize>) {
        let size =
            |value: Option<usize>| value.map_or(0, |value| (key_bytes + value) as u64 + KEY_OVERHEAD_BYTES);
        self.live_bytes = self.live_bytes + size(new) - size(old);
    }

    /// Accounts for a row in the same way.
    pub(crate) fn replace_row(
        &mut self,
        table: Table,
        key_bytes: usize,
        old: Option<usize>,
        new: Option<usize>,
    ) {
        let size =
            |bytes: Option<usize>| bytes.map_or(0, |bytes| (key_bytes + bytes) as u64 + ROW_OVERHEAD_BYTES);
        let total = match table {
            // The quota does not count this table.
            Table::Meta => return,
            Table::Events | Table::Past => &mut self.history_bytes,
            Table::Leases | Table::Leased | Table::Stamps | Table::Feed => &mut self.live_bytes,
        };
        *total = *total + size(new) - size(old);
    }
}

/// Read access to the tables of one state.
pub trait Tables: View {
    /// Looks up a row.
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError>;

    /// Iterates over a table in ascending order, from the row `from` on. The iterator ends after an error.
    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>>;

    /// As [`rows`](Tables::rows), but ends before the row `until`. A reader that knows its end must name it: to find
    /// the row after the end, an engine on disk may have to pass any number of deleted rows.
    fn rows_before(
        &self,
        table: Table,
        from: Key,
        until: Option<Key>,
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.rows(table, from)
            .take_while(move |found| !matches!((found, &until), (Ok((key, _)), Some(until)) if key >= until))
    }

    /// The memory of this state.
    fn usage(&self) -> Usage;

    /// The size limits. All members of a group must have equal sizes, and a view that wraps another must forward them.
    fn sizes(&self) -> Sizes {
        Sizes::PRODUCTION
    }

    /// The number of live keys in a range. An engine for large stores overrides this with [`Counts`](super::Counts).
    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        self.index_range(keys).try_fold(0, |count, found| found.map(|_| count + 1))
    }

    /// As [`View::get`], without reading a value that is stored apart. A view that wraps another forwards this method
    /// and the four below, or none of them.
    #[doc(hidden)]
    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        Ok(self.get(key)?.map(|kv| (kv.key, kv.record.into())))
    }

    /// The same for [`View::range`].
    #[doc(hidden)]
    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        self.range(keys).map(|found| found.map(|kv| (kv.key, kv.record.into())))
    }

    /// The same for a [`row`](Tables::row) of [`Table::Past`].
    #[doc(hidden)]
    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        Ok(self.row(Table::Past, key)?.map(IndexRow::from))
    }

    /// The same for [`rows_before`](Tables::rows_before) of [`Table::Past`].
    #[doc(hidden)]
    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        self.rows_before(Table::Past, from, until).map(|found| found.map(|(key, row)| (key, row.into())))
    }

    /// Reads a value that a row of this state names.
    #[doc(hidden)]
    fn value(&self, _: Reference) -> Result<Bytes, EngineError> {
        Err(EngineError { reason: "a row names a value, but the engine stores none apart".into() })
    }
}

/// An engine with tables. [`Engine::replace`] empties them.
pub trait TableEngine: Engine + Tables {
    /// Applies a batch and then the row changes in order, all atomically.
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError>;
}

/// Changes rows and nothing else. The position stays.
pub(crate) fn commit_rows(engine: &mut impl TableEngine, rows: Vec<RowChange>) -> Result<(), EngineError> {
    let batch = Batch { changes: [], sessions: Vec::new(), note: None, position: engine.position() };
    engine.commit_all(batch, rows)
}
