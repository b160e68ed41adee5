//! Keeps the quota of a new member from binding the others until that member holds the store.
//!
//! The [smallest quota](super::capacity) refuses the puts of all members, and makes the leader compact the history. So a
//! new member first advertises no quota, and names its own as *pending*. Once it has applied that announcement, it knows
//! the size of the store. It has *joined* when its quota holds that size. It then advertises its quota, for good.
//!
//! Until then it stays a learner, and is no spare that the leader would use. The member decides this itself, so the rule
//! also holds under a leader of an earlier release.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use super::metadata::{Capacity, Fit};
use super::{Host, Rules};
use crate::core::machine::{Level, Usage};
use crate::core::raft::NodeId;
use crate::core::replica;

/// Quotas that differ by less than one in so many parts count as equal. Equal machines differ a little in their memory.
const EQUAL_PARTS: u64 = 64;

/// What a store asks of the quota of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    /// The least quota that refuses no put and compacts no promised history.
    pub(crate) needed_bytes: u64,
    /// The quota that binds the cluster without the new member.
    pub(crate) binding_bytes: u64,
}

impl Demand {
    /// A data group's history is never compacted for the quota of another replica, so only its live keys count.
    pub(crate) fn of(usage: Usage, binding_bytes: u64, is_sharded: bool) -> Demand {
        // The leader compacts when the history takes nine tenths of what the live keys leave.
        let history_bytes =
            if is_sharded { 0 } else { usage.history_bytes + usage.history_bytes.div_ceil(9) };
        Demand { needed_bytes: usage.live_bytes + history_bytes + 1, binding_bytes }
    }

    /// A member that is as large as the others changes nothing, so it may join even a full cluster.
    pub(crate) fn is_met_by(self, quota_bytes: u64) -> bool {
        quota_bytes >= self.needed_bytes.min(self.binding_bytes - self.binding_bytes / EQUAL_PARTS)
    }
}

impl Capacity {
    /// What a member advertises until it has joined. It applies every entry already, so its limits on those bind.
    pub(super) fn without_quota(self) -> Capacity {
        let history_memory_bytes = self.fit.map_or(0, |fit| fit.history_memory_bytes);
        let fit = Fit { quota_bytes: u64::MAX, history_memory_bytes };
        Capacity { quota_bytes: u64::MAX, entry: self.entry, fit: Some(fit) }
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether this member, which has this quota, has yet to join.
    pub(super) fn is_joining(&self, quota_bytes: u64) -> bool {
        let own = self.node().id();
        if !H::withholds_quota_while_joining() {
            return false;
        }
        if self.roster.pending_quota_bytes(own).is_some() {
            return !self.holds_store(quota_bytes);
        }
        // An added member has metadata before it votes. An initial member votes from the first entry on.
        let was_added = self.roster.note(own).is_some_and(|note| note.name.is_empty());
        let is_initial = self.roster.configuration.is_voter(own) && !was_added;
        self.roster.is_newcomer(own) && !is_initial
    }

    /// The store may have shrunk to a size that this member can hold.
    pub(super) fn review_join(&mut self) {
        if self.levels.is_quota_pending {
            self.check_own_metadata();
        }
    }

    /// Whether a member has not joined, and cannot hold the store at its present size.
    pub(super) fn is_too_small(&self, member: NodeId) -> bool {
        self.roster.pending_quota_bytes(member).is_some_and(|quota_bytes| !self.holds_store(quota_bytes))
    }

    fn holds_store(&self, quota_bytes: u64) -> bool {
        // A store at level 1 has no history, and reports only its size.
        let usage = match self.levels.current {
            Level::FIRST => Usage { live_bytes: self.compaction.store_bytes(), history_bytes: 0 },
            _ => self.history.usage(),
        };
        let binding_bytes = self.smallest_capacity.map_or(u64::MAX, Capacity::put_bytes);
        Demand::of(usage, binding_bytes, self.config.is_sharded).is_met_by(quota_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_must_hold_the_history_or_be_as_large_as_the_others() {
        let usage = Usage { live_bytes: 6400, history_bytes: 900 };
        let meets = |binding_bytes, is_sharded, quotas: [u64; 2]| {
            quotas.map(|quota_bytes| Demand::of(usage, binding_bytes, is_sharded).is_met_by(quota_bytes))
        };
        assert_eq!(meets(u64::MAX, false, [7400, 7401]), [false, true]);
        assert_eq!(meets(u64::MAX, true, [6400, 6401]), [false, true]);
        assert_eq!(meets(6400, false, [6299, 6300]), [false, true]);
    }
}
