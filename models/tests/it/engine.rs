//! The model of the disk engines finds every injected bug. CI exhausts the scenarios with `cargo model engine`.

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
