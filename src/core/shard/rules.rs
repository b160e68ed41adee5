//! The decisions of sharding that a checker can replace to inject a bug. The default bodies are what ships.
//!
//! Terms:
//!
//! * A move's *epoch* is its number. Moves of slots run one at a time, in that order.
//! * A transaction's *home* is the group that decides it.
//! * The home keeps a *record* of a commit until all groups have finished it.

use core::fmt::Debug;
use core::hash::Hash;

use crate::core::raft::Index;

/// The rules of transactions, moves and replicas. Implementations have zero size.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Ord + Hash {
    /// Whether enough groups have prepared a transaction.
    fn may_commit(prepared: usize, asked: usize) -> bool {
        prepared == asked
    }

    /// Whether a client is answered before the decision is in the log.
    fn answers_before_decision() -> bool {
        false
    }

    /// Whether the other groups prepare at the same time as the home group. Their locks could then precede its lock.
    fn prepares_beside_home() -> bool {
        false
    }

    /// Whether a transaction without a record counts as aborted after `Decide` was sent. Another member may have
    /// finished it and deleted the record.
    fn missing_record_means_aborted() -> bool {
        false
    }

    /// Whether `Decide` commits a transaction whose lock at the home group is gone.
    fn decides_after_abort() -> bool {
        false
    }

    /// Whether `Finish` applies to a lock. A late copy of a `Prepare` may have made a second one.
    fn finishes_lock(named: Index, prepared: Index) -> bool {
        named == prepared
    }

    /// Whether a record may be deleted.
    fn may_forget(all_finished: bool) -> bool {
        all_finished
    }

    /// Whether the home group is asked before an old lock is released.
    fn asks_before_release() -> bool {
        true
    }

    /// Whether a transaction locks the keys that it reads or compares.
    fn locks_reads() -> bool {
        true
    }

    /// Whether a transaction locks ranges, and so keys that do not exist.
    fn locks_ranges() -> bool {
        true
    }

    /// Whether a transaction locks the keys of its `otherwise` branch.
    fn locks_both_branches() -> bool {
        true
    }

    /// Whether a write within one group respects locks.
    fn write_checks_locks() -> bool {
        true
    }

    /// Whether a read respects write locks. A locked key may belong to a commit that another group already shows.
    fn read_checks_locks() -> bool {
        true
    }

    /// Whether the second pass of a read over several groups checks that nothing has changed since the first.
    fn confirms_reads() -> bool {
        true
    }

    /// Whether a group checks that it serves the slots of a request.
    fn checks_ownership() -> bool {
        true
    }

    /// Whether a source freezes its slots while a transaction holds a lock on them.
    fn freezes_with_locks() -> bool {
        false
    }

    /// Whether a page completes a move.
    fn is_last_page(is_frozen: bool, is_caught_up: bool) -> bool {
        is_frozen && is_caught_up
    }

    /// Whether a step belongs to a move that the group has not completed yet.
    fn is_new_epoch(epoch: u64, completed: u64) -> bool {
        epoch > completed
    }

    /// Whether a target raises its revision to that of the source.
    fn raises_revision() -> bool {
        true
    }

    /// Whether a transaction waits in one group at a time.
    fn queues_in_order() -> bool {
        true
    }

    /// Whether a lock that has gone through the queue keeps other requests and moves out.
    fn queued_lock_binds(is_granted: bool) -> bool {
        is_granted
    }

    /// Whether a source may serve its frozen slots again.
    fn may_revoke(has_committed: bool) -> bool {
        !has_committed
    }

    /// Whether a source refuses the later steps of a move that it has cancelled.
    fn cancel_ends_epoch() -> bool {
        true
    }

    /// Whether a source resumes slots that have been suspended for long.
    fn resumes_slots() -> bool {
        true
    }

    /// Whether a replica may be taken from a member. A founder loses its right to bootstrap with it, and a group
    /// without a quorum may need that founder.
    fn may_displace(has_quorum: bool) -> bool {
        has_quorum
    }

    /// Whether a member may get the replica of one that is dead or being removed.
    fn takes_replica(has_room: bool) -> bool {
        has_room
    }

    /// Whether a member may bootstrap a group, by a map that lists it as an unstarted founder.
    fn may_bootstrap(is_map_current: bool) -> bool {
        is_map_current
    }

    /// Whether a member may delete a replica, by a map that does not list it.
    fn may_delete(is_map_current: bool) -> bool {
        is_map_current
    }

    /// Whether a founder gives up its right to bootstrap before it votes.
    fn records_start() -> bool {
        true
    }

    /// How often a read fails before it takes locks. Models lower it.
    fn reads_before_locking() -> u32 {
        3
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
