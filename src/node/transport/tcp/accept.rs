//! The incoming connections of one group: handshakes, admission, RPCs, and the packets of admitted peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::codec::{crc32c, from_bytes};
use crate::handoff::{Publisher, Refused, Sender, watch};
use crate::host::admission::{Answer, Identity, LogPosition, PEERS_MAX};
use crate::host::{Input, Packet};
use crate::machine::Level;
use crate::node::client::Client;
use crate::node::membership::admission::{self, Command};
use crate::node::membership::wait_for_removal;
use crate::node::metrics::Metrics;
use crate::node::monitor::report::Reporter;
use crate::node::transport::addresses::Advertised;
use crate::node::transport::frame::{FRAME_HEADER_BYTES, position};
use crate::node::transport::handshake::{Hello, Verdict, check_level, common_version};
use crate::node::transport::links::{Links, send};
use crate::node::transport::opening::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, Opening};
use crate::node::transport::peers::Lane;
use crate::node::transport::{gossip, rpc};
use crate::raft::NodeId;
use crate::tls::Stream;

/// The largest frame on the packet lane: an append of several entries, or one entry of the largest request.
const PACKET_BYTES_MAX: usize = 16 << 20;

/// The largest frame on the bulk lane. The reply to a forwarded delete can hold all deleted values.
const BULK_BYTES_MAX: usize = 1 << 30;

/// How long an RPC may take. It may have to wait for an election.
const RPC_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a connection pauses when the queue of the event loop is full.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(1);

/// How many connections may carry packets at once. A peer that was cut off reconnects before this end notices.
const RECEIVERS_MAX: usize = 4 * PEERS_MAX;

/// What the incoming connections of a member share.
pub(super) struct Acceptor {
    pub(super) own: Identity,
    pub(super) client: Client,
    pub(super) admission: Sender<Command>,
    pub(super) incoming: Sender<Packet>,
    pub(super) peer_levels: Sender<(NodeId, Level)>,
    pub(super) gossip: mpsc::Sender<Vec<u8>>,
    pub(super) is_sharded: bool,
    pub(super) links: Links,
    pub(super) metrics: Arc<Metrics>,
    /// Starts when a peer first asks for the status, because it has a thread.
    pub(super) reporter: OnceLock<Reporter>,
}

/// The connection of an admitted peer.
struct Connection {
    hello: Hello,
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
        mut connections: mpsc::Receiver<(Stream, Opening)>,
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
                    Some((stream, opening)) if handshakes.len() < HANDSHAKES_MAX => {
                        handshakes.spawn(Arc::clone(&acceptor).open(stream, opening));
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
                    if connection.hello.lane == Lane::Packets && !connected.insert(peer) {
                        acceptor.client.notify(Input::Reconnected(peer));
                    }
                    while receivers.try_join_next().is_some() {}
                    if receivers.len() < RECEIVERS_MAX {
                        receivers.spawn(Arc::clone(&acceptor).receive(connection));
                    }
                }
            }
        }
    }

    /// Serves a new connection until it is ready for packets. Returns nothing if it carried an RPC.
    async fn open(self: Arc<Self>, mut stream: Stream, opening: Opening) -> io::Result<Option<Connection>> {
        match opening {
            Opening::Hello(hello, versions, tls) => {
                let tls = tls.map_err(|mismatch| Verdict::Unavailable(mismatch.to_string()));
                let version = tls.and(self.version_for(&hello, &versions));
                timeout(HANDSHAKE_TIMEOUT, self.admit(stream, hello, version)).await?.map(Some)
            }
            Opening::Rpc(request) => {
                let own = rpc::Server { identity: self.own, is_sharded: self.is_sharded, links: &self.links };
                let served =
                    rpc::serve(&mut stream, request, own, &self.client, &self.reporter, &self.admission);
                timeout(RPC_TIMEOUT, served).await?.map(|()| None)
            }
        }
    }

    /// The protocol version to speak. An unknown member is not refused here: it may have joined while this one was down.
    fn version_for(&self, hello: &Hello, versions: &RangeInclusive<u16>) -> Result<u16, Verdict> {
        if hello.cluster != self.own.cluster {
            Err(Verdict::OtherCluster)
        } else if hello.to != self.own.member {
            Err(Verdict::Unavailable(format!(
                "this address belongs to member {:x}, not to member {:x}",
                self.own.member, hello.to
            )))
        } else {
            let version =
                common_version(versions).map_err(|mismatch| Verdict::Unavailable(mismatch.to_string()));
            version.and_then(|version| check_level(version, self.client.level()))
        }
    }

    /// Answers a handshake. A peer that only probes closes the connection after the verdict, and leaves no trace. One
    /// that goes on to send its address is recorded before its first packet is read.
    async fn admit(
        &self,
        mut stream: Stream,
        hello: Hello,
        version: Result<u16, Verdict>,
    ) -> io::Result<Connection> {
        let claim = &hello.claim;
        let accepted = match version {
            Err(verdict) => Err(verdict),
            Ok(version) => {
                let answer =
                    admission::ask(&self.admission, |responder| Command::Answer(claim.clone(), responder));
                match answer.await.ok_or_else(invalid)? {
                    Answer::Accepted(permit) => Ok((version, permit)),
                    Answer::Stranger => Err(Verdict::OtherCluster),
                    Answer::WrongReceiver => Err(Verdict::Unavailable(format!(
                        "member {:x} at that address has a different data directory than before, or \
                         belongs to another cluster",
                        hello.to
                    ))),
                    Answer::Refused { refusal, is_proven } => {
                        Err(Verdict::Refused { reason: refusal.to_string(), is_proven })
                    }
                    Answer::Removed { is_proven } => Err(Verdict::Removed { is_proven }),
                }
            }
        };
        let (version, permit) = match accepted {
            Ok(accepted) => accepted,
            Err(verdict) => {
                send(&mut stream, &verdict.to_bytes()).await?;
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
        };
        send(&mut stream, &Verdict::Accepted(version).to_bytes()).await?;
        let mut advertised = vec![0; usize::from(stream.read_u16_le().await?)];
        stream.read_exact(&mut advertised).await?;
        let (acknowledged, positions) = watch(LogPosition::default(), ());
        // The other lanes carry no acknowledgements.
        let positions = Some(positions).filter(|_| hello.lane == Lane::Packets);
        let enter = |responder| Command::Enter(claim.clone(), permit, positions, responder);
        if admission::ask(&self.admission, enter).await != Some(true) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.peer_levels.push((claim.from, hello.max_level)).ok();
        Ok(Connection {
            hello,
            advertised: String::from_utf8_lossy(&advertised).into_owned(),
            acknowledged,
            stream,
        })
    }

    /// Reads packets until the connection ends or the peer is removed. It learns of its removal when it reconnects.
    async fn receive(self: Arc<Self>, connection: Connection) -> io::Result<()> {
        let peer = connection.hello.claim.from;
        tokio::select! {
            ended = self.receive_packets(connection) => ended,
            () = wait_for_removal(&self.client.published.roster, peer) => Ok(()),
        }
    }

    async fn receive_packets(&self, connection: Connection) -> io::Result<()> {
        let Connection { hello, mut acknowledged, stream, .. } = connection;
        let from = hello.claim.from;
        let lane = hello.lane;
        let frame_bytes_max = match lane {
            Lane::Packets => PACKET_BYTES_MAX,
            Lane::Bulk => BULK_BYTES_MAX,
            Lane::Gossip => gossip::MESSAGE_BYTES_MAX,
        };
        let traffic = self.metrics.traffic_with(from);
        let mut stream = BufReader::with_capacity(frame_bytes_max.min(1 << 16), stream);
        let mut bytes = Vec::new();
        let mut highest = LogPosition::default();
        let mut acknowledge = |position| {
            if position > highest {
                highest = position;
                acknowledged.advance(position);
            }
        };
        loop {
            let length = stream.read_u32_le().await? as usize;
            let checksum = stream.read_u32_le().await?;
            if length > frame_bytes_max {
                return Err(invalid());
            }
            bytes.clear();
            (&mut stream).take(length as u64).read_to_end(&mut bytes).await?;
            if bytes.len() < length || crc32c(&bytes) != checksum {
                return Err(invalid());
            }
            if lane == Lane::Gossip {
                drop(self.gossip.try_send(bytes.clone()));
                continue;
            }
            traffic.received_bytes.add((FRAME_HEADER_BYTES + length) as u64);
            if let Some(position) = position(&bytes) {
                acknowledge(position);
                continue;
            }
            let mut packet: Packet = from_bytes(&bytes)?;
            if packet.from() != from || packet.to() != self.own.member {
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
