//! `dkv sim logs`: runs simulations whose members also write the server's WAL, and prints the totals.

use std::process::ExitCode;

use serde::Serialize;

use super::exit_status;
use crate::cli::interrupt;
use crate::cli::output::{json, print};
use crate::lab::campaign::format::grouped;
use crate::lab::campaign::progress::{Progress, ProgressReport};
use crate::lab::campaign::wal::Tally;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = super::seed)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 200,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Steps per seed; the last recovery phase is always completed
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    steps: u64,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct TotalsJson<'a> {
    seeds: u64,
    batches: u64,
    recoveries: u64,
    torn: u64,
    interrupted: bool,
    failure: Option<&'a str>,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Arguments { seed: first, seeds, steps, json } = *arguments;
    interrupt::watch();
    let mut progress = Progress::new(seeds.saturating_mul(steps), !json);
    let mut tally = Tally::default();
    let mut failure = None;
    for seed in (0..seeds).map(|place| first.wrapping_add(place)) {
        if interrupt::is_requested() {
            break;
        }
        match tally.add(seed, steps, interrupt::is_requested) {
            Ok(true) => {}
            Ok(false) => break,
            Err(reason) => {
                failure = Some(format!("seed {seed}: {reason}"));
                break;
            }
        }
        let worked = tally.seeds * steps;
        progress.show(&ProgressReport {
            seeds: tally.seeds,
            seeds_wanted: seeds,
            steps: worked,
            worked,
            failures: 0,
        });
    }
    progress.finish();
    let is_interrupted = interrupt::is_requested();
    let Tally { seeds, batches, recoveries, torn } = tally;
    let printed = if json {
        let failure = failure.as_deref();
        print(&json::line(&TotalsJson {
            seeds,
            batches,
            recoveries,
            torn,
            interrupted: is_interrupted,
            failure,
        }))
    } else {
        let [seeds, batches, recoveries, torn] = [seeds, batches, recoveries, torn].map(grouped);
        let interrupted = if is_interrupted { "interrupted: " } else { "" };
        print(&format!(
            "{interrupted}{seeds} runs wrote {batches} batches; {recoveries} logs were recovered after a \
             crash, {torn} of them after an interrupted batch\n"
        ))
    };
    exit_status(failure.as_ref(), is_interrupted, printed)
}
