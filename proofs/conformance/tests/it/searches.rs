//! Checks the small configurations exhaustively, and the large ones by random walks.

use std::collections::BTreeSet;

use dkv::cluster::Shipped;
use dkv_conformance::exhaust::exhaust;
use dkv_conformance::report::Verdict;
use dkv_conformance::selection::{Size, WALKS, of_size};
use dkv_conformance::tracker::{Tracker, changes_members};
use dkv_conformance::walk::walk;
use dkv_models::configurations;
use dkv_models::search::progress::Watch;

use crate::spec;

/// The actions that the quick configurations are too small to reach.
const NOT_REACHED: [&str; 0] = [];

#[test]
fn the_quick_configurations_conform() {
    let mut taken = BTreeSet::new();
    for configuration in
        of_size(Size::Quick).into_iter().filter(|configuration| !changes_members(configuration))
    {
        let report = exhaust(&configuration, None, &Watch::default());
        let report = report.expect("the configuration is supported");
        assert_eq!(report.verdict, Verdict::Explained, "{}", report.line());
        taken.extend(report.actions.into_keys());
    }
    let spec = spec();
    let missing: Vec<&str> = (spec.actions.iter().map(|action| action.name.as_str()))
        .filter(|action| !taken.contains(action))
        .collect();
    assert_eq!(missing, NOT_REACHED, "an action that explains nothing is not tied to the code");
}

#[test]
fn random_walks_of_five_members_conform() {
    for name in WALKS {
        let configuration = configurations::named(name).expect("the models define the configuration");
        let walks = walk(&configuration, 1, 2_000, 100, &Watch::default());
        let walks = walks.expect("the configuration is supported");
        assert_eq!(walks.verdict, Verdict::Explained, "{}", walks.line());
        assert!(walks.sampled > 0, "{name}: no step was sampled");
    }
}

/// A candidate steps down before its vote is durable. Its vote request is still sent when the sync completes.
#[test]
fn a_request_for_votes_may_leave_after_its_candidate_has_given_up() {
    let path = "fire Election of n0, deliver PreVote n0→n1, deliver PreVoteResponse n1→n0, fire Election of n0, \
                sync 1 of n0";
    let mut actions = path.split(", ").map(|action| action.parse().expect("the action is well formed"));
    let configuration = configurations::named("vote-crash").expect("the models define the configuration");
    let mut tracker = Tracker::<Shipped>::new(&configuration, &[]).expect("the configuration is supported");
    let (lines, finding) =
        tracker.replay(|possible| actions.next().filter(|action| possible.contains(action)));
    assert_eq!(finding, None);
    let last = lines.last().map(|line| line.trim_start().split(' ').next());
    assert_eq!(last, Some(Some("request_votes")), "{lines:#?}");
}
