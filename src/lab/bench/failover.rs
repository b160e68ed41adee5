//! Measures how long writes are unavailable after the leader's process is killed.
//!
//! The clock runs from just before the kill to the first put that a remaining member acknowledges. A put that was forwarded
//! to the dead leader waits longer for its result, so a new put is sent every few milliseconds, on connections that are
//! already open. The next round begins when the killed member has restarted and caught up. etcd gets the same client.

use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::transport::Channel;

use super::cluster::{Cluster, MEMBERS, System};
use super::{Error, Setup, request};
use crate::cli::up::data_directory;
use crate::server::proto::{PutRequest, PutResponse, method};

/// The interval between two puts.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// How long a cluster rests before a kill, so that the member that was restarted has all its connections.
const REST: Duration = Duration::from_secs(1);

/// The default heartbeat interval of both systems.
const HEARTBEAT: Duration = Duration::from_millis(100);

/// A failover that takes longer fails the benchmark.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 22_579;

/// The failover times of one system, in seconds.
#[derive(Serialize)]
pub(crate) struct Pauses {
    pub(crate) min_s: f64,
    pub(crate) median_s: f64,
    pub(crate) max_s: f64,
}

/// The failover times of etcd, and those of dkv divided by them.
#[derive(Serialize)]
pub(crate) struct Comparison {
    pub(crate) etcd_version: String,
    pub(crate) etcd: Pauses,
    pub(crate) median_ratio: f64,
    pub(crate) max_ratio: f64,
    /// dkv's slowest failover divided by etcd's median.
    pub(crate) max_to_median_ratio: f64,
}

#[derive(Serialize)]
pub(crate) struct Failover {
    pub(crate) rounds: u16,
    #[serde(flatten)]
    pub(crate) dkv: Pauses,
    /// `None` unless etcd was measured too.
    #[serde(flatten)]
    pub(crate) comparison: Option<Comparison>,
}

/// Kills the leader `rounds` times, which must be at least 1. Only one cluster runs at a time.
pub(crate) async fn run(setup: Setup<'_>, rounds: u16, with_etcd: bool) -> Result<Failover, Error> {
    // etcd goes first, so that a missing program is reported at once.
    let etcd = if with_etcd { Some(measure(System::Etcd, setup, rounds).await?) } else { None };
    let (_, dkv) = measure(System::Dkv(setup.engine), setup, rounds).await?;
    let comparison = etcd.map(|(etcd_version, etcd)| Comparison {
        etcd_version,
        median_ratio: dkv.median_s / etcd.median_s,
        max_ratio: dkv.max_s / etcd.max_s,
        max_to_median_ratio: dkv.max_s / etcd.median_s,
        etcd,
    });
    Ok(Failover { rounds, dkv, comparison })
}

/// Returns the version of a system and its failover times.
async fn measure(system: System, setup: Setup<'_>, rounds: u16) -> Result<(String, Pauses), Error> {
    let mut cluster = Cluster::start(system, &data_directory(setup.data)?, FIRST_PORT)?;
    let leader = cluster.wait_for_leader().await?;
    let version = cluster.status(leader).await?.version;
    let mut seconds = Vec::new();
    for number in 0..rounds {
        // A member catches up at a heartbeat. A fixed rest would put every kill at the same point between two of them.
        sleep(REST + HEARTBEAT * u32::from(number) / u32::from(rounds)).await;
        seconds.push(round(&mut cluster).await?.as_secs_f64());
    }
    cluster.stop().await;
    seconds.sort_by(f64::total_cmp);
    let min_s = seconds[0];
    let median_s = seconds[seconds.len() / 2];
    let max_s = seconds[seconds.len() - 1];
    Ok((version, Pauses { min_s, median_s, max_s }))
}

async fn put(channel: Channel) -> Result<PutResponse, Error> {
    let put = PutRequest { key: b"failover".to_vec(), ..PutRequest::default() };
    request(&channel, method::kv::PUT, put).await
}

/// Kills the leader of three members, and restarts it after the failover.
pub(super) async fn round(cluster: &mut Cluster) -> Result<Duration, Error> {
    let leader = cluster.wait_for_leader().await?;
    let mut remaining = Vec::new();
    for member in (0..cluster.endpoints().endpoints.len()).filter(|member| *member != leader) {
        remaining.push(cluster.connect(member).await?);
    }
    let killed = Instant::now();
    // The puts wait for the exit, because the leader could still commit an earlier one.
    cluster.kill(leader).await;
    let mut puts = JoinSet::new();
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut channels = remaining.iter().cycle();
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(puts.spawn(put(channels.next().expect("two members remain").clone()))),
            Some(put) = puts.join_next() => if let Ok(Ok(_)) = put { break },
        }
        if killed.elapsed() > ROUND_TIMEOUT {
            return Err(Error::NoFailover { timeout: ROUND_TIMEOUT });
        }
    }
    let elapsed = killed.elapsed();
    drop(puts);
    cluster.restart(leader, (leader + 1) % usize::from(MEMBERS)).await?;
    Ok(elapsed)
}
