//! The way of a packet from the transport to the replica. The host may delay it, drop it or answer it itself.

use super::{Host, Output, Packet, ReplicaInput, Rules};
use crate::core::replica;

impl<R: replica::Rules, H: Rules> Host<R, H> {
    pub(super) fn receive_packet(&mut self, packet: Packet, out: &mut Output) {
        // Even a packet that is dropped shows that its sender is up.
        self.heard.insert(packet.from(), self.now);
        self.steward.hear::<H>(packet.from());
        self.failover.gone.remove(&packet.from());
        self.time_vote(&packet);
        self.note_renewal(&packet);
        if let Some(packet) = self.hold_forward(packet, out) {
            self.take_packet(packet, out);
        }
    }

    /// Passes a packet to the replica, unless the host drops it or answers it.
    pub(super) fn take_packet(&mut self, packet: Packet, out: &mut Output) {
        let is_dropped = self.is_early_chunk(&packet)
            || self.overfills_backlog(&packet)
            || self.is_barred_proposal(&packet)
            || self.is_deferred_pre_vote(&packet);
        if !is_dropped && self.screen_packet(&packet, out) {
            self.step_replica(ReplicaInput::Packet(packet), out);
        }
    }
}
