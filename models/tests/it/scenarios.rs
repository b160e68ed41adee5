//! The scenarios in `tests/scenarios` detect injected bugs.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dkv::cluster::scenario::Scenario;
use dkv_models::bugs::{Bug, Injected, with_bug};

use crate::cases::root;

/// Each injected bug with a scenario that it fails.
const FAILS: &[(Bug, &str)] = &[
    (Bug::CommitsEarlierTerms, "figure_8_an_old_entry_on_a_majority_is_not_committed"),
    (Bug::TruncatesWhatAgrees, "delayed_append_does_not_truncate"),
    (Bug::NoUpToDateCheck, "stale_log_is_not_elected"),
    (Bug::AcknowledgesBeforeSync, "follower_acknowledges_what_is_on_disk"),
    (Bug::OwnVoteUnsynced, "lone_candidate_waits_for_its_disk"),
    (Bug::ReadsBeforeOwnCommit, "new_leader_reads_only_after_its_first_commit"),
    (Bug::ReadsUnconfirmed, "read_index_blocks_until_quorum"),
    (Bug::NewMajorityCommits, "joint_phase_needs_both_majorities"),
    (Bug::FreshLeaderDisturbed, "pre_vote_is_refused_while_the_leader_is_fresh"),
];

/// An assertion of the core that stops the run catches the bug as well as an expectation does.
#[test]
fn a_planted_bug_fails_its_scenario() {
    for (bug, name) in FAILS {
        let text =
            fs::read_to_string(root().join(format!("tests/scenarios/{name}.scn"))).expect("the file exists");
        let scenario = Scenario::parse(&text).expect("the scenario is valid");
        assert!(scenario.run(false).failure.is_none(), "{name} holds under the production rules");
        let broken =
            with_bug(Some(*bug), || catch_unwind(AssertUnwindSafe(|| scenario.run_under::<Injected>(false))));
        assert!(!broken.is_ok_and(|report| report.failure.is_none()), "{name} must not hold with {bug}");
    }
}
