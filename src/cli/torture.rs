//! `dkv torture`: injects faults into a cluster of real processes and checks the clients' history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::{FAILED, USAGE, fail, print};
use crate::tools::torture::{
    INTERRUPTED, Kind, Options, Outcomes, REPORT, Trouble, members, prepare, report, torture, unused,
};

/// The harness could not do its work.
const HARNESS: u8 = 3;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// How long things go wrong; what was begun is brought to its end
    #[arg(long, default_value_t = 1.0, value_parser = minutes)]
    minutes: f64,
    /// What is drawn: which faults, and what clients ask for [default: another one each time]
    #[arg(long, value_parser = super::sim::seed)]
    seed: Option<u64>,
    /// How many members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// How many clients
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=256))]
    clients: u16,
    /// What may go wrong [default: everything]
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Members take a snapshot after so many entries
    #[arg(long, value_name = "ENTRIES", default_value_t = 500)]
    snapshot_count: u64,
    /// Members record what happens to their consensus, in `recordings` below --out, for `dkv replay`
    #[arg(long)]
    record: bool,
    /// Where the history, the report and all that members keep go [default: torture-SEED, with a number if that is there]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    /// The program whose `serve` is started [default: this one]
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse().ok().filter(|minutes| (0.01..=10_000.0).contains(minutes));
    minutes.ok_or_else(|| "between 0.01 and 10000".to_owned())
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let seed = match arguments.seed.map_or_else(getrandom::u64, Ok) {
        Ok(seed) => seed,
        Err(error) => return fail(HARNESS, &error),
    };
    let folder = arguments.out.clone().unwrap_or_else(|| unused(&format!("torture-{seed}")));
    if let Err(reason) = prepare(&folder) {
        return fail(USAGE, &reason);
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(HARNESS, &error),
    };
    let Arguments { minutes, nodes, clients, snapshot_count, record, json, .. } = *arguments;
    let (faults, server) = (arguments.faults.clone(), arguments.server.clone());
    let options = Options { minutes, nodes, clients, faults, snapshot_count, record, json, server };
    let outcomes = match runtime.block_on(torture(&options, seed, &folder)) {
        Ok(outcomes) => outcomes,
        Err(Trouble::Harness(reason)) => return fail(HARNESS, &format_args!("the harness failed: {reason}")),
        Err(Trouble::System(reason)) => return fail(FAILED, &reason),
    };
    conclude(arguments, &outcomes, &folder)
}

/// Says what became of it.
fn conclude(arguments: &Arguments, outcomes: &Outcomes, folder: &Path) -> ExitCode {
    let report = folder.join(REPORT);
    if let Err(error) = fs::write(&report, report::html(outcomes)) {
        return fail(HARNESS, &format_args!("the harness failed: {}: {error}", report.display()));
    }
    let is_clean = outcomes.findings.is_empty();
    if is_clean {
        // What members kept is of use to find out what went wrong, and nothing did.
        members::clear(folder);
    }
    let summary = report::Summary::of(outcomes);
    let text = if arguments.json { summary.json(outcomes, folder) } else { summary.text(outcomes, folder) };
    match (print(&text), is_clean) {
        (_, false) => ExitCode::from(FAILED),
        (Err(ended), true) => ended,
        (Ok(()), true) if outcomes.is_interrupted => ExitCode::from(INTERRUPTED),
        (Ok(()), true) => ExitCode::SUCCESS,
    }
}
