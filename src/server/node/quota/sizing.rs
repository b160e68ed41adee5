//! Derives the quota and the other limits of one replica from its member's memory limit, which can change.
//!
//! A limit that falls must not cost history, because the smallest quota binds all members, and a compaction cannot be
//! undone. So the limits on history follow a memory limit of their own. That rises with the real one at once, and falls
//! only when the lower limits would compact nothing. Until then history counts against the lower quota, like live keys.

use super::memory::Memory;
use super::plan::MemoryPlan;
use crate::core::host::metadata::{Capacity, Fit, advertised_capacity, is_announcement};
use crate::core::host::{HISTORY_SHARE, Keep, MemoryBounds, Retention};
use crate::core::machine::Usage;

/// How the quota of a member follows from its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaRule {
    Fixed(u64),
    /// The store is in memory. The settings may ask for a quota.
    InMemory(Option<u64>),
}

impl QuotaRule {
    pub(crate) fn bytes(self, plan: MemoryPlan) -> u64 {
        match self {
            QuotaRule::Fixed(bytes) => bytes,
            QuotaRule::InMemory(None) => plan.default_quota_bytes(),
            // A member that refuses puts still serves. One that runs out of memory is killed again at each start.
            QuotaRule::InMemory(Some(asked_bytes)) => asked_bytes.min(plan.quota_bytes_max()),
        }
    }
}

/// What the limits of a replica depend on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizing {
    pub(crate) quota: QuotaRule,
    pub(crate) compacts_by_size: bool,
    pub(crate) keep: Option<Keep>,
    /// The free space of the disk, if the store is on it.
    pub(crate) free_disk_bytes: Option<u64>,
    /// At level 1, the metadata stays as release 0.1.0 writes it.
    pub(crate) advertises: bool,
    pub(crate) is_sharded: bool,
    /// How many replicas share the member's memory.
    pub(crate) replicas: u64,
    /// Whether a move of slots needs the history. It is kept for that only while its size is limited.
    pub(crate) keeps_history: bool,
    pub(crate) plan: MemoryPlan,
    /// The plan from which the limits on history follow. It is never smaller than `plan`.
    pub(crate) history_plan: MemoryPlan,
}

/// The plan for the history at a start, given the metadata that the member has announced before.
pub(crate) fn history_plan_at_start(memory: &Memory, own_metadata: Option<&[u8]>) -> MemoryPlan {
    let plan = memory.plan();
    let Some(metadata) = own_metadata.filter(|bytes| is_announcement(bytes)) else { return plan };
    let fit = advertised_capacity(metadata).and_then(|capacity| capacity.fit);
    let before_bytes = fit.map_or(memory.earlier_limit_bytes, |fit| fit.history_memory_bytes);
    MemoryPlan::new(before_bytes.max(plan.limit_bytes()))
}

impl Sizing {
    /// Takes the member's current plan.
    pub(crate) fn follow(&mut self, plan: MemoryPlan) {
        self.plan = plan;
        if plan.limit_bytes() > self.history_plan.limit_bytes() {
            self.history_plan = plan;
        }
    }

    /// Whether the limits on history should fall to those of the current plan, in a store with this usage.
    pub(crate) fn may_lower_history(&self, usage: Usage) -> bool {
        if self.history_plan == self.plan {
            return false;
        }
        let Some((history_bytes_max, quota_bytes)) = self.retention(self.plan).bytes else { return true };
        // A retention promises the history of later writes too.
        if self.keep.is_some() {
            return false;
        }
        let left_bytes = quota_bytes.saturating_sub(usage.live_bytes);
        usage.history_bytes <= history_bytes_max.min(left_bytes / 2)
    }

    /// The size at which the replica refuses puts.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.quota_of(self.plan)
    }

    /// Whether puts are refused before the history is compacted for them.
    pub(crate) fn holds_history(&self) -> bool {
        self.quota_bytes() < self.quota_of(self.history_plan)
    }

    pub(crate) fn bounds(&self) -> MemoryBounds {
        let plan = self.plan.shared_among(self.replicas);
        // The quotas of data groups change as replicas come and go, and their leaders ask for them.
        let advertised = |quota_bytes| if self.is_sharded { u64::MAX } else { quota_bytes };
        let fit = Fit {
            quota_bytes: advertised(self.quota_bytes()),
            history_memory_bytes: self.history_plan.limit_bytes(),
        };
        let capacity = Capacity {
            quota_bytes: advertised(self.quota_of(self.history_plan)),
            entry: plan.entry_limits(),
            fit: Some(fit),
        };
        MemoryBounds {
            retention: self.retention(self.history_plan),
            capacity: self.advertises.then_some(capacity),
            thresholds: plan.thresholds(),
        }
    }

    fn quota_of(&self, plan: MemoryPlan) -> u64 {
        self.quota.bytes(plan) / self.replicas
    }

    fn retention(&self, plan: MemoryPlan) -> Retention {
        let quota_bytes = self.quota_of(plan);
        // A quota may exceed the memory, or be unlimited.
        let usual_bytes = quota_bytes.min(plan.default_quota_bytes()) / HISTORY_SHARE;
        let history_bytes = match (self.keep, self.free_disk_bytes) {
            (None, _) => usual_bytes,
            // A full disk refuses even a compaction, and a store needs space to be rewritten.
            (Some(_), Some(free_bytes)) => usual_bytes.max(free_bytes / HISTORY_SHARE / self.replicas),
            (Some(_), None) => quota_bytes.min(plan.quota_bytes_max()),
        };
        let keep = self.keep.filter(|_| !(self.keeps_history && self.compacts_by_size));
        Retention { bytes: self.compacts_by_size.then_some((history_bytes, quota_bytes)), keep }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A member in memory whose limit has fallen from 1,200 to 240 MiB.
    fn fallen(keep: Option<Keep>) -> Sizing {
        let before = MemoryPlan::new(1200 * MIB);
        let mut sizing = Sizing {
            quota: QuotaRule::InMemory(None),
            compacts_by_size: true,
            keep,
            free_disk_bytes: None,
            advertises: true,
            is_sharded: false,
            replicas: 1,
            keeps_history: false,
            plan: before,
            history_plan: before,
        };
        sizing.follow(MemoryPlan::new(240 * MIB));
        sizing
    }

    fn usage(live: u64, history: u64) -> Usage {
        let mut usage = Usage::default();
        usage.live_bytes = live * MIB;
        usage.history_bytes = history * MIB;
        usage
    }

    #[test]
    fn a_fall_lowers_the_quota_for_puts_and_no_limit_on_history() {
        let sizing = fallen(None);
        let bounds = sizing.bounds();
        let capacity = bounds.capacity.expect("it advertises");
        assert_eq!((capacity.put_bytes(), capacity.quota_bytes), (80 * MIB, 400 * MIB));
        assert_eq!(bounds.retention.bytes, Some((100 * MIB, 400 * MIB)));
        assert!(sizing.holds_history());
    }

    #[test]
    fn the_limits_on_history_fall_only_if_that_compacts_nothing() {
        let sizing = fallen(None);
        let cases = [usage(10, 20), usage(10, 21), usage(60, 10), usage(60, 11), usage(90, 1)];
        assert_eq!(cases.map(|usage| sizing.may_lower_history(usage)), [true, false, true, false, false]);
        assert!(!fallen(Some(Keep::Revisions(9))).may_lower_history(usage(0, 0)));
    }

    #[test]
    fn a_quota_that_the_operator_has_set_compacts_as_always() {
        let sizing =
            Sizing { quota: QuotaRule::InMemory(Some(50 * MIB)), ..fallen(Some(Keep::Revisions(9))) };
        assert!(!sizing.holds_history());
        assert_eq!(sizing.bounds().retention.bytes, Some((50 * MIB, 50 * MIB)));
    }

    #[test]
    fn a_rise_applies_at_once() {
        let mut sizing = fallen(None);
        sizing.follow(MemoryPlan::new(2400 * MIB));
        assert_eq!(sizing.bounds().retention.bytes, Some((200 * MIB, 800 * MIB)));
    }
}
