//! Injected bugs of the disk engines. Most replace one of the [`Rules`]. A bug of the shell changes the model's
//! stand-in for it, and so shows only that the properties notice such a bug.

use std::cell::Cell;

use dkv::checkpoint::{Rules, Shipped};
use dkv::raft::Index;

use crate::checker::injection::bugs;

bugs! {
    /// A bug of the disk engines. Numbers name issues of etcd.
    EngineBug:
    DeleteShowsStore "delete-shows-store"
        "A delete in the overlay does not hide the row in the store."
        in "engine-overlay", breaks reads_match;
    FrozenChangesDropped "frozen-changes-dropped"
        "The overlay drops its changes before their flush is durable."
        in "engine-overlay", breaks reads_match;
    MarkBeforeFlush "mark-before-flush"
        "A checkpoint is reported, and the log purged, before its flush is durable."
        in "engine-crash", breaks store_exists;
    PositionOutsideBatch "position-outside-batch"
        "In the shell: a flush writes its position before its rows (13766)."
        in "engine-crash", breaks replay_matches;
    LineageIgnored "lineage-ignored"
        "The overlay takes a late flush of the store that it has left."
        in "engine-switch", breaks reads_match;
    SwitchBeforeMark "switch-before-mark"
        "In the shell: a member switches to a copy before the log's mark is durable."
        in "engine-switch", breaks store_exists;
    StoreRemovedBeforeMark "store-removed-before-mark"
        "In the shell: the old store is removed as soon as a copy is accepted."
        in "engine-switch", breaks store_exists;
    UninstalledCopyUsed "uninstalled-copy-used"
        "A start takes a copy whose entry the log does not have."
        in "engine-switch", breaks replay_matches;
    RowsBeforeChanges "rows-before-changes"
        "A donor sends rows of a newer base, so the rows already copied miss a flush."
        in "copy-writes", breaks copy_matches;
    GapIgnored "gap-ignored"
        "A copy goes on although the donor has dropped a flush that it needs."
        in "copy-writes", breaks copy_matches | copy_completes;
    RestartKeepsRows "restart-keeps-rows"
        "A copy that starts over keeps its rows."
        in "copy-writes", breaks copy_matches;
    InstalledPastCheckpoint "installed-past-checkpoint"
        "A copy that is past the checkpoint is installed."
        in "copy-writes", breaks copy_matches;
    NeverInstalled "never-installed"
        "A copy waits for the entry after the checkpoint."
        in "copy-writes", breaks copy_completes;
    CopyMergedIntoOldStore "copy-merged-into-old-store"
        "In the shell: a copy is written over the rows of the old store."
        in "copy-writes", breaks copy_matches;
    LineageReused "lineage-reused"
        "In the shell: a donor that restarts numbers its flushes anew under the same lineage."
        in "copy-faults", breaks copy_matches | copy_completes;
    DeclinedCopyKeepsPosition "declined-copy-keeps-position"
        "In the shell: a declined copy changes, but keeps the position that it was reported with."
        in "copy-crash", breaks replay_matches;
    MovedValueFreed "moved-value-freed"
        "An update frees the old value, although the history has taken its reference."
        in "values", breaks references_match;
    ValueLeaked "value-leaked"
        "The sweep removes a row and leaves its value."
        in "values", breaks references_match;
    ValueNumberReused "value-number-reused"
        "A copy numbers its values from zero again."
        in "values", breaks references_match;
    HistoryUnconverted "history-unconverted"
        "A conversion ends after the live keys."
        in "values-conversion", breaks references_match;
    ApartBeforeLevel3 "apart-before-level-3"
        "A store gets references while an older release may still open it."
        in "values-conversion", breaks references_match;
}

thread_local! {
    static ACTIVE: Cell<Option<EngineBug>> = const { Cell::new(None) };
}

/// Runs `body` with this bug active in this thread.
pub(super) fn with_bug<T>(bug: Option<EngineBug>, body: impl FnOnce() -> T) -> T {
    let outer = ACTIVE.replace(bug);
    let result = body();
    ACTIVE.set(outer);
    result
}

pub(super) fn is(bug: EngineBug) -> bool {
    ACTIVE.get() == Some(bug)
}

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn delete_hides_store() -> bool {
        !is(EngineBug::DeleteShowsStore) && Shipped::delete_hides_store()
    }

    fn keeps_frozen_changes() -> bool {
        !is(EngineBug::FrozenChangesDropped) && Shipped::keeps_frozen_changes()
    }

    fn checkpoint_waits_for_flush() -> bool {
        !is(EngineBug::MarkBeforeFlush) && Shipped::checkpoint_waits_for_flush()
    }

    fn checks_lineage() -> bool {
        !is(EngineBug::LineageIgnored) && Shipped::checks_lineage()
    }

    fn sends_changes_before_rows() -> bool {
        !is(EngineBug::RowsBeforeChanges) && Shipped::sends_changes_before_rows()
    }

    fn restarts_after_gap() -> bool {
        !is(EngineBug::GapIgnored) && Shipped::restarts_after_gap()
    }

    fn restart_empties_copy() -> bool {
        !is(EngineBug::RestartKeepsRows) && Shipped::restart_empties_copy()
    }

    fn may_install(applied: Index, checkpoint: Index) -> bool {
        match ACTIVE.get() {
            Some(EngineBug::InstalledPastCheckpoint) => applied >= checkpoint,
            Some(EngineBug::NeverInstalled) => applied > checkpoint,
            _ => Shipped::may_install(applied, checkpoint),
        }
    }

    fn copy_waits_for_log() -> bool {
        !is(EngineBug::UninstalledCopyUsed) && Shipped::copy_waits_for_log()
    }

    fn keeps_moved_value() -> bool {
        !is(EngineBug::MovedValueFreed) && Shipped::keeps_moved_value()
    }

    fn frees_value() -> bool {
        !is(EngineBug::ValueLeaked) && Shipped::frees_value()
    }

    fn copy_continues_numbers() -> bool {
        !is(EngineBug::ValueNumberReused) && Shipped::copy_continues_numbers()
    }

    fn converts_history() -> bool {
        !is(EngineBug::HistoryUnconverted) && Shipped::converts_history()
    }

    fn separates_only_at_level_3() -> bool {
        !is(EngineBug::ApartBeforeLevel3) && Shipped::separates_only_at_level_3()
    }
}
