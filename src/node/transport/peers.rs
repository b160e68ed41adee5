//! The outgoing queues: two per peer, so that heartbeats never wait behind snapshot chunks or large replies.
//!
//! A packet that finds its queue full is dropped, as a network might drop it. A slow or dead peer therefore costs
//! bounded memory and no time. The queues of a peer are created on first use. The transport closes those of a
//! removed member.

use std::collections::BTreeMap;

use crate::handoff::{Receiver, Sender, Wakeup, queue};
use crate::host::Packet;
use crate::raft::NodeId;
use crate::replica::Forward;

/// How many packets may wait for one peer. The replica limits the bytes in flight.
pub(super) const WAITING_PACKETS_MAX: usize = 1024;

/// How many bulk packets may wait. A peer asks for the next chunk only when one has arrived.
const WAITING_BULK_MAX: usize = 4;

/// A larger reply takes the bulk lane.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// One of the connections to a peer. The numbers are part of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Small packets.
    Packets = 0,
    /// Snapshot chunks and large replies.
    Bulk = 1,
    /// The messages of the failure detector, which has queues of its own.
    Gossip = 2,
}

/// The queue of one peer and lane.
pub(crate) struct Outgoing {
    pub(super) to: NodeId,
    pub(super) lane: Lane,
    pub(super) packets: Receiver<Packet>,
}

/// The queues to all peers.
pub(crate) struct Peers {
    queues: BTreeMap<NodeId, [Sender<Packet>; 2]>,
    /// Hands each new queue to the transport.
    outgoing: Sender<Outgoing>,
}

impl Peers {
    pub(crate) fn new(outgoing: Sender<Outgoing>) -> Peers {
        Peers { queues: BTreeMap::new(), outgoing }
    }

    /// Queues a packet, or drops it.
    pub(crate) fn send(&mut self, packet: Packet) -> Option<Wakeup> {
        let lane = match &packet {
            Packet::Forward { forward: Forward::Answer { outcome: Ok((_, response)), .. }, .. }
                if response.size_bytes() > SMALL_BYTES_MAX =>
            {
                Lane::Bulk
            }
            _ => Lane::Packets,
        };
        self.queue(packet.to(), lane).push_quietly(packet).ok()
    }

    /// The queue to a peer.
    pub(crate) fn queue(&mut self, to: NodeId, lane: Lane) -> &Sender<Packet> {
        let queues = self.queues.entry(to).or_insert_with(|| {
            [(Lane::Packets, WAITING_PACKETS_MAX), (Lane::Bulk, WAITING_BULK_MAX)].map(|(lane, capacity)| {
                let (sender, packets) = queue(capacity);
                drop(self.outgoing.push(Outgoing { to, lane, packets }));
                sender
            })
        });
        &queues[lane as usize]
    }
}
