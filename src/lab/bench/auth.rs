//! Measures what authentication costs, in throughput and in the members' CPU time.
//!
//! Clusters with and without authentication take turns in short rounds, so both meet the same conditions. Only one runs at
//! a time. The clients are an ordinary user with one role, because root's requests skip the permission checks.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, System, wait_for_history};
use super::load::{Clients, Connections, Load, Operation};
use super::rounds::{Spread, order};
use super::{Error, Setup, request};
use crate::cli::up::data_directory;
use crate::server::client::{Endpoints, Login, prefix_range};
use crate::server::proto::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    Permission, method, permission,
};

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_300;

pub(crate) const CLIENTS: u16 = 64;

/// The puts come first, so that the reads find keys.
const LOADS: [(&str, Operation); 3] = [
    ("puts", Operation::Put),
    ("linearizable reads", Operation::Get),
    ("serializable reads", Operation::SerializableGet),
];

/// The name of the clients' user and role, and the password in the temporary cluster.
const USER: &str = "bench";

/// The results of one load, as medians over the rounds.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) load: &'static str,
    pub(crate) off: Figures,
    pub(crate) on: Figures,
    /// The throughput with authentication, divided by that without.
    pub(crate) ratio: f64,
}

#[derive(Clone, Copy, Serialize)]
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    /// The CPU time of all members per request.
    pub(crate) cpu_micros: f64,
}

impl Figures {
    fn median(rounds: &[Figures]) -> Figures {
        let median = |of: fn(&Figures) -> f64| Spread::of(rounds.iter().map(of)).median;
        Figures { per_second: median(|round| round.per_second), cpu_micros: median(|round| round.cpu_micros) }
    }
}

async fn enable(cluster: &Cluster) -> Result<Login, Error> {
    let channel = &cluster.connect(0).await?;
    let (key, range_end) = prefix_range(b"bench/");
    let perm = Some(Permission { perm_type: permission::Type::Readwrite.into(), key, range_end });
    () = request(channel, method::auth::ROLE_ADD, AuthRoleAddRequest { name: USER.into() }).await?;
    let grant = AuthRoleGrantPermissionRequest { name: USER.into(), perm };
    () = request(channel, method::auth::ROLE_GRANT_PERMISSION, grant).await?;
    for name in ["root", USER] {
        let add = AuthUserAddRequest { name: name.into(), password: USER.into(), ..Default::default() };
        () = request(channel, method::auth::USER_ADD, add).await?;
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        () = request(channel, method::auth::USER_GRANT_ROLE, grant).await?;
    }
    () = request(channel, method::auth::AUTH_ENABLE, ()).await?;
    Ok(Login::new(USER, USER))
}

async fn measure(
    cluster: &Cluster,
    members: &Endpoints,
    operation: Operation,
    duration: Duration,
) -> Result<Figures, Error> {
    let load = Load {
        operation,
        clients: CLIENTS,
        connections: Connections::Shared,
        value_bytes: 256,
        keys: 10_000,
    };
    let clients = Clients::start(load, members, Duration::ZERO).await?;
    sleep(duration / 4).await;
    let before = clients.completed();
    let begun = Instant::now();
    let (seconds, ()) = cluster.cpu_during(sleep(duration)).await?;
    let requests = (clients.completed() - before).max(1) as f64;
    let elapsed = begun.elapsed();
    clients.stop().await.check()?;
    Ok(Figures {
        per_second: requests / elapsed.as_secs_f64(),
        cpu_micros: 1e6 * seconds.iter().sum::<f64>() / requests,
    })
}

/// Runs each load for `duration` in each of at least one round. Fails if a request fails.
pub(crate) async fn run(setup: Setup<'_>, rounds: u16, duration: Duration) -> Result<Vec<Row>, Error> {
    let data = data_directory(setup.data)?;
    let mut results = LOADS.map(|_| [Vec::new(), Vec::new()]);
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        for is_on in order(round, 2).map(|position| position == 1) {
            let mut cluster = Cluster::start(System::Dkv(setup.engine), &data, FIRST_PORT)?;
            cluster.wait_for_leader().await?;
            wait_for_history(&cluster.connect(0).await?).await?;
            let login = if is_on { enable(&cluster).await? } else { Login::default() };
            let members = Endpoints { login, ..cluster.endpoints() };
            for ((_, operation), results) in LOADS.into_iter().zip(&mut results) {
                results[usize::from(is_on)].push(measure(&cluster, &members, operation, duration).await?);
            }
            cluster.stop().await;
        }
    }
    let rows = LOADS.into_iter().zip(results).map(|((load, _), results)| {
        let [off, on] = results.map(|rounds| Figures::median(&rounds));
        Row { load, off, on, ratio: on.per_second / off.per_second }
    });
    Ok(rows.collect())
}
