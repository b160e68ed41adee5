//! Measures how far one voter is behind its leader, and decides whether its lag has a bound.

use core::mem::take;
use core::time::Duration;

use super::count_bytes;
use crate::core::host::room::{Kind, PerKind};
use crate::core::host::{Delivery, Rules, Thresholds};
use crate::core::raft::log::Log;
use crate::core::raft::{Bytes, Index};

/// For how many election timeouts a voter may acknowledge nothing while its link is busy with entries.
const SLOW_LINK_ELECTIONS: u32 = 5;

/// A voter is too far behind beyond this multiple of the least bound, plus that multiple of its recent bytes.
const FAR_FLOORS: u64 = 16;
const FAR_FACTOR: u64 = 4;

/// On a slow link the floor for large writes is this fraction of the usual one, which would take seconds there.
const SLOW_FLOOR_DIVISOR: u64 = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Voter {
    /// Whether writes wait for it.
    pub(super) is_bound: bool,
    /// It lacks the entries in `(reached, last]`, which have these sizes.
    reached: Index,
    last: Index,
    lag_bytes: PerKind<u64>,
    /// What it has acknowledged recently. The count fades, so that it is about 1.5 election timeouts' worth.
    recent_bytes: PerKind<u64>,
    has_advanced: bool,
    is_link_slow: bool,
    /// For how long it has acknowledged none of the entries that it lacks, and the part of that in which its link was no
    /// excuse.
    waited: Duration,
    silent_for: Duration,
}

impl Voter {
    /// Counts the entries that the leader has appended and the voter has acknowledged since the previous measure.
    pub(super) fn measure<H: Rules>(&mut self, log: &Log<Bytes>, reached: Index, thresholds: &Thresholds) {
        let purged = log.purged().index;
        let last = log.last().index;
        let has_advanced = reached > self.reached;
        let reached = reached.max(purged).min(last);
        // The entries that were counted are gone, or a refusal has corrected a guess of the leader.
        if self.reached < purged || reached < self.reached || self.last == Index::ZERO {
            self.reached = reached;
            self.last = reached;
            self.lag_bytes = PerKind::default();
        }

        let appended = count_bytes::<H>(log.range(self.last, last), thresholds);
        let acknowledged = count_bytes::<H>(log.range(self.reached, reached), thresholds);
        for kind in Kind::ALL {
            self.lag_bytes[kind] = self.lag_bytes[kind] + appended[kind] - acknowledged[kind];
            self.recent_bytes[kind] += acknowledged[kind];
        }
        self.has_advanced |= has_advanced;
        self.reached = reached;
        self.last = last;
    }

    pub(super) fn lag_bytes(&self, kind: Kind) -> u64 {
        self.lag_bytes[kind]
    }

    /// A voter that is only far away acknowledges its whole lag at once. So its bound grows until it binds no more.
    pub(super) fn bound_bytes(&self, kind: Kind, floor_bytes: u64) -> u64 {
        // Small writes keep the whole floor, because they queue on the link behind a large one.
        let divisor = if self.is_link_slow && kind == Kind::Large { SLOW_FLOOR_DIVISOR } else { 1 };
        floor_bytes / divisor + self.recent_bytes[kind]
    }

    /// Whether the voter is within its bounds, apart from these bytes.
    pub(super) fn is_within(&self, floor_bytes: u64, apart: PerKind<u64>) -> bool {
        let is_within = |kind| self.lag_bytes[kind] <= self.bound_bytes(kind, floor_bytes) + apart[kind];
        Kind::ALL.into_iter().all(is_within)
    }

    /// Exempts the voter, or binds it again. The previous sample was `gap` ago.
    pub(super) fn sample(&mut self, gap: Duration, election: Duration, floor_bytes: u64, delivery: Delivery) {
        self.is_link_slow = delivery == Delivery::Slow;
        if take(&mut self.has_advanced) {
            // A disk whose every sync exceeds the timeout must not hold up the writes once in each.
            let was_timely = self.silent_for < election;
            self.is_bound |= was_timely && self.is_within(floor_bytes, PerKind::default());
            self.waited = Duration::ZERO;
            self.silent_for = Duration::ZERO;
        } else if self.reached < self.last {
            self.waited += gap;
            self.silent_for = if self.is_link_slow { Duration::ZERO } else { self.silent_for + gap };
        }

        let memory = election * 3 / 2;
        for kind in Kind::ALL {
            let kept = u128::from(self.recent_bytes[kind]) * memory.as_micros();
            self.recent_bytes[kind] = kept.checked_div((memory + gap).as_micros()).unwrap_or(0) as u64;
        }

        let is_too_far =
            |kind| self.lag_bytes[kind] > FAR_FLOORS * floor_bytes + FAR_FACTOR * self.recent_bytes[kind];
        let has_stopped = self.silent_for >= election || self.waited >= SLOW_LINK_ELECTIONS * election;
        if has_stopped || delivery == Delivery::Blocked || Kind::ALL.into_iter().any(is_too_far) {
            self.is_bound = false;
        }
    }
}
