//! Measures what sharding costs: for puts, for transactions over two groups, during a move, at rest, and as members are
//! added. All members share this machine, so only the CPU time per request says anything about scaling.

use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::time::sleep;

use super::cluster::{Cluster, MEMBERS, System, wait_for_history};
use super::load::{Clients, Connections, Load, Measurement, Operation, measure};
use super::{Error, Setup, request};
use crate::cli::up::data_directory;
use crate::server::proto::dkv::{Action, ChangeRequest, ChangeResponse, ClusterReport, GroupReport};
use crate::server::proto::method;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_600;

/// The groups of the cluster that is compared with an unsharded one, and of the idle one.
pub(crate) const GROUPS: u16 = 4;
pub(crate) const IDLE_GROUPS: u16 = 64;

/// How many clients write the same two keys.
pub(crate) const HOT_CLIENTS: u16 = 96;

/// The sizes of the clusters that have one group per member, and so three replicas on each.
const SIZES: [u16; 3] = [3, 6, 12];

/// How long a cluster may take to start its groups, or to move slots.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The results.
#[derive(Serialize)]
pub(crate) struct Costs {
    /// Puts from 64 clients.
    pub(crate) unsharded_puts: Measurement,
    pub(crate) sharded_puts: Measurement,
    /// Requests from one client.
    pub(crate) single_put: Measurement,
    pub(crate) two_groups: Measurement,
    /// Transactions over two groups that all write the same two keys.
    pub(crate) hot_keys: Measurement,
    /// Puts from four clients, without a move and while a group is added.
    pub(crate) before_move: Measurement,
    pub(crate) during_move: Measurement,
    /// The mean CPU time of a member with [`IDLE_GROUPS`] replicas and no clients, in percent of a core.
    pub(crate) idle_cpu_percent: f64,
    pub(crate) sizes: Vec<Size>,
}

/// The CPU time per put in a cluster of one size, in microseconds.
#[derive(Serialize)]
pub(crate) struct Size {
    pub(crate) members: u16,
    pub(crate) puts_per_second: f64,
    /// Of all members together.
    pub(crate) total_micros: f64,
    /// Of the busiest member, which limits the cluster.
    pub(crate) busiest_micros: f64,
}

fn load(operation: Operation, clients: u16) -> Load {
    Load { operation, clients, connections: Connections::Shared, value_bytes: 256, keys: 10_000 }
}

fn checked(measurement: Measurement) -> Result<Measurement, Error> {
    measurement.check()?;
    Ok(measurement)
}

/// Waits until no slots move and every group has a leader and all its replicas.
async fn settle(cluster: &mut Cluster) -> Result<(), Error> {
    cluster.wait_for_leader().await?;
    let channel = cluster.connect(0).await?;
    let begun = Instant::now();
    let serves = |group: &GroupReport| {
        let states = || group.replicas.iter().map(|replica| replica.state.as_ref());
        states().all(|state| state.is_some_and(|state| state.applied > 1))
            && states().flatten().any(|state| state.is_leader)
    };
    while begun.elapsed() < SETTLE_TIMEOUT {
        let report: Result<ClusterReport, Error> = request(&channel, method::shards::LIST, ()).await;
        if report.is_ok_and(|report| report.moves.is_empty() && report.groups.iter().all(serves)) {
            return Ok(());
        }
        sleep(Duration::from_millis(200)).await;
    }
    Err(Error::Timeout { what: "starting groups or moving slots", timeout: SETTLE_TIMEOUT })
}

async fn start(setup: Setup<'_>, data: &Path, members: u16, groups: u16) -> Result<Cluster, Error> {
    eprintln!("starting {members} members with {groups} groups");
    let system = System::Sharded { engine: setup.engine, members, groups };
    let mut cluster = Cluster::start(system, data, FIRST_PORT)?;
    settle(&mut cluster).await.map(|()| cluster)
}

async fn size(cluster: &Cluster, members: u16, duration: Duration) -> Result<Size, Error> {
    let clients = Clients::start(load(Operation::Put, 96), &cluster.endpoints(), Duration::ZERO).await?;
    sleep(duration / 5).await;
    let before = clients.completed();
    let (seconds, ()) = cluster.cpu_during(sleep(duration)).await?;
    let puts = (clients.completed() - before).max(1) as f64;
    clients.stop().await.check()?;
    Ok(Size {
        members,
        puts_per_second: puts / duration.as_secs_f64(),
        total_micros: 1e6 * seconds.iter().sum::<f64>() / puts,
        busiest_micros: 1e6 * seconds.into_iter().fold(0.0, f64::max) / puts,
    })
}

/// Runs each load for `duration`, against one cluster at a time. Fails if a request fails.
pub(crate) async fn run(setup: Setup<'_>, duration: Duration) -> Result<Costs, Error> {
    let data = data_directory(setup.data)?;
    let timed = async |cluster: &Cluster, operation, clients| {
        checked(measure(load(operation, clients), &cluster.endpoints(), duration).await?)
    };
    let mut cluster = Cluster::start(System::Dkv(setup.engine), &data, FIRST_PORT)?;
    cluster.wait_for_leader().await?;
    wait_for_history(&cluster.connect(0).await?).await?;
    let unsharded_puts = timed(&cluster, Operation::Put, 64).await?;
    cluster.stop().await;

    let mut cluster = start(setup, &data, MEMBERS, GROUPS).await?;
    let sharded_puts = timed(&cluster, Operation::Put, 64).await?;
    let single_put = timed(&cluster, Operation::Put, 1).await?;
    let two_groups = timed(&cluster, Operation::TwoGroups, 1).await?;
    let hot = Load { keys: 1, ..load(Operation::TwoGroups, HOT_CLIENTS) };
    let hot_keys = checked(measure(hot, &cluster.endpoints(), duration).await?)?;
    let before_move = timed(&cluster, Operation::Put, 4).await?;
    let clients = Clients::start(load(Operation::Put, 4), &cluster.endpoints(), Duration::ZERO).await?;
    let add = ChangeRequest { action: Some(Action::Add(())) };
    let _: ChangeResponse = request(&cluster.connect(0).await?, method::shards::CHANGE, add).await?;
    settle(&mut cluster).await?;
    let during_move = checked(clients.stop().await)?;
    cluster.stop().await;

    let cluster = start(setup, &data, MEMBERS, IDLE_GROUPS).await?;
    let (seconds, ()) = cluster.cpu_during(sleep(duration)).await?;
    let idle_cpu_percent = 100.0 * seconds.iter().sum::<f64>() / f64::from(MEMBERS) / duration.as_secs_f64();
    cluster.stop().await;

    let mut sizes = Vec::new();
    for members in SIZES {
        let cluster = start(setup, &data, members, members).await?;
        sizes.push(size(&cluster, members, duration).await?);
        cluster.stop().await;
    }
    Ok(Costs {
        unsharded_puts,
        sharded_puts,
        single_put,
        two_groups,
        hot_keys,
        before_move,
        during_move,
        idle_cpu_percent,
        sizes,
    })
}
