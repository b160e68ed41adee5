//! The bounds of the state machine's models, with their pinned counts. The first write of a log makes revision 2.

use super::history::Logs;
use super::watch::{Budget, Setup};

#[derive(Debug)]
pub(super) enum Bounds {
    History(Logs),
    /// The number of keys.
    Counts(u8),
    Watch(Setup),
}

/// One of the models with its bounds.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// Whether only the nightly run checks it.
    pub is_deep: bool,
    /// The distinct states and the transitions.
    pub pinned: (usize, usize),
    pub(super) bounds: Bounds,
}

const fn quick(name: &'static str, pinned: (usize, usize), bounds: Bounds) -> Scenario {
    Scenario { name, is_deep: false, pinned, bounds }
}

const fn deep(name: &'static str, pinned: (usize, usize), bounds: Bounds) -> Scenario {
    Scenario { name, is_deep: true, pinned, bounds }
}

const LEVELS: Logs = Logs {
    prefix: &[],
    alphabet: &["raise", "put a", "delete a", "compact 2", "put b lease 1"],
    length: 6,
    witnesses: &["raised_with_keys", "raised_while_empty"],
};

const HISTORY: Logs = Logs {
    prefix: &["raise", "txn put a, put b"],
    alphabet: &[
        "put a",
        "delete *",
        "txn put a, delete *",
        "txn delete *, put a, get * at 2",
        "compact 3",
        "compact 4",
    ],
    length: 4,
    witnesses: &["partly_swept", "compacted_at_a_delete", "key_changed_twice_in_a_revision"],
};

const LEASES: Logs = Logs {
    prefix: &["raise", "grant 1", "grant 2", "put b lease 1"],
    alphabet: &[
        "put a lease 1",
        "put b lease 2",
        "put b",
        "delete b",
        "revoke 1",
        "grant 1",
        "renew 1",
        "expire 1 of 2",
        "tick",
        "compact 3",
    ],
    length: 3,
    witnesses: &["lease_ends_with_two_keys", "compacted_at_a_delete"],
};

const NOTHING: Budget = Budget { disconnects: 0, progress_requests: 0, progress_timeouts: 0, cancels: 0 };

/// Any message uses up this credit.
const ONE_MESSAGE: usize = 1;

/// This credit lasts beyond two messages without events, and not beyond one with events.
const ONE_BATCH: usize = 130;

/// Two watches of one stream compete for its credit.
const CREDIT: Setup = Setup {
    prefix: &["raise"],
    log: &["put a", "txn put a, put b", "put b", "delete *"],
    members: 1,
    clients: &[&[("*", Some(2)), ("a", Some(2))]],
    credit: ONE_BATCH,
    changes_per_pass: 2,
    budget: NOTHING,
    witnesses: &["starved", "revision_with_two_events", "message_with_two_revisions"],
};

/// Watches start in the future and now, and one is cancelled while a progress request waits for it.
const STARTS: Setup = Setup {
    prefix: &["raise", "put a"],
    log: &["put a", "delete a"],
    clients: &[&[("a", Some(4)), ("*", None)]],
    budget: Budget { progress_requests: 1, cancels: 1, ..NOTHING },
    witnesses: &["watcher_ahead_of_member", "progress_withheld", "progress_answered"],
    ..CREDIT
};

/// Two compactions, the first at a delete, race with a slow and a late client.
const COMPACTION: Setup = Setup {
    prefix: &["raise"],
    log: &["txn put a, put b", "delete *", "compact 3", "put a", "compact 4"],
    clients: &[&[("*", Some(2))], &[("a", Some(3))]],
    credit: ONE_MESSAGE,
    changes_per_pass: 1,
    witnesses: &["ends_as_compacted", "compacted_event_before_sweep", "delete_without_previous", "starved"],
    ..CREDIT
};

/// Both kinds of progress report race with a watch that starts in the past.
const PROGRESS: Setup = Setup {
    prefix: &["raise", "put a"],
    log: &["put b", "put a"],
    clients: &[&[("b", Some(3)), ("a", Some(2))]],
    changes_per_pass: 1,
    budget: Budget { progress_requests: 1, progress_timeouts: 1, ..NOTHING },
    witnesses: &["progress_answered", "progress_withheld", "periodic_progress"],
    ..CREDIT
};

/// A client resumes at a member that may lag, or may have compacted more.
const RECONNECT: Setup = Setup {
    prefix: &["raise"],
    log: &["put a", "put b", "compact 3", "delete *"],
    members: 2,
    clients: &[&[("a", None)]],
    budget: Budget { disconnects: 1, progress_requests: 1, ..NOTHING },
    witnesses: &[
        "events_after_resuming_elsewhere",
        "watcher_ahead_of_member",
        "ends_as_compacted",
        "progress_answered",
    ],
    ..CREDIT
};

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    quick("levels", (800, 3_060), Bounds::History(LEVELS)),
    quick("history", (2_247, 6_756), Bounds::History(HISTORY)),
    quick("leases", (559, 1_858), Bounds::History(LEASES)),
    quick("counts", (535, 3_745), Bounds::Counts(7)),
    quick("watch-credit", (1_660, 3_819), Bounds::Watch(CREDIT)),
    quick("watch-starts", (3_477, 7_642), Bounds::Watch(STARTS)),
    quick("watch-compaction", (28_437, 108_789), Bounds::Watch(COMPACTION)),
    quick("watch-progress", (4_982, 11_160), Bounds::Watch(PROGRESS)),
    quick("watch-reconnect", (16_468, 55_582), Bounds::Watch(RECONNECT)),
    deep("history-deep", (11_278, 36_038), Bounds::History(Logs { length: 5, ..HISTORY })),
    deep("leases-deep", (3_862, 13_314), Bounds::History(Logs { length: 4, ..LEASES })),
    deep("counts-deep", (4_980, 44_820), Bounds::Counts(9)),
    deep(
        "watch-compaction-deep",
        (291_517, 1_193_413),
        Bounds::Watch(Setup {
            credit: ONE_BATCH,
            budget: Budget { progress_requests: 1, ..NOTHING },
            ..COMPACTION
        }),
    ),
    deep(
        "watch-reconnect-deep",
        (50_085, 177_829),
        Bounds::Watch(Setup { budget: Budget { progress_timeouts: 1, ..RECONNECT.budget }, ..RECONNECT }),
    ),
    deep(
        "watch-reconnect-twice",
        (77_297, 276_094),
        Bounds::Watch(Setup {
            budget: Budget { disconnects: 2, ..NOTHING },
            witnesses: &["events_after_resuming_elsewhere", "watcher_ahead_of_member", "ends_as_compacted"],
            ..RECONNECT
        }),
    ),
];
