//! Injected bugs of the state machine that lose committed entries, or keep healed servers apart.

use dkv::kv::Revision;
use dkv::machine::{Rules, Shipped, Table};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of a whole server. It breaks each of its properties, if that is checked alone.
    ServerBug:
    SnapshotLacksLeases "snapshot-lacks-leases"
        "Snapshots leave out the leases."
        in "servers-lease", breaks committed_never_lost | healed_replicas_converge;
    RevisionFromKeys "revision-from-keys"
        "A restored store takes its revision from its newest key, so the revision falls after an expiry."
        in "servers-lease", breaks committed_never_lost | healed_replicas_converge;
    AccountsLostInSnapshot "accounts-lost-in-snapshot"
        "Snapshots leave out the users and roles."
        in "servers-auth", breaks committed_never_lost | healed_replicas_converge;
}

active_bug!(ServerBug);

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn snapshot_has(table: Table) -> bool {
        let is_left_out =
            is(ServerBug::SnapshotLacksLeases) && matches!(table, Table::Leases | Table::Leased);
        !is_left_out && Shipped::snapshot_has(table)
    }

    fn snapshot_has_row(table: Table, key: &[u8]) -> bool {
        let is_left_out =
            is(ServerBug::AccountsLostInSnapshot) && table == Table::Meta && key.starts_with(b"state/auth");
        !is_left_out && Shipped::snapshot_has_row(table, key)
    }

    fn restored_revision(stored: Revision, newest_key: impl FnOnce() -> Revision) -> Revision {
        if is(ServerBug::RevisionFromKeys) {
            newest_key()
        } else {
            Shipped::restored_revision(stored, newest_key)
        }
    }
}
