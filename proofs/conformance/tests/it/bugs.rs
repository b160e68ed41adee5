//! Checks that each injected bug violates the expected guard.

use dkv_conformance::Finding;
use dkv_conformance::exhaust::exhaust;
use dkv_conformance::report::Verdict;
use dkv_conformance::saved;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::configurations;
use dkv_models::search::progress::Watch;

/// Searches a configuration with `bug` injected, and returns the first finding.
pub(crate) fn finding(bug: Bug, configuration: &str) -> Finding {
    let configuration = configurations::named(configuration).expect("the models define the configuration");
    let report = with_bug(Some(bug), || exhaust(&configuration, None, &Watch::default()));
    match report.expect("the configuration is supported").verdict {
        Verdict::Found { finding, path } => {
            assert!(!path.is_empty(), "{bug}: {finding} has no path");
            finding
        }
        other => panic!("{bug} was not detected: {other:?}"),
    }
}

#[track_caller]
pub(crate) fn assert_refused(bug: Bug, finding: Option<Finding>, action: &str, guard: &str) {
    match finding {
        Some(Finding::Refused { refusal, .. }) => {
            assert_eq!((refusal.action.split(' ').next(), refusal.guard.as_str()), (Some(action), guard));
        }
        other => panic!("{bug}: {other:?}"),
    }
}

#[test]
fn each_bug_fails_the_expected_guard() {
    let bugs = [
        (Bug::NoUpToDateCheck, "reads", "grant_vote", "up_to_date"),
        (Bug::VotesTwice, "quick-election", "grant_vote", "vote_left"),
        (Bug::ConflictKept, "quick-overwrite", "receive_append_extend", "no_conflict"),
        (Bug::OwnVoteUnsynced, "crash", "send_vote", "term_durable"),
        (Bug::AcknowledgesBeforeSync, "quick-disk", "accept_append", "log_durable"),
        (Bug::HeartbeatCommitsAll, "quick", "send_heartbeat", "acknowledged"),
        (Bug::ReadsBeforeOwnCommit, "follower-reads", "begin_read", "committed_in_own_term"),
        (Bug::ReadsUnconfirmed, "quick-read", "answer_read", "confirmed_by_quorum"),
    ];
    for (bug, configuration, action, guard) in bugs {
        assert_refused(bug, Some(finding(bug, configuration)), action, guard);
    }
}

/// The models saved these paths for the property that each violates at its end.
#[test]
fn saved_paths_fail_the_expected_guard() {
    let bugs = [
        (Bug::VoteNotWritten, "send_vote", "vote_durable"),
        (Bug::AcknowledgesItsLast, "accept_append", "agrees"),
        (Bug::SmallMajority, "advance_commit", "acknowledged_by_quorum"),
    ];
    for (bug, action, guard) in bugs {
        let replay = saved::play(bug).expect("a path is saved");
        assert_refused(bug, replay.finding, action, guard);
    }
}
