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

/// An advertised quota of this size stands for none.
pub(crate) const UNLIMITED_BYTES: u64 = 1 << 60;

/// A fall by less than one in so many parts changes no quota. A machine's memory varies a little between boots.
const NOTICED_PARTS: u64 = 64;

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

/// The plan for the history of a member that has joined, until it [inherits](Sizing::inherit) one. It limits nothing.
const NOT_INHERITED: MemoryPlan = MemoryPlan::new(1 << 50);

/// The plan for the history at a start, given the metadata that the member has announced before.
pub(crate) fn history_plan_at_start(
    memory: &Memory,
    quota: QuotaRule,
    own_metadata: Option<&[u8]>,
    is_founder: bool,
) -> MemoryPlan {
    let plan = memory.plan();
    let Some(metadata) = own_metadata.filter(|bytes| is_announcement(bytes)) else {
        return if is_founder { plan } else { NOT_INHERITED };
    };
    let before_bytes = match advertised_capacity(metadata) {
        Some(Capacity { fit: Some(fit), .. }) => fit.history_memory_bytes,
        // The upgrade may come with a lower limit, which only the advertised figures show.
        Some(capacity) => implied_limit_bytes(capacity, quota).max(memory.earlier_limit_bytes),
        None => memory.earlier_limit_bytes,
    };
    MemoryPlan::new(before_bytes.max(plan.limit_bytes()))
}

/// The least memory limit under which release 0.1.3 has advertised this capacity.
fn implied_limit_bytes(capacity: Capacity, quota: QuotaRule) -> u64 {
    let limits_per_quota = match quota {
        QuotaRule::Fixed(_) => 0,
        QuotaRule::InMemory(None) => 3,
        QuotaRule::InMemory(Some(_)) => 2,
    };
    // A member that was on disk, or has shards, has advertised no quota that memory could hold.
    let quota_bytes = if capacity.quota_bytes < UNLIMITED_BYTES { capacity.quota_bytes } else { 0 };
    MemoryPlan::limit_bytes_with(capacity.entry).max(limits_per_quota * quota_bytes)
}

impl Sizing {
    /// Takes the member's current plan.
    pub(crate) fn follow(&mut self, plan: MemoryPlan) {
        self.plan = plan;
        if plan.limit_bytes() > self.history_plan.limit_bytes() {
            self.history_plan = plan;
        }
    }

    pub(crate) fn must_inherit(&self) -> bool {
        self.history_plan == NOT_INHERITED
    }

    /// Takes the limits on history that the other members advertise. The member may replace one whose limit has fallen.
    pub(crate) fn inherit(&mut self, others: impl Iterator<Item = Capacity>) {
        let limit_bytes = |capacity: Capacity| match capacity.fit {
            Some(fit) => fit.history_memory_bytes,
            None => implied_limit_bytes(capacity, self.quota),
        };
        let known = others.map(limit_bytes).filter(|bytes| *bytes != NOT_INHERITED.limit_bytes());
        self.history_plan = MemoryPlan::new(known.min().unwrap_or(0).max(self.plan.limit_bytes()));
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
        let before_bytes = self.history_plan.limit_bytes();
        let has_fallen = self.plan.limit_bytes() < before_bytes - before_bytes / NOTICED_PARTS;
        self.quota_of(if has_fallen { self.plan } else { self.history_plan })
    }

    /// Whether puts are refused before the history is compacted for them.
    pub(crate) fn holds_history(&self) -> bool {
        self.quota_bytes() < self.quota_of(self.history_plan)
    }

    pub(crate) fn bounds(&self) -> MemoryBounds {
        let plan = self.plan.shared_among(self.replicas);
        let fit =
            Fit { quota_bytes: self.quota_bytes(), history_memory_bytes: self.history_plan.limit_bytes() };
        let capacity = Capacity {
            // The quotas of data groups change as replicas come and go, which must not cost history.
            quota_bytes: if self.is_sharded { u64::MAX } else { self.quota_of(self.history_plan) },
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
        Usage { live_bytes: live * MIB, history_bytes: history * MIB }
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
    fn a_new_member_inherits_the_limits_on_history() {
        let other = fallen(Some(Keep::Revisions(9)));
        let mut new = Sizing { history_plan: NOT_INHERITED, ..other };
        let also_new = new.bounds().capacity;
        assert!(new.must_inherit());
        new.inherit([other.bounds().capacity, also_new].into_iter().flatten());
        assert_eq!((new.bounds(), new.must_inherit()), (other.bounds(), false));
        new.inherit(also_new.into_iter());
        assert_eq!(new.history_plan, new.plan);
    }

    #[test]
    fn a_slight_fall_changes_nothing() {
        let mut sizing = fallen(Some(Keep::Revisions(9)));
        sizing.follow(MemoryPlan::new(1199 * MIB));
        assert_eq!((sizing.quota_bytes(), sizing.holds_history()), (400 * MIB, false));
    }

    #[test]
    fn the_capacity_of_release_0_1_3_tells_its_limit() {
        let implied = |limit: u64, quota: QuotaRule| {
            let plan = MemoryPlan::new(limit * MIB);
            let capacity = Capacity { quota_bytes: quota.bytes(plan), entry: plan.entry_limits(), fit: None };
            implied_limit_bytes(capacity, quota) / MIB
        };
        assert_eq!(implied(60_000, QuotaRule::InMemory(None)), 60_000);
        assert_eq!(implied(60_000, QuotaRule::InMemory(Some(u64::MAX))), 60_000);
        assert_eq!(implied(3000, QuotaRule::Fixed(u64::MAX)), 3000);
        assert_eq!(implied(150, QuotaRule::InMemory(None)), 150);
    }

    #[test]
    fn a_rise_applies_at_once() {
        let mut sizing = fallen(None);
        sizing.follow(MemoryPlan::new(2400 * MIB));
        assert_eq!(sizing.bounds().retention.bytes, Some((200 * MIB, 800 * MIB)));
    }
}
