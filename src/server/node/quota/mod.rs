//! The quota: how large a member's keys and values may grow.
//!
//! All members hold the same keys. Without a limit, the operating system would kill one member in memory after another. So
//! a member refuses puts at its quota, as etcd does. Deletes and reads continue. A member on disk has no quota by default.
//!
//! Every member applies every entry, so each refuses its clients' puts at the smallest quota of all members. Only the
//! member whose own quota is reached has the alarm. The log and the requests in flight have limits of their own, which
//! the memory plan sets.

mod memory;
mod plan;

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use self::plan::MemoryPlan;
use crate::core::machine::Tables;
use crate::core::requests::quota;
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
pub(crate) struct Quota {
    /// In a sharded cluster this follows the number of the member's replicas.
    pub(crate) limit_bytes: AtomicU64,
    /// The smallest quota that a member advertises.
    pub(crate) smallest_bytes: AtomicU64,
    /// Whether the leader compacts the history by size.
    pub(crate) compacts_history: bool,
}

impl Quota {
    /// The bytes of a view that count against the limit.
    pub(crate) fn used_bytes(&self, view: &SharedEngine) -> u64 {
        self.current().used_bytes(view.usage())
    }

    pub(crate) fn current(&self) -> quota::Quota {
        quota::Quota {
            own_bytes: self.limit_bytes.load(Ordering::Relaxed),
            smallest_bytes: self.smallest_bytes.load(Ordering::Relaxed),
            compacts_history: self.compacts_history,
        }
    }

    pub(crate) fn usage(&self, view: &SharedEngine) -> QuotaUsage {
        QuotaUsage::of(self.used_bytes(view), self.limit_bytes.load(Ordering::Relaxed))
    }
}

/// The default quota in bytes: a third of the memory that this process may use.
#[must_use]
pub fn default_bytes() -> u64 {
    MemoryPlan::of_process().default_quota_bytes()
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
