//! The host model holds, and it or the simulation finds every injected bug of the host.

use dkv_models::checker::report::Verdict;
use dkv_models::host::SCENARIOS;
use dkv_models::host::bugs::HostBug;
use dkv_models::search::progress::Watch;

use crate::cases::size;

#[test]
#[ignore = "gate"]
fn every_scenario_holds_with_its_pinned_counts() {
    for scenario in &SCENARIOS {
        let report = scenario.check(None, &Watch::default());
        assert_eq!(report.verdict, Verdict::Holds, "{}", report.line());
    }
}

#[test]
#[ignore = "gate"]
fn injected_bugs_are_found() {
    for bug in HostBug::ALL.iter().step_by(size(4, 1)) {
        assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
#[ignore = "gate"]
fn the_simulation_finds_the_bugs_of_release_0_1_0_too() {
    use HostBug::{FullDiskRefusesCopy, ProbeRecorded, RefusedForwardForgotten, RequestIdsRandom};
    for bug in [RequestIdsRandom, FullDiskRefusesCopy, RefusedForwardForgotten, ProbeRecorded] {
        assert!(bug.simulate(&Watch::default()).is_some(), "{}", bug.name());
    }
}

/// The simulation must reach replacements, or its checks of them are vacuous.
#[test]
#[ignore = "gate"]
fn the_simulation_finds_bugs_of_the_steward_too() {
    for bug in [HostBug::RemovedBeforePromotion, HostBug::GossipAloneBelieved, HostBug::WithdrawnHintKept] {
        assert!(bug.simulate(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
#[ignore = "gate"]
fn the_simulation_finds_stale_lease_reads_too() {
    for bug in [HostBug::SuccessorDoesNotWait, HostBug::ClockReadBeforeRequest] {
        assert!(bug.simulate(&Watch::default()).is_some(), "{}", bug.name());
    }
}

#[test]
#[ignore = "gate"]
fn the_simulation_finds_a_level_that_waits_for_a_late_member() {
    assert!(HostBug::RaiseAwaitsLateMember.simulate(&Watch::default()).is_some());
}

#[test]
fn every_rule_has_a_bug() {
    let names = |text: &'static str| {
        let signatures = text.lines().filter_map(|line| line.strip_prefix("    fn "));
        signatures.filter_map(|signature| signature.split('(').next()).collect::<Vec<_>>()
    };
    let injected = names(include_str!("../../src/host/bugs/injected.rs"));
    let rules = names(include_str!("../../../src/core/host/rules.rs"));
    assert!(
        rules.len() > 10 && rules.iter().all(|rule| injected.contains(rule)),
        "{rules:?} and {injected:?}"
    );
}
