//! Keeps the cluster within what its smallest member can hold.
//!
//! Every member applies every entry, whichever member accepted it. So each member advertises its [`Capacity`] in its
//! [metadata](super::metadata), and all go by the smallest: for the quota, for the history, and for the cost of an entry.
//!
//! The cost decides the result of an entry, so its limits must be the same on all members. The leader therefore logs
//! them as a setting.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use super::metadata::{Advertised, Capacity, Roster};
use super::{Host, Retention, Rules};
use crate::core::machine::{Command, Level, Setting};
use crate::core::replica;

/// The part of the quota that history may take before the leader compacts it, unless it has a limit on age.
pub(crate) const HISTORY_SHARE: u64 = 4;

impl Capacity {
    /// The least of each limit among the current members. Returns `None` if no member has advertised any.
    pub(super) fn smallest(roster: &Roster) -> Option<Capacity> {
        let members = roster.configuration.members();
        let advertised = members.filter_map(|id| Advertised::of(roster.members.get(id)?).capacity);
        advertised.reduce(|least, other| Capacity {
            quota_bytes: least.quota_bytes.min(other.quota_bytes),
            entry: least.entry.least(other.entry),
        })
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The capacity that the cluster goes by.
    pub(crate) fn capacity(&self) -> Option<Capacity> {
        if H::heeds_smallest_member() { self.smallest_capacity } else { self.config.capacity }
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
