//! `dkv torture`: injects faults into a cluster of real processes and checks the clients' history.
//!
//! Exit status 1 means that a guarantee was violated. Status 3 means that the harness failed and nothing is known.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use super::{FAILED, USAGE, engine_flags, fail, print};
use crate::node::EngineKind;
use crate::tools::json;
use crate::tools::supervisor::Engines;
use crate::tools::torture::{self, INTERRUPTED, Kind, Options, Summary};

/// The exit status of a harness failure.
const HARNESS: u8 = 3;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// How long faults are injected; the last fault is completed
    #[arg(long, default_value_t = 1.0, value_parser = minutes)]
    minutes: f64,
    /// Seed of the faults and of the clients' operations [default: random]
    #[arg(long, value_parser = super::sim::seed)]
    seed: Option<u64>,
    /// Number of members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Number of clients
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// Kinds of fault to inject [default: all]
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Engine of all members, or of each one: memory, redb, fjall or disk; members that join take the list in turn
    #[arg(long, value_name = "ENGINE,…", value_delimiter = ',', default_value = "memory", value_parser = engine_flags::engine)]
    engine: Vec<EngineKind>,
    /// Members take a snapshot after this many entries
    #[arg(long, value_name = "ENTRIES", default_value_t = 500)]
    snapshot_count: u64,
    /// Record each member's consensus inputs in `recordings` below --out, for `dkv replay`
    #[arg(long)]
    record: bool,
    /// Directory for the history, the report and the members' data [default: torture-SEED, numbered if that exists]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// Program to run as `PROGRAM serve` for each member [default: this one]
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Start the members on this program of release 0.1.0, upgrade and roll them back one at a time, and then upgrade all
    #[arg(long, value_name = "PROGRAM")]
    upgrade_from: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    let minutes = text.parse().ok().filter(|minutes| (0.01..=10_000.0).contains(minutes));
    minutes.ok_or("must be a number from 0.01 to 10000")
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let engines = Engines { kinds: arguments.engine.clone(), cache_bytes: Some(torture::CACHE_BYTES) };
    if let Err(error) = engines.check(arguments.nodes.into()) {
        return fail(USAGE, &error);
    }
    let seed = match arguments.seed.map_or_else(getrandom::u64, Ok) {
        Ok(seed) => seed,
        Err(error) => {
            return fail(HARNESS, &format_args!("cannot choose a seed, so give one with --seed: {error}"));
        }
    };
    let out = match torture::prepare_output(arguments.out.clone(), seed) {
        Ok(out) => out,
        Err(error) => return fail(USAGE, &error),
    };
    let options = Options {
        seed,
        duration: Duration::from_secs_f64(arguments.minutes * 60.0),
        nodes: usize::from(arguments.nodes),
        clients: arguments.clients,
        faults: arguments.faults.clone(),
        engines,
        snapshot_count: arguments.snapshot_count,
        kept_entries: super::serve::KEEP_ENTRIES,
        record: arguments.record,
        out,
        server: arguments.server.clone(),
        upgrade_from: arguments.upgrade_from.clone(),
        progress_bar: !arguments.json,
    };
    let summary = match torture::run(&options) {
        Ok(summary) => summary,
        Err(error) => return fail(HARNESS, &format_args!("the harness failed: {error}")),
    };
    let output = if arguments.json { json::line(&summary) } else { text(&summary) };
    match print(&output) {
        _ if !summary.findings.is_empty() => ExitCode::from(FAILED),
        Err(status) => status,
        Ok(()) if summary.interrupted => ExitCode::from(INTERRUPTED),
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn text(summary: &Summary) -> String {
    let Summary { seed, answered, per_second, refused, unknown, latency_ms, findings, report, .. } = summary;
    let faults: Vec<_> = summary.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let mut text = format!(
        "{answered} operations answered, {per_second:.0} per second, {refused} refused, {unknown} of unknown outcome\n\
         latency  p50 {:.1} ms  p99 {:.1} ms  max {:.1} ms\nchecked  {}\nfaults   {}\n",
        latency_ms.p50,
        latency_ms.p99,
        latency_ms.max,
        summary.checked,
        if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
    );
    if let Some(stores) = &summary.stores {
        text += &format!("engines  {}: {stores}\n", summary.engines.join(", "));
    }
    for finding in findings {
        text += &format!("\nFOUND: {}\n{}\n", finding.what, finding.detail);
    }
    let verdict = if findings.is_empty() {
        summary.clean_verdict()
    } else {
        "the members' data and logs are kept beside the report".to_owned()
    };
    format!("{text}\n{verdict}; seed {seed}, {report}\n")
}
