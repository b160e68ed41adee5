//! Decides which deletes go one at a time, and when they wait for a compaction.
//!
//! Each delete is within the limit on one entry, but many at once do harm in two ways:
//!
//! 1. A renewal waits for all entries before it, and a large delete takes long.
//! 2. In memory, a deleted key takes more than a live one, until the leader has compacted it.

use crate::core::machine::Usage;
use crate::core::requests::quota::Quota;

/// A delete of up to so many keys takes little time.
const SMALL_KEYS: u64 = 1024;

/// Thousands of deletes of this size would have to arrive at once to matter for the memory.
const TINY_KEYS: u64 = 64;

/// A long key counts once for each so many bytes, as for the limit on one entry.
const KEY_BYTES: usize = 256;

/// How many keys this one counts as.
pub(crate) fn weight(key: &[u8]) -> u64 {
    key.len().div_ceil(KEY_BYTES) as u64
}

/// The most keys that a delete may have without a turn.
pub(crate) fn small_keys(quota: Quota, usage: Usage, is_in_memory: bool) -> u64 {
    // A store that is less than half full can hold the history of all its keys.
    let is_half_full = usage.total_bytes() >= quota.limit_bytes() / 2;
    if is_in_memory && is_half_full { TINY_KEYS } else { SMALL_KEYS }
}

/// Whether a delete in memory waits until the leader has compacted the history of the earlier ones.
pub(crate) fn await_compaction(quota: Quota, usage: Usage) -> bool {
    let is_over = usage.total_bytes() > quota.limit_bytes();
    let would_help = usage.history_bytes > quota.limit_bytes() / 16;
    quota.compacts_history && is_over && would_help
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_keys_need_a_turn_once_a_store_in_memory_is_half_full() {
        let quota = Quota { own_bytes: 160, smallest_bytes: u64::MAX, compacts_history: true };
        let small = |history_bytes, is_in_memory| {
            small_keys(quota, Usage { live_bytes: 70, history_bytes }, is_in_memory)
        };
        assert_eq!([small(9, true), small(10, true), small(10, false)], [1024, 64, 1024]);
    }

    #[test]
    fn a_delete_waits_only_for_a_compaction_that_comes_and_helps() {
        let quota = Quota { own_bytes: 160, smallest_bytes: u64::MAX, compacts_history: true };
        let usage = |live_bytes, history_bytes| Usage { live_bytes, history_bytes };
        let cases = [usage(100, 60), usage(100, 61), usage(200, 10)];
        assert_eq!(cases.map(|usage| await_compaction(quota, usage)), [false, true, false]);
        assert!(!await_compaction(Quota { compacts_history: false, ..quota }, usage(100, 61)));
    }
}
