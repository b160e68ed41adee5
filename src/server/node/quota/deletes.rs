//! Decides when the delete of a range waits, in a store that is in memory.
//!
//! A deleted key takes more memory than a live one, until the leader has compacted it. So many large deletes at once could
//! exceed the memory limit, although each is within the limit on one entry.

use crate::core::machine::Usage;
use crate::core::requests::quota::Quota;

/// Whether such deletes go one at a time. A store that is less than half full can hold the history of all its keys.
pub(crate) fn take_turns(quota: Quota, usage: Usage) -> bool {
    usage.total_bytes() >= quota.limit_bytes() / 2
}

/// Whether the next one waits until the leader has compacted the history of the earlier ones.
pub(crate) fn await_compaction(quota: Quota, usage: Usage) -> bool {
    let is_over = usage.total_bytes() > quota.limit_bytes();
    let would_help = usage.history_bytes > quota.limit_bytes() / 16;
    quota.compacts_history && is_over && would_help
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delete_waits_only_for_a_compaction_that_comes_and_helps() {
        let quota = Quota { own_bytes: 160, smallest_bytes: u64::MAX, compacts_history: true };
        let usage = |live_bytes, history_bytes| Usage { live_bytes, history_bytes };
        assert!(!take_turns(quota, usage(70, 9)) && take_turns(quota, usage(70, 10)));
        let cases = [usage(100, 60), usage(100, 61), usage(200, 10)];
        assert_eq!(cases.map(|usage| await_compaction(quota, usage)), [false, true, false]);
        assert!(!await_compaction(Quota { compacts_history: false, ..quota }, usage(100, 61)));
    }
}
