//! What is on its way to the other members: a short queue for each, and another for pieces of snapshots and for large answers,
//! which heartbeats must not wait for.
//!
//! A [transport](crate::node::transport) takes packets from them and brings them to the member. A packet that finds its queue full
//! is lost, as it could be on any network, and the replica sees to it that nothing depends on one packet. So a member that is
//! slow or gone costs a bounded amount of memory and no time.
//!
//! Whoever is sent something for the first time gets its queues then, so members that join need nothing else. Of one that is
//! removed the transport drops the other ends, and what is sent to it is lost.

use std::collections::BTreeMap;

use crate::handoff::{Receiver, Sender, queue};
use crate::kv::Response;
use crate::raft::{Bytes, NodeId};
use crate::replica::{self, Forward};

/// What members send each other.
pub(crate) type Packet = replica::Packet<Bytes, Response>;

/// As many packets wait for one member. What is in flight to it in bytes is limited by the replica.
pub(crate) const WAITING_PACKETS_MAX: usize = 1024;

/// A piece is large, and the next one is asked for when it has arrived.
const WAITING_PIECES_MAX: usize = 4;

/// A larger answer travels with the pieces.
const SHORT_BYTES: u64 = 1 << 20;

/// What travels by itself, so that nothing else waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// What is short.
    Packets,
    /// Pieces of snapshots, and answers as large.
    Pieces,
}

/// What there is for one member, on one lane.
pub(crate) struct Outgoing {
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) packets: Receiver<Packet>,
}

/// The ways to all other members.
pub(crate) struct Peers {
    ways: BTreeMap<NodeId, [Sender<Packet>; 2]>,
    /// For who brings packets to members.
    outgoing: Sender<Outgoing>,
}

impl Peers {
    /// No ways yet. The other ends of all that come to be arrive at `outgoing`.
    pub(crate) fn new(outgoing: Sender<Outgoing>) -> Peers {
        Peers { ways: BTreeMap::new(), outgoing }
    }

    /// Sends a packet, or loses it.
    pub(crate) fn send(&mut self, packet: Packet) {
        let lane = match &packet {
            Packet::Forward { forward: Forward::Answer { outcome: Ok((_, response)), .. }, .. }
                if response.size_bytes() > SHORT_BYTES =>
            {
                Lane::Pieces
            }
            _ => Lane::Packets,
        };
        drop(self.way(packet.to(), lane).push(packet));
    }

    /// The way to a member.
    pub(crate) fn way(&mut self, to: NodeId, lane: Lane) -> &Sender<Packet> {
        let ways = self.ways.entry(to).or_insert_with(|| {
            [Lane::Packets, Lane::Pieces].map(|lane| {
                let (sender, packets) = queue(match lane {
                    Lane::Packets => WAITING_PACKETS_MAX,
                    Lane::Pieces => WAITING_PIECES_MAX,
                });
                drop(self.outgoing.push(Outgoing { to, lane, packets }));
                sender
            })
        });
        &ways[lane as usize]
    }
}
