//! The server's engine: an in-memory persistent map, whose views are free.
//!
//! A view shares the map's nodes with the engine, which copies a shared node before it changes it. So any number of threads
//! can read, or write a snapshot, while the apply thread continues.
//!
//! The engine stores nothing on disk. A restart rebuilds it from the latest snapshot and the log.

use std::io;
use std::sync::Arc;

use imbl::OrdMap;

use crate::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Record, Rules, Sessions,
    Shipped, Snapshot, View,
};
use crate::raft::EntryId;

/// The server's in-memory storage engine. Cloning is cheap and yields a view that later writes do not change.
#[derive(Clone, Debug)]
pub struct SharedEngine {
    keys: OrdMap<Key, Record>,
    /// Copied on write, so that taking a view does not copy the sessions.
    sessions: Arc<Sessions>,
    members: Members,
    position: Position,
    /// The memory of all keys and values, including their overhead.
    size_bytes: u64,
}

/// The memory per key for its revisions, its lengths and its share of the map.
const KEY_OVERHEAD_BYTES: u64 = 200;

/// The memory of a key and its value, in bytes.
fn size_of(key_bytes: usize, record: &Record) -> u64 {
    (key_bytes + record.value.len()) as u64 + KEY_OVERHEAD_BYTES
}

impl SharedEngine {
    /// Creates an empty engine. [`Sessions::new`] explains `session_ttl_entries`.
    #[must_use]
    pub fn new(session_ttl_entries: u64) -> SharedEngine {
        let sessions = Arc::new(Sessions::new(session_ttl_entries));
        let members = Members::default();
        let (keys, position) = (OrdMap::new(), Position::default());
        SharedEngine { keys, sessions, members, position, size_bytes: 0 }
    }

    /// The estimated memory of all keys and values, in bytes. The quota applies to this number.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The same store without member metadata, for a new cluster.
    #[must_use]
    pub(crate) fn without_members(&self) -> SharedEngine {
        SharedEngine { members: Members::default(), ..self.clone() }
    }

    /// The same keys after `count` more revisions that changed nothing. The caller rules out overflow.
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
        SharedEngine { position, sessions: Arc::new(sessions), ..self.clone() }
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
                    let key_bytes = key.len();
                    self.size_bytes += size_of(key_bytes, &record);
                    let before = self.keys.insert(key, record);
                    self.size_bytes -= before.map_or(0, |before| size_of(key_bytes, &before));
                }
                Change::Delete(key) => {
                    let before = self.keys.remove(key.as_slice());
                    self.size_bytes -= before.map_or(0, |before| size_of(key.len(), &before));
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
        self.size_bytes = keys.iter().map(|KeyValue { key, record }| size_of(key.len(), record)).sum();
        self.keys = keys.into_iter().map(|KeyValue { key, record }| (key, record)).collect();
        self.sessions = Arc::new(sessions);
        self.members = members;
        self.position = position;
        Ok(())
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
