//! `dkv bench failover`: how long nobody can write after the leader's process was killed.
//!
//! The clock runs from the kill to the first put that is answered by the two who are left. A put that somebody had passed on to
//! the leader waits longer for its outcome, so a new one is sent every few milliseconds. Then the member starts again, and
//! the next round begins when it has caught up.

use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use super::cluster::{Cluster, Data, MEMBERS, System};
use crate::api::messages::{PutRequest, PutResponse};
use crate::client::ask;

/// Between two puts that try whether somebody leads.
const TRY_EVERY: Duration = Duration::from_millis(20);

/// A cluster that takes longer has failed.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// The first member's port for clients, if it is free.
const FIRST_PORT: u16 = 22_579;

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// How many leaders are killed
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    #[command(flatten)]
    data: Data,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Kills one leader after the other, and returns what that cost.
pub(crate) async fn run(arguments: &Arguments) -> Result<String, String> {
    let mut cluster = Cluster::start(System::Dkv, &arguments.data.directory()?, FIRST_PORT)?;
    cluster.has_leader().await?;
    let mut seconds = Vec::new();
    for _ in 0..arguments.rounds {
        seconds.push(round(&mut cluster).await?.as_secs_f64());
    }
    cluster.stop().await?;
    seconds.sort_by(f64::total_cmp);
    let (least, median, most) = (seconds[0], seconds[seconds.len() / 2], seconds[seconds.len() - 1]);
    if arguments.json {
        let object = json!({ "rounds": seconds.len(), "min_s": least, "median_s": median, "max_s": most });
        return Ok(format!("{object}\n"));
    }
    let rounds = seconds.len();
    Ok(format!(
        "{rounds} leaders killed: the next put was committed after {median:.2} s (median), {least:.2} to {most:.2} s\n"
    ))
}

async fn round(cluster: &mut Cluster) -> Result<Duration, String> {
    let leader = cluster.leader().await?;
    cluster.kill(leader).await?;
    let killed = Instant::now();
    let members = cluster.endpoints();
    let mut left = members.endpoints.clone();
    left.remove(leader);
    let (mut tries, mut ticks) = (JoinSet::new(), interval(TRY_EVERY));
    let mut of_whom = left.iter().cycle();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let member = members.only(of_whom.next().expect("two are left"));
                tries.spawn(async move {
                    let put = PutRequest { key: b"failover".to_vec(), ..PutRequest::default() };
                    ask::<_, PutResponse>(&member, "/etcdserverpb.KV/Put", put).await
                });
            }
            Some(tried) = tries.join_next() => if let Ok(Ok(_)) = tried { break },
        }
        if killed.elapsed() > ROUND_TIMEOUT {
            return Err("the members that are left commit nothing".to_owned());
        }
    }
    let took = killed.elapsed();
    drop(tries);
    cluster.restart(leader)?;
    cluster.has_caught_up(leader, (leader + 1) % usize::from(MEMBERS)).await?;
    Ok(took)
}
