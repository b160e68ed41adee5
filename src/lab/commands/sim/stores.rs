//! `dkv sim stores`: runs the storage code through the faults of many seeds, or prints the steps of one.

use std::env;
use std::process::ExitCode;

use nix::unistd::{AccessFlags, access};
use serde::Serialize;

use super::{SharedFlags, exit_status};
use crate::cli::interrupt;
use crate::cli::output::{USAGE, fail, json, print};
use crate::lab::campaign::Campaign;
use crate::lab::campaign::stores::{self, Plan, Totals};
use crate::sim::servers::Turns;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps per seed
    #[arg(long, default_value_t = stores::STEPS, value_parser = clap::value_parser!(u64).range(1..=2000))]
    steps: u64,
    /// Run only these steps, counted from 0, as in 3,10-12, or none
    #[arg(long, value_name = "LIST")]
    only: Option<Turns>,
    #[command(flatten)]
    shared: SharedFlags,
}

#[derive(Serialize)]
struct TotalsJson<'a> {
    #[serde(flatten)]
    totals: &'a Totals,
    interrupted: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Arguments { seeds, steps, ref only, ref shared } = *arguments;
    let SharedFlags { seed, threads, trace, json } = *shared;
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
    exit_status(totals.failure.as_ref(), interrupted, printed.and_then(|()| print(&summary)))
}
