//! Samples a member's counters for the status page, so that a page that has just opened shows the last minutes.
//!
//! It reads the counters that `/metrics` exports, so it adds no work to a request. It covers the unary calls for keys
//! and leases. The duration of a stream or of a wait for a lock says nothing about the member.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::core::shard::GroupId;
use crate::server::api::grpc::counters::Calls;
use crate::server::api::router::Router;
use crate::server::node::client::Client;
use crate::server::node::metrics::activity::recent::{Period, Usage};
use crate::server::node::quota::{QuotaUsage, db_sizes};
use crate::server::proto::method::{kv, lease};

/// The time between two samples.
const PERIOD: Duration = Duration::from_secs(5);

const READS: &[&str] = &[kv::RANGE, lease::LEASE_TIME_TO_LIVE, lease::LEASE_LEASES];
const WRITES: &[&str] =
    &[kv::PUT, kv::DELETE_RANGE, kv::TXN, kv::COMPACT, lease::LEASE_GRANT, lease::LEASE_REVOKE];

/// A member without a quota has a limit of about 2⁶³ bytes.
const QUOTA_BYTES_MAX: u64 = 1 << 62;

/// Samples until the router is dropped. An API that is built outside a runtime has no samples.
pub(crate) fn start(router: &Arc<Router>) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(run(Arc::downgrade(router)));
    }
}

async fn run(router: Weak<Router>) {
    let mut previous: Option<(Instant, Totals)> = None;
    while let Some(router) = router.upgrade() {
        let recent = &router.member.client.metrics().activity.recent;
        let now = Instant::now();
        let totals = Totals::of(&router.intake.calls);
        if let Some((then, earlier)) = &previous {
            recent.push(totals.since(earlier, now - *then));
        }
        recent.set_usage(usage(&router));
        previous = Some((now, totals));
        drop(router);
        sleep(PERIOD).await;
    }
}

fn usage(router: &Router) -> Usage {
    let member = &router.member.client;
    let groups = router.backend.local_groups();
    let any = |holds: fn(&Client) -> bool| groups.iter().any(|(_, client)| holds(client));
    let alarms = [
        ("CORRUPT", member.integrity().alarm().is_some()),
        ("NOSPACE", any(|client| !client.has_space() || client.quota_usage() == QuotaUsage::Full)),
        ("SNAPSHOT", any(Client::has_failing_snapshot)),
        ("STALLED", any(|client| !client.stalls().is_empty())),
    ];
    let mut usage = Usage {
        watchers: router.watch.stats().watchers,
        leases: member.view().lease_count() as u64,
        alarms: alarms.into_iter().filter_map(|(name, is_raised)| is_raised.then_some(name)).collect(),
        ..Usage::default()
    };
    let mut quota_bytes = 0u64;
    for (_, client) in groups.iter().filter(|(group, _)| *group != Some(GroupId::META)) {
        let view = client.view();
        usage.size_bytes += db_sizes(client.engine_monitor(), &view)[0];
        usage.used_bytes += client.used_bytes(&view);
        usage.keys += view.key_count() as u64;
        quota_bytes = quota_bytes.saturating_add(client.cluster_quota_bytes());
    }
    usage.quota_bytes = (1..QUOTA_BYTES_MAX).contains(&quota_bytes).then_some(quota_bytes);
    usage
}

/// The requests that have ended since the member started.
#[derive(Default)]
struct Totals {
    reads: u64,
    writes: u64,
    failed: u64,
    /// The upper bound and the cumulative count of each bucket. The last bucket has no bound, and gets twice the one before.
    buckets: Vec<(Duration, u64)>,
}

impl Totals {
    fn of(calls: &Calls) -> Totals {
        let methods = calls.methods();
        let mut totals = Totals::default();
        for path in READS.iter().chain(WRITES) {
            let method = &methods[*path];
            let succeeded = if READS.contains(path) { &mut totals.reads } else { &mut totals.writes };
            *succeeded += method.count(Code::Ok);
            totals.failed += method.failed();
            for (at, (bound, count)) in method.durations().counts().enumerate() {
                if at == totals.buckets.len() {
                    let bound = bound.unwrap_or_else(|| 2 * totals.buckets[at - 1].0);
                    totals.buckets.push((bound, 0));
                }
                totals.buckets[at].1 += count;
            }
        }
        totals
    }

    fn since(&self, earlier: &Totals, elapsed: Duration) -> Period {
        let buckets = self.buckets.iter().zip(&earlier.buckets);
        let buckets: Vec<_> = buckets.map(|((bound, now), (_, then))| (*bound, now - then)).collect();
        let all = buckets.last().map_or(0, |(_, count)| *count);
        let percentile = |percent: u64| {
            let (bound, _) = buckets.iter().find(|(_, count)| *count > 0 && count * 100 >= all * percent)?;
            Some(bound.as_micros() as u64)
        };
        Period {
            period_ms: elapsed.as_millis() as u64,
            reads: self.reads - earlier.reads,
            writes: self.writes - earlier.writes,
            failed: self.failed - earlier.failed,
            median_us: percentile(50),
            p99_us: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::api::grpc::client_version::ClientVersion;
    use crate::server::proto::method::{lock, watch};

    /// The period in which these calls end: a method, a code, a duration in milliseconds, and how many there are.
    fn period(calls: &Calls, ended: &[(&str, Code, u64, usize)]) -> Period {
        let earlier = Totals::of(calls);
        for &(path, code, millis, count) in ended {
            (0..count).for_each(|_| {
                calls.began(path, ClientVersion::UNKNOWN).ended(code, false, Duration::from_millis(millis))
            });
        }
        Totals::of(calls).since(&earlier, PERIOD)
    }

    #[test]
    fn a_period_has_the_percentiles_of_its_own_unary_calls() {
        let calls = Calls::default();
        let idle = Period { period_ms: 5000, ..Period::default() };
        let ended =
            [(kv::RANGE, Code::Ok, 1, 50), (kv::PUT, Code::Ok, 30, 49), (kv::TXN, Code::Aborted, 900, 1)];
        let busy =
            Period { reads: 50, writes: 49, failed: 1, median_us: Some(1250), p99_us: Some(40_000), ..idle };
        assert_eq!(period(&calls, &ended), busy);

        let waits = [(watch::WATCH, Code::Cancelled, 60_000, 1), (lock::LOCK, Code::Ok, 60_000, 1)];
        assert_eq!(period(&calls, &waits), idle);

        let beyond = Some(20_480_000);
        let slow = Period { writes: 1, median_us: beyond, p99_us: beyond, ..idle };
        assert_eq!(period(&calls, &[(kv::PUT, Code::Ok, 60_000, 1)]), slow);
    }
}
