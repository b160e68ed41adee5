//! The model of the disk engines finds every injected bug, and RESULTS.md has its pinned counts. CI exhausts the
//! scenarios with `cargo model engine`.

use dkv_models::engine::SCENARIOS;
use dkv_models::engine::bugs::EngineBug;
use dkv_models::search::progress::Watch;

#[test]
fn every_bug_is_found() {
    for bug in EngineBug::ALL {
        assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
fn every_rule_has_a_bug() {
    let injected = include_str!("../../src/engine/bugs.rs");
    let rules = include_str!("../../../src/core/checkpoint/rules.rs")
        .lines()
        .filter(|line| line.starts_with("    fn "));
    let (replaced, missing): (Vec<_>, Vec<_>) = rules.partition(|signature| injected.contains(signature));
    assert!(!replaced.is_empty() && missing.is_empty(), "no bug replaces {missing:?}");
}

#[test]
fn the_results_have_every_scenario_and_bug() {
    let results = include_str!("../../RESULTS.md").replace(',', "");
    let counts = SCENARIOS.iter().map(|it| format!("| `{}` | {} | {} |", it.name, it.pinned.0, it.pinned.1));
    let bugs = EngineBug::ALL.iter().map(|bug| format!("| `{}` | `{}` |", bug.name(), bug.scenario()));
    for row in counts.chain(bugs) {
        assert!(results.contains(&row), "models/RESULTS.md has no row {row}");
    }
}
