//! What a member refuses while its disk is full.
//!
//! The log keeps one preallocated segment, so writes under way can finish. A leader refuses new proposals and
//! resigns. A follower keeps appending what the leader sends, but ignores a request to take over.
//!
//! A refusal promises that the proposal has no effect. The network may duplicate a forward, and the replica's
//! duplicate detection does not see the forwards refused here. This module therefore tracks them itself.

use alloc::collections::BTreeMap;

use super::{Effect, Host, Output, Packet, Rules};
use crate::raft::{Envelope, Message, NodeId, Refusal, Term};
use crate::replica::{self, Failure, Forward};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FullDisk {
    pub(super) is_full: bool,
    /// The term that `forwards` is about. The replica takes no forward of another term.
    term: Term,
    forwards: BTreeMap<NodeId, Forwards>,
}

/// The forwards of one follower in one term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Forwards {
    /// The highest id that went to the replica.
    highest_taken: Option<u64>,
    /// The lowest and highest id that was refused. No id between them goes to the replica any more.
    refused: Option<(u64, u64)>,
}

impl Forwards {
    /// Returns the answer to a forward that must not reach the replica.
    fn screen<H: Rules>(&mut self, request: u64, is_full: bool) -> Option<Failure> {
        let may_be_refused = self.refused.is_some_and(|(low, high)| (low..=high).contains(&request));
        if !is_full && !may_be_refused {
            self.highest_taken = self.highest_taken.max(Some(request));
            return None;
        }
        if !H::is_unseen_forward(request, self.highest_taken) {
            return Some(Failure::Unknown);
        }
        if H::remembers_refused_forwards() {
            let (low, high) = self.refused.unwrap_or((request, request));
            self.refused = Some((low.min(request), high.max(request)));
        }
        Some(Failure::Refused(Refusal::NoRoom))
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    pub(super) fn leads_with_full_disk(&self) -> bool {
        self.full_disk.is_full && self.node().is_leader()
    }

    /// Returns whether a packet goes to the replica. Answers a forward that does not.
    pub(super) fn screen_packet(&mut self, packet: &Packet, out: &mut Output) -> bool {
        match *packet {
            Packet::Raft { envelope: Envelope { message: Message::TimeoutNow, .. }, .. } => {
                !self.full_disk.is_full
            }
            Packet::Forward { from, to, forward: Forward::Propose { request, term, .. } }
                if self.node().is_leader() && term == self.node().term() =>
            {
                let state = &mut self.full_disk;
                if state.term != term {
                    (state.term, state.forwards) = (term, BTreeMap::new());
                }
                let forwards = state.forwards.entry(from).or_default();
                let Some(failure) = forwards.screen::<H>(request.0, state.is_full) else { return true };
                let forward = Forward::Answer { request, outcome: Err(failure) };
                out.effects.push(Effect::Send(Packet::Forward { from: to, to: from, forward }));
                false
            }
            _ => true,
        }
    }
}
