//! Counts how the reads and writes of clients end, and how long they wait. The [symptoms](crate::core::health) follow
//! from these counts.
//!
//! A stream counts only with the error that ends it, because its duration says nothing about the member. Administrative
//! calls are left out.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tonic::{Code, Status};

use super::request::Ending;
use crate::core::health::Calls;
use crate::server::api::errors;
use crate::server::node::metrics::Counter;
use crate::server::proto::method::{auth, election, kv, lease, lock, watch};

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
            kv::RANGE | kv::RANGE_STREAM | watch::WATCH | auth::AUTHENTICATE => Some(Access::Read),
            lease::LEASE_TIME_TO_LIVE | election::LEADER | election::OBSERVE => Some(Access::Read),
            kv::PUT | kv::DELETE_RANGE | lock::LOCK | lock::UNLOCK => Some(Access::Write),
            lease::LEASE_GRANT | lease::LEASE_REVOKE | lease::LEASE_KEEP_ALIVE => Some(Access::Write),
            election::CAMPAIGN | election::PROCLAIM | election::RESIGN => Some(Access::Write),
            kv::TXN => Some(Access::Either),
            _ => None,
        }
    }
}

/// Whether a call has failed through no fault of its client. `awaits_member` says whether the call is unary, and its
/// request had arrived and was valid.
pub(crate) fn is_members_fault(ending: &Ending<'_>, awaits_member: bool) -> bool {
    // These have the code `Unavailable` only so that the client tries again.
    let of_clients: [fn() -> Status; 4] =
        [errors::reply_unread, errors::watch_unread, errors::login_outdated, errors::auth::too_many_attempts];
    match ending.code {
        Code::Unavailable => !of_clients.iter().any(|error| error().message() == ending.error),
        Code::DataLoss => true,
        // As in etcd, locks and elections have this code for their ordinary answers, such as an election without a leader.
        Code::Unknown => false,
        Code::Internal => awaits_member,
        Code::DeadlineExceeded | Code::Cancelled => awaits_member && ending.duration >= PATIENCE_MIN,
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

/// A call that waits before it is read. If it is dropped while it waits, its client has given up.
struct Held<'a> {
    outcomes: &'a Outcomes,
    since: Instant,
    is_released: bool,
    _waiting: Waiting<'a>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        if !self.is_released && self.since.elapsed() >= PATIENCE_MIN {
            self.outcomes.fail("");
        }
    }
}

/// Runs a step that precedes the reading of a call, and counts the call while the step waits. Most steps are ready at
/// once, and then `outcomes` is not called.
pub(crate) async fn count_wait<'a, T>(
    outcomes: impl Fn() -> Option<&'a Outcomes>,
    mut step: Pin<&mut impl Future<Output = T>>,
) -> T {
    let mut held = None;
    let output = poll_fn(|context| {
        let poll = step.as_mut().poll(context);
        if poll.is_pending() && held.is_none() {
            held = outcomes().map(Outcomes::hold);
        }
        poll
    })
    .await;
    if let Some(held) = &mut held {
        held.is_released = true;
    }
    output
}

impl Outcomes {
    fn hold(&self) -> Held<'_> {
        Held { outcomes: self, since: Instant::now(), is_released: false, _waiting: self.begin_wait() }
    }

    pub(crate) fn begin_wait(&self) -> Waiting<'_> {
        let cohort = &self.waiting[self.current.load(Ordering::Relaxed)];
        cohort.fetch_add(1, Ordering::Relaxed);
        Waiting(cohort)
    }

    /// Counts a failure. The error is empty if the client has given up.
    pub(crate) fn fail(&self, error: &str) {
        self.failed.add(1);
        // In an outage all workers come here at once, and any of their errors will do.
        if let Ok(mut latest) = self.latest_error.try_lock() {
            let error = if error.is_empty() { "the client gave up waiting" } else { error };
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
    use super::*;
    use crate::core::machine::Principal;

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

    #[tokio::test]
    async fn a_call_that_is_held_until_its_client_gives_up_has_failed() {
        let outcomes = Outcomes::default();
        let step = std::pin::pin!(std::future::pending::<()>());
        assert!(tokio::time::timeout(2 * PATIENCE_MIN, count_wait(|| Some(&outcomes), step)).await.is_err());
        count_wait(|| Some(&outcomes), std::pin::pin!(tokio::time::sleep(PATIENCE_MIN))).await;
        assert_eq!(outcomes.observe(Instant::now()).failed, 1);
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
        assert!(!counts(Status::unknown("election: no leader"), 0) && !counts(errors::watch_unread(), 0));
        assert!(counts(errors::request_cancelled(), 500) && !counts(errors::request_cancelled(), 50));
        for error in
            [errors::rules::over_rate(&Principal::Default), errors::too_many_keys(1), errors::reply_unread()]
        {
            assert!(!counts(error.clone(), 5000), "{error}");
        }
    }
}
