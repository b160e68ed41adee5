//! `dkv bench`: measures the throughput and latency of a dkv or etcd cluster.

mod auth;
mod compare;
mod engine;
mod floor;
mod large;
mod large_table;
mod regions;
mod shards;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;

use crate::cli::output::{FAILED, fail, fail_with_report, json, print};
use crate::lab::bench::catch_up::{self, CatchUp};
use crate::lab::bench::failover::{self, Comparison, Failover, Pauses};
use crate::lab::bench::keys::{self, List};
use crate::lab::bench::leases::{self, Leases};
use crate::lab::bench::load::{self, Connections, Load, Measurement, Operation};
use crate::lab::bench::side_by_side::SideBySide;
use crate::lab::bench::transports::{self, Transports};
use crate::lab::bench::watch::{self, FanOut};
use crate::lab::bench::{Error, MEMBERS, Setup};
use crate::server::client::Endpoints;
use crate::server::embed::config;
use crate::server::embed::config::engine::size_in;
use crate::server::node::EngineKind;
use crate::server::node::durations::{Unit, time_in};

/// The exit status after Ctrl-C.
const INTERRUPTED: u8 = 130;

#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Measure single-key puts
    Put(LoadArguments),
    /// Measure linearizable single-key reads
    Get(LoadArguments),
    /// Measure serializable single-key reads
    Sget(LoadArguments),
    /// Measure transactions that each compare and put one key
    Txn(LoadArguments),
    /// Measure a mix of 10% puts and 90% linearizable reads
    Mixed(LoadArguments),
    /// Start three etcd members and three dkv members on this machine, and run the same loads against both
    #[command(after_long_help = include_str!("../help/bench-compare.md"))]
    Compare(compare::Arguments),
    /// Answer reads without consensus and disk, until standard input ends
    #[command(hide = true)]
    Floor(floor::Arguments),
    /// Compare local etcd and dkv clusters: events per second for many watchers of one prefix
    FanOut(FanOutArguments),
    /// Compare local etcd and dkv clusters: the memory of a member with many watchers of distinct keys
    Watchers(WatchersArguments),
    /// Compare local etcd and dkv clusters: the time to list all keys in pages, with counts, at a past revision
    List(ListArguments),
    /// Compare local etcd and dkv clusters: the CPU time for leases that are kept alive
    Leases(LeasesArguments),
    /// Kill the leader of a local cluster repeatedly, and measure the time until the next commit
    Failover(FailoverArguments),
    /// Restart a lagging follower of a local cluster, and measure the throughput while it catches up
    CatchUp(CatchUpArguments),
    /// Fill a member with more data than it has memory; measure updates, lists, restarts, catch-up and shrinking, also beside etcd
    #[command(after_long_help = include_str!("../help/bench-large.md"))]
    Large(large::Arguments),
    /// Measure the engines without a server: level 0, the block cache, Bloom filters, flushes, and all side by side
    Engine(engine::Arguments),
    /// Measure local sharded clusters: puts, transactions over two groups, moves, idle groups, and CPU time by size
    Shards(shards::Arguments),
    /// Measure the put rate of local clusters whose members use QUIC, against TCP with TLS
    Transports(TransportsArguments),
    /// Measure local clusters with delays between three regions: latency by layout, lease reads, failover and links
    #[command(after_long_help = include_str!("../help/bench-regions.md"))]
    Regions(regions::Arguments),
    /// Measure the throughput and CPU time of local clusters with authentication, against those without
    Auth(auth::Arguments),
}

#[derive(clap::Args, Debug)]
struct TransportsArguments {
    /// Duration of each of the three rounds of each transport
    #[arg(long, default_value_t = 3, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct LoadArguments {
    /// Number of concurrent clients
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: u16,
    /// How the clients reach the endpoints
    #[arg(long, value_enum, default_value_t = Connections::Shared)]
    connections: Connections,
    /// Duration of the measurement
    #[arg(long, default_value_t = 10, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// The arguments of every benchmark that starts its own cluster.
#[derive(clap::Args, Debug)]
struct LocalArguments {
    /// Engine of the dkv members: memory, redb or fjall
    #[arg(long, value_name = "ENGINE", default_value = "memory", value_parser = config::engine::engine)]
    engine: EngineKind,
    /// Directory for temporary data, on a disk that honours fsync [default: dkv in the user's data directory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

impl LocalArguments {
    fn setup(&self) -> Setup<'_> {
        Setup { data: self.data.as_deref(), engine: self.engine }
    }
}

#[derive(clap::Args, Debug)]
struct FanOutArguments {
    /// Number of watchers
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    watchers: u32,
    /// Number of streams, each with its own connection
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=500))]
    streams: u16,
    /// Number of puts, each of which every watcher receives
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    puts: u32,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct WatchersArguments {
    /// Number of watchers, all at one member
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=500_000))]
    watchers: u32,
    /// Number of streams, each with its own connection
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=500))]
    streams: u16,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct ListArguments {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Number of keys in a page
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    page_keys: u32,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct LeasesArguments {
    /// Number of leases
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    leases: u32,
    /// Number of streams, each with its own connection
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=500))]
    streams: u16,
    /// TTL in seconds; a lease is renewed three times per TTL
    #[arg(long, default_value_t = 10, value_parser = time_in::<u16>(Unit::SECONDS, 2..=3600))]
    ttl: u16,
    /// Duration of the measurement
    #[arg(long, default_value_t = 20, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    seconds: u64,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct FailoverArguments {
    /// Number of leaders to kill
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// First do the same to the etcd on the PATH, and print the ratios
    #[arg(long)]
    etcd: bool,
    #[command(flatten)]
    local: LocalArguments,
}

#[derive(clap::Args, Debug)]
struct CatchUpArguments {
    /// Number of puts that the follower misses
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    misses: u64,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 256, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: u16,
    #[command(flatten)]
    local: LocalArguments,
}

/// Runs a benchmark and prints its result. Fails if a request failed.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(FAILED, &error),
    };
    let result = runtime.block_on(async {
        match &arguments.command {
            Command::Put(arguments) => run_load(Operation::Put, arguments).await,
            Command::Get(arguments) => run_load(Operation::Get, arguments).await,
            Command::Sget(arguments) => run_load(Operation::SerializableGet, arguments).await,
            Command::Txn(arguments) => run_load(Operation::Txn, arguments).await,
            Command::Mixed(arguments) => run_load(Operation::Mixed, arguments).await,
            Command::Compare(arguments) => compare::run(arguments).await,
            Command::Floor(arguments) => Ok(floor::run(arguments).await),
            Command::FanOut(arguments) => print_unless_interrupted(run_fan_out(arguments)).await,
            Command::Watchers(arguments) => print_unless_interrupted(run_watchers(arguments)).await,
            Command::List(arguments) => print_unless_interrupted(run_list(arguments)).await,
            Command::Leases(arguments) => print_unless_interrupted(run_leases(arguments)).await,
            Command::Failover(arguments) => print_unless_interrupted(run_failover(arguments)).await,
            Command::CatchUp(arguments) => print_unless_interrupted(run_catch_up(arguments)).await,
            Command::Transports(arguments) => print_unless_interrupted(run_transports(arguments)).await,
            Command::Auth(arguments) => print_unless_interrupted(auth::run(arguments)).await,
            Command::Regions(arguments) => regions::run(arguments).await,
            Command::Large(arguments) => large::run(arguments).await,
            Command::Engine(arguments) => engine::run(arguments).await,
            Command::Shards(arguments) => print_unless_interrupted(shards::run(arguments)).await,
        }
    });
    result.unwrap_or_else(|error| match error {
        Error::Interrupted => ExitCode::from(INTERRUPTED),
        error => fail_with_report(FAILED, &error),
    })
}

async fn print_unless_interrupted(
    benchmark: impl Future<Output = Result<String, Error>>,
) -> Result<ExitCode, Error> {
    tokio::select! {
        output = benchmark => Ok(print(&output?).err().unwrap_or(ExitCode::SUCCESS)),
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(INTERRUPTED)),
    }
}

/// The JSON output of a single load.
#[derive(Serialize)]
struct LoadReport<'a> {
    clients: u16,
    #[serde(flatten)]
    measurement: &'a Measurement,
}

async fn run_load(operation: Operation, arguments: &LoadArguments) -> Result<ExitCode, Error> {
    let LoadArguments { clients, connections, seconds, value_bytes, keys, json, ref endpoints } = *arguments;
    let load = Load { operation, clients, connections, value_bytes, keys };
    let measurement = &load::measure(load, endpoints, Duration::from_secs(seconds)).await?;
    let Measurement { per_second, seconds, p50_ms, p99_ms, p999_ms, max_ms, .. } = measurement;
    let output = if json {
        json::line(&LoadReport { clients, measurement })
    } else {
        format!(
            "{per_second:.0} requests per second, {clients} clients, {seconds:.1} s\n\
             latency  p50 {p50_ms:.2} ms  p99 {p99_ms:.2} ms  p99.9 {p999_ms:.2} ms  max {max_ms:.2} ms\n"
        )
    };
    if let Err(status) = print(&output) {
        return Ok(status);
    }
    measurement.check()?;
    Ok(ExitCode::SUCCESS)
}

async fn run_transports(
    TransportsArguments { seconds, local }: &TransportsArguments,
) -> Result<String, Error> {
    let rates = transports::run(local.setup(), Duration::from_secs(*seconds)).await?;
    if local.json {
        return Ok(json::line(&rates));
    }
    let Transports { quic_per_second, tcp_per_second, ratio } = rates;
    let Load { clients, value_bytes, .. } = transports::LOAD;
    let rounds = transports::ROUNDS;
    Ok(format!(
        "QUIC          {quic_per_second:>8.0} puts per second\n\
         TCP with TLS  {tcp_per_second:>8.0} puts per second\n\
         QUIC/TCP      {ratio:>8.2}\n\n\
         {MEMBERS} members on this machine, {clients} clients, values of {value_bytes} bytes; median of {rounds} \
         rounds of {seconds} s\n"
    ))
}

/// A row of a table: its name, its number of decimal places, and its figure.
type Figure<T> = (&'static str, usize, fn(&T) -> f64);

/// The results of both systems as JSON, or as a table of `figures` above a description of the workload.
fn report<T: Serialize>(
    results: &SideBySide<T>,
    local: &LocalArguments,
    figures: &[Figure<T>],
    workload: &str,
) -> String {
    if local.json {
        return json::line(results);
    }
    let mut text =
        format!("{:<22}{:>14}{:>14}  dkv/etcd\n", "", "dkv", format!("etcd {}", results.etcd_version));
    for (name, decimals, figure) in figures {
        let dkv = figure(&results.dkv);
        let etcd = figure(&results.etcd);
        let ratio = if etcd > 0.0 { format!("{:.2}", dkv / etcd) } else { "-".to_owned() };
        text += &format!("{name:<22}{dkv:>14.decimals$}{etcd:>14.decimals$}{ratio:>10}\n");
    }
    format!("{text}\n{MEMBERS} members each on this machine, engine {}; {workload}\n", local.engine)
}

async fn run_fan_out(arguments: &FanOutArguments) -> Result<String, Error> {
    let FanOutArguments { watchers, streams, puts, value_bytes, ref local } = *arguments;
    let results = watch::fan_out(local.setup(), FanOut { watchers, streams, puts, value_bytes }).await?;
    Ok(report(
        &results,
        local,
        &[("events per second", 0, |of| of.events_per_second), ("seconds", 2, |of| of.seconds)],
        &format!("{watchers} watchers of one prefix, {puts} puts of {value_bytes} bytes"),
    ))
}

async fn run_watchers(
    WatchersArguments { watchers, streams, local }: &WatchersArguments,
) -> Result<String, Error> {
    let results = watch::memory(local.setup(), *watchers, *streams).await?;
    Ok(report(
        &results,
        local,
        &[
            ("MiB before", 1, |of| of.before_mib),
            ("MiB with watchers", 1, |of| of.resident_mib),
            ("bytes per watcher", 0, |of| of.bytes_per_watcher),
        ],
        &format!("resident memory of the member that has all {watchers} watchers"),
    ))
}

async fn run_list(arguments: &ListArguments) -> Result<String, Error> {
    let ListArguments { keys, page_keys, value_bytes, ref local } = *arguments;
    let results = keys::list(local.setup(), List { keys, page_keys, value_bytes }).await?;
    Ok(report(
        &results,
        local,
        &[("seconds", 2, |of| of.seconds), ("keys per second", 0, |of| of.keys_per_second)],
        &format!("{keys} keys with values of {value_bytes} bytes, in pages of {page_keys}"),
    ))
}

async fn run_leases(arguments: &LeasesArguments) -> Result<String, Error> {
    let LeasesArguments { leases, streams, ttl, seconds, ref local } = *arguments;
    let load = Leases { leases, streams, ttl_seconds: ttl, duration: Duration::from_secs(seconds) };
    let results = leases::run(local.setup(), load).await?;
    Ok(report(
        &results,
        local,
        &[
            ("CPU, % of one core", 1, |of| of.cpu_percent),
            ("renewals per second", 0, |of| of.renewals_per_second),
        ],
        &format!("CPU time of all members over {seconds} s, {leases} leases with a TTL of {ttl} s"),
    ))
}

async fn run_failover(
    FailoverArguments { rounds, etcd, local }: &FailoverArguments,
) -> Result<String, Error> {
    let result = failover::run(local.setup(), *rounds, *etcd).await?;
    if local.json {
        return Ok(json::line(&result));
    }
    let describe =
        |Pauses { min_s, median_s, max_s }| format!("{median_s:.3} s (median), {min_s:.3} to {max_s:.3} s");
    let Failover { rounds, dkv, comparison } = result;
    let mut text = format!("{rounds} leaders killed: the next put was committed after {}\n", describe(dkv));
    if let Some(Comparison { etcd_version, etcd, median_ratio, max_ratio, max_to_median_ratio }) = comparison
    {
        text += &format!(
            "etcd {etcd_version}: {}\n\
             dkv/etcd: median {median_ratio:.3}, slowest {max_ratio:.3}, dkv's slowest to etcd's median \
             {max_to_median_ratio:.3}\n",
            describe(etcd)
        );
    }
    Ok(text)
}

async fn run_catch_up(arguments: &CatchUpArguments) -> Result<String, Error> {
    let CatchUpArguments { misses, value_bytes, keys, clients, ref local } = *arguments;
    let load =
        Load { operation: Operation::Put, clients, connections: Connections::Shared, value_bytes, keys };
    let result = catch_up::run(local.setup(), load, misses).await?;
    if local.json {
        return Ok(json::line(&result));
    }
    let CatchUp { before_per_second, without_per_second, during_per_second, catch_up_s, loss } = result;
    Ok(format!(
        "{before_per_second:.0} puts per second with all members, {without_per_second:.0} while a follower \
         was down and missed {misses} puts\n{during_per_second:.0} puts per second during its catch-up of \
         {catch_up_s:.1} s: {:.2} times the rate with all members\n",
        1.0 - loss,
    ))
}
