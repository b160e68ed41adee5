//! Outgoing connections: the probes at the start, and one sender per peer and lane.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{HANDSHAKE_TIMEOUT, put_frame, put_position};
use crate::codec::Wire;
use crate::handoff::{Receiver, Watch};
use crate::host::Packet;
use crate::host::address::Address;
use crate::host::admission::LogPosition;
use crate::node::error::ServerError;
use crate::node::membership::wait_for_removal;
use crate::node::process::{Event, Process};
use crate::node::transport::addresses::Addresses;
use crate::node::transport::handshake::{
    Hello, OTHER_CLUSTER, POSITION_FRAMES_SINCE, VERDICT_HEADER_BYTES, Verdict,
};
use crate::node::transport::links::{Links, send};
use crate::node::transport::peers::{Lane, Outgoing};
use crate::raft::NodeId;
use crate::tls::{self, Stream};

/// The bulk lane's rate limit, so that a member that catches up leaves bandwidth for clients.
const BULK_BYTES_PER_SECOND: u32 = 16 << 20;

/// The pause after all addresses of a peer failed. It doubles each time, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// What the outgoing connections of a member share.
pub(super) struct Dialer {
    pub(super) links: Links,
    /// This member's handshake. Each connection fills in its peer and lane.
    pub(super) hello: Hello,
    pub(super) addresses: Addresses,
    pub(super) advertised: String,
    pub(super) leader_position: Watch<LogPosition, ()>,
    pub(super) process: Process,
}

/// The error with which a peer's verdict stops this member, if it does.
fn fatal(peer: NodeId, verdict: &Verdict) -> Option<ServerError> {
    match verdict {
        Verdict::Refused(reason) => Some(ServerError::Refused { peer, reason: reason.clone() }),
        Verdict::Removed => Some(ServerError::RemovedAtPeer(peer)),
        Verdict::Accepted(_) | Verdict::Unavailable(_) | Verdict::OtherCluster => None,
    }
}

impl Dialer {
    async fn handshake(&self, address: &Address, to: NodeId, lane: Lane) -> io::Result<(Stream, Verdict)> {
        let handshake = async {
            let mut stream = self.links.connect(address.as_str()).await?;
            send(&mut stream, &Hello { to, lane, ..self.hello }.to_bytes()).await?;
            let mut header = [0; VERDICT_HEADER_BYTES];
            stream.read_exact(&mut header).await?;
            let mut text = vec![0; Verdict::text_bytes(&header)];
            stream.read_exact(&mut text).await?;
            Ok((stream, Verdict::decode(&header, &text)))
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    /// Asks every peer that answers within `wait` whether it would admit this member. Slower peers decide later.
    ///
    /// A member that `bootstraps` a cluster also stops if it finds another cluster. Members that lost their directories
    /// and got other flags would otherwise start an empty cluster next to the old one.
    pub(super) async fn probe_all(
        self: &Arc<Self>,
        wait: Duration,
        bootstraps: bool,
    ) -> Result<(), ServerError> {
        let mut probes = JoinSet::new();
        for &peer in self.addresses.initial.keys() {
            let dialer = Arc::clone(self);
            probes.spawn(timeout(wait, async move {
                for address in dialer.addresses.of(peer) {
                    match dialer.handshake(&address, peer, Lane::Packets).await {
                        Ok((_, Verdict::OtherCluster)) if bootstraps => {
                            return Some(ServerError::ClusterExists(address.to_string()));
                        }
                        Ok((_, Verdict::Unavailable(_) | Verdict::OtherCluster)) | Err(_) => {}
                        Ok((_, verdict)) => return fatal(peer, &verdict),
                    }
                }
                None
            }));
        }
        while let Some(probe) = probes.join_next().await {
            if let Ok(Ok(Some(error))) = probe {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Sends a queue's packets, reconnecting as needed, until the queue closes or the peer is removed.
    pub(super) async fn send_all(self: Arc<Self>, Outgoing { to, lane, mut packets }: Outgoing) {
        let send = async {
            let mut last_address = None;
            while let Some((stream, version)) = self.reconnect(to, lane, &mut last_address).await {
                if self.stream_packets(stream, version, (to, lane), &mut packets).await.is_ok() {
                    return;
                }
            }
        };
        tokio::select! {
            // The packets that tell a member of its removal go out first.
            biased;
            () = send => {}
            () = wait_for_removal(&self.addresses.roster, to) => {}
        }
    }

    /// Tries a peer's addresses until it accepts, the last good one first. Returns the connection and the protocol
    /// version, or nothing if this member must stop.
    async fn reconnect(
        &self,
        to: NodeId,
        lane: Lane,
        last_address: &mut Option<Address>,
    ) -> Option<(Stream, u16)> {
        let (mut backoff, mut last_warning, mut found_other_cluster) = (BACKOFF_MIN, String::new(), false);
        let mut addresses: Vec<Address> = last_address.take().into_iter().collect();
        loop {
            if addresses.is_empty() {
                addresses = self.addresses.of(to);
                // This member may have taken over the peer's old address.
                addresses.retain(|candidate| *candidate != Address::of(&self.advertised));
            }
            for address in addresses.drain(..) {
                let warning = match self.handshake(&address, to, lane).await {
                    Ok((stream, Verdict::Accepted(version))) => {
                        if found_other_cluster {
                            self.process.report(Event::OtherCluster(to, false));
                        }
                        *last_address = Some(address);
                        return Some((stream, version));
                    }
                    Ok((_, Verdict::Unavailable(reason))) => Some(reason),
                    Ok((_, Verdict::OtherCluster)) => {
                        if !std::mem::replace(&mut found_other_cluster, true) {
                            self.process.report(Event::OtherCluster(to, true));
                        }
                        Some(OTHER_CLUSTER.to_owned())
                    }
                    Ok((_, verdict)) => {
                        self.process.report(Event::Stop(fatal(to, &verdict)?));
                        return None;
                    }
                    Err(error) => tls::explain(&error),
                };
                // Only one lane warns, and only when the reason changes.
                if let Some(reason) =
                    warning.filter(|reason| *reason != last_warning && lane == Lane::Packets)
                {
                    self.process.report(Event::Warning(format!("{address} does not talk to it: {reason}")));
                    last_warning = reason;
                }
            }
            self.process.metrics.count_send_failure(to);
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Sends this member's address and then packets, until the queue closes.
    ///
    /// # Errors
    /// The connection ended.
    async fn stream_packets(
        &self,
        mut stream: Stream,
        version: u16,
        (to, lane): (NodeId, Lane),
        packets: &mut Receiver<Packet>,
    ) -> io::Result<()> {
        let advertised = &self.advertised.as_bytes()[..self.advertised.len().min(usize::from(u16::MAX))];
        send(&mut stream, &[&(advertised.len() as u16).to_le_bytes(), advertised].concat()).await?;
        let traffic = self.process.metrics.traffic_with(to);
        let (mut batch, mut bytes, mut sent_position) = (Vec::new(), Vec::new(), LogPosition::default());
        loop {
            tokio::select! {
                biased;
                // The peer sends nothing, so a completed read means that the connection has ended.
                _ = stream.read_u8() => return Err(io::ErrorKind::ConnectionAborted.into()),
                taken = packets.take(&mut batch) => if taken.is_err() { return Ok(()) },
            }
            bytes.clear();
            let position = self.leader_position.latest().version;
            if position > sent_position && lane == Lane::Packets && version >= POSITION_FRAMES_SINCE {
                sent_position = position;
                put_frame(&mut bytes, |bytes| put_position(position, bytes));
            }
            // A chunk is sent when the previous one has arrived. Earlier chunks in a batch are repetitions.
            let is_chunk = |packet: &Packet| lane == Lane::Bulk && matches!(packet, Packet::Raft { .. });
            let last_chunk = batch.iter().rposition(is_chunk);
            for (at, packet) in batch.drain(..).enumerate() {
                if !is_chunk(&packet) || Some(at) == last_chunk {
                    put_frame(&mut bytes, |bytes| packet.encode(bytes));
                }
            }
            send(&mut stream, &bytes).await?;
            traffic.sent_bytes.add(bytes.len() as u64);
            if lane == Lane::Bulk {
                sleep(Duration::from_secs(1) * bytes.len() as u32 / BULK_BYTES_PER_SECOND).await;
            }
        }
    }
}
