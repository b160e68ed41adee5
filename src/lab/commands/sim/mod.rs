//! `dkv sim`: runs seeded simulations with fault injection, or replays one seed.

mod bench;
mod logs;
mod replay;
mod servers;
mod stores;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fmt, fs, thread};

use self::replay::Replay;
use crate::cli::interrupt;
use crate::cli::output::{FAILED, USAGE, fail, fail_with_report, print};
use crate::lab::campaign::scenario_file::{NoScenario, write_scenario};
use crate::lab::campaign::servers::Length;
use crate::lab::campaign::summary::{self, Finding};
use crate::lab::campaign::{self, Campaign, report};
use crate::sim::cluster::Shipped;
use crate::sim::replicas::BriefSessions;
use crate::sim::servers::{Feature, Plan};
use crate::sim::split::Shard;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = seed)]
    seed: u64,
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 10_000,
        value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps per seed; the last recovery phase is always completed
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Number of threads [default: one per core]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1024))]
    threads: Option<u64>,
    /// Print the full report as one JSON object
    #[arg(long)]
    json: bool,
    /// Also print the counts of faults, coverage points, messages and rule outcomes
    #[arg(long)]
    coverage: bool,
    /// Directory for the minimised scenario of each failure
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// Run only part I of N of the seeds; every part needs the same other options
    #[arg(long, value_name = "I/N", default_value_t = Shard::WHOLE)]
    shard: Shard,
    /// Write a report for `cargo model merge` to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Replay one seed and print the final state of its members
    #[arg(long, value_name = "SEED", value_parser = seed,
        conflicts_with_all = ["seed", "seeds", "threads", "json", "out", "shard", "report"])]
    replay: Option<u64>,
    /// Stop the replay at this step, or just after it if several steps form one event
    #[arg(long, value_name = "STEP", requires = "replay")]
    until: Option<u64>,
    /// Print every step of the replay
    #[arg(long, requires = "replay")]
    trace: bool,
}

/// The flags that the simulations of servers and of stores share.
#[derive(clap::Args, Debug)]
struct SharedFlags {
    /// First seed, decimal or hexadecimal with 0x
    #[arg(long, default_value = "0", value_parser = seed)]
    seed: u64,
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

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Simulate with the real write-ahead log, and check its content after every crash
    Logs(logs::Arguments),
    /// Run the real log, snapshots and stores through disk faults, restarts and power cuts
    #[command(after_long_help = include_str!("../help/sim-stores.md"))]
    Stores(stores::Arguments),
    /// Simulate whole servers, each seed with its own combination of features and size limits
    #[command(after_long_help = include_str!("../help/sim-servers.md"))]
    Servers(servers::Arguments),
    /// Simulate sharded clusters, and check their transactions for anomalies while slots move
    #[command(after_long_help = include_str!("../help/sim-shards.md"))]
    Shards(servers::PresetArguments),
    /// Simulate three linked clusters, cut regions off, and check that they converge
    Links(servers::PresetArguments),
    /// Measure steps per second on one thread, and the memory of a long run
    Bench(bench::Arguments),
}

#[derive(Debug, thiserror::Error)]
#[error("a seed must be a number from 0 to {}, decimal or 0x-prefixed hexadecimal", u64::MAX)]
pub(super) struct InvalidSeed;

/// Parses a decimal or hexadecimal seed.
pub(super) fn seed(text: &str) -> Result<u64, InvalidSeed> {
    let hexadecimal = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let (digits, radix) = hexadecimal.map_or((text, 10), |digits| (digits, 16));
    // The parser of the standard library would take a sign too.
    match u64::from_str_radix(digits, radix) {
        Ok(seed) if !digits.starts_with('+') => Ok(seed),
        _ => Err(InvalidSeed),
    }
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        Some(Command::Bench(arguments)) => return bench::run(arguments),
        Some(Command::Logs(arguments)) => return logs::run(arguments),
        Some(Command::Stores(arguments)) => return stores::run(arguments),
        Some(Command::Servers(arguments)) => return servers::run(arguments),
        Some(Command::Shards(arguments)) => return servers::run_preset(Feature::Shards, arguments),
        Some(Command::Links(arguments)) => return servers::run_preset(Feature::Links, arguments),
        None => {}
    }
    // clap waives what an option requires when that conflicts with another one that is there.
    if arguments.replay.is_none() && (arguments.until.is_some() || arguments.trace) {
        return fail(USAGE, &"--until and --trace require --replay SEED");
    }
    interrupt::watch();
    let Arguments { steps, until, trace, coverage, .. } = *arguments;
    match arguments.replay {
        Some(seed) => Replay { seed, steps, until, with_trace: trace, with_coverage: coverage }.run(),
        None => search(arguments),
    }
}

fn cores() -> u64 {
    thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Reports the failure of a seed. It counts even if the run was interrupted, or its summary could not be printed.
fn exit_status(
    failure: Option<&impl fmt::Display>,
    is_interrupted: bool,
    printed: Result<(), ExitCode>,
) -> ExitCode {
    match (failure, printed) {
        (Some(failure), _) => fail_with_report(FAILED, failure),
        (None, _) if is_interrupted => ExitCode::from(interrupt::STATUS),
        (None, Err(status)) => status,
        (None, Ok(())) => ExitCode::SUCCESS,
    }
}

/// Writes the file of `--report`, if one is wanted.
fn write_report(path: Option<&Path>, text: &str) -> Result<(), String> {
    let Some(path) = path else { return Ok(()) };
    fs::write(path, text).map_err(|error| format!("cannot write the report {}: {error}", path.display()))
}

/// Runs the seeds and prints the summary.
fn search(arguments: &Arguments) -> ExitCode {
    let Arguments { seed, seeds, steps, threads, json, coverage, shard, ref out, .. } = *arguments;
    if seed.checked_add(seeds - 1).is_none() {
        return fail(
            USAGE,
            &format_args!("--seed {seed} with --seeds {seeds} exceeds the largest seed, {}", u64::MAX),
        );
    }
    // What is no directory is told before the work and not after it.
    if !out.is_dir() {
        return fail(USAGE, &format_args!("--out {} is not a directory", out.display()));
    }
    if seeds < shard.count().into() {
        return fail(
            USAGE,
            &format_args!("--shard {shard} needs at least {} seeds, but --seeds is {seeds}", shard.count()),
        );
    }
    // A bad path fails before the work, and a killed run leaves no older report.
    if let Err(error) = write_report(arguments.report.as_deref(), "") {
        return fail(USAGE, &error);
    }
    let whole = Campaign { first_seed: seed, seeds, steps, threads: threads.unwrap_or_else(cores) };
    let campaign = whole.part(shard);
    let run =
        if coverage { campaign.run_observed(!json) } else { campaign.run::<Shipped, BriefSessions>(!json) };
    let total = match run {
        Ok(total) => total,
        Err(error) => return fail(FAILED, &format_args!("cannot start a thread: {error}")),
    };
    let findings: Vec<Finding> = total
        .failures
        .iter()
        .map(|(seed, failure)| {
            let scenario = match interrupt::is_requested() {
                true => Err(NoScenario::Interrupted),
                false => write_scenario::<Shipped, BriefSessions>(*seed, steps, failure, out, !json),
            };
            Finding { seed: *seed, steps, failure: failure.clone(), scenario }
        })
        .collect();
    let servers =
        campaign::servers::run(whole.of_servers().part(shard), &Plan::of_seed, Length::Steps(steps), !json);
    let is_interrupted = interrupt::is_requested();
    let mut output = if json {
        summary::json(&campaign, &total, &findings, &servers, is_interrupted)
    } else {
        format!("{}{servers}\n", summary::text(&campaign, &total, &findings, is_interrupted))
    };
    if coverage && !json {
        output.push_str(&total.seen().tables());
    }
    let report = report::line(&whole, shard, &total, &findings, &servers, is_interrupted);
    let written = write_report(arguments.report.as_deref(), &report).map_err(|error| fail(FAILED, &error));
    let printed = print(&output).and(written);
    match (printed, findings.len(), &servers.failure) {
        _ if is_interrupted => ExitCode::from(interrupt::STATUS),
        (_, failures @ 1.., _) => fail(FAILED, &format_args!("failed seeds: {failures}")),
        (_, 0, Some(failure)) => fail_with_report(FAILED, failure),
        (Err(status), 0, None) => status,
        (Ok(()), 0, None) => ExitCode::SUCCESS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_read_as_people_write_them() {
        let cases = [
            ("0", Some(0)),
            ("42", Some(42)),
            ("0x2a", Some(42)),
            ("0XFFFFFFFFFFFFFFFF", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("0x10000000000000000", None),
            ("", None),
            ("0x", None),
            ("-1", None),
            ("+1", None),
            ("0x+1", None),
            ("seven", None),
        ];
        for (text, expected) in cases {
            assert_eq!(seed(text).ok(), expected, "{text:?}");
        }
    }
}
