//! The network transport, over TCP or QUIC.
//!
//! Each member dials every peer once per lane, and sends on those connections. Only the reply to the handshake and
//! receipts come back. A member whose dials fail asks the peer to open the connection. A request has a
//! connection of its own, with the same handshake. [`Links`] decides what carries a connection, and whether it is
//! encrypted.

mod accept;
mod call_back;
mod contacts;
mod dial;
mod gate;
mod monitor;
mod port;
mod proven;
mod send;
mod sentinel;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::accept::Acceptor;
use self::dial::Dialer;
pub(crate) use self::gate::Admitted;
use self::gate::Gate;
pub(super) use self::gate::Greeting;
pub(crate) use self::port::PeerPort;
pub(crate) use self::proven::{Dialers, Proven};
use super::addresses::{Addresses, Advertised};
use super::gossip::{self, Gossip};
use super::handshake::HANDSHAKE_TIMEOUT;
use super::links::Links;
use super::peers::{Lane, Outgoing};
use super::{Context, FetchCall, ForwardedChange, GroupQueues, Transport, for_each, requests};
use crate::core::host::address::Address;
use crate::core::host::admission::{Identity, LogPosition};
use crate::core::requests::handshakes::{Callee, Role};
use crate::server::handoff::{Publisher, Receiver, Responder, watch};
use crate::server::node::client::Client;
use crate::server::node::error::ServerError;
use crate::server::node::membership::admission::{Command, ask};

/// A [`Transport`] over TCP, with optional TLS, or over [QUIC](Links::with_quic).
pub struct Tcp {
    port: PeerPort,
}

impl Tcp {
    /// Creates a transport that accepts peers on `listener`.
    #[must_use]
    pub fn new(listener: TcpListener, links: Links) -> Tcp {
        PeerPort::new(listener, links, None).transport()
    }
}

impl Transport for Tcp {
    async fn connect(self, member: Context) -> Result<(), String> {
        self.try_connect(member).await.map_err(|error| error.to_string())
    }

    async fn try_connect(self, member: Context) -> Result<(), ServerError> {
        let Context {
            identity: own, incarnation, position, connect_timeout, client, admission, process, ..
        } = member;
        let GroupQueues { incoming, peer_levels, outgoing, changes, fetches, leader_position } =
            member.queues;
        // It has never run, and was not asked to join a cluster.
        let bootstraps = incarnation.generation == 1
            && position == LogPosition::default()
            && !client.config.initial_members.is_empty();

        let (publish_advertised, advertised) = watch(0, Advertised::default());
        let (publish_gossiped, gossiped) = watch(0, Advertised::default());
        let addresses = Addresses {
            advertised,
            gossiped,
            roster: client.published.roster.clone(),
            initial: Arc::new(member.peers),
            of_first_group: self.port.first_addresses.get().cloned(),
        };
        // The first group speaks for the process. The data groups of a sharded cluster do not gossip.
        let gossips = self.port.first_addresses.set(Arc::new(addresses.clone())).is_ok();
        let (gossip, heard) = mpsc::channel(gossip::INCOMING_MAX);

        let first = self.port.first_dialer.get().cloned();
        let role = match (&first, &self.port.calls) {
            (Some(_), _) => Role::Data,
            (None, Some(_)) => Role::Meta,
            (None, None) => Role::Only,
        };
        let callee = Callee { identity: own, role };
        let gate =
            Gate { callee, client: client.clone(), admission: admission.clone(), first: first.clone() };
        let dialer = Arc::new(Dialer {
            links: self.port.links.clone(),
            call_backs: self.port.call_backs.clone(),
            client,
            cluster: own.cluster,
            incarnation,
            position,
            admission,
            admitted_at: OnceLock::new(),
            is_withdrawn: false.into(),
            addresses,
            contacts: Arc::default(),
            advertised: member.advertised,
            leader_position,
            process,
            first,
        });
        self.port.first_dialer.get_or_init(|| Arc::downgrade(&dialer));
        self.port.dialers.register(&dialer);

        // Members that start together probe each other, so each must answer first.
        let metrics = Arc::clone(&dialer.process.metrics);
        let port = self.port.clone();
        let contacts = Arc::clone(&dialer.contacts);
        let reporter = OnceLock::new();
        let acceptor = Acceptor { gate, peer_levels, incoming, gossip, port, contacts, metrics, reporter };
        spawn_for(&dialer.client, acceptor.run(self.port.register(own.cluster), publish_advertised));
        seek_admission(&dialer, connect_timeout, bootstraps).await?;

        if gossips {
            spawn_gossip(&dialer, self.port.seeds, publish_gossiped, heard);
        }
        tokio::spawn(withdraw_on_request(Arc::clone(&dialer), member.withdrawals));
        tokio::spawn(send_to_peers(Arc::clone(&dialer), self.port.dialers, outgoing));
        tokio::spawn(fetch_all(Arc::clone(&dialer), own, fetches));
        tokio::spawn(forward_changes(dialer, changes, connect_timeout));
        Ok(())
    }
}

/// Probes the peers. Unless that fails, confirms this incarnation and begins to introduce it to them.
async fn seek_admission(
    dialer: &Arc<Dialer>,
    connect_timeout: Duration,
    bootstraps: bool,
) -> Result<(), ServerError> {
    if let Err(error) = dialer.probe_all(connect_timeout, bootstraps).await {
        // An earlier attempt with this incarnation may have run for a moment.
        if matches!(error, ServerError::Refused { .. }) {
            dialer.withdraw().await;
        }
        return Err(error);
    }
    // No peer may record a new directory before it is confirmed, because the next start would replace it.
    ask(&dialer.admission, Command::Confirm).await.ok_or(ServerError::WorkerEnded)?;
    dialer.admitted_at.get_or_init(Instant::now);
    for peer in dialer.addresses.initial.keys() {
        spawn_for(&dialer.client, Arc::clone(dialer).introduce(*peer));
    }
    Ok(())
}

/// Starts the gossip, which takes the messages in `heard` and publishes the addresses that it learns.
fn spawn_gossip(
    dialer: &Arc<Dialer>,
    seeds: Vec<Address>,
    addresses: Publisher<u64, Advertised>,
    heard: mpsc::Receiver<Vec<u8>>,
) {
    let sender = Arc::clone(dialer);
    let connect =
        move |outbox| spawn_for(&sender.client, Arc::clone(&sender).send_gossip(outbox, seeds.clone()));
    let gossip =
        Gossip::new(dialer.client.clone(), dialer.incarnation, &dialer.advertised, addresses, connect);
    spawn_for(&dialer.client, gossip.run(heard));
}

/// Tells the peers that this start was refused, if the server asks for that. It asks after its group has stopped, so
/// this task must outlive the group.
async fn withdraw_on_request(dialer: Arc<Dialer>, mut requests: Receiver<Responder<()>>) {
    let mut waiting = Vec::new();
    if requests.take(&mut waiting).await.is_ok() {
        dialer.withdraw().await;
        for done in waiting {
            done.answer(());
        }
    }
}

/// Spawns a sender for each peer and lane that the group begins to use.
async fn send_to_peers(dialer: Arc<Dialer>, groups: Dialers, queues: Receiver<Outgoing>) {
    for_each(queues, |queue| {
        // The first group watches the peer's process for all groups.
        if queue.lane == Lane::Control && dialer.first.is_none() {
            spawn_for(&dialer.client, Arc::clone(&dialer).keep_sentinel(queue.to, groups.clone()));
        }
        spawn_for(&dialer.client, Arc::clone(&dialer).send_all(queue));
    })
    .await;
}

/// Carries each configuration change to the leader, in a task of its own.
async fn forward_changes(dialer: Arc<Dialer>, calls: Receiver<ForwardedChange>, connect_timeout: Duration) {
    for_each(calls, |ForwardedChange { leader, changes, responder }| {
        let dialer = Arc::clone(&dialer);
        tokio::spawn(async move {
            let leader = Proven::connect(&dialer, leader, connect_timeout).await;
            let outcome =
                requests::forward_change(leader, dialer.cluster, changes, 2 * connect_timeout).await;
            responder.answer(outcome);
        });
    })
    .await;
}

/// Spawns a task that ends with its group at the latest. The process may go on with other groups.
fn spawn_for(group: &Client, task: impl Future<Output = ()> + Send + 'static) {
    let stopped = group.stopped();
    tokio::spawn(async move {
        tokio::select! {
            // The last packets of a group go out first.
            biased;
            () = task => {}
            () = stopped => {}
        }
    });
}

/// Carries the fetches of a copy. Each has its own handshake, because an address may change hands during a copy.
async fn fetch_all(dialer: Arc<Dialer>, own: Identity, calls: Receiver<FetchCall>) {
    for_each(calls, |FetchCall { donor, fetch, responder }| {
        let dialer = Arc::clone(&dialer);
        tokio::spawn(async move {
            let donor = Proven::connect(&dialer, donor, HANDSHAKE_TIMEOUT).await;
            responder.answer(requests::fetch(donor, own, fetch).await);
        });
    })
    .await;
}
