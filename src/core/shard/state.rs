//! What a group stores for sharding. The rows are in the `Meta` table, which every engine keeps in memory.
//!
//! | key | content |
//! |---|---|
//! | `state/map` | the [`Map`], in the meta group |
//! | `state/slots` | the [`Ownership`] of a data group |
//! | `state/lock/`, transaction | a [`Lock`] |
//! | `state/ops/`, transaction | the operations of the locked part |
//! | `state/record/`, transaction | the votes of a committed transaction, at its home |
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. A transaction's *home* is the group
//! that decides it.

use alloc::vec::Vec;

use super::locks::Lock;
use super::map::Map;
use super::message::{Cursor, TxnId};
use super::slots::Slots;
use crate::core::codec::{Wire, from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key, Revision};
use crate::core::machine::{Meta, Row, RowChange, Table, Tables};
use crate::core::raft::Index;

pub(super) const MAP: &[u8] = b"state/map";
pub(super) const OWNERSHIP: &[u8] = b"state/slots";
pub(super) const LOCK: &[u8] = b"state/lock/";
pub(super) const OPS: &[u8] = b"state/ops/";
pub(super) const RECORD: &[u8] = b"state/record/";

/// The slots of a data group, and its part in moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ownership {
    /// The slots whose keys count, including frozen ones.
    pub(super) slots: Slots,
    /// The last move that this group has completed or cancelled.
    pub(super) epoch: u64,
    pub(super) arrivals: Vec<Arrival>,
    pub(super) incoming: Option<Incoming>,
    pub(super) outgoing: Option<Outgoing>,
    /// The keys of other slots are still to be deleted, from this key on.
    pub(super) purge: Option<Key>,
    /// Whether the frozen slots of `outgoing` may be served again, because the move has not committed.
    pub(super) is_revocable: bool,
}

/// Slots that came by a move. History does not move, so theirs begins at this revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub(super) slots: Slots,
    pub(super) revision: Revision,
}

/// A move to this group. The copy lies among the live keys, where no scope includes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Incoming {
    pub(super) epoch: u64,
    pub(super) slots: Slots,
    pub(super) cursor: Cursor,
    pub(super) received_keys: u64,
}

/// A move from this group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outgoing {
    pub(super) epoch: u64,
    pub(super) slots: Slots,
    /// The revision since which the slots are frozen. Until then the group waits for their locks to go.
    pub(super) frozen_at: Option<Revision>,
}

impl Ownership {
    pub(super) fn of(view: &impl Tables) -> Result<Option<Ownership>, EngineError> {
        read(view, OWNERSHIP)
    }

    pub(super) fn to_change(&self) -> RowChange {
        set(OWNERSHIP, self)
    }

    /// The revision since which the slots of this move are frozen.
    pub(super) fn frozen_at(&self, epoch: u64) -> Option<Revision> {
        self.outgoing.as_ref().filter(|outgoing| outgoing.epoch == epoch)?.frozen_at
    }

    /// Whether the source has promised its frozen slots to the target of this move.
    pub(super) fn has_committed(&self, epoch: u64) -> bool {
        self.frozen_at(epoch).is_some() && !self.is_revocable
    }

    /// The slots for which the group answers requests.
    pub(super) fn served(&self) -> Slots {
        match &self.outgoing {
            Some(Outgoing { slots, frozen_at: Some(_), .. }) => self.slots.without(slots),
            _ => self.slots.clone(),
        }
    }

    /// The revision from which the group has the history of all these slots, if any of them came by a move.
    pub(super) fn arrival(&self, slots: &Slots) -> Option<Revision> {
        let arrivals = self.arrivals.iter().filter(|arrival| arrival.slots.intersects(slots));
        arrivals.map(|arrival| arrival.revision).max()
    }
}

fn decode<T: Wire>(bytes: &[u8]) -> Result<T, EngineError> {
    from_bytes(bytes).map_err(|error| EngineError { reason: alloc::format!("invalid shard state: {error}") })
}

pub(super) fn read<T: Wire>(view: &impl Tables, key: &[u8]) -> Result<Option<T>, EngineError> {
    view.row(Table::Meta, key)?.map(|row| decode(&row.bytes)).transpose()
}

pub(super) fn set(key: &[u8], value: &impl Wire) -> RowChange {
    let row = Row { bytes: to_bytes(value).into(), ..Row::default() };
    RowChange::new(Table::Meta, key.into(), Some(row))
}

pub(super) fn remove(key: &[u8]) -> RowChange {
    RowChange::new(Table::Meta, key.into(), None)
}

pub(super) fn key_of(prefix: &[u8], txn: TxnId) -> Vec<u8> {
    [prefix, &to_bytes(&txn)].concat()
}

/// The rows of all transactions under a prefix.
pub(super) fn rows_of(
    view: &impl Tables,
    prefix: &'static [u8],
) -> impl Iterator<Item = Result<(TxnId, Row), EngineError>> {
    view.rows(Table::Meta, prefix.into()).map_while(move |found| match found {
        Ok((key, row)) => key.strip_prefix(prefix).map(|txn| Ok((decode(txn)?, row))),
        Err(error) => Some(Err(error)),
    })
}

pub(super) fn locks(view: &impl Tables) -> impl Iterator<Item = Result<(TxnId, Lock), EngineError>> {
    rows_of(view, LOCK).map(|found| found.and_then(|(txn, row)| Ok((txn, decode(&row.bytes)?))))
}

/// The map, if this is the meta group of a sharded cluster.
pub fn read_map(view: &impl Tables) -> Result<Option<Map>, EngineError> {
    let level = Meta::of(view)?.level;
    Ok(read(view, MAP)?.map(|map| Map { level, ..map }))
}

/// The slots for which a data group answers requests. `None` means that it has not got its initial slots yet.
pub fn served_slots(view: &impl Tables) -> Result<Option<Slots>, EngineError> {
    Ok(Ownership::of(view)?.map(|ownership| ownership.served()))
}

/// The transactions that have a lock or a record in a group.
pub fn open_transactions(view: &impl Tables) -> Result<Vec<TxnId>, EngineError> {
    rows_of(view, LOCK).chain(rows_of(view, RECORD)).map(|found| found.map(|(txn, _)| txn)).collect()
}

/// Whether a transaction has a lock in a group, granted or not.
pub fn has_lock(view: &impl Tables, txn: TxnId) -> Result<bool, EngineError> {
    Ok(view.row(Table::Meta, &key_of(LOCK, txn))?.is_some())
}

/// The entry that took the oldest lock of a group.
pub(crate) fn oldest_lock(view: &impl Tables) -> Result<Option<Index>, EngineError> {
    let prepared = locks(view).map(|found| found.map(|(_, lock)| lock.prepared));
    Ok(prepared.collect::<Result<Vec<Index>, _>>()?.into_iter().min())
}

/// Whether a row of the `Meta` table belongs to a lock.
#[must_use]
pub fn is_lock_row(key: &[u8]) -> bool {
    key.starts_with(LOCK) || key.starts_with(OPS)
}
