//! The scenarios for lease reads and placement.
//!
//! A lease lasts five seconds, which is longer than an election. Time passes for all members at once, and a member
//! notices that only at its next input. So every member is paused until a scenario wakes it.

use std::time::Duration;

use dkv::sim::servers::Action::{Call, Crash, Cut, Elapse, Hint, Start, Work};
use dkv::sim::servers::Call::{AddLearner, Defragment, LeaderRegion, Read, ReadLease, Transfer, Write};
use dkv::sim::servers::{Action, Release, Situation, Worker};

use super::Step::{FailoverDelay, Now, Time, WhenIdle};
use super::repairs::{E, ESTABLISH, F, REPLACEMENT, WAIT_A};
use super::{A, B, C, DEFAULT, ELECTION, HEARTBEAT, Scenario, State, Step, TICK_A};

const WAKE_A: Step = WhenIdle(Elapse(A, Duration::ZERO));
const WAKE_B: Step = WhenIdle(Elapse(B, Duration::ZERO));
const WAKE_C: Step = WhenIdle(Elapse(C, Duration::ZERO));

const TURN_ON: (Action, u8) = (Call(A, 9, ReadLease(5000)), 1);
const READ_AT_ANY_MOMENT: &[Step] = &[Now(Call(A, 1, Read))];

const fn millis(millis: u64) -> Step {
    Time(Duration::from_millis(millis))
}

/// Whether `A` has served a read from its lease, and `B` has committed an entry as its successor.
fn has_lease_read_and_successor(state: &State) -> bool {
    let successor = state.cluster.host(B).map(|host| host.replica().node()).filter(|node| node.is_leader());
    state.has_seen(Situation::LeaseRead)
        && successor.is_some_and(|node| node.log().term_at(node.commit_index()) == Some(node.term()))
}

/// `A` holds a lease.
const LEASED: Scenario = Scenario {
    members: 3,
    releases: &[Release::Latest; 3],
    setup: &[ESTABLISH, TURN_ON],
    prelude: &[Call(A, 8, Read)],
    is_in_order: true,
    witness: ("lease_read_and_successor", has_lease_read_and_successor),
    ..DEFAULT
};

/// The intervals add up to exactly one lease, where a slow holder stops and a fast successor begins.
pub(super) const DRIFT: Scenario = Scenario {
    name: "host-read-lease",
    pinned: (12_698, 14_763),
    reason: "a leader takes a read lease, is paused and is replaced, while the clocks drift",
    prelude: &[Cut((B, A), true)],
    sequences: &[
        &[
            Now(Call(A, 2, Read)),
            millis(2400),
            WhenIdle(Cut((C, A), true)),
            millis(2300),
            WAKE_C,
            WAKE_B,
            millis(300),
            WAKE_B,
        ],
        READ_AT_ANY_MOMENT,
    ],
    ..LEASED
};

pub(super) const WRITES: Scenario = Scenario {
    name: "host-read-lease-writes",
    pinned: (35, 61),
    reason: "a follower applies a write before the holder of the lease does",
    members: 2,
    setup: &[ESTABLISH, TURN_ON, (Call(A, 8, Read), 0)],
    prelude: &[],
    sequences: &[&[Now(Call(B, 2, Write))], READ_AT_ANY_MOMENT],
    slow_workers: &[(A, Worker::Log), (A, Worker::Apply)],
    is_in_order: false,
    must_succeed: &[1, 2],
    must_see: Some(Situation::LeaseRead),
    witness: ("read_overtakes_write", |state| {
        state.done[0] == 1 && state.has_succeeded(1) && !state.has_succeeded(2)
    }),
    ..LEASED
};

pub(super) const RESTART: Scenario = Scenario {
    name: "host-read-lease-restart",
    pinned: (3_783, 4_302),
    reason: "the successor restarts before or after it applies a lease",
    prelude: &[],
    sequences: &[
        &[
            Now(Call(A, 2, Read)),
            Now(Crash(B, 0)),
            WhenIdle(Cut((B, A), true)),
            WhenIdle(Cut((C, A), true)),
            Now(Crash(C, 0)),
            Now(Start(C, 6)),
            Now(Start(B, 7)),
            millis(2300),
            WAKE_B,
            millis(2700),
            WAKE_B,
        ],
        READ_AT_ANY_MOMENT,
    ],
    ..LEASED
};

pub(super) const SNAPSHOT: Scenario = Scenario {
    name: "host-read-lease-snapshot",
    pinned: (5_083, 6_477),
    reason: "the successor gets a lease and a shorter setting in a snapshot, and loads it at any moment",
    prelude: &[
        Cut((A, B), true),
        // The leader keeps its log for a follower that it has recently heard.
        Elapse(A, ELECTION),
        Elapse(A, ELECTION),
        Elapse(A, ELECTION),
        Call(A, 8, Read),
        Call(A, 7, ReadLease(50)),
        Call(A, 6, Defragment),
        Cut((A, B), false),
        // The second heartbeat starts the transfer.
        Elapse(A, HEARTBEAT),
        Elapse(B, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(B, HEARTBEAT),
        Cut((B, A), true),
        Cut((C, A), true),
        Crash(C, 0),
        Start(C, 6),
    ],
    sequences: &[
        &[millis(2300), WAKE_B, millis(2700), WAKE_B],
        &[Now(Work(B, Worker::Apply))],
        READ_AT_ANY_MOMENT,
    ],
    slow_workers: &[(B, Worker::Apply)],
    hung_workers: &[(B, Worker::Apply)],
    ..LEASED
};

/// A failover without a lease takes at least one election timeout. The stated delay on top of that must suffice.
pub(super) const FAILOVER: Scenario = Scenario {
    name: "host-read-lease-delay",
    pinned: (52, 59),
    reason: "the holder crashes, and its successor commits after the delay that the operator is told",
    prelude: &[Call(A, 8, Read), Crash(A, 0), Crash(C, 0), Start(C, 6)],
    sequences: &[&[
        FailoverDelay(B, Duration::from_secs(5)),
        Now(Call(B, 1, Write)),
        WhenIdle(Elapse(B, ELECTION)),
    ]],
    must_succeed: &[1],
    witness: ("successor_waits", |state| {
        let is_idle = state.cluster.next_in_order().is_none();
        state.done[0] == 2 && is_idle && state.cluster.leader() == Some(B) && !state.has_succeeded(1)
    }),
    ..LEASED
};

/// No time passes, so the witness shows that the release spares the successor its wait.
pub(super) const TRANSFER: Scenario = Scenario {
    name: "host-read-lease-transfer",
    pinned: (519, 693),
    reason: "the holder transfers leadership, and may not learn that the transfer succeeded",
    prelude: &[Call(A, 8, Read), Cut((C, A), true)],
    sequences: &[&[Now(Call(A, 2, Transfer(B))), Now(Cut((B, A), true))], READ_AT_ANY_MOMENT],
    ..LEASED
};

pub(super) const LATE_TRANSFER: Scenario = Scenario {
    name: "host-read-lease-late",
    pinned: (3_254, 5_310),
    reason: "a leader gives up a transfer and takes a lease, and the target campaigns at any moment",
    prelude: &[Cut((B, A), true), Call(A, 8, Transfer(B))],
    sequences: &[
        &[millis(1200), WAKE_A, Now(Call(A, 2, Read)), Now(Call(A, 1, Read))],
        &[Now(Work(B, Worker::Log)), Now(Work(B, Worker::Log))],
    ],
    slow_workers: &[(B, Worker::Log)],
    hung_workers: &[(B, Worker::Log)],
    witness: ("lease_read", |state| state.has_seen(Situation::LeaseRead)),
    ..LEASED
};

/// Each member has a region of its own, and that of `B` is preferred.
pub(super) const LEADER: Scenario = Scenario {
    name: "host-region-leader",
    pinned: (395, 422),
    reason: "leadership moves to the preferred region, and an operator moves it back at any moment",
    regions: 3,
    setup: &[ESTABLISH],
    prelude: &[Call(A, 9, LeaderRegion(Some(B.0)))],
    sequences: &[&[WAIT_A; 7], &[Now(Call(B, 1, Transfer(A)))]],
    must_see: Some(Situation::LeaderMoved),
    witness: ("leader_moved", |state| state.cluster.leader() == Some(B)),
    ..LEASED
};

pub(super) const LAGGING: Scenario = Scenario {
    name: "host-region-lagging",
    pinned: (154, 173),
    reason: "the voter in the preferred region answers heartbeats, but its log hangs until any moment",
    sequences: &[&[WAIT_A; 4], &[Now(Work(B, Worker::Log))]],
    slow_workers: &[(B, Worker::Log)],
    hung_workers: &[(B, Worker::Log)],
    must_see: None,
    witness: ("move_begins", |state| state.has_seen(Situation::LeaderMoved)),
    ..LEADER
};

pub(super) const REPLACE: Scenario = Scenario {
    name: "host-region-replace",
    pinned: (307, 381),
    reason: "each of three regions has a spare, and gossip says anything about the one beside the dead voter",
    regions: 3,
    prelude: &[
        Call(A, 6, AddLearner),
        Call(A, 5, AddLearner),
        Start(E, 6),
        Start(F, 5),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Elapse(A, HEARTBEAT),
        Hint(A, C, true),
    ],
    sequences: &[&[WAIT_A, TICK_A]],
    hints_about: &[(A, F)],
    hints: 1,
    is_in_order: true,
    ..REPLACEMENT
};
