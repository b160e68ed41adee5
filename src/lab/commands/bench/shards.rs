//! `dkv bench shards`: prints what sharding costs.

use std::time::Duration;

use super::LocalArguments;
use crate::cli::output::json;
use crate::lab::bench::shards::{self, Costs, GROUPS, HOT_CLIENTS, IDLE_GROUPS, Size};
use crate::lab::bench::{Error, MEMBERS};
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Duration of each load
    #[arg(long, default_value_t = 5, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    #[command(flatten)]
    local: LocalArguments,
}

pub(super) async fn run(Arguments { seconds, local }: &Arguments) -> Result<String, Error> {
    let costs = shards::run(local.setup(), Duration::from_secs(*seconds)).await?;
    if local.json {
        return Ok(json::line(&costs));
    }
    let Costs { unsharded_puts, sharded_puts, single_put, two_groups, before_move, during_move, .. } = &costs;
    let sharded = sharded_puts.per_second;
    let unsharded = unsharded_puts.per_second;
    let two = two_groups.p50_ms;
    let one = single_put.p50_ms;
    let mut text = format!(
        "{MEMBERS} members with {GROUPS} groups on this machine, engine {}\n\
         puts from 64 clients: {sharded:.0} per second, {:.2} times the unsharded {unsharded:.0}\n\
         transaction over two groups: {two:.2} ms, {:.1} times a put's {one:.2} ms (medians)\n\
         {HOT_CLIENTS} clients on the same two keys: {:.0} transactions per second, the slowest in {:.0} ms\n\
         slowest put while a group is added: {:.0} ms, and {:.0} ms without a move\n\
         idle member with {IDLE_GROUPS} groups: {:.1} % of a core\n\n\
         members and groups  puts per second  CPU per put: all members  busiest member\n",
        local.engine,
        sharded / unsharded,
        two / one,
        costs.hot_keys.per_second,
        costs.hot_keys.max_ms,
        during_move.max_ms,
        before_move.max_ms,
        costs.idle_cpu_percent,
    );
    for Size { members, puts_per_second, total_micros, busiest_micros } in &costs.sizes {
        text += &format!(
            "{members:>18}{puts_per_second:>17.0}{total_micros:>23.0} µs{busiest_micros:>13.1} µs\n"
        );
    }
    Ok(text)
}
