//! Keeps the cluster within what its smallest member can hold.
//!
//! Every member applies every entry, whichever member accepted it. So each member advertises its [`Capacity`] in its
//! [metadata](super::metadata), and all go by the smallest: for the quota, for the history, and for the cost of an entry.
//! The quota of a new member counts only once it has [joined](super::joining).
//!
//! The cost decides the result of an entry, so its limits must be the same on all members. The leader therefore logs
//! them as a setting.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::sync::Arc;

use super::metadata::{Capacity, Fit, Roster, advertised_capacity};
use super::{Host, Retention, Rules, Thresholds};
use crate::core::machine::{Command, Level, Setting};
use crate::core::replica;

/// The part of the quota that history may take before the leader compacts it, unless it has a limit on age.
pub(crate) const HISTORY_SHARE: u64 = 4;

/// The settings of a host that follow from its member's memory limit, which can change while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBounds {
    pub(crate) retention: Retention,
    pub(crate) capacity: Option<Capacity>,
    pub(crate) thresholds: Thresholds,
}

impl Capacity {
    /// The size at which puts are refused.
    pub(crate) fn put_bytes(self) -> u64 {
        self.fit.map_or(self.quota_bytes, |fit| fit.quota_bytes)
    }

    /// Whether puts are refused before the leader compacts the history for them.
    pub(crate) fn holds_history(self) -> bool {
        self.put_bytes() < self.quota_bytes
    }

    /// The least of each limit among the current members. Returns `None` if no member has advertised any.
    pub(super) fn smallest(roster: &Roster) -> Option<Capacity> {
        let members = roster.configuration.members();
        let advertised = members.filter_map(|id| advertised_capacity(roster.members.get(id)?));
        advertised.reduce(|least, other| Capacity {
            quota_bytes: least.quota_bytes.min(other.quota_bytes),
            entry: least.entry.least(other.entry),
            // A member's memory limit concerns no other member.
            fit: Some(Fit { quota_bytes: least.put_bytes().min(other.put_bytes()), history_memory_bytes: 0 }),
        })
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The capacity that the cluster goes by.
    pub(crate) fn capacity(&self) -> Option<Capacity> {
        if H::heeds_smallest_member() { self.smallest_capacity } else { self.config.capacity }
    }

    /// Takes new settings, and advertises them.
    pub(super) fn take_bounds(&mut self, bounds: MemoryBounds) {
        let config = Arc::make_mut(&mut self.config);
        config.retention = bounds.retention;
        config.capacity = bounds.capacity;
        config.thresholds = bounds.thresholds;
        self.check_own_metadata();
    }

    /// This member's limits on history, lowered to fit the smallest quota.
    pub(super) fn retention(&self) -> Retention {
        let own = self.config.retention;
        let Some(Capacity { quota_bytes: least_bytes, .. }) = self.capacity() else { return own };
        let share_bytes = if own.keep.is_some() { least_bytes } else { least_bytes / HISTORY_SHARE };
        let lower = |(history_bytes, quota_bytes): (u64, u64)| {
            (history_bytes.min(share_bytes), quota_bytes.min(least_bytes))
        };
        Retention { bytes: own.bytes.map(lower), ..own }
    }

    /// The entry that sets the limits on entries to those of the smallest member, if they differ.
    pub(super) fn due_entry_limits(&self) -> Option<Command> {
        let wanted = self.capacity()?.entry;
        // An older release could not read the setting.
        let is_due = self.levels.current >= Level::EPOCHS && wanted != self.steward.settings.entry_limits;
        is_due.then_some(Command::Configure(Setting::EntryLimits(wanted)))
    }
}
