//! `dkv bench large`: measures a member that holds more data than it has memory.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;

use crate::cli::print;
use crate::embed::config::engine::{cache_size, engine, size};
use crate::node::EngineKind;
use crate::tools::bench::Error;
use crate::tools::bench::large::{self, Event, Joined, Phase, Point, Report, Settings, Shrunk};
use crate::tools::json;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Engine of the members: redb, fjall or memory
    #[arg(long, value_name = "ENGINE", default_value = "redb", value_parser = engine)]
    engine: EngineKind,
    /// Size of all keys and values
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = data_size)]
    data_bytes: u64,
    /// Size of the data at the first point of the growth curve; each further point doubles it
    #[arg(long, value_name = "SIZE", default_value = "400MiB", value_parser = data_size)]
    first_bytes: u64,
    /// Size of each value, in bytes; values are incompressible
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_bytes: u32,
    /// Write the keys in ascending order instead of a scattered one
    #[arg(long)]
    sequential: bool,
    /// Fail if the resident memory of a member ever exceeds this
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = size)]
    memory_bytes: u64,
    /// Size of each member's cache
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = cache_size)]
    cache_bytes: u64,
    /// Puts per second while the second member catches up
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Size of the range that one request deletes; at most 32MiB, the limit of a member on disk
    #[arg(long, value_name = "SIZE", default_value = "4MiB", value_parser = delete_size)]
    delete_bytes: u64,
    /// The disk space has settled when it has not changed for this long
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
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
    /// Print one JSON object; the results also go to standard error as they arrive
    #[arg(long)]
    json: bool,
}

/// The JSON output. After a failure it has the results up to then.
#[derive(Serialize)]
struct Output {
    engine: String,
    value_bytes: u32,
    sequential: bool,
    memory_bytes: u64,
    cache_bytes: u64,
    #[serde(flatten)]
    report: Report,
    error: Option<String>,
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
    let Arguments { engine, value_bytes, sequential, memory_bytes, cache_bytes, json, .. } = *arguments;
    let settings = Settings {
        engine,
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
    let (heading, status) = (Cell::new(heading(&settings)), Cell::new(ExitCode::SUCCESS));
    let output = |text: &str| print(text).unwrap_or_else(|failure| status.set(failure));
    let notify = |event: Event<'_>| {
        let text = heading.take() + &describe(&event);
        if json { eprint!("{text}") } else { output(&text) }
    };
    let mut report = Report::default();
    let result = large::run(&settings, &mut report, &notify).await;
    if json {
        let (engine, error) = (engine.to_string(), result.as_ref().err().map(Error::to_string));
        output(&json::line(&Output {
            engine,
            value_bytes,
            sequential,
            memory_bytes,
            cache_bytes,
            report,
            error,
        }));
    }
    result.map(|()| status.get())
}

fn heading(
    Settings { engine, value_bytes, is_sequential, memory_bytes, cache_bytes, .. }: &Settings,
) -> String {
    format!(
        "{engine}, values of {value_bytes} bytes in {} order, cache {:.0} MiB, memory limit {:.0} MiB\n\n  \
         data MiB  disk MiB  fill MiB/s  retries  peak memory MiB  restart s\n",
        if *is_sequential { "ascending" } else { "scattered" },
        mib(*cache_bytes),
        mib(*memory_bytes),
    )
}

fn describe(event: &Event<'_>) -> String {
    match event {
        Event::Point(Point {
            data_bytes,
            disk_bytes,
            fill_bytes_per_second,
            retries,
            peak_memory_bytes,
            restart_s,
        }) => {
            let [data, disk, rate, memory] =
                [*data_bytes, *disk_bytes, *fill_bytes_per_second as u64, *peak_memory_bytes].map(mib);
            let restart = restart_s.map_or("-".to_owned(), |seconds| format!("{seconds:.2}"));
            format!("{data:>10.0}{disk:>10.0}{rate:>12.1}{retries:>9}{memory:>17.0}{restart:>11}\n")
        }
        Event::Joined(Joined { seconds, puts, revision, hash, peak_memory_bytes }) => {
            let [leader, new] = peak_memory_bytes.map(mib);
            format!(
                "\nan empty member caught up in {seconds:.1} s\n  \
                 {:.0} puts per second meanwhile: p50 {:.1} ms, p99 {:.1} ms, max {:.0} ms\n  \
                 both members have the hash {hash} at revision {revision}\n  \
                 peak memory: {leader:.0} MiB on the leader, {new:.0} MiB on the new member\n",
                puts.per_second, puts.p50_ms, puts.p99_ms, puts.max_ms,
            )
        }
        Event::Shrunk(Shrunk { live_bytes, delete_s, settle_s, probes, members }) => {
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
    }
}
