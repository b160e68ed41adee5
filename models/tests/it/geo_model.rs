//! The model of linked clusters finds every injected bug, and RESULTS.md has its pinned counts. CI exhausts the scenarios
//! with `cargo model geo`.

use dkv_models::geo::SCENARIOS;
use dkv_models::geo::bugs::GeoBug;
use dkv_models::search::progress::Watch;

#[test]
fn every_bug_is_found() {
    for bug in GeoBug::ALL {
        assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
fn every_rule_is_replaced() {
    let rules = include_str!("../../../src/geo/rules.rs").lines().filter(|line| line.starts_with("    fn "));
    let names: Vec<_> = rules.filter_map(|signature| signature.split_inclusive('(').next()).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(include_str!("../../src/geo/bugs.rs").contains(name), "no bug replaces {name}");
    }
}

#[test]
fn the_results_have_every_scenario_and_bug() {
    let results = include_str!("../../RESULTS.md").replace(',', "");
    let counts = SCENARIOS.iter().map(|it| format!("| `{}` | {} | {} |", it.name, it.pinned.0, it.pinned.1));
    for row in
        counts.chain(GeoBug::ALL.iter().map(|bug| format!("| `{}` | `{}` |", bug.name(), bug.scenario())))
    {
        assert!(results.contains(&row), "models/RESULTS.md has no row {row}");
    }
}
