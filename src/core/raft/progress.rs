//! A leader's replication state for one follower: Figure 2's nextIndex and matchIndex, and flow control.

use alloc::collections::VecDeque;

use super::rules::Rules;
use super::types::{EntryId, Index};

/// The flow control mode for one follower.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Flow {
    /// The leader does not know where the logs match, and sends one append at a time.
    Probe {
        /// An append is in flight. The leader waits for its response or for a heartbeat response.
        waiting: bool,
    },
    /// The logs match, and appends are pipelined up to the limits (dissertation §10.2.2).
    Replicate {
        /// The last index and the size in bytes of each unacknowledged append, oldest first.
        inflight: VecDeque<(Index, u64)>,
        /// The sum of those sizes.
        inflight_bytes: u64,
    },
    /// The follower needs compacted entries, so the leader sends a snapshot, one chunk at a time (§7).
    Snapshot {
        /// The last entry of the snapshot being sent.
        last: EntryId,
        /// The offset of the chunk in flight.
        offset: u64,
    },
}

impl Flow {
    /// A pipeline with nothing in it.
    pub(super) fn pipeline() -> Flow {
        Flow::Replicate { inflight: VecDeque::new(), inflight_bytes: 0 }
    }
}

/// The leader's view of one follower or learner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Progress {
    /// The highest index at which the follower's durable log is known to match the leader's.
    pub match_index: Index,
    /// The index of the next entry to send.
    pub next_index: Index,
    /// The flow control mode.
    pub flow: Flow,
    /// The last index sent before the leader abandoned the pipeline. Rejections up to this index may belong
    /// to the abandoned appends, so they do not abort the new pipeline (like `recover` in TCP, RFC 6582).
    /// Reset to zero when the follower reaches this index, and at each heartbeat interval.
    pub recover: Index,
    /// The highest commit index sent to the follower.
    pub commit_sent: Index,
    /// The latest read round that the follower confirmed.
    pub round_acked: u64,
    /// Whether the leader has heard from the follower since the last quorum check.
    pub heard: bool,
}

impl Progress {
    pub(super) fn new(next_index: Index, match_index: Index) -> Progress {
        assert!(next_index > match_index, "next index must be greater than match index");
        Progress {
            match_index,
            next_index,
            flow: Flow::Probe { waiting: false },
            recover: Index::ZERO,
            commit_sent: Index::ZERO,
            round_acked: 0,
            heard: false,
        }
    }

    /// Starts over from what is known to match.
    pub(super) fn probe<R: Rules>(&mut self) {
        self.next_index = R::next_after(self.match_index);
        self.flow = Flow::Probe { waiting: false };
    }

    /// Frees the appends that an acknowledgement up to `matched` answers.
    pub(super) fn acknowledge_inflight(&mut self, matched: Index) {
        if let Flow::Replicate { inflight, inflight_bytes } = &mut self.flow {
            while let Some(&(last, bytes)) = inflight.front()
                && last <= matched
            {
                inflight.pop_front();
                *inflight_bytes -= bytes;
            }
            // Or the window would close for good.
            assert!(!inflight.is_empty() || *inflight_bytes == 0, "bytes in flight without an append");
        }
    }

    /// Whether no append or snapshot is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        match &self.flow {
            Flow::Probe { waiting } => !waiting,
            Flow::Replicate { inflight, .. } => inflight.is_empty(),
            Flow::Snapshot { .. } => false,
        }
    }
}
