//! The bounds of the shard model, with their pinned counts. Group 1 starts with the slots of `a` and `b`, and group 2
//! with that of `x`.

use dkv::machine::Level;
use dkv::shard::GroupId;

use super::control_scenarios::*;
use super::model::{Budget, Setup};
use super::{control, map, requests};
use crate::configurations::counts::Pinned;

#[derive(Debug)]
pub(super) enum Bounds {
    Races(Setup),
    Requests(requests::Setup),
    Map(map::Setup),
    Control(control::Setup),
}

/// The model with its bounds.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether only the nightly run checks it.
    pub is_deep: bool,
    /// The distinct states and the transitions.
    pub pinned: Pinned,
    pub(super) bounds: Bounds,
}

const NOTHING: Budget = Budget {
    retries: 0,
    faults: 0,
    recoveries: 0,
    crashes: 0,
    movers: 0,
    compactions: 0,
    cancels: 0,
    resumptions: 0,
    raises: 0,
};

/// One transaction meets faults and recoveries at every step.
const COMMIT_FAULTS: Setup = Setup {
    level: Level::HISTORY,
    contended: 0,
    prefix: &["put a", "put x"],
    requests: &["put a, put x"],
    moves: &[],
    has_restarts: false,
    sizes: |sizes| sizes.visits_per_page = 1,
    budget: Budget { retries: 1, faults: 2, recoveries: 1, ..NOTHING },
    witnesses: &[
        "everything_completes",
        "half_finished",
        "late_prepare_locks_again",
        "unknown_and_committed",
        "unknown_and_aborted",
    ],
};

/// The coordinator crashes, two recoveries compete, and groups restart. The answer needs the results of both groups.
const COMMIT_CRASH: Setup = Setup {
    requests: &["put a, delete x"],
    has_restarts: true,
    budget: Budget { faults: 2, recoveries: 2, crashes: 1, ..NOTHING },
    ..COMMIT_FAULTS
};

/// Each transaction writes the key that the other compares.
const WRITE_SKEW: Setup = Setup {
    requests: &["if a=0 then put x", "if x=0 then put a"],
    budget: Budget { retries: 1, faults: 1, recoveries: 1, ..NOTHING },
    witnesses: &["everything_completes", "conflict", "half_finished"],
    ..COMMIT_FAULTS
};

/// Each transaction creates a key in the range that the other compares.
const PHANTOM: Setup =
    Setup { prefix: &["put a"], requests: &["if *=0 then put b", "if *=0 then put x"], ..WRITE_SKEW };

/// A plain put changes a key that a transaction compares.
const PLAIN_WRITE: Setup =
    Setup { requests: &["if x=0 then put a, put x", "put x"], budget: COMMIT_FAULTS.budget, ..WRITE_SKEW };

/// Plain reads of both keys surround a transaction that takes its second branch.
const PLAIN_READS: Setup = Setup {
    requests: &["if a=9 then get a else put a, put x", "get a", "get x"],
    budget: Budget { faults: 1, recoveries: 1, ..NOTHING },
    ..WRITE_SKEW
};

/// A read over both groups makes two passes, and then takes locks.
const WIDE_READ: Setup = Setup {
    requests: &["put a, put x", "get *"],
    budget: Budget { retries: 2, faults: 1, recoveries: 1, ..NOTHING },
    witnesses: &["everything_completes", "conflict", "reader_is_queued"],
    ..COMMIT_FAULTS
};

/// Plain requests change the keys on both sides of the cursor. The source's revision is ahead of the target's.
const MOVE_WRITES: Setup = Setup {
    level: Level::HISTORY,
    contended: 0,
    prefix: &["put b", "put b", "put b", "put a"],
    requests: &["put a", "delete b", "get a"],
    moves: &[(&["a", "b"], GroupId(2))],
    has_restarts: false,
    sizes: |sizes| sizes.visits_per_page = 1,
    budget: Budget { retries: 2, faults: 1, ..NOTHING },
    witnesses: &["everything_completes", "map_is_stale", "request_meets_move", "last_page_has_changes"],
};

/// The mover meets faults, crashes and is replaced.
const MOVE_FAULTS: Setup = Setup {
    prefix: &["put a"],
    requests: &["put a"],
    moves: &[(&["a"], GroupId(2))],
    budget: Budget { faults: 1, crashes: 1, movers: 1, ..NOTHING },
    witnesses: &["everything_completes", "last_page_has_changes", "mover_outlives_its_move"],
    ..MOVE_WRITES
};

/// A key is deleted at the source and created again at the target.
const MOVE_DELETED_KEY: Setup = Setup {
    prefix: &["put a", "put a", "put a", "delete a"],
    budget: Budget { retries: 1, faults: 1, ..NOTHING },
    witnesses: &["everything_completes", "map_is_stale"],
    ..MOVE_FAULTS
};

/// The source compacts changes that the target still needs, and groups restart.
const MOVE_COMPACTION: Setup = Setup {
    requests: &["delete a", "put b"],
    prefix: &["put a"],
    has_restarts: true,
    budget: Budget { retries: 1, compactions: 2, ..NOTHING },
    witnesses: &["everything_completes", "copy_starts_again"],
    ..MOVE_WRITES
};

/// A slot moves away and back, while the steps of the first move are still in the network.
const MOVE_BACK: Setup = Setup {
    moves: &[(&["a"], GroupId(2)), (&["a"], GroupId(1))],
    budget: Budget { retries: 1, faults: 1, movers: 1, ..NOTHING },
    witnesses: &["everything_completes", "map_is_stale"],
    ..MOVE_FAULTS
};

/// A key moves away from the home group of its transaction.
const MOVE_TRANSACTION: Setup = Setup {
    prefix: &["put a", "put x"],
    requests: &["put a, put x"],
    budget: Budget { retries: 1, faults: 1, recoveries: 1, ..NOTHING },
    witnesses: &["everything_completes", "request_meets_move", "freeze_meets_lock", "last_page_has_changes"],
    ..MOVE_FAULTS
};

/// A read over both groups meets the hidden copies of a key.
const MOVE_READ: Setup = Setup {
    requests: &["put a, put x", "get *"],
    budget: Budget { retries: 2, ..NOTHING },
    witnesses: &["everything_completes", "request_meets_move", "conflict"],
    ..MOVE_TRANSACTION
};

/// Two transactions and a plain put.
const THREE_CLIENTS: &[&str] = &["if a=0 then put x", "if x=0 then put a", "put a"];

/// The second pass of a read meets more changes than it reads.
const LONG_CONFIRM: Setup = Setup {
    requests: &["put b, put a, put x", "get a, get x"],
    sizes: |sizes| sizes.changes_per_query = 1,
    budget: Budget { retries: 1, ..NOTHING },
    witnesses: &["everything_completes", "conflict"],
    ..COMMIT_FAULTS
};

/// The changes between the two passes of a read are compacted and gone.
const COMPACTED_CONFIRM: Setup = Setup {
    requests: &["put a, put x", "put b", "get a, get x"],
    has_restarts: true,
    sizes: |_| {},
    budget: Budget { compactions: 1, ..NOTHING },
    ..LONG_CONFIRM
};

/// A key moves away, changes, and moves back between the two passes of a read.
const MOVED_CONFIRM: Setup = Setup {
    requests: &["put a, put x", "get a, get x"],
    moves: MOVE_BACK.moves,
    sizes: |_| {},
    budget: NOTHING,
    ..LONG_CONFIRM
};

/// Two transactions have no conflict, and a group holds at most one lock.
const FULL_LOCKS: Setup =
    Setup { requests: &["put a, get x", "put b, get x"], sizes: |sizes| sizes.locks_max = 1, ..LONG_CONFIRM };

/// The conflicts are hidden in a nested compare, and in a range that follows another key.
const NESTED_SKEW: Setup = Setup {
    requests: &["put c, (if x=0 then delete a..b)", "if b=9 then get b else (if a=0 then put x)"],
    ..LONG_CONFIRM
};

/// Two transactions write the same keys without reading them.
const BLIND_WRITES: Setup = Setup { requests: &["put x, put a", "put a, delete x.."], ..LONG_CONFIRM };

/// A write and a read queue in both groups, and a third transaction meets their locks.
const QUEUE_ORDER: Setup = Setup {
    level: Level::QUEUES,
    contended: 2,
    requests: &["if a=0 then put a, put x", "get *", "if x=0 then put a"],
    budget: Budget { retries: 3, ..NOTHING },
    witnesses: &["everything_completes", "lock_waits_its_turn"],
    ..COMMIT_FAULTS
};

/// Queued transactions meet faults and recoveries.
const QUEUE_FAULTS: Setup = Setup { requests: WRITE_SKEW.requests, budget: WRITE_SKEW.budget, ..QUEUE_ORDER };

/// One plain request waits with a ticket, and another passes the locks that wait.
const QUEUE_TICKET: Setup = Setup {
    requests: &["if x=0 then put a, put x", "get x", "put x"],
    budget: Budget { retries: 2, recoveries: 1, ..NOTHING },
    ..QUEUE_ORDER
};

/// A move waits for a granted lock, and removes one that waits.
const QUEUE_MOVE: Setup = Setup {
    requests: &["put a, put x", "put b, put x"],
    moves: &[(&["x"], GroupId(1))],
    budget: Budget { retries: 1, ..NOTHING },
    ..QUEUE_ORDER
};

/// The source resumes its slots at any step, and compacts. Requests try the target before the map names it.
const MOVE_RESUME: Setup = Setup {
    level: Level::QUEUES,
    requests: &["put a", "delete a"],
    budget: Budget { retries: 1, resumptions: 1, compactions: 1, ..NOTHING },
    witnesses: &["everything_completes", "request_meets_move", "copy_starts_again"],
    ..MOVE_FAULTS
};

/// A move is cancelled at any step, while its first mover goes on.
const MOVE_CANCEL: Setup = Setup {
    level: Level::QUEUES,
    budget: Budget { faults: 1, cancels: 1, ..NOTHING },
    witnesses: &["everything_completes", "move_is_undone", "mover_outlives_its_move"],
    ..MOVE_FAULTS
};

/// Another move reaches the target before it has deleted the copy of a cancelled one.
const MOVE_AGAIN: Setup = Setup {
    requests: &["delete a"],
    moves: &[(&["a"], GroupId(2)), (&["a", "b"], GroupId(2))],
    budget: Budget { cancels: 1, ..NOTHING },
    ..MOVE_CANCEL
};

/// The level rises during a move, so a `Freeze` meets the commands of level 3.
const MOVE_RAISE: Setup = Setup {
    level: Level::HISTORY,
    budget: Budget { raises: 1, resumptions: 1, cancels: 1, ..NOTHING },
    ..MOVE_CANCEL
};

/// Many kinds of transaction meet each step of a move. The key `{a}1` has the slot of `a`, and `{x}1` that of `x`.
const ALL_REQUESTS: requests::Setup = requests::Setup {
    prefix: &["put a, put b, put x", "put {a}1, put {x}1, put x"],
    writes: &[],
    moves: &[(&["a"], GroupId(2))],
    compactions: 0,
    has_lag: false,
    probes: &[
        "get [a|*|a..c|b..|{a}..{a~|{a}..{y|c..a][| limit 1| count]",
        "get * [keys|limit 2|limit 5|at 2]",
        "delete [a|*|a..x|{a}..{a~|{a}..{y] prev",
        "put [a|c] [prev|same-value|lease 1][|, put x prev]",
        "if [* version>0|a..y version=1|a..y version=2|c..d version=0|c..d=0|a..c version=1|a version=0 and x version=2] then put b, get x else delete x",
        "if [* version=1|x version=2] then get a else get x, get b",
        "get x, (if x version=1 then put c same-lease else (if a version=1 then put y prev, get *), put b), put a",
        "if a version=0 then (if x version=2 then put c same-value else put b) else (if x version=2 then put x)",
        "[delete a..|get x else delete a..], put x same-value",
        "[put a, put x, put a|put x, delete x..z, put a]",
    ],
    sizes: |sizes| sizes.visits_per_page = 2,
    witnesses: &["everything_completes"],
};

/// Pages have several keys, and end by their bytes. The source compacts.
const FULL_PAGES: requests::Setup = requests::Setup {
    prefix: &["put a, put {a}1, put b"],
    writes: &["put {a}2, put a, delete {a}1", "put {a}1, put b"],
    compactions: 1,
    probes: &["get *", "delete a.. prev"],
    sizes: |sizes| {
        sizes.page_bytes = 1;
        sizes.changes_per_query = 1;
    },
    witnesses: &["everything_completes", "page_ends_within_a_revision", "copy_starts_again"],
    ..ALL_REQUESTS
};

/// Two slots leave one after another, and one returns. The past of each is read at every revision.
const PAST: requests::Setup = requests::Setup {
    prefix: &["put a, put {a}1, put b, put x"],
    writes: &["put a, delete {a}1", "put b, put a"],
    moves: &[(&["a"], GroupId(2)), (&["b"], GroupId(2)), (&["a"], GroupId(1))],
    probes: &["get *"],
    sizes: |sizes| sizes.event_bytes = 1,
    witnesses: &["everything_completes", "page_has_two_keys"],
    ..ALL_REQUESTS
};

/// Replicas fall behind at any step of a move. Those of the target may then not serve the slot yet.
const STALE_READS: requests::Setup = requests::Setup {
    prefix: &["put a, put b, put x"],
    writes: &["put a, put x", "delete a"],
    has_lag: true,
    probes: &["get [a|x|*]", "get a, get [b|x]", "if a version=1 then get a else put a"],
    witnesses: &["everything_completes", "read_is_stale", "stale_read_is_repeated"],
    ..ALL_REQUESTS
};

const MAP_SLOTS: map::Setup = map::Setup {
    groups: 2,
    members: 3,
    changes_replicas: false,
    length: 12,
    witnesses: &["group_is_removed", "moves_are_queued"],
};

const MAP_REPLICAS: map::Setup = map::Setup {
    groups: 3,
    members: 4,
    changes_replicas: true,
    length: 4,
    witnesses: &["two_replicas_leave"],
};

const fn alone(name: &'static str, pinned: Pinned, bounds: Bounds) -> Scenario {
    Scenario { name, is_deep: false, pinned, bounds }
}

const fn quick(name: &'static str, pinned: Pinned, setup: Setup) -> Scenario {
    Scenario { name, is_deep: false, pinned, bounds: Bounds::Races(setup) }
}

const fn deep(name: &'static str, pinned: Pinned, setup: Setup) -> Scenario {
    Scenario { name, is_deep: true, pinned, bounds: Bounds::Races(setup) }
}

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    quick("commit-faults", (17_025, 47_792), COMMIT_FAULTS),
    quick("commit-crash", (33_596, 197_818), COMMIT_CRASH),
    quick("write-skew", (225_353, 621_766), WRITE_SKEW),
    quick("phantom", (225_353, 621_766), PHANTOM),
    quick("plain-write", (120_707, 370_962), PLAIN_WRITE),
    quick("plain-reads", (19_509, 54_786), PLAIN_READS),
    quick("wide-read", (342_738, 1_012_924), WIDE_READ),
    quick("move-writes", (220_687, 797_961), MOVE_WRITES),
    quick("move-faults", (33_317, 121_453), MOVE_FAULTS),
    quick("move-deleted-key", (1_146, 2_649), MOVE_DELETED_KEY),
    quick("move-compaction", (19_186, 86_516), MOVE_COMPACTION),
    quick("move-back", (119_073, 412_995), MOVE_BACK),
    quick("move-transaction", (163_490, 489_207), MOVE_TRANSACTION),
    quick("move-read", (83_258, 214_027), MOVE_READ),
    quick(
        "move-clients",
        (287_088, 682_865),
        Setup { requests: THREE_CLIENTS, budget: Budget { retries: 1, ..NOTHING }, ..MOVE_READ },
    ),
    quick("long-confirm", (174, 291), LONG_CONFIRM),
    quick("compacted-confirm", (7_459, 30_710), COMPACTED_CONFIRM),
    quick("moved-confirm", (44_993, 115_751), MOVED_CONFIRM),
    quick("full-locks", (264, 370), FULL_LOCKS),
    quick("nested-skew", (320, 471), NESTED_SKEW),
    quick("blind-writes", (264, 370), BLIND_WRITES),
    quick("queue-order", (21_336, 40_744), QUEUE_ORDER),
    quick("queue-faults", (204_519, 520_585), QUEUE_FAULTS),
    quick("queue-ticket", (19_068, 45_626), QUEUE_TICKET),
    quick("queue-move", (110_486, 253_001), QUEUE_MOVE),
    quick("move-resume", (12_931, 37_328), MOVE_RESUME),
    quick("move-cancel", (10_120, 33_499), MOVE_CANCEL),
    quick("move-again", (4_581, 12_365), MOVE_AGAIN),
    quick("move-raise", (4_236, 11_806), MOVE_RAISE),
    alone("late-founders", (1_230, 2_744), Bounds::Control(LATE_FOUNDERS)),
    alone("late-rebalance", (753, 1_748), Bounds::Control(LATE_REBALANCE)),
    alone("wiped-founder", (13_913, 35_660), Bounds::Control(WIPED_FOUNDER)),
    alone("old-directory", (230, 471), Bounds::Control(OLD_DIRECTORY)),
    alone("replica-move", (1_035, 2_452), Bounds::Control(REPLICA_MOVE)),
    alone("wiped-successor", (2_445, 7_243), Bounds::Control(WIPED_SUCCESSOR)),
    alone("replace-member", (2_159, 5_983), Bounds::Control(REPLACE_MEMBER)),
    alone("crowded-members", (37, 59), Bounds::Control(CROWDED_MEMBERS)),
    alone("shrink", (39_970, 95_329), Bounds::Control(SHRINK)),
    alone("dead-member", (456, 1_038), Bounds::Control(DEAD_MEMBER)),
    alone("full-target", (4_958, 11_032), Bounds::Control(FULL_TARGET)),
    alone("busy-move", (7_114, 19_792), Bounds::Control(BUSY_MOVE)),
    alone("compacted-move", (7_872, 22_195), Bounds::Control(COMPACTED_MOVE)),
    alone("group-changes", (26_628, 73_322), Bounds::Control(GROUP_CHANGES)),
    alone("all-requests", (15, 14), Bounds::Requests(ALL_REQUESTS)),
    alone("full-pages", (2_410, 3_034), Bounds::Requests(FULL_PAGES)),
    alone("past-reads", (766, 831), Bounds::Requests(PAST)),
    alone("stale-reads", (1_171, 1_382), Bounds::Requests(STALE_READS)),
    alone("map-slots", (1_250, 1_275), Bounds::Map(MAP_SLOTS)),
    alone("map-replicas", (1_317, 1_837), Bounds::Map(MAP_REPLICAS)),
    deep(
        "commit-faults-deep",
        (1_079_902, 4_903_920),
        Setup {
            budget: Budget { retries: 1, faults: 3, recoveries: 2, crashes: 1, ..NOTHING },
            ..COMMIT_FAULTS
        },
    ),
    deep("three-clients-deep", (1_763_470, 5_191_721), Setup { requests: THREE_CLIENTS, ..WRITE_SKEW }),
    deep(
        "wide-read-deep",
        (2_772_995, 8_933_837),
        Setup { requests: &["put a, put x", "get *", "delete x"], ..WIDE_READ },
    ),
    deep(
        "move-back-deep",
        (1_755_473, 7_700_236),
        Setup { budget: Budget { faults: 2, ..MOVE_BACK.budget }, ..MOVE_BACK },
    ),
    deep(
        "move-read-deep",
        (318_642, 999_786),
        Setup { budget: Budget { retries: 1, recoveries: 1, ..NOTHING }, ..MOVE_READ },
    ),
    deep(
        "move-back-writes-deep",
        (363_385, 1_181_637),
        Setup {
            requests: &["put a", "delete a"],
            budget: Budget { retries: 1, faults: 1, compactions: 1, ..NOTHING },
            ..MOVE_BACK
        },
    ),
];
