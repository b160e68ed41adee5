//! The incoming connections of one group: handshakes, admission, RPCs, and the packets of admitted peers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::{AsyncReadExt, ReadHalf, split};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::contacts::{CALL_BACKS_MAX, Contacts};
use super::gate::{Gate, Greeting, wait_until_outdated};
use super::port::{PeerPort, Visit};
use crate::core::codec::from_bytes;
use crate::core::codec::limits::PACKET_BYTES_MAX;
use crate::core::host::admission::{LogPosition, PEERS_MAX};
use crate::core::host::{Input, Packet, PeerLevels};
use crate::core::raft::NodeId;
use crate::core::requests::handshakes::readable_level;
use crate::server::handoff::{Publisher, Refused, Sender, watch};
use crate::server::node::membership::admission::{self, Command};
use crate::server::node::membership::wait_for_removal;
use crate::server::node::metrics::Metrics;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::monitor::report::Reporter;
use crate::server::node::transport::addresses::Advertised;
use crate::server::node::transport::frame::{FRAME_HEADER_BYTES, Frame, FrameReader, position};
use crate::server::node::transport::handshake::{HANDSHAKE_TIMEOUT, Hello, RECEIPTS_SINCE};
use crate::server::node::transport::links::Incoming;
use crate::server::node::transport::opening::{HANDSHAKES_MAX, Opening};
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::receipts::{self, Counted, Tally};
use crate::server::node::transport::{gossip, inquiries, requests, rpc};
use crate::server::tls::Stream;

/// The largest frame on the bulk lane. The reply to a forwarded delete can hold all deleted values.
const BULK_BYTES_MAX: usize = 1 << 30;

/// The time to receive a frame of at least this size shows how fast its link is.
const TIMED_BYTES_MIN: usize = 16 << 10;

/// How long an RPC may take. It may have to wait for an election.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a connection pauses when the queue of the event loop is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(1);

/// How many lasting connections there may be. A peer has five lanes, and may reconnect before this end notices.
const RECEIVERS_MAX: usize = 2 * 5 * PEERS_MAX;

/// What the incoming connections of a member share.
pub(super) struct Acceptor {
    pub(super) gate: Gate,
    pub(super) incoming: Sender<Packet>,
    pub(super) peer_levels: Sender<(NodeId, PeerLevels)>,
    pub(super) gossip: mpsc::Sender<Vec<u8>>,
    pub(super) port: PeerPort,
    pub(super) contacts: Arc<Contacts>,
    pub(super) metrics: Arc<Metrics>,
    /// Starts when a peer first asks for the status, because it has a thread.
    pub(super) reporter: OnceLock<Reporter>,
}

/// The connection of an admitted peer.
struct Connection {
    hello: Hello,
    /// The highest protocol version of the peer.
    version: u16,
    advertised: String,
    /// Takes the positions that the peer acknowledges.
    acknowledged: Publisher<LogPosition, ()>,
    stream: Stream,
}

fn invalid() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

impl Acceptor {
    /// Takes the group's connections from the peer port, and publishes the addresses that peers advertise.
    pub(super) async fn run(
        self,
        mut connections: mpsc::Receiver<Visit>,
        mut publisher: Publisher<u64, Advertised>,
    ) {
        let mut advertised = BTreeMap::new();
        let mut version = 0;
        let mut connected = BTreeSet::new();
        let acceptor = Arc::new(self);
        let mut handshakes = JoinSet::new();
        let mut receivers = JoinSet::new();
        loop {
            tokio::select! {
                opened = connections.recv() => match opened {
                    Some(visit) if handshakes.len() < HANDSHAKES_MAX => {
                        handshakes.spawn(Arc::clone(&acceptor).open(visit));
                    }
                    Some(_closed) => {}
                    None => return,
                },
                Some(opened) = handshakes.join_next() => {
                    let Ok(Ok(Some(connection))) = opened else { continue };
                    let peer = connection.hello.claim.from;
                    let address = &connection.advertised;
                    if advertised.insert(peer, address.clone()).as_ref() != Some(address) {
                        version += 1;
                        publisher.publish(version, Arc::new(advertised.clone()));
                    }
                    let lane = connection.hello.lane;
                    if matches!(lane, Lane::Control | Lane::Entries) && !connected.insert((peer, lane)) {
                        acceptor.gate.client.notify(Input::Reconnected(peer));
                    }
                    while receivers.try_join_next().is_some() {}
                    if receivers.len() < RECEIVERS_MAX {
                        receivers.spawn(Arc::clone(&acceptor).receive(connection));
                    }
                }
            }
        }
    }

    /// Serves a connection until it is ready for packets. Returns nothing if it carried an RPC.
    async fn open(self: Arc<Self>, visit: Visit) -> io::Result<Option<Connection>> {
        let Acceptor { gate, port, .. } = &*self;
        let server = rpc::Server {
            callee: gate.callee,
            client: &gate.client,
            tokens: &port.tokens,
            links: &port.links,
            dialers: &port.dialers,
            remover: &port.remover,
        };
        match visit {
            Visit::New(incoming, Opening::Hello(greeting)) if greeting.hello.lane == Lane::Request => {
                let (admitted, request) =
                    timeout(HANDSHAKE_TIMEOUT, gate.admit(incoming, &greeting)).await??;
                port.deliver(gate.callee, admitted, request);
            }
            Visit::New(mut incoming, Opening::Hello(greeting)) if greeting.hello.lane == Lane::CallBack => {
                timeout(HANDSHAKE_TIMEOUT, gate.answer(&mut incoming, &greeting)).await??;
                self.contacts.take_call_back(greeting.hello.claim.from, incoming.stream);
            }
            Visit::New(incoming, Opening::Hello(greeting)) => {
                return timeout(HANDSHAKE_TIMEOUT, self.enter(incoming, greeting)).await?.map(Some);
            }
            Visit::New(incoming, Opening::Unproven(request)) => {
                port.deliver(gate.callee, gate.admit_unproven(incoming, &request)?, request);
            }
            Visit::New(incoming, Opening::Inquiry(inquiry)) => {
                timeout(RPC_TIMEOUT, inquiries::serve(incoming, inquiry, server, &gate.admission)).await??;
            }
            Visit::Admitted(admitted, request) => {
                timeout(RPC_TIMEOUT, requests::serve(admitted, request, server, &self.reporter)).await??;
            }
        }
        Ok(None)
    }

    /// Answers the handshake of a lane for packets. A peer that only probes closes the connection after the verdict, and
    /// leaves no trace. One that goes on to send its address is recorded before its first packet is read.
    async fn enter(&self, mut incoming: Incoming, greeting: Greeting) -> io::Result<Connection> {
        let permit = self.gate.answer(&mut incoming, &greeting).await?;
        let mut stream = incoming.stream;
        let hello = greeting.hello;
        let claim = &hello.claim;
        let mut advertised = vec![0; usize::from(stream.read_u16_le().await?)];
        stream.read_exact(&mut advertised).await?;
        let (acknowledged, positions) = watch(LogPosition::default(), ());
        // The other lanes carry no acknowledgements.
        let positions = if hello.lane == Lane::Control { Some(positions) } else { None };
        let enter = |responder| Command::Enter(claim.clone(), permit, positions, responder);
        if admission::ask(&self.gate.admission, enter).await != Some(true) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let version = *greeting.versions.end();
        let levels = PeerLevels { agreed: hello.max_level, readable: readable_level(version) };
        self.peer_levels.push((claim.from, levels)).ok();
        Ok(Connection {
            hello,
            version,
            advertised: String::from_utf8_lossy(&advertised).into_owned(),
            acknowledged,
            stream,
        })
    }

    /// Reads packets until the connection ends or is superseded, or the peer is removed or outdated. The peer learns why
    /// when it reconnects.
    async fn receive(self: Arc<Self>, connection: Connection) {
        let Connection { hello, version, acknowledged, stream, .. } = connection;
        let peer = hello.claim.from;
        let lane = hello.lane;
        let has_receipts = version >= RECEIPTS_SINCE;
        let (ask, mut requests) = mpsc::channel(CALL_BACKS_MAX);
        let presence =
            self.contacts.of(peer).arrive(hello.claim.incarnation, lane, has_receipts.then_some(ask));

        let (stream, mut back) = split(stream);
        let read = Arc::<Tally>::default();
        // The packets have a task of their own, so that each polls none of the other conditions.
        let mut reader = JoinSet::new();
        let counted = Counted { stream, read: Arc::clone(&read) };
        reader.spawn(Arc::clone(&self).receive_packets(peer, lane, counted, acknowledged));
        let send_receipts = async {
            if has_receipts {
                // A peer that has closed takes no more receipts, but its last packets are still to be read.
                _ = receipts::send_all(&mut back, lane, &read, &mut requests).await;
            }
            pending::<()>().await;
        };
        tokio::select! {
            _ = reader.join_next() => {}
            () = send_receipts => {}
            () = presence.superseded() => {}
            () = wait_for_removal(&self.gate.client.published.roster, peer) => {}
            () = wait_until_outdated(&self.gate.client, version) => {}
        }
        // A large reply may be lost. A new connection on this lane does not tell, because it may only be an introduction.
        if lane == Lane::Bulk && read.get() > 0 {
            self.gate.client.notify(Input::Reconnected(peer));
        }
    }

    async fn receive_packets(
        self: Arc<Self>,
        from: NodeId,
        lane: Lane,
        stream: Counted<ReadHalf<Stream>>,
        mut acknowledged: Publisher<LogPosition, ()>,
    ) -> io::Result<()> {
        let frame_bytes_max = match lane {
            Lane::Control => PACKET_BYTES_MAX,
            // Release 0.1.3 could log an entry that fits into no packet. Its log goes on once a follower takes that.
            Lane::Entries | Lane::Bulk => BULK_BYTES_MAX,
            Lane::Gossip => gossip::MESSAGE_BYTES_MAX,
            // It carries no frame, and a header is all that its reader needs room for.
            Lane::Sentinel => FRAME_HEADER_BYTES,
            Lane::Request | Lane::CallBack => unreachable!("`open` passes these connections on"),
        };
        let traffic = self.metrics.traffic_with(from);
        let mut frames = FrameReader::new(stream, frame_bytes_max);
        let mut highest = LogPosition::default();
        let mut acknowledge = |position| {
            if position > highest {
                highest = position;
                acknowledged.advance(position);
            }
        };
        loop {
            let Frame { content, delay } = frames.next().await?;
            if lane == Lane::Entries && content.len() >= TIMED_BYTES_MIN {
                self.metrics.slowness.add(Part::Link(from), delay);
            }
            if lane == Lane::Gossip {
                drop(self.gossip.try_send(content.to_vec()));
                continue;
            }
            traffic.received_bytes.add((FRAME_HEADER_BYTES + content.len()) as u64);
            if let Some(position) = position(content) {
                acknowledge(position);
                continue;
            }
            let mut packet: Packet = from_bytes(content)?;
            if !self.gate.callee.takes_packet(from, packet.from(), packet.to()) {
                return Err(invalid());
            }
            if let Packet::Raft { envelope, .. } = &packet {
                acknowledge(LogPosition::of_sender(envelope));
            }
            // The forwards of many followers can fill the queue. They then wait at their senders.
            while let Err(Refused::Full(refused)) = self.incoming.push(packet) {
                packet = refused;
                sleep(FULL_QUEUE_PAUSE).await;
            }
        }
    }
}
