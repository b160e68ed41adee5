//! Walks over a view without blocking other clients, and stops a walk that its client has cancelled.
//!
//! The cost of a walk is not known beforehand: it may skip any number of keys. So a walk is first tried with a small
//! budget. If it runs out, it waits for a turn and starts again on another thread.
//!
//! A worker thread never reads a store on disk, because one slow read would hold up all its connections. There even the
//! first attempt runs on another thread.

use std::cell::{Cell, OnceCell};
use std::iter;

use tokio::sync::oneshot;
use tonic::Status;

use super::budget::Share;
use super::long_reads::Kept;
use crate::core::kv::{EngineError, Key, KeyRange, KeyValue, Members, Position, Sessions, View};
use crate::core::machine::{IndexRow, Indexed, Reference, Row, Sizes, Table, Tables, Usage};
use crate::core::raft::Bytes;
use crate::server::api::limits::{SHORT_BYTES, SHORT_KEYS};
use crate::server::node::SharedEngine;

/// The rows that a walk may read without a turn. A short page at an old revision needs several for each key.
const SHORT_ROWS: usize = 4 * SHORT_KEYS;

/// The bytes that a walk may read from disk without a turn.
const SHORT_DISK_BYTES: usize = 4 * SHORT_BYTES as usize;

/// A view whose reads can be stopped. After one read has failed, all later ones fail.
pub(crate) struct Walk<'a> {
    view: &'a SharedEngine,
    /// Gets the size of each row that was read, and returns whether the walk may use the row.
    step: &'a dyn Fn(usize) -> bool,
    /// Whether it fails instead of reading anything but the `Meta` table.
    is_on_worker: bool,
    failure: OnceCell<EngineError>,
}

fn stopped() -> EngineError {
    EngineError { reason: "the read was stopped".into() }
}

impl<'a> Walk<'a> {
    pub(crate) fn new(view: &'a SharedEngine, step: &'a dyn Fn(usize) -> bool) -> Walk<'a> {
        Walk { view, step, is_on_worker: false, failure: OnceCell::new() }
    }

    /// Whether the keys and values that are read are copies. Otherwise they share their memory with the store.
    pub(crate) fn is_on_disk(&self) -> bool {
        self.view.is_on_disk()
    }

    /// The view, if this walk may read the rows of this table, or the keys.
    fn source(&self, table: Option<Table>) -> Result<&'a SharedEngine, EngineError> {
        if self.is_on_worker && table != Some(Table::Meta) {
            return Err(self.failure.get_or_init(stopped).clone());
        }
        Ok(self.view)
    }

    fn pass<T>(
        &self,
        read: Result<Option<T>, EngineError>,
        size: impl Fn(&T) -> usize,
    ) -> Result<Option<T>, EngineError> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        let failure = match read {
            Ok(Some(row)) if !(self.step)(size(&row)) => stopped(),
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        Err(self.failure.get_or_init(|| failure).clone())
    }

    fn pass_all<T>(
        &self,
        mut rows: Result<impl Iterator<Item = Result<T, EngineError>>, EngineError>,
        size: impl Fn(&T) -> usize,
    ) -> impl Iterator<Item = Result<T, EngineError>> {
        let mut has_failed = false;
        iter::from_fn(move || {
            if has_failed {
                return None;
            }
            let row = self.pass(
                rows.as_mut().map_or_else(|error| Err(error.clone()), |rows| rows.next().transpose()),
                &size,
            );
            has_failed = row.is_err();
            row.transpose()
        })
    }
}

/// The bytes of a key and its value.
pub(crate) fn kv_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.record.value.len()
}

impl View for Walk<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.pass(self.source(None)?.get(key), kv_bytes)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.pass_all(self.source(None).map(|view| view.range(keys)), kv_bytes)
    }

    fn sessions(&self) -> &Sessions {
        self.view.sessions()
    }

    fn members(&self) -> &Members {
        self.view.members()
    }

    fn position(&self) -> Position {
        self.view.position()
    }
}

impl Tables for Walk<'_> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.pass(self.source(Some(table))?.row(table, key), |row| row.bytes.len())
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
        let rows = self.source(Some(table)).map(|view| view.rows_before(table, from, until));
        self.pass_all(rows, |(key, row)| key.len() + row.bytes.len())
    }

    fn usage(&self) -> Usage {
        self.view.usage()
    }

    fn sizes(&self) -> Sizes {
        self.view.sizes()
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        self.source(None)?.count(keys)
    }

    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        self.pass(self.source(None)?.index_get(key), index_bytes)
    }

    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        self.pass_all(self.source(None).map(|view| view.index_range(keys)), index_bytes)
    }

    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        self.pass(self.source(None)?.past_row(key), IndexRow::inline_bytes)
    }

    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        self.pass_all(self.source(None).map(|view| view.past_rows(from, until)), index_bytes)
    }

    fn value(&self, reference: Reference) -> Result<Bytes, EngineError> {
        Ok(self.pass(self.source(None)?.value(reference).map(Some), |value| value.len())?.unwrap_or_default())
    }
}

/// A key with its row of the index.
type IndexEntry = (Key, IndexRow);

fn index_bytes(entry: &IndexEntry) -> usize {
    let (key, row) = entry;
    key.len() + row.inline_bytes()
}

/// Runs `work` within the budget of a short walk. Returns `None` if it needs more.
fn try_short<T>(view: &SharedEngine, work: impl Fn(&Walk<'_>) -> T) -> Option<T> {
    let bytes_max = if view.is_on_disk() { SHORT_DISK_BYTES } else { usize::MAX };
    let rows = Cell::new(0);
    let bytes = Cell::new(0);
    let is_long = Cell::new(false);
    let step = |size| {
        // The row that crosses the limit passes, so that a read of one large value is short.
        is_long
            .set(rows.replace(rows.get() + 1) >= SHORT_ROWS || bytes.replace(bytes.get() + size) > bytes_max);
        !is_long.get()
    };
    let outcome = work(&Walk::new(view, &step));
    (!is_long.get()).then_some(outcome)
}

/// Runs `work` unless it would read a store on disk.
pub(crate) fn try_without_disk<T>(view: &SharedEngine, work: impl FnOnce(&Walk<'_>) -> T) -> Option<T> {
    let walk = Walk { is_on_worker: view.is_on_disk(), ..Walk::new(view, &|_| true) };
    let outcome = work(&walk);
    walk.failure.get().is_none().then_some(outcome)
}

impl Share {
    /// Runs `work` on a view. If it `may_be_short`, it may run twice. Dropping the future stops it.
    pub(crate) async fn walk<T: Send + 'static>(
        &self,
        view: &SharedEngine,
        may_be_short: bool,
        mut work: impl Fn(&Walk<'_>) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if may_be_short {
            let outcome;
            if view.is_on_disk() {
                let view = view.clone();
                (outcome, work) = Box::pin(self.read(move || (try_short(&view, &work), work))).await?;
            } else {
                outcome = try_short(view, &work);
            }
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
        let view = view.clone();
        let (call, _waiting) = oneshot::channel::<()>();
        let mut read = self.long_read(Kept::of(&view));
        read.run(self.compute(false, move || work(&Walk::new(&view, &|_| !call.is_closed())))).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use tokio::sync::mpsc;

    use super::*;
    use crate::core::kv::{Engine, LeaseId, Record, Revision, SESSION_TTL_ENTRIES, Shipped, Snapshot};

    fn store(keys: usize) -> SharedEngine {
        let mut engine = SharedEngine::new(SESSION_TTL_ENTRIES);
        let record = Record::created("value".into(), LeaseId::NONE, Revision(2));
        let kv = |at: usize| KeyValue { key: at.to_be_bytes()[..].into(), record: record.clone() };
        let empty = Snapshot::of::<Shipped>(&engine).expect("it is in memory");
        engine.replace(Snapshot { keys: (0..keys).map(kv).collect(), ..empty }).expect("it is in memory");
        engine
    }

    fn count(view: &Walk<'_>) -> Result<usize, Status> {
        Ok(view.range(&KeyRange::all()).try_fold(0, |count, kv| kv.map(|_| count + 1))?)
    }

    #[tokio::test]
    async fn only_a_long_walk_leaves_the_thread() {
        let share = Share::of(&Arc::default());
        for (keys, stays) in [(SHORT_ROWS, true), (SHORT_ROWS + 1, false)] {
            let work = |view: &Walk<'_>| Ok((count(view)?, thread::current().id()));
            let (counted, thread) = share.walk(&store(keys), true, work).await.expect("it is in memory");
            assert_eq!((counted, thread == thread::current().id()), (keys, stays));
        }
    }

    #[tokio::test]
    async fn a_cancelled_walk_stops_reading() {
        let share = Share::of(&Arc::default());
        let view = store(10);
        let (passes, mut passed) = mpsc::channel(1);
        let endless = move |view: &Walk<'_>| -> Result<(), Status> {
            loop {
                passes.blocking_send(count(view)?).map_err(|_| Status::cancelled("the test has ended"))?;
            }
        };
        tokio::select! {
            outcome = share.walk(&view, false, endless) => panic!("the walk has ended: {outcome:?}"),
            first = passed.recv() => assert_eq!(first, Some(10)),
        }
        // One pass may be in the channel, and one may wait for it.
        let mut later = 0;
        while passed.recv().await.is_some() {
            later += 1;
            assert!(later <= 2, "the walk continues");
        }
    }
}
