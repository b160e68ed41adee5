//! Counts and times the work of one group, for the dashboards that were written for etcd.

pub(crate) mod recent;

use std::time::Duration;

use self::recent::Recent;
use super::{Counter, Histogram};

/// etcd counts an apply and a linearizable read as slow from these times on.
pub(crate) const SLOW_APPLY: Duration = Duration::from_millis(100);
pub(crate) const SLOW_READ: Duration = Duration::from_millis(500);

/// The buckets of the histograms are etcd's.
#[derive(Debug)]
pub(crate) struct Activity {
    pub(crate) puts: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) deletes: Counter,
    pub(crate) slow_applies: Counter,
    pub(crate) slow_reads: Counter,
    pub(crate) failed_reads: Counter,
    pub(crate) refused_watchers: Counter,
    pub(crate) late_heartbeats: Counter,
    pub(crate) log_bytes: Counter,
    /// The entries that came from the archives of leaders.
    pub(crate) fetched_entries: Counter,
    pub(crate) log_writes: Histogram,
    pub(crate) snapshot_writes: Histogram,
    pub(crate) snapshot_installs: Histogram,
    pub(crate) loads_begun: Counter,
    pub(crate) loads_ended: Counter,
    /// The steps of the sweep, in which no entry is applied.
    pub(crate) sweep_steps: Histogram,
    pub(crate) lease_ttls: Histogram,
    /// The answers of `/health`.
    pub(crate) healthy: Counter,
    pub(crate) unhealthy: Counter,
    pub(crate) recent: Recent,
}

impl Default for Activity {
    fn default() -> Activity {
        let from_a_millisecond = || Histogram::new(Duration::from_millis(1), 14);
        Activity {
            puts: Counter::default(),
            put_bytes: Counter::default(),
            deletes: Counter::default(),
            slow_applies: Counter::default(),
            slow_reads: Counter::default(),
            failed_reads: Counter::default(),
            refused_watchers: Counter::default(),
            late_heartbeats: Counter::default(),
            log_bytes: Counter::default(),
            fetched_entries: Counter::default(),
            log_writes: from_a_millisecond(),
            snapshot_writes: from_a_millisecond(),
            snapshot_installs: from_a_millisecond(),
            loads_begun: Counter::default(),
            loads_ended: Counter::default(),
            sweep_steps: from_a_millisecond(),
            lease_ttls: Histogram::new(Duration::from_secs(1), 24),
            healthy: Counter::default(),
            unhealthy: Counter::default(),
            recent: Recent::default(),
        }
    }
}
