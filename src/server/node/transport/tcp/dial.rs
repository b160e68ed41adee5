//! Opens outgoing connections: the probes at the start, the dials of each lane, and the withdrawal of a refused start.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::contacts::{Contacts, Sighting};
use crate::core::host::address::Address;
use crate::core::host::admission::{Claim, Incarnation, LogPosition};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::requests::handshakes::can_read;
use crate::server::handoff::{Sender, Watch};
use crate::server::node::client::Client;
use crate::server::node::error::ServerError;
use crate::server::node::membership::admission::{self, Command, OTHER_CLUSTER_CAUSES};
use crate::server::node::membership::wait_for_removal;
use crate::server::node::process::{Event, Process};
use crate::server::node::transport::addresses::Addresses;
use crate::server::node::transport::failures::{Outage, explain};
use crate::server::node::transport::handshake::{
    ENTRIES_SINCE, HANDSHAKE_TIMEOUT, Hello, VERDICT_HEADER_BYTES, Verdict,
};
use crate::server::node::transport::links::{Link, Links, send};
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::rpc::{self, Inquiry};
use crate::server::tls::{self, Stream};

/// The pause after all addresses of a peer failed. It doubles each time, up to the maximum.
pub(super) const BACKOFF_MIN: Duration = Duration::from_millis(20);
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A way to the peer at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A dial, over QUIC if both members have it.
    Dial(Address),
    /// A dial over TCP.
    Tcp(Address),
    /// A [call back](super::call_back). The address only names the host of the peer's certificate.
    CallBack(Address),
}

impl Route {
    pub(super) fn address(&self) -> &Address {
        let (Route::Dial(address) | Route::Tcp(address) | Route::CallBack(address)) = self;
        address
    }

    /// A dial over TCP in the place of one that prefers QUIC, and the reverse.
    pub(super) fn on_other_carrier(self) -> Route {
        match self {
            Route::Dial(address) => Route::Tcp(address),
            Route::Tcp(address) | Route::CallBack(address) => Route::Dial(address),
        }
    }
}

/// A connection that its peer has accepted.
pub(super) struct PeerLink {
    pub(super) link: Link,
    /// The protocol version.
    pub(super) version: u16,
    pub(super) route: Route,
    /// What was known of the peer before the dial.
    pub(super) seen: Sighting,
}

/// What the outgoing connections of a member share.
pub(super) struct Dialer {
    pub(super) links: Links,
    /// Gives the peer port a connection that this member has opened for a peer.
    pub(super) call_backs: mpsc::Sender<Stream>,
    pub(super) client: Client,
    pub(super) cluster: u64,
    pub(super) incarnation: Incarnation,
    /// The position of this member's log when it started.
    pub(super) position: LogPosition,
    pub(super) admission: Sender<Command>,
    /// When the probes of the start had ended without a refusal.
    pub(super) admitted_at: OnceLock<Instant>,
    /// Once the start is withdrawn, no peer may record it again.
    pub(super) is_withdrawn: AtomicBool,
    pub(super) addresses: Addresses,
    pub(super) contacts: Arc<Contacts>,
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
    pub(super) async fn fatal(&self, peer: NodeId, verdict: Verdict) -> Option<ServerError> {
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
        route: &Route,
        to: NodeId,
        lane: Lane,
    ) -> io::Result<(Link, Verdict)> {
        let handshake = async {
            let links = &self.links;
            let mut link = match route {
                Route::Dial(address) => links.open(address.as_str(), lane.priority()).await?,
                Route::Tcp(address) => links.open_tcp(address.as_str()).await?,
                Route::CallBack(address) => {
                    let stream = self.contacts.of(to).ask_for_call_back().await?;
                    links.open_on(address.as_str(), stream).await?
                }
            };
            let hello = self.hello(to, lane).await?;
            send(&mut link.stream, &hello.to_bytes()).await?;
            let verdict = read_verdict(&mut link.stream).await?;
            // The peer judges the version by the level that it knows, and it may have missed a rise.
            let level = self.level();
            if matches!(verdict, Verdict::Accepted(version) if !can_read(version, level)) {
                return Ok((link, Verdict::outdated(level)));
            }
            Ok((link, verdict))
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    /// Opens a connection for the packets of a lane.
    async fn open_lane(&self, route: &Route, to: NodeId, lane: Lane) -> io::Result<(Link, Verdict)> {
        let opened = self.handshake(route, to, lane).await?;
        // An earlier release would take this connection for the control lane, and stop following the acknowledgements
        // on the true one. It accepts any packet on any number of bulk lanes.
        if lane == Lane::Entries
            && matches!(opened, (_, Verdict::Accepted(version)) if version < ENTRIES_SINCE)
        {
            drop(opened);
            return self.handshake(route, to, Lane::Bulk).await;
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
            let route = Route::Dial(address.clone());
            let Ok((_, verdict)) = self.handshake(&route, peer, Lane::Control).await else { continue };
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
            if let Some(PeerLink { mut link, .. }) = self.reconnect(to, Lane::Bulk, None).await {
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

    /// The addresses of a peer. This member may have taken over an old one.
    pub(super) fn addresses_of_other(&self, peer: NodeId) -> Vec<Address> {
        let mut addresses = self.addresses.of(peer);
        addresses.retain(|candidate| *candidate != Address::of(&self.advertised));
        addresses
    }

    /// The routes for a connection that is needed now. A call back comes first while the control lane needs one.
    pub(super) fn routes(&self, peer: NodeId) -> Vec<Route> {
        let call_back_address = self.contacts.of(peer).call_back_address().map(Route::CallBack);
        call_back_address.into_iter().chain(self.addresses.of(peer).into_iter().map(Route::Dial)).collect()
    }

    /// Dials a peer's addresses until it accepts, the last good one first. Returns nothing if this member must stop.
    pub(super) async fn reconnect(
        &self,
        to: NodeId,
        lane: Lane,
        last_route: Option<Route>,
    ) -> Option<PeerLink> {
        let contact = self.contacts.of(to);
        let mut backoff = BACKOFF_MIN;
        let mut outage = Outage::begin();
        let mut found_other_cluster = false;
        let mut routes = Vec::from_iter(last_route);
        while !self.is_withdrawn.load(Ordering::SeqCst) {
            let seen = contact.seen();
            let mut refusal = None;
            let tries_all = routes.is_empty();
            if tries_all {
                routes = self.addresses_of_other(to).into_iter().map(Route::Dial).collect();
            }
            for route in routes.drain(..) {
                let address = route.address().clone();
                let seen = contact.seen();
                let opened = tokio::select! {
                    opened = self.open_lane(&route, to, lane) => opened,
                    // The dial may hang at the address of the peer's previous run.
                    () = contact.restarted(seen) => Err(io::ErrorKind::TimedOut.into()),
                };
                let failure = opened.as_ref().err().map(explain);
                let warning = match opened {
                    Ok((link, Verdict::Accepted(version))) => {
                        if found_other_cluster {
                            self.process.report(Event::OtherCluster(to, false));
                        }
                        if outage.was_logged() {
                            tracing::info!("connected to peer {address}");
                        }
                        drop(self.admission.push(Command::HearAcceptance(to)));
                        self.process.metrics.note_connection(to, |history| {
                            history.is_up = true;
                            history.failure = None;
                        });
                        return Some(PeerLink { link, version, route, seen });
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
                if let Some(reason) = failure.or(warning.clone()).filter(|reason| !reason.is_empty()) {
                    let failure = Some(format!("{address}: {reason}"));
                    self.process.metrics.note_connection(to, |history| history.failure = failure);
                }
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
            _ = timeout(backoff, contact.returned(seen)).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
        None
    }

    /// Completes a handshake. The peer then records this incarnation.
    pub(super) async fn send_address(&self, stream: &mut Stream) -> io::Result<()> {
        if self.is_withdrawn.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let advertised = &self.advertised.as_bytes()[..self.advertised.len().min(usize::from(u16::MAX))];
        send(stream, &[&(advertised.len() as u16).to_le_bytes(), advertised].concat()).await
    }
}
