//! Stamps, frontiers, and the choice between two versions of a key.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::rules::Rules;
use crate::raft::Bytes;

/// How far the clock of a linked cluster may be ahead. A merge would drag this cluster's stamps along.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(5);

/// Identifies and orders the writes of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Stamp {
    /// The hybrid logical clock, in microseconds since 1970.
    pub time: u64,
    /// The writer: one prefix of one cluster, until that cluster is restored. It breaks ties.
    pub origin: u64,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.time, self.origin)
    }
}

/// A version vector. A cluster holds every write that its frontier covers, unless a later write has replaced it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontier {
    /// One stamp for each origin, in the order of the origins.
    pub(super) stamps: Vec<Stamp>,
}

impl Frontier {
    /// Whether the frontier has reached a stamp.
    #[must_use]
    pub fn covers(&self, stamp: Stamp) -> bool {
        self.time_of(stamp.origin) >= stamp.time
    }

    pub(super) fn time_of(&self, origin: u64) -> u64 {
        self.stamps.iter().find(|own| own.origin == origin).map_or(0, |own| own.time)
    }

    pub(super) fn covers_all(&self, other: &Frontier) -> bool {
        other.stamps.iter().all(|stamp| self.covers(*stamp))
    }

    pub(super) fn advance(&mut self, stamp: Stamp) {
        match self.stamps.binary_search_by_key(&stamp.origin, |own| own.origin) {
            Ok(at) => self.stamps[at] = self.stamps[at].max(stamp),
            Err(at) => self.stamps.insert(at, stamp),
        }
    }
}

/// The time between an origin's last stamp in one Raft term and its first stamp in a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gap {
    pub(super) after: u64,
    pub(super) before: Stamp,
}

impl Gap {
    /// Whether the frontier has a stamp from within the gap. The origin has then lost writes, as after a start from an
    /// old copy of its data. Its frontier would claim that those writes were deleted.
    pub(super) fn contradicts(self, frontier: &Frontier) -> bool {
        (self.after.saturating_add(1)..self.before.time).contains(&frontier.time_of(self.before.origin))
    }
}

/// The state of a key after one write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Version {
    /// The stamp of the write.
    pub stamp: Stamp,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
}

/// What one cluster has for a key, and its frontier.
pub(super) type Side<'a> = (Option<&'a Version>, &'a Frontier);

/// The version that a cluster keeps when it learns what another has.
pub(super) fn join<R: Rules>(local: Side<'_>, remote: Side<'_>) -> Option<Version> {
    match (against::<R>(local, remote), against::<R>(remote, local)) {
        // The tombstone was collected here already.
        (None, _) if remote.0.is_some_and(|it| it.value.is_none() && local.1.covers(it.stamp)) => None,
        (Some(own), Some(other)) => Some(if R::outranks(&other, &own) { other } else { own }),
        (own, other) => own.or(other),
    }
}

/// A side's version. If the other side has seen that write and no longer has it, some write has replaced it. It then
/// counts as a tombstone, because the real tombstone may have been collected.
fn against<R: Rules>((version, _): Side<'_>, (other, frontier): Side<'_>) -> Option<Version> {
    let Version { stamp, value } = version?;
    let is_replaced = frontier.covers(*stamp) && other.is_none_or(|other| other.stamp != *stamp);
    Some(Version {
        stamp: *stamp,
        value: value.clone().filter(|_| !(is_replaced && R::drops_replaced_values())),
    })
}
