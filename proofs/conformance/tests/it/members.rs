//! Checks that the `membership` theory explains membership changes and rejects injected bugs.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use dkv_conformance::Finding;
use dkv_conformance::exhaust::exhaust;
use dkv_conformance::report::Verdict;
use dkv_conformance::selection::{Size, of_size};
use dkv_conformance::tracker::changes_members;
use dkv_conformance::walk::{Walks, walk};
use dkv_models::bugs::Bug;
use dkv_models::configurations;
use dkv_models::search::progress::Watch;
use dkv_proofs::Theory;

use crate::bugs::{assert_refused, finding};

#[test]
fn every_action_of_the_theory_explains_a_step() {
    let mut taken = BTreeSet::new();
    for configuration in of_size(Size::Quick).into_iter().filter(changes_members) {
        let report = exhaust(&configuration, None, &Watch::default());
        let report = report.expect("the configuration is supported");
        assert_eq!(report.verdict, Verdict::Explained, "{}", report.line());
        taken.extend(report.actions.into_keys());
    }
    // The first states of these larger configurations add elections, reads, crashes and snapshots.
    for name in ["change-reads", "snapshot-joint"] {
        let configuration = configurations::named(name).expect("the models define the configuration");
        let report = exhaust(&configuration, NonZeroUsize::new(60_000), &Watch::default());
        let report = report.expect("the configuration is supported");
        assert_eq!(report.verdict, Verdict::Truncated, "{}", report.line());
        taken.extend(report.actions.into_keys());
    }
    // Random walks add competing candidates that step down.
    taken.extend(walk_of_five(1, 20_000).actions.into_keys());
    let spec = Theory::Membership.read().expect("the spec is well formed");
    let missing: Vec<&str> = (spec.actions.iter().map(|action| action.name.as_str()))
        .filter(|action| !taken.contains(action))
        .collect();
    assert_eq!(missing, [""; 0], "an action that explains nothing is not tied to the code");
}

fn walk_of_five(seed: u64, steps: u64) -> Walks {
    let configuration = configurations::named("five-members").expect("the models define the configuration");
    let walks = walk(&configuration, seed, steps, 50, &Watch::default());
    let walks = walks.expect("the configuration is supported");
    assert_eq!(walks.verdict, Verdict::Explained, "{}", walks.line());
    walks
}

#[test]
fn proved_properties_hold_on_walks_from_three_voters_to_five() {
    assert!(walk_of_five(1, 2_000).sampled > 0, "no step was sampled");
}

#[test]
fn each_bug_fails_the_expected_guard() {
    let bugs = [
        (Bug::ChangesOverlap, "quick-learner", "change_members", "committed"),
        (Bug::EitherIndex, "quick-learner", "advance_commit", "acknowledged_by_quorum"),
        (Bug::NewMajorityCommits, "replacement", "advance_commit", "acknowledged_by_quorum"),
        (Bug::RemovedLeaderCounts, "quick-removal", "advance_commit", "acknowledged_by_quorum"),
    ];
    for (bug, configuration, action, guard) in bugs {
        assert_refused(bug, Some(finding(bug, configuration)), action, guard);
    }
}

/// Without a joint phase, the quorums of consecutive configurations need not intersect.
#[test]
fn voters_that_change_at_once_break_an_axiom() {
    let found = finding(Bug::VotersChangeAtOnce, "replacement");
    let Finding::Differs { how, .. } = &found else { panic!("{found}") };
    assert!(how.ends_with("violates the axiom neighbours_intersect"), "{how}");
}
