//! `dkv bench catch-up`: what it costs the others when a member that was away comes back.
//!
//! Clients put all the time. One member that does not lead is killed, misses so much that the others have dropped from their logs what
//! it needs, and starts again: it gets a snapshot and then what came meanwhile. The rates of puts are compared, before it went and
//! while it catches up.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Data, MEMBERS, System};
use super::{Load, Loop, Running};

/// The first member's port for clients, if it is free.
const FIRST_PORT: u16 = 22_679;

/// How long the rate is measured while all are there.
const BEFORE: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// How many puts the member misses
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    misses: u64,
    /// The size of values, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_bytes: u32,
    /// How many keys there are
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// How many clients ask at once
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: u16,
    #[command(flatten)]
    data: Data,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Puts per second from one moment to another.
struct Rate {
    since: Instant,
    answered: u64,
}

impl Rate {
    fn begin(running: &Running) -> Rate {
        Rate { since: Instant::now(), answered: running.answered() }
    }

    fn end(self, running: &Running) -> f64 {
        (running.answered() - self.answered) as f64 / self.since.elapsed().as_secs_f64()
    }
}

/// Has a member miss something and catch up, and returns what that cost.
pub(crate) async fn run(arguments: &Arguments) -> Result<String, String> {
    let mut cluster = Cluster::start(System::Dkv, &arguments.data.directory()?, FIRST_PORT)?;
    cluster.has_leader().await?;
    let leader = cluster.leader().await?;
    let away = (leader + 1) % usize::from(MEMBERS);
    let mut endpoints = cluster.endpoints();
    endpoints.endpoints.remove(away);
    let options = Loop {
        clients: arguments.clients,
        seconds: 0,
        value_bytes: arguments.value_bytes,
        keys: arguments.keys,
        json: false,
        endpoints,
    };
    let running = Running::start(Load::Put, &options, Duration::ZERO).await?;
    sleep(Duration::from_secs(1)).await;
    let rate = Rate::begin(&running);
    sleep(BEFORE).await;
    let before = rate.end(&running);

    cluster.kill(away).await?;
    let (rate, goal) = (Rate::begin(&running), running.answered() + arguments.misses);
    while running.answered() < goal {
        sleep(Duration::from_millis(20)).await;
    }
    let without = rate.end(&running);

    let (rate, returned) = (Rate::begin(&running), Instant::now());
    cluster.restart(away)?;
    cluster.has_caught_up(away, leader).await?;
    let (during, took) = (rate.end(&running), returned.elapsed().as_secs_f64());

    running.stop().await.check()?;
    cluster.stop().await?;
    let loss = 1.0 - during / before;
    if arguments.json {
        let object = json!({
            "before_per_second": before, "without_per_second": without, "during_per_second": during,
            "catch_up_s": took, "loss": loss,
        });
        return Ok(format!("{object}\n"));
    }
    Ok(format!(
        "{before:.0} puts per second with all members, {without:.0} while one was away and missed {}\n\
         {during:.0} in the {took:.1} s in which it caught up: {:.0} % less than with all\n",
        arguments.misses,
        100.0 * loss,
    ))
}
