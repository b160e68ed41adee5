//! Stamps, frontiers, and the choice between two versions of a key.
//!
//! A *stamp* identifies and orders the writes of one key. Its *origin* names the writer. A *frontier* is a version
//! vector: the latest write of each writer that a cluster has seen.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;

use super::rules::Rules;
use crate::core::raft::Bytes;

/// How far the clock of a linked cluster may be ahead. A merge would drag this cluster's stamps along.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(5);

/// Identifies and orders the writes of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Stamp {
    /// The hybrid logical clock, in microseconds since 1970.
    pub time: u64,
    /// The writer: one prefix of one cluster, in one Raft term from feature level 4 on. It breaks ties.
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

    /// The time of the latest covered write of an origin, or 0 if it has none.
    pub(super) fn time_of(&self, origin: u64) -> u64 {
        self.stamps.binary_search_by_key(&origin, |own| own.origin).map_or(0, |at| self.stamps[at].time)
    }

    pub(super) fn covers_all(&self, other: &Frontier) -> bool {
        other.stamps.iter().all(|stamp| self.covers(*stamp))
    }

    /// Makes the frontier cover a stamp, and so all earlier ones of its origin. A frontier never goes back.
    pub(super) fn advance(&mut self, stamp: Stamp) {
        match self.stamps.binary_search_by_key(&stamp.origin, |own| own.origin) {
            Ok(at) => self.stamps[at] = self.stamps[at].max(stamp),
            Err(at) => self.stamps.insert(at, stamp),
        }
    }

    /// Makes the frontier cover all stamps of another cluster's, which may be long and out of order.
    pub(super) fn advance_to(&mut self, other: &Frontier) {
        // To insert them one by one could take quadratic time, while every member applies nothing else.
        self.stamps.extend(&other.stamps);
        self.stamps.sort_by_key(|stamp| (stamp.origin, Reverse(stamp.time)));
        self.stamps.dedup_by_key(|stamp| stamp.origin);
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

/// What one cluster knows about a key.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    /// Its value or tombstone, if it has either.
    pub(super) version: Option<&'a Version>,
    /// The writes that it has seen.
    pub(super) frontier: &'a Frontier,
}

/// The version that a cluster keeps when it learns what another has. `None` means neither a value nor a tombstone.
pub(super) fn join<R: Rules>(local: Side<'_>, remote: Side<'_>) -> Option<Version> {
    match (against::<R>(local, remote), against::<R>(remote, local)) {
        // The higher stamp wins, and at equal stamps the tombstone.
        // Every cluster chooses alike, in any order of merges.
        (Some(own), Some(other)) => Some(if R::outranks(&other, &own) { other } else { own }),
        (own, None) => own,
        (None, Some(other)) => {
            // This cluster has seen the tombstone and has collected it. Taking it back would undo the collection.
            let is_tombstone = remote.version.is_some_and(|version| version.value.is_none());
            let is_collected = is_tombstone && local.frontier.covers(other.stamp);
            if is_collected { None } else { Some(other) }
        }
    }
}

/// The version of `side`, given what `other` knows.
fn against<R: Rules>(side: Side<'_>, other: Side<'_>) -> Option<Version> {
    let Version { stamp, value } = side.version?;
    // If the other side has seen this write and no longer has it, some write has replaced it. The real tombstone may
    // have been collected, so the value counts as one. Otherwise a restored backup would revive deleted keys.
    let is_replaced =
        other.frontier.covers(*stamp) && other.version.is_none_or(|other| other.stamp != *stamp);
    if is_replaced && R::drops_replaced_values() {
        return Some(Version { stamp: *stamp, value: None });
    }
    Some(Version { stamp: *stamp, value: value.clone() })
}
