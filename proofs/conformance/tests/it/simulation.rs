//! Checks that runs of `dkv sim` conform, and that injected bugs violate the expected guards there.

use dkv::cluster::Shipped;
use dkv::sim::Run;
use dkv_conformance::Finding;
use dkv_conformance::simulation::{End, Simulation};
use dkv_models::bugs::{Bug, with_bug};

/// The number of steps with faults in each run, as in `dkv sim`.
const STEPS: u64 = 2000;

#[test]
fn steps_of_simulated_worlds_are_steps_of_the_protocol_and_keep_what_is_proved() {
    let simulation = Simulation::new(STEPS, 500).expect("the spec can be read");
    let mut steps = 0;
    let mut judged = 0;
    for seed in 0..40 {
        let world = simulation.follow(seed);
        assert!(!matches!(world.end, End::Found { .. }), "{world:#?}");
        steps += world.steps;
        judged += world.judged;
    }
    assert!(steps > 2_000 && judged > 0, "only {steps} steps, and {judged} of them judged");
}

#[test]
fn a_world_that_is_followed_is_the_same_world() {
    for seed in 0..5 {
        let followed = Run::<Shipped>::followed(seed, STEPS).finish();
        assert_eq!(followed.trace_hash, Run::<Shipped>::new(seed, STEPS).finish().trace_hash);
    }
}

#[test]
fn the_guard_that_forbids_a_mistake_is_named_in_simulated_worlds() {
    let simulation = Simulation::new(STEPS, u64::MAX).expect("the spec can be read");
    let mistakes = [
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
    for (bug, action, guard) in mistakes {
        let follow = |seed| simulation.follow(seed).end;
        let mut ends = (0..60).map(|seed| with_bug(Some(bug), || follow(seed)));
        match ends.find(|end| matches!(end, End::Found { .. })) {
            Some(End::Found { finding: Finding::Refused { refusal, .. }, path }) => {
                let found = (refusal.action.split(' ').next(), refusal.guard.as_str());
                assert_eq!(found, (Some(action), guard), "{bug}");
                assert!(!path.is_empty(), "{bug}: how it came to that is told");
            }
            other => panic!("{bug}: {other:?}"),
        }
    }
}

/// The `membership` theory's structure is large enough for most whole runs.
#[test]
fn simulated_worlds_are_followed_to_their_end_while_members_change() {
    let simulation = Simulation::of_members(STEPS, 1000).expect("the spec can be read");
    let worlds = (3..5).map(|seed| simulation.follow(seed));
    let complete = worlds.filter(|world| {
        assert!(!matches!(world.end, End::Found { .. }), "{world:#?}");
        world.end == End::Over && world.steps > STEPS / 2
    });
    assert!(complete.count() > 0, "no world was followed to its end");
}
