//! `dkv sim stores`: runs the storage code through the faults of many seeds, or prints the steps of one.

use std::env;
use std::process::ExitCode;

use nix::unistd::{AccessFlags, access};
use serde::Serialize;

use crate::cli::interrupt;
use crate::cli::output::{FAILED, USAGE, fail, fail_with_report, json, print};
use crate::lab::campaign::Campaign;
use crate::lab::campaign::stores::{self, Plan, Totals};
use crate::sim::servers::Turns;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = super::seed)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps per seed
    #[arg(long, default_value_t = stores::STEPS, value_parser = clap::value_parser!(u64).range(1..=2000))]
    steps: u64,
    /// Run only these steps, counted from 0, as in 3,10-12, or none
    #[arg(long, value_name = "LIST")]
    only: Option<Turns>,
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
    let Arguments { seed, seeds, steps, ref only, threads, trace, json } = *arguments;
    // A replay that silently left out steps would pass, and look like a fixed bug.
    if let Some(only) = only
        && only.before(steps) != *only
    {
        return fail(
            USAGE,
            &format_args!("--only {only} goes beyond --steps {steps}: steps are counted from 0"),
        );
    }
    // A directory that cannot be used would look like a failure of a seed.
    let temporary = env::temp_dir();
    if let Err(error) = access(&temporary, AccessFlags::W_OK) {
        return fail(USAGE, &format_args!("cannot write to {}: {error}. Set TMPDIR", temporary.display()));
    }
    interrupt::watch();
    let plan = |seed| Plan { seed, steps, only: only.clone() };
    let mut printed = Ok(());
    let totals = if trace {
        stores::trace(&plan(seed), &mut |line| printed = printed.and_then(|()| print(&format!("{line}\n"))))
    } else {
        let threads = threads.unwrap_or_else(super::cores);
        stores::run(Campaign { first_seed: seed, seeds, steps, threads }, &plan, !json)
    };

    let interrupted = interrupt::is_requested();
    let summary = if json {
        json::line(&TotalsJson { totals: &totals, interrupted })
    } else {
        let prefix = if interrupted { "interrupted: " } else { "" };
        let verdict = if totals.failure.is_none() { "no property was violated\n" } else { "" };
        format!("{prefix}{totals}{verdict}")
    };
    match (&totals.failure, printed.and_then(|()| print(&summary))) {
        (Some(failure), _) => fail_with_report(FAILED, failure),
        (None, _) if interrupted => ExitCode::from(interrupt::STATUS),
        (None, printed) => printed.map_or_else(|status| status, |()| ExitCode::SUCCESS),
    }
}
