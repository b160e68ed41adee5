//! Bounds the memory that one entry needs.
//!
//! An entry is applied atomically and in memory. From [level 3](Level::QUEUES) on, an engine on disk leaves large
//! values where they are, so an entry needs memory for the keys that it removes and for the values that it returns or
//! copies. A [`Budget`] limits both. It counts only keys and lengths, so every member refuses the same entries.

use super::command::Refusal;
use super::index::IndexRow;
use super::meta::Level;
use super::settings::EntryLimits;
use super::tables::Tables;
use crate::core::kv::{EngineError, KeyValue};

/// A key counts once for each started block of this size.
pub(crate) const KEY_UNIT_BYTES: usize = 256;

/// How often a key counts towards [`EntryLimits::removed_keys`].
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
    pub(super) fn of_entry(level: Level, view: &impl Tables) -> Result<Budget, EngineError> {
        if level < Level::QUEUES {
            return Ok(Budget::UNLIMITED);
        }
        let limits = EntryLimits::of(view)?;
        Ok(Budget { keys: limits.removed_keys, bytes: limits.loaded_bytes })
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
