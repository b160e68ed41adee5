//! The result of evaluating an entry, before it is committed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::history;
use super::index::IndexRow;
use super::leases::LeaseChange;
use super::tables::{RowChange, Table, Tables};
use crate::core::kv::txn::Changes;
use crate::core::kv::{Change, EngineError, Key, KeyValue, Record, Revision, SessionChange, View};
use crate::core::raft::{Bytes, NodeId};

/// All that one entry changes. Every part of the state machine returns this, and writes nothing itself.
pub(crate) struct Effects {
    /// A put whose key precedes those in `changes`. Most entries have no other change, and so allocate no map.
    pub(super) first_put: Option<KeyValue>,
    pub(crate) changes: Changes,
    pub(crate) rows: Vec<RowChange>,
    pub(super) leases: Vec<LeaseChange>,
    /// The changes of sessions. `None` means that unused sessions expire, and nothing else.
    pub(super) sessions: Option<Vec<SessionChange>>,
    /// New metadata for one member.
    pub(super) note: Option<(NodeId, Bytes)>,
    /// The store's revision after the entry.
    pub(crate) revision: Revision,
    /// Whether the keys are changed on behalf of a client of this cluster, so that a quota may refuse the entry.
    pub(super) is_of_client: bool,
}

impl Effects {
    /// Changes these rows of `view` and no key.
    pub(crate) fn of_rows(view: &impl View, rows: impl IntoIterator<Item = RowChange>) -> Effects {
        let changes = Changes(BTreeMap::new());
        let revision = view.position().revision;
        let rows = Vec::from_iter(rows);
        Effects {
            first_put: None,
            changes,
            rows,
            leases: Vec::new(),
            sessions: None,
            note: None,
            revision,
            is_of_client: false,
        }
    }

    /// Adds the change of a key that follows all keys so far.
    pub(super) fn push(&mut self, change: Change) {
        match change {
            // A single put needs no map.
            Change::Put(kv) if self.keys().next().is_none() => self.first_put = Some(kv),
            Change::Put(kv) => drop(self.changes.0.insert(kv.key, Some(kv.record))),
            Change::Delete(key) => drop(self.changes.0.insert(key, None)),
        }
    }

    /// The changed keys in ascending order, each with its new record unless it is deleted.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Key, Option<&Record>)> {
        let first = self.first_put.iter().map(|kv| (&kv.key, Some(&kv.record)));
        first.chain(self.changes.0.iter().map(|(key, record)| (key, record.as_ref())))
    }

    /// The length of the value that a changed key has in `view`, which must keep history.
    pub(super) fn replaced_value_bytes(
        &self,
        view: &impl Tables,
        key: &[u8],
    ) -> Result<Option<usize>, EngineError> {
        // The history of a single put has the old row, which saves a lookup.
        if self.changes.0.is_empty() {
            let past = self.rows.iter().find(|change| change.table == Table::Past);
            return Ok(past.and_then(|change| change.row.as_ref()).map(IndexRow::value_bytes));
        }
        Ok(view.index_get(key)?.map(|(_, row)| row.value_bytes()))
    }

    /// As [`keys`](Self::keys), for those that get an event. One that a transaction of level 1 creates and deletes gets
    /// none.
    pub(crate) fn keys_with_events(&self) -> impl Iterator<Item = (&Key, Option<&Record>)> {
        let logged: BTreeSet<&[u8]> = history::logged_keys(&self.rows).collect();
        self.keys().filter(move |(key, _)| logged.contains(&key[..]))
    }
}
