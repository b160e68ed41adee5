//! `dkv bench auth`: prints what authentication costs.

use std::time::Duration;

use super::LocalArguments;
use crate::cli::output::json;
use crate::lab::bench::auth::{self, CLIENTS, Row};
use crate::lab::bench::{Error, MEMBERS};
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Duration of each load in each round
    #[arg(long, default_value_t = 2, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    /// Number of rounds, each with and without authentication
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    #[command(flatten)]
    local: LocalArguments,
}

pub(super) async fn run(Arguments { seconds, rounds, local }: &Arguments) -> Result<String, Error> {
    let loads = auth::run(local.setup(), *rounds, Duration::from_secs(*seconds)).await?;
    if local.json {
        return Ok(json::line(&serde_json::json!({ "rounds": rounds, "loads": loads })));
    }
    let mut text = format!(
        "{MEMBERS} members and {CLIENTS} clients on this machine, engine {}, medians over the rounds\n\n\
         authentication      per second: off        on  ratio  members' CPU per request: off         on\n",
        local.engine
    );
    for Row { load, off, on, ratio } in loads {
        text += &format!(
            "{load:<20}{:>15.0}{:>10.0}{ratio:>7.3}{:>28.1} µs{:>8.1} µs\n",
            off.per_second, on.per_second, off.cpu_micros, on.cpu_micros
        );
    }
    Ok(text)
}
