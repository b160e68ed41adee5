//! Repeats or fails the forwarded writes whose connection or leader is lost.

use alloc::vec::Vec;

use super::{Operation, Pending, Requests};
use crate::core::host::{Effect, Host, Output, Packet, Rules};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::replica::{self, Forward};

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Fails the forwards of earlier terms whose leaders have ended, and so will never answer.
    pub(in crate::core::host) fn give_up_on_gone_leaders(&mut self, out: &mut Output) {
        let gone = self.failover.gone.clone();
        if !gone.is_empty() {
            self.give_up_orphans(|leader| gone.contains(&leader), out);
        }
    }

    /// Fails the forwards that went to these leaders in terms before the applied one.
    pub(super) fn give_up_orphans(&mut self, went_to: impl Fn(NodeId) -> bool, out: &mut Output) {
        let Requests { pending, applied_term, .. } = &self.requests;
        let is_orphan = |pending: &Pending| {
            let (_, leader) = pending.leadership;
            pending.forwarded_in.is_some_and(|term| term < *applied_term) && leader.is_none_or(&went_to)
        };
        let orphans = pending.iter().filter(|(_, pending)| is_orphan(pending)).map(|(key, _)| *key);
        for key in orphans.collect::<Vec<_>>() {
            self.give_up(key, out);
        }
    }

    /// Recovers the [forwards](super::forwards) that a broken connection with `peer` may have lost.
    pub(in crate::core::host) fn repeat_forwards(&mut self, peer: NodeId, out: &mut Output) {
        let leader = self.node().leader();
        let from = self.node().id();
        let Requests { forwards, attempts, pending, .. } = &mut self.requests;
        // Forwards and their answers use only the connections with the leader.
        let Some(&last) = forwards.in_flight.last().filter(|_| leader == Some(peer)) else { return };
        // The leader does not repeat an answer that was lost, so these forwards get an earlier deadline.
        forwards.doubted = Some((last, self.now + self.config.timeouts.election));

        // With a full disk, release 0.1.0 refuses the copy of a forward that it has accepted.
        if self.levels.of_peers.get(&peer).is_none_or(|named| named.agreed == Level::FIRST) {
            return;
        }
        // Each copy has the id and the term of its original, so the leader proposes at most one of the two.
        for &request in &forwards.in_flight {
            if let Some(Pending {
                operation: Operation::Propose(command), forwarded_in: Some(term), ..
            }) = attempts.get(&request).and_then(|key| pending.get(key))
            {
                let forward = Forward::Propose { request, term: *term, command: command.clone() };
                out.effects.push(Effect::Send(Packet::Forward { from, to: peer, forward }));
            }
        }
    }
}
