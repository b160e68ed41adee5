//! The writes or the reads at one process: as the member counts them, and as polite clients experience them.
//!
//! Any series of calls in which each begins within a unit after the previous one has failed may be that of one polite
//! client. So the random calls of a run contain polite clients, and the run needs no further calls.

use alloc::collections::{BTreeMap, VecDeque};
use core::time::Duration;

use crate::core::health::Calls;
use crate::core::host::{Outcome, Ticket};
use crate::core::raft::Refusal;
use crate::core::replica::Failure;

#[derive(Clone, Copy)]
struct Open {
    began: Duration,
    /// The first failure of the polite client that repeats its call with this one.
    failing_since: Option<Duration>,
}

#[derive(Clone, Copy)]
struct Failed {
    at: Duration,
    failing_since: Duration,
}

/// All times are by the member's clock.
#[derive(Clone)]
pub(super) struct CallLog {
    unit: Duration,
    succeeded: u64,
    failed: u64,
    open: BTreeMap<Ticket, Open>,
    /// The failures that a polite client may still follow with another call, the oldest first.
    recent: VecDeque<Failed>,
    /// The latest end of a call that failed, or that had waited for a unit.
    troubled_at: Option<Duration>,
}

impl CallLog {
    pub(super) fn new(unit: Duration) -> CallLog {
        CallLog {
            unit,
            succeeded: 0,
            failed: 0,
            open: BTreeMap::new(),
            recent: VecDeque::new(),
            troubled_at: None,
        }
    }

    pub(super) fn begin(&mut self, now: Duration, ticket: Ticket) {
        let failing_since = self.pausing_clients(now).min();
        self.open.insert(ticket, Open { began: now, failing_since });
    }

    /// Ends a call, if it is one of these. It has no outcome if its client has left.
    pub(super) fn end(&mut self, now: Duration, ticket: Ticket, outcome: Option<&Outcome>) {
        let Some(Open { began, failing_since }) = self.open.remove(&ticket) else { return };
        let wait = now - began;
        let has_failed = match outcome {
            Some(Ok(_)) => {
                self.succeeded += 1;
                false
            }
            // That is the client's own fault.
            Some(Err(Failure::Refused(Refusal::InvalidProposal))) => false,
            Some(Err(_)) => true,
            None => wait >= self.unit / 2,
        };
        if has_failed || wait >= self.unit {
            self.troubled_at = Some(now);
        }
        if has_failed {
            self.failed += 1;
            self.recent.retain(|old| now - old.at <= self.unit);
            self.recent.push_back(Failed { at: now, failing_since: failing_since.unwrap_or(now) });
        }
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.open.keys().copied()
    }

    /// The process was paused, so the bounds count from now.
    pub(super) fn start_over(&mut self, now: Duration) {
        self.recent.clear();
        self.open.values_mut().for_each(|open| open.failing_since = None);
        self.troubled_at = self.troubled_at.and(Some(now));
    }

    pub(super) fn counts(&self, now: Duration) -> Calls {
        let oldest_wait = self.oldest_wait(now);
        Calls { succeeded: self.succeeded, failed: self.failed, latest_error: None, oldest_wait }
    }

    fn oldest_wait(&self, now: Duration) -> Duration {
        self.open.values().map(|open| now - open.began).max().unwrap_or_default()
    }

    /// The first failure of each polite client that is between two calls.
    fn pausing_clients(&self, now: Duration) -> impl Iterator<Item = Duration> {
        let repeatable = self.recent.iter().filter(move |failed| now - failed.at <= self.unit);
        repeatable.map(|failed| failed.failing_since)
    }

    /// The longest time for which the calls of a polite client have failed.
    pub(super) fn failing_for(&self, now: Duration) -> Duration {
        let waiting = self.open.values().filter_map(|open| open.failing_since);
        let first_failure = waiting.chain(self.pausing_clients(now)).min();
        first_failure.map_or(Duration::ZERO, |since| now - since)
    }

    /// For how long no call has failed or waited.
    pub(super) fn quiet_for(&self, now: Duration) -> Duration {
        if self.oldest_wait(now) >= self.unit {
            return Duration::ZERO;
        }
        self.troubled_at.map_or(Duration::MAX, |at| now - at)
    }
}
