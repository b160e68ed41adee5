//! The server's engine: an in-memory persistent map, whose views are free.
//!
//! A view shares the map's nodes with the engine, which copies a shared node before it changes it. So any number of threads
//! can read, or write a snapshot, while the apply thread continues.
//!
//! The engine stores nothing on disk. A restart rebuilds it from the latest snapshot and the log.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Record, Rules, Sessions,
    Shipped, Snapshot, View,
};
use crate::machine::{self, Counts, Row, RowChange, Table, TableEngine, Tables, Usage};
use crate::raft::EntryId;

/// The server's in-memory storage engine. Cloning is cheap and yields a view that later writes do not change.
#[derive(Clone, Debug)]
pub struct SharedEngine {
    keys: OrdMap<Key, Record>,
    /// Copied on write, so that taking a view does not copy the sessions.
    sessions: Arc<Sessions>,
    members: Members,
    position: Position,
    counts: Counts,
    /// In the order of [`Table::ALL`].
    tables: Arc<[OrdMap<Key, Row>; Table::ALL.len()]>,
    usage: Usage,
}

impl SharedEngine {
    /// Creates an empty engine. [`Sessions::new`] explains `session_ttl_entries`.
    #[must_use]
    pub fn new(session_ttl_entries: u64) -> SharedEngine {
        let sessions = Arc::new(Sessions::new(session_ttl_entries));
        let members = Members::default();
        let (keys, position) = (OrdMap::new(), Position::default());
        let (counts, tables, usage) = (Counts::of(keys.keys()), Arc::default(), Usage::default());
        SharedEngine { keys, sessions, members, position, counts, tables, usage }
    }

    /// The estimated memory of all keys, values, leases and history, in bytes. The quota applies to this number.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.usage.total_bytes()
    }

    /// The number of live keys.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The number of leases.
    pub(crate) fn lease_count(&self) -> usize {
        self.tables[Table::Leases as usize].len()
    }

    /// The same store without member metadata, for a new cluster.
    #[must_use]
    pub(crate) fn without_members(&self) -> SharedEngine {
        SharedEngine { members: Members::default(), ..self.clone() }
    }

    /// The same keys after `count` more revisions that changed nothing, without history. The caller rules out overflow.
    ///
    /// A valid snapshot has a log entry for each revision, so the log index rises by `count` too. Sessions expire as
    /// they would have during those entries.
    #[must_use]
    pub(crate) fn skipping_revisions(&self, count: u64) -> SharedEngine {
        let mut position = self.position;
        position.revision.0 += count;
        position.applied.index.0 += count;
        // No entry has term 0, the term of a store that has applied nothing.
        position.applied.term.0 = position.applied.term.0.max(1);
        let ttl_entries = self.sessions.ttl_entries();
        let mut sessions = Sessions::new(ttl_entries);
        for (client, session) in self.sessions.iter() {
            if !Shipped::is_expired(session.last_used, position.applied.index, ttl_entries) {
                sessions.insert(client, session.clone());
            }
        }
        let mut skipped = SharedEngine { position, sessions: Arc::new(sessions), ..self.clone() };
        machine::forget_history(&mut skipped).expect("an engine in memory does not fail");
        skipped
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> io::Error {
        io::Error::other(error)
    }
}

fn key_value((key, record): (&Key, &Record)) -> KeyValue {
    KeyValue { key: key.clone(), record: record.clone() }
}

fn keys_from<'a>(keys: &'a OrdMap<Key, Record>, from: &[u8]) -> impl Iterator<Item = &'a Key> + use<'a> {
    keys.range::<_, [u8]>((Bound::Included(from), Bound::Unbounded)).map(|(key, _)| key)
}

impl View for SharedEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        Ok(self.keys.get_key_value(key).map(key_value))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.keys.range::<_, [u8]>(keys.bounds()).map(|entry| Ok(key_value(entry)))
    }

    fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    fn members(&self) -> &Members {
        &self.members
    }

    fn position(&self) -> Position {
        self.position
    }
}

impl Engine for SharedEngine {
    type View = SharedEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        for change in batch.changes {
            match change {
                Change::Put(KeyValue { key, record }) => {
                    let value_bytes = record.value.len();
                    let before = self.keys.insert(key.clone(), record).map(|before| before.value.len());
                    self.usage.replace_key(key.len(), before, Some(value_bytes));
                    if before.is_none() {
                        self.counts.insert(&key, |from| keys_from(&self.keys, from));
                    }
                }
                Change::Delete(key) => {
                    if let Some(before) = self.keys.remove(key.as_slice()) {
                        self.usage.replace_key(key.len(), Some(before.value.len()), None);
                        self.counts.remove(&key, |from| keys_from(&self.keys, from));
                    }
                }
            }
        }
        if !batch.sessions.is_empty() {
            let sessions = Arc::make_mut(&mut self.sessions);
            batch
                .sessions
                .into_iter()
                .for_each(|change| sessions.apply(change, batch.position.applied.index));
        }
        if let Some((member, note)) = batch.note {
            self.members.set(member, note);
        }
        self.position = batch.position;
        Ok(())
    }

    fn view(&self) -> SharedEngine {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        let Snapshot { position, sessions, members, keys } = snapshot;
        (self.tables, self.usage) = Default::default();
        keys.iter().for_each(|kv| self.usage.replace_key(kv.key.len(), None, Some(kv.record.value.len())));
        self.counts = Counts::of(keys.iter().map(|kv| &kv.key));
        self.keys = keys.into_iter().map(|KeyValue { key, record }| (key, record)).collect();
        self.sessions = Arc::new(sessions);
        self.members = members;
        self.position = position;
        Ok(())
    }
}

impl Tables for SharedEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        Ok(self.tables[table as usize].get(key).cloned())
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.tables[table as usize].range(from..).map(|(key, row)| Ok((key.clone(), row.clone())))
    }

    fn usage(&self) -> Usage {
        self.usage
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        Ok(self.counts.count(keys, |from| keys_from(&self.keys, from)))
    }
}

impl TableEngine for SharedEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        for RowChange { table, key, row } in rows {
            let (map, key_bytes) = (&mut Arc::make_mut(&mut self.tables)[table as usize], key.len());
            let bytes = row.as_ref().map(|row| row.bytes.len());
            let before = match row {
                Some(row) => map.insert(key, row),
                None => map.remove(&key),
            };
            self.usage.replace_row(table, key_bytes, before.map(|row| row.bytes.len()), bytes);
        }
        self.commit(batch)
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
        assert_eq!(engine.skipping_revisions(7).position.applied, EntryId::new(Term(1), Index(7)));
        engine.position.applied = EntryId::new(Term(2), Index(5));
        for index in [1, 5] {
            let session = Session { last_used: Index(index), answered: None };
            Arc::make_mut(&mut engine.sessions).insert(ClientId(index), session);
        }
        for (count, sessions) in [(6, 2), (7, 1), (10, 1), (11, 0), (1 << 61, 0)] {
            let snapshot =
                Snapshot::of::<Shipped>(&engine.skipping_revisions(count)).expect("it is in memory");
            assert_eq!((snapshot.position.revision.0, snapshot.sessions.len()), (1 + count, sessions));
            assert_eq!(from_bytes::<Snapshot>(&to_bytes(&snapshot)), Ok(snapshot));
        }
    }
}
