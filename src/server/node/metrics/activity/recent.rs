//! What the status page shows of a member: its uptime, its latest usage, and its requests of the last minutes.
//!
//! The API supplies them. They are kept here, because the peer port reports them too.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::Serialize;

/// How many periods a member keeps.
const PERIODS_MAX: usize = 60;

/// A member's size and alarms. In a sharded cluster, the sizes and keys are sums over its replicas of data groups.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Usage {
    /// The memory or disk space of the store.
    pub(crate) size_bytes: u64,
    /// The bytes that count against the quota.
    pub(crate) used_bytes: u64,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) keys: u64,
    pub(crate) watchers: u64,
    pub(crate) leases: u64,
    pub(crate) alarms: Vec<&'static str>,
}

/// The requests that ended between two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Period {
    /// The time between the samples. It is longer than usual if the member was paused.
    pub(crate) period_ms: u64,
    /// The reads and the writes that succeeded, and the requests that failed.
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) failed: u64,
    /// The upper bounds of the histogram buckets that hold these percentiles. `None` without requests.
    pub(crate) median_us: Option<u64>,
    pub(crate) p99_us: Option<u64>,
}

/// The fields of all periods, oldest first. Columns keep the status small, which a page fetches ten times a second.
#[derive(Debug, Serialize)]
pub(crate) struct Requests {
    period_ms: Vec<u64>,
    reads: Vec<u64>,
    writes: Vec<u64>,
    failed: Vec<u64>,
    median_us: Vec<Option<u64>>,
    p99_us: Vec<Option<u64>>,
}

#[derive(Debug, Default)]
struct Samples {
    started: Option<Instant>,
    cluster_name: Option<String>,
    usage: Option<Usage>,
    periods: VecDeque<Period>,
}

/// The latest samples of one member.
#[derive(Debug, Default)]
pub(crate) struct Recent(Mutex<Samples>);

impl Recent {
    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Records that the member's API starts now.
    pub(crate) fn start(&self, cluster_name: Option<String>) {
        let mut samples = self.samples();
        samples.started = Some(Instant::now());
        samples.cluster_name = cluster_name;
    }

    /// The time since the API started, or `None` before that.
    pub(crate) fn uptime(&self) -> Option<Duration> {
        self.samples().started.map(|started| started.elapsed())
    }

    pub(crate) fn cluster_name(&self) -> Option<String> {
        self.samples().cluster_name.clone()
    }

    pub(crate) fn set_usage(&self, usage: Usage) {
        self.samples().usage = Some(usage);
    }

    /// The latest usage, or `None` before the first sample.
    pub(crate) fn usage(&self) -> Option<Usage> {
        self.samples().usage.clone()
    }

    /// Adds a period, and drops the oldest one at the limit.
    pub(crate) fn push(&self, period: Period) {
        let periods = &mut self.samples().periods;
        if periods.len() == PERIODS_MAX {
            periods.pop_front();
        }
        periods.push_back(period);
    }

    pub(crate) fn requests(&self) -> Requests {
        let periods = &self.samples().periods;
        Requests {
            period_ms: periods.iter().map(|period| period.period_ms).collect(),
            reads: periods.iter().map(|period| period.reads).collect(),
            writes: periods.iter().map(|period| period.writes).collect(),
            failed: periods.iter().map(|period| period.failed).collect(),
            median_us: periods.iter().map(|period| period.median_us).collect(),
            p99_us: periods.iter().map(|period| period.p99_us).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_periods_are_kept() {
        let recent = Recent::default();
        (0..100).for_each(|reads| recent.push(Period { reads, ..Period::default() }));
        assert_eq!(recent.requests().reads, Vec::from_iter(40..100));
    }
}
