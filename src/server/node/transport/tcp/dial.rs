//! Outgoing connections: the probes at the start, one sender per peer and lane, gossip, and the withdrawal of a refused start.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::core::codec::Wire;
use crate::core::host::address::Address;
use crate::core::host::admission::{Claim, Incarnation, LogPosition};
use crate::core::host::{Input, Packet};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::server::handoff::{Receiver, Sender, Watch};
use crate::server::node::client::Client;
use crate::server::node::error::ServerError;
use crate::server::node::membership::admission::{self, Command, OTHER_CLUSTER_CAUSES};
use crate::server::node::membership::wait_for_removal;
use crate::server::node::process::{Event, Process};
use crate::server::node::transport::addresses::Addresses;
use crate::server::node::transport::failures::{Outage, explain};
use crate::server::node::transport::frame::{KEPT_BUFFER_BYTES, put_frame, put_position};
use crate::server::node::transport::gossip::Outbox;
use crate::server::node::transport::handshake::{
    ENTRIES_SINCE, GOSSIP_SINCE, HANDSHAKE_TIMEOUT, Hello, POSITION_FRAMES_SINCE, VERDICT_HEADER_BYTES,
    Verdict, check_level,
};
use crate::server::node::transport::links::{Link, Links, send};
use crate::server::node::transport::peers::{Lane, Outgoing};
use crate::server::node::transport::rpc::{self, Inquiry};
use crate::server::tls::{self, Stream};

/// The pause after all addresses of a peer failed. It doubles each time, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The pause before a peer without gossip is asked again. It may have been upgraded.
const OLD_PEER_PAUSE: Duration = Duration::from_secs(2);

/// A batch of packets is written in parts of about this size, so that the buffer does not hold a copy of all of it.
const WRITE_BYTES: usize = 1 << 20;

/// What the outgoing connections of a member share.
pub(super) struct Dialer {
    pub(super) links: Links,
    pub(super) client: Client,
    pub(super) cluster: u64,
    pub(super) incarnation: Incarnation,
    /// The position of this member's log when it started.
    pub(super) position: LogPosition,
    pub(super) admission: Sender<Command>,
    /// Once the start is withdrawn, no peer may record it again.
    pub(super) is_withdrawn: AtomicBool,
    pub(super) addresses: Addresses,
    pub(super) advertised: String,
    pub(super) leader_position: Watch<LogPosition, ()>,
    pub(super) process: Process,
    /// For a data group, the meta group of this member.
    pub(super) first: Option<Weak<Dialer>>,
}

/// Explains a refusal that does not stop this member.
const UNPROVEN_REFUSAL: &str = "the peer refused this member and may belong to another cluster";

/// Whether a stranger may have sent this refusal. It counts only if the peer is at none of its other addresses.
fn is_unproven(verdict: &Verdict) -> bool {
    matches!(verdict, Verdict::Refused { is_proven: false, .. } | Verdict::Removed { is_proven: false })
}

/// Reads the reply to a hello. Fails if another kind of service has answered.
async fn read_verdict(stream: &mut Stream) -> io::Result<Verdict> {
    let mut header = [0; VERDICT_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    if !Verdict::is_header(&header) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut text = vec![0; Verdict::text_bytes(&header)];
    stream.read_exact(&mut text).await?;
    if !Verdict::is_text(&text) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(Verdict::decode(&header, &text))
}

impl Dialer {
    async fn claim(&self) -> io::Result<Claim> {
        let claim = |responder| Command::Claim(self.incarnation, self.position, responder);
        Ok(admission::ask(&self.admission, claim).await.ok_or(io::ErrorKind::BrokenPipe)?)
    }

    async fn hello(&self, to: NodeId, lane: Lane) -> io::Result<Hello> {
        let holder = match &self.first {
            Some(first) => {
                let first = first.upgrade().ok_or(io::ErrorKind::BrokenPipe)?;
                Some(first.claim().await?)
            }
            None => None,
        };
        let claim = self.claim().await?;
        Ok(Hello { cluster: self.cluster, to, lane, claim, max_level: self.client.max_level(), holder })
    }

    /// The feature level that every true peer supports. A data group's own level may be below its cluster's.
    fn level(&self) -> Level {
        let of_first = match self.first.as_ref().and_then(Weak::upgrade) {
            Some(first) => first.client.level(),
            None => Level::FIRST,
        };
        self.client.level().max(of_first)
    }

    /// The error with which a peer's verdict stops this member, if it does.
    async fn fatal(&self, peer: NodeId, verdict: Verdict) -> Option<ServerError> {
        let (error, is_proven) = match verdict {
            Verdict::Refused { reason, is_proven } => (ServerError::Refused { peer, reason }, is_proven),
            Verdict::Removed { is_proven } => (ServerError::RemovedAtPeer(peer), is_proven),
            Verdict::Accepted(_) | Verdict::Unavailable(_) | Verdict::OtherCluster => return None,
        };
        let hear = |must_stop| Command::Hear { peer, is_proven, must_stop };
        let must_stop = admission::ask(&self.admission, hear).await?;
        must_stop.then_some(error)
    }

    /// Opens a connection to a peer. Every lane begins here.
    pub(super) async fn handshake(
        &self,
        address: &Address,
        to: NodeId,
        lane: Lane,
    ) -> io::Result<(Link, Verdict)> {
        let handshake = async {
            let mut link = self.links.open(address.as_str(), lane.priority()).await?;
            let hello = self.hello(to, lane).await?;
            send(&mut link.stream, &hello.to_bytes()).await?;
            let verdict = read_verdict(&mut link.stream).await?;
            // The peer judges the version by the level that it knows, and it may have missed a rise.
            if let Verdict::Accepted(version) = verdict
                && let Err(refusal) = check_level(version, self.level())
            {
                return Ok((link, refusal));
            }
            Ok((link, verdict))
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    /// Opens a connection for the packets of a lane.
    async fn open_lane(&self, address: &Address, to: NodeId, lane: Lane) -> io::Result<(Link, Verdict)> {
        let opened = self.handshake(address, to, lane).await?;
        // An earlier release would take this connection for the control lane, and stop following the acknowledgements
        // on the true one. It accepts any packet on any number of bulk lanes.
        if lane == Lane::Entries
            && matches!(opened, (_, Verdict::Accepted(version)) if version < ENTRIES_SINCE)
        {
            drop(opened);
            return self.handshake(address, to, Lane::Bulk).await;
        }
        Ok(opened)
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
            probes.spawn(timeout(wait, Arc::clone(self).probe(peer, bootstraps)));
        }
        while let Some(probe) = probes.join_next().await {
            if let Ok(Ok(Some(error))) = probe {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Asks one peer at each of its addresses. Returns the error with which this member must stop, if it must.
    async fn probe(self: Arc<Self>, peer: NodeId, bootstraps: bool) -> Option<ServerError> {
        let mut unproven_refusal = None;
        for address in self.addresses.of(peer) {
            let Ok((_, verdict)) = self.handshake(&address, peer, Lane::Control).await else { continue };
            match verdict {
                Verdict::OtherCluster if bootstraps => {
                    return Some(ServerError::ClusterExists(address.to_string()));
                }
                Verdict::Unavailable(_) | Verdict::OtherCluster => {}
                verdict if is_unproven(&verdict) => unproven_refusal = Some(verdict),
                verdict => return self.fatal(peer, verdict).await,
            }
        }
        self.fatal(peer, unproven_refusal?).await
    }

    /// Connects to a peer once, as soon as it is up, so that it records this member's directory. Followers send each
    /// other no packets, and could otherwise not tell each other from strangers.
    pub(super) async fn introduce(self: Arc<Self>, to: NodeId) {
        let introduce = async {
            // On the control lane this connection would replace the one whose acknowledgements the peer follows.
            if let Some((mut link, _)) = self.reconnect(to, Lane::Bulk, &mut None).await {
                drop(self.send_address(&mut link.stream).await);
            }
        };
        tokio::select! {
            () = introduce => {}
            () = wait_for_removal(&self.addresses.roster, to) => {}
        }
    }

    /// Asks every reachable peer to forget this incarnation, which one of them has refused.
    pub(super) async fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::SeqCst);
        let mut peers: BTreeSet<_> = self.addresses.roster.latest().value.configuration.members().collect();
        peers.extend(self.addresses.initial.keys());
        let mut calls = JoinSet::new();
        for peer in peers {
            let Ok(hello) = self.hello(peer, Lane::Control).await else { return };
            if peer == hello.claim.from {
                continue;
            }
            for address in self.addresses.of(peer) {
                let links = self.links.clone();
                let inquiry = Inquiry::Withdraw(hello.clone());
                let withdraw =
                    async move { rpc::ask(&links, address.as_str(), &inquiry, HANDSHAKE_TIMEOUT).await };
                calls.spawn(timeout(HANDSHAKE_TIMEOUT, withdraw));
            }
        }
        while calls.join_next().await.is_some() {}
    }

    /// Sends a queue's packets, reconnecting as needed, until the queue closes or the peer is removed.
    pub(super) async fn send_all(self: Arc<Self>, Outgoing { to, lane, mut packets }: Outgoing) {
        let send = async {
            let mut last_address = None;
            let mut was_connected = false;
            while let Some((link, version)) = self.reconnect(to, lane, &mut last_address).await {
                if std::mem::replace(&mut was_connected, true) && lane != Lane::Bulk {
                    self.client.notify(Input::Reconnected(to));
                }
                if self.stream_packets(link, version, to, lane, &mut packets).await.is_ok() {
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
    ) -> Option<(Link, u16)> {
        let mut backoff = BACKOFF_MIN;
        let mut outage = Outage::begin();
        let mut found_other_cluster = false;
        let mut addresses: Vec<Address> = last_address.take().into_iter().collect();
        while !self.is_withdrawn.load(Ordering::SeqCst) {
            let mut refusal = None;
            let tries_all = addresses.is_empty();
            if tries_all {
                addresses = self.addresses.of(to);
                // This member may have taken over the peer's old address.
                addresses.retain(|candidate| *candidate != Address::of(&self.advertised));
            }
            for address in addresses.drain(..) {
                let warning = match self.open_lane(&address, to, lane).await {
                    Ok((link, Verdict::Accepted(version))) => {
                        if found_other_cluster {
                            self.process.report(Event::OtherCluster(to, false));
                        }
                        if outage.was_logged() {
                            tracing::info!("connected to peer {address}");
                        }
                        drop(self.admission.push(Command::HearAcceptance(to)));
                        self.process.metrics.note_connection(to, |history| history.is_up = true);
                        *last_address = Some(address);
                        return Some((link, version));
                    }
                    Ok((_, Verdict::Unavailable(reason))) => Some(reason),
                    Ok((_, Verdict::OtherCluster)) => {
                        if !std::mem::replace(&mut found_other_cluster, true) {
                            self.process.report(Event::OtherCluster(to, true));
                        }
                        Some(OTHER_CLUSTER_CAUSES.to_owned())
                    }
                    Ok((_, verdict)) if is_unproven(&verdict) => {
                        refusal = Some(verdict);
                        Some(UNPROVEN_REFUSAL.to_owned())
                    }
                    Ok((_, verdict)) => {
                        self.process.report(Event::Stop(self.fatal(to, verdict).await?));
                        return None;
                    }
                    // The data groups share the network with the meta group, which reports it for all of them.
                    Err(error) if self.first.is_none() && outage.is_lasting() => Some(explain(&error)),
                    Err(error) => tls::explain(&error),
                };
                // Only one lane warns.
                if lane == Lane::Control
                    && let Some(warning) = warning.and_then(|reason| outage.warning(&address, &reason))
                {
                    self.process.report(Event::Warning(warning));
                }
            }
            self.process.metrics.note_connection(to, |history| {
                history.failed_attempts += 1;
                history.losses += u64::from(std::mem::take(&mut history.is_up));
            });
            // A stranger may have taken the last good address, so its refusal counts only after all were tried.
            if tries_all
                && let Some(verdict) = refusal
                && let Some(error) = self.fatal(to, verdict).await
            {
                self.process.report(Event::Stop(error));
                return None;
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
        None
    }

    /// Sends a peer's gossip until its queue closes. This lane connects only when it has a message, and leaves warnings
    /// and refusals to the other lanes. A peer that has moved may be at one of the `seeds`.
    pub(super) async fn send_gossip(self: Arc<Self>, mut outbox: Outbox, seeds: Vec<Address>) {
        while let Some(first) = outbox.messages.recv().await {
            let mut addresses = self.addresses.of(outbox.to);
            addresses
                .extend(seeds.iter().filter(|seed| !addresses.contains(seed)).cloned().collect::<Vec<_>>());
            addresses.retain(|candidate| *candidate != Address::of(&self.advertised));
            let mut accepted = None;
            for address in addresses {
                if let Ok((link, Verdict::Accepted(version))) =
                    self.handshake(&address, outbox.to, Lane::Gossip).await
                {
                    accepted = Some((link, version));
                    break;
                }
            }
            let is_old = accepted.as_ref().is_some_and(|(_, version)| *version < GOSSIP_SINCE);
            outbox.is_old.store(is_old, Ordering::Relaxed);
            match accepted {
                Some(_) if is_old => {
                    drop(accepted);
                    sleep(OLD_PEER_PAUSE).await;
                }
                Some((link, _)) => drop(self.stream_gossip(link, first, &mut outbox).await),
                None => {}
            }
            // What has waited for a failed connection is out of date.
            while outbox.messages.try_recv().is_ok() {}
        }
    }

    async fn stream_gossip(&self, mut link: Link, first: Vec<u8>, outbox: &mut Outbox) -> io::Result<()> {
        self.send_address(&mut link.stream).await?;
        let mut next = Some(first);
        while let Some(message) = next {
            let mut bytes = Vec::new();
            put_frame(&mut bytes, |bytes| bytes.extend(message));
            send(&mut link.stream, &bytes).await?;
            self.process.metrics.gossip_sent_bytes.add(bytes.len() as u64);
            next = tokio::select! {
                () = link.ended() => None,
                message = outbox.messages.recv() => message,
            };
        }
        Ok(())
    }

    /// Completes a handshake. The peer then records this incarnation.
    async fn send_address(&self, stream: &mut Stream) -> io::Result<()> {
        if self.is_withdrawn.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let advertised = &self.advertised.as_bytes()[..self.advertised.len().min(usize::from(u16::MAX))];
        send(stream, &[&(advertised.len() as u16).to_le_bytes(), advertised].concat()).await
    }

    /// Sends this member's address and then packets, until the queue closes.
    ///
    /// # Errors
    /// The connection ended.
    async fn stream_packets(
        &self,
        mut link: Link,
        version: u16,
        to: NodeId,
        lane: Lane,
        packets: &mut Receiver<Packet>,
    ) -> io::Result<()> {
        self.send_address(&mut link.stream).await?;
        let traffic = self.process.metrics.traffic_with(to);
        let mut batch = Vec::new();
        let mut bytes = Vec::new();
        let mut sent_position = LogPosition::default();
        loop {
            tokio::select! {
                biased;
                () = link.ended() => return Err(io::ErrorKind::ConnectionAborted.into()),
                taken = packets.take(&mut batch) => if taken.is_err() { return Ok(()) },
            }
            let position = self.leader_position.latest().version;
            if position > sent_position && lane == Lane::Control && version >= POSITION_FRAMES_SINCE {
                sent_position = position;
                put_frame(&mut bytes, |bytes| put_position(position, bytes));
            }
            // A chunk is sent when the previous one has arrived. Earlier chunks in a batch are repetitions.
            let is_chunk = |packet: &Packet| lane == Lane::Bulk && matches!(packet, Packet::Raft { .. });
            let last_chunk = batch.iter().rposition(is_chunk);
            let count = batch.len();
            for (at, packet) in batch.drain(..).enumerate() {
                if !is_chunk(&packet) || Some(at) == last_chunk {
                    put_frame(&mut bytes, |bytes| packet.encode(bytes));
                }
                if bytes.len() >= WRITE_BYTES || at + 1 == count {
                    send(&mut link.stream, &bytes).await?;
                    traffic.sent_bytes.add(bytes.len() as u64);
                    bytes.clear();
                    // One large reply must not keep its memory for as long as the connection lasts.
                    bytes.shrink_to(KEPT_BUFFER_BYTES);
                }
            }
        }
    }
}
