//! `dkv sim shards` and `dkv sim links`: simulate many seeds, or print the requests and faults of one.

use std::process::ExitCode;

use serde::Serialize;

use crate::cli::{FAILED, fail_with_report, print};
use crate::tools::campaign::groups::{self, Kind, Totals};
use crate::tools::campaign::{Campaign, interrupt};
use crate::tools::json;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = super::seed)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Number of threads [default: one per core]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    threads: Option<u64>,
    /// Print every request, reply and fault of the first seed, and run no other
    #[arg(long, conflicts_with_all = ["json", "threads"])]
    trace: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct TotalsJson<'a> {
    #[serde(flatten)]
    totals: &'a Totals,
    interrupted: bool,
}

pub(super) fn run(kind: Kind, arguments: &Arguments) -> ExitCode {
    let Arguments { seed, seeds, threads, trace, json } = *arguments;
    interrupt::watch();
    let (mut totals, mut printed) = (Totals::default(), Ok(()));
    if trace {
        let (report, lines) = groups::run_seed(kind, seed, true);
        printed = print(&(lines.join("\n") + "\n"));
        totals.add(kind, seed, report);
    } else {
        // A seed lasts for a fixed virtual time, not for a number of steps.
        let campaign =
            Campaign { first_seed: seed, seeds, steps: 0, threads: threads.unwrap_or_else(super::cores) };
        totals = groups::run(kind, campaign, !json);
    }
    let interrupted = interrupt::is_requested();
    let summary = if json {
        json::line(&TotalsJson { totals: &totals, interrupted })
    } else {
        format!("{}{totals}", if interrupted { "interrupted: " } else { "" })
    };
    match (&totals.failure, printed.and_then(|()| print(&summary))) {
        (Some(failure), _) => fail_with_report(FAILED, failure),
        (None, _) if interrupted => ExitCode::from(interrupt::STATUS),
        (None, printed) => printed.map_or_else(|status| status, |()| ExitCode::SUCCESS),
    }
}
