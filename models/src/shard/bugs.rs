//! Injected bugs of sharding. Each replaces one of the [`Rules`], or a rule of the state machine's snapshots.

use dkv::machine::{self, Table};
use dkv::raft::Index;
use dkv::shard::{Rules, Shipped, is_lock_row};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of sharding.
    ShardBug:
    CommitOnSomeVotes "commit-on-some-votes"
        "A transaction commits although one group has not prepared it."
        in "commit-faults", breaks all_or_nothing;
    AnswerBeforeDecision "answer-before-decision"
        "A client is answered before the decision is in the log."
        in "commit-faults", breaks no_acknowledged_write_lost;
    DecideAfterAbort "decide-after-abort"
        "`Decide` commits a transaction that recovery has aborted."
        in "commit-faults", breaks one_decision;
    LockDroppedOnTimeout "lock-dropped-on-timeout"
        "Recovery releases an old lock without asking the home group."
        in "commit-faults", breaks one_decision | all_or_nothing;
    NoReadLocks "no-read-locks"
        "A transaction does not lock the keys that it compares, which allows write skew."
        in "write-skew", breaks strictly_serializable | all_or_nothing;
    NoRangeLocks "no-range-locks"
        "A transaction does not lock ranges, which allows phantoms."
        in "phantom", breaks strictly_serializable | all_or_nothing;
    OneBranchLocked "one-branch-locked"
        "A transaction does not lock the keys of its `otherwise` branch."
        in "plain-reads", breaks strictly_serializable;
    PutIgnoresLocks "put-ignores-locks"
        "A write within one group ignores locks."
        in "plain-write", breaks strictly_serializable | all_or_nothing | no_acknowledged_write_lost;
    ReadIgnoresLocks "read-ignores-locks"
        "A read ignores write locks."
        in "plain-reads", breaks strictly_serializable;
    RecordDeletedEarly "record-deleted-early"
        "A record is deleted before every group has finished."
        in "commit-faults", breaks all_or_nothing;
    FinishIgnoresIndex "finish-ignores-index"
        "`Finish` also applies to the lock that a late copy of `Prepare` has taken."
        in "commit-faults", breaks all_or_nothing;
    PrepareBesideHome "prepare-beside-home"
        "The other groups prepare at the same time as the home group."
        in "commit-faults", breaks all_or_nothing | one_decision;
    LocksNotInSnapshot "locks-not-in-snapshot"
        "A snapshot leaves out the locks."
        in "commit-crash", breaks all_or_nothing;
    OwnershipUnchecked "ownership-unchecked"
        "Only the router checks which group serves a slot."
        in "move-writes", breaks no_acknowledged_write_lost | strictly_serializable | all_or_nothing;
    FreezeWithLocks "freeze-with-locks"
        "A source freezes its slots while a transaction holds a lock on them."
        in "move-transaction", breaks all_or_nothing | no_acknowledged_write_lost;
    ActivateBeforeLastChanges "activate-before-last-changes"
        "A target serves its slots before it has the last changes."
        in "move-writes", breaks no_acknowledged_write_lost | all_or_nothing;
    OldEpochAccepted "old-epoch-accepted"
        "A group takes the steps of a move that it has completed."
        in "move-faults", breaks no_acknowledged_write_lost | fair_run_ends_clean;
    RevisionNotRaised "revision-not-raised"
        "A target does not raise its revision to that of the source."
        in "move-deleted-key", breaks revisions_grow;
    NoSecondPass "no-second-pass"
        "A read over several groups does not check that its keys are unchanged."
        in "wide-read", breaks strictly_serializable;
    MissingRecordMeansAborted "missing-record-means-aborted"
        "A coordinator that has sent `Decide` and finds no record reports an abort."
        in "commit-faults", breaks errors_have_no_effect;
    ActivateBeforeFreeze "activate-before-freeze"
        "A target serves its slots before the source has frozen them."
        in "move-writes", breaks one_owner;
    RecordNeverDeleted "record-never-deleted"
        "No record is ever deleted."
        in "commit-faults", breaks fair_run_ends_clean;
    QueueOutOfOrder "queue-out-of-order"
        "A read queues in all its groups at once."
        in "queue-order", breaks no_deadlock;
    GrantedLockIgnored "granted-lock-ignored"
        "A request within one group ignores a lock that has gone through the queue."
        in "queue-ticket", breaks strictly_serializable | all_or_nothing | no_acknowledged_write_lost;
    ResumeAfterCommit "resume-after-commit"
        "A source serves its slots again after their move has committed."
        in "move-resume", breaks one_owner;
    CancelLeavesEpoch "cancel-leaves-epoch"
        "A source takes the late steps of a move that it has cancelled."
        in "move-cancel", breaks fair_run_ends_clean | no_acknowledged_write_lost | all_or_nothing;
    SlotsNeverResumed "slots-never-resumed"
        "Suspended slots wait for their target for as long as it takes."
        in "busy-move", breaks suspension_is_bounded;
    LateFoundersDisplaced "late-founders-displaced"
        "The replicas of founders that have not started are moved away from a group without a quorum, as in 0.1.1."
        in "late-founders", breaks every_group_has_a_leader;
    RepairIgnoresQuota "repair-ignores-quota"
        "A vacancy goes to the least loaded member, whatever that does to the quota of its replicas."
        in "crowded-members", breaks repair_fits;
    BootstrapByStaleMap "bootstrap-by-stale-map"
        "A founder bootstraps its group without a linearizable read of the map."
        in "wiped-founder", breaks bootstrapped_once;
    DeleteByStaleMap "delete-by-stale-map"
        "A member deletes a replica without a linearizable read of the map."
        in "replica-move", breaks needed_replica_kept;
    StartNotRecorded "start-not-recorded"
        "A founder keeps its right to bootstrap after it has voted."
        in "wiped-founder", breaks bootstrapped_once | every_change_ends;
}

active_bug!(ShardBug);

/// The rules that ship, except for the active bug and a lower limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl machine::Rules for Injected {
    fn snapshot_has_row(table: Table, key: &[u8]) -> bool {
        let is_left_out = is(ShardBug::LocksNotInSnapshot) && table == Table::Meta && is_lock_row(key);
        !is_left_out && machine::Shipped::snapshot_has_row(table, key)
    }
}

impl Rules for Injected {
    fn may_commit(prepared: usize, asked: usize) -> bool {
        Shipped::may_commit(prepared, asked) || (is(ShardBug::CommitOnSomeVotes) && prepared + 1 == asked)
    }

    fn answers_before_decision() -> bool {
        is(ShardBug::AnswerBeforeDecision) || Shipped::answers_before_decision()
    }

    fn prepares_beside_home() -> bool {
        is(ShardBug::PrepareBesideHome) || Shipped::prepares_beside_home()
    }

    fn missing_record_means_aborted() -> bool {
        is(ShardBug::MissingRecordMeansAborted) || Shipped::missing_record_means_aborted()
    }

    fn decides_after_abort() -> bool {
        is(ShardBug::DecideAfterAbort) || Shipped::decides_after_abort()
    }

    fn finishes_lock(named: Index, prepared: Index) -> bool {
        is(ShardBug::FinishIgnoresIndex) || Shipped::finishes_lock(named, prepared)
    }

    fn may_forget(all_finished: bool) -> bool {
        match ACTIVE.get() {
            Some(ShardBug::RecordDeletedEarly) => true,
            Some(ShardBug::RecordNeverDeleted) => false,
            _ => Shipped::may_forget(all_finished),
        }
    }

    fn asks_before_release() -> bool {
        !is(ShardBug::LockDroppedOnTimeout) && Shipped::asks_before_release()
    }

    fn locks_reads() -> bool {
        !is(ShardBug::NoReadLocks) && Shipped::locks_reads()
    }

    fn locks_ranges() -> bool {
        !is(ShardBug::NoRangeLocks) && Shipped::locks_ranges()
    }

    fn locks_both_branches() -> bool {
        !is(ShardBug::OneBranchLocked) && Shipped::locks_both_branches()
    }

    fn write_checks_locks() -> bool {
        !is(ShardBug::PutIgnoresLocks) && Shipped::write_checks_locks()
    }

    fn read_checks_locks() -> bool {
        !is(ShardBug::ReadIgnoresLocks) && Shipped::read_checks_locks()
    }

    fn confirms_reads() -> bool {
        !is(ShardBug::NoSecondPass) && Shipped::confirms_reads()
    }

    fn checks_ownership() -> bool {
        !is(ShardBug::OwnershipUnchecked) && Shipped::checks_ownership()
    }

    fn freezes_with_locks() -> bool {
        is(ShardBug::FreezeWithLocks) || Shipped::freezes_with_locks()
    }

    fn is_last_page(is_frozen: bool, is_caught_up: bool) -> bool {
        match ACTIVE.get() {
            Some(ShardBug::ActivateBeforeLastChanges) => is_frozen,
            Some(ShardBug::ActivateBeforeFreeze) => is_caught_up,
            _ => Shipped::is_last_page(is_frozen, is_caught_up),
        }
    }

    fn is_new_epoch(epoch: u64, completed: u64) -> bool {
        Shipped::is_new_epoch(epoch, completed) || (is(ShardBug::OldEpochAccepted) && epoch == completed)
    }

    fn raises_revision() -> bool {
        !is(ShardBug::RevisionNotRaised) && Shipped::raises_revision()
    }

    fn queues_in_order() -> bool {
        !is(ShardBug::QueueOutOfOrder) && Shipped::queues_in_order()
    }

    fn queued_lock_binds(is_granted: bool) -> bool {
        !is(ShardBug::GrantedLockIgnored) && Shipped::queued_lock_binds(is_granted)
    }

    fn may_revoke(has_committed: bool) -> bool {
        is(ShardBug::ResumeAfterCommit) || Shipped::may_revoke(has_committed)
    }

    fn cancel_ends_epoch() -> bool {
        !is(ShardBug::CancelLeavesEpoch) && Shipped::cancel_ends_epoch()
    }

    fn resumes_slots() -> bool {
        !is(ShardBug::SlotsNeverResumed) && Shipped::resumes_slots()
    }

    fn may_displace(has_quorum: bool) -> bool {
        is(ShardBug::LateFoundersDisplaced) || Shipped::may_displace(has_quorum)
    }

    fn takes_replica(has_room: bool) -> bool {
        is(ShardBug::RepairIgnoresQuota) || Shipped::takes_replica(has_room)
    }

    fn may_bootstrap(is_map_current: bool) -> bool {
        is(ShardBug::BootstrapByStaleMap) || Shipped::may_bootstrap(is_map_current)
    }

    fn may_delete(is_map_current: bool) -> bool {
        is(ShardBug::DeleteByStaleMap) || Shipped::may_delete(is_map_current)
    }

    fn records_start() -> bool {
        !is(ShardBug::StartNotRecorded) && Shipped::records_start()
    }

    fn reads_before_locking() -> u32 {
        1
    }
}
