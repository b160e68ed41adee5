//! The model of sharding finds every injected bug. CI exhausts the scenarios with `cargo model shard`.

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
