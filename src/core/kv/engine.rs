//! The storage engine interface, and an in-memory implementation.
//!
//! The traits allow for an engine on disk. Reads return owned values, and key
//! operations can fail. A command's effects arrive as one atomic batch with the resulting position. Another
//! thread can read a view while the engine keeps changing.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::command::{Blob, KeyRange, Put, Range, Revision};
use super::key::Key;
use super::members::Members;
use super::response::{KeyValue, RangeOutcome, Record};
use super::rules::Rules;
use super::session::{SessionChange, Sessions};
use super::tree::Tree;
use crate::core::raft::types::{Bytes, EntryId, NodeId};

/// A storage failure, unrelated to the command being applied. The node must stop, and after a restart the
/// engine is at some earlier batch. This error is never turned into a response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EngineError {
    /// What failed, for the operator.
    pub reason: String,
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the storage engine failed: {}", self.reason)
    }
}

impl core::error::Error for EngineError {}

/// The store's position: its last applied entry and its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The last applied entry.
    pub applied: EntryId,
    /// The revision of the last change.
    pub revision: Revision,
}

/// Read access to one state of the store. An [`Engine`] is a view of its own latest state.
pub trait View {
    /// Looks up a key. The result includes the stored key, so that a put of an existing key can reuse it.
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError>;

    /// Iterates over a range in ascending order. The iterator ends after an error.
    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>>;

    /// The session table. Engines keep all of it in memory. A disk-based engine would store one row per
    /// session.
    fn sessions(&self) -> &Sessions;

    /// The member metadata.
    fn members(&self) -> &Members;

    /// The position of this state.
    fn position(&self) -> Position;

    /// Answers a read. It counts every key in the range, so its time is proportional to the range regardless
    /// of the limit.
    fn read(&self, range: &Range) -> Result<RangeOutcome, EngineError> {
        let mut outcome = RangeOutcome::default();
        let no_value = Bytes::default();
        for found in self.range(&range.keys) {
            let mut found = found?;
            outcome.count += 1;
            if range.count_only {
                continue;
            }
            if range.limit > 0 && outcome.count > range.limit {
                outcome.more = true;
                continue;
            }
            if range.keys_only {
                found.record.value = no_value.clone();
            }
            outcome.kvs.push(found);
        }
        Ok(outcome)
    }
}

impl<V: View> View for Arc<V> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        (**self).get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        (**self).range(keys)
    }

    fn sessions(&self) -> &Sessions {
        (**self).sessions()
    }

    fn members(&self) -> &Members {
        (**self).members()
    }

    fn position(&self) -> Position {
        (**self).position()
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// Sets the key's record.
    Put(KeyValue),
    /// Removes the key if it exists.
    Delete(Key),
}

/// All changes made by one entry. The engine applies them atomically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Batch<C> {
    /// The changed keys, each at most once.
    pub changes: C,
    /// The session changes, in order.
    pub sessions: Vec<SessionChange>,
    /// New metadata for one member, if the entry changes any.
    pub note: Option<(NodeId, Bytes)>,
    /// The position after the entry.
    pub position: Position,
}

/// Storage for one store.
pub trait Engine: View {
    /// An immutable view that later batches do not affect. It is cheap to clone.
    type View: View + Clone;

    /// Applies a batch atomically and advances to its position. The batch need not be durable on return, but
    /// a crash must preserve a prefix of the batches. The engine must not be used after an error.
    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError>;

    /// Commits a single put as its own batch, ignoring the flags of `put`. This is equivalent to a lookup
    /// followed by [`Engine::commit`]. Most commands are plain puts, so an engine may override it with a
    /// faster path.
    fn commit_put<B: Blob>(
        &mut self,
        put: &Put<B>,
        sessions: Vec<SessionChange>,
        position: Position,
    ) -> Result<(), EngineError> {
        let value = put.value.to_value();
        let kv = match self.get(put.key.as_slice())? {
            Some(mut kv) => {
                kv.record.put(value, put.lease, position.revision);
                kv
            }
            None => KeyValue {
                key: put.key.to_key(),
                record: Record::created(value, put.lease, position.revision),
            },
        };
        self.commit(Batch { changes: [Change::Put(kv)], sessions, note: None, position })
    }

    /// Returns a view of the latest state.
    fn view(&self) -> Self::View;

    /// The last entry whose batch would survive a machine crash. The log after it must be kept. An in-memory
    /// engine returns [`EntryId::ZERO`], because it starts empty and is restored from a snapshot.
    fn durable_applied(&self) -> EntryId;

    /// Replaces all content, including sessions, with `snapshot`. A disk-based engine must do this atomically
    /// and durably.
    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError>;
}

/// The full content of a store in canonical order. Equal states have equal snapshots, which
/// [`codec::kv`](crate::core::codec::kv) encodes as equal bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Snapshot {
    /// The position of the state.
    pub position: Position,
    /// The sessions with their cached responses. Without them, a retry after a restore would be applied
    /// twice.
    pub sessions: Sessions,
    /// The member metadata.
    pub members: Members,
    /// Every key, strictly ascending.
    pub keys: Vec<KeyValue>,
}

impl Snapshot {
    /// Takes a snapshot of `view`. Keys and values are shared with the view, not copied.
    pub fn of<R: Rules>(view: &impl View) -> Result<Snapshot, EngineError> {
        let keys = view.range(&KeyRange::all()).collect::<Result<Vec<KeyValue>, EngineError>>()?;
        debug_assert!(keys.is_sorted_by(|a, b| a.key < b.key), "the engine's keys must ascend");
        let sessions = R::snapshot_sessions(view.sessions());
        let members = view.members().clone();
        Ok(Snapshot { position: view.position(), sessions, members, keys })
    }
}

/// An in-memory engine backed by a [`Tree`]. It can be compared and hashed, as the simulated cluster and the
/// models require. Servers use a different engine, whose views do not copy the map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BTreeEngine {
    keys: Tree<Record>,
    sessions: Sessions,
    members: Members,
    position: Position,
}

impl BTreeEngine {
    /// Creates an empty engine at the position before the first entry. See [`Sessions::new`] for
    /// `session_ttl_entries`.
    #[must_use]
    pub fn new(session_ttl_entries: u64) -> BTreeEngine {
        BTreeEngine {
            keys: Tree::new(),
            sessions: Sessions::new(session_ttl_entries),
            members: Members::default(),
            position: Position::default(),
        }
    }

    /// The end of a batch.
    fn arrive(&mut self, sessions: Vec<SessionChange>, position: Position) {
        for change in sessions {
            self.sessions.apply(change, position.applied.index);
        }
        self.position = position;
    }
}

impl View for BTreeEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        Ok(self.keys.get_key_value(key).map(|(key, record)| key_value(key, record)))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.keys.range(keys.bounds()).map(|(key, record)| Ok(key_value(key, record)))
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

fn key_value(key: &Key, record: &Record) -> KeyValue {
    KeyValue { key: key.clone(), record: record.clone() }
}

impl Engine for BTreeEngine {
    type View = Arc<BTreeEngine>;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        for change in batch.changes {
            match change {
                Change::Put(KeyValue { key, record }) => {
                    self.keys.insert(key, record);
                }
                Change::Delete(key) => {
                    self.keys.remove(key.as_slice());
                }
            }
        }
        if let Some((member, note)) = batch.note {
            self.members.set(member, note);
        }
        self.arrive(batch.sessions, batch.position);
        Ok(())
    }

    /// Searches the tree only once, even if the key exists.
    fn commit_put<B: Blob>(
        &mut self,
        put: &Put<B>,
        sessions: Vec<SessionChange>,
        position: Position,
    ) -> Result<(), EngineError> {
        let record = Record::created(put.value.to_value(), put.lease, position.revision);
        self.keys.merge(put.key.to_key(), record, |old, new| old.put(new.value, new.lease, new.mod_revision));
        self.arrive(sessions, position);
        Ok(())
    }

    /// Copies the map, though not the keys and values in it.
    fn view(&self) -> Arc<BTreeEngine> {
        Arc::new(self.clone())
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        let Snapshot { position, sessions, members, keys } = snapshot;
        self.members = members;
        self.keys = keys.into_iter().map(|KeyValue { key, record }| (key, record)).collect();
        self.sessions = sessions;
        self.position = position;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::fixture::{Dice, Plain};
    use crate::core::kv::{Shipped, Store};
    use crate::core::raft::types::{Index, Term};

    /// What the trait does for an engine that knows no shorter way is what the shorter way does.
    #[test]
    fn a_put_is_the_record_that_follows_what_is_found() {
        for seed in 0..50 {
            let mut dice = Dice::new(seed);
            let mut short = Store::<_, Shipped>::open(BTreeEngine::new(100));
            let mut plain = Store::<_, Shipped>::open(Plain { kept: BTreeEngine::new(100), broken: None });
            for index in 1..=40 {
                let id = EntryId::new(Term(1), Index(index));
                let command = dice.command();
                assert_eq!(plain.apply(id, &command), short.apply(id, &command), "{command:?}");
                assert_eq!(plain.engine().kept, *short.engine(), "{command:?}");
            }
        }
    }
}
