//! Bounds the memory that one entry needs.
//!
//! An entry is applied atomically and in memory. From [level 3](Level::QUEUES) on, an engine on disk leaves large
//! values where they are, so an entry needs memory for the keys that it removes and for the values that it returns or
//! copies. A [`Budget`] limits both. It counts only keys and lengths, so every member refuses the same entries.
//!
//! A store with values in its rows loads each value that an entry replaces. A [`Removal`] measures those beforehand.

use alloc::vec::Vec;
use alloc::{slice, vec};

use super::command::{Command, KeyUse, Refusal, Txn, for_each_op};
use super::index::{IndexRow, Indexed};
use super::leases::Lease;
use super::meta::Level;
use super::sizes::Sizes;
use super::tables::Tables;
use crate::kv::{self, EngineError, KeyRange, KeyValue, LeaseId, SimpleOp, TxnOp};

/// A key counts once for each started block of this size.
pub(crate) const KEY_UNIT_BYTES: usize = 256;

/// How often a key counts towards [`Sizes::removed_keys_max`].
pub(super) fn key_units(key: &[u8]) -> u64 {
    key.len().div_ceil(KEY_UNIT_BYTES) as u64
}

/// What an entry may still use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    keys: u64,
    bytes: u64,
}

impl Budget {
    /// For reads, and for the commands of shards and links, which have limits of their own.
    pub(super) const UNLIMITED: Budget = Budget { keys: u64::MAX, bytes: u64::MAX };

    /// The budget of an entry. Below level 3, the other members may run a release without limits.
    pub(super) fn of_entry(level: Level, view: &impl Tables) -> Budget {
        if level < Level::QUEUES {
            return Budget::UNLIMITED;
        }
        let Sizes { removed_keys_max, loaded_bytes_max, .. } = view.sizes();
        Budget { keys: removed_keys_max, bytes: loaded_bytes_max }
    }

    pub(super) fn is_limited(&self) -> bool {
        // No entry uses up half of an unlimited budget.
        self.keys < u64::MAX / 2
    }

    /// How many more keys the entry may remove.
    pub(super) fn keys_left(&self) -> u64 {
        self.keys
    }

    /// Counts a key that is removed. The budget is empty after an error.
    pub(super) fn remove(&mut self, key: &[u8]) -> Result<(), Refusal> {
        let left = self.keys.checked_sub(key_units(key));
        self.keys = left.unwrap_or(0);
        left.map(drop).ok_or(Refusal::TooManyKeys)
    }

    /// Counts a key that is returned or copied, with or without its value.
    pub(super) fn load(&mut self, key: &[u8], row: &IndexRow, has_value: bool) -> Result<(), Refusal> {
        // The overhead is fixed, because it must be the same on every platform.
        const OVERHEAD_BYTES: usize = 80;
        const _: () = assert!(size_of::<KeyValue>() <= OVERHEAD_BYTES);
        let bytes = OVERHEAD_BYTES + key.len() + if has_value { row.value_bytes() } else { 0 };
        self.bytes = self.bytes.checked_sub(bytes as u64).ok_or(Refusal::TooManyBytes)?;
        Ok(())
    }
}

/// The keys whose rows a command may move into the history.
pub(crate) enum Removal {
    Ranges(Vec<KeyRange>),
    Leases(Vec<LeaseId>),
}

impl Removal {
    /// Counts both branches. A put counts because it replaces a value.
    pub(crate) fn of_txn(txn: &Txn) -> Removal {
        let mut ranges = Vec::new();
        for_each_op(txn, &mut |op| match op.key_use() {
            KeyUse::Deletes(keys) => ranges.push(keys.clone()),
            KeyUse::Sets(key) => ranges.push(KeyRange::One(key.clone())),
            KeyUse::Reads(_) | KeyUse::Nested(_) => {}
        });
        Removal::Ranges(ranges)
    }

    /// Returns `None` for a command that replaces at most one value.
    pub(crate) fn of_command(command: &Command) -> Option<Removal> {
        let written = |op: &SimpleOp| match op {
            SimpleOp::Put(put) => Some(KeyRange::One(put.key.clone())),
            SimpleOp::Delete(delete) => Some(delete.keys.clone()),
            SimpleOp::Range(_) => None,
        };
        Some(match command {
            Command::Store(command) => match &command.op {
                kv::Op::Del(delete) => Removal::Ranges(vec![delete.keys.clone()]),
                kv::Op::Txn(txn) => Removal::Ranges(simple_ops(txn).filter_map(written).collect()),
                _ => return None,
            },
            Command::Txn(txn) => Removal::of_txn(txn),
            Command::Revoke(id) => Removal::Leases(vec![*id]),
            Command::Expire { leases, .. } => Removal::Leases(leases.iter().map(|(id, _)| *id).collect()),
            _ => return None,
        })
    }

    /// Whether the sizes of the rows exceed the limit. Reads no further than the limit.
    pub(crate) fn exceeds(
        &self,
        view: &impl Tables,
        size: impl Fn(&[u8], &IndexRow) -> u64,
        limit_bytes: u64,
    ) -> Result<bool, EngineError> {
        match self {
            Removal::Ranges(ranges) => {
                exceed(ranges.iter().flat_map(|keys| view.index_range(keys)), size, limit_bytes)
            }
            Removal::Leases(ids) => {
                let keys = ids.iter().flat_map(|id| Lease::keys(view, *id));
                let rows = keys.filter_map(|key| key.and_then(|key| view.index_get(&key)).transpose());
                exceed(rows, size, limit_bytes)
            }
        }
    }
}

/// Whether the sizes of these rows add up to more than the limit.
fn exceed(
    rows: impl Iterator<Item = Indexed>,
    size: impl Fn(&[u8], &IndexRow) -> u64,
    limit_bytes: u64,
) -> Result<bool, EngineError> {
    let mut bytes = 0;
    for found in rows {
        let (key, row) = found?;
        bytes += size(&key, &row);
        if bytes > limit_bytes {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The operations in all branches of a transaction of level 1.
fn simple_ops(txn: &kv::Txn) -> impl Iterator<Item = &SimpleOp> {
    txn.then.iter().chain(&txn.otherwise).flat_map(|op| match op {
        TxnOp::Simple(op) => slice::from_ref(op).iter().chain(&[]),
        TxnOp::Txn(nested) => nested.then.iter().chain(&nested.otherwise),
    })
}
