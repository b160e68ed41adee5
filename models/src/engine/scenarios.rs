//! The bounds of the engine model, with their pinned counts.

use dkv::sim::servers::Write::{self, *};

use super::model::{Budget, Setup};
use super::values;
use crate::configurations::counts::Pinned;

/// The model with its bounds.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether only the nightly run checks it.
    pub is_deep: bool,
    /// The distinct states and the transitions.
    pub pinned: Pinned,
    pub(super) kind: Kind,
}

/// Which of the two models a scenario bounds.
#[derive(Debug)]
pub(super) enum Kind {
    Flushes(Setup),
    Values(values::Setup),
}

const NOTHING: Budget = Budget {
    crashes: 0,
    whole_copies: 0,
    lost_answers: 0,
    donor_restarts: 0,
    stale_announcements: 0,
    appends: 0,
};

const TWO_KEYS: &[&str] = &["put a", "delete a", "put b", "delete b"];

/// Every short log passes through the layers with freezes and flushes at any point.
const OVERLAY: Setup = Setup {
    prefix: &["put b"],
    entries: &[TWO_KEYS, TWO_KEYS, TWO_KEYS],
    kept_flushes: None,
    budget: NOTHING,
    witnesses: &["delete_under_two_layers"],
};

/// A new member flushes, purges and crashes.
const CRASH: Setup = Setup {
    prefix: &[],
    entries: &[&["put a"], &["put b"], &["delete a"]],
    budget: Budget { crashes: 2, ..NOTHING },
    witnesses: &["replays_after_checkpoint"],
    ..OVERLAY
};

/// A member switches to copies while flushes of its old stores are under way.
const SWITCH: Setup = Setup {
    prefix: &["put a"],
    entries: &[&["put b"], &["delete a"], &["put c"], &["delete b"]],
    budget: Budget { crashes: 1, whole_copies: 2, ..NOTHING },
    witnesses: &["late_flush_message", "old_store_is_behind", "copy_is_uninstalled", "two_usable_stores"],
    ..OVERLAY
};

/// The leader changes rows on both sides of the cursor. It has deleted the row that the follower still has.
const WRITES: Setup = Setup {
    prefix: &["put c", "put a", "put b", "delete c"],
    entries: &[TWO_KEYS, TWO_KEYS],
    kept_flushes: Some(1),
    budget: NOTHING,
    witnesses: &[
        "installed_during_writes",
        "installed_after_overflow",
        "installed_at_requested_checkpoint",
        "installed_after_decline",
        "two_accepted_copies",
    ],
};

/// Answers are lost, announcements are stale, and the donor restarts.
const FAULTS: Setup = Setup {
    prefix: &["put a", "put b"],
    entries: &[&["delete a"], &["put c"]],
    budget: Budget { lost_answers: 1, donor_restarts: 1, stale_announcements: 1, ..NOTHING },
    witnesses: &["installed_during_writes", "installed_after_donor_restart", "installed_after_decline"],
    ..WRITES
};

/// The follower crashes, and its log may reach the entry of a copy that was never installed.
const COPY_CRASH: Setup = Setup {
    kept_flushes: Some(2),
    budget: Budget { crashes: 1, appends: 1, ..NOTHING },
    witnesses: &[
        "copy_is_uninstalled",
        "two_usable_stores",
        "old_store_is_behind",
        "installed_after_decline",
    ],
    ..FAULTS
};

const ANY: &[Write] = &[Large, Small, Touch, Leased, DeleteAll, PutAndDelete, Revoke, Compact];

/// A new store takes every short log.
const VALUES: values::Setup = values::Setup {
    prefix: &[Raise],
    is_older: false,
    entries: &[&[Large, Leased], ANY, ANY],
    restarts: 1,
    witnesses: &["reference_in_history", "all_values_freed"],
};

/// A store of level 2 converts while entries change its rows on both sides of the cursor.
const CONVERSION: values::Setup = values::Setup {
    prefix: &[Large, Leased, Large],
    is_older: false,
    entries: &[&[Large, Raise], &[Raise, DeleteAll, Touch], &[Revoke, Small, Compact]],
    restarts: 1,
    witnesses: &["half_converted", "reference_in_history"],
};

/// An entry must wait for the conversion of its rows, and the conversion for flushes.
const WAITS: values::Setup = values::Setup {
    prefix: &[Large, Leased, Large, Large],
    is_older: true,
    entries: &[&[Raise], &[DeleteAll, Small], &[Large]],
    restarts: 1,
    witnesses: &["conversion_waits", "half_converted"],
};

const fn of_values(name: &'static str, is_deep: bool, pinned: Pinned, setup: values::Setup) -> Scenario {
    Scenario { name, is_deep, pinned, kind: Kind::Values(setup) }
}

const fn quick(name: &'static str, pinned: Pinned, setup: Setup) -> Scenario {
    Scenario { name, is_deep: false, pinned, kind: Kind::Flushes(setup) }
}

const fn deep(name: &'static str, pinned: Pinned, setup: Setup) -> Scenario {
    Scenario { name, is_deep: true, pinned, kind: Kind::Flushes(setup) }
}

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    quick("engine-overlay", (44_962, 119_806), OVERLAY),
    quick("engine-crash", (4_689, 15_286), CRASH),
    quick("engine-switch", (67_518, 238_175), SWITCH),
    quick("copy-writes", (22_662, 45_253), WRITES),
    quick("copy-faults", (29_378, 76_614), FAULTS),
    quick("copy-crash", (9_563, 25_754), COPY_CRASH),
    of_values("values", false, (3_924, 8_394), VALUES),
    of_values("values-conversion", false, (9_416, 19_897), CONVERSION),
    of_values("values-waits", false, (1_270, 1_980), WAITS),
    of_values(
        "values-deep",
        true,
        (63_065, 145_651),
        values::Setup { entries: &[&[Large, Leased], ANY, ANY, ANY], ..VALUES },
    ),
    deep(
        "copy-writes-deep",
        (714_526, 1_697_529),
        Setup { entries: &[TWO_KEYS, TWO_KEYS, TWO_KEYS], ..WRITES },
    ),
    deep(
        "copy-faults-deep",
        (396_468, 1_265_964),
        Setup { entries: &[&["put c"], &["delete a"], &["put b"]], kept_flushes: Some(2), ..FAULTS },
    ),
    deep(
        "copy-crash-deep",
        (168_397, 574_415),
        Setup { budget: Budget { crashes: 1, appends: 1, ..FAULTS.budget }, ..COPY_CRASH },
    ),
];
