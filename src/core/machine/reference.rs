//! The plainest engine with tables. The models run it, and the simulation compares the server's engine with it.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::sizes::Sizes;
use super::tables::{Row, RowChange, Table, TableEngine, Tables, Usage};
use crate::core::kv::{
    BTreeEngine, Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, Members, Position,
    SESSION_TTL_ENTRIES, Sessions, Snapshot, View,
};
use crate::core::raft::EntryId;

/// An in-memory engine that can be compared and hashed. A view is a full copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReferenceEngine {
    keys: BTreeEngine,
    rows: BTreeMap<(Table, Key), Row>,
    /// `None` stands for the production sizes. The models copy and hash millions of engines.
    sizes: Option<Arc<Sizes>>,
}

impl ReferenceEngine {
    /// An empty engine with these sizes. A restore keeps them.
    #[must_use]
    pub fn with_sizes(sizes: Sizes) -> ReferenceEngine {
        let sizes = (sizes != Sizes::PRODUCTION).then(|| Arc::new(sizes));
        ReferenceEngine { keys: BTreeEngine::new(SESSION_TTL_ENTRIES), rows: BTreeMap::new(), sizes }
    }
}

impl Default for ReferenceEngine {
    fn default() -> ReferenceEngine {
        ReferenceEngine::with_sizes(Sizes::PRODUCTION)
    }
}

impl View for ReferenceEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.keys.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.keys.range(keys)
    }

    fn sessions(&self) -> &Sessions {
        self.keys.sessions()
    }

    fn members(&self) -> &Members {
        self.keys.members()
    }

    fn position(&self) -> Position {
        self.keys.position()
    }
}

impl Engine for ReferenceEngine {
    type View = ReferenceEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.keys.commit(batch)
    }

    fn view(&self) -> ReferenceEngine {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.rows.clear();
        self.keys.replace(snapshot)
    }
}

impl Tables for ReferenceEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        Ok(self.rows.get(&(table, key.into())).cloned())
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        let rows = self.rows.range((table, from)..).take_while(move |((found, _), _)| *found == table);
        rows.map(|((_, key), row)| Ok((key.clone(), row.clone())))
    }

    fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        for KeyValue { key, record } in self.range(&KeyRange::all()).flatten() {
            usage.replace_key(key.len(), None, Some(record.value.len()));
        }
        for ((table, key), row) in &self.rows {
            usage.replace_row(*table, key.len(), None, Some(row.bytes.len()));
        }
        usage
    }

    fn sizes(&self) -> Sizes {
        self.sizes.as_deref().copied().unwrap_or_default()
    }
}

impl TableEngine for ReferenceEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        for RowChange { table, key, row } in rows {
            match row {
                Some(row) => self.rows.insert((table, key), row.load(self)?),
                None => self.rows.remove(&(table, key)),
            };
        }
        self.commit(batch)
    }
}
