//! The decisions of the state machine that a checker can replace to inject a bug. The default bodies are what ships.

use core::fmt::Debug;
use core::hash::Hash;

use super::tables::Table;
use crate::core::kv::Revision;
use crate::core::raft::{Index, Term};

/// The rules of history, watches, leases, quotas and levels. Implementations have zero size. Numbers name issues of etcd.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Ord + Hash {
    /// Whether a `Raise` counts. The metadata must be as the leader saw it: a member may have been added or rolled back.
    fn raise_is_current(seen: u32, digest: u32) -> bool {
        seen == digest
    }

    /// Whether a store at level 1 keeps history. Older releases do not, so the members would differ.
    fn keeps_history_at_level_1() -> bool {
        false
    }

    /// Whether a store at level 1 writes snapshots of version 3, which older releases cannot read.
    fn writes_tables_at_level_1() -> bool {
        false
    }

    /// Whether a snapshot holds a table.
    fn snapshot_has(_table: Table) -> bool {
        true
    }

    /// Whether a snapshot holds a row of a table.
    fn snapshot_has_row(_table: Table, _key: &[u8]) -> bool {
        true
    }

    /// The revision after a restore. The newest key does not tell it, because the last change may be a delete (17780).
    fn restored_revision(stored: Revision, _newest_key: impl FnOnce() -> Revision) -> Revision {
        stored
    }

    /// Whether an event may go. A watch may start at the compacted revision, so its events stay (18089, 19179).
    fn is_event_obsolete(revision: Revision, first_event: Revision) -> bool {
        revision < first_event
    }

    /// Whether a transaction may read compacted history that is not swept yet. Members sweep at different times (18667).
    fn txn_reads_until_swept() -> bool {
        false
    }

    /// Whether a delete lowers the count of its bucket.
    fn bucket_counts_delete() -> bool {
        true
    }

    /// Whether a put detaches its key from the lease that it had before.
    fn put_detaches_old_lease() -> bool {
        true
    }

    /// Whether all keys of a lease are deleted in one revision.
    fn revoke_takes_one_revision() -> bool {
        true
    }

    /// Whether an `Expire` counts in an entry. A deposed leader's proposal is forwarded to its successor (15247).
    fn expiry_is_of_leader(decided_in: Term, entry: Term) -> bool {
        decided_in == entry
    }

    /// Whether an `Expire` counts for a lease. A renewal may precede it in the log.
    fn expiry_is_current(seen: Index, renewed: Index) -> bool {
        seen == renewed
    }

    /// Whether a `Tick` counts. Two leaders may both propose the same one.
    fn tick_is_current(seen: u64, ticks: u64) -> bool {
        seen == ticks
    }

    /// Whether a quota may refuse an entry. A link or a takeover repeats writes that were acknowledged elsewhere.
    fn quota_limits(is_of_client: bool) -> bool {
        is_of_client
    }

    /// Whether a write exceeds a limit of a quota. One that adds nothing passes, even if the usage is above the limit.
    fn exceeds_quota(limit: u64, used: u64, added: i64) -> bool {
        added > 0 && used.saturating_add_signed(added) > limit
    }

    /// Whether the count of a new quota has passed a key. A later step sees the key at which it goes on.
    fn quota_has_counted(key: &[u8], uncounted: &[u8]) -> bool {
        key < uncounted
    }

    /// Whether a watcher gets an event. A watch may start in the future (20221).
    fn watcher_wants(event: Revision, next: Revision) -> bool {
        event >= next
    }

    /// Whether a watcher without credit resumes at the events that it missed (17529).
    fn starved_watcher_resumes() -> bool {
        true
    }

    /// Whether a batch of events may end within a revision.
    fn splits_revisions() -> bool {
        false
    }

    /// Whether progress is reported while a watcher still reads from history (15220).
    fn reports_progress_while_behind() -> bool {
        false
    }

    /// Whether progress at `revision` may be reported to a watcher that needs `next`. A client resumes after the reported
    /// revision, so a member that lags behind the watcher must stay silent (15271).
    fn progress_reaches(revision: Revision, next: Revision) -> bool {
        revision.next() >= next
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
