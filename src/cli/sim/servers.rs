//! `dkv sim servers`: runs only the simulation of whole servers, or prints the steps of its seeds.

use std::process::ExitCode;

use serde::Serialize;

use crate::cli::{FAILED, fail_with_report, print};
use crate::tools::campaign::servers::{self, Totals};
use crate::tools::campaign::{Campaign, interrupt};
use crate::tools::json;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = super::seed)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps per seed; the last round of faults and recovery is always completed
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Number of threads [default: one per core]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    threads: Option<u64>,
    /// Print every step of the first seed, and run no other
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

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Arguments { seed, seeds, steps, threads, trace, json } = *arguments;
    interrupt::watch();
    let (mut totals, mut printed) = (Totals::default(), Ok(()));
    if trace {
        let mut show = |action| printed = printed.and_then(|()| print(&format!("{action}\n")));
        totals.add(servers::run_seed(seed, steps, Some(&mut show)));
    } else {
        let threads = threads.unwrap_or_else(super::cores);
        totals = servers::run(Campaign { first_seed: seed, seeds, steps, threads }, !json);
    }
    let interrupted = interrupt::is_requested();
    let summary = if json {
        json::line(&TotalsJson { totals: &totals, interrupted })
    } else {
        format!("{}{totals}\n{}", if interrupted { "interrupted: " } else { "" }, totals.situations())
    };
    match (&totals.failure, printed.and_then(|()| print(&summary))) {
        (Some(failure), _) => fail_with_report(FAILED, failure),
        (None, _) if interrupted => ExitCode::from(interrupt::STATUS),
        (None, printed) => printed.map_or_else(|status| status, |()| ExitCode::SUCCESS),
    }
}
