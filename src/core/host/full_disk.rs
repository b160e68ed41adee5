//! Refuses proposals and leadership while disks are full, and forwards while the [backlog](super::backlog) is.
//!
//! The log keeps one preallocated segment, so writes under way can finish. A leader refuses new proposals and
//! resigns. A follower keeps appending what the leader sends, but ignores a request to take over.
//!
//! Such a follower will soon be unable to acknowledge entries, so it answers each heartbeat with a *notice*. A leader
//! refuses proposals while the voters with space are no quorum. The notice is the refusal of a forward with id 0, which
//! release 0.1.0 ignores.
//!
//! A refusal promises that the proposal has no effect. The network may duplicate a forward, and the replica's
//! duplicate detection does not see the forwards refused here. This module therefore tracks them itself.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use super::deliveries::COMPLAINT;
use super::lanes::is_urgent;
use super::oversized::{OVERSIZED, is_oversized};
use super::{Effect, Host, Output, Packet, Rules};
use crate::core::codec::kv::note;
use crate::core::raft::{Bytes, Envelope, Message, NodeId, Refusal, RequestId, Term};
use crate::core::replica::{self, Failure, Forward};

/// The id in a notice. No request has it.
const NOTICE: RequestId = RequestId(0);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FullDisk {
    pub(super) is_full: bool,
    /// Until when each peer's latest notice holds.
    full_peers: BTreeMap<NodeId, Duration>,
    /// The term that `forwards` is about. The replica takes no forward of another term.
    term: Term,
    forwards: BTreeMap<NodeId, Forwards>,
}

/// The forwards of one follower in one term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Forwards {
    /// The highest id that went to the replica.
    highest_taken: Option<u64>,
    /// The lowest and highest id that was refused, and the latest reason. No id between them goes to the replica any
    /// more.
    refused: Option<(u64, u64, Refusal)>,
}

impl Forwards {
    /// Returns the answer to a forward that must not reach the replica.
    fn screen<H: Rules>(&mut self, request: u64, refusal: Option<Refusal>) -> Option<Failure> {
        // A copy of a refused forward must be refused too, even if the disk has space again.
        let earlier = self.refused.filter(|(low, high, _)| (*low..=*high).contains(&request));
        let Some(refusal) = refusal.or(earlier.map(|(_, _, refusal)| refusal)) else {
            self.highest_taken = self.highest_taken.max(Some(request));
            return None;
        };
        // The replica may have taken a copy of this forward, so a refusal would be a false promise.
        if !H::is_unseen_forward(request, self.highest_taken) {
            return Some(Failure::Unknown);
        }

        if H::remembers_refused_forwards() {
            let (low, high, _) = self.refused.unwrap_or((request, request, refusal));
            self.refused = Some((low.min(request), high.max(request), refusal));
        }
        Some(Failure::Refused(refusal))
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether this member should neither stay nor become the leader.
    pub(super) fn is_unfit_to_lead(&self) -> bool {
        self.full_disk.is_full || self.is_too_stuck_to_lead()
    }

    /// Whether a peer's latest notice of a full disk still holds.
    pub(super) fn has_full_disk(&self, peer: NodeId) -> bool {
        H::heeds_full_followers()
            && self.full_disk.full_peers.get(&peer).is_some_and(|until| self.now < *until)
    }

    /// Why this member must refuse a command, if it must.
    pub(super) fn refusal_of(&self, command: &Bytes, is_urgent: bool) -> Option<Refusal> {
        if self.lacks_space_for(command) {
            return Some(Refusal::NoRoom);
        }
        (!is_urgent && self.is_backlogged()).then_some(Refusal::Busy)
    }

    /// Whether this member leads and has no space for a command. Edits of member metadata may use the followers' reserve,
    /// so that an operator can replace them.
    pub(super) fn lacks_space_for(&self, command: &Bytes) -> bool {
        // A follower forwards the command, and the leader decides.
        if !self.node().is_leader() {
            return false;
        }
        if self.full_disk.is_full {
            return true;
        }
        self.quorum_is_full() && note(command).is_none()
    }

    /// Whether full disks leave the leader without a quorum that can append.
    pub(super) fn quorum_is_full(&self) -> bool {
        if !self.full_disk.full_peers.keys().any(|peer| self.has_full_disk(*peer)) {
            return false;
        }

        let can_append =
            |id: &&NodeId| **id == self.node().id() || (self.is_reachable(**id) && !self.has_full_disk(**id));
        // A quorum that is missing only because voters are down is no matter of space.
        let is_blocked = |voters: &BTreeSet<NodeId>| {
            voters.iter().any(|id| self.has_full_disk(*id))
                && 2 * voters.iter().filter(can_append).count() <= voters.len()
        };
        let configuration = self.node().configuration();
        // A joint configuration needs a majority of each set.
        is_blocked(&configuration.voters) || configuration.outgoing.as_ref().is_some_and(is_blocked)
    }

    /// Returns whether a packet goes to the replica. Answers a forward that does not.
    pub(super) fn screen_packet(&mut self, packet: &Packet, out: &mut Output) -> bool {
        let mut refuse = |request, failure| {
            let forward = Forward::Answer { request, outcome: Err(failure) };
            out.effects.push(Effect::Send(Packet::Forward { from: packet.to(), to: packet.from(), forward }));
        };
        match *packet {
            // A member that would have to resign at once does not take over. The leader's transfer times out.
            Packet::Raft { envelope: Envelope { message: Message::TimeoutNow, .. }, .. } => {
                !self.is_unfit_to_lead() && !self.declines_transfer()
            }
            Packet::Raft { envelope: Envelope { message: Message::Heartbeat { .. }, .. }, .. } => {
                if self.full_disk.is_full {
                    refuse(NOTICE, Failure::Refused(Refusal::NoRoom));
                }
                true
            }
            // A notice comes with every heartbeat, so it ends by itself once the peer has space again.
            Packet::Forward { from, forward: Forward::Answer { request: NOTICE, .. }, .. } => {
                self.full_disk.full_peers.insert(from, self.now + self.config.timeouts.election);
                false
            }
            // This leader refuses every copy of such a forward, so the refusal needs no record.
            Packet::Forward { forward: Forward::Propose { request, term, ref command }, .. }
                if is_oversized(command) && self.node().is_leader() && term == self.node().term() =>
            {
                refuse(request, OVERSIZED);
                false
            }
            Packet::Forward { from, forward: Forward::Answer { request: COMPLAINT, .. }, .. } => {
                self.take_complaint(from, out);
                false
            }
            // Only the leader of the forward's term may refuse it. Any other member may have accepted a copy earlier.
            Packet::Forward { from, forward: Forward::Propose { request, term, ref command }, .. }
                if self.node().is_leader() && term == self.node().term() =>
            {
                let refusal = self.refusal_of(command, is_urgent::<H>(command));
                let state = &mut self.full_disk;
                if state.term != term {
                    state.term = term;
                    state.forwards = BTreeMap::new();
                }
                let forwards = state.forwards.entry(from).or_default();
                let Some(failure) = forwards.screen::<H>(request.0, refusal) else { return true };
                refuse(request, failure);
                false
            }
            _ => true,
        }
    }
}
