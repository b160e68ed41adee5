//! The scenarios for leases. In each, lease `LEASE` is granted during the setup.

use std::time::Duration;

use dkv::host::Ticket;
use dkv::sim::servers::Action::{Call, Crash, Cut, Elapse, Start};
use dkv::sim::servers::Call::{Attach, Grant, Renew};
use dkv::sim::servers::{Action, Release, Situation, Worker};

use super::Step::{Now, WhenIdle};
use super::{A, B, C, DEFAULT, ELECTION, HEARTBEAT, REQUEST_TIMEOUT, Scenario, TICK_A, TICK_B, TIMEOUT};

const LEASE: Ticket = 9;

/// A new leader expires no lease during its first election timeout.
const ESTABLISH: (Action, u8) = (Elapse(A, HEARTBEAT), 10);

/// The longest step of a follower's clock in which it does not campaign, and a heartbeat that resets its timer.
const B_WAITS: (Action, u8) = (Elapse(B, Duration::from_millis(900)), 1);

/// `A` appends what is due within one more heartbeat interval, but reaches no peer. `C` elects `B`, and then stays
/// down. `A` does not know yet that it is deposed.
const B_REPLACES_A: &[Action] = &[
    Cut((A, B), true),
    Cut((A, C), true),
    Cut((B, A), true),
    Elapse(A, HEARTBEAT),
    Crash(C, usize::MAX),
    Start(C, 7),
    Elapse(B, TIMEOUT),
    Crash(C, 0),
    Cut((B, C), true),
    Cut((A, B), false),
    Cut((B, A), false),
];

const UPGRADED: Scenario = Scenario { releases: &[Release::Latest; 3], ..DEFAULT };

pub(super) const RENEWAL: Scenario = Scenario {
    name: "host-lease-renewal",
    pinned: (1_715, 3_307),
    reason: "a follower's renewal races the expiry of its lease, and any one message may be lost",
    setup: &[ESTABLISH, (Call(A, LEASE, Grant(1)), 0), (Call(A, 8, Attach(LEASE)), 9)],
    sequences: &[
        &[Now(Elapse(A, HEARTBEAT)), TICK_A, WhenIdle(Elapse(A, ELECTION))],
        &[Now(Call(B, 1, Renew(LEASE)))],
    ],
    drops: 1,
    slow_workers: &[(A, Worker::Apply)],
    witness: ("renewal_wins", |state| {
        state.has_seen(Situation::ExpiryOvertaken) && state.has_seen(Situation::LeaseExpired)
    }),
    ..UPGRADED
};

pub(super) const PAUSE: Scenario = Scenario {
    name: "host-lease-pause",
    pinned: (246, 339),
    reason: "the leader pauses for longer than a lease lasts, while a follower renews it",
    setup: &[ESTABLISH, (Call(A, LEASE, Grant(2)), 1)],
    sequences: &[
        &[Now(Elapse(A, REQUEST_TIMEOUT)), WhenIdle(Elapse(A, ELECTION)), WhenIdle(Elapse(A, ELECTION))],
        &[Now(Call(B, 1, Renew(LEASE)))],
    ],
    must_succeed: &[1],
    witness: ("renewed_then_expired", |state| {
        state.has_seen(Situation::LeaseRenewed) && state.has_seen(Situation::LeaseExpired)
    }),
    ..UPGRADED
};

pub(super) const OLD_LEADER: Scenario = Scenario {
    name: "host-lease-old-leader",
    pinned: (242, 319),
    reason: "a deposed leader forwards its expiry to the new one, which gets a renewal and later expires the lease itself",
    members: 3,
    setup: &[ESTABLISH, (Call(A, LEASE, Grant(1)), 9)],
    prelude: B_REPLACES_A,
    sequences: &[
        &[Now(Elapse(B, HEARTBEAT)), TICK_B, WhenIdle(Elapse(B, ELECTION))],
        &[Now(Call(B, 1, Renew(LEASE)))],
    ],
    witness: ("only_the_successor_expires", |state| {
        state.has_seen(Situation::ExpiryOfOldLeader) && state.has_seen(Situation::LeaseExpired)
    }),
    ..UPGRADED
};

pub(super) const TICKS: Scenario = Scenario {
    name: "host-lease-ticks",
    pinned: (172, 213),
    reason: "two leaders propose the same tick of the lease clock just after a grant, while the lease is renewed",
    members: 3,
    setup: &[
        ESTABLISH,
        (Call(A, 8, Grant(60)), 42),
        B_WAITS,
        B_WAITS,
        B_WAITS,
        B_WAITS,
        B_WAITS,
        B_WAITS,
        B_WAITS,
        (Call(A, LEASE, Grant(5)), 0),
    ],
    prelude: B_REPLACES_A,
    sequences: &[
        &[Now(Elapse(B, HEARTBEAT)), TICK_B, WhenIdle(Elapse(B, ELECTION))],
        &[Now(Call(B, 1, Renew(LEASE)))],
    ],
    witness: ("one_tick_counts", |state| {
        state.has_seen(Situation::Tick) && state.has_seen(Situation::TickIgnored)
    }),
    ..UPGRADED
};
