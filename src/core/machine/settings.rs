//! The cluster's replicated settings, which `dkv config` or the leader changes. One row lists those that were ever set.
//!
//! ```text
//! setting   0 auto-replace:flag | 1 dead-after milliseconds:8 | 2 open-join:flag | 3 leader-region:option(text)
//!           | 4 read-lease milliseconds:4 | 5 limits of an entry keys:8 bytes:8, from level 4 on
//! ```
//!
//! If `read-lease` was ever longer than it is now, its longest value stays in the list, before the current one.

use alloc::vec::Vec;
use core::mem::discriminant;
use core::time::Duration;

use super::region::Region;
use super::sizes::Sizes;
use super::tables::{Row, RowChange, Table, Tables};
use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::core::kv::EngineError;

pub(super) const KEY: &[u8] = b"state/settings";

/// The longest read lease. A new leader that cannot read the settings yet relies on this bound.
pub(crate) const READ_LEASE_MAX: Duration = Duration::from_secs(5);

/// What one entry may cost. The leader lowers these limits to what the member with the least memory can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct EntryLimits {
    /// How many keys one entry may delete and one lease may hold.
    pub removed_keys: u64,
    /// How many bytes of stored keys and values one entry may return or copy.
    pub loaded_bytes: u64,
}

wire_fields! {
    EntryLimits<>, 16, { removed_keys, loaded_bytes };
}

impl EntryLimits {
    /// The limits of a cluster whose members all have enough memory.
    pub const HIGHEST: EntryLimits =
        EntryLimits::new(Sizes::PRODUCTION.removed_keys_max, Sizes::PRODUCTION.loaded_bytes_max);

    /// The limits with these values.
    #[must_use]
    pub const fn new(removed_keys: u64, loaded_bytes: u64) -> EntryLimits {
        EntryLimits { removed_keys, loaded_bytes }
    }

    /// The limits that hold for the next entry of a view.
    pub(crate) fn of(view: &impl Tables) -> Result<EntryLimits, EngineError> {
        let Sizes { removed_keys_max, loaded_bytes_max, .. } = view.sizes();
        Ok(Settings::of(view)?.entry_limits.least(EntryLimits::new(removed_keys_max, loaded_bytes_max)))
    }

    /// The lower one of each limit.
    pub(crate) fn least(self, other: EntryLimits) -> EntryLimits {
        EntryLimits::new(self.removed_keys.min(other.removed_keys), self.loaded_bytes.min(other.loaded_bytes))
    }
}

/// One setting with its value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Setting {
    /// See [`Settings::auto_replace`].
    AutoReplace(bool),
    /// See [`Settings::dead_after`].
    DeadAfterMillis(u64),
    /// See [`Settings::open_join`].
    OpenJoin(bool),
    /// See [`Settings::leader_region`].
    LeaderRegion(Option<Region>),
    /// See [`Settings::read_lease`].
    ReadLeaseMillis(u32),
    /// See [`Settings::entry_limits`]. It needs [level 4](super::Level::EPOCHS).
    EntryLimits(EntryLimits),
}

wire_variants! {
    Setting, 2, {
        0 => AutoReplace { 0: is_on };
        1 => DeadAfterMillis { 0: millis };
        2 => OpenJoin { 0: is_on };
        3 => LeaderRegion { 0: region };
        4 => ReadLeaseMillis { 0: millis };
        5 => EntryLimits { 0: limits };
    }
}

/// The values of all settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Settings {
    /// Whether the leader replaces dead voters by spares, and evicts dead learners.
    pub auto_replace: bool,
    /// For how long a member must be dead before that.
    pub dead_after: Duration,
    /// Whether a process without a peer certificate may add itself to the cluster.
    pub open_join: bool,
    /// The region in which the leader should be.
    pub leader_region: Option<Region>,
    /// The duration of the leader's read leases. Zero turns lease reads off.
    pub read_lease: Duration,
    /// The highest value that `read_lease` has had. No lease in the applied log is longer.
    pub longest_read_lease: Duration,
    /// What one entry may cost, from level 3 on.
    pub entry_limits: EntryLimits,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            auto_replace: false,
            dead_after: Duration::from_secs(300),
            open_join: false,
            leader_region: None,
            read_lease: Duration::ZERO,
            longest_read_lease: Duration::ZERO,
            entry_limits: EntryLimits::HIGHEST,
        }
    }
}

impl Settings {
    /// Reads the settings of a view.
    pub fn of(view: &impl Tables) -> Result<Settings, EngineError> {
        let mut settings = Settings::default();
        for setting in stored(view)? {
            match setting {
                Setting::AutoReplace(is_on) => settings.auto_replace = is_on,
                Setting::DeadAfterMillis(millis) => settings.dead_after = Duration::from_millis(millis),
                Setting::OpenJoin(is_on) => settings.open_join = is_on,
                Setting::LeaderRegion(region) => settings.leader_region = region,
                Setting::ReadLeaseMillis(millis) => {
                    settings.read_lease = Duration::from_millis(millis.into()).min(READ_LEASE_MAX);
                    settings.longest_read_lease = settings.longest_read_lease.max(settings.read_lease);
                }
                Setting::EntryLimits(limits) => settings.entry_limits = limits,
            }
        }
        Ok(settings)
    }
}

pub(super) fn decode(row: &Row) -> Result<Vec<Setting>, DecodeError> {
    from_bytes(&row.bytes)
}

/// The settings that were ever set, as the row lists them.
fn stored(view: &impl Tables) -> Result<Vec<Setting>, EngineError> {
    let row = view.row(Table::Meta, KEY)?;
    Ok(row.map_or(Vec::new(), |row| decode(&row).expect("the row was checked when it was loaded")))
}

impl Setting {
    /// The change that stores this value in `view`.
    pub(super) fn to_change(&self, view: &impl Tables) -> Result<RowChange, EngineError> {
        let mut settings = stored(view)?;
        // This removes all earlier values of the same setting.
        let highest = settings.extract_if(.., |other| discriminant(other) == discriminant(self)).max();
        // A read lease of the old duration may still be running, so a new leader must know the longest one.
        if matches!(self, Setting::ReadLeaseMillis(_))
            && let Some(highest) = highest
            && highest > *self
        {
            settings.push(highest);
        }
        settings.push(self.clone());
        let row = Row { bytes: to_bytes(&settings).into(), ..Row::default() };
        Ok(RowChange::new(Table::Meta, KEY.into(), Some(row)))
    }
}
