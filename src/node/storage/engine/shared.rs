//! The server's engine: layers of changes in memory, over a store on disk if there is one.
//!
//! A view shares the layers and the base with the engine. So any number of threads can read, or write a snapshot, while
//! the apply thread continues. The engine itself never writes to disk: its owner passes each [`Flush`] to a writer.

use std::cell::Cell;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use super::head::{Head, Replicated};
use super::layer::{Layer, Space, stored_key};
use super::maps::Previous;
use super::store::Base;
use crate::apply::Flushable;
use crate::checkpoint::{FlushId, Overlay};
use crate::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Rules, Sessions, Shipped,
    Snapshot, View,
};
use crate::machine::{self, Row, RowChange, Table, TableEngine, Tables, Usage};
use crate::raft::EntryId;

type Layers = Overlay<Layer, Base>;

/// The server's storage engine. Cloning is cheap and yields a view that later writes do not change.
///
/// With an engine on disk, a read may block on I/O and may fail. A view keeps the space of replaced values in use.
#[derive(Clone, Debug)]
pub struct SharedEngine {
    layers: Layers,
    pub(super) head: Head,
    /// No event precedes this key. The sweep removes events in order, and a scan on disk starts after their tombstones.
    swept: Key,
    /// The apply thread takes these for the metrics.
    pub(crate) changed: ChangedKeys,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedKeys {
    pub(crate) puts: u64,
    pub(crate) put_bytes: u64,
    pub(crate) deletes: u64,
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
        SharedEngine { layers: Overlay::over(base), head, changed: ChangedKeys::default(), swept: "".into() }
    }

    /// The estimated size of all keys, values, leases and history, in bytes. The quota applies to this number, which is
    /// the same for all engines.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.head.usage.total_bytes()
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

    /// The memory of the changes that no flush has taken yet.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.backlog_bytes().unwrap_or(0)
    }

    /// Makes the next changes cheaper, once the latest view has replaced the one before. Returns memory to free.
    pub(crate) fn switch_maps(&mut self) -> Option<Box<Previous>> {
        self.layers.active_mut().maps.switch()
    }

    /// The same store without member metadata, links to other clusters, and valid tokens.
    #[must_use]
    pub(crate) fn for_new_cluster(&self) -> SharedEngine {
        let mut engine = self.clone();
        engine.head.replicated.members = Members::default();
        crate::auth::end_tokens(&mut engine).expect("the Meta table is in memory");
        crate::geo::detach(&mut engine).expect("the Meta table is in memory");
        engine
    }

    /// The same keys after `count` more revisions that changed nothing, without history. The caller rules out overflow.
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
        (skipped.head.replicated.position, skipped.head.replicated.sessions) = (position, Arc::new(sessions));
        machine::forget_history(&mut skipped).expect("the Meta table is in memory");
        skipped
    }

    fn lookup(&self, space: Space, key: &[u8]) -> Result<Option<(Key, Row)>, EngineError> {
        self.layers.get(
            |layer| layer.get(space, key).map(|(key, row)| row.clone().map(|row| (key.clone(), row))),
            |base| Ok(base.get(&stored_key(space.number(), key))?.map(|row| (key.into(), row))),
        )
    }

    /// Adds a row whose key is greater than all that its space ever had. This reads nothing.
    pub(super) fn append(&mut self, space: Space, key: Key, row: Row) {
        if space == Space::Live {
            self.head.counts.push(&key);
        }
        self.account(space, &key, None, Some(&row));
        self.layers.active_mut().insert(space, key, Some(row));
    }

    /// Sets a row, or removes it.
    pub(super) fn set(&mut self, space: Space, key: Key, row: Option<Row>) -> Result<(), EngineError> {
        let before = if self.is_on_disk() {
            if space == Space::Table(Table::Events) && (row.is_none() || key < self.swept) {
                self.swept = key.clone();
            }
            let before = match space {
                Space::Table(Table::Meta) => self.head.meta.get(&key).cloned(),
                // A row of the history is written only once.
                Space::Table(Table::Events | Table::Past) if row.is_some() => None,
                _ => self.lookup(space, &key)?.map(|(_, row)| row),
            };
            self.layers.active_mut().insert(space, key.clone(), row.clone());
            before
        } else if row.is_some() {
            self.layers.active_mut().insert(space, key.clone(), row.clone())
        } else {
            self.layers.active_mut().remove(space, &key)
        };
        self.account(space, &key, before.as_ref(), row.as_ref());
        let failure = Cell::new(None);
        let keys_from = |from: &[u8]| keys_from(&self.layers, from, Bound::Unbounded, &failure);
        match (space, before, row) {
            (Space::Live, None, Some(_)) => self.head.counts.insert(&key, keys_from),
            (Space::Live, Some(_), None) => self.head.counts.remove(&key, keys_from),
            _ => {}
        }
        failure.take().map_or(Ok(()), Err)
    }

    /// Updates what the head derives from a row, except for the counts.
    fn account(&mut self, space: Space, key: &Key, before: Option<&Row>, after: Option<&Row>) {
        let [old, new] = [before, after].map(|row| row.map(|row| row.bytes.len()));
        let recount = |count: &mut u64| *count = *count + u64::from(new.is_some()) - u64::from(old.is_some());
        match space {
            Space::Live => self.head.usage.replace_key(key.len(), old, new),
            Space::Table(table) => self.head.usage.replace_row(table, key.len(), old, new),
        }
        match (space, after) {
            (Space::Live, _) => recount(&mut self.head.keys),
            (Space::Table(Table::Leases), _) => recount(&mut self.head.leases),
            (Space::Table(Table::Meta), Some(row)) => _ = self.head.meta.insert(key.clone(), row.clone()),
            (Space::Table(Table::Meta), None) => _ = self.head.meta.remove(key),
            _ => {}
        }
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
) -> impl Iterator<Item = Result<(Key, Row), EngineError>> + use<'a> {
    let in_base = |base: &'a Base| {
        let (prefix, after) = (space.number(), |key: &[u8]| [&[space.number()], key, &[0]].concat());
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
    layers.scan(|layer| layer.range(space, bounds), in_base)
}

/// The live keys from `from` to `end`. An error ends them, and goes to `failure`.
fn keys_from<'a>(
    layers: &'a Layers,
    from: &[u8],
    end: Bound<&[u8]>,
    failure: &'a Cell<Option<EngineError>>,
) -> impl Iterator<Item = Key> + use<'a> {
    let rows = scan(layers, Space::Live, (Bound::Included(from), end), false);
    rows.map_while(|found| found.map(|(key, _)| key).map_err(|error| failure.set(Some(error))).ok())
}

fn key_value((key, row): (Key, Row)) -> KeyValue {
    KeyValue { key, record: row.into() }
}

impl View for SharedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        Ok(self.lookup(Space::Live, key)?.map(key_value))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        // A lookup is cheaper than a scan, and can use Bloom filters.
        let (mut one, mut many) = match keys {
            KeyRange::One(key) => (self.get(key).transpose(), None),
            _ => (None, Some(scan(&self.layers, Space::Live, keys.bounds(), true))),
        };
        std::iter::from_fn(move || match &mut many {
            Some(rows) => Some(rows.next()?.map(key_value)),
            None => one.take(),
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
        for change in batch.changes {
            match change {
                Change::Put(KeyValue { key, record }) => {
                    self.changed.puts += 1;
                    self.changed.put_bytes += (key.len() + record.value.len()) as u64;
                    self.set(Space::Live, key, Some(record.into()))?
                }
                Change::Delete(key) => {
                    self.changed.deletes += 1;
                    self.set(Space::Live, key, None)?
                }
            }
        }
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
            return Ok(self.head.meta.get(key).cloned());
        }
        Ok(self.lookup(Space::Table(table), key)?.map(|(_, row)| row))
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
        let from = if table == Table::Events { (&from).max(&self.swept) } else { &from };
        let end =
            until.as_ref().map_or(Bound::Unbounded, |until| Bound::Excluded(until.max(from).as_slice()));
        let bounds = (Bound::Included(from.as_slice()), end);
        let (in_head, in_layers) = match table {
            Table::Meta => (Some(self.head.meta.range::<_, [u8]>(bounds)), None),
            _ => (None, Some(scan(&self.layers, Space::Table(table), bounds, true))),
        };
        let in_head = in_head.into_iter().flatten().map(|(key, row)| Ok((key.clone(), row.clone())));
        in_head.chain(in_layers.into_iter().flatten())
    }

    fn usage(&self) -> Usage {
        self.head.usage
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        if let KeyRange::One(key) = keys {
            return Ok(self.get(key)?.is_some().into());
        }
        let failure = Cell::new(None);
        let count =
            self.head.counts.count(keys, |from| keys_from(&self.layers, from, keys.bounds().1, &failure));
        failure.take().map_or(Ok(count), Err)
    }
}

impl TableEngine for SharedEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        for RowChange { table, key, row } in rows {
            self.set(Space::Table(table), key, row)?;
        }
        self.commit(batch)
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

    fn freeze(&mut self, is_checkpoint: bool, durable: &mut Vec<EntryId>) -> Flush {
        let checkpoint = is_checkpoint.then_some(self.position().applied);
        Flush { layer: self.layers.freeze(checkpoint, durable), head: self.head.clone() }
    }

    fn flushed(&mut self, (base, id): (Base, FlushId), durable: &mut Vec<EntryId>) {
        self.layers.flushed(base, id, durable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{from_bytes, to_bytes};
    use crate::kv::{ClientId, Session};
    use crate::raft::{Index, Term};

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
