//! Injected bugs of the state machine. Each replaces one of its [`Rules`], and a scenario must find it. The
//! [host model](crate::host) injects the bugs of lease expiry and of raising the level.

use dkv::kv::Revision;
use dkv::machine::{Rules, Shipped, Table};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of the state machine or of the watchers. Numbers name issues of etcd.
    MachineBug:
    HistoryBeforeRaise "history-before-raise"
        "A store keeps history at level 1."
        in "levels", breaks level_1_is_the_old_store;
    TablesBeforeRaise "tables-before-raise"
        "A store writes snapshots of version 3 at level 1."
        in "levels", breaks level_1_is_the_old_store;
    SnapshotLacksLevel "snapshot-lacks-level"
        "Snapshots leave out the feature level."
        in "levels", breaks snapshots_match;
    SnapshotLacksHistory "snapshot-lacks-history"
        "Snapshots leave out the history."
        in "history", breaks reads_match | everything_is_delivered;
    SnapshotLacksLeases "snapshot-lacks-leases"
        "Snapshots leave out the leases."
        in "leases", breaks leases_match;
    RevisionFromKeys "revision-from-keys"
        "A restored store takes its revision from its newest key, so the revision falls after a delete (17780)."
        in "history", breaks state_matches;
    TxnReadsUnswept "txn-reads-unswept"
        "A transaction reads compacted history until the local sweep has removed it (18667)."
        in "history", breaks responses_match;
    PutKeepsLease "put-keeps-lease"
        "A put leaves its key attached to the old lease."
        in "leases", breaks leases_match;
    RevokeKeyByKey "revoke-key-by-key"
        "A revocation takes one revision for each key."
        in "leases", breaks responses_match;
    BucketMissesDelete "bucket-misses-delete"
        "A delete does not lower the count of its bucket."
        in "counts", breaks counts_match;
    QuotaCountsTwice "quota-counts-twice"
        "A write counts at the key where the count of a new quota goes on."
        in "quota-counts", breaks usage_equals_recount;
    QuotaRefusesDelete "quota-refuses-delete"
        "A prefix above its quota refuses a write that shrinks it."
        in "quota-writes", breaks refusals_are_exact | rules_match;
    QuotaRefusesLink "quota-refuses-link"
        "A quota refuses the writes that a link has brought."
        in "quota-links", breaks refusals_are_exact;
    SweepTakesCompacted "sweep-takes-compacted"
        "The sweep also removes the events of the compacted revision (18089, 19179)."
        in "watch-compaction", breaks no_gap | atomic | everything_is_delivered;
    FutureGetsOldEvents "future-gets-old-events"
        "A watch that starts in the future gets earlier events (20221)."
        in "watch-starts", breaks no_duplicates;
    StarvedLosesEvents "starved-loses-events"
        "A watcher without credit skips the events that it could not take (17529)."
        in "watch-credit", breaks no_gap | everything_is_delivered;
    RevisionSplit "revision-split"
        "A message ends within a revision."
        in "watch-credit", breaks atomic;
    ProgressOvertakes "progress-overtakes"
        "Progress is reported to a watcher that still reads from history (15220)."
        in "watch-progress", breaks progress_follows_events;
    ProgressGoesBack "progress-goes-back"
        "A lagging member reports its own revision to a client that has seen later events (15271)."
        in "watch-reconnect", breaks progress_never_goes_back;
}

active_bug!(MachineBug);

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn keeps_history_at_level_1() -> bool {
        is(MachineBug::HistoryBeforeRaise) || Shipped::keeps_history_at_level_1()
    }

    fn writes_tables_at_level_1() -> bool {
        is(MachineBug::TablesBeforeRaise) || Shipped::writes_tables_at_level_1()
    }

    fn snapshot_has(table: Table) -> bool {
        match (ACTIVE.get(), table) {
            (Some(MachineBug::SnapshotLacksLevel), Table::Meta)
            | (Some(MachineBug::SnapshotLacksHistory), Table::Events | Table::Past)
            | (Some(MachineBug::SnapshotLacksLeases), Table::Leases | Table::Leased) => false,
            _ => Shipped::snapshot_has(table),
        }
    }

    fn restored_revision(stored: Revision, newest_key: impl FnOnce() -> Revision) -> Revision {
        if is(MachineBug::RevisionFromKeys) {
            newest_key()
        } else {
            Shipped::restored_revision(stored, newest_key)
        }
    }

    fn is_event_obsolete(revision: Revision, first_event: Revision) -> bool {
        (is(MachineBug::SweepTakesCompacted) && revision == first_event)
            || Shipped::is_event_obsolete(revision, first_event)
    }

    fn txn_reads_until_swept() -> bool {
        is(MachineBug::TxnReadsUnswept) || Shipped::txn_reads_until_swept()
    }

    fn bucket_counts_delete() -> bool {
        !is(MachineBug::BucketMissesDelete) && Shipped::bucket_counts_delete()
    }

    fn put_detaches_old_lease() -> bool {
        !is(MachineBug::PutKeepsLease) && Shipped::put_detaches_old_lease()
    }

    fn revoke_takes_one_revision() -> bool {
        !is(MachineBug::RevokeKeyByKey) && Shipped::revoke_takes_one_revision()
    }

    fn quota_limits(is_of_client: bool) -> bool {
        is(MachineBug::QuotaRefusesLink) || Shipped::quota_limits(is_of_client)
    }

    fn exceeds_quota(limit: u64, used: u64, added: i64) -> bool {
        (is(MachineBug::QuotaRefusesDelete) && used.saturating_add_signed(added) > limit)
            || Shipped::exceeds_quota(limit, used, added)
    }

    fn quota_has_counted(key: &[u8], uncounted: &[u8]) -> bool {
        (is(MachineBug::QuotaCountsTwice) && key == uncounted) || Shipped::quota_has_counted(key, uncounted)
    }

    fn watcher_wants(event: Revision, next: Revision) -> bool {
        is(MachineBug::FutureGetsOldEvents) || Shipped::watcher_wants(event, next)
    }

    fn starved_watcher_resumes() -> bool {
        !is(MachineBug::StarvedLosesEvents) && Shipped::starved_watcher_resumes()
    }

    fn splits_revisions() -> bool {
        is(MachineBug::RevisionSplit) || Shipped::splits_revisions()
    }

    fn reports_progress_while_behind() -> bool {
        is(MachineBug::ProgressOvertakes) || Shipped::reports_progress_while_behind()
    }

    fn progress_reaches(revision: Revision, next: Revision) -> bool {
        is(MachineBug::ProgressGoesBack) || Shipped::progress_reaches(revision, next)
    }
}
