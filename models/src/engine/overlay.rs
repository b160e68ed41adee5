//! The engine under the model's apply loop: the shipped [`Overlay`] over maps of three keys.
//!
//! It keeps only the values and the position, so that history and revisions do not multiply the states.

use std::sync::LazyLock;

use dkv::apply::Flushable;
use dkv::checkpoint::{FlushId, Overlay};
use dkv::kv::{
    Batch, Change, Engine, EngineError, Key, KeyRange, KeyValue, LeaseId, Members, Position, Record,
    Revision, Sessions, Snapshot, View,
};
use dkv::machine::{ReferenceEngine, Row, RowChange, Table, TableEngine, Tables, Usage};
use dkv::raft::{Bytes, EntryId};
use dkv::sim::links::Region;

use super::bugs::Injected;
use super::rows::{Layer, Rows, ascending, entry};

/// Supplies the state that never changes. Its feature level allows checkpoints.
static RAISED: LazyLock<ReferenceEngine> = LazyLock::new(|| Region::raised().machine().engine().clone());

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct OverlayEngine {
    pub(super) overlay: Overlay<Layer, Rows, Injected>,
    pub(super) applied: u8,
    /// The state machine checks that a commit sets this. The member resets it after each batch.
    pub(super) revision: Revision,
    /// Whether the changes count as enough for a flush. The model chooses this, and so covers every size of a flush.
    pub(super) is_flush_due: bool,
}

impl OverlayEngine {
    pub(super) fn over(rows: Rows, id: FlushId, applied: u8) -> OverlayEngine {
        OverlayEngine {
            overlay: Overlay::over(Some((rows, id))),
            applied,
            revision: Revision::FIRST,
            is_flush_due: false,
        }
    }
}

/// The changes that a flush writes.
pub(super) struct Frozen {
    pub(super) layer: Layer,
    /// The last entry in them.
    pub(super) position: u8,
}

/// The rows of a store after a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Base {
    pub(super) rows: Rows,
    pub(super) id: FlushId,
}

impl Flushable for OverlayEngine {
    type Flush = Frozen;
    type Base = Base;

    fn backlog_bytes(&self) -> Option<u64> {
        Some(self.is_flush_due.into())
    }

    /// The loop never waits here, so the model has more interleavings than a server. They include the late message of a
    /// replaced store, which a server gets from a rewrite.
    fn is_flushing(&self) -> bool {
        false
    }

    fn freeze(&mut self, is_checkpoint: bool, durable: &mut Vec<EntryId>) -> Frozen {
        self.is_flush_due = false;
        let checkpoint = is_checkpoint.then(|| entry(self.applied));
        Frozen { layer: self.overlay.freeze(checkpoint, durable), position: self.applied }
    }

    fn flushed(&mut self, base: Base, durable: &mut Vec<EntryId>) {
        self.overlay.flushed(base.rows, base.id, durable);
    }
}

fn key_value(key: usize, value: u8) -> KeyValue {
    let value = Bytes::from(vec![value]);
    let first = Revision::FIRST;
    let record = Record { value, create_revision: first, mod_revision: first, version: 1, lease: LeaseId(0) };
    KeyValue { key: Key::from(&[key as u8][..]), record }
}

impl View for OverlayEngine {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        let key = usize::from(key[0]);
        let found = self.overlay.get(|layer| layer[key], |base| Ok(base[key]));
        found.map(|value| value.map(|value| key_value(key, value)))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        let rows = self.overlay.scan(|layer| ascending(layer, 0), |base| ascending(base, 0).map(Ok::<_, ()>));
        rows.flatten()
            .map(|(key, value)| key_value(key, value))
            .filter(|found| keys.contains(&found.key))
            .map(Ok)
    }

    fn sessions(&self) -> &Sessions {
        RAISED.sessions()
    }

    fn members(&self) -> &Members {
        RAISED.members()
    }

    fn position(&self) -> Position {
        Position { applied: entry(self.applied), revision: self.revision }
    }
}

impl Engine for OverlayEngine {
    type View = OverlayEngine;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        for change in batch.changes {
            let (key, value) = match change {
                Change::Put(KeyValue { key, record }) => (key, Some(record.value[0])),
                Change::Delete(key) => (key, None),
            };
            self.overlay.active_mut()[usize::from(key[0])] = Some(value);
        }
        self.applied = batch.position.applied.index.0 as u8;
        self.revision = batch.position.revision;
        Ok(())
    }

    fn view(&self) -> OverlayEngine {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    fn replace(&mut self, _: Snapshot) -> Result<(), EngineError> {
        unreachable!("the model has no snapshot files")
    }
}

impl Tables for OverlayEngine {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        RAISED.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        RAISED.rows(table, from)
    }

    fn usage(&self) -> Usage {
        Usage::default()
    }
}

impl TableEngine for OverlayEngine {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        _: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        self.commit(batch)
    }
}
