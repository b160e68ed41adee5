//! Batches linearizable reads.
//!
//! One ReadIndex serves all reads that arrived before it began. Reads that arrive later wait for the next one. A
//! ReadIndex that another member must answer is repeated when the leader changes and after each election timeout,
//! because the question or the answer may be lost.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;
use core::time::Duration;

use super::requests::Key;
use super::{Host, Leadership, Output, ReadBatches, ReplicaInput, Rules};
use crate::core::raft::RequestId;
use crate::core::replica::{self, Request};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    batches: ReadBatches<Key>,
    current: Option<ReadIndex>,
}

/// The ReadIndex of the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ReadIndex {
    request: RequestId,
    /// When the batch is given up. All its reads have timed out by then.
    deadline: Duration,
    /// When to check whether the request was lost.
    check_at: Duration,
    leadership: Leadership,
}

impl Reads {
    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    /// Adds a read to the next batch. The open ReadIndex began before the read, and may miss a write that it must see.
    pub(super) fn join<H: Rules>(&mut self, key: Key) {
        self.batches.join(key, H::read_joins_open_batch());
    }

    /// Ends the open batch if `request` is its ReadIndex, and returns its reads.
    pub(super) fn end(&mut self, request: RequestId) -> Vec<Key> {
        if self.current.take_if(|current| current.request == request).is_none() {
            return Vec::new();
        }
        let reads = self.batches.end();
        debug_assert!(!reads.is_empty(), "a ReadIndex belongs to an open batch");
        reads
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether a read that arrives now must wait for the end of the open batch.
    #[cfg(feature = "server")]
    pub(crate) fn is_reading(&self) -> bool {
        !self.reads.is_idle()
    }

    pub(super) fn read_deadline(&self) -> Option<Duration> {
        self.reads.current.map(|current| current.deadline.min(current.check_at))
    }

    /// Opens the next batch if reads wait and none is open. Returns whether it did.
    pub(super) fn begin_read(&mut self, out: &mut Output) -> bool {
        // The ReadIndex needs an id, so the reads wait until the next generation is durable.
        if !self.ids.is_available::<H>() {
            return false;
        }
        let has_begun = self.reads.batches.begin();
        if has_begun {
            self.request_read_index(self.now + self.config.timeouts.patience, out);
        }
        has_begun
    }

    /// Asks the replica for the ReadIndex of the open batch.
    fn request_read_index(&mut self, deadline: Duration, out: &mut Output) {
        debug_assert!(self.reads.current.is_none(), "one ReadIndex is under way at a time");
        debug_assert!(self.ids.is_available::<H>(), "a ReadIndex begins only while there are ids");
        let request = self.ids.issue();
        let check_at = self.now + self.config.timeouts.election;
        self.reads.current = Some(ReadIndex { request, deadline, check_at, leadership: self.leadership() });
        self.step_replica(ReplicaInput::Request(Request::Read(request)), out);
    }

    /// Gives up or repeats the ReadIndex when it is time.
    pub(super) fn check_read(&mut self, out: &mut Output) {
        let Some(current) = &mut self.reads.current else { return };
        if current.deadline <= self.now {
            // The replica answers the cancellation with a failure, which ends the batch.
            let request = current.request;
            self.step_replica(ReplicaInput::Cancel(request), out);
        } else if current.check_at <= self.now {
            current.check_at = self.now + self.config.timeouts.election;
            self.repeat_read(out);
        }
    }

    /// Repeats a ReadIndex that began under another leader, which may never answer.
    pub(super) fn repeat_read_under_new_leader(&mut self, out: &mut Output) {
        if self.reads.current.is_some_and(|current| current.leadership != self.leadership()) {
            self.repeat_read(out);
        }
    }

    /// Replaces the ReadIndex if it may be lost. The new one also begins after all reads of the batch, so it serves
    /// them too.
    fn repeat_read(&mut self, out: &mut Output) {
        let Some(ReadIndex { request, deadline, .. }) = self.reads.current else { return };
        // Nothing can be lost if this member answers the request itself, or knows the read index already.
        let may_be_lost = self.replica.is_asking(request) && !self.node().holds_read(request);
        if may_be_lost && H::repeats_read() && self.ids.is_available::<H>() {
            // The batch stays open, and ignores the failure that the cancellation causes.
            self.reads.current = None;
            self.step_replica(ReplicaInput::Cancel(request), out);
            self.request_read_index(deadline, out);
        }
    }
}
