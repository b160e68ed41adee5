//! The scenarios in which a follower may have only one forward in flight.

use std::time::Duration;

use dkv::raft::Refusal;
use dkv::replica::Failure;
use dkv::sim::servers::Action::{Abandon, Call, Cut, Elapse, Gone, Reconnect};
use dkv::sim::servers::Call::{Transfer, Write};
use dkv::sim::servers::Release;

use super::Step::Now;
use super::{A, B, C, DEFAULT, REQUEST_TIMEOUT, Scenario};

pub(super) const WINDOW: Scenario = Scenario {
    name: "host-window",
    pinned: (250, 418),
    reason: "writes wait for room to be forwarded, and the client of one goes away",
    forwards_max: Some(1),
    sequences: &[&[
        Now(Call(B, 1, Write)),
        Now(Call(B, 2, Write)),
        Now(Call(B, 3, Write)),
        Now(Abandon(B, 2)),
    ]],
    must_succeed: &[1, 3],
    ..DEFAULT
};

pub(super) const TIMEOUT: Scenario = Scenario {
    name: "host-window-timeout",
    pinned: (227, 404),
    reason: "a write that times out while it waits to be forwarded has no effect",
    forwards_max: Some(1),
    sequences: &[&[Now(Call(B, 1, Write)), Now(Call(B, 2, Write)), Now(Elapse(B, REQUEST_TIMEOUT))]],
    drops: 1,
    witness: ("refused_as_busy", |state| {
        state.replies.get(&2) == Some(&Err(Failure::Refused(Refusal::Busy)))
    }),
    ..DEFAULT
};

pub(super) const NEW_LEADER: Scenario = Scenario {
    name: "host-window-leader",
    pinned: (79, 91),
    reason: "a lost forward to the old leader does not hold up a write to the new one",
    members: 3,
    forwards_max: Some(1),
    prelude: &[Cut((B, A), true), Call(B, 2, Write)],
    sequences: &[&[Now(Call(B, 1, Write))], &[Now(Call(A, 3, Transfer(C)))]],
    is_in_order: true,
    must_succeed: &[1],
    ..DEFAULT
};

pub(super) const RECONNECTION: Scenario = Scenario {
    name: "host-window-reconnect",
    pinned: (168, 273),
    reason: "a follower repeats a lost forward, and then one that the leader may have taken",
    releases: &[Release::Latest; 2],
    forwards_max: Some(1),
    prelude: &[Cut((B, A), true), Call(B, 1, Write), Cut((B, A), false)],
    sequences: &[&[Now(Call(B, 2, Write))], &[Now(Reconnect(B, A)), Now(Reconnect(B, A))]],
    must_succeed: &[1, 2],
    ..DEFAULT
};

pub(super) const FALSE_ALARM: Scenario = Scenario {
    name: "host-false-alarm",
    pinned: (415, 604),
    reason: "both followers take their living leader for crashed, while one forwards a write to it",
    members: 3,
    forwards_max: Some(1),
    sequences: &[
        &[Now(Call(B, 1, Write))],
        &[Now(Gone(B, A)), Now(Elapse(B, Duration::ZERO))],
        &[Now(Gone(C, A))],
    ],
    is_in_order: true,
    witness: ("successor_and_success", |state| state.cluster.leader() == Some(B) && state.has_succeeded(1)),
    ..DEFAULT
};
