//! Flow control for the writes that a follower forwards to its leader.
//!
//! Each forward and each answer is one packet, which a full queue would drop. So a follower keeps no more forwards in
//! flight than the transport can queue. Further writes wait here, and have no effect if they time out or are cancelled.
//!
//! A broken connection loses packets too. The follower then sends its forwards again, and the leader ignores those that
//! it has seen. A lost answer cannot be repeated, so a forward that stays unanswered for an election timeout is given
//! up.

use alloc::collections::{BTreeSet, VecDeque};
use core::time::Duration;

use super::requests::Key;
use crate::raft::RequestId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Forwards {
    /// The attempts that went to the leader of the current term and have no outcome.
    pub(super) in_flight: BTreeSet<RequestId>,
    /// The requests that found the window full, the oldest first.
    pub(super) waiting: VecDeque<Key>,
    /// The last attempt before a reconnection, and when it and the earlier ones are given up.
    pub(super) doubted: Option<(RequestId, Duration)>,
}

impl Forwards {
    /// Takes the oldest waiting requests that fit into `room`.
    pub(super) fn release(&mut self, room: usize) -> impl Iterator<Item = Key> {
        self.waiting.drain(..room.min(self.waiting.len()))
    }
}
