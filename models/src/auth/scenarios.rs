//! The bounds of the two models of authorization, with their pinned counts.

use dkv::auth::Command;
use dkv::sim::variants::assert_all;

use super::accounts::Setup;
use super::model::{Budget, Races};
use super::probes::Probes;
use crate::configurations::counts::Pinned;
use crate::machine::{account_changes, script};

#[derive(Debug)]
pub(super) enum Bounds {
    Races(Races),
    Accounts(Setup),
}

/// The bounds of one search.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The numbers of states and transitions.
    pub pinned: Pinned,
    pub(super) bounds: Bounds,
}

const WRITES: Races = Races {
    budget: Budget { changes: 3, requests: 1, watches: 0, root_writes: 0 },
    witnesses: &["user_writes", "revocation_overtakes_write"],
};

const WATCHES: Races = Races {
    budget: Budget { changes: 2, requests: 0, watches: 1, root_writes: 2 },
    witnesses: &["event_is_delivered", "watcher_is_ended"],
};

/// The user `app` has the roles `r` and `s`, which allow nothing yet.
const ENABLED: &[&str] = &[
    "root raise",
    "add-user [root|app]",
    "add-role [r|s]",
    "grant-role root root",
    "grant-role app [r|s]",
    "enable",
];

/// An empty store gets its first accounts.
const FIRST_ACCOUNTS: Setup = Setup {
    prefix: &[&["add-user early", "root raise"]],
    alphabet: &[
        "[enable|disable|restore|token-key k]",
        "[add-user|delete-user|add-role|delete-role] root",
        "[grant-role|revoke-role] root root",
        "add-user root without-password",
        "password root second",
    ],
    length: 5,
    meta_group: &[],
    probes: Probes::Callers,
    sizes: |_| {},
    witnesses: &["is_enabled", "tokens_have_ended", "change_is_invalid"],
};

/// Users come and go, and their tokens end in every way.
const USERS: Setup = Setup {
    prefix: &[ENABLED, &["allow r rw a", "token-key k"]],
    alphabet: &[
        "[enable|disable|restore|load|token-key l]",
        "[add-user|delete-user] [app|app2|root]",
        "add-user app2 without-password",
        "password [app|app2|root] second",
        "grant-role [app|app2] r",
        "by [app|app2] password app third",
    ],
    length: 4,
    witnesses: &["tokens_have_ended", "change_is_invalid", "change_is_denied"],
    ..FIRST_ACCOUNTS
};

/// Two users share a role. Roles are deleted and added again, and `root` is granted and revoked.
const ROLES: Setup = Setup {
    prefix: &[ENABLED, &["add-user app2", "grant-role app2 r", "allow r rw a", "allow s w b"]],
    alphabet: &[
        "[add-role|delete-role] [r|root]",
        "[grant-role|revoke-role] [app|root] [r|root]",
        "[grant-role|revoke-role] app app",
        "allow r r a",
        "forbid r a",
        "by app [disable|grant-role app root|delete-user root]",
    ],
    length: 5,
    witnesses: &["change_is_invalid", "change_is_denied"],
    ..FIRST_ACCOUNTS
};

/// Permissions touch, overlap and leave gaps of one key.
const RANGES: Setup = Setup {
    prefix: &[ENABLED],
    alphabet: &["allow r rw [a|a\0|a..b|a..c|b\0..c|\0..a]", "allow s rw [a|a\0..b|b|b..c|b..|c..|\0..]"],
    length: 4,
    probes: Probes::Ranges,
    witnesses: &["roles_cover_a_range_together"],
    ..FIRST_ACCOUNTS
};

/// Permissions with the same first key differ in their access and their end, and are replaced and revoked.
const ACCESS: Setup = Setup {
    alphabet: &[
        "allow r [r|w|rw] [a|a..b|a..]",
        "allow s [r|w] b..",
        "forbid r [a|a..b|a..|a..c]",
        "allow [r|none] r [b..a|b..b|*]",
        "[allow none r|forbid none] a",
    ],
    length: 4,
    witnesses: &["may_write_and_not_read", "change_is_invalid"],
    ..RANGES
};

/// Every combination of rights to two keys meets every request. Lease 1 has `b`, and lease 2 has `a`.
const REQUESTS: Setup = Setup {
    prefix: &[
        ENABLED,
        &["found", "allow s rw own", "root grant [1|2]", "store a lease 2", "store b lease 1", "store own"],
    ],
    alphabet: &["allow r [r|w|rw] [a..b|b..]"],
    length: 2,
    probes: Probes::Requests,
    witnesses: &["may_write_and_not_read"],
    ..FIRST_ACCOUNTS
};

/// The user may write the first key of a lease, and perhaps not the second.
const SHARED_LEASE: Setup = Setup {
    prefix: &[
        ENABLED,
        &["found", "allow s rw own", "root grant [1|2]", "store [a|b] lease 1", "store own lease 2"],
    ],
    alphabet: &["allow r [w|rw] a..b", "allow r r b.."],
    ..REQUESTS
};

/// Every kind of caller sends every command in every wrapper.
const COMMANDS: Setup = Setup {
    prefix: &[ENABLED, &["root grant [1|2]", "store a lease 1"]],
    alphabet: &["allow r rw a", "grant-role app root", "disable"],
    length: 2,
    probes: Probes::Commands,
    witnesses: &["is_enabled"],
    ..FIRST_ACCOUNTS
};

/// The accounts reach their limit, and a new password takes them beyond it.
const LIMITS: Setup = Setup {
    prefix: &[&["root raise", "add-user app", "add-role r"]],
    alphabet: &[
        "[add-user|add-role] [empty|s|ss]",
        "password app [second|a-password-that-is-longer-than-the-limit-leaves-room-for]",
        "[delete-role r|delete-user app|grant-role app r|allow r r a|allow r w a|disable]",
    ],
    length: 4,
    sizes: |sizes| sizes.accounts_bytes_max = 95,
    witnesses: &["change_is_too_large", "accounts_are_full"],
    ..FIRST_ACCOUNTS
};

const NAMES: Setup = Setup {
    alphabet: &["[add-user|add-role] long-[256|257]", "grant-role long-256 long-256"],
    sizes: |_| {},
    witnesses: &["change_is_too_large"],
    ..LIMITS
};

/// Copies of the accounts reach a data group in any order, while transactions hold locks.
const COPIES: Setup = Setup {
    prefix: &[&["found"]],
    alphabet: &["copy [0|7|8|9]", "[prepare|abort] [1|2]", "load"],
    length: 5,
    meta_group: &[
        "add-user root",
        "grant-role root root",
        "add-user app",
        "add-role r",
        "grant-role app r",
        "allow r rw a",
        "enable",
        "delete-role r",
        "delete-user app",
    ],
    witnesses: &["copy_waits", "copy_is_outdated", "copy_passes_newer_lock"],
    ..FIRST_ACCOUNTS
};

/// Two users watch, one of them from the past, while they lose their rights in every way.
const WATCHERS: Setup = Setup {
    prefix: &[
        ENABLED,
        &["add-user app2", "grant-role app2 s", "allow r r a..b", "allow s r b..", "store [a|b]"],
        &["open 0 app", "open 1 app2", "watch 0 a..c", "watch 1 b", "deliver"],
    ],
    alphabet: &[
        "[deliver|store a|watch 0 a 2|watch 1 a|close 1]",
        "[delete-role r|delete-user app2|password app second|revoke-role app s|allow r w a..b|disable|enable]",
    ],
    length: 5,
    sizes: |sizes| sizes.changes_per_pass = 1,
    witnesses: &["watcher_is_rejected", "watcher_is_ended", "watcher_ends_behind"],
    ..FIRST_ACCOUNTS
};

/// Watchers start before authentication is on.
const EARLY_WATCHERS: Setup = Setup {
    prefix: &[&["root raise", "open 0 app", "add-user [root|app]", "grant-role root root", "open 1 root"]],
    alphabet: &["[deliver|store a|watch 0 a|watch 1 a|enable|restore]"],
    length: 5,
    ..WATCHERS
};

const fn accounts(name: &'static str, pinned: Pinned, setup: Setup) -> Scenario {
    Scenario { name, pinned, bounds: Bounds::Accounts(setup) }
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario { name: "auth-writes", pinned: (963, 3_504), bounds: Bounds::Races(WRITES) },
    Scenario { name: "auth-watches", pinned: (5_603, 17_279), bounds: Bounds::Races(WATCHES) },
    accounts("auth-first-accounts", (2_724, 5_300), FIRST_ACCOUNTS),
    accounts("auth-users", (5_753, 8_759), USERS),
    accounts("auth-roles", (1_394, 4_683), ROLES),
    accounts("auth-ranges", (1_574, 6_266), RANGES),
    accounts("auth-access", (606, 3_879), ACCESS),
    accounts("auth-requests", (22, 42), REQUESTS),
    accounts("auth-shared-lease", (9, 12), SHARED_LEASE),
    accounts("auth-commands", (12, 12), COMMANDS),
    accounts("auth-limits", (1_647, 3_629), LIMITS),
    accounts("auth-names", (16, 22), NAMES),
    accounts("auth-copies", (1_047, 2_526), COPIES),
    accounts("auth-watchers", (24_395, 48_156), WATCHERS),
    accounts("auth-early-watchers", (2_330, 3_541), EARLY_WATCHERS),
];

/// Panics unless the alphabets have every kind of change.
pub(super) fn assert_complete() {
    let alphabets = SCENARIOS.iter().filter_map(|scenario| match &scenario.bounds {
        Bounds::Accounts(setup) => Some(setup.alphabet),
        Bounds::Races(_) => None,
    });
    let commands =
        Vec::from_iter(alphabets.flat_map(script::expand).filter_map(|text| account_changes::parse(&text)));
    assert_all(
        commands
            .iter()
            .filter_map(|it| if let Command::Change(_, change) = it { Some(change) } else { None }),
    );
}
