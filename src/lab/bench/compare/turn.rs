//! One system's turn in a round: a warm-up, the load, and the wait for the work that the members have deferred.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::generator::Generator;
use super::plan::Plan;
use super::results::Round;
use crate::lab::bench::Error;
use crate::lab::bench::cluster::{Cluster, MEMBERS, System};
use crate::lab::bench::rounds::Spread;
use crate::lab::bench::usage::{MIB, Usage, sent_packets};

/// A member is idle if it stays below both limits for one window. The window is longer than etcd's commit interval.
const WINDOW: Duration = Duration::from_millis(120);
const IDLE_CPU: Duration = Duration::from_millis(6);
const IDLE_WRITTEN_BYTES: u64 = 16 << 10;

/// How long the members get for their background work after a load.
const SETTLE_MAX: Duration = Duration::from_secs(3);

/// What each member has used. All figures are 0 on systems other than Linux.
pub(super) fn usages(cluster: &Cluster) -> Result<Vec<Usage>, Error> {
    let usage = |member| if cfg!(target_os = "linux") { cluster.usage(member) } else { Ok(Usage::default()) };
    (0..MEMBERS.into()).map(usage).collect()
}

/// Waits until all members are idle, for at most `limit`. Returns whether they are.
pub(super) async fn settle(cluster: &Cluster, limit: Duration) -> Result<bool, Error> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let before = usages(cluster)?;
        sleep(WINDOW).await;
        if usages(cluster)?.iter().zip(before).all(|(after, before)| {
            after.cpu < before.cpu + IDLE_CPU
                && after.written_bytes < before.written_bytes + IDLE_WRITTEN_BYTES
        }) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn run(
    plan: &Plan,
    cluster: &mut Cluster,
    round: u16,
    duration: Duration,
) -> Result<Round, Error> {
    let leader = if matches!(cluster.system, System::Floor) { 0 } else { cluster.wait_for_leader().await? };
    let mut generator = Generator::connect(plan, cluster, leader, round).await?;
    generator.run((duration / 5).min(Duration::from_secs(1))).await?;
    settle(cluster, SETTLE_MAX).await?;

    let syncs = cluster.log_syncs().await;
    let before = usages(cluster)?;
    let packets = sent_packets();
    let measurement = generator.run(duration).await?;
    let packets = packets.zip(sent_packets());
    let settled = settle(cluster, SETTLE_MAX).await?;
    let after = usages(cluster)?;
    let syncs = syncs.zip(cluster.log_syncs().await);

    let requests = measurement.answered.max(1) as f64;
    let per_request = |(before, after): (u64, u64)| after.saturating_sub(before) as f64 / requests;
    let switches = |usages: &[Usage]| usages.iter().map(|usage| usage.switches).sum::<u64>();
    let switches = cfg!(target_os = "linux").then(|| (switches(&before), switches(&after)));
    let cpu = Vec::from_iter(after.iter().zip(&before).map(|(after, before)| after.cpu - before.cpu));
    let consensus = after[leader].consensus_cpu.zip(before[leader].consensus_cpu);
    let consensus = consensus.filter(|_| matches!(cluster.system, System::Dkv(_) | System::Baseline(_)));
    Ok(Round {
        cpu_micros: 1e6 * cpu.iter().sum::<Duration>().as_secs_f64() / requests,
        switches: switches.map(per_request),
        packets: packets.map(per_request),
        log_syncs: syncs.map(per_request),
        measurement,
        peak_mib: Spread::of(after.iter().map(|usage| usage.peak_bytes as f64 / MIB)).max,
        consensus_percent: consensus
            .map(|(after, before)| 100.0 * after.saturating_sub(before).div_duration_f64(cpu[leader])),
        settled,
    })
}
