//! The models of the state machine find every injected bug. CI exhausts the scenarios with `cargo model machine`.

use dkv_models::machine::bugs::MachineBug;
use dkv_models::search::progress::Watch;

#[test]
fn every_bug_is_found() {
    for bug in MachineBug::ALL {
        assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
fn every_rule_has_a_bug() {
    let names = |text: &str| {
        let signatures = text.lines().filter_map(|line| line.strip_prefix("    fn "));
        signatures.filter_map(|signature| signature.split('(').next()).map(str::to_owned).collect::<Vec<_>>()
    };
    let mut injected = names(include_str!("../../src/machine/bugs.rs"));
    // The host model has the rules of lease expiry and of raising the level.
    injected.extend(names(include_str!("../../src/host/bugs/injected.rs")));
    // The shard model has the rule for the rows of locks.
    injected.extend(names(include_str!("../../src/shard/bugs.rs")));
    let mut rules = names(include_str!("../../../src/core/machine/rules.rs"));
    assert!(rules.len() > 10, "{rules:?}");
    rules.retain(|rule| !injected.contains(rule));
    assert!(rules.is_empty(), "no bug replaces {rules:?}");
}
