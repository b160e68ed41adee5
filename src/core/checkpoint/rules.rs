//! The decisions that a checker overrides, one at a time, to inject a bug.

use core::fmt::Debug;
use core::hash::Hash;

use crate::core::raft::Index;

/// The rules of a disk engine. The default bodies are the shipped behaviour.
pub trait Rules: Clone + Debug + Eq + Hash {
    /// Whether a delete in the overlay hides the row in the store.
    fn delete_hides_store() -> bool {
        true
    }

    /// Whether frozen changes stay readable until their flush is durable.
    fn keeps_frozen_changes() -> bool {
        true
    }

    /// Whether a checkpoint is reported only when its flush is durable.
    fn checkpoint_waits_for_flush() -> bool {
        true
    }

    /// Whether the overlay ignores the flush of a store that it no longer uses.
    fn checks_lineage() -> bool {
        true
    }

    /// Whether a donor sends further rows only to a recipient that has all earlier flushes.
    fn sends_changes_before_rows() -> bool {
        true
    }

    /// Whether a copy starts over when the donor no longer has the recipient's next flush.
    fn restarts_after_gap() -> bool {
        true
    }

    /// Whether a copy that starts over goes into an empty store.
    fn restart_empties_copy() -> bool {
        true
    }

    /// Whether a complete copy at entry `applied` may be installed as the checkpoint at `checkpoint`.
    fn may_install(applied: Index, checkpoint: Index) -> bool {
        applied == checkpoint
    }

    /// Whether a start ignores a copy whose entry the log does not have yet.
    fn copy_waits_for_log() -> bool {
        true
    }

    /// Whether a value stays when its reference moves from a live row into the history.
    fn keeps_moved_value() -> bool {
        true
    }

    /// Whether a value is removed with the row that names it.
    fn frees_value() -> bool {
        true
    }

    /// Whether a copy continues the numbers of the values that it has received.
    fn copy_continues_numbers() -> bool {
        true
    }

    /// Whether a conversion goes on with the history after the live keys.
    fn converts_history() -> bool {
        true
    }

    /// Whether values stay in their rows while an older release may still open the store.
    fn separates_only_at_level_3() -> bool {
        true
    }
}

/// The rules that servers run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Shipped;

impl Rules for Shipped {}
