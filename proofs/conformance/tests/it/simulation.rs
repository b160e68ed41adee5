//! Checks that runs of `dkv sim` conform, and that injected bugs violate the expected guards there.

use dkv::cluster::Shipped;
use dkv::sim::Run;
use dkv_conformance::Finding;
use dkv_conformance::simulation::{End, Simulation};
use dkv_models::bugs::{Bug, with_bug};

/// The number of steps with faults in each run, as in `dkv sim`.
const STEPS: u64 = 2000;

#[test]
fn simulated_runs_conform() {
    let simulation = Simulation::new(STEPS, 500).expect("the spec can be read");
    let mut steps = 0;
    let mut sampled = 0;
    for seed in 0..40 {
        let run = simulation.follow(seed);
        assert!(!matches!(run.end, End::Found { .. }), "{run:#?}");
        steps += run.steps;
        sampled += run.sampled;
    }
    assert!(steps > 2_000 && sampled > 0, "only {steps} steps, and {sampled} of them sampled");
}

#[test]
fn following_a_run_does_not_change_it() {
    for seed in 0..5 {
        let followed = Run::<Shipped>::followed(seed, STEPS).finish();
        assert_eq!(followed.trace_hash, Run::<Shipped>::new(seed, STEPS).finish().trace_hash);
    }
}

#[test]
fn each_bug_fails_the_expected_guard_in_simulated_runs() {
    let simulation = Simulation::new(STEPS, u64::MAX).expect("the spec can be read");
    let bugs = [
        (Bug::VotesTwice, "grant_vote", "vote_left"),
        (Bug::OwnVoteUnsynced, "send_vote", "term_durable"),
        (Bug::AcknowledgesBeforeSync, "accept_append", "log_durable"),
        (Bug::ConflictKept, "receive_append_extend", "no_conflict"),
        (Bug::NoUpToDateCheck, "grant_vote", "up_to_date"),
        (Bug::HeartbeatCommitsAll, "send_heartbeat", "acknowledged"),
        (Bug::ReadsUnconfirmed, "answer_read", "confirmed_by_quorum"),
        (Bug::SmallMajority, "advance_commit", "acknowledged_by_quorum"),
        (Bug::CommitsEarlierTerms, "advance_commit", "of_own_term"),
    ];
    for (bug, action, guard) in bugs {
        let follow = |seed| simulation.follow(seed).end;
        let mut ends = (0..60).map(|seed| with_bug(Some(bug), || follow(seed)));
        match ends.find(|end| matches!(end, End::Found { .. })) {
            Some(End::Found { finding: Finding::Refused { refusal, .. }, path }) => {
                let found = (refusal.action.split(' ').next(), refusal.guard.as_str());
                assert_eq!(found, (Some(action), guard), "{bug}");
                assert!(!path.is_empty(), "{bug}: the finding has no path");
            }
            other => panic!("{bug}: {other:?}"),
        }
    }
}

/// The `membership` theory's structure is large enough for most whole runs.
#[test]
fn the_membership_theory_checks_runs_to_their_end() {
    let simulation = Simulation::of_members(STEPS, 1000).expect("the spec can be read");
    let runs = (3..5).map(|seed| simulation.follow(seed));
    let complete = runs.filter(|run| {
        assert!(!matches!(run.end, End::Found { .. }), "{run:#?}");
        run.end == End::Complete && run.steps > STEPS / 2
    });
    assert!(complete.count() > 0, "no run was checked to its end");
}
