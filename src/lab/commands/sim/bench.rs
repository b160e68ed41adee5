//! `dkv sim bench`: prints the speed and the memory use of the simulation.

use std::process::ExitCode;

use crate::cli::output::{FAILED, fail_with_report, print};
use crate::lab::campaign::bench::measure;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Number of steps in the long run
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Number of short runs, of 2000 steps each
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Number of times to repeat each measurement
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    repetitions: u64,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    crate::cli::output::print_build_warning();
    let Arguments { steps, seeds, repetitions, json } = *arguments;
    match measure(steps, seeds, repetitions, json) {
        Ok(output) => print(&output).map_or_else(|status| status, |()| ExitCode::SUCCESS),
        Err(failure) => fail_with_report(FAILED, &failure),
    }
}
