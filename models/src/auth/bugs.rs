//! Injected bugs of authorization. Each replaces one of the [`Rules`], or a rule of the state machine's snapshots.

use dkv::auth::{Rules, Shipped};
use dkv::machine::{self, Table};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of authorization.
    AuthBug:
    CheckedOnlyAtApi "checked-only-at-api"
        "A write is checked when it is sent, and not when it is applied."
        in "auth-writes", breaks only_permitted_writes | only_permitted_reads;
    AccountsLostInSnapshot "accounts-lost-in-snapshot"
        "A member that has loaded a snapshot no longer enforces the accounts."
        in "auth-writes", breaks only_permitted_writes | only_permitted_reads;
    OneBranchChecked "one-branch-checked"
        "The branch for failed compares is not checked."
        in "auth-writes", breaks only_permitted_writes;
    NestedUnchecked "nested-unchecked"
        "A nested transaction is not checked."
        in "auth-writes", breaks only_permitted_writes;
    PrevKvUnchecked "prev-kv-unchecked"
        "`prev_kv` returns a value to a user who may only write it."
        in "auth-writes", breaks only_permitted_reads;
    LeaseUnchecked "lease-unchecked"
        "A user revokes or joins a lease that has keys of others."
        in "auth-writes", breaks only_permitted_writes;
    OpenEndUnchecked "open-end-unchecked"
        "A range without an end needs only the permission for its first key."
        in "auth-watches", breaks only_permitted_reads;
    TokenOutlivesPassword "token-outlives-password"
        "A token stays valid after its password has changed."
        in "auth-writes", breaks only_permitted_writes | only_permitted_reads;
    WatchOutlivesRole "watch-outlives-role"
        "A watcher is checked only when it is created."
        in "auth-watches", breaks only_permitted_reads;
}

active_bug!(AuthBug);

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl machine::Rules for Injected {
    fn snapshot_has_row(table: Table, key: &[u8]) -> bool {
        let is_left_out =
            is(AuthBug::AccountsLostInSnapshot) && table == Table::Meta && key.starts_with(b"state/auth");
        !is_left_out && machine::Shipped::snapshot_has_row(table, key)
    }
}

impl Rules for Injected {
    fn checks_in_apply() -> bool {
        !is(AuthBug::CheckedOnlyAtApi) && Shipped::checks_in_apply()
    }

    fn checks_both_branches() -> bool {
        !is(AuthBug::OneBranchChecked) && Shipped::checks_both_branches()
    }

    fn checks_nested() -> bool {
        !is(AuthBug::NestedUnchecked) && Shipped::checks_nested()
    }

    fn checks_prev_kv() -> bool {
        !is(AuthBug::PrevKvUnchecked) && Shipped::checks_prev_kv()
    }

    fn checks_lease_keys() -> bool {
        !is(AuthBug::LeaseUnchecked) && Shipped::checks_lease_keys()
    }

    fn checks_open_end() -> bool {
        !is(AuthBug::OpenEndUnchecked) && Shipped::checks_open_end()
    }

    fn reviews_watchers() -> bool {
        !is(AuthBug::WatchOutlivesRole) && Shipped::reviews_watchers()
    }

    fn token_is_current(issued: u64, password_set: u64) -> bool {
        is(AuthBug::TokenOutlivesPassword) || Shipped::token_is_current(issued, password_set)
    }
}
