//! The engine of a simulated server. In memory it is the engine that the caller supplies. On disk it is the shipped
//! [`Overlay`] over a sorted map, which stands for redb or fjall.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::ops::Bound;

use crate::core::apply::Flushable;
use crate::core::checkpoint::values::{self, Space, Spaces, Values, found_value, value_key};
use crate::core::checkpoint::{self, FlushId, Overlay};
use crate::core::kv::{
    self, Batch, Change, EngineError, Key, KeyRange, KeyValue, Members, Position, Revision, Sessions, View,
};
use crate::core::machine::{
    IndexRow, Indexed, Level, Meta, Reference, Row, RowChange, Sizes, Table, TableEngine, Tables, Usage,
    commit_rows, write_snapshot,
};
use crate::core::raft::{Bytes, EntryId};
use crate::core::state_machine::{Rules, StateMachine};

pub(in crate::sim) const IN_MEMORY: &str = "a simulated engine does not fail";

/// The estimated memory of a change, without its key and its bytes.
const CHANGE_OVERHEAD_BYTES: usize = 160;

/// The key of a row in a store.
pub(super) type RowKey = (Space, Key);

/// The new row of each changed key, or `None` for a delete.
pub(super) type Layer = BTreeMap<RowKey, Option<IndexRow>>;

/// The state beside the rows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Head {
    pub(super) position: Position,
    sessions: Sessions,
    members: Members,
    pub(super) values: Values,
    apart_bytes_min: usize,
}

/// Everything in a store, including the rows that await a sweep.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Content {
    pub(super) rows: BTreeMap<RowKey, IndexRow>,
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
    /// A new store with the content of a view. Its values are in its rows.
    pub(super) fn of(view: &impl Tables) -> Content {
        let mut rows = Layer::new();
        for found in view.range(&KeyRange::all()) {
            let KeyValue { key, record } = found.expect(IN_MEMORY);
            rows.insert((Space::Live, key), Some(record.into()));
        }
        for table in Table::ALL {
            let found = view.rows(table, "".into()).map(|found| found.expect(IN_MEMORY));
            rows.extend(found.map(|(key, row)| ((Space::Table(table), key), Some(row.into()))));
        }
        let head = Head {
            position: view.position(),
            sessions: view.sessions().clone(),
            members: view.members().clone(),
            values: Values::default(),
            apart_bytes_min: view.sizes().apart_bytes_min,
        };
        let mut content = Content::empty(&head);
        content.receive::<checkpoint::Shipped>(&rows, &head);
        content
    }

    /// The beginning of a copy.
    pub(super) fn empty(head: &Head) -> Content {
        Content { rows: BTreeMap::new(), head: Head { values: Values::default(), ..head.clone() } }
    }

    /// Writes a flush.
    pub(super) fn write(&mut self, layer: &Layer, head: &Head) {
        for (key, row) in layer {
            match row {
                Some(row) => self.rows.insert(key.clone(), row.clone()),
                None => self.rows.remove(key),
            };
        }
        self.head.clone_from(head);
    }

    /// Writes a piece of a copy, and derives the state of the values from it.
    pub(super) fn receive<R: checkpoint::Rules>(&mut self, layer: &Layer, head: &Head) {
        let mut values = self.head.values.clone();
        for ((space, key), row) in layer {
            if let Some(row) = row {
                values.note::<R>(*space, key, row, head.apart_bytes_min);
            }
        }
        self.write(layer, head);
        self.head.values = values;
    }

    /// Checks the references from rows to the values that are stored apart. Returns the first defect.
    pub(super) fn check_values(&self) -> Option<String> {
        let rows =
            self.rows.iter().map(|((space, key), row)| Ok::<_, ()>((*space, key.clone(), row.clone())));

        // The level is the first word of the first row in the meta table. A store without that row is at level 1.
        let meta = self.rows.range((Space::Table(Table::Meta), "".into())..).next();
        let level =
            meta.filter(|((space, _), _)| *space == Space::Table(Table::Meta)).map(|(_, row)| row.words[0]);
        let level = level.and_then(|level| Level::new(level as u8)).unwrap_or(Level::FIRST);
        values::check(rows, &self.head.values, level, self.head.apart_bytes_min).ok().flatten()
    }
}

/// The engine of a simulated server. A clone is a view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine<E, R = checkpoint::Shipped> {
    /// It is empty if the engine is on disk.
    memory: E,
    disk: Option<OnDisk>,
    sizes: Arc<Sizes>,
    rules: PhantomData<R>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OnDisk {
    layers: Overlay<Layer, Arc<Content>>,
    head: Head,
    usage: Usage,
    backlog_bytes: u64,
}

impl OnDisk {
    fn get(&self, key: &RowKey) -> Result<Option<IndexRow>, EngineError> {
        self.layers.get(|layer| layer.get(key).cloned(), |base| Ok(base.rows.get(key).cloned()))
    }

    /// The rows of one space between two bounds.
    fn scan(
        &self,
        space: Space,
        from: Bound<&[u8]>,
        until: Bound<&[u8]>,
    ) -> impl Iterator<Item = Indexed> + use<'_> {
        let from = from.map(|key| (space, Key::from(key)));
        let until = until.map(|key| (space, Key::from(key)));
        let bounds = || (from.clone(), until.clone());
        let rows = self.layers.scan(
            |layer| layer.range(bounds()).map(|(key, row)| (key, row.as_ref())),
            |base| base.rows.range(bounds()).map(Ok),
        );

        // All spaces share one map, so a scan without an upper bound runs on into the next space.
        rows.take_while(move |found| found.as_ref().is_ok_and(|((found, _), _)| *found == space))
            .map(|found| found.map(|((_, key), row)| (key.clone(), row.clone())))
    }

    fn rows_before(
        &self,
        table: Table,
        from: &Key,
        until: Option<&Key>,
    ) -> impl Iterator<Item = Indexed> + use<'_> {
        // A map panics at a range that ends before it starts.
        let end = until.map_or(Bound::Unbounded, |until| Bound::Excluded(until.max(from).as_slice()));
        self.scan(Space::Table(table), Bound::Included(from), end)
    }

    /// Updates the usage for a row that changes from `old` to `new`.
    fn account(&mut self, key: &RowKey, old: Option<&IndexRow>, new: Option<&IndexRow>) {
        let (space, key) = key;
        let [old, new] = [old, new].map(|row| row.map(IndexRow::value_bytes));
        match space {
            Space::Live => self.usage.replace_key(key.len(), old, new),
            Space::Table(table) => self.usage.replace_row(*table, key.len(), old, new),
            Space::Values => {}
        }
    }
}

impl<E: TableEngine + Clone, R: checkpoint::Rules> Spaces for Engine<E, R> {
    fn is_on_disk(&self) -> bool {
        self.disk.is_some()
    }

    fn values(&mut self) -> &mut Values {
        &mut self.disk.as_mut().expect("only an engine on disk has values apart").head.values
    }

    fn set(
        &mut self,
        space: Space,
        key: Key,
        row: Option<IndexRow>,
    ) -> Result<Option<IndexRow>, EngineError> {
        let disk = self.disk.as_mut().expect("the engine in memory stores its own rows");
        let key = (space, key);
        let old = disk.get(&key)?;
        disk.account(&key, old.as_ref(), row.as_ref());
        disk.backlog_bytes +=
            (key.1.len() + row.as_ref().map_or(0, IndexRow::inline_bytes) + CHANGE_OVERHEAD_BYTES) as u64;
        disk.layers.active_mut().insert(key, row);
        Ok(old)
    }

    fn add(&mut self, space: Space, key: Key, row: IndexRow) {
        let old = self.set(space, key, Some(row)).expect(IN_MEMORY);
        assert!(old.is_none() || space == Space::Values, "a row of the history is written once");
    }
}

impl<E: TableEngine + Clone, R: checkpoint::Rules> Engine<E, R> {
    /// An empty engine in memory. A server derives all its engines from one of these.
    pub(super) fn empty(memory: E, sizes: Sizes) -> Self {
        Engine { memory, disk: None, sizes: Arc::new(sizes), rules: PhantomData }
    }

    /// An engine over a store that has had no flush in this lineage.
    pub(super) fn on_disk(empty: &Self, content: Arc<Content>, lineage: u64) -> Self {
        let head = content.head.clone();
        let base = (Arc::clone(&content), FlushId { lineage, number: 0 });
        let mut disk =
            OnDisk { layers: Overlay::over(Some(base)), head, usage: Usage::default(), backlog_bytes: 0 };
        content.rows.iter().for_each(|(key, row)| disk.account(key, None, Some(row)));
        Engine { disk: Some(disk), ..empty.clone() }
    }

    /// An engine in memory with the content of a store.
    pub(super) fn of_image(empty: &Self, Content { rows, head }: Content) -> Self {
        let mut engine = empty.clone();
        let mut keys = Vec::new();
        let mut changes = Vec::new();
        let on_disk = Engine::on_disk(empty, Arc::new(Content { rows: rows.clone(), head: head.clone() }), 0);
        for ((space, key), row) in rows {
            let row = row.load(&on_disk).expect("each reference has its value");
            match space {
                Space::Live => keys.push(KeyValue { key, record: row.into() }),
                Space::Table(table) => changes.push(RowChange::new(table, key, Some(row))),
                Space::Values => {}
            }
        }
        let Head { position, sessions, members, .. } = head;
        engine.memory.replace(kv::Snapshot { position, sessions, members, keys }).expect(IN_MEMORY);
        commit_rows(&mut engine, changes).expect(IN_MEMORY);
        engine
    }

    fn unless_on_disk(&self) -> Option<&E> {
        self.disk.is_none().then_some(&self.memory)
    }
}

impl<E: TableEngine + Clone, R: checkpoint::Rules> View for Engine<E, R> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.index_get(key)?.map(|(key, row)| row.key_value(key, self, true)).transpose()
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.index_range(keys).map(|found| found.and_then(|(key, row)| row.key_value(key, self, true)))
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

impl<E: TableEngine + Clone, R: checkpoint::Rules> kv::Engine for Engine<E, R> {
    type View = Self;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> Self {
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

impl<E: TableEngine + Clone, R: checkpoint::Rules> Tables for Engine<E, R> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        let Some(disk) = &self.disk else { return self.memory.row(table, key) };
        disk.get(&(Space::Table(table), key.into()))?.map(|row| row.load(self)).transpose()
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
        let on_disk = self.disk.as_ref().map(|disk| disk.rows_before(table, &from, until.as_ref()));
        let load = |found: Indexed| found.and_then(|(key, row)| Ok((key, row.load(self)?)));
        let in_memory = self.unless_on_disk().map(|memory| memory.rows_before(table, from, until));
        in_memory.into_iter().flatten().chain(on_disk.into_iter().flatten().map(load))
    }

    fn usage(&self) -> Usage {
        self.disk.as_ref().map_or_else(|| self.memory.usage(), |disk| disk.usage)
    }

    fn sizes(&self) -> Sizes {
        *self.sizes
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        self.unless_on_disk()
            .map_or_else(|| Ok(self.index_range(keys).count() as u64), |memory| memory.count(keys))
    }

    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        let Some(disk) = &self.disk else { return self.memory.index_get(key) };
        Ok(disk.get(&(Space::Live, key.into()))?.map(|row| (key.into(), row)))
    }

    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        let on_disk = self.disk.as_ref().map(|disk| {
            let (from, until) = keys.bounds();
            disk.scan(Space::Live, from, until)
        });
        let in_memory = self.unless_on_disk().map(|memory| memory.index_range(keys));
        in_memory.into_iter().flatten().chain(on_disk.into_iter().flatten())
    }

    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        let Some(disk) = &self.disk else { return self.memory.past_row(key) };
        disk.get(&(Space::Table(Table::Past), key.into()))
    }

    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        let on_disk = self.disk.as_ref().map(|disk| disk.rows_before(Table::Past, &from, until.as_ref()));
        let in_memory = self.unless_on_disk().map(|memory| memory.past_rows(from, until));
        in_memory.into_iter().flatten().chain(on_disk.into_iter().flatten())
    }

    fn value(&self, reference: Reference) -> Result<Bytes, EngineError> {
        let Some(disk) = &self.disk else { return self.memory.value(reference) };
        found_value(reference, disk.get(&(Space::Values, value_key(reference)))?)
    }
}

impl<E: TableEngine + Clone, R: checkpoint::Rules> TableEngine for Engine<E, R> {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        if self.disk.is_none() {
            return self.memory.commit_all(batch, rows);
        }
        values::commit::<R>(self, batch.changes.into_iter(), rows)?;
        let Head { position, sessions, members, .. } = &mut self.disk.as_mut().expect("it is on disk").head;
        for change in batch.sessions {
            sessions.apply(change, batch.position.applied.index);
        }
        if let Some((member, note)) = batch.note {
            members.set(member, note);
        }
        *position = batch.position;
        Ok(())
    }
}

impl<E: TableEngine + Clone, R: checkpoint::Rules> Flushable for Engine<E, R> {
    type Flush = Flush;
    type Base = (Arc<Content>, FlushId);

    fn backlog_bytes(&self) -> Option<u64> {
        self.disk.as_ref().map(|disk| disk.backlog_bytes)
    }

    fn is_flushing(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.layers.is_flushing())
    }

    fn awaits_conversion(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.head.values.unconverted.is_some())
            && values::separates::<R>(self, meta(self).level)
    }

    fn convert(&mut self, bytes: u64) -> Result<(), EngineError> {
        values::convert::<R>(self, bytes)
    }

    fn freeze(&mut self, is_checkpoint: bool, durable: &mut Vec<EntryId>) -> Flush {
        let disk = self.disk.as_mut().expect("only an engine on disk flushes");
        disk.backlog_bytes = 0;
        let layer = disk.layers.freeze(is_checkpoint.then_some(disk.head.position.applied), durable);
        Flush { layer, head: disk.head.clone(), is_checkpoint }
    }

    fn flushed(&mut self, base: Self::Base, durable: &mut Vec<EntryId>) {
        let (base, id) = base;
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
