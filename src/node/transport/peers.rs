//! The outgoing queues: two per peer, so that heartbeats never wait behind snapshot chunks or large replies.
//!
//! A packet that finds its queue full is dropped, as a network might drop it. A slow or dead peer therefore costs
//! bounded memory and no time. The queues of a peer are created on first use. The transport closes those of a
//! removed member.

use std::collections::BTreeMap;

use crate::handoff::{Receiver, Sender, queue};
use crate::host::{FORWARDS_MAX, Packet};
use crate::raft::NodeId;
use crate::replica::Forward;

/// How many packets may wait in one queue: a follower's forwards or their answers, and the Raft messages.
pub(super) const WAITING_PACKETS_MAX: usize = FORWARDS_MAX + 1024;

/// How many bytes of forwards and answers may wait in one queue. It is twice the memory for requests, and twice that
/// for reserved replies. The replica limits the bytes of appends, and the snapshot worker the number of chunks.
const WAITING_BYTES_MAX: u64 = 512 << 20;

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
    /// One [request](super::requests) and its response. It has no queue.
    Request = 3,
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
    queues: BTreeMap<NodeId, [Queue; 2]>,
    /// Hands each new queue to the transport.
    outgoing: Sender<Outgoing>,
}

impl Peers {
    pub(crate) fn new(outgoing: Sender<Outgoing>) -> Peers {
        Peers { queues: BTreeMap::new(), outgoing }
    }

    /// Queues a packet, or drops it. Returns whether it was queued.
    pub(crate) fn send(&mut self, packet: Packet) -> bool {
        let (lane, bytes) = match &packet {
            Packet::Forward { forward: Forward::Answer { outcome: Ok((_, response)), .. }, .. } => {
                let bytes = response.size_bytes();
                (if bytes > SMALL_BYTES_MAX { Lane::Bulk } else { Lane::Packets }, bytes)
            }
            Packet::Forward { forward: Forward::Propose { command, .. }, .. } => {
                (Lane::Packets, command.len() as u64)
            }
            _ => (Lane::Packets, 0),
        };
        let queue = self.open(packet.to(), lane);
        if queue.forward_bytes > 0 && queue.packets.waiting() == 0 {
            queue.forward_bytes = 0;
        }
        let has_room = bytes == 0 || queue.forward_bytes < WAITING_BYTES_MAX;
        let is_queued = has_room && queue.packets.push(packet).is_ok();
        if is_queued {
            queue.forward_bytes += bytes;
        }
        is_queued
    }

    /// The queue to a peer.
    pub(crate) fn queue(&mut self, to: NodeId, lane: Lane) -> &Sender<Packet> {
        &self.open(to, lane).packets
    }

    fn open(&mut self, to: NodeId, lane: Lane) -> &mut Queue {
        let queues = self.queues.entry(to).or_insert_with(|| {
            [Lane::Packets, Lane::Bulk].map(|lane| {
                let (sender, packets) = queue(WAITING_PACKETS_MAX);
                drop(self.outgoing.push(Outgoing { to, lane, packets }));
                Queue { packets: sender, forward_bytes: 0 }
            })
        });
        &mut queues[lane as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::block_on;
    use crate::raft::{Bytes, RequestId, Term};

    #[test]
    fn a_silent_peer_costs_bounded_packets_and_bytes() {
        for (size, expected) in [(1, WAITING_PACKETS_MAX), (1 << 20, 512)] {
            let (outgoing, mut opened) = queue(2);
            let mut lanes = Vec::new();
            let mut peers = Peers::new(outgoing);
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
