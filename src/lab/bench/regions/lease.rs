//! What a read lease gains and costs in a cluster with one voter in each region.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::latency::Operation;
use super::stretched::{LEADER, Layout, READ_LEASE, Stretched};
use super::{Lab, Report, Summary, Target};
use crate::core::host::{Rules, Shipped};
use crate::lab::bench::{Error, failover};

const LAYOUT: Layout = [1, 1, 1];

const READ_LIMIT_MS: f64 = 2.0;

/// A leader holds a lease only while reads arrive, so it serves reads for this long before it is killed.
const READS_BEFORE_KILL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
pub(super) struct Failover {
    with_lease: Summary,
    without_lease: Summary,
}

/// Reads at the leader for `duration`, after one put and one read that are not measured.
async fn read(
    lab: &Lab<'_>,
    cluster: &Stretched<'_>,
    duration: Duration,
    step: &str,
) -> Result<Summary, Error> {
    let client = cluster.cluster.connect(LEADER).await?;
    Operation::Put.time(&client).await?;
    Operation::Get.time(&client).await?;
    let start = Instant::now();
    let mut times = Vec::new();
    while times.is_empty() || start.elapsed() < duration {
        lab.progress.show(format_args!("{step}"));
        times.push(Operation::Get.time(&client).await?);
    }
    Ok(Summary::of(times))
}

/// Measures reads over many renewals of the lease.
pub(super) async fn reads(lab: &Lab<'_>, report: &mut Report) -> Result<(), Error> {
    let cluster = Stretched::start(lab, 0, LAYOUT).await?;
    cluster.set_lease(true).await?;
    let reads = read(lab, &cluster, lab.settings.duration, "lease: reading at the leader").await?;
    cluster.stop().await;
    let detail = format!("median {:.2} ms, {} reads", reads.p50_ms, reads.count);
    report.targets.push(Target::new("lease read, p99", reads.p99_ms, READ_LIMIT_MS, detail));
    report.lease = Some(reads);
    Ok(())
}

/// The two clusters mostly wait for timeouts, so they run together.
pub(super) async fn failover(lab: &Lab<'_>, report: &mut Report) -> Result<(), Error> {
    let (with_lease, without_lease) = tokio::try_join!(kill_leaders(lab, true), kill_leaders(lab, false))?;
    // Election timeouts are random. A difference within two standard errors does not show that either is slower.
    let noise_ms = 2.0 * with_lease.error_ms.hypot(without_lease.error_ms);
    let Summary { mean_ms, count, .. } = without_lease;
    // A crash is noticed at once, so no election timeout hides the successor's wait for the lease.
    let wait_ms = Shipped::read_lease_wait(READ_LEASE).as_secs_f64() * 1000.0;
    let detail = format!("{mean_ms:.0} ms without a lease, noise {noise_ms:.0} ms, {count} rounds each");
    report.targets.push(Target::new(
        "failover with lease, mean",
        with_lease.mean_ms,
        mean_ms + noise_ms + wait_ms,
        detail,
    ));
    report.failover = Some(Failover { with_lease, without_lease });
    Ok(())
}

async fn kill_leaders(lab: &Lab<'_>, has_lease: bool) -> Result<Summary, Error> {
    let mut cluster = Stretched::start(lab, has_lease.into(), LAYOUT).await?;
    cluster.set_lease(has_lease).await?;
    let rounds = lab.settings.rounds;
    let mut times = Vec::new();
    for round in 1..=rounds {
        cluster.place_leader().await?;
        read(lab, &cluster, READS_BEFORE_KILL, &format!("failover: round {round} of {rounds}")).await?;
        times.push(failover::round(&mut cluster.cluster).await?);
    }
    cluster.stop().await;
    Ok(Summary::of(times))
}
