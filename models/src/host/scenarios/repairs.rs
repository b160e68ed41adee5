//! The scenarios for the replacement and the eviction of dead members. `dead-after` is one election timeout.

use std::time::Duration;

use dkv::raft::NodeId;
use dkv::sim::servers::Action::{Call, Crash, Cut, Destroy, Elapse, Hint, Released, Start};
use dkv::sim::servers::Call::{AddLearner, AutoReplace, DeadAfter, Transfer, Write};
use dkv::sim::servers::{Action, Release, Situation, Worker};

use super::Step::{Now, WhenIdle};
use super::{A, B, C, DEFAULT, ELECTION, HEARTBEAT, Scenario, Step, TICK_A, TICK_B, TIMEOUT};

const D: NodeId = NodeId(4);
pub(super) const E: NodeId = NodeId(5);
pub(super) const F: NodeId = NodeId(6);
const G: NodeId = NodeId(7);

/// Half of `dead-after`.
const HALF: Duration = Duration::from_millis(500);
const HALF_A: Step = Now(Elapse(A, HALF));
pub(super) const WAIT_A: Step = WhenIdle(Elapse(A, ELECTION));

pub(super) const ESTABLISH: (Action, u8) = (Elapse(A, HEARTBEAT), 10);
const ADD: (Action, u8) = (Call(A, 9, AddLearner), 0);
const SET_WAIT: (Action, u8) = (Call(A, 8, DeadAfter(1000)), 0);
const TURN_ON: (Action, u8) = (Call(A, 7, AutoReplace(true)), 1);

/// `A` is the only voter, and `B` is its learner.
const EVICTION: Scenario = Scenario {
    members: 1,
    releases: &[Release::Latest; 7],
    setup: &[ESTABLISH, ADD, (Start(B, 7), 3), SET_WAIT, TURN_ON],
    hints_about: &[(A, B)],
    slow_workers: &[(A, Worker::Apply)],
    witness: ("learner_evicted", |state| state.has_seen(Situation::LearnerEvicted)),
    ..DEFAULT
};

/// Voter `C` is lost, and `D` is a spare.
pub(super) const REPLACEMENT: Scenario = Scenario {
    members: 3,
    first_spare: Some(D),
    setup: &[
        ESTABLISH,
        ADD,
        (Start(D, 7), 3),
        SET_WAIT,
        TURN_ON,
        (Destroy(C), 0),
        (Cut((A, C), true), 0),
        (Cut((B, C), true), 0),
    ],
    hints_about: &[(A, C)],
    slow_workers: &[],
    witness: ("voter_replaced", |state| state.has_seen(Situation::VoterReplaced)),
    ..EVICTION
};

pub(super) const EVICT: Scenario = Scenario {
    name: "host-evict",
    pinned: (3_266, 8_038),
    reason: "gossip keeps changing its mind about a running learner, whose answers may be late",
    sequences: &[&[HALF_A, HALF_A, HALF_A]],
    hints: 3,
    ..EVICTION
};

pub(super) const EVICT_PAUSE: Scenario = Scenario {
    name: "host-evict-pause",
    pinned: (425, 776),
    reason: "the leader is paused, and auto-replace is turned off, at any moment of an eviction",
    prelude: &[Destroy(B), Cut((A, B), true)],
    sequences: &[&[HALF_A, HALF_A], &[Now(Elapse(A, TIMEOUT))], &[Now(Call(A, 1, AutoReplace(false)))]],
    hints: 2,
    ..EVICTION
};

pub(super) const EVICT_SHARDED: Scenario = Scenario {
    name: "host-evict-sharded",
    pinned: (123, 229),
    reason: "a dead member of a sharded cluster loses its last replica, and gets one again",
    is_sharded: true,
    prelude: &[Destroy(B), Cut((A, B), true)],
    sequences: &[&[HALF_A, HALF_A, HALF_A], &[Now(Released(A, B, true)), Now(Released(A, B, false))]],
    hints: 2,
    ..EVICTION
};

pub(super) const EVICT_NEW_LEADER: Scenario = Scenario {
    name: "host-evict-new-leader",
    pinned: (228, 413),
    reason: "a follower that has long been told of a dead learner becomes the leader",
    members: 2,
    setup: &[ESTABLISH, ADD, (Start(C, 7), 3), SET_WAIT, TURN_ON],
    prelude: &[Destroy(C), Cut((A, C), true), Cut((B, C), true)],
    sequences: &[&[Now(Call(A, 1, Transfer(B)))], &[WhenIdle(Elapse(B, HALF)), WhenIdle(Elapse(B, HALF))]],
    hints_about: &[(B, C)],
    hints: 2,
    slow_workers: &[],
    ..EVICTION
};

pub(super) const REPLACE: Scenario = Scenario {
    name: "host-replace",
    pinned: (23_350, 78_779),
    reason: "one of three voters is dead, and gossip says anything about the other follower and the spare",
    prelude: &[Hint(A, C, true)],
    sequences: &[&[WAIT_A]],
    hints_about: &[(A, B), (A, C), (A, D)],
    hints: 1,
    ..REPLACEMENT
};

pub(super) const FALSE_HINTS: Scenario = Scenario {
    name: "host-replace-hints",
    pinned: (2_485, 5_458),
    reason: "gossip changes its mind three times during a replacement",
    sequences: &[&[WAIT_A, TICK_A]],
    hints: 3,
    is_in_order: true,
    ..REPLACE
};

pub(super) const LAGGING_SPARE: Scenario = Scenario {
    name: "host-replace-lagging",
    pinned: (169, 213),
    reason: "the spare lacks a committed write, and its link recovers at any moment",
    prelude: &[Cut((A, D), true), Call(A, 1, Write)],
    sequences: &[&[WAIT_A, TICK_A], &[Now(Cut((A, D), false))]],
    hints: 1,
    is_in_order: true,
    ..REPLACEMENT
};

pub(super) const HUNG_SPARE: Scenario = Scenario {
    name: "host-replace-hung-spare",
    pinned: (1_992, 2_092),
    reason: "the log of the first spare hangs after it has caught up, and the second spare must take the vote",
    prelude: &[
        Call(A, 6, AddLearner),
        Start(E, 6),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Hint(A, C, true),
    ],
    sequences: &[&[WAIT_A, WAIT_A, WAIT_A, WAIT_A, TICK_A, WAIT_A, TICK_A], &[Now(Call(B, 1, Write))]],
    hung_workers: &[(D, Worker::Log)],
    is_in_order: true,
    must_see: Some(Situation::VoterReplaced),
    ..REPLACEMENT
};

pub(super) const FAILOVER: Scenario = Scenario {
    name: "host-replace-failover",
    pinned: (6_162, 7_458),
    reason: "the leader crashes at any moment of a replacement and a write, and another member takes over",
    prelude: &[Hint(A, C, true), Hint(B, C, true)],
    sequences: &[
        &[
            WAIT_A,
            TICK_A,
            Now(Crash(A, 0)),
            Now(Start(A, 6)),
            WhenIdle(Elapse(B, TIMEOUT)),
            WhenIdle(Elapse(B, ELECTION)),
            TICK_B,
        ],
        &[Now(Call(B, 1, Write))],
    ],
    is_in_order: true,
    witness: ("replaced_and_written", |state| {
        state.cluster.leader() == Some(B)
            && state.has_seen(Situation::VoterReplaced)
            && state.has_succeeded(1)
    }),
    ..REPLACEMENT
};

pub(super) const TWO_DEAD: Scenario = Scenario {
    name: "host-replace-two",
    pinned: (6_117, 7_871),
    reason: "two of five voters are dead, and there are two spares",
    members: 5,
    first_spare: Some(F),
    setup: &[
        ESTABLISH,
        ADD,
        (Start(F, 7), 3),
        (Call(A, 6, AddLearner), 0),
        (Start(G, 6), 3),
        SET_WAIT,
        TURN_ON,
    ],
    prelude: &[Destroy(D), Destroy(E), Cut((A, D), true), Cut((A, E), true)],
    sequences: &[&[WAIT_A, TICK_A, TICK_A, WAIT_A, TICK_A]],
    hints_about: &[(A, D), (A, E)],
    hints: 2,
    is_in_order: true,
    witness: ("both_replaced", |state| {
        let voters = state.cluster.host(A).map(|host| &host.replica().node().configuration().voters);
        voters.is_some_and(|voters| voters.iter().eq(&[A, B, C, F, G]))
    }),
    ..REPLACEMENT
};
