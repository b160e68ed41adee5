//! The server's engine: layers of changes in memory, over a store on disk if there is one.
//!
//! A view shares the layers and the base with the engine. So any number of threads can read, or write a snapshot, while
//! the apply thread continues. The engine itself never writes to disk: its owner passes each [`Flush`] to a writer.

use std::cell::Cell;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use super::base::{Base, Protection};
use super::head::{Head, Replicated, whole};
use super::layer::{Layer, prefix, spaces, stored_key};
use super::map::ALL_MARKS;
use super::maps::PREFETCHED_KEYS_MAX;
use super::reclaimer::Reclaimer;
use crate::core::apply::Flushable;
use crate::core::checkpoint::values::{self, Space, Spaces, Values, found_value, value_key};
use crate::core::checkpoint::{self, FlushId, Overlay};
use crate::core::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Rules, Sessions, Shipped,
    Snapshot, View,
};
use crate::core::machine::{
    self, IndexRow, Indexed, Level, Reference, Row, RowChange, Table, TableEngine, Tables, Usage,
};
use crate::core::raft::{Bytes, Entry, EntryId};
use crate::core::state_machine::first_key;

type Layers = Overlay<Layer, Base>;

/// The server's storage engine. Cloning is cheap and yields a view that later writes do not change.
///
/// With an engine on disk, a read may block on I/O and may fail. A view keeps the space of replaced values in use.
/// A member ends an old view that keeps too much of its disk, and each read of that view then fails with the reason.
#[derive(Clone, Debug)]
pub struct SharedEngine {
    layers: Layers,
    pub(super) head: Head,
    /// No event precedes this key. The sweep removes events in order, and a scan on disk starts after their tombstones.
    swept: Key,
    /// The apply thread takes these for the metrics.
    pub(crate) changed: ChangedKeys,
    /// How many bytes the member's stores had replaced or removed when this view was published.
    pub(crate) turnover_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedKeys {
    pub(crate) puts: u64,
    pub(crate) put_bytes: u64,
    pub(crate) deletes: u64,
}

impl ChangedKeys {
    pub(crate) fn count(&self) -> u64 {
        self.puts + self.deletes
    }
}

/// The changes since the previous flush, and the head after them.
pub struct Flush {
    pub(super) layer: Layer,
    pub(super) head: Head,
}

impl SharedEngine {
    /// Creates an empty engine in memory. [`Sessions::new`] explains `session_ttl_entries`.
    #[must_use]
    pub fn new(session_ttl_entries: u64) -> SharedEngine {
        let sessions = Arc::new(Sessions::new(session_ttl_entries));
        let replicated = Replicated { position: Position::default(), sessions, members: Members::default() };
        SharedEngine::over(None, Head::new(replicated))
    }

    pub(super) fn over(base: Option<(Base, FlushId)>, head: Head) -> SharedEngine {
        let layers = Overlay::over(base);
        SharedEngine { layers, head, changed: ChangedKeys::default(), swept: "".into(), turnover_bytes: 0 }
    }

    /// The estimated size of all keys, values, leases and history, in bytes. The quota applies to this number, which is
    /// the same for all engines.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.head.usage.total_bytes()
    }

    /// The memory that this view keeps once the engine has replaced all its content.
    pub(crate) fn memory_bytes(&self) -> u64 {
        if !self.is_on_disk() {
            return self.size_bytes();
        }
        let frozen_bytes: u64 = self.layers.frozen().map(|layer| layer.size_bytes).sum();
        self.layers.active().size_bytes + frozen_bytes
    }

    /// The number of live keys.
    pub(crate) fn key_count(&self) -> usize {
        self.head.keys as usize
    }

    /// The number of leases.
    pub(crate) fn lease_count(&self) -> usize {
        self.head.leases as usize
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.layers.base().is_some()
    }

    /// Notes that new readers get a view of this engine. Those of an earlier base may be ended from now on.
    pub(crate) fn mark_published(&self, reclaimer: &Reclaimer) {
        if let Some(base) = self.layers.base() {
            reclaimer.publish(base, self.size_bytes());
        }
    }

    /// Keeps the member from ending this view, until the result is dropped.
    pub(crate) fn protect(&self) -> Option<Protection> {
        self.layers.base().map(Base::protect)
    }

    /// The number of live keys that the conversion has yet to visit.
    pub(crate) fn unconverted_keys(&self) -> Result<u64, EngineError> {
        let Some((Space::Live, from)) = &self.head.values.unconverted else { return Ok(0) };
        self.count(&KeyRange::From(from.as_slice().into()))
    }

    /// The memory of the changes that no flush has taken yet.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.backlog_bytes().unwrap_or(0)
    }

    /// Makes these entries cheaper to apply, by loading the memory that their keys need. It changes nothing.
    #[doc(hidden)]
    pub fn prefetch<'a>(&self, entries: impl Iterator<Item = &'a Entry<Bytes>>) {
        let keys = Vec::from_iter(entries.take(PREFETCHED_KEYS_MAX).filter_map(first_key));
        self.layers.active().maps.prefetch(keys.iter().map(Bytes::as_slice));
    }

    /// Makes the next changes cheaper, once the latest view has replaced the one before. Returns memory to free.
    #[doc(hidden)]
    pub fn switch_maps(&mut self) -> Option<impl Send + use<>> {
        self.layers.active_mut().maps.switch()
    }

    /// The same store without member metadata, links to other clusters, and valid tokens. A takeover is aborted.
    #[must_use]
    pub(crate) fn for_new_cluster(&self) -> SharedEngine {
        let mut engine = self.clone();
        engine.head.replicated.members = Members::default();
        crate::core::auth::end_tokens(&mut engine).expect("the Meta table is in memory");
        crate::core::geo::detach(&mut engine).expect("the Meta table is in memory");
        crate::core::takeover::suspend(&mut engine).expect("the Meta table is in memory");
        engine
    }

    /// The same keys after `count` more revisions that changed nothing, without history. The caller rules out overflow.
    /// `count` may be 0 only if the latest revision has changed no key.
    ///
    /// A valid snapshot has a log entry for each revision, so the log index rises by `count` too. Sessions expire as
    /// they would have during those entries.
    #[must_use]
    pub(crate) fn skipping_revisions(&self, count: u64) -> SharedEngine {
        let mut position = self.position();
        position.revision.0 += count;
        position.applied.index.0 += count;
        // No entry has term 0, the term of a store that has applied nothing.
        position.applied.term.0 = position.applied.term.0.max(1);
        let ttl_entries = self.sessions().ttl_entries();
        let mut sessions = Sessions::new(ttl_entries);
        for (client, session) in self.sessions().iter() {
            if !Shipped::is_expired(session.last_used, position.applied.index, ttl_entries) {
                sessions.insert(client, session.clone());
            }
        }
        let mut skipped = self.clone();
        skipped.head.replicated.position = position;
        skipped.head.replicated.sessions = Arc::new(sessions);
        machine::forget_history(&mut skipped).expect("the Meta table is in memory");
        skipped
    }

    fn lookup(&self, space: Space, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        self.layers.get(
            |layer| layer.maps.get(space, key).cloned(),
            |base| base.get(&stored_key(prefix(space), key)),
        )
    }

    /// The rows of a table as they are stored.
    fn stored_rows(&self, table: Table, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        let from = if table == Table::Events { (&from).max(&self.swept) } else { &from };
        let end =
            until.as_ref().map_or(Bound::Unbounded, |until| Bound::Excluded(until.max(from).as_slice()));
        let bounds = (Bound::Included(from.as_slice()), end);
        let (in_head, in_layers) = match table {
            Table::Meta => (Some(self.head.meta.scan(bounds, ALL_MARKS)), None),
            _ => (None, Some(scan(&self.layers, Space::Table(table), bounds, true))),
        };
        let in_head = in_head.into_iter().flatten();
        let in_head = in_head.filter_map(|(key, row)| Some(Ok((key.clone(), row.clone()?.into()))));
        in_head.chain(in_layers.into_iter().flatten())
    }

    /// Reads the index and the values in the order of the store, and returns what is wrong with the references.
    /// `progress` gets the size of each row.
    pub(crate) fn check_values(
        &self,
        mut progress: impl FnMut(usize),
    ) -> Result<Option<String>, EngineError> {
        let rows = spaces().flat_map(|space| {
            let rows = scan(&self.layers, space, (Bound::Unbounded, Bound::Unbounded), true);
            rows.map(move |found| found.map(|(key, row)| (space, key, row)))
        });
        let rows = rows.inspect(|found| {
            if let Ok((_, key, row)) = found {
                progress(key.len() + row.inline_bytes());
            }
        });
        // An engine in memory converts nothing.
        let apart_bytes_min = if self.is_on_disk() { self.sizes().apart_bytes_min } else { usize::MAX };
        values::check(rows, &self.head.values, self.head.level(), apart_bytes_min)
    }

    /// Adds a row whose key is greater than all that its space ever had. This reads nothing.
    pub(super) fn append(&mut self, space: Space, key: Key, row: IndexRow) {
        if space == Space::Live {
            self.head.counts.push(&key);
        }
        self.add(space, key, row);
    }

    /// Appends a row of a snapshot or of another engine, whose state is at this level.
    pub(super) fn append_whole(&mut self, level: Level, space: Space, key: Key, row: Row) {
        let separates = values::separates::<checkpoint::Shipped>(self, level);
        let row = values::place::<checkpoint::Shipped>(self, separates, space, &key, row.into());
        self.append(space, key, row);
    }

    /// Sets or deletes a row in the active layer, and returns the row that the engine had.
    fn replace_row(
        &mut self,
        space: Space,
        key: &Key,
        row: Option<&IndexRow>,
    ) -> Result<Option<IndexRow>, EngineError> {
        // Without a store the layer has all rows, so it knows the old one, and a delete has nothing to hide.
        if !self.is_on_disk() {
            let layer = self.layers.active_mut();
            return Ok(match row {
                Some(row) => layer.insert(space, key.clone(), Some(row.clone())),
                None => layer.remove(space, key),
            });
        }
        if space == Space::Table(Table::Events) && (row.is_none() || *key < self.swept) {
            self.swept = key.clone();
        }
        let before = match space {
            Space::Table(Table::Meta) => self.head.meta_row(key).cloned().map(IndexRow::from),
            Space::Values => None,
            _ => self.lookup(space, key)?,
        };
        self.layers.active_mut().insert(space, key.clone(), row.cloned());
        Ok(before)
    }

    /// Updates what the head derives from a row, except for the counts.
    fn account(&mut self, space: Space, key: &Key, before: Option<&IndexRow>, after: Option<&IndexRow>) {
        let old = before.map(IndexRow::value_bytes);
        let new = after.map(IndexRow::value_bytes);
        let recount = |count: &mut u64| *count = *count + u64::from(new.is_some()) - u64::from(old.is_some());
        match space {
            Space::Live => self.head.usage.replace_key(key.len(), old, new),
            Space::Table(table) => self.head.usage.replace_row(table, key.len(), old, new),
            // A value counts with its row.
            Space::Values => {}
        }
        match (space, after) {
            (Space::Live, _) => recount(&mut self.head.keys),
            (Space::Table(Table::Leases), _) => recount(&mut self.head.leases),
            (Space::Table(Table::Meta), row) => self.head.meta.set(key, row.cloned().map(whole)),
            _ => {}
        }
    }
}

impl Spaces for SharedEngine {
    fn is_on_disk(&self) -> bool {
        SharedEngine::is_on_disk(self)
    }

    fn values(&mut self) -> &mut Values {
        &mut self.head.values
    }

    fn set(
        &mut self,
        space: Space,
        key: Key,
        row: Option<IndexRow>,
    ) -> Result<Option<IndexRow>, EngineError> {
        let before = self.replace_row(space, &key, row.as_ref())?;
        self.account(space, &key, before.as_ref(), row.as_ref());
        let failure = Cell::new(None);
        let keys_from = |from: &[u8]| keys_from(&self.layers, from, Bound::Unbounded, &failure);
        match (space, &before, row) {
            (Space::Live, None, Some(_)) => self.head.counts.insert(&key, keys_from),
            (Space::Live, Some(_), None) => self.head.counts.remove(&key, keys_from),
            _ => {}
        }
        failure.take().map_or(Ok(before), Err)
    }

    fn add(&mut self, space: Space, key: Key, row: IndexRow) {
        if space == Space::Table(Table::Events) && key < self.swept {
            self.swept = key.clone();
        }
        self.account(space, &key, None, Some(&row));
        self.layers.active_mut().insert(space, key, Some(row));
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> io::Error {
        io::Error::other(error)
    }
}

/// The rows of a range. Without `has_bytes`, the rows may lack their bytes.
fn scan<'a>(
    layers: &'a Layers,
    space: Space,
    bounds: (Bound<&[u8]>, Bound<&[u8]>),
    has_bytes: bool,
) -> impl Iterator<Item = Indexed> + use<'a> {
    let in_base = |base: &'a Base| {
        let prefix = prefix(space);
        let after = |key: &[u8]| [&[prefix], key, &[0]].concat();
        let from = match bounds.0 {
            Bound::Included(key) => stored_key(prefix, key),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => vec![prefix],
        };
        let until = match bounds.1 {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => stored_key(prefix, key),
            Bound::Unbounded => vec![prefix + 1],
        };
        base.scan(from, Some(until), has_bytes)
            .map(|found| found.map(|(key, row)| (Key::from(&key[1..]), row)))
    };
    layers.scan(|layer| layer.maps.range(space, bounds), in_base)
}

/// The live keys from `from` to `end`. An error ends them, and goes to `failure`.
fn keys_from<'a>(
    layers: &'a Layers,
    from: &[u8],
    end: Bound<&[u8]>,
    failure: &'a Cell<Option<EngineError>>,
) -> impl Iterator<Item = Key> + use<'a> {
    let rows = scan(layers, Space::Live, (Bound::Included(from), end), false);
    rows.map_while(|found| match found {
        Ok((key, _)) => Some(key),
        Err(error) => {
            failure.set(Some(error));
            None
        }
    })
}

impl View for SharedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.index_get(key)?.map(|(key, row)| row.key_value(key, self, true)).transpose()
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        let mut has_failed = false;
        self.index_range(keys).map_while(move |found| {
            if has_failed {
                return None;
            }
            let kv = found.and_then(|(key, row)| row.key_value(key, self, true));
            has_failed = kv.is_err();
            Some(kv)
        })
    }

    fn sessions(&self) -> &Sessions {
        &self.head.replicated.sessions
    }

    fn members(&self) -> &Members {
        &self.head.replicated.members
    }

    fn position(&self) -> Position {
        self.head.replicated.position
    }
}

impl Engine for SharedEngine {
    type View = SharedEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> SharedEngine {
        self.clone()
    }

    /// Zero, because this value writes nothing to disk.
    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    /// The engine is in memory afterwards.
    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        let Snapshot { position, sessions, members, keys } = snapshot;
        *self = SharedEngine::over(
            None,
            Head::new(Replicated { position, sessions: Arc::new(sessions), members }),
        );
        keys.into_iter().for_each(|kv| self.append(Space::Live, kv.key, kv.record.into()));
        Ok(())
    }
}

impl Tables for SharedEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        if table == Table::Meta {
            return Ok(self.head.meta_row(key).cloned());
        }
        self.lookup(Space::Table(table), key)?.map(|row| row.load(self)).transpose()
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.rows_before(table, from, None)
    }

    fn rows_before(
        &self,
        table: Table,
        from: Key,
        until: Option<Key>,
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        let mut has_failed = false;
        self.stored_rows(table, from, until).map_while(move |found| {
            if has_failed {
                return None;
            }
            let row = found.and_then(|(key, row)| Ok((key, row.load(self)?)));
            has_failed = row.is_err();
            Some(row)
        })
    }

    fn usage(&self) -> Usage {
        self.head.usage
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        if let KeyRange::One(key) = keys {
            return Ok(self.index_get(key)?.is_some().into());
        }
        let failure = Cell::new(None);
        let count =
            self.head.counts.count(keys, |from| keys_from(&self.layers, from, keys.bounds().1, &failure));
        failure.take().map_or(Ok(count), Err)
    }

    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        self.layers.get(
            |layer| layer.maps.get_live(key).map(|(key, row)| row.clone().map(|row| (key.clone(), row))),
            |base| Ok(base.get(&stored_key(prefix(Space::Live), key))?.map(|row| (key.into(), row))),
        )
    }

    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        // A lookup is cheaper than a scan, and can use Bloom filters.
        let (mut one, mut many) = match keys {
            KeyRange::One(key) => (self.index_get(key).transpose(), None),
            _ => (None, Some(scan(&self.layers, Space::Live, keys.bounds(), true))),
        };
        std::iter::from_fn(move || match &mut many {
            Some(rows) => rows.next(),
            None => one.take(),
        })
    }

    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        self.lookup(Space::Table(Table::Past), key)
    }

    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        self.stored_rows(Table::Past, from, until)
    }

    fn value(&self, reference: Reference) -> Result<Bytes, EngineError> {
        let found = self.lookup(Space::Values, &value_key(reference))?;
        found_value(reference, found).map_err(|error| match self.layers.base() {
            Some(base) => base.damaged(error),
            None => error,
        })
    }
}

impl TableEngine for SharedEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        let mut changed = self.changed.clone();
        let changes = batch.changes.into_iter().inspect(|change| match change {
            Change::Put(KeyValue { key, record }) => {
                changed.puts += 1;
                changed.put_bytes += (key.len() + record.value.len()) as u64;
            }
            Change::Delete(_) => changed.deletes += 1,
        });
        values::commit::<checkpoint::Shipped>(self, changes, rows)?;
        self.changed = changed;
        let replicated = &mut self.head.replicated;
        for change in batch.sessions {
            Arc::make_mut(&mut replicated.sessions).apply(change, batch.position.applied.index);
        }
        if let Some((member, note)) = batch.note {
            replicated.members.set(member, note);
        }
        replicated.position = batch.position;
        Ok(())
    }
}

impl Flushable for SharedEngine {
    type Flush = Flush;
    type Base = (Base, FlushId);

    fn backlog_bytes(&self) -> Option<u64> {
        self.is_on_disk().then(|| self.layers.active().size_bytes)
    }

    fn is_flushing(&self) -> bool {
        self.layers.is_flushing()
    }

    fn awaits_conversion(&self) -> bool {
        self.head.values.unconverted.is_some()
            && values::separates::<checkpoint::Shipped>(self, self.head.level())
    }

    fn convert(&mut self, bytes: u64) -> Result<(), EngineError> {
        values::convert::<checkpoint::Shipped>(self, bytes)
    }

    fn freeze(&mut self, is_checkpoint: bool, durable: &mut Vec<EntryId>) -> Flush {
        let checkpoint = is_checkpoint.then_some(self.position().applied);
        Flush { layer: self.layers.freeze(checkpoint, durable), head: self.head.clone() }
    }

    fn flushed(&mut self, flushed: Self::Base, durable: &mut Vec<EntryId>) {
        let (base, id) = flushed;
        self.layers.flushed(base, id, durable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::codec::{from_bytes, to_bytes};
    use crate::core::kv::{ClientId, Session};
    use crate::core::raft::{Index, Term};

    #[test]
    fn skipping_revisions_expires_sessions_and_leaves_a_valid_snapshot() {
        let mut engine = SharedEngine::new(10);
        assert_eq!(engine.skipping_revisions(7).position().applied, EntryId::new(Term(1), Index(7)));
        engine.head.replicated.position.applied = EntryId::new(Term(2), Index(5));
        for index in [1, 5] {
            let session = Session { last_used: Index(index), answered: None };
            Arc::make_mut(&mut engine.head.replicated.sessions).insert(ClientId(index), session);
        }
        for (count, sessions) in [(6, 2), (7, 1), (10, 1), (11, 0), (1 << 61, 0)] {
            let snapshot =
                Snapshot::of::<Shipped>(&engine.skipping_revisions(count)).expect("it is in memory");
            assert_eq!((snapshot.position.revision.0, snapshot.sessions.len()), (1 + count, sessions));
            assert_eq!(from_bytes::<Snapshot>(&to_bytes(&snapshot)), Ok(snapshot));
        }
    }
}
