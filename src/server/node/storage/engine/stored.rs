//! An engine together with the writer of its store. It flushes on the thread that changes it.
//!
//! A member fills one from a snapshot, from another store or from its leader, and then hands the two parts to its
//! threads. Tests and benchmarks use it as it is.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::base::Base;
use super::head::{Head, Origin, Replicated};
use super::options::{EngineKind, Options};
use super::shared::SharedEngine;
use super::start::{Files, Name};
use super::stores::Stores;
use super::writer::Writer;
use crate::core::apply::Flushable;
use crate::core::checkpoint::values::Space;
use crate::core::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, SESSION_TTL_ENTRIES,
    Sessions, Snapshot, View,
};
use crate::core::machine::{
    IndexRow, Indexed, Item, Level, Reference, Row, RowChange, Table, TableEngine, Tables, Usage, read_items,
};
use crate::core::raft::{Bytes, Configuration, EntryId};
use crate::core::storage::store::candidates;
use crate::server::node::storage::backup;
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::layout::{IMAGE_WRITING, image_name};
use crate::server::node::storage::snapshots::More;

/// The time between two messages about long work.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// An engine of any kind that is durable after each [`flush`](StoredEngine::flush).
pub struct StoredEngine {
    pub(crate) engine: SharedEngine,
    /// `None` for an engine in memory.
    pub(crate) writer: Option<Writer>,
    stores: Arc<Stores>,
    reported_at: Instant,
    /// The size of the whole state, if a copy knows it, and the part of its own size whose values have yet to arrive.
    pub(super) total_bytes: Option<u64>,
    pub(super) awaited_bytes: u64,
}

impl StoredEngine {
    /// Opens the newest store of this kind on `disk`, or creates one. An engine in memory starts empty.
    ///
    /// # Errors
    /// The disk failed, or the store is damaged.
    pub fn open<D>(disk: D, options: Options) -> io::Result<StoredEngine>
    where
        D: Disk<File: Send> + Send + Sync + 'static,
    {
        let stores = Arc::new(Stores::new(AnyDisk::new(disk), options, 0)?);
        for listed in candidates(&Files(&stores))? {
            if !listed.is_configured || !options.is_on_disk() {
                continue;
            }
            let Name(name) = listed.name;
            let opened = StoredEngine::of_store(&stores, &name, options.kind)
                .map_err(|error| io::Error::new(error.kind(), format!("cannot open {name}: {error}")))?;
            if let Some((found, _)) = opened {
                return Ok(found);
            }
        }
        let mut empty = StoredEngine::create(&stores)?;
        empty.flush()?;
        Ok(empty)
    }

    /// Makes all changes durable, if the engine is on disk.
    ///
    /// # Errors
    /// The disk failed or is full. The engine must not be used afterwards.
    pub fn flush(&mut self) -> io::Result<()> {
        self.writer.as_mut().map_or(Ok(()), |writer| writer.flush(&mut self.engine, true))
    }

    /// Reads the whole store, and returns what is wrong with its references to values.
    ///
    /// # Errors
    /// The store cannot be read.
    #[doc(hidden)]
    pub fn check_values(&self) -> Result<Option<String>, EngineError> {
        self.engine.check_values(|_| ())
    }

    /// Takes a step of the conversion, as the apply loop of a server does.
    ///
    /// # Errors
    /// The store cannot be read.
    #[doc(hidden)]
    pub fn convert(&mut self, bytes: u64) -> Result<(), EngineError> {
        self.engine.convert(bytes)
    }

    pub(super) fn new(stores: &Arc<Stores>, engine: SharedEngine, writer: Option<Writer>) -> StoredEngine {
        StoredEngine {
            engine,
            writer,
            stores: Arc::clone(stores),
            reported_at: Instant::now(),
            total_bytes: None,
            awaited_bytes: 0,
        }
    }

    /// An empty engine of the configured kind. Its store is incomplete until the first [`flush`](StoredEngine::flush).
    pub(crate) fn create(stores: &Arc<Stores>) -> io::Result<StoredEngine> {
        let empty = SharedEngine::new(SESSION_TTL_ENTRIES);
        if !stores.options.is_on_disk() {
            return Ok(StoredEngine::new(stores, empty, None));
        }
        let writer = Writer::new(stores, stores.create()?, None)?;
        let engine = SharedEngine::over(Some(writer.base()), empty.head);
        Ok(StoredEngine::new(stores, engine, Some(writer)))
    }

    /// Opens a store, unless it is incomplete.
    pub(super) fn of_store(
        stores: &Arc<Stores>,
        name: &str,
        kind: EngineKind,
    ) -> io::Result<Option<(StoredEngine, Origin)>> {
        let store = stores.open(name, kind)?;
        let Some((head, origin)) = Head::read(&Base::of(&store)?)? else { return Ok(None) };
        let writer = Writer::new(stores, store, Some((head.clone(), origin)))?;
        let engine = SharedEngine::over(Some(writer.base()), head);
        Ok(Some((StoredEngine::new(stores, engine, Some(writer)), origin)))
    }

    /// Creates an engine, and has it filled. After an error its store is removed.
    fn filled(
        stores: &Arc<Stores>,
        fill: impl FnOnce(&mut StoredEngine) -> io::Result<()>,
    ) -> io::Result<StoredEngine> {
        let mut new = StoredEngine::create(stores)?;
        match fill(&mut new).and_then(|()| new.flush()) {
            Ok(()) => Ok(new),
            Err(error) => {
                drop(new.discard());
                Err(error)
            }
        }
    }

    /// A new engine with the content of a snapshot, which has at least this level.
    pub(crate) fn of_snapshot(
        stores: &Arc<Stores>,
        level: Level,
        more: More<'_>,
    ) -> io::Result<StoredEngine> {
        StoredEngine::filled(stores, |new| {
            read_items(more, |item| {
                match item {
                    Item::Head(Snapshot { position, sessions, members, .. }) => {
                        new.engine.head.replicated =
                            Replicated { position, sessions: Arc::new(sessions), members };
                    }
                    Item::Key(kv) => new.engine.append_whole(level, Space::Live, kv.key, kv.record.into()),
                    Item::Row(table, key, row) => {
                        new.engine.append_whole(level, Space::Table(table), key, row)
                    }
                }
                new.make_room("loading the snapshot")
            })
        })
    }

    /// A new engine with the content of another.
    pub(super) fn of_view(stores: &Arc<Stores>, view: &SharedEngine) -> io::Result<StoredEngine> {
        StoredEngine::filled(stores, |new| {
            new.engine.head.replicated = view.head.replicated.clone();
            let level = view.head.level();
            for found in view.range(&KeyRange::all()) {
                let KeyValue { key, record } = found?;
                new.engine.append_whole(level, Space::Live, key, record.into());
                new.make_room("converting the store")?;
            }
            for table in Table::ALL {
                for found in view.rows(table, "".into()) {
                    let (key, row) = found?;
                    new.engine.append_whole(level, Space::Table(table), key, row);
                    new.make_room("converting the store")?;
                }
            }
            Ok(())
        })
    }

    /// Flushes if that is due, without completing the store. Logs the progress of `work` from time to time.
    pub(crate) fn make_room(&mut self, work: &str) -> io::Result<()> {
        self.stores.monitor.check_running()?;
        if self.reported_at.elapsed() >= PROGRESS_INTERVAL {
            self.reported_at = Instant::now();
            self.report_progress(work);
        }
        let Some(writer) = &mut self.writer else { return Ok(()) };
        if self.engine.unflushed_bytes() < self.stores.options.flush_bytes() {
            return Ok(());
        }
        writer.flush(&mut self.engine, false)
    }

    fn report_progress(&self, work: &str) {
        let done = self.engine.size_bytes().saturating_sub(self.awaited_bytes);
        let Some(total) = self.total_bytes else {
            tracing::info!("{work}: {} keys, {} MiB so far", self.engine.key_count(), done >> 20);
            return;
        };
        // The total is the donor's figure, which may be 0 or less than what has arrived.
        let total = total.max(done).max(1);
        tracing::info!("{work}: {} of {} MiB, {}%", done >> 20, total >> 20, done * 100 / total);
    }

    /// Makes the engine durable, so that a checkpoint may name its entry. An engine in memory writes an *image* for that:
    /// a file in the format of a backup, which can be verified without the log.
    pub(crate) fn secure(&mut self) -> io::Result<()> {
        if self.writer.is_some() {
            return self.flush();
        }
        let disk = &self.stores.disk;
        let mut length_bytes = 0;
        let mut file = disk.create(IMAGE_WRITING)?;
        let written = backup::write(&self.engine, 0, &Configuration::default(), |chunk| {
            self.stores.monitor.check_running()?;
            file.write_at(length_bytes, chunk)?;
            length_bytes += chunk.len() as u64;
            // A sync of the log may wait for all unsynced data of the file system, so little of it must build up.
            file.sync()
        });
        if let Err(error) = written {
            // The disk may be full, and the log needs the space that the unfinished file takes.
            drop(disk.remove(IMAGE_WRITING));
            return Err(error);
        }
        let name = image_name(self.position().applied);
        // The log may rely on an earlier image of the same entry.
        let is_new = !disk.names()?.contains(&name);
        disk.rename(IMAGE_WRITING, &name)?;
        let synced = disk.sync_names();
        if synced.is_err() && is_new {
            // On a full disk the member goes on, and each further attempt would leave another image.
            drop(disk.remove(&name));
        }
        synced
    }

    /// Ends the engine and removes its store. No view of it may be left.
    pub(crate) fn discard(self) -> io::Result<()> {
        let StoredEngine { engine, writer, stores, .. } = self;
        drop(engine);
        writer.map_or(Ok(()), |writer| stores.reclaimer.remove(writer.into_store()))
    }
}

fn engine_error(error: io::Error) -> EngineError {
    error.downcast().unwrap_or_else(|error: io::Error| EngineError { reason: error.to_string() })
}

impl View for StoredEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.engine.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.engine.range(keys)
    }

    fn sessions(&self) -> &Sessions {
        self.engine.sessions()
    }

    fn members(&self) -> &Members {
        self.engine.members()
    }

    fn position(&self) -> Position {
        self.engine.position()
    }
}

impl Engine for StoredEngine {
    type View = SharedEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> SharedEngine {
        self.engine.clone()
    }

    fn durable_applied(&self) -> EntryId {
        let head = self.writer.as_ref().and_then(|writer| writer.head.as_ref());
        head.map_or(EntryId::ZERO, |head| head.replicated.position.applied)
    }

    /// The old store stays on disk, because views may use it.
    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        let mut content = SharedEngine::new(SESSION_TTL_ENTRIES);
        content.replace(snapshot)?;
        *self = StoredEngine::of_view(&self.stores, &content).map_err(engine_error)?;
        Ok(())
    }
}

impl Tables for StoredEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.engine.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.engine.rows(table, from)
    }

    fn rows_before(
        &self,
        table: Table,
        from: Key,
        until: Option<Key>,
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.engine.rows_before(table, from, until)
    }

    fn usage(&self) -> Usage {
        self.engine.usage()
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        self.engine.count(keys)
    }

    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        self.engine.index_get(key)
    }

    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        self.engine.index_range(keys)
    }

    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        self.engine.past_row(key)
    }

    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        self.engine.past_rows(from, until)
    }

    fn value(&self, reference: Reference) -> Result<Bytes, EngineError> {
        self.engine.value(reference)
    }
}

impl TableEngine for StoredEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        self.engine.commit_all(batch, rows)?;
        if self.engine.unflushed_bytes() >= self.stores.options.flush_bytes() {
            self.flush().map_err(engine_error)?;
        }
        Ok(())
    }
}
