//! The quota: how large a member's keys and values may grow.
//!
//! All members hold the same keys. Without a limit, the operating system would kill one member in memory after another. So
//! a member refuses puts at its quota, as etcd does. Deletes and reads continue. A member on disk has no quota by default.
//!
//! Every member applies every entry, so each refuses its clients' puts at the smallest quota of all members. Only the
//! member whose own quota is reached has the alarm. The log and the requests in flight have limits of their own, which
//! the memory plan sets.
//!
//! | file | job |
//! |---|---|
//! | this one | the quota of a replica |
//! | `cgroup` | reads the limits and the usage that Linux reports |
//! | `memory` | the current limit of a member, and its latest measurement |
//! | `plan` | divides a limit into budgets |
//! | `sizing` | derives the limits of a replica from the plan |
//! | `deletes` | decides which deletes wait for a turn |
//! | `pressure` | decides how close the member is to its limit |

mod cgroup;
pub(crate) mod deletes;
mod memory;
mod plan;
mod pressure;
mod sizing;

use std::sync::atomic::Ordering;
use std::sync::{PoisonError, RwLock};

pub(crate) use self::memory::Memory;
#[cfg(feature = "std")]
pub(crate) use self::memory::claim_process;
pub(crate) use self::plan::MemoryPlan;
pub(crate) use self::pressure::{Assessment, Estimate, Pressure};
pub(crate) use self::sizing::{QuotaRule, Sizing, UNLIMITED_BYTES, history_plan_at_start};
use crate::core::host::metadata::Capacity;
use crate::core::kv::Revision;
use crate::core::machine::{Tables, Usage};
use crate::core::requests::quota::{self, Verdict};
use crate::server::node::storage::engine::{Monitor, SharedEngine};

/// A store has much padding if it takes more than this after a rewrite, in percent of its content.
const PADDED_PERCENT: u64 = 150;

/// How much of its quota a store uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaUsage {
    /// Below 90% of the quota.
    Low,
    /// At least 90% of the quota.
    High,
    /// The quota is reached, and puts are refused.
    Full,
}

/// The name in release 0.1.0.
#[doc(hidden)]
pub use self::QuotaUsage as Filling;

impl QuotaUsage {
    pub(crate) fn of(size_bytes: u64, quota_bytes: u64) -> QuotaUsage {
        if size_bytes >= quota_bytes {
            QuotaUsage::Full
        } else if size_bytes >= quota_bytes - quota_bytes / 10 {
            QuotaUsage::High
        } else {
            QuotaUsage::Low
        }
    }
}

/// The quota of one replica.
#[derive(Debug)]
pub(crate) struct Quota(RwLock<Quotas>);

#[derive(Clone, Copy, Debug)]
struct Quotas {
    own: Sizing,
    /// The least limits that the members advertise.
    smallest: Option<Capacity>,
    /// What follows from the two. Every put reads it.
    current: quota::Quota,
}

impl Quotas {
    fn new(own: Sizing, smallest: Option<Capacity>) -> Quotas {
        let own_bytes = own.quota_bytes();
        // The leader of a data group compacts only for its own quota, so `decide` treats the others apart.
        let binding = smallest.filter(|_| !own.is_sharded);
        // The quota of a smaller member is reached first, so that member decides whether history gives way.
        let is_smallest = binding.is_none_or(|smallest| own_bytes <= smallest.put_bytes());
        let compacts_history = own.compacts_by_size && !(is_smallest && own.holds_history());
        let alone = quota::Quota { own_bytes, smallest_bytes: u64::MAX, compacts_history };
        Quotas { own, smallest, current: alone.within(binding) }
    }
}

impl Quota {
    pub(crate) fn new(own: Sizing) -> Quota {
        Quota(RwLock::new(Quotas::new(own, None)))
    }

    pub(crate) fn sizing(&self) -> Sizing {
        self.0.read().unwrap_or_else(PoisonError::into_inner).own
    }

    /// Changes what the limits depend on, and returns the result.
    pub(crate) fn resize(&self, change: impl FnOnce(&mut Sizing)) -> Sizing {
        let mut quotas = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut own = quotas.own;
        change(&mut own);
        *quotas = Quotas::new(own, quotas.smallest);
        own
    }

    pub(crate) fn set_smallest(&self, smallest: Option<Capacity>) {
        let mut quotas = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *quotas = Quotas::new(quotas.own, smallest);
    }

    pub(crate) fn current(&self) -> quota::Quota {
        self.0.read().unwrap_or_else(PoisonError::into_inner).current
    }

    /// The verdict on a put. `compacted` gives the revision of the store's latest compaction.
    pub(crate) fn decide(
        &self,
        usage: Usage,
        revision: Revision,
        compacted: impl FnOnce() -> Option<Revision>,
    ) -> Verdict {
        let quotas = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let current = quotas.current;
        let of_replicas = quotas.smallest.filter(|_| quotas.own.is_sharded);
        drop(quotas);
        if of_replicas.is_some_and(|smallest| fills_replica(usage, smallest.put_bytes())) {
            return Verdict::Refuse;
        }
        current.decide(usage, revision, compacted)
    }

    /// Whether history counts against the quota only because a member's memory limit has fallen.
    pub(crate) fn holds_history(&self) -> bool {
        let quotas = self.0.read().unwrap_or_else(PoisonError::into_inner);
        quotas.own.compacts_by_size && !quotas.current.compacts_history
    }

    /// The bytes of a view that count against the limit.
    pub(crate) fn used_bytes(&self, view: &SharedEngine) -> u64 {
        self.current().used_bytes(view.usage())
    }

    pub(crate) fn usage(&self, view: &SharedEngine) -> QuotaUsage {
        QuotaUsage::of(self.used_bytes(view), self.current().own_bytes)
    }
}

/// Whether a data group is too large for a replica with this quota. Its history may exceed the quota by half, because a
/// leader with a larger share keeps more.
fn fills_replica(usage: Usage, quota_bytes: u64) -> bool {
    usage.live_bytes >= quota_bytes || usage.total_bytes() >= quota_bytes.saturating_add(quota_bytes / 2)
}

/// The default quota in bytes: a third of the memory that this process may use.
#[must_use]
pub fn default_bytes() -> u64 {
    Memory::default().plan().default_quota_bytes()
}

/// etcd's `dbSize` and `dbSizeInUse`. Their difference is about what a defragmentation would free: nothing in memory.
pub(crate) fn db_sizes(monitor: &Monitor, view: &SharedEngine) -> [u64; 2] {
    let content_bytes = view.size_bytes();
    if !view.is_on_disk() {
        return [content_bytes; 2];
    }
    let disk_bytes = monitor.disk_bytes.load(Ordering::Relaxed);
    [disk_bytes, in_use_bytes(content_bytes, disk_bytes, monitor.packed_percent.load(Ordering::Relaxed))]
}

/// The content of a store, with its padding if there is much of that even after a rewrite. redb rounds a large value up
/// to a power of two, which must not look like fragmentation.
fn in_use_bytes(content_bytes: u64, disk_bytes: u64, packed_percent: u64) -> u64 {
    let packed_bytes = (content_bytes.saturating_mul(packed_percent) / 100).min(disk_bytes);
    if packed_percent > PADDED_PERCENT { packed_bytes.max(content_bytes) } else { content_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_is_in_use_but_freed_space_is_not() {
        assert_eq!([0, 120, 210].map(|percent| in_use_bytes(100, 500, percent)), [100, 100, 210]);
        assert_eq!(in_use_bytes(100, 180, 210), 180);
    }

    #[test]
    fn a_store_is_nearly_full_at_nine_tenths() {
        let usages = [0, 89, 90, 99, 100, 101].map(|size| QuotaUsage::of(size, 100));
        let low = QuotaUsage::Low;
        let high = QuotaUsage::High;
        let full = QuotaUsage::Full;
        assert_eq!(usages, [low, low, high, high, full, full]);
    }
}
