//! A changed budget counts from the start of the run. Unused budgets and lost witnesses are reported.

use std::num::NonZeroUsize;

use dkv::cluster::Shipped;
use dkv_models::checker::check::check;
use dkv_models::checker::report::Verdict;
use dkv_models::configurations::{Configuration, all, named};
use dkv_models::inputs::budgets::Budget;
use dkv_models::properties::witnesses::Witness;
use dkv_models::search::progress::Watch;
use dkv_models::suite::widen::{Outcome, widen};
use serde_json::json;

#[test]
fn one_more_crash_can_be_had_everywhere() {
    for configuration in all() {
        let name = configuration.name;
        let crashes = configuration.budgets.get(Budget::Crashes);
        let one_more = configuration.with(Budget::Crashes, 1).unwrap_or_else(|error| panic!("{error}"));
        let changed = one_more.changed();
        if one_more.budgets.get(Budget::Crashes) == crashes {
            assert_eq!(changed, [], "{name} already allows one crash");
        } else {
            assert_eq!(changed, [(Budget::Crashes, 1)], "{name}");
        }
    }
}

#[test]
fn what_happened_before_a_run_is_not_taken_from_its_bounds() {
    let configuration = named("quick-symmetry").expect("a configuration");
    let crashes_before = 3;
    let none = configuration.clone().with(Budget::Crashes, 0).expect("the budget is within its limit");
    assert_eq!(none.budgets.get(Budget::Crashes), crashes_before);
    let report =
        check::<Shipped>(&none.with(Budget::Elections, 1).expect("the budget is within its limit"), None);
    assert_eq!(report.verdict, Verdict::Holds, "{}", report.line());
    assert!(report.actions.contains(&("crash", 0)) && report.distinct_states > 1, "{}", report.line());
}

#[test]
#[ignore = "gate"]
fn a_bound_on_what_is_never_possible_is_named() {
    let with = |budget, number| {
        let configuration = named("quick").and_then(|configuration| configuration.with(budget, number).ok());
        check::<Shipped>(&configuration.expect("the budget is within its limit"), NonZeroUsize::new(20_000))
    };
    assert_eq!(with(Budget::Retries, 1).unspent, ["retries"]);
    assert_eq!(with(Budget::Changes, 1).unspent, ["changes"]);
    assert_eq!(with(Budget::Crashes, 1).unspent, [""; 0]);
    let endless = with(Budget::Heartbeats, 100);
    assert_eq!(endless.verdict, Verdict::Truncated, "the search stops at its cap on states");
}

#[test]
fn a_lowered_budget_names_the_witnesses_that_it_loses() {
    let connected = named("quick-disk").and_then(|it| it.with(Budget::Partitions, 0).ok());
    let connected =
        connected.and_then(|it| it.with(Budget::Retries, 1).ok()).expect("the budget is within its limit");
    let report = check::<Shipped>(&connected, None);
    assert_eq!(report.status(), 0);
    let lost = report.lost_witnesses();
    assert!(lost.iter().any(|name| name == "commits_while_one_is_cut_off"), "{lost:?}");
    assert!(lost.iter().all(|name| name != Witness::ClientIsAnswered.name()), "{lost:?}");
    let end = format!("; budgets never used: retries; witnesses no longer met: {}", lost.join(", "));
    assert!(report.line().ends_with(&end), "{}", report.line());
    assert_eq!(report.json()["lost_witnesses"], json!(lost));
    assert_eq!(report.json()["never_possible"], json!(["retries"]));
    let truncated = check::<Shipped>(&connected, NonZeroUsize::new(10));
    assert_eq!(truncated.lost_witnesses(), [""; 0], "the rest of the search may meet them");
}

#[test]
fn widening_adds_one_to_what_the_setup_steps_leave() {
    let run = |configuration: &Configuration, budget, cap| {
        let widened = widen(configuration, budget, NonZeroUsize::new(cap).expect("not 0"), &Watch::default());
        (widened.count, widened.outcome)
    };
    // It has three reads, and its setup steps spend one.
    let reads = named("quick-unconfirmed-reads").expect("a configuration");
    assert_eq!(run(&reads, Budget::Reads, 100_000), (3, Outcome::Exhausted));
    assert_eq!(run(&reads, Budget::Crashes, 1_000), (1, Outcome::Capped { is_used: true }));
    assert_eq!(run(&reads, Budget::Damages, 100), (1, Outcome::Capped { is_used: false }));
    assert_eq!(run(&reads, Budget::Damages, 100_000), (1, Outcome::NoEffect));
    assert_eq!(run(&reads, Budget::Changes, 1), (1, Outcome::NoEffect));
    let full = reads.with(Budget::Reads, 3).expect("the budget is within its limit");
    assert!(matches!(run(&full, Budget::Reads, 1), (4, Outcome::CannotRaise(_))));
}

/// The second change leaves two voters, so no leader can be elected while one of them receives nothing.
#[test]
fn no_leader_is_expected_while_every_quorum_needs_the_deaf_member() {
    let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_dkv-models"));
    check.args([
        "check",
        "--config",
        "quick-joint-and-deaf",
        "--budget",
        "changes=2",
        "--states-max",
        "200000",
    ]);
    let output = check.output().expect("the binary runs");
    assert!(matches!(output.status.code(), Some(0 | 3)), "{}", String::from_utf8_lossy(&output.stdout));
}
