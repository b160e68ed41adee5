//! The scenarios for the rise of the feature level.

use dkv::sim::servers::Action::{Call, Crash, Cut, Elapse, Install, Start, Work};
use dkv::sim::servers::Call::{AddLearner, Defragment, Write};
use dkv::sim::servers::Release::{Held, Latest, Old};
use dkv::sim::servers::{Action, Situation, Worker};

use super::Step::{Now, WhenIdle};
use super::{A, B, C, DEFAULT, ELECTION, HEARTBEAT, Scenario, TICK_A, TICK_B, TIMEOUT};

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
    pinned: (15_937, 43_035),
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

/// `A` and `B` have founded a cluster of three. With its next heartbeat, `A` stops waiting for `C`.
const WITHOUT_C: Scenario = Scenario {
    members: 3,
    releases: &[Latest, Latest, Old],
    late_member: Some(C),
    setup: &[(Elapse(A, HEARTBEAT), 3)],
    must_see: Some(Situation::RaisedWithoutMember),
    witness: ("kept_out", |state| state.has_seen(Situation::OldReleaseKeptOut)),
    ..DEFAULT
};

pub(super) const QUORUM: Scenario = Scenario {
    name: "host-level-quorum",
    pinned: (177, 189),
    reason: "a quorum raises the level and takes a snapshot, and an old third member joins only after its upgrade",
    sequences: &[&[
        TICK_A,
        WhenIdle(Call(A, 2, Defragment)),
        Now(Start(C, 7)),
        TICK_A,
        Now(Crash(C, ALL)),
        Now(Install(C, Latest)),
        Now(Start(C, 6)),
        TICK_A,
        TICK_A,
        WhenIdle(Call(C, 1, Write)),
        TICK_A,
    ]],
    is_in_order: true,
    must_succeed: &[1],
    ..WITHOUT_C
};

pub(super) const LATE: Scenario = Scenario {
    name: "host-level-late",
    pinned: (367, 478),
    reason: "an initial member first starts with an old release, just before or after the raise is appended",
    sequences: &[&[Now(Start(C, 7)), Now(Elapse(C, TIMEOUT))], &[Now(Elapse(A, HEARTBEAT)), TICK_A]],
    is_in_order: true,
    must_see: None,
    ..WITHOUT_C
};

pub(super) const LATE_FAILOVER: Scenario = Scenario {
    name: "host-level-late-failover",
    pinned: (111, 166),
    reason: "an old member first starts and elects a leader that has logged a raise, but not applied it",
    prelude: &[
        Cut((B, A), true),
        Elapse(A, HEARTBEAT),
        Crash(A, ALL),
        Cut((B, A), false),
        Start(C, 7),
        Elapse(C, ELECTION),
    ],
    sequences: &[&[Now(Elapse(B, TIMEOUT)), TICK_B, Now(Start(A, 6)), TICK_B, TICK_B]],
    witness: ("successor_raises", |state| {
        state.cluster.leader() == Some(B) && state.has_seen(Situation::LevelRaised)
    }),
    ..WITHOUT_C
};

pub(super) const LATE_ANNOUNCEMENT: Scenario = Scenario {
    name: "host-level-late-announce",
    pinned: (18, 17),
    reason: "an old member has the first entries, but announces itself only after a restarted leader has raised the level",
    setup: &[],
    prelude: &[
        Start(C, 7),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Cut((C, A), true),
        Cut((C, B), true),
        Crash(A, ALL),
        Elapse(B, TIMEOUT),
        Start(A, 6),
        Elapse(A, TIMEOUT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Cut((C, A), false),
    ],
    sequences: &[&[TICK_A, TICK_A, TICK_A]],
    slow_workers: &[(C, Worker::Apply)],
    is_in_order: true,
    ..WITHOUT_C
};

pub(super) const DOWN: Scenario = Scenario {
    name: "host-level-down",
    pinned: (17, 22),
    reason: "an old member that has run and is down holds the level under a leader that has never met it",
    members: 3,
    releases: &[Latest, Latest, Old],
    setup: &[
        (Elapse(A, HEARTBEAT), 3),
        (Crash(C, ALL), 0),
        (Crash(A, ALL), 0),
        (Elapse(B, TIMEOUT), 0),
        (Start(A, 7), 0),
        (Elapse(A, TIMEOUT), 12),
    ],
    sequences: &[&[Now(Call(A, 1, Write)), TICK_A]],
    must_succeed: &[1],
    ..DEFAULT
};
