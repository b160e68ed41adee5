//! `dkv bench large`: measures a member that holds more data than it has memory.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;

use super::large_table::{Advantage, name, table};
use crate::cli::output::{USAGE, escape, fail, json, print};
use crate::lab::bench::large::{
    self, Cost, Event, Joined, Phase, Point, Report, Settings, Shrunk, Step, Turn,
};
use crate::lab::bench::{Error, System};
use crate::server::embed::config::engine::{cache_size, engine, size, size_in};
use crate::server::node::EngineKind;
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Engines to measure, one after another: redb, fjall or memory
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', default_value = "redb", value_parser = engine)]
    engine: Vec<EngineKind>,
    /// First run the phases on the etcd on the PATH, except catch-up and shrink, and print the ratios
    #[arg(long)]
    etcd: bool,
    /// Size of all keys and values
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = data_size)]
    data_bytes: u64,
    /// Size of the data at the first point of the growth curve; each further point doubles it
    #[arg(long, value_name = "SIZE", default_value = "400MiB", value_parser = data_size)]
    first_bytes: u64,
    /// Size of each value, in bytes; values are incompressible
    #[arg(long, default_value_t = 4000, value_parser = size_in::<u32>(0..=1_000_000))]
    value_bytes: u32,
    /// Write the keys in ascending order instead of a scattered one
    #[arg(long)]
    sequential: bool,
    /// Fail if the resident memory of a dkv member ever exceeds this
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = size)]
    memory_bytes: u64,
    /// Size of each dkv member's cache
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = cache_size)]
    cache_bytes: u64,
    /// Duration of the phase update
    #[arg(long, default_value_t = 20, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    update_seconds: u64,
    /// Puts per second while the second member catches up
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Size of the range that one request of the phase shrink deletes; at most 32MiB
    #[arg(long, value_name = "SIZE", default_value = "4MiB", value_parser = delete_size)]
    delete_bytes: u64,
    /// The disk space has settled when it has not changed for this long; also the longest wait for background work after a phase
    #[arg(long, default_value_t = 20, value_parser = time_in::<u64>(Unit::SECONDS, 1..=3600))]
    settle_seconds: u64,
    /// Phases to run
    #[arg(
        long,
        value_name = "PHASE,…",
        value_delimiter = ',',
        default_value = "fill,restart,catch-up,shrink"
    )]
    phases: Vec<Phase>,
    /// Directory for temporary data, on a disk that honours fsync [default: dkv in the user's data directory]
    #[arg(long, alias = "data", value_name = "DIRECTORY")]
    directory: Option<PathBuf>,
    /// Lowest port that the members may use
    #[arg(long, default_value_t = 27_500, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Print one JSON object; the results also go to standard error as they arrive
    #[arg(long)]
    json: bool,
}

/// The JSON output. After a failure it has the results up to then.
#[derive(Serialize)]
struct Output<'a> {
    engine: String,
    value_bytes: u32,
    sequential: bool,
    memory_bytes: u64,
    cache_bytes: u64,
    /// The results of the first engine.
    #[serde(flatten)]
    report: &'a Report,
    systems: Vec<SystemOutput<'a>>,
    error: Option<String>,
}

#[derive(Serialize)]
struct SystemOutput<'a> {
    system: String,
    #[serde(flatten)]
    report: &'a Report,
    advantage: Option<Advantage>,
    error: Option<&'a str>,
}

fn data_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?).filter(|bytes| *bytes >= 64 << 10).ok_or("expected at least 64KiB")
}

fn delete_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?).filter(|bytes| *bytes <= 32 << 20).ok_or("expected at most 32MiB")
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let engines = arguments.engine.iter().copied().map(System::Dkv);
    let Arguments { value_bytes, sequential, memory_bytes, cache_bytes, json, .. } = *arguments;
    let settings = Settings {
        systems: arguments.etcd.then_some(System::Etcd).into_iter().chain(engines).collect(),
        port: arguments.port,
        update: Duration::from_secs(arguments.update_seconds),
        data_bytes: arguments.data_bytes,
        first_bytes: arguments.first_bytes,
        value_bytes,
        is_sequential: sequential,
        memory_bytes,
        cache_bytes,
        rate: arguments.rate,
        delete_bytes: arguments.delete_bytes,
        settle: Duration::from_secs(arguments.settle_seconds),
        phases: arguments.phases.clone(),
        directory: arguments.directory.clone(),
    };
    if settings.has(Phase::Delete) && settings.has(Phase::Shrink) {
        return Ok(fail(USAGE, &"the phases delete and shrink remove the same keys: choose one of them"));
    }
    let status = Cell::new(ExitCode::SUCCESS);
    let output = |text: &str| print(text).unwrap_or_else(|failure| status.set(failure));
    let notify = |event: Event<'_>| {
        let text = describe(&event, &settings);
        if json { eprint!("{text}") } else { output(&text) }
    };
    let mut turns = Vec::new();
    let result = large::run(&settings, &mut turns, &notify).await;
    if json {
        let first = turns.get(usize::from(arguments.etcd));
        let empty = Report::default();
        let systems = turns.iter().map(|turn @ Turn { system, report, error }| SystemOutput {
            system: name(*system),
            report,
            advantage: Advantage::of(turn, &turns),
            error: error.as_deref(),
        });
        output(&json::line(&Output {
            engine: arguments.engine.first().map(EngineKind::to_string).unwrap_or_default(),
            value_bytes,
            sequential,
            memory_bytes,
            cache_bytes,
            report: first.map_or(&empty, |turn| &turn.report),
            systems: systems.collect(),
            error: result.as_ref().err().map(Error::to_string),
        }));
    } else if turns.iter().any(|turn| !turn.report.phases.is_empty()) {
        output(&table(&turns));
    }
    result.map(|()| status.get())
}

fn heading(system: System, settings: &Settings) -> String {
    let Settings { systems, value_bytes, is_sequential, memory_bytes, cache_bytes, .. } = settings;
    let limits = match system {
        System::Etcd => String::new(),
        _ => format!(", cache {:.0} MiB, memory limit {:.0} MiB", mib(*cache_bytes), mib(*memory_bytes)),
    };
    format!(
        "{}{}, values of {value_bytes} bytes in {} order{limits}\n\n  \
         data MiB  disk MiB  fill MiB/s  retries  peak memory MiB  restart s\n",
        if systems.first() == Some(&system) { "" } else { "\n" },
        name(system),
        if *is_sequential { "ascending" } else { "scattered" },
    )
}

/// The text that is printed when an event arrives.
fn describe(event: &Event<'_>, settings: &Settings) -> String {
    match event {
        Event::Started(system) => heading(*system, settings),
        Event::Step(Step { phase, cost: Some(Cost { seconds, cpu_s, written_bytes, .. }), .. }) => {
            format!(
                "{phase}: {seconds:.2} s, {cpu_s:.2} s of CPU time, {:.0} MiB written\n",
                mib(*written_bytes)
            )
        }
        Event::Step(Step { phase, error, .. }) => {
            format!("{phase} FAILED: {}\n", escape::line(error.as_deref().unwrap_or_default()))
        }
        Event::Point(point) => point_row(point),
        Event::Joined(joined) => describe_catch_up(joined),
        Event::Shrunk(shrunk) => describe_shrink(shrunk),
    }
}

/// A row of the growth curve, below the [`heading`].
fn point_row(point: &Point) -> String {
    let Point { data_bytes, disk_bytes, fill_bytes_per_second, retries, peak_memory_bytes, restart_s } =
        point;
    let [data, disk, rate, memory] =
        [*data_bytes, *disk_bytes, *fill_bytes_per_second as u64, *peak_memory_bytes].map(mib);
    let restart = restart_s.map_or("-".to_owned(), |seconds| format!("{seconds:.2}"));
    format!("{data:>10.0}{disk:>10.0}{rate:>12.1}{retries:>9}{memory:>17.0}{restart:>11}\n")
}

/// The result of the phase catch-up.
fn describe_catch_up(joined: &Joined) -> String {
    let Joined { seconds, data_bytes, file_copy_s, over_file_copy, puts, revision, hash, peak_memory_bytes } =
        joined;
    let [leader, new] = peak_memory_bytes.map(mib);
    format!(
        "\nan empty member caught up in {seconds:.1} s\n  \
                 a synced file copy of {:.0} MiB took {file_copy_s:.2} s; the catch-up took {over_file_copy:.1} times as long\n  \
                 {:.0} puts per second meanwhile, and {} failed: p50 {:.1} ms, p99 {:.1} ms, max {:.0} ms\n  \
                 both members have the hash {hash} at revision {revision}\n  \
                 peak memory: {leader:.0} MiB on the leader, {new:.0} MiB on the new member\n",
        mib(*data_bytes),
        puts.per_second,
        puts.failed,
        puts.p50_ms,
        puts.p99_ms,
        puts.max_ms,
    )
}

/// The result of the phase shrink.
fn describe_shrink(shrunk: &Shrunk) -> String {
    let Shrunk { live_bytes, delete_s, settle_s, probes, members } = shrunk;
    let mut text = format!(
        "\ndeleted three quarters of the keys in {delete_s:.1} s; {:.0} MiB are left\n  \
                 the disk space settled {settle_s:.1} s after the compaction\n  \
                 longest pause of service: {:.0} ms\n",
        mib(*live_bytes),
        probes.max_ms,
    );
    for member in members {
        text += &format!(
            "  {}: {:.0} MiB on disk, {:.2} times the live data; peak memory {:.0} MiB\n",
            member.name,
            mib(member.disk_bytes),
            member.disk_over_live,
            mib(member.peak_memory_bytes),
        );
    }
    text
}
