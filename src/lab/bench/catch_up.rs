//! Measures how much throughput a cluster loses while a restarted follower catches up.
//!
//! Clients put throughout. A follower is killed and stays down until the others have compacted the entries that it needs.
//! After its restart it receives a snapshot and then the newer entries.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, MEMBERS, System};
use super::load::{Clients, Load};
use super::{Error, Setup};
use crate::cli::up::data_directory;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 22_679;

/// How long the throughput is measured with all members.
const BASELINE: Duration = Duration::from_secs(5);

/// Puts per second before the kill, without the follower, and during its catch-up.
#[derive(Serialize)]
pub(crate) struct CatchUp {
    pub(crate) before_per_second: f64,
    pub(crate) without_per_second: f64,
    pub(crate) during_per_second: f64,
    pub(crate) catch_up_s: f64,
    /// The fraction of the throughput that is lost during the catch-up.
    pub(crate) loss: f64,
}

/// The start of an interval over which throughput is measured.
struct Interval {
    start: Instant,
    completed: u64,
}

impl Interval {
    fn start(clients: &Clients) -> Interval {
        Interval { start: Instant::now(), completed: clients.completed() }
    }

    fn per_second(&self, clients: &Clients) -> f64 {
        (clients.completed() - self.completed) as f64 / self.start.elapsed().as_secs_f64()
    }
}

/// Runs `load` while a follower misses `misses` requests and catches up.
pub(crate) async fn run(setup: Setup<'_>, load: Load, misses: u64) -> Result<CatchUp, Error> {
    let mut cluster = Cluster::start(System::Dkv(setup.engine), &data_directory(setup.data)?, FIRST_PORT)?;
    let leader = cluster.wait_for_leader().await?;
    let follower = (leader + 1) % usize::from(MEMBERS);
    let mut others = cluster.endpoints();
    others.endpoints.remove(follower);
    let clients = Clients::start(load, &others, Duration::ZERO).await?;
    sleep(Duration::from_secs(1)).await;
    let interval = Interval::start(&clients);
    sleep(BASELINE).await;
    let before_per_second = interval.per_second(&clients);

    cluster.kill(follower).await;
    let interval = Interval::start(&clients);
    while clients.completed() < interval.completed + misses {
        sleep(Duration::from_millis(20)).await;
    }
    let without_per_second = interval.per_second(&clients);

    let interval = Interval::start(&clients);
    cluster.restart(follower, leader).await?;
    let during_per_second = interval.per_second(&clients);
    let catch_up_s = interval.start.elapsed().as_secs_f64();

    clients.stop().await.check()?;
    cluster.stop().await;
    let loss = 1.0 - during_per_second / before_per_second;
    Ok(CatchUp { before_per_second, without_per_second, during_per_second, catch_up_s, loss })
}
