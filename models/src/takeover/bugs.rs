//! Injected bugs of a takeover. Each replaces one of the [`Rules`].

use dkv::kv::Revision;
use dkv::takeover::{Phase, Rules, Shipped};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of a takeover.
    TakeoverBug:
    MirrorTakesWrites "mirror-takes-writes"
        "A mirror applies the write of a member that has missed the start."
        in "takeover-writes", breaks one_store_takes_writes;
    ClosedSessionCounts "closed-session-counts"
        "A step of a dead leader counts in the next session."
        in "takeover-late-leases", breaks no_write_lost;
    BatchNumberUnchecked "batch-number-unchecked"
        "A batch counts although the one before it was lost."
        in "takeover-lost-batch", breaks revisions_have_one_meaning;
    PartialRevisionApplied "partial-revision-applied"
        "The first part of a revision is applied without the rest."
        in "takeover-batches", breaks revisions_have_one_meaning;
    OldKeysKept "old-keys-kept"
        "A new copy keeps a key whose delete etcd has compacted."
        in "takeover-compaction", breaks revisions_have_one_meaning;
    AttemptsShareFence "attempts-share-fence"
        "All attempts have the same fence, so a late request lifts the next one."
        in "takeover-fences", breaks one_store_takes_writes;
    FenceLiftedEarly "fence-lifted-early"
        "A fence is lifted before its attempt is cancelled."
        in "takeover-writes", breaks one_store_takes_writes;
    NoFence "no-fence"
        "The cluster switches without a fence."
        in "takeover-writes", breaks one_store_takes_writes;
    SwitchWhileBehind "switch-while-behind"
        "The cluster switches before it has etcd's last revision."
        in "takeover-writes", breaks no_write_lost;
    LastGrantsMissed "last-grants-missed"
        "The leases are not copied behind the fence."
        in "takeover-leases", breaks no_write_lost;
    CancelledSwitchCounts "cancelled-switch-counts"
        "A switch counts although its attempt was cancelled."
        in "takeover-fences", breaks one_store_takes_writes | no_write_lost;
    UnansweredWriteRepeated "unanswered-write-repeated"
        "A forwarded write is sent again after its reply was lost."
        in "takeover-writes", breaks writes_apply_once;
    ReadIgnoresEtcd "read-ignores-etcd"
        "A read does not wait for etcd's revision."
        in "takeover-reads", breaks reads_are_linearizable;
}

active_bug!(TakeoverBug);

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn refuses_local_writes(phase: Phase) -> bool {
        !is(TakeoverBug::MirrorTakesWrites) && Shipped::refuses_local_writes(phase)
    }

    fn session_is_open(session: u64, open: Option<u64>) -> bool {
        is(TakeoverBug::ClosedSessionCounts) || Shipped::session_is_open(session, open)
    }

    fn batch_is_next(number: u64, logged: u64) -> bool {
        is(TakeoverBug::BatchNumberUnchecked) || Shipped::batch_is_next(number, logged)
    }

    fn stages_partial_batches() -> bool {
        !is(TakeoverBug::PartialRevisionApplied) && Shipped::stages_partial_batches()
    }

    fn clears_before_copy() -> bool {
        !is(TakeoverBug::OldKeysKept) && Shipped::clears_before_copy()
    }

    fn fence_number(attempt: u32) -> u32 {
        if is(TakeoverBug::AttemptsShareFence) { 1 } else { Shipped::fence_number(attempt) }
    }

    fn needs_fence(phase: Phase) -> bool {
        if is(TakeoverBug::FenceLiftedEarly) { phase == Phase::Finished } else { Shipped::needs_fence(phase) }
    }

    fn fences() -> bool {
        !is(TakeoverBug::NoFence) && Shipped::fences()
    }

    fn has_last_revision(own: Revision, last: Revision) -> bool {
        is(TakeoverBug::SwitchWhileBehind) || Shipped::has_last_revision(own, last)
    }

    fn copies_last_leases() -> bool {
        !is(TakeoverBug::LastGrantsMissed) && Shipped::copies_last_leases()
    }

    fn switch_counts(is_attempt_under_way: bool) -> bool {
        is(TakeoverBug::CancelledSwitchCounts) || Shipped::switch_counts(is_attempt_under_way)
    }

    fn repeats_unanswered_write() -> bool {
        is(TakeoverBug::UnansweredWriteRepeated) || Shipped::repeats_unanswered_write()
    }

    fn read_is_current(own: Revision, source: Revision) -> bool {
        is(TakeoverBug::ReadIgnoresEtcd) || Shipped::read_is_current(own, source)
    }
}
