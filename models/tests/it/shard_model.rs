//! The model of sharding finds every injected bug, and RESULTS.md has its pinned counts. CI exhausts the scenarios with
//! `cargo model shard`.

use dkv_models::bugs::Bug;
use dkv_models::configurations;
use dkv_models::search::progress::Watch;
use dkv_models::shard::SCENARIOS;
use dkv_models::shard::bugs::ShardBug;
use dkv_models::suite::auxiliary;

#[test]
#[ignore = "gate"]
fn every_bug_is_found() {
    for bug in ShardBug::ALL {
        assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
fn every_rule_is_replaced() {
    let injected = include_str!("../../src/shard/bugs.rs");
    let rules =
        include_str!("../../../src/core/shard/rules.rs").lines().filter(|line| line.starts_with("    fn "));
    let (replaced, missing): (Vec<_>, Vec<_>) = rules.partition(|signature| injected.contains(signature));
    assert!(!replaced.is_empty() && missing.is_empty(), "no bug replaces {missing:?}");
}

/// `cargo model explore` takes the names of several models.
#[test]
fn no_name_belongs_to_another_model() {
    for name in SCENARIOS.iter().map(|scenario| scenario.name) {
        assert!(configurations::named(name).is_none() && auxiliary::named(name).is_none(), "{name}");
    }
    for name in ShardBug::ALL.iter().map(|bug| bug.name()) {
        assert!(Bug::from_name(name).is_none(), "{name}");
    }
}

#[test]
fn the_results_have_every_scenario_and_bug() {
    let results = include_str!("../../RESULTS.md").replace(',', "");
    let counts = SCENARIOS.iter().map(|it| format!("| `{}` | {} | {} |", it.name, it.pinned.0, it.pinned.1));
    let bugs = ShardBug::ALL.iter().map(|bug| format!("| `{}` | `{}` |", bug.name(), bug.scenario()));
    for row in counts.chain(bugs) {
        assert!(results.contains(&row), "models/RESULTS.md has no row {row}");
    }
}
