//! The outgoing queues: one for each peer and [lane](crate::core::host::lanes), so that small packets pass large ones.
//!
//! A packet that finds its queue full is dropped, as a network might drop it. A slow or dead peer therefore costs
//! bounded memory and no time. The queues of a peer are created on first use. The transport closes those of a
//! removed member.

use std::collections::BTreeMap;

use crate::core::host::{FORWARDS_MAX, Packet, Shipped, lanes};
use crate::core::raft::NodeId;
use crate::server::handoff::{Receiver, Sender, queue};

/// How many packets may wait in one queue: a follower's forwards or their answers, and the Raft messages.
pub(super) const WAITING_PACKETS_MAX: usize = FORWARDS_MAX + 1024;

/// One of the connections to a peer. The numbers are part of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Heartbeats, votes and other small packets. Before version 7 it carried the entries too.
    Control = 0,
    /// Snapshot chunks and large replies.
    Bulk = 1,
    /// The messages of the failure detector, which has queues of its own.
    Gossip = 2,
    /// One [request](super::requests) and its response. It has no queue.
    Request = 3,
    /// Appends, forwarded writes and their responses.
    Entries = 4,
    /// A connection on which the receiver then makes a handshake of its own, because its dials fail. It has no queue.
    CallBack = 5,
    /// An idle connection, whose end may show that the peer has crashed. It has no queue.
    Sentinel = 6,
}

impl Lane {
    fn of(packet: &Packet) -> Lane {
        match lanes::Lane::of::<Shipped>(packet) {
            lanes::Lane::Control => Lane::Control,
            lanes::Lane::Entries => Lane::Entries,
            lanes::Lane::Bulk => Lane::Bulk,
        }
    }

    /// Over QUIC, the lanes share one connection, which sends the one with the highest priority first.
    pub(super) fn priority(self) -> i32 {
        match self {
            Lane::Control | Lane::Gossip | Lane::Sentinel => 1,
            Lane::Entries | Lane::Request | Lane::CallBack => 0,
            Lane::Bulk => -1,
        }
    }
}

/// The queue of one peer and lane.
pub(crate) struct Outgoing {
    pub(super) to: NodeId,
    pub(super) lane: Lane,
    pub(super) packets: Receiver<Packet>,
}

/// The sending end of an [`Outgoing`].
struct Queue {
    packets: Sender<Packet>,
    /// The bytes of the forwards and answers since the queue was last seen empty. The transport takes all at once.
    forward_bytes: u64,
}

/// The queues to all peers.
pub(crate) struct Peers {
    queues: BTreeMap<(NodeId, Lane), Queue>,
    /// Hands each new queue to the transport.
    outgoing: Sender<Outgoing>,
    /// How many bytes of forwards and answers may wait in one queue. The replica limits the bytes of appends, and the
    /// snapshot worker the number of chunks.
    forward_bytes_max: u64,
}

impl Peers {
    pub(crate) fn new(outgoing: Sender<Outgoing>, forward_bytes_max: u64) -> Peers {
        Peers { queues: BTreeMap::new(), outgoing, forward_bytes_max }
    }

    /// Queues a packet, or drops it. Returns whether it was queued.
    pub(crate) fn send(&mut self, packet: Packet) -> bool {
        let bytes = if let Packet::Forward { .. } = packet { lanes::content_bytes(&packet) } else { 0 };
        let forward_bytes_max = self.forward_bytes_max;
        let queue = self.open(packet.to(), Lane::of(&packet));
        if queue.forward_bytes > 0 && queue.packets.waiting() == 0 {
            queue.forward_bytes = 0;
        }
        let has_room = bytes == 0 || queue.forward_bytes < forward_bytes_max;
        let is_queued = has_room && queue.packets.push(packet).is_ok();
        if is_queued {
            queue.forward_bytes += bytes;
        }
        is_queued
    }

    /// Drops the queues that the transport has closed, with the packets in them.
    pub(crate) fn forget_removed(&mut self) {
        self.queues.retain(|_, queue| !queue.packets.is_abandoned());
    }

    /// The queue to a peer.
    pub(crate) fn queue(&mut self, to: NodeId, lane: Lane) -> &Sender<Packet> {
        &self.open(to, lane).packets
    }

    fn open(&mut self, to: NodeId, lane: Lane) -> &mut Queue {
        self.queues.entry((to, lane)).or_insert_with(|| {
            let (sender, packets) = queue(WAITING_PACKETS_MAX);
            drop(self.outgoing.push(Outgoing { to, lane, packets }));
            Queue { packets: sender, forward_bytes: 0 }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Bytes, RequestId, Term};
    use crate::core::replica::Forward;
    use crate::server::handoff::block_on;

    #[test]
    fn a_silent_peer_costs_bounded_packets_and_bytes() {
        for (size, expected) in [(1, WAITING_PACKETS_MAX), (1 << 20, 512)] {
            let (outgoing, mut opened) = queue(2);
            let mut lanes = Vec::new();
            let mut peers = Peers::new(outgoing, 512 << 20);
            let forward = Forward::Propose {
                request: RequestId(1),
                term: Term(1),
                command: Bytes::from(vec![0; size]),
            };
            let packet = Packet::Forward { from: NodeId(1), to: NodeId(2), forward };
            let mut fill = || (0..).take_while(|_| peers.send(packet.clone())).count();
            assert_eq!(fill(), expected);
            block_on(opened.take(&mut lanes)).expect("the lanes are open");
            block_on(lanes[0].packets.take(&mut Vec::new())).expect("packets wait");
            assert_eq!(fill(), expected);
        }
    }
}
