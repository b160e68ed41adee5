//! Decides whether a put fits into the quota.
//!
//! Every member applies every entry, so each refuses its clients' puts at the smallest quota of all members.

use crate::core::host::metadata::Capacity;
use crate::core::kv::Revision;
use crate::core::machine::Usage;

/// The limits on the size of a member's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quota {
    /// The member's own quota.
    pub own_bytes: u64,
    /// The smallest quota that a member advertises.
    pub smallest_bytes: u64,
    /// Whether the leader compacts the history by size. The history then gives way to live keys, so it does not count.
    pub compacts_history: bool,
}

/// What happens to a command that may add data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is proposed.
    Admit,
    /// It fails for lack of space.
    Refuse,
    /// History fills the quota, and the leader is about to compact it. The command waits within its timeout.
    Wait,
}

impl Quota {
    /// This quota in a cluster whose members advertise `smallest` as their least limits.
    pub(crate) fn within(self, smallest: Option<Capacity>) -> Quota {
        let Some(smallest) = smallest else { return self };
        // No compaction will make room, so a put must not wait for one.
        let holds_history = smallest.holds_history() && smallest.put_bytes() <= self.own_bytes;
        Quota {
            smallest_bytes: smallest.put_bytes(),
            compacts_history: self.compacts_history && !holds_history,
            ..self
        }
    }

    /// The size at which the member refuses puts.
    #[must_use]
    pub fn limit_bytes(self) -> u64 {
        self.own_bytes.min(self.smallest_bytes)
    }

    /// The bytes that count against the limit.
    #[must_use]
    pub fn used_bytes(self, usage: Usage) -> u64 {
        if self.compacts_history { usage.live_bytes } else { usage.total_bytes() }
    }

    /// The verdict for a store at `revision`. `compacted` gives the revision of its latest compaction.
    pub fn decide(
        self,
        usage: Usage,
        revision: Revision,
        compacted: impl FnOnce() -> Option<Revision>,
    ) -> Verdict {
        if usage.total_bytes() < self.limit_bytes() {
            Verdict::Admit
        } else if self.used_bytes(usage) >= self.limit_bytes() {
            Verdict::Refuse
        } else if compacted() == Some(revision) {
            // No further compaction could free more.
            Verdict::Admit
        } else {
            Verdict::Wait
        }
    }
}
