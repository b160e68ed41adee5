//! The decisions of a takeover that a checker can replace to inject a bug. The default bodies are what ships.

use core::fmt::Debug;
use core::hash::Hash;

use super::state::Phase;
use crate::core::kv::Revision;

/// The rules of a takeover. Implementations have zero size.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Ord + Hash {
    /// Whether the log refuses a client's write. A member that lags may propose one after the start.
    fn refuses_local_writes(phase: Phase) -> bool {
        phase.is_mirror()
    }

    /// Whether a step counts. The steps of a deposed leader may reach the log at any time.
    fn session_is_open(session: u64, open: Option<u64>) -> bool {
        Some(session) == open
    }

    /// Whether a batch or the end of a copy counts. Several are under way at once, and any of them may be lost.
    fn batch_is_next(number: u64, logged: u64) -> bool {
        number == logged
    }

    /// Whether the first part of a revision waits for the rest.
    fn stages_partial_batches() -> bool {
        true
    }

    /// Whether a full copy removes the old keys first. A compacted snapshot does not show which were deleted.
    fn clears_before_copy() -> bool {
        true
    }

    /// The lower half of the id of an attempt's fence. A late request to lift one fence must not lift the next.
    fn fence_number(attempt: u32) -> u32 {
        attempt
    }

    /// Whether the fence of the latest attempt must stay. While it is switching, its `Switch` may be on its way.
    fn needs_fence(phase: Phase) -> bool {
        matches!(phase, Phase::Switching | Phase::Finished)
    }

    /// Whether etcd is fenced before its last revision is read.
    fn fences() -> bool {
        true
    }

    /// Whether a store at revision `own` may take over from an etcd whose last revision is `last`.
    fn has_last_revision(own: Revision, last: Revision) -> bool {
        own == last
    }

    /// Whether the leases are copied once more behind the fence. A grant has no event.
    fn copies_last_leases() -> bool {
        true
    }

    /// Whether a `Switch` counts. The fence of a cancelled attempt may be gone.
    fn switch_counts(is_attempt_under_way: bool) -> bool {
        is_attempt_under_way
    }

    /// Whether a write is sent again after its reply was lost.
    fn repeats_unanswered_write() -> bool {
        false
    }

    /// Whether a store at revision `own` may answer a linearizable read, for which etcd has reported `source`.
    fn read_is_current(own: Revision, source: Revision) -> bool {
        own >= source
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
