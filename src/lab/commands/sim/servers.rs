//! `dkv sim servers`, and its presets `dkv sim shards` and `dkv sim links`: simulate many seeds, or print the steps of one.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;

use super::{SharedFlags, exit_status};
use crate::cli::interrupt;
use crate::cli::output::{USAGE, fail, json, print};
use crate::lab::campaign::Campaign;
use crate::lab::campaign::servers::{self, Length, Totals};
use crate::sim::servers::{Feature, Features, PRESET_ROUNDS, Plan, Turns};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Steps per seed; the last round of faults and recovery is always completed
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Rounds of faults and recovery per seed, instead of --steps
    #[arg(long, value_name = "COUNT", conflicts_with = "steps", value_parser = clap::value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    /// Give every seed exactly these features, or none [default: each seed draws its own]
    ///
    /// The features are shards, links, level-1, disk, users, leases, watches, locks, lease-reads, membership, repairs,
    /// upgrades and quotas. Separate them with commas.
    #[arg(long, value_name = "LIST")]
    features: Option<Features>,
    /// Run only these turns of the fault phases, as in 3,10-12, or none; needs --rounds
    ///
    /// The first round has the turns 0-999, the second 1000-1999, and so on. The report of a failure lists its turns.
    #[arg(long, value_name = "LIST", requires = "rounds")]
    turns: Option<Turns>,
    #[command(flatten)]
    shared: SharedFlags,
}

#[derive(clap::Args, Debug)]
pub(super) struct PresetArguments {
    /// Number of seeds
    #[arg(long, value_name = "COUNT", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    #[command(flatten)]
    shared: SharedFlags,
}

#[derive(Serialize)]
struct TotalsJson<'a> {
    #[serde(flatten)]
    totals: &'a Totals,
    /// The released name of a preset's situations.
    #[serde(skip_serializing_if = "Option::is_none")]
    counts: Option<&'a BTreeMap<&'static str, u64>>,
    interrupted: bool,
}

pub(super) fn run(Arguments { seeds, steps, rounds, features, turns, shared }: &Arguments) -> ExitCode {
    // A replay that silently left out turns would pass, and look like a fixed bug.
    if let (Some(turns), Some(rounds)) = (turns, rounds)
        && turns.within(*rounds) != *turns
    {
        let problem = "each round has 1000 turns, counted from 0";
        return fail(USAGE, &format_args!("--turns {turns} goes beyond --rounds {rounds}: {problem}"));
    }
    let plan = |seed| {
        let drawn = Plan::of_seed(seed);
        Plan { features: features.clone().unwrap_or(drawn.features), turns: turns.clone(), ..drawn }
    };
    simulate(shared, *seeds, &plan, rounds.map_or(Length::Steps(*steps), Length::Rounds), false)
}

/// Runs each seed with this feature and whichever others the seed draws.
pub(super) fn run_preset(feature: Feature, PresetArguments { seeds, shared }: &PresetArguments) -> ExitCode {
    simulate(shared, *seeds, &|seed| Plan::preset(seed, feature), Length::Rounds(PRESET_ROUNDS), true)
}

fn simulate(
    shared: &SharedFlags,
    seeds: u64,
    plan: &(dyn Fn(u64) -> Plan + Sync),
    length: Length,
    is_preset: bool,
) -> ExitCode {
    let SharedFlags { seed, threads, trace, json } = *shared;
    interrupt::watch();
    let mut totals = Totals::default();
    let mut printed = Ok(());
    if trace {
        let plan = plan(seed);
        let mut show = |line| printed = printed.and_then(|()| print(&format!("{line}\n")));
        show(format!("-- seed {seed} has the features {}", plan.features));
        let (report, failure) = servers::run_plan(&plan, length, Some(&mut show));
        totals.add(report, failure);
    } else {
        let campaign =
            Campaign { first_seed: seed, seeds, steps: 0, threads: threads.unwrap_or_else(super::cores) };
        totals = servers::run(campaign, plan, length, !json);
    }
    let interrupted = interrupt::is_requested();
    let summary = if json {
        json::line(&TotalsJson {
            totals: &totals,
            counts: is_preset.then_some(&totals.situations),
            interrupted,
        })
    } else {
        let coverage = if trace || is_preset { String::new() } else { totals.coverage() };
        let verdict = if totals.failure.is_none() { "no property was violated\n" } else { "" };
        format!(
            "{}{totals}\n{}{coverage}{verdict}",
            if interrupted { "interrupted: " } else { "" },
            totals.situations()
        )
    };
    exit_status(totals.failure.as_ref(), interrupted, printed.and_then(|()| print(&summary)))
}
