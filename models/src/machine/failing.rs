//! An engine in memory that fails at one chosen access, and the check that such a failure is never hidden.

use std::cell::Cell;
use std::convert::Infallible;
use std::fmt::Debug;
use std::iter;
use std::rc::Rc;

use dkv::apply::Flushable;
use dkv::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Sessions, Snapshot, View,
};
use dkv::machine::{ReferenceEngine, Row, RowChange, Table, TableEngine, Tables, Usage};
use dkv::raft::EntryId;
use dkv::sim::isolation::Anomaly;

use super::{IN_MEMORY, ensure};

/// An access is a lookup, a commit, or a step of an iterator. Clones share their count.
#[derive(Clone, Default)]
pub(super) struct FailingEngine {
    pub(super) inner: ReferenceEngine,
    accesses: Rc<Cell<usize>>,
    /// Later accesses succeed again, so that they cannot report an error that the code has dropped.
    fails_at: Option<usize>,
}

impl FailingEngine {
    fn new(engine: &ReferenceEngine, fails_at: Option<usize>) -> FailingEngine {
        FailingEngine { inner: engine.clone(), accesses: Rc::default(), fails_at }
    }

    /// Counts an access, and fails if it is the chosen one.
    fn access(&self) -> Result<(), EngineError> {
        let number = self.accesses.replace(self.accesses.get() + 1);
        if self.fails_at == Some(number) {
            return Err(EngineError { reason: "an injected failure".to_owned() });
        }
        Ok(())
    }

    /// The iterator ends after an error, as that of any engine does.
    fn iterate<T>(
        &self,
        items: impl Iterator<Item = Result<T, EngineError>>,
    ) -> impl Iterator<Item = Result<T, EngineError>> {
        let mut items = Some(items);
        iter::from_fn(move || {
            let rest = items.as_mut()?;
            let Err(error) = self.access() else { return rest.next() };
            items = None;
            Some(Err(error))
        })
    }
}

/// Runs `work` without a failure and returns its result. Then runs it once for each of its accesses, with that one
/// failing. Each such run must return an error or the same result.
pub(super) fn check_failures<T: Debug + PartialEq>(
    engine: &ReferenceEngine,
    name: &str,
    work: &dyn Fn(FailingEngine) -> Result<T, EngineError>,
) -> Result<T, Anomaly> {
    let healthy = FailingEngine::new(engine, None);
    let expected = work(healthy.clone()).expect(IN_MEMORY);
    for access in 0..healthy.accesses.get() {
        // The work may succeed if it has only looked ahead at a row that it does not need.
        let Ok(found) = work(FailingEngine::new(engine, Some(access))) else { continue };
        ensure!(
            failures_are_reported,
            found == expected,
            "{name} gives {found:?} if access {access} fails, and otherwise {expected:?}"
        );
    }
    Ok(expected)
}

impl View for FailingEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.access()?;
        self.inner.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.iterate(self.inner.range(keys))
    }

    fn sessions(&self) -> &Sessions {
        self.inner.sessions()
    }

    fn members(&self) -> &Members {
        self.inner.members()
    }

    fn position(&self) -> Position {
        self.inner.position()
    }
}

impl Engine for FailingEngine {
    type View = FailingEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> FailingEngine {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        self.inner.durable_applied()
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.access()?;
        self.inner.replace(snapshot)
    }
}

impl Tables for FailingEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.access()?;
        self.inner.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.iterate(self.inner.rows(table, from))
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }
}

impl TableEngine for FailingEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        self.access()?;
        self.inner.commit_all(batch, rows)
    }
}

impl Flushable for FailingEngine {
    type Flush = Infallible;
    type Base = Infallible;
}
