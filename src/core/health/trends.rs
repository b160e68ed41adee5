//! What only a series of observations shows: for how long a state has lasted, and which counts have risen lately.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use core::time::Duration;

use super::{Calls, LASTING_UNITS, Log, Observations, QUIET_UNITS};
use crate::core::raft::Index;

/// The counts of a symptom cover this time. It exceeds the request timeout, so a client that waits for each of its
/// calls to time out always has a failure in it.
const WINDOW_UNITS: u32 = 10;

/// The longest pause between two failures that belong together, if no call succeeds meanwhile.
const BACKOFF_UNITS: u32 = 60;

/// A refusal by a rule is reported for this long. Many clients back off for seconds after one.
const REFUSAL_UNITS: u32 = 30;

/// A member this far behind its own commit index answers reads late.
const APPLY_LAG_ENTRIES_MAX: u64 = 5000;

/// A member counts it as an event when one of these counts rises.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    RefusedForMemory,
    RefusedWatcher,
    RefusedByEtcd,
    RejectedConnection,
    ClosedConnection,
    DroppedAuditLine,
    OverQuota(String),
    OverRate(String),
}

impl Event {
    /// For how long a rise is reported.
    fn units(&self) -> u32 {
        match self {
            // These make the verdict worse than a warning, so they end as soon as a symptom would.
            Event::RefusedForMemory
            | Event::RefusedWatcher
            | Event::RefusedByEtcd
            | Event::RejectedConnection => QUIET_UNITS,
            _ => REFUSAL_UNITS,
        }
    }
}

/// A count, and its latest series of rises.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    total: u64,
    /// By how much it has risen in that series. It is 0 if there is none.
    rise: u64,
    rose_at: Duration,
}

/// The history of one member. Without one, as for a member of an older release, only present states are found.
#[derive(Clone, Debug, Default)]
pub struct Trends {
    unit: Duration,
    now: Duration,
    pub(super) writes: CallTrend,
    pub(super) reads: CallTrend,
    /// By data group. The first group has no number.
    logs: BTreeMap<Option<u32>, LogTrend>,
    counts: BTreeMap<Event, Count>,
    /// Whether the previous observations had the quotas.
    knew_quotas: bool,
}

impl Trends {
    pub(super) fn new(unit: Duration) -> Trends {
        Trends { unit, ..Trends::default() }
    }

    pub(super) fn add(&mut self, now: Duration, observations: &Observations) {
        assert!(now >= self.now, "the clock of a monitor never goes back");
        self.now = now;
        self.writes.add(now, self.unit, &observations.writes);
        self.reads.add(now, self.unit, &observations.reads);
        self.add_logs(observations);
        self.add_counts(observations);
    }

    fn add_logs(&mut self, observations: &Observations) {
        let mut current = BTreeMap::from([(None, observations.log)]);
        for (group, replica) in observations.shards.iter().flat_map(|shards| &shards.replicas) {
            current.insert(Some(*group), replica.log);
        }
        self.logs.retain(|group, _| current.contains_key(group));
        for (group, log) in current {
            self.logs.entry(group).or_default().add(self.now, log);
        }
    }

    fn add_counts(&mut self, observations: &Observations) {
        let mut totals = BTreeMap::from([
            (Event::RefusedForMemory, observations.memory.refused_calls),
            (Event::RefusedWatcher, observations.memory.refused_watchers),
            (Event::RefusedByEtcd, observations.takeover.writes_without_space),
            (Event::RejectedConnection, observations.rejected_connections),
            (Event::ClosedConnection, observations.closed_connections),
            (Event::DroppedAuditLine, observations.dropped_audit_lines),
        ]);
        for (client, refused) in &observations.rate_limits {
            totals.insert(Event::OverRate(client.clone()), *refused);
        }
        for quota in observations.quotas.iter().flatten() {
            let event = Event::OverQuota(quota.prefix.clone());
            // The count of a quota is replicated, so its first value is from before this member served.
            if !self.knew_quotas {
                self.counts.insert(event.clone(), Count { total: quota.exceeded, ..Count::default() });
            }
            totals.insert(event, quota.exceeded);
        }
        self.knew_quotas = observations.quotas.is_some();

        self.counts.retain(|event, _| totals.contains_key(event));
        for (event, total) in totals {
            let memory = event.units() * self.unit;
            let count = self.counts.entry(event).or_default();
            // A change of a rule resets its count. The refusals of the old rule are then no news.
            if total < count.total {
                *count = Count::default();
            }
            if self.now - count.rose_at >= memory {
                count.rise = 0;
            }
            if total > count.total {
                count.rise += total - count.total;
                count.rose_at = self.now;
            }
            count.total = total;
        }
    }

    /// How often an event has happened in its latest series, unless that is over.
    pub(super) fn recent(&self, event: &Event) -> Option<u64> {
        self.counts.get(event).map(|count| count.rise).filter(|rise| *rise > 0)
    }

    /// The time since `start`, if that is too long for a failover.
    fn lasting(&self, start: Option<Duration>) -> Option<Duration> {
        Some(self.now - start?).filter(|age| *age >= LASTING_UNITS * self.unit)
    }

    /// For how long a group has had no leader, if that lasts.
    pub(super) fn without_leader(&self, group: Option<u32>) -> Option<Duration> {
        self.lasting(self.logs.get(&group)?.without_leader_since)
    }

    /// For how long entries have waited at the same commit index, if that lasts.
    pub(super) fn without_commit(&self, group: Option<u32>) -> Option<Duration> {
        self.lasting(self.logs.get(&group)?.commit.since)
    }

    /// For how long committed entries have waited at the same applied index, if that lasts.
    pub(super) fn without_apply(&self, group: Option<u32>) -> Option<Duration> {
        self.lasting(self.logs.get(&group)?.applied.since)
    }

    /// For how long the applied index has been far behind the commit index, if that lasts.
    pub(super) fn far_behind(&self, group: Option<u32>) -> Option<Duration> {
        self.lasting(self.logs.get(&group)?.far_behind_since)
    }

    /// What clients have experienced, if their calls have failed or waited for too long to be a failover.
    pub(super) fn trouble(&self, trend: &CallTrend) -> Option<Trouble> {
        let streak = trend.streak.as_ref()?;
        let is_quiet = self.now - streak.latest >= QUIET_UNITS * self.unit;
        if is_quiet || streak.latest - streak.start < LASTING_UNITS * self.unit {
            return None;
        }
        let last_success = trend.succeeded_at.unwrap_or_default().max(streak.start);
        let without_success = self.now - last_success;
        Some(Trouble {
            age: self.now - streak.start,
            succeeded: streak.samples.iter().map(|sample| sample.succeeded).sum(),
            failed: streak.samples.iter().map(|sample| sample.failed).sum(),
            longest_wait: streak.samples.iter().map(|sample| sample.oldest_wait).max().unwrap_or_default(),
            units_without_success: (without_success.as_millis() / self.unit.as_millis()) as u32,
        })
    }

    /// Whether a call has waited for so long that it counts like a failed one.
    pub(super) fn is_long_wait(&self, wait: Duration) -> bool {
        wait >= LASTING_UNITS * self.unit
    }
}

/// Keeps `since` at the time from which a condition has held.
fn follow(since: &mut Option<Duration>, now: Duration, holds: bool) {
    *since = if holds { Some(since.unwrap_or(now)) } else { None };
}

/// An index that should rise while there are entries after it.
#[derive(Clone, Copy, Debug, Default)]
struct Standstill {
    index: Index,
    /// Since when entries have waited at this index.
    since: Option<Duration>,
}

impl Standstill {
    fn add(&mut self, now: Duration, index: Index, should_rise: bool) {
        if index != self.index {
            *self = Standstill { index, since: None };
        }
        follow(&mut self.since, now, should_rise);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct LogTrend {
    without_leader_since: Option<Duration>,
    far_behind_since: Option<Duration>,
    commit: Standstill,
    applied: Standstill,
}

impl LogTrend {
    fn add(&mut self, now: Duration, log: Log) {
        follow(&mut self.without_leader_since, now, log.lacks_leader);
        follow(&mut self.far_behind_since, now, log.commit.0 > log.applied.0 + APPLY_LAG_ENTRIES_MAX);
        // Without a leader nothing commits, and that has a finding of its own.
        self.commit.add(now, log.commit, log.last > log.commit && !log.lacks_leader);
        self.applied.add(now, log.applied, log.commit > log.applied);
    }
}

/// The recent calls of one kind, while they fail or wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trouble {
    pub(super) age: Duration,
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) longest_wait: Duration,
    pub(super) units_without_success: u32,
}

/// The calls that ended between two observations.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    succeeded: u64,
    failed: u64,
    oldest_wait: Duration,
}

/// A time in which calls have kept failing or waiting.
#[derive(Clone, Debug)]
struct Streak {
    start: Duration,
    /// The latest time at which a call had failed or was waiting.
    latest: Duration,
    /// The samples of the last [`WINDOW_UNITS`].
    samples: VecDeque<Sample>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct CallTrend {
    succeeded: u64,
    failed: u64,
    succeeded_at: Option<Duration>,
    streak: Option<Streak>,
}

impl CallTrend {
    fn add(&mut self, now: Duration, unit: Duration, calls: &Calls) {
        let sample = Sample {
            at: now,
            succeeded: calls.succeeded.saturating_sub(self.succeeded),
            failed: calls.failed.saturating_sub(self.failed),
            oldest_wait: calls.oldest_wait,
        };
        self.succeeded = calls.succeeded;
        self.failed = calls.failed;
        if sample.succeeded > 0 {
            self.succeeded_at = Some(now);
        }

        // The share of failures does not matter here. One client that always fails is a symptom among any number of others.
        if sample.failed > 0 || sample.oldest_wait >= unit {
            let start = now.saturating_sub(sample.oldest_wait);
            let streak = self.streak.get_or_insert(Streak { start, latest: now, samples: VecDeque::new() });
            streak.latest = now;
        }
        // A client that backs off fails seldom. Its failures still add up, unless a call succeeds between them.
        let has_ended = |streak: &mut Streak| {
            let has_recovered = self.succeeded_at >= Some(streak.latest);
            now - streak.latest >= if has_recovered { QUIET_UNITS * unit } else { BACKOFF_UNITS * unit }
        };
        self.streak.take_if(has_ended);

        let Some(Streak { samples, .. }) = &mut self.streak else { return };
        samples.retain(|old| now - old.at < WINDOW_UNITS * unit);
        // A client can ask for any number of observations. Those that follow each other closely share a sample.
        match samples.back_mut() {
            Some(last) if now - last.at < unit / 4 => {
                last.succeeded += sample.succeeded;
                last.failed += sample.failed;
                last.oldest_wait = last.oldest_wait.max(sample.oldest_wait);
            }
            _ => samples.push_back(sample),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which writes are in trouble, if one fails or succeeds at each of these seconds.
    fn troubled(failures: &[u64], successes: &[u64]) -> alloc::vec::Vec<u64> {
        let mut trends = Trends::new(Duration::from_secs(1));
        let mut observations = Observations::default();
        let is_troubled = |second: &u64| {
            observations.writes.failed += u64::from(failures.contains(second));
            observations.writes.succeeded += u64::from(successes.contains(second));
            trends.add(Duration::from_secs(*second), &observations);
            trends.trouble(&trends.writes).is_some()
        };
        (0..100).filter(is_troubled).collect()
    }

    #[test]
    fn the_failures_of_a_client_that_backs_off_add_up_unless_a_call_succeeds() {
        assert_eq!(troubled(&[1, 2, 3], &[4]), [0; 0], "a failover");
        assert_eq!(troubled(&[1, 11], &[]), [11, 12, 13]);
        assert_eq!(troubled(&[1, 11], &[5]), [0; 0]);
        assert_eq!(troubled(&[1, 90], &[]), [0; 0]);
    }
}
