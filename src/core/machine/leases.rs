//! The replicated state of leases. [`host`](crate::core::host) keeps their timers and proposes their expiry.
//!
//! | table | key | row |
//! |---|---|---|
//! | `Leases` | lease | time to live, the index of the last renewal, the lease clock at that renewal, and its counted keys |
//! | `Leased` | lease, key | whether the key is counted |
//!
//! The *lease clock* counts ticks, which the leader logs at least [`TICK`] apart while any lease exists. It gives a
//! lower bound on the age of every lease, which survives restarts.
//!
//! From level 3 on, a lease counts the keys that are put with it, so that its expiry has a bounded cost.
//!
//! A *level* is the cluster's feature level, which says which commands its members may log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::cost::key_units;
use super::meta::{Level, Meta};
use super::tables::{Row, RowChange, Table, Tables};
use crate::core::kv::{EngineError, Key, LeaseId, after_prefix};
use crate::core::raft::Index;

/// The least time between two ticks of the lease clock.
pub const TICK: Duration = Duration::from_secs(5);

/// The longest time to live, as in etcd.
pub const TTL_SECONDS_MAX: u64 = 9_000_000_000;

pub(super) const ID_BYTES: usize = 8;

/// The word of a `Leases` row that holds the number of counted keys.
const COUNT: usize = 3;

/// The word of a `Leased` row that is 1 if the key is counted. Keys that were put before level 3 are not.
const IS_COUNTED: usize = 0;

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Lease {
    /// The lease's id.
    pub id: LeaseId,
    /// The time to live that was granted, in seconds.
    pub ttl_seconds: u64,
    /// The entry that granted or last renewed the lease.
    pub renewed: Index,
    /// The lease clock at that entry.
    pub tick: u64,
}

impl Lease {
    /// Looks up a lease.
    pub fn get(view: &impl Tables, id: LeaseId) -> Result<Option<Lease>, EngineError> {
        Ok(view.row(Table::Leases, &id.0.to_be_bytes())?.map(|row| Lease::of_row(id, &row)))
    }

    /// All leases.
    pub fn all(view: &impl Tables) -> impl Iterator<Item = Result<Lease, EngineError>> {
        view.rows(Table::Leases, "".into()).map(|found| {
            let (key, row) = found?;
            let id = key.first_chunk().expect("a lease row starts with its id");
            Ok(Lease::of_row(LeaseId(i64::from_be_bytes(*id)), &row))
        })
    }

    /// The keys that are attached to a lease, in ascending order.
    pub fn keys(view: &impl Tables, id: LeaseId) -> impl Iterator<Item = Result<Key, EngineError>> {
        Lease::keys_from(view, id, &[])
    }

    /// The same from the key `from` on.
    pub(super) fn keys_from(
        view: &impl Tables,
        id: LeaseId,
        from: &[u8],
    ) -> impl Iterator<Item = Result<Key, EngineError>> {
        let prefix = id.0.to_be_bytes();
        view.rows_before(Table::Leased, [&prefix, from].concat().as_slice().into(), after_prefix(&prefix))
            .map(|found| found.map(|(key, _)| key[ID_BYTES..].into()))
    }

    /// Whether any key is attached to a lease.
    pub(crate) fn has_keys(view: &impl Tables, id: LeaseId) -> Result<bool, EngineError> {
        Ok(Lease::keys(view, id).next().transpose()?.is_some())
    }

    /// The number of keys that count towards the limit of a lease, if it exists.
    pub(super) fn counted_keys(view: &impl Tables, id: LeaseId) -> Result<Option<u64>, EngineError> {
        Ok(view.row(Table::Leases, &id.0.to_be_bytes())?.map(|row| row.words[COUNT]))
    }

    /// The most time that can remain when the lease clock shows `ticks`. The first tick after the renewal may have
    /// followed it at once, so it does not count.
    #[must_use]
    pub fn remaining_at_most(&self, ticks: u64) -> Duration {
        let age_seconds = ticks.saturating_sub(self.tick).saturating_sub(1).saturating_mul(TICK.as_secs());
        Duration::from_secs(self.ttl_seconds.saturating_sub(age_seconds))
    }

    fn of_row(id: LeaseId, &Row { words: [ttl_seconds, renewed, tick, _], .. }: &Row) -> Lease {
        Lease { id, ttl_seconds, renewed: Index(renewed), tick }
    }
}

/// A change of a lease, for the timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum LeaseChange {
    /// The lease was granted or renewed.
    Renewed(Lease),
    /// The lease was revoked or has expired.
    Ended(LeaseId),
}

impl LeaseChange {
    /// The lease's row with a count of 0. [`count_keys`] fills that in.
    pub(super) fn to_change(self) -> RowChange {
        let (id, row) = match self {
            LeaseChange::Renewed(Lease { id, ttl_seconds, renewed, tick }) => {
                (id, Some(Row { words: [ttl_seconds, renewed.0, tick, 0], ..Row::default() }))
            }
            LeaseChange::Ended(id) => (id, None),
        };
        RowChange::new(Table::Leases, id.0.to_be_bytes()[..].into(), row)
    }
}

/// Attaches a key to a lease, or detaches it.
pub(super) fn attachment(id: LeaseId, key: &[u8], is_attached: bool) -> RowChange {
    let key = [&id.0.to_be_bytes(), key].concat().as_slice().into();
    RowChange::new(Table::Leased, key, is_attached.then(Row::default))
}

/// Completes the rows of an entry with the counts of the leases that it changes.
pub(super) fn count_keys(view: &impl Tables, rows: &mut Vec<RowChange>) -> Result<(), EngineError> {
    let has_leases = rows.iter().any(|change| matches!(change.table, Table::Leases | Table::Leased));
    // Below level 3, other members may run a release that does not count, and all must write the same rows.
    if !has_leases || Meta::of(view)?.level < Level::QUEUES {
        return Ok(());
    }

    // The last change of each row decides. A renewed lease keeps its stored count.
    let mut leases = BTreeMap::new();
    for change in rows.extract_if(.., |change| change.table == Table::Leases) {
        leases.insert(change.key, change.row);
    }
    for (id, row) in &mut leases {
        if let (Some(row), Some(stored)) = (row, view.row(Table::Leases, id)?) {
            row.words[COUNT] = stored.words[COUNT];
        }
    }

    // Each key that this entry attaches is counted. A lease that ends in this entry needs no count.
    let mut keys = BTreeMap::new();
    for RowChange { key, row, .. } in rows.iter_mut().filter(|change| change.table == Table::Leased) {
        if let Some(row) = row {
            row.words[IS_COUNTED] = 1;
        }
        let has_ended = leases.get(&key[..ID_BYTES]) == Some(&None);
        if !has_ended {
            keys.insert(&*key, row.is_some());
        }
    }

    for (key, is_counted) in keys {
        // The count stays if a counted key is put again, or if a key that was never counted is detached.
        let was_counted = view.row(Table::Leased, key)?.is_some_and(|row| row.words[IS_COUNTED] == 1);
        if was_counted == is_counted {
            continue;
        }
        let id = &key[..ID_BYTES];
        let units = key_units(&key[ID_BYTES..]);
        if !leases.contains_key(id) {
            leases.insert(id.into(), view.row(Table::Leases, id)?.map(Into::into));
        }
        if let Some(Some(lease)) = leases.get_mut(id) {
            let count = &mut lease.words[COUNT];
            *count = if is_counted { count.saturating_add(units) } else { count.saturating_sub(units) };
        }
    }
    rows.extend(leases.into_iter().map(|(key, row)| RowChange { table: Table::Leases, key, row }));
    Ok(())
}
