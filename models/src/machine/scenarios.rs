//! The bounds of the state machine's models, with their pinned counts. The first write of a log makes revision 2.

use dkv::machine::{Command, for_each_op};
use dkv::sim::variants::assert_all;

use super::history::Logs;
use super::watch::{Budget, Setup};
use super::{entries, fed, quotas, script};
use crate::configurations::counts::Pinned;

#[derive(Debug)]
pub(super) enum Bounds {
    History(Logs),
    /// The number of keys.
    Counts(u8),
    Watch(Setup),
    Fed(fed::Setup),
    /// The number of requests.
    Admission(u8),
    Entries(entries::Setup),
    Quotas(entries::Setup),
}

/// One of the models with its bounds.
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

const fn quick(name: &'static str, pinned: Pinned, bounds: Bounds) -> Scenario {
    Scenario { name, is_deep: false, pinned, bounds }
}

const fn deep(name: &'static str, pinned: Pinned, bounds: Bounds) -> Scenario {
    Scenario { name, is_deep: true, pinned, bounds }
}

const LEVELS: Logs = Logs {
    prefix: &[],
    alphabet: &["raise", "put a", "delete a", "compact 2", "put b lease 1"],
    length: 6,
    ranges: &["*", "a"],
    watches_ranges: false,
    sizes: |_| {},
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
    ..LEVELS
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
    ..LEVELS
};

/// Keys are prefixes of each other and hold zero bytes. A read seeks after one row of a key.
const KEYS: Logs = Logs {
    prefix: &["raise", "txn put a, put a\0, put ab", "put a\0"],
    alphabet: &["put [a|a\0|a\0\u{1}|b]", "delete [a|a\0..ab]", "compact 3"],
    length: 3,
    ranges: &["a\0", "a..a\0", "a\0..ab", "ab..ac", "a\0.."],
    watches_ranges: true,
    sizes: |sizes| {
        sizes.steps_before_seek = 1;
        sizes.pass_bytes = 1;
    },
    witnesses: &["key_has_three_old_records"],
};

/// Every option of an operation, every kind of compare, and nested transactions.
const TRANSACTIONS: Logs = Logs {
    prefix: &["raise", "grant 1", "put a lease 1", "put b", "put b", "compact 3"],
    alphabet: &[
        "[new|txn] put [a|c] [same-value prev|same-lease]",
        "[txn put b lease 1 prev, get *|txn delete a..c prev, get * count|delete a prev|revoke 1]",
        "txn put c, get * [limit 1|keys|at 2|at 3 limit 1|at 4 count|at 5]",
        "txn if [a=3|* version>1|a lease=1|b created<4 and a modified!2|c=0] then put c else delete b",
        "txn delete b, (if b version>0 then (put c) else put a), (if a=0 then put d else get *)",
        "txn [put b, put c lease 2|get a at 9, put c same-value|delete a.., put a same-value|put a, delete *]",
        "txn if a=3 then put b else put c lease 2, get a at 9",
        "invalid txn [put a, put a|put a, delete a|delete a..c, (put b)|(put a), (put a)|(delete a), put a]",
        "invalid [new|txn|txn get a else|txn if a=0 then] put a lease 1 same-lease",
        "invalid txn [get a else put b, put b|(put a lease 1 same-lease)|(get a else put b), put b]",
    ],
    length: 2,
    ranges: &["*"],
    witnesses: &["key_changed_twice_in_a_revision"],
    ..LEVELS
};

/// Commands of level 1 meet sessions, member metadata, leases and the raise.
const OLD_COMMANDS: Logs = Logs {
    prefix: &["open", "put b"],
    alphabet: &[
        "[raise|raise stale|note|close 1]",
        "session 1 1 [put a|delete b]",
        "old txn if b=0 then put c else put c, (put a), delete b",
    ],
    length: 4,
    witnesses: &["has_a_session", "raised_with_keys"],
    ..LEVELS
};

/// A put of level 1 names a lease, and attaches no key.
const OLD_LEASES: Logs = Logs {
    prefix: &["raise", "open", "grant 1", "txn put a lease 1, put b lease 1"],
    alphabet: &[
        "old put [a lease 1|c lease 1|a same-lease|c same-value]",
        "[session 2 1 put a prev|old txn put b lease 2, put a|old txn put a, delete *|revoke 1|noop]",
    ],
    length: 2,
    witnesses: &["has_a_session"],
    ..LEVELS
};

/// Several leases are renewed and expire in one entry. The id -1 has the last bytes of its table.
const LEASE_CLOCK: Logs = Logs {
    prefix: &["raise", "grant 1", "grant -1 for 7", "txn put a lease -1, put b lease 1", "tick 0"],
    alphabet: &[
        "[tick 0|tick 1|tick 2|renew -1 9 1|revoke -1]",
        "expire [-1 of 3 1 of 2|1 of 9 -1 of 3|1 of 2 deposed|1 of 2 1 of 2]",
        "grant [0|2 for 0|2 for 9000000000|2 for 9000000001]",
    ],
    length: 3,
    ranges: &["*"],
    witnesses: &["lease_is_two_ticks_old"],
    ..LEVELS
};

/// From level 3 on, an entry deletes at most two keys and a lease holds two. Lease 1 has a key from level 2.
const LIMITS: Logs = Logs {
    prefix: &[
        "raise",
        "grant 1",
        "grant 2",
        "put a lease 1",
        "raise 3",
        "set removed-keys 2",
        "put b lease 1",
    ],
    alphabet: &[
        "put [a lease 1|c lease 1|c lease 2|b|b same-lease]",
        "txn [put c lease 1, put d lease 1|delete a, delete b..]",
        "[delete *|delete b|old txn delete *|revoke 1]",
        "expire [1 of 2 2 of 3|2 of 3 1 of 2]",
    ],
    length: 3,
    ranges: &["*"],
    witnesses: &["lease_is_full", "delete_is_too_large"],
    ..LEVELS
};

const SETTINGS: Logs = Logs {
    prefix: &[
        "set open-join on",
        "raise",
        "read-lease",
        "release",
        "set dead-after 9",
        "set leader-region eu",
    ],
    alphabet: &[
        "set read-lease [0|100|6000]",
        "set [auto-replace on|open-join on|open-join off|dead-after 1|leader-region none]",
    ],
    length: 3,
    ranges: &[],
    witnesses: &["read_lease_is_shortened"],
    ..LEVELS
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
    sizes: |sizes| sizes.changes_per_pass = 2,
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
    sizes: |sizes| sizes.changes_per_pass = 1,
    witnesses: &["ends_as_compacted", "compacted_event_before_sweep", "delete_without_previous", "starved"],
    ..CREDIT
};

/// Both kinds of progress report race with a watch that starts in the past.
const PROGRESS: Setup = Setup {
    prefix: &["raise", "put a"],
    log: &["put b", "put a"],
    clients: &[&[("b", Some(3)), ("a", Some(2))]],
    sizes: |sizes| sizes.changes_per_pass = 1,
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

/// Two streams take turns, and share a selector until one cancels. Each revision fills a pass.
const STREAMS: Setup = Setup {
    prefix: &["raise", "put ab"],
    log: &["txn put a, put ab", "delete *"],
    clients: &[&[("ab..ac", Some(2))], &[("ab..ac", Some(2))]],
    sizes: |sizes| {
        sizes.streams_per_advance = 1;
        sizes.pass_bytes = 1;
    },
    budget: Budget { cancels: 1, ..NOTHING },
    witnesses: &["starved"],
    ..CREDIT
};

/// Watches with filters share an anchor in the index. One asks for no periodic progress.
const FILTERS: Setup = Setup {
    prefix: &["raise"],
    log: &["txn put a, put ab", "delete *"],
    clients: &[&[("a no-put quiet", None), ("a..az no-delete no-prev", None)]],
    budget: Budget { cancels: 1, progress_timeouts: 1, ..NOTHING },
    witnesses: &["periodic_progress"],
    ..CREDIT
};

const NO_FAULTS: fed::Budget = fed::Budget { idle_pages: 0, progress_requests: 0, cancels: 0, denials: 0 };

/// Three watches compete for one turn. A page has one revision.
const FED_CREDIT: fed::Setup = fed::Setup {
    prefix: &[],
    log: &["txn put a, put b", "delete *"],
    watches: &[("* quiet", None), ("a no-prev", Some(2)), ("* no-put", None)],
    credit: ONE_MESSAGE,
    has_lag: false,
    sizes: |sizes| {
        sizes.turns_max = 1;
        sizes.changes_per_query = 1;
    },
    budget: NO_FAULTS,
    witnesses: &["starved"],
};

/// A request for progress races with pages that were read before it. Each page reaches the end of the history.
const FED_PROGRESS: fed::Setup = fed::Setup {
    log: &["put b", "put a", "put b"],
    watches: &[("a", None)],
    sizes: |_| {},
    budget: fed::Budget { idle_pages: 2, progress_requests: 2, ..NO_FAULTS },
    witnesses: &["progress_answered"],
    ..FED_CREDIT
};

/// A watch ends while it fetches, starves or has a turn.
const FED_CANCELS: fed::Setup = fed::Setup {
    prefix: &["put a"],
    log: &["put a"],
    watches: &[("a", Some(2)), ("*", Some(2))],
    budget: fed::Budget { cancels: 1, ..NO_FAULTS },
    witnesses: &["id_is_reused", "starved"],
    ..FED_CREDIT
};

const FED_DENIALS: fed::Setup = fed::Setup {
    budget: fed::Budget { denials: 1, ..NO_FAULTS },
    witnesses: &["token_ends_all"],
    ..FED_CANCELS
};

/// Replicas that lag answer, and the group compacts. One watch starts in the future.
const FED_LAG: fed::Setup = fed::Setup {
    log: &["put a", "txn put b, put a", "compact 3", "put a"],
    watches: &[("*", Some(2)), ("a", Some(4))],
    credit: ONE_BATCH,
    has_lag: true,
    sizes: |sizes| sizes.event_bytes = 1,
    budget: fed::Budget { idle_pages: 1, ..NO_FAULTS },
    witnesses: &["ends_as_compacted"],
    ..FED_CREDIT
};

/// A replica that lags answers a turn without events. No message follows, and the next watcher must still get its turn.
const FED_TURNS: fed::Setup = fed::Setup {
    log: &["put a"],
    watches: &[("a quiet", None), ("* quiet", None), ("a no-prev quiet", None)],
    has_lag: true,
    budget: fed::Budget { idle_pages: 1, ..NO_FAULTS },
    ..FED_CREDIT
};

/// The store starts at level 1.
const ENTRIES_OF_KEYS: entries::Setup = entries::Setup {
    prefix: &["put a", "old txn if a version=1 then put b", "empty", "raise 3", "grant 1", "put b lease 1"],
    alphabet: &[
        "[empty|put a|delete * prev|put c lease 2|revoke 1|renew 1|expire 1 of 5|compact 4|tick|set open-join on]",
        "txn if * version>0 then put a prev, get * at 4, get * count else put b lease 1",
        "old txn if a version=1 then delete b, get *",
    ],
    length: 2,
    witnesses: &["entry_is_refused"],
};

const ENTRIES_OF_USERS: entries::Setup = entries::Setup {
    prefix: &[
        "raise",
        "grant 1",
        "add-user [root|app]",
        "grant-role root root",
        "add-role r",
        "grant-role app r",
    ],
    alphabet: &[
        "[enable|allow r rw a|delete-role r|put a]",
        "as app [put a lease 1|txn get a, delete b|revoke 1]",
    ],
    length: 3,
    witnesses: &["entry_is_denied"],
};

const ENTRIES_OF_LINKS: entries::Setup = entries::Setup {
    prefix: &["raise", "put /a", "identify", "link", "tidy"],
    alphabet: &["merge", "tidy", "stamped [put /a|put /b|delete /a|put c]"],
    length: 2,
    witnesses: &["write_is_stamped", "merge_has_conflict"],
};

const ENTRIES_OF_SHARDS: entries::Setup = entries::Setup {
    prefix: &["found", "run put a, put b"],
    alphabet: &[
        "run [put a|if a version=1 then delete * prev]",
        "prepare if a version=1 then put b",
        "abort",
    ],
    length: 3,
    witnesses: &["request_meets_lock"],
};

const ENTRIES_OF_QUOTAS: entries::Setup = entries::Setup {
    prefix: &["raise 4", "put a", "quota a keys 2", "limit ann 1"],
    alphabet: &["[put ab|txn put ab, put ac|delete *|quota * keys 9|unquota a|count|unlimit ann]"],
    length: 2,
    witnesses: &["entry_is_refused"],
};

/// Panics unless the logs have every kind of command, operation and setting.
pub(super) fn assert_complete() {
    let logs = SCENARIOS
        .iter()
        .filter_map(|it| if let Bounds::History(logs) = &it.bounds { Some(logs) } else { None });
    let texts = logs.flat_map(|logs| script::expand(&[logs.prefix, logs.alphabet].concat()));
    let texts = texts.chain(script::expand(&[quotas::RULES.alphabet, quotas::COUNTS.alphabet].concat()));
    let commands = Vec::from_iter(texts.map(|text| script::command(text.trim_start_matches("invalid "), "")));
    let mut old = Vec::new();
    let mut ops = Vec::new();
    let mut settings = Vec::new();
    let mut limits = Vec::new();
    for command in &commands {
        match command {
            Command::Store(command) => old.push(&command.op),
            Command::Txn(txn) => for_each_op(txn, &mut |op| ops.push(op)),
            Command::Configure(setting) => settings.push(setting),
            Command::Limit(change) => limits.push(change),
            _ => {}
        }
    }
    assert_all(&commands);
    assert_all(old);
    assert_all(ops);
    assert_all(settings);
    assert_all(limits);
}

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    quick("levels", (800, 3_060), Bounds::History(LEVELS)),
    quick("history", (2_247, 6_756), Bounds::History(HISTORY)),
    quick("leases", (559, 1_858), Bounds::History(LEASES)),
    quick("counts", (535, 3_745), Bounds::Counts(7)),
    quick("watch-credit", (1_660, 3_819), Bounds::Watch(CREDIT)),
    quick("watch-starts", (3_477, 7_642), Bounds::Watch(STARTS)),
    quick("watch-compaction", (44_045, 164_976), Bounds::Watch(COMPACTION)),
    quick("watch-progress", (4_982, 11_160), Bounds::Watch(PROGRESS)),
    quick("watch-reconnect", (17_177, 57_308), Bounds::Watch(RECONNECT)),
    quick("history-keys", (800, 2_321), Bounds::History(KEYS)),
    quick("transactions", (372, 2_343), Bounds::History(TRANSACTIONS)),
    quick("old-commands", (670, 2_628), Bounds::History(OLD_COMMANDS)),
    quick("old-leases", (56, 184), Bounds::History(OLD_LEASES)),
    quick("lease-clock", (127, 735), Bounds::History(LEASE_CLOCK)),
    quick("limits", (646, 2_436), Bounds::History(LIMITS)),
    quick("settings", (361, 1_266), Bounds::History(SETTINGS)),
    quick("watch-streams", (4_351, 11_910), Bounds::Watch(STREAMS)),
    quick("watch-filters", (4_023, 9_701), Bounds::Watch(FILTERS)),
    quick("watch-admission", (2_564, 12_493), Bounds::Admission(5)),
    quick("fed-credit", (14_299, 27_250), Bounds::Fed(FED_CREDIT)),
    quick("fed-progress", (3_359, 7_653), Bounds::Fed(FED_PROGRESS)),
    quick("fed-cancels", (18_808, 42_360), Bounds::Fed(FED_CANCELS)),
    quick("fed-denials", (3_043, 6_158), Bounds::Fed(FED_DENIALS)),
    quick("fed-lag", (1_161, 3_889), Bounds::Fed(FED_LAG)),
    quick("fed-turns", (992, 1_885), Bounds::Fed(FED_TURNS)),
    quick("entries-keys", (71, 132), Bounds::Entries(ENTRIES_OF_KEYS)),
    quick("entries-users", (209, 315), Bounds::Entries(ENTRIES_OF_USERS)),
    quick("entries-links", (42, 42), Bounds::Entries(ENTRIES_OF_LINKS)),
    quick("entries-shards", (43, 64), Bounds::Entries(ENTRIES_OF_SHARDS)),
    quick("entries-quotas", (41, 56), Bounds::Entries(ENTRIES_OF_QUOTAS)),
    quick("quota-writes", (10_702, 14_220), Bounds::Quotas(quotas::WRITES)),
    quick("quota-counts", (4_559, 5_913), Bounds::Quotas(quotas::COUNTS)),
    quick("quota-levels", (3_468, 7_456), Bounds::Quotas(quotas::LEVELS)),
    quick("quota-rules", (428, 1_092), Bounds::Quotas(quotas::RULES)),
    quick("quota-links", (124, 168), Bounds::Quotas(quotas::LINKS)),
    deep("history-deep", (11_278, 36_038), Bounds::History(Logs { length: 5, ..HISTORY })),
    deep("leases-deep", (3_862, 13_314), Bounds::History(Logs { length: 4, ..LEASES })),
    deep("counts-deep", (4_980, 44_820), Bounds::Counts(9)),
    deep(
        "watch-compaction-deep",
        (423_990, 1_724_592),
        Bounds::Watch(Setup {
            credit: ONE_BATCH,
            budget: Budget { progress_requests: 1, ..NOTHING },
            ..COMPACTION
        }),
    ),
    deep(
        "watch-reconnect-deep",
        (52_962, 185_544),
        Bounds::Watch(Setup { budget: Budget { progress_timeouts: 1, ..RECONNECT.budget }, ..RECONNECT }),
    ),
    deep(
        "watch-reconnect-twice",
        (80_272, 284_585),
        Bounds::Watch(Setup {
            budget: Budget { disconnects: 2, ..NOTHING },
            witnesses: &["events_after_resuming_elsewhere", "watcher_ahead_of_member", "ends_as_compacted"],
            ..RECONNECT
        }),
    ),
];
