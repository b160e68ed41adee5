//! Measures how long writes are unavailable after the leader's process is killed.
//!
//! The clock runs from the kill to the first put that a remaining member acknowledges. A put that was forwarded to the dead
//! leader waits longer for its result, so a new put is sent every few milliseconds. The next round begins when the killed
//! member has restarted and caught up.

use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use super::cluster::{Cluster, MEMBERS, System};
use super::{Error, Setup};
use crate::cli::up::data_directory;
use crate::server::client::submit;
use crate::server::proto::{PutRequest, PutResponse, method};

/// The interval between two puts.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// A failover that takes longer fails the benchmark.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 22_579;

/// The failover times, in seconds.
#[derive(Serialize)]
pub(crate) struct Failover {
    pub(crate) rounds: u16,
    pub(crate) min_s: f64,
    pub(crate) median_s: f64,
    pub(crate) max_s: f64,
}

/// Kills the leader `rounds` times, which must be at least 1.
pub(crate) async fn run(setup: Setup<'_>, rounds: u16) -> Result<Failover, Error> {
    let mut cluster = Cluster::start(System::Dkv(setup.engine), &data_directory(setup.data)?, FIRST_PORT)?;
    let mut seconds = Vec::new();
    for _ in 0..rounds {
        seconds.push(round(&mut cluster).await?.as_secs_f64());
    }
    cluster.stop().await;
    seconds.sort_by(f64::total_cmp);
    let min_s = seconds[0];
    let median_s = seconds[seconds.len() / 2];
    let max_s = seconds[seconds.len() - 1];
    Ok(Failover { rounds, min_s, median_s, max_s })
}

/// Kills the leader of three members, and restarts it after the failover.
pub(super) async fn round(cluster: &mut Cluster) -> Result<Duration, Error> {
    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader).await;
    let killed = Instant::now();
    let mut remaining = cluster.endpoints();
    remaining.endpoints.remove(leader);
    let mut puts = JoinSet::new();
    let mut ticks = interval(PROBE_INTERVAL);
    let mut addresses = remaining.endpoints.iter().cycle();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let member = remaining.only(addresses.next().expect("two members remain"));
                puts.spawn(async move {
                    let put = PutRequest { key: b"failover".to_vec(), ..PutRequest::default() };
                    submit::<_, PutResponse>(&member, method::kv::PUT, put).await
                });
            }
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
