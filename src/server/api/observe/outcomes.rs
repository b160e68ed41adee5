//! Counts how the reads and writes of clients end, and how long they wait. The [symptoms](crate::core::health) follow
//! from these counts.
//!
//! Streams, logins and administrative calls are left out. Their duration says nothing about the member.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tonic::Code;

use super::request::Ending;
use crate::core::health::Calls;
use crate::server::node::metrics::Counter;
use crate::server::proto::method::{kv, lease};

/// A client that gives up sooner is at fault itself. A polite one waits for 500 ms, and its timer starts before ours.
const PATIENCE_MIN: Duration = Duration::from_millis(400);

/// The waiting calls are counted in cohorts, so that a call needs neither a lock nor a clock.
const COHORTS: usize = 16;

/// The least time for which a cohort takes new calls.
const COHORT_TIME: Duration = Duration::from_millis(200);

/// What a method does to the keys or the leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// A transaction, which may do either.
    Either,
}

impl Access {
    /// Returns `None` for a method that is not counted.
    pub(crate) fn of(path: &str) -> Option<Access> {
        match path {
            kv::RANGE | lease::LEASE_TIME_TO_LIVE => Some(Access::Read),
            kv::PUT | kv::DELETE_RANGE | lease::LEASE_GRANT | lease::LEASE_REVOKE => Some(Access::Write),
            kv::TXN => Some(Access::Either),
            _ => None,
        }
    }
}

/// Whether a call has failed through no fault of its client. `was_read` says whether its request had arrived and was valid.
pub(crate) fn is_members_fault(ending: &Ending<'_>, was_read: bool) -> bool {
    match ending.code {
        Code::Unavailable | Code::DataLoss | Code::Unknown => true,
        Code::Internal => was_read,
        Code::DeadlineExceeded | Code::Cancelled => was_read && ending.duration >= PATIENCE_MIN,
        // The other errors with this code are about the size of one request or reply.
        Code::ResourceExhausted => {
            let is_overload = ending.error.ends_with("too many requests") && !ending.is_refused;
            is_overload || ending.error.ends_with("database space exceeded")
        }
        _ => false,
    }
}

/// The reads or the writes of one member.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) succeeded: Counter,
    failed: Counter,
    latest_error: Mutex<Option<String>>,
    /// How many calls of each cohort are in progress.
    waiting: [AtomicU64; COHORTS],
    /// The cohort that takes new calls.
    current: AtomicUsize,
    /// When each cohort stopped taking new calls. All its calls have waited since then.
    closed_at: Mutex<[Option<Instant>; COHORTS]>,
}

/// A call in progress. Dropping it ends its wait.
pub(crate) struct Waiting<'a>(&'a AtomicU64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Outcomes {
    pub(crate) fn begin_wait(&self) -> Waiting<'_> {
        let cohort = &self.waiting[self.current.load(Ordering::Relaxed)];
        cohort.fetch_add(1, Ordering::Relaxed);
        Waiting(cohort)
    }

    pub(crate) fn fail(&self, ending: &Ending<'_>) {
        self.failed.add(1);
        // In an outage all workers come here at once, and any of their errors will do.
        if let Ok(mut latest) = self.latest_error.try_lock() {
            let error = if ending.error.is_empty() { "the client gave up waiting" } else { ending.error };
            error.clone_into(latest.get_or_insert_default());
        }
    }

    /// The counts at `now`. The longest wait is too short by at most the time between two of these calls.
    pub(crate) fn observe(&self, now: Instant) -> Calls {
        let mut closed_at = self.closed_at.lock().expect("no holder panics");
        let current = self.current.load(Ordering::Relaxed);
        let has_calls = |cohort: &usize| self.waiting[*cohort].load(Ordering::Relaxed) > 0;
        let closed = (0..COHORTS).filter(|cohort| *cohort != current);
        let oldest = closed.clone().filter(has_calls).filter_map(|cohort| closed_at[cohort]).min();

        // If all cohorts have calls, the current one stays open. The oldest call is still known then.
        let is_due = closed_at.iter().flatten().all(|at| now - *at >= COHORT_TIME);
        if is_due && let Some(empty) = closed.into_iter().find(|cohort| !has_calls(cohort)) {
            closed_at[current] = Some(now);
            self.current.store(empty, Ordering::Relaxed);
        }
        Calls {
            succeeded: self.succeeded.get(),
            failed: self.failed.get(),
            latest_error: self.latest_error.lock().expect("no holder panics").clone(),
            oldest_wait: oldest.map_or(Duration::ZERO, |at| now - at),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;
    use crate::core::machine::Principal;
    use crate::server::api::errors;

    #[test]
    fn one_call_that_waits_shows_among_any_number_that_end() {
        let outcomes = Outcomes::default();
        let start = Instant::now();
        let wait_at = |seconds| outcomes.observe(start + Duration::from_secs(seconds)).oldest_wait.as_secs();
        let stuck = outcomes.begin_wait();
        let mut others = Vec::new();
        for second in 0..3 * COHORTS as u64 {
            others.push(outcomes.begin_wait());
            assert_eq!(wait_at(second), second);
        }
        drop((stuck, others));
        let _new = outcomes.begin_wait();
        assert_eq!([wait_at(100), wait_at(101)], [0, 1]);
    }

    #[test]
    fn only_the_members_faults_count() {
        let counts = |status: Status, millis| {
            let ending = Ending {
                code: status.code(),
                error: status.message(),
                is_refused: errors::rules::is_refusal(&status),
                duration: Duration::from_millis(millis),
                revision: None,
            };
            is_members_fault(&ending, true)
        };
        assert!(counts(errors::no_leader(), 0) && counts(errors::too_many(), 0));
        assert!(counts(errors::request_cancelled(), 500) && !counts(errors::request_cancelled(), 50));
        for error in
            [errors::rules::over_rate(&Principal::Default), errors::too_many_keys(1), errors::compacted()]
        {
            assert!(!counts(error.clone(), 5000), "{error}");
        }
    }
}
