//! The scenarios for the rise of the feature level.

use dkv::sim::servers::Action::{Call, Crash, Cut, Elapse, Install, Start, Work};
use dkv::sim::servers::Call::AddLearner;
use dkv::sim::servers::Release::{Held, Latest, Old};
use dkv::sim::servers::{Action, Situation, Worker};

use super::Step::{Now, WhenIdle};
use super::{A, B, C, DEFAULT, HEARTBEAT, Scenario, TICK_A, TICK_B, TIMEOUT};

/// A crash that loses no write.
const ALL: usize = usize::MAX;

/// The only voter `A` is upgraded. Its learner `B` has stopped, and gets the upgrade at its next start.
const BEFORE_LAST_UPGRADE: &[(Action, u8)] = &[
    (Call(A, 9, AddLearner), 0),
    (Start(B, 7), 3),
    (Crash(A, ALL), 0),
    (Install(A, Latest), 0),
    (Start(A, 6), 0),
    (Elapse(A, TIMEOUT), 3),
    (Crash(B, ALL), 0),
    (Install(B, Latest), 0),
];

const LAST_UPGRADE: Scenario = Scenario {
    members: 1,
    releases: &[Held, Old, Old],
    setup: BEFORE_LAST_UPGRADE,
    slow_workers: &[(A, Worker::Apply)],
    ..DEFAULT
};

pub(super) const LEARNER: Scenario = Scenario {
    name: "host-level-learner",
    pinned: (9_002, 22_832),
    reason: "a voter and a learner are upgraded in either order, and the level rises after both",
    releases: &[Latest, Old, Old],
    setup: &[(Call(A, 9, AddLearner), 0), (Start(C, 7), 3), (Install(B, Latest), 0), (Install(C, Latest), 0)],
    sequences: &[
        &[WhenIdle(Crash(B, ALL)), WhenIdle(Start(B, 6)), TICK_A],
        &[WhenIdle(Crash(C, ALL)), WhenIdle(Start(C, 5)), TICK_A],
    ],
    witness: ("level_rises", |state| state.has_seen(Situation::LevelRaised)),
    ..DEFAULT
};

pub(super) const ADD: Scenario = Scenario {
    name: "host-level-add",
    pinned: (20_347, 55_530),
    reason: "a member with an old release is added while the last upgrade lets the level rise",
    prelude: &[Start(B, 5)],
    sequences: &[&[Now(Elapse(A, HEARTBEAT))], &[Now(Call(A, 1, AddLearner)), WhenIdle(Start(C, 4)), TICK_A]],
    must_succeed: &[1],
    witness: ("raised_and_added", |state| state.has_seen(Situation::LevelRaised) && state.has_succeeded(1)),
    ..LAST_UPGRADE
};

pub(super) const ROLLBACK: Scenario = Scenario {
    name: "host-level-rollback",
    pinned: (2_712, 5_158),
    reason: "the last member to be upgraded is rolled back at any moment",
    prelude: &[Start(B, 5), Install(B, Old)],
    sequences: &[&[
        Now(Elapse(A, HEARTBEAT)),
        Now(Crash(B, ALL)),
        Now(Start(B, 4)),
        Now(Elapse(A, HEARTBEAT)),
    ]],
    witness: ("rolled_back_too_late", |state| state.has_seen(Situation::OldReleaseStopped)),
    ..LAST_UPGRADE
};

pub(super) const STALE_VIEW: Scenario = Scenario {
    name: "host-level-stale-view",
    pinned: (714, 1_421),
    reason: "a member is upgraded, rolled back and upgraded again before the leader has applied any of it",
    prelude: &[
        Start(B, 5),
        Elapse(A, HEARTBEAT),
        Crash(B, ALL),
        Install(B, Old),
        Start(B, 4),
        Elapse(A, HEARTBEAT),
        Crash(B, ALL),
        Install(B, Latest),
        Start(B, 3),
    ],
    sequences: &[&[Now(Elapse(A, HEARTBEAT)), TICK_A]],
    witness: ("second_raise_counts", |state| {
        state.has_seen(Situation::RaiseIgnored) && state.has_seen(Situation::LevelRaised)
    }),
    ..LAST_UPGRADE
};

pub(super) const OLD_LEADER: Scenario = Scenario {
    name: "host-level-old-leader",
    pinned: (31, 49),
    reason: "a leader is deposed before its raise is replicated, and a member is rolled back under its successor",
    members: 3,
    releases: &[Latest, Latest, Held],
    prelude: &[
        Crash(C, ALL),
        Install(C, Latest),
        Start(C, 7),
        Elapse(A, HEARTBEAT),
        Cut((A, B), true),
        Cut((A, C), true),
        Cut((B, A), true),
        Work(A, Worker::Apply),
        Crash(C, ALL),
        Install(C, Old),
        Start(C, 6),
        Elapse(B, TIMEOUT),
        Cut((A, B), false),
        Cut((B, A), false),
    ],
    sequences: &[&[Now(Elapse(B, HEARTBEAT)), TICK_B]],
    slow_workers: &[(A, Worker::Apply)],
    witness: ("old_leader_follows", |state| {
        state.cluster.host(A).is_some_and(|host| host.replica().node().leader() == Some(B))
    }),
    ..DEFAULT
};
