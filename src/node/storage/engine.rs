//! The engine of a server: everything in memory, in a map of which a view costs nothing.
//!
//! A view shares the map's nodes with the engine, which copies those that it changes while somebody still looks at
//! them. So reads take place beside the thread that applies, on any number of threads, and a snapshot is written from a
//! view while the store goes on.
//!
//! Left out: a disk. What is applied comes back from the latest snapshot and the log after it.

use std::io;
use std::sync::Arc;

use imbl::OrdMap;

use crate::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Record, Sessions,
    Snapshot, View,
};
use crate::raft::EntryId;

/// Keys in memory. A clone is a view.
#[derive(Clone, Debug)]
pub struct SharedEngine {
    keys: OrdMap<Key, Record>,
    /// Copied at the first change after a view was taken, so that a view costs nothing where there are no sessions.
    sessions: Arc<Sessions>,
    members: Members,
    position: Position,
    /// Of all keys and values, and what is beside them.
    size_bytes: u64,
}

/// What there is in memory for each key beside its letters and its value: revisions, lengths, its place in the map.
const BESIDE_BYTES: u64 = 200;

/// What a key takes with its value, in bytes.
fn size_of(key_bytes: usize, record: &Record) -> u64 {
    (key_bytes + record.value.len()) as u64 + BESIDE_BYTES
}

impl SharedEngine {
    /// An empty engine. For `session_ttl_entries` see [`Sessions::new`].
    #[must_use]
    pub fn new(session_ttl_entries: u64) -> SharedEngine {
        let sessions = Arc::new(Sessions::new(session_ttl_entries));
        let members = Members::default();
        let (keys, position) = (OrdMap::new(), Position::default());
        SharedEngine { keys, sessions, members, position, size_bytes: 0 }
    }

    /// How much memory all keys and values take, in bytes: about as much as a server has just after it started.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The same keys in another cluster, which notes its members anew.
    #[must_use]
    pub(crate) fn among_others(&self) -> SharedEngine {
        SharedEngine { members: Members::default(), ..self.clone() }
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
