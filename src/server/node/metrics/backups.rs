//! How a member's scheduled backups are doing. Ages come from the monotonic clock, so no jump of the wall clock hides one.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use super::Counter;
use crate::server::proto::dkv::BackupStatus;

/// A backup is overdue after two intervals and this time.
const GRACE: Duration = Duration::from_secs(60);

/// A larger difference between the two clocks means that the wall clock has jumped.
const DRIFT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct BackupHealth {
    pub(crate) interval: Duration,
    pub(crate) failures: Counter,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The data directories of all members since this one started. Its record forgets the removed ones.
    directories: BTreeSet<u64>,
    leads_since: Option<Instant>,
    /// The latest backup that this member has verified.
    last_good: Option<Moment>,
    /// Why the latest attempt failed.
    failure: Option<String>,
}

/// A time in the past, by both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    time: SystemTime,
    noted_at: Instant,
    age_then: Duration,
}

impl Moment {
    pub(crate) fn of(time: SystemTime) -> Moment {
        Moment { time, noted_at: Instant::now(), age_then: time.elapsed().unwrap_or_default() }
    }

    fn age(self) -> Duration {
        self.age_then + self.noted_at.elapsed()
    }

    /// The time by a wall clock that shows `now`.
    fn time(self, now: SystemTime) -> SystemTime {
        let derived = now - self.age();
        let gap = derived.duration_since(self.time).unwrap_or_else(|early| early.duration());
        if gap > DRIFT_MAX { derived } else { self.time }
    }
}

impl BackupHealth {
    pub(crate) fn new(interval: Duration) -> BackupHealth {
        BackupHealth { interval, failures: Counter::default(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Returns whether one of them is new.
    pub(crate) fn add_directories(&self, directories: impl Iterator<Item = u64>) -> bool {
        let known = &mut self.state().directories;
        let count = known.len();
        known.extend(directories);
        known.len() > count
    }

    pub(crate) fn directories(&self) -> BTreeSet<u64> {
        self.state().directories.clone()
    }

    /// Only the leader takes backups, so only its failures are current.
    pub(crate) fn set_leading(&self, is_leading: bool) {
        let mut state = self.state();
        if is_leading {
            state.leads_since.get_or_insert_with(Instant::now);
        } else {
            state.leads_since = None;
            state.failure = None;
        }
    }

    pub(crate) fn set_last_good(&self, began: Moment) {
        self.state().last_good = Some(began);
    }

    /// Logs and counts a failure, or forgets the last one.
    pub(crate) fn set_failure(&self, failure: Option<String>) {
        self.state().failure.clone_from(&failure);
        if let Some(failure) = failure {
            self.failures.add(1);
            tracing::warn!("{failure}");
        }
    }

    pub(crate) fn last_good(&self) -> Option<SystemTime> {
        self.state().last_good.map(|began| began.time(SystemTime::now()))
    }

    pub(crate) fn status(&self) -> BackupStatus {
        let state = self.state();
        let age = state.last_good.map(Moment::age);
        let overdue = || overdue(self.interval, state.leads_since?.elapsed(), age);
        BackupStatus {
            interval_seconds: self.interval.as_secs(),
            age_seconds: age.map(|age| age.as_secs()),
            failures: self.failures.get(),
            problem: state.failure.clone().or_else(overdue),
        }
    }
}

/// Describes a backup that has not failed, but is too slow for its schedule.
fn overdue(interval: Duration, led_for: Duration, age: Option<Duration>) -> Option<String> {
    // Before this member led, another one may have taken a backup.
    let waited = age.map_or(led_for, |age| age.min(led_for));
    (waited > 2 * interval + GRACE).then(|| "no backup has finished for more than two intervals".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn the_time_of_a_backup_follows_a_jump_of_the_clock() {
        let now = SystemTime::now();
        let began = Moment::of(now - HOUR);
        for jumped in [now - 9000 * HOUR, now + 9000 * HOUR] {
            let age = jumped.duration_since(began.time(jumped)).expect("the backup is in the past");
            assert!((HOUR..2 * HOUR).contains(&age), "{age:?}");
        }
    }

    #[test]
    fn a_backup_is_overdue_only_under_a_leader_that_had_time_for_it() {
        assert!(overdue(HOUR, 3 * HOUR, None).is_some() && overdue(HOUR, 9 * HOUR, Some(3 * HOUR)).is_some());
        assert_eq!([overdue(HOUR, HOUR, Some(9 * HOUR)), overdue(HOUR, 9 * HOUR, Some(HOUR))], [None, None]);
    }
}
