//! Runs the simulators with fixed seeds: a range for each, and those in `tests/seeds/failed.txt`, which once failed.

use std::collections::BTreeSet;
use std::fs;
use std::ops::RangeBounds;

use dkv::host::Shipped;
use dkv::machine::ReferenceEngine;
use dkv::sim::servers::{Feature, Plan, Property, Situation};
use dkv::sim::{Run, links, servers, shards};
use dkv::state_machine::RuleSet;

use crate::cases::{caught, root};

/// The tests of injected bugs run the seeds from 0 on.
const FIRST_SEED: u64 = 1_000_000;

/// The longest run of `failed.txt` that the quick tier repeats.
const QUICK_STEPS_MAX: u64 = 100_000;

fn run_servers(plan: Plan, steps: u64) -> servers::Report {
    let mut run = servers::Run::<_, Shipped>::of_plan(plan, ReferenceEngine::default());
    while run.report().steps < steps && run.round() {}
    run.report()
}

/// Runs one seed as `dkv sim` does. The presets for shards and links have a fixed length, and ignore `steps`.
fn simulate(simulator: &str, seed: u64, steps: u64) {
    match simulator {
        "raft" => {
            let report = <Run>::new(seed, steps).finish();
            assert_eq!(report.failure, None);
            assert!(report.steps >= steps, "it ran to its end");
        }
        "servers" => {
            assert_eq!(run_servers(Plan::of_seed(seed), steps).violation, None);
        }
        "shards" => assert_eq!(shards::Run::<shards::SmallPages>::new(seed, false).run().violations, []),
        "links" => assert_eq!(links::Run::new(seed, false).run().violations, []),
        _ => panic!("there is no such simulator"),
    }
}

fn assert_clean(simulator: &str, seed: u64, steps: u64) {
    let Err(failure) = caught(|| simulate(simulator, seed, steps)) else { return };
    let arguments = match simulator {
        "raft" => format!("--replay {seed} --steps {steps}"),
        "servers" => format!("servers --seed {seed} --steps {steps}"),
        _ => format!("{simulator} --seed {seed}"),
    };
    panic!("{failure}\nTo see its steps, run: dkv sim {arguments} --trace");
}

fn assert_all_clean(simulator: &str, seeds: u64, steps: u64) {
    (FIRST_SEED..FIRST_SEED + seeds).for_each(|seed| assert_clean(simulator, seed, steps));
}

#[test]
fn short_runs_of_raft_are_clean() {
    assert_all_clean("raft", 100, 2000);
}

#[test]
#[ignore = "gate"]
fn many_short_runs_of_raft_are_clean() {
    assert_all_clean("raft", 5000, 2000);
}

#[test]
fn long_runs_of_raft_are_clean() {
    assert_all_clean("raft", 2, 50_000);
}

#[test]
#[ignore = "gate"]
fn very_long_runs_of_raft_are_clean() {
    assert_all_clean("raft", 2, 1_000_000);
}

/// These seeds are too few for the rare combinations.
#[test]
fn runs_of_servers_are_clean_and_reach_most_things() {
    assert_servers_clean(100, 40);
}

/// If a change makes a combination too rare for these seeds, raise its rate.
#[test]
#[ignore = "gate"]
fn runs_of_servers_are_clean_and_reach_everything() {
    assert_servers_clean(2000, 0);
}

/// The runs may miss at most `unreached_max` commands, situations and pairs of features.
fn assert_servers_clean(seeds: u64, unreached_max: usize) {
    let mut commands = BTreeSet::new();
    let mut situations = BTreeSet::new();
    let mut pairs = BTreeSet::new();
    for seed in FIRST_SEED..FIRST_SEED + seeds {
        let replay = format!("To see its steps, run: dkv sim servers --seed {seed} --trace");
        let report = caught(|| run_servers(Plan::of_seed(seed), 2000))
            .unwrap_or_else(|panic| panic!("{panic}\n{replay}"));
        assert_eq!(report.violation, None, "{replay}");
        commands.extend(report.commands.into_keys());
        situations.extend(report.situations.into_keys());
        pairs.extend(report.pairs);
    }
    let commands = Vec::from_iter(servers::COMMANDS.iter().filter(|command| !commands.contains(*command)));
    let situations =
        Vec::from_iter(Situation::ALL.iter().filter(|situation| !situations.contains(*situation)));
    let pairs = Vec::from_iter(Feature::pairs().filter(|pair| !pairs.contains(pair)));
    let unreached = commands.len() + situations.len() + pairs.len();
    assert!(unreached <= unreached_max, "not reached: {commands:?}, {situations:?}, {pairs:?}");
}

#[test]
fn upgrades_with_late_members_are_clean() {
    assert_upgrades_clean(80);
}

#[test]
#[ignore = "gate"]
fn many_upgrades_with_late_members_are_clean() {
    assert_upgrades_clean(2000);
}

/// Few of the ordinary seeds have both an old release and a member that starts late.
fn assert_upgrades_clean(seeds: u64) {
    let mut situations = BTreeSet::new();
    for seed in FIRST_SEED..FIRST_SEED + seeds {
        let features = if seed % 2 == 0 { "upgrades" } else { "upgrades,membership,disk" };
        let mut plan = Plan::of_seed(seed);
        plan.features = features.parse().expect("they combine");
        let report = run_servers(plan, 1);
        assert_eq!(report.violation, None, "dkv sim servers --seed {seed} --features {features} --rounds 1");
        situations.extend(report.situations.into_keys());
    }
    assert!(situations.is_superset(&[Situation::RaisedWithoutMember, Situation::OldReleaseKeptOut].into()));
}

#[test]
fn a_plan_of_servers_survives_its_text_form() {
    for seed in 0..10 {
        let mut plan = Plan::of_seed(seed);
        plan.turns = Some((0..2000).filter(|turn| turn % 7 != seed % 7).collect());
        let mut parsed = Plan::of_seed(seed);
        parsed.features = plan.features.to_string().parse().expect("it is valid");
        parsed.turns = plan.turns.as_ref().map(|turns| turns.to_string().parse().expect("it is valid"));
        assert_eq!(parsed, plan);
        assert_eq!(run_servers(parsed, 1), run_servers(plan, 1), "seed {seed}");
    }
    for text in ["shards,links", "level-1,users", "disks", ""] {
        assert!(text.parse::<servers::Features>().is_err(), "{text}");
    }
    assert!(["3-1", "1,", "-1", "x"].iter().all(|text| text.parse::<servers::Turns>().is_err()));
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct UncheckedWatchers;

impl dkv::auth::Rules for UncheckedWatchers {
    fn reviews_watchers() -> bool {
        false
    }
}

#[test]
#[ignore = "gate"]
fn a_failure_of_servers_shrinks_to_the_features_and_turns_that_it_needs() {
    let fails = |plan: &Plan| {
        type Rules = RuleSet<dkv::machine::Shipped, UncheckedWatchers>;
        let mut run = servers::Run::<_, Shipped, Rules>::of_plan(plan.clone(), ReferenceEngine::default());
        !run.round() && run.report().violation.is_some_and(|found| found.property == Property::Authorized)
    };
    let is_rich =
        |plan: &Plan| plan.features.to_string().split(',').count() > 4 && !plan.features.has(Feature::Shards);
    let plan = (0..3000).map(Plan::of_seed).filter(is_rich).find(fails).expect("a seed finds the bug");
    let shrunk = servers::shrink(plan, 1, fails);
    assert!(fails(&shrunk));
    // Leaving out a feature changes the whole run, so one that the bug does not need may stay.
    let features = shrunk.features.to_string();
    assert!(features.contains("users") && features.contains("watches"), "{features}");
    assert!(features.split(',').count() <= 3, "{features}");
    let mut run = servers::Run::<_, Shipped>::of_plan(shrunk, ReferenceEngine::default()).traced();
    assert!(run.round(), "the shipped rules pass");
    let turns = run.take_trace().iter().filter(|line| line.starts_with("-- turn")).count();
    assert!(turns < 40, "{turns} turns are left");
}

#[test]
#[ignore = "gate"]
fn runs_of_shards_and_links_are_clean() {
    assert_all_clean("shards", 50, 0);
    assert_all_clean("links", 50, 0);
}

#[test]
fn seeds_that_failed_are_clean() {
    assert_failed_seeds_clean(..=QUICK_STEPS_MAX);
}

#[test]
#[ignore = "gate"]
fn long_seeds_that_failed_are_clean() {
    assert_failed_seeds_clean(QUICK_STEPS_MAX + 1..);
}

/// Runs the seeds of `failed.txt` that have one of these numbers of steps.
fn assert_failed_seeds_clean(lengths: impl RangeBounds<u64>) {
    let text = fs::read_to_string(root().join("tests/seeds/failed.txt")).expect("the file exists");
    let lines: Vec<_> =
        text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let [simulator, seed, steps, _cause, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("expected a simulator, a seed, its steps and the cause: {line:?}");
        };
        let [seed, steps] =
            [seed, steps].map(|word| word.parse::<u64>().unwrap_or_else(|error| panic!("{error}: {line:?}")));
        if lengths.contains(&steps) {
            assert_clean(simulator, seed, steps);
        }
    }
}

#[test]
fn equal_seeds_are_equal_worlds() {
    for seed in 0..20 {
        let reports = [(); 2].map(|()| <Run>::new(seed, 500).finish());
        assert_eq!(reports[0], reports[1], "seed {seed}");
        // Recording a run does not change it.
        assert_eq!(<Run>::recorded(seed, 500).finish(), reports[0], "seed {seed}");
    }
    assert_ne!(<Run>::new(0, 500).finish().trace_hash, <Run>::new(1, 500).finish().trace_hash);
}
