//! Flow control for the writes of a member's clients.
//!
//! The log is one queue, so a renewal waits for every write that is in flight before it. A member therefore keeps only
//! as many bytes in flight as the cluster has recently committed in a fraction of an election timeout. That limit is
//! its *window*. Further writes wait at the member, where they have no effect if they time out or are cancelled.
//!
//! Small and large writes have a window each, so that neither waits for the other's queue. Urgent writes have no limit.
//! At a leader, a write also waits while a voter [lags](super::lag) too far.
//!
//! A queue that lasts is cut to what it has drained in half a request timeout. The newest writes are refused, because
//! they would time out anyway.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::backlog::ENTRY_OVERHEAD_BYTES;
use super::lanes::is_urgent;
use super::requests::{Caller, Key};
use super::room::{Kind, PerKind, Room};
use super::{Host, Rules, Thresholds};
use crate::core::replica;

/// A window grows to at most this multiple of the bytes that it has carried in time.
const GROWTH_MAX: u64 = 4;

/// A larger window gains no throughput.
const WINDOW_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Class {
    Urgent,
    Small,
    Large,
}

impl Class {
    /// The kind of lag that holds up a write of this class.
    pub(super) fn kind(self) -> Option<Kind> {
        match self {
            Class::Urgent => None,
            Class::Small => Some(Kind::Small),
            Class::Large => Some(Kind::Large),
        }
    }
}

impl From<Kind> for Class {
    fn from(kind: Kind) -> Class {
        match kind {
            Kind::Small => Class::Small,
            Kind::Large => Class::Large,
        }
    }
}

/// What a write takes of its window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Claim {
    pub(super) class: Class,
    pub(super) size_bytes: u64,
    /// When the write went into flight, and the bytes of its window in flight then.
    flight: Option<(Duration, u64)>,
}

impl Claim {
    pub(super) fn new<H: Rules>(caller: Caller, command: &[u8], thresholds: &Thresholds) -> Claim {
        let class = if !matches!(caller, Caller::Client(_)) || is_urgent::<H>(command) {
            Class::Urgent
        } else {
            Kind::of::<H>(command, thresholds).into()
        };
        Claim { class, size_bytes: ENTRY_OVERHEAD_BYTES + command.len() as u64, flight: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Window {
    /// The limit, if it is above the least one.
    grown_bytes: u64,
    in_flight_bytes: u64,
    /// For how long a grown window has been unused.
    idle_for: Duration,
    /// The writes that have no outcome, wherever they are.
    held_count: usize,
    held_bytes: u64,
    /// The writes that wait for room, each with its size.
    waiting: BTreeMap<Key, u64>,
    waiting_bytes: u64,
    queue: Queue,
}

/// The measure of a queue that has not been empty since an earlier sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Queue {
    /// The length of the current period, and the bytes that were committed in it.
    period: Duration,
    drained_bytes: u64,
    /// How many bytes may wait, once a period has ended.
    limit_bytes: Option<u64>,
}

impl Window {
    fn has_room(&self, thresholds: &Thresholds) -> bool {
        // The last write may exceed the limit, so that even the largest one passes.
        self.in_flight_bytes < self.grown_bytes.max(thresholds.window_bytes_min)
    }

    /// Resizes the window after `carried_bytes` have taken the time `took`.
    fn resize(&mut self, carried_bytes: u64, took: Duration, pace: &Pace) {
        let in_time_bytes = scale(carried_bytes, pace.target, took).min(GROWTH_MAX * carried_bytes);
        // A quick write with little before it says nothing against a large window.
        let limit_bytes =
            if took > pace.target { in_time_bytes } else { in_time_bytes.max(self.grown_bytes) };
        let limit_bytes = limit_bytes.min(pace.window_bytes_max);
        self.grown_bytes = if limit_bytes > pace.window_bytes_min { limit_bytes } else { 0 };
    }

    fn remove_waiting(&mut self, key: Key) {
        self.waiting_bytes -= self.waiting.remove(&key).unwrap_or(0);
    }
}

/// `bytes * numerator / denominator`, or the largest number if that overflows.
fn scale(bytes: u64, numerator: Duration, denominator: Duration) -> u64 {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    bytes.saturating_mul(micros(numerator)).checked_div(micros(denominator)).unwrap_or(u64::MAX)
}

/// The bounds within which the windows adapt.
pub(super) struct Pace {
    /// How long a write should take once it is in flight.
    target: Duration,
    window_bytes_min: u64,
    window_bytes_max: u64,
}

/// The windows, in the order of [`Class`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Windows([Window; 3]);

impl Windows {
    fn of(&mut self, claim: &Claim) -> &mut Window {
        &mut self.0[claim.class as usize]
    }

    /// The writes that wait for room.
    pub(super) fn waiting(&self) -> impl Iterator<Item = Key> {
        self.0.iter().flat_map(|window| window.waiting.keys().copied())
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.0.iter().any(|window| window.waiting_bytes > 0)
    }

    /// Whether no window counts a write.
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().all(|window| {
            let bytes = [window.in_flight_bytes, window.held_bytes, window.waiting_bytes];
            window.held_count == 0 && bytes == [0; 3] && window.waiting.is_empty()
        })
    }

    /// Whether a new write of this class must be refused.
    pub(super) fn is_overloaded(&self, class: Class, thresholds: &Thresholds) -> bool {
        let window = &self.0[class as usize];
        window.held_count >= thresholds.held_writes
            || window.held_bytes >= thresholds.held_bytes
            || window.queue.limit_bytes.is_some_and(|limit_bytes| window.waiting_bytes >= limit_bytes)
    }

    /// Counts a new write until it [ends](Windows::end).
    pub(super) fn begin(&mut self, claim: &Claim) {
        let window = self.of(claim);
        window.held_count += 1;
        window.held_bytes += claim.size_bytes;
    }

    /// Whether a write may go into flight now. It must not overtake an earlier one of its class.
    pub(super) fn admits<H: Rules>(
        &self,
        claim: &Claim,
        rooms: &PerKind<Room>,
        thresholds: &Thresholds,
    ) -> bool {
        self.0[claim.class as usize].waiting.is_empty()
            && self.has_room::<H>(claim.class, thresholds)
            && claim.class.kind().is_none_or(|kind| rooms[kind].fits(claim.size_bytes))
    }

    fn has_room<H: Rules>(&self, class: Class, thresholds: &Thresholds) -> bool {
        class == Class::Urgent || self.0[class as usize].has_room(thresholds) || !H::limits_writes_in_flight()
    }

    pub(super) fn wait(&mut self, key: Key, claim: &Claim) {
        let window = self.of(claim);
        window.waiting.insert(key, claim.size_bytes);
        window.waiting_bytes += claim.size_bytes;
    }

    /// The oldest waiting write of a class and its size, if its window admits it.
    pub(super) fn first_admitted<H: Rules>(
        &self,
        class: Class,
        thresholds: &Thresholds,
    ) -> Option<(Key, u64)> {
        let (key, size_bytes) = self.0[class as usize].waiting.first_key_value()?;
        self.has_room::<H>(class, thresholds).then_some((*key, *size_bytes))
    }

    /// The next waiting write that its window and the voters' lag admit: an urgent one, or else the oldest.
    pub(super) fn next<H: Rules>(
        &self,
        rooms: &PerKind<Room>,
        thresholds: &Thresholds,
    ) -> Option<(Key, Class)> {
        let first = |class: Class| {
            let (key, size_bytes) = self.first_admitted::<H>(class, thresholds)?;
            class.kind().is_none_or(|kind| rooms[kind].fits(size_bytes)).then_some((key, class))
        };
        first(Class::Urgent).or_else(|| [Class::Small, Class::Large].into_iter().filter_map(first).min())
    }

    pub(super) fn end_wait(&mut self, key: Key, class: Class) {
        self.0[class as usize].remove_waiting(key);
    }

    pub(super) fn enter_flight(&mut self, claim: &mut Claim, now: Duration) {
        debug_assert!(claim.flight.is_none(), "a write has one attempt at a time");
        let window = self.of(claim);
        window.in_flight_bytes += claim.size_bytes;
        window.idle_for = Duration::ZERO;
        claim.flight = Some((now, window.in_flight_bytes));
    }

    /// Frees a write's part of its window, if it has one.
    pub(super) fn leave_flight(&mut self, claim: &mut Claim) {
        if claim.flight.take().is_some() {
            self.of(claim).in_flight_bytes -= claim.size_bytes;
        }
    }

    /// Adapts a window to the time that a write has spent in flight.
    pub(super) fn measure(&mut self, claim: &Claim, now: Duration, pace: &Pace) {
        let Some((began, carried_bytes)) = claim.flight else { return };
        let window = self.of(claim);
        window.resize(carried_bytes, now - began, pace);
        if !window.waiting.is_empty() {
            window.queue.drained_bytes += claim.size_bytes;
        }
    }

    /// Forgets a write that has its outcome, or was cancelled.
    pub(super) fn end(&mut self, key: Key, mut claim: Claim) {
        self.leave_flight(&mut claim);
        let window = self.of(&claim);
        window.remove_waiting(key);
        window.held_count -= 1;
        window.held_bytes -= claim.size_bytes;
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    pub(super) fn pace(&self) -> Pace {
        let thresholds = &self.config.thresholds;
        let configuration = self.node().configuration();
        let members = (configuration.voters.len() + configuration.learners.len()).max(1) as u64;
        Pace {
            // A write may wait for a running sync and then take its own, on two members. A smaller window would not
            // shorten that.
            target: self.config.timeouts.election / 4 + 4 * self.delays.small_sync,
            window_bytes_min: thresholds.window_bytes_min,
            // The two windows of all members fit into the leader's backlog.
            window_bytes_max: WINDOW_BYTES_MAX.min(thresholds.backlog_bytes / (2 * members)),
        }
    }

    /// Follows the use of the windows, and returns the waiting writes to refuse. The previous sample was `gap` ago.
    pub(super) fn sample_windows(&mut self, gap: Duration) -> Vec<Key> {
        let timeouts = self.config.timeouts;
        // A shorter period would take a failover, or the growth of a window, for an overload.
        let period = 2 * timeouts.election + 2 * self.delays.sync;
        let window_bytes_min = self.config.thresholds.window_bytes_min;
        let mut refused = Vec::new();

        // The first window is that of the urgent writes.
        for window in &mut self.requests.windows.0[1..] {
            // The link or the disk may have become slower since the window was last used.
            if window.grown_bytes > 0 && window.in_flight_bytes == 0 {
                window.idle_for += gap;
                if window.idle_for >= timeouts.election {
                    window.grown_bytes = 0;
                }
            }
            if window.waiting.is_empty() {
                window.queue = Queue::default();
                continue;
            }

            window.queue.period += gap;
            if window.queue.period < period || !H::refuses_overload() {
                continue;
            }
            let drains_bytes = scale(window.queue.drained_bytes, timeouts.patience / 2, window.queue.period);
            let limit_bytes = drains_bytes.max(window_bytes_min);
            window.queue = Queue { limit_bytes: Some(limit_bytes), ..Queue::default() };
            while let Some((&key, &size_bytes)) = window.waiting.last_key_value()
                && window.waiting_bytes - size_bytes >= limit_bytes
            {
                window.remove_waiting(key);
                refused.push(key);
            }
        }
        refused
    }
}
