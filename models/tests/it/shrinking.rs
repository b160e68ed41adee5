//! Tests the shrinking of simulation failures, using injected bugs.
//!
//! Each test tries seeds until a run fails. The shrunk run must be short and fail in the same way. As a
//! scenario, it must fail with the bug and pass without it. `cargo it shrinking --nocapture`
//! prints the scenarios.
//!
//! Not covered: whether the simulation finds every injected bug.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Instant;

use dkv::cluster::Shipped;
use dkv::cluster::scenario::Scenario;
use dkv::sim::action::Action;
use dkv::sim::plan::Plan;
use dkv::sim::replay::{replay, reproduce};
use dkv::sim::script::script;
use dkv::sim::shrink::{Shrunk, Step, shrink};
use dkv::sim::system::Failure;
use dkv::sim::{BriefSessions, Run};
use dkv_models::bugs::{Bug, Injected, with_bug};

use crate::cases::{caught, quietly, size};

/// How many seeds are searched for a failure, and the steps of each.
const SEEDS_MAX: u64 = 1_000;
const STEPS: u64 = 1_500;

/// The lengths of the runs that are shrunk. A shorter run needs no shrinking, and a longer one takes too long.
const ACTIONS: std::ops::Range<usize> = 200..2_000;

/// How many runs are printed as scenarios, and the steps of each.
const SCRIPTS: u64 = 100;
const SCRIPT_STEPS: u64 = 700;

/// The most replays that the shrinker may use for one failure.
const TRIES_MAX: u32 = 8_000;

/// How many failures are tried until one becomes short enough. How far a run shrinks depends on its seed.
const ATTEMPTS: usize = 6;

/// Runs `body` with a bug. Catches a panic, and does not print it.
fn under<T>(bug: Option<Bug>, body: impl FnOnce() -> T) -> Result<T, String> {
    quietly(|| with_bug(bug, || caught(body)))
}

/// A run that failed.
struct Found {
    seed: u64,
    plan: Plan,
    rounds: Vec<Vec<Action>>,
    failure: Failure,
}

/// The runs that violate the property `name` under this bug, and whose length is within `ACTIONS`.
fn search(bug: Bug, name: &str) -> impl Iterator<Item = Found> {
    (0..SEEDS_MAX).filter_map(move |seed| {
        let mut run = Run::<Injected, Injected>::recorded(seed, STEPS);
        let failure = match under(Some(bug), || run.finish()) {
            Ok(report) => report.failure?,
            Err(detail) => Failure { name: "no_panic", detail, step: run.system().steps() },
        };
        let (rounds, _) = run.take_rounds();
        let is_wanted = failure.name == name && ACTIONS.contains(&rounds.iter().map(Vec::len).sum());
        is_wanted.then(|| Found { seed, plan: run.plan().clone(), rounds, failure })
    })
}

/// Replays `steps`. If they fail in the same way, returns the steps that led to the failure.
fn fails(found: &Found, bug: Bug, plan: &Plan, steps: &[Step]) -> ControlFlow<(), Option<Vec<Step>>> {
    let name = found.failure.name;
    let mut kept = Vec::new();
    let result =
        under(Some(bug), || reproduce::<Injected, Injected>(plan, steps, name, found.seed, &mut kept));
    let is_same = match result {
        Ok(failure) => failure.is_some(),
        Err(_) => name == "no_panic",
    };
    ControlFlow::Continue(is_same.then_some(kept))
}

/// Shrinks a failure of the bug to at most `actions_max` actions. The result must be a scenario that fails with the bug
/// and passes without it.
fn shrinks(bug: Bug, name: &str, actions_max: usize) {
    let begun = Instant::now();
    let shrunk = search(bug, name).take(ATTEMPTS).map(|found| {
        let fails = |plan: &Plan, steps: &[Step]| fails(&found, bug, plan, steps);
        let shrunk = shrink(&found.plan, found.rounds.clone(), fails, TRIES_MAX);
        (found, shrunk)
    });
    let mut last = None;
    for (found, shrunk) in shrunk {
        let is_short = shrunk.actions.as_ref().is_some_and(|actions| actions.len() <= actions_max);
        last = Some((found, shrunk));
        if is_short {
            break;
        }
    }
    let (found, Shrunk { plan, actions, tries }) = last.unwrap_or_else(|| panic!("{bug:?} does not show"));
    let took_ms = begun.elapsed().as_millis();
    // The list may be empty: a cluster that commits nothing fails its recovery phase without any action.
    let actions = actions.unwrap_or_else(|| panic!("{bug:?}: a replay does not fail: {}", found.failure));

    // The replay reports only safety violations. A liveness failure shows in the recovery phase after these actions,
    // and a panic ends the last of them.
    let replayed = under(Some(bug), || {
        let system = replay::<Injected, Injected>(&plan, &actions);
        (system.failure().cloned(), system.cluster().trace().hash())
    });
    let shown = replayed.as_ref().ok().and_then(|(failure, _)| failure.clone());
    let failure = shown.clone().unwrap_or_else(|| found.failure.clone());
    let plays = |scenario: &Scenario| scenario.run_with::<Injected, Injected>(false).failure.is_some();
    let written = || script::<Injected, Injected>(&plan, &actions, &failure, found.seed, plays);
    let text = under(Some(bug), written).expect("writing the script does not panic");
    println!(
        "{bug:?}: {} actions of seed {} shrunk to {} in {tries} tries and {took_ms} ms\n{text}",
        found.rounds.iter().map(Vec::len).sum::<usize>(),
        found.seed,
        actions.len(),
    );
    assert_eq!(failure.name, name, "{bug:?}");
    assert_eq!(shown.is_some(), !["liveness", "no_panic"].contains(&name), "{bug:?}");
    let before = found.rounds.iter().map(Vec::len).sum::<usize>();
    let after = actions.len();
    assert!(after <= actions_max && after * 3 < before, "{bug:?}: {after} actions of {before}");

    let scenario = Scenario::parse(&text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
    match under(Some(bug), || scenario.run_with::<Injected, Injected>(false)) {
        Ok(report) => {
            let stopped = report.failure.unwrap_or_else(|| panic!("{bug:?} does not show in\n{text}"));
            println!("{stopped}\n");
            if shown.is_some() {
                assert_eq!(stopped.line, text.lines().count(), "{stopped} in\n{text}");
                assert_eq!(
                    Ok(report.trace_hash),
                    replayed.map(|(_, hash)| hash),
                    "the scenario has another trace:\n{text}"
                );
            }
        }
        Err(detail) => assert_eq!(name, "no_panic", "{detail} in\n{text}"),
    }
    let shipped = scenario.run(false);
    assert_eq!(shipped.failure, None, "it also fails without {bug:?}:\n{text}");
}

// The bounds are two to three times the measured lengths, because each change of the simulation changes the seeds'
// runs.

#[test]
fn an_acknowledgement_before_its_sync_shrinks() {
    shrinks(Bug::AcknowledgesBeforeSync, "committed_on_quorum", 40);
}

#[test]
#[ignore = "gate"]
fn a_heartbeat_that_commits_too_much_shrinks() {
    shrinks(Bug::HeartbeatCommitsAll, "state_machine_safety", 60);
}

#[test]
fn a_majority_that_is_none_shrinks() {
    shrinks(Bug::SmallMajority, "committed_on_quorum", 60);
}

#[test]
#[ignore = "gate"]
fn a_retry_that_is_applied_shrinks() {
    shrinks(Bug::RetriesApplied, "state_machine_safety", 200);
}

#[test]
fn a_disk_that_loses_an_entry_shrinks() {
    shrinks(Bug::SyncedEntryLost, "no_panic", 60);
}

#[test]
fn a_cluster_that_commits_nothing_shrinks() {
    shrinks(Bug::AcknowledgementIgnored, "liveness", 20);
}

/// A run prints as a scenario in which every line has an effect, and which gives the same trace.
#[test]
#[ignore = "gate"]
fn runs_print_as_scenarios_that_replay_them() {
    let mut printed = 0;
    let mut recoveries = 0;
    let mut verbs = BTreeSet::new();
    let scripts = size(SCRIPTS / 4, SCRIPTS);
    for seed in 0..scripts {
        let mut run = Run::<Shipped, BriefSessions>::recorded(seed, SCRIPT_STEPS);
        run.advance(SCRIPT_STEPS);
        assert_eq!(run.system().failure(), None, "seed {seed}");
        let plan = run.plan().clone();
        let actions = run.take_actions();
        // The run has not failed. This failure makes the script end with checks of all stores and responses.
        let failure = Failure { name: "linearizable", detail: "not at all".to_owned(), step: 0 };
        let text = script::<Shipped, BriefSessions>(&plan, &actions, &failure, seed, |_| true);
        // Each recovery phase that the script tries must succeed, whichever members stay down in it.
        let liveness = Failure { name: "liveness", ..failure.clone() };
        script::<Shipped, BriefSessions>(&plan, &actions, &liveness, seed, |scenario| {
            let stopped = scenario.run_with::<Shipped, BriefSessions>(false).failure;
            assert!(stopped.is_none(), "seed {seed}: {stopped:?}\n{text}");
            recoveries += 1;
            false
        });
        if text.starts_with("# Cannot be run") {
            continue;
        }
        let text = text.replace(" strict=off", "");
        verbs.extend(text.lines().filter_map(|line| line.split(' ').next().map(str::to_owned)));
        let scenario = Scenario::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        let report = scenario.run_with::<Shipped, BriefSessions>(false);
        assert_eq!(report.failure, None, "seed {seed}\n{text}");
        let system = replay::<Shipped, BriefSessions>(&plan, &actions);
        assert_eq!(report.trace_hash, system.cluster().trace().hash(), "seed {seed}\n{text}");
        printed += 1;
    }
    assert!(printed > scripts / 2, "only {printed} of {scripts} fit into the language");
    assert!(recoveries > scripts, "only {recoveries} recoveries were played");
    println!("{printed} of {scripts} runs were printed, with {verbs:?}");
}
