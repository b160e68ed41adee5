//! The engine of a simulated server. In memory it is the engine that the caller supplies. On disk it is the shipped
//! [`Overlay`] over a sorted map, which stands for redb or fjall.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::apply::Flushable;
use crate::checkpoint::{FlushId, Overlay};
use crate::kv::{
    self, Batch, Change, EngineError, Key, KeyRange, KeyValue, Members, Position, Revision, Sessions, View,
};
use crate::machine::{
    Meta, Row, RowChange, Sizes, Table, TableEngine, Tables, Usage, commit_rows, write_snapshot,
};
use crate::raft::EntryId;
use crate::state_machine::{Rules, StateMachine};

pub(in crate::sim) const IN_MEMORY: &str = "a simulated engine does not fail";

/// The estimated memory of a change, without its key and its bytes.
const CHANGE_OVERHEAD_BYTES: usize = 160;

/// The key of a row in a store. The live keys have no table.
pub(super) type RowKey = (Option<Table>, Key);

/// The new row of each changed key, or `None` for a delete.
pub(super) type Layer = BTreeMap<RowKey, Option<Row>>;

/// The replicated state beside the rows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Head {
    pub(super) position: Position,
    sessions: Sessions,
    members: Members,
}

/// Everything in a store, including the rows that await a sweep.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Content {
    pub(super) rows: BTreeMap<RowKey, Row>,
    pub(super) head: Head,
}

/// Changes of rows, and the head after them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Flush {
    pub(super) layer: Layer,
    pub(super) head: Head,
    pub(super) is_checkpoint: bool,
}

impl Content {
    pub(super) fn of(view: &impl Tables) -> Content {
        let mut rows = BTreeMap::new();
        for found in view.range(&KeyRange::all()) {
            let KeyValue { key, record } = found.expect(IN_MEMORY);
            rows.insert((None, key), record.into());
        }
        for table in Table::ALL {
            let found = view.rows(table, "".into()).map(|found| found.expect(IN_MEMORY));
            rows.extend(found.map(|(key, row)| ((Some(table), key), row)));
        }
        let (sessions, members) = (view.sessions().clone(), view.members().clone());
        Content { rows, head: Head { position: view.position(), sessions, members } }
    }

    pub(super) fn write(&mut self, layer: &Layer, head: &Head) {
        for (key, row) in layer {
            match row {
                Some(row) => self.rows.insert(key.clone(), row.clone()),
                None => self.rows.remove(key),
            };
        }
        self.head.clone_from(head);
    }
}

/// The engine of a simulated server. A clone is a view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine<E> {
    /// It is empty if the engine is on disk.
    memory: E,
    disk: Option<OnDisk>,
    sizes: Arc<Sizes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OnDisk {
    layers: Overlay<Layer, Arc<Content>>,
    head: Head,
    usage: Usage,
    backlog_bytes: u64,
}

impl OnDisk {
    fn get(&self, key: &RowKey) -> Result<Option<Row>, EngineError> {
        self.layers.get(|layer| layer.get(key).cloned(), |base| Ok(base.rows.get(key).cloned()))
    }

    fn scan(
        &self,
        table: Option<Table>,
        (from, until): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> + use<'_> {
        let (from, until) =
            (from.map(|key| (table, Key::from(key))), until.map(|key| (table, Key::from(key))));
        let bounds = || (from.clone(), until.clone());
        let rows = self.layers.scan(
            |layer| layer.range(bounds()).map(|(key, row)| (key, row.as_ref())),
            |base| base.rows.range(bounds()).map(Ok),
        );
        rows.take_while(move |found| found.as_ref().is_ok_and(|((found, _), _)| *found == table))
            .map(|found| found.map(|((_, key), row)| (key.clone(), row.clone())))
    }

    fn account(&mut self, (table, key): &RowKey, old: Option<&Row>, new: Option<&Row>) {
        let [old, new] = [old, new].map(|row| row.map(|row| row.bytes.len()));
        match table {
            None => self.usage.replace_key(key.len(), old, new),
            Some(table) => self.usage.replace_row(*table, key.len(), old, new),
        }
    }

    fn set(&mut self, key: RowKey, row: Option<Row>) -> Result<(), EngineError> {
        self.account(&key, self.get(&key)?.as_ref(), row.as_ref());
        self.backlog_bytes +=
            (key.1.len() + row.as_ref().map_or(0, |row| row.bytes.len()) + CHANGE_OVERHEAD_BYTES) as u64;
        self.layers.active_mut().insert(key, row);
        Ok(())
    }
}

impl<E: TableEngine + Clone> Engine<E> {
    /// An empty engine in memory. A server derives all its engines from one of these.
    pub(super) fn empty(memory: E, sizes: Sizes) -> Engine<E> {
        Engine { memory, disk: None, sizes: Arc::new(sizes) }
    }

    /// An engine over a store that has had no flush in this lineage.
    pub(super) fn on_disk(empty: &Engine<E>, content: Arc<Content>, lineage: u64) -> Engine<E> {
        let (head, base) = (content.head.clone(), (Arc::clone(&content), FlushId { lineage, number: 0 }));
        let mut disk =
            OnDisk { layers: Overlay::over(Some(base)), head, usage: Usage::default(), backlog_bytes: 0 };
        content.rows.iter().for_each(|(key, row)| disk.account(key, None, Some(row)));
        Engine { disk: Some(disk), ..empty.clone() }
    }

    /// An engine in memory with the content of a store.
    pub(super) fn of_image(empty: &Engine<E>, Content { rows, head }: Content) -> Engine<E> {
        let (mut engine, mut keys, mut changes) = (empty.clone(), Vec::new(), Vec::new());
        for ((table, key), row) in rows {
            match table {
                None => keys.push(KeyValue { key, record: row.into() }),
                Some(table) => changes.push(RowChange { table, key, row: Some(row) }),
            }
        }
        let Head { position, sessions, members } = head;
        engine.memory.replace(kv::Snapshot { position, sessions, members, keys }).expect(IN_MEMORY);
        commit_rows(&mut engine, changes).expect(IN_MEMORY);
        engine
    }

    fn unless_on_disk(&self) -> Option<&E> {
        self.disk.is_none().then_some(&self.memory)
    }
}

impl<E: TableEngine + Clone> View for Engine<E> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        let Some(disk) = &self.disk else { return self.memory.get(key) };
        Ok(disk.get(&(None, key.into()))?.map(|row| KeyValue { key: key.into(), record: row.into() }))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        let on_disk = self.disk.as_ref().map(|disk| disk.scan(None, keys.bounds())).into_iter().flatten();
        let in_memory = self.unless_on_disk().map(|memory| memory.range(keys)).into_iter().flatten();
        in_memory.chain(on_disk.map(|found| found.map(|(key, row)| KeyValue { key, record: row.into() })))
    }

    fn sessions(&self) -> &Sessions {
        self.disk.as_ref().map_or_else(|| self.memory.sessions(), |disk| &disk.head.sessions)
    }

    fn members(&self) -> &Members {
        self.disk.as_ref().map_or_else(|| self.memory.members(), |disk| &disk.head.members)
    }

    fn position(&self) -> Position {
        self.disk.as_ref().map_or_else(|| self.memory.position(), |disk| disk.head.position)
    }
}

impl<E: TableEngine + Clone> kv::Engine for Engine<E> {
    type View = Engine<E>;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> Engine<E> {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    /// The engine is in memory afterwards.
    fn replace(&mut self, snapshot: kv::Snapshot) -> Result<(), EngineError> {
        self.disk = None;
        self.memory.replace(snapshot)
    }
}

impl<E: TableEngine + Clone> Tables for Engine<E> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.disk
            .as_ref()
            .map_or_else(|| self.memory.row(table, key), |disk| disk.get(&(Some(table), key.into())))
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
        let end =
            until.as_ref().map_or(Bound::Unbounded, |until| Bound::Excluded(until.max(&from).as_slice()));
        let on_disk = self.disk.as_ref().map(|disk| disk.scan(Some(table), (Bound::Included(&from), end)));
        let in_memory = self.unless_on_disk().map(|memory| memory.rows_before(table, from, until));
        in_memory.into_iter().flatten().chain(on_disk.into_iter().flatten())
    }

    fn usage(&self) -> Usage {
        self.disk.as_ref().map_or_else(|| self.memory.usage(), |disk| disk.usage)
    }

    fn sizes(&self) -> Sizes {
        *self.sizes
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        self.unless_on_disk().map_or_else(|| Ok(self.range(keys).count() as u64), |memory| memory.count(keys))
    }
}

impl<E: TableEngine + Clone> TableEngine for Engine<E> {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        let Some(disk) = &mut self.disk else { return self.memory.commit_all(batch, rows) };
        rows.into_iter().try_for_each(|RowChange { table, key, row }| disk.set((Some(table), key), row))?;
        batch.changes.into_iter().try_for_each(|change| match change {
            Change::Put(KeyValue { key, record }) => disk.set((None, key), Some(record.into())),
            Change::Delete(key) => disk.set((None, key), None),
        })?;
        let Head { position, sessions, members } = &mut disk.head;
        batch.sessions.into_iter().for_each(|change| sessions.apply(change, batch.position.applied.index));
        batch.note.into_iter().for_each(|(member, note)| members.set(member, note));
        *position = batch.position;
        Ok(())
    }
}

impl<E: TableEngine + Clone> Flushable for Engine<E> {
    type Flush = Flush;
    type Base = (Arc<Content>, FlushId);

    fn backlog_bytes(&self) -> Option<u64> {
        self.disk.as_ref().map(|disk| disk.backlog_bytes)
    }

    fn is_flushing(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.layers.is_flushing())
    }

    fn freeze(&mut self, is_checkpoint: bool, durable: &mut Vec<EntryId>) -> Flush {
        let disk = self.disk.as_mut().expect("only an engine on disk flushes");
        disk.backlog_bytes = 0;
        let layer = disk.layers.freeze(is_checkpoint.then_some(disk.head.position.applied), durable);
        Flush { layer, head: disk.head.clone(), is_checkpoint }
    }

    fn flushed(&mut self, (base, id): Self::Base, durable: &mut Vec<EntryId>) {
        self.disk.as_mut().expect("only an engine on disk flushes").layers.flushed(base, id, durable);
    }
}

pub(super) fn meta(view: &impl Tables) -> Meta {
    Meta::of(view).expect(IN_MEMORY)
}

/// Whether a store holds rows that the compaction at this revision has made obsolete.
pub(super) fn awaits_sweep<E: TableEngine + Clone, M: Rules>(view: &E, compacted: Option<Revision>) -> bool {
    compacted.is_some_and(|compacted| {
        let mut swept = StateMachine::<E, M>::open(view.clone());
        swept.sweep(compacted, 1).expect(IN_MEMORY);
        swept.engine().usage() != view.usage()
    })
}

/// A store's content in the canonical bytes of a snapshot.
pub(super) fn content<M: Rules>(view: &impl Tables) -> Vec<u8> {
    let mut bytes = Vec::new();
    let take = |piece: &[u8]| {
        bytes.extend_from_slice(piece);
        Ok(())
    };
    write_snapshot::<M::Machine, EngineError>(view, usize::MAX, take).expect(IN_MEMORY);
    bytes
}
