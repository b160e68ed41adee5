//! The peer port of a process. It reads how each connection opens, and passes it to the group with that cluster id.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dial::Dialer;
use super::{Admitted, Dialers, Tcp};
use crate::core::host::address::Address;
use crate::core::requests::handshakes::{Callee, receiver};
use crate::server::node::client::removal::Remover;
use crate::server::node::transport::addresses::Addresses;
use crate::server::node::transport::handshake::{HANDSHAKE_TIMEOUT, Verdict};
use crate::server::node::transport::links::{Arrival, Incoming, Links, send};
use crate::server::node::transport::opening::{HANDSHAKES_MAX, Opening, read_opening};
use crate::server::node::transport::requests::Request;
use crate::server::node::transport::rpc::Inquiry;
use crate::server::node::transport::token::Tokens;
use crate::server::tls::Stream;

/// A connection for a group.
pub(super) enum Visit {
    /// It has just opened.
    New(Incoming, Opening),
    /// It was admitted, by this group or by the first, and has brought a request.
    Admitted(Admitted, Request),
}

type Inbox = mpsc::Sender<Visit>;

/// A peer port that any number of groups share. Clones refer to the same port.
#[derive(Clone)]
pub(crate) struct PeerPort {
    pub(super) links: Links,
    /// In a sharded cluster, takes the connections that carry routed requests.
    pub(super) calls: Option<mpsc::Sender<Admitted>>,
    /// Takes the connections that this process has opened for peers whose dials fail.
    pub(super) call_backs: mpsc::Sender<Stream>,
    /// Addresses at which some members may be, for gossip to try last.
    pub(super) seeds: Vec<Address>,
    pub(super) tokens: Tokens,
    pub(super) first_addresses: Arc<OnceLock<Arc<Addresses>>>,
    /// The port outlives its groups, and must not keep their directories open.
    pub(super) first_dialer: Arc<OnceLock<Weak<Dialer>>>,
    pub(crate) dialers: Dialers,
    pub(crate) remover: Remover,
    groups: Arc<Mutex<Groups>>,
}

struct Groups {
    /// Waits for the first group, which is the meta group or the only one.
    listener: Option<(TcpListener, mpsc::Receiver<Stream>)>,
    inboxes: BTreeMap<u64, Inbox>,
}

impl PeerPort {
    pub(crate) fn new(
        listener: TcpListener,
        links: Links,
        calls: Option<mpsc::Sender<Admitted>>,
    ) -> PeerPort {
        let (call_backs, opened) = mpsc::channel(HANDSHAKES_MAX);
        let groups = Groups { listener: Some((listener, opened)), inboxes: BTreeMap::new() };
        PeerPort {
            links,
            remover: Remover::new(calls.is_some()),
            calls,
            call_backs,
            seeds: Vec::new(),
            tokens: Tokens::default(),
            first_addresses: Arc::default(),
            first_dialer: Arc::default(),
            dialers: Dialers::default(),
            groups: Arc::new(Mutex::new(groups)),
        }
    }

    pub(crate) fn with_seeds(self, seeds: &[String]) -> PeerPort {
        PeerPort { seeds: seeds.iter().map(|seed| Address::of(seed)).collect(), ..self }
    }

    /// Sets the tokens that a joining process is compared with.
    pub(crate) fn with_tokens(self, tokens: Tokens) -> PeerPort {
        PeerPort { tokens, ..self }
    }

    /// A transport for one more group.
    pub(crate) fn transport(&self) -> Tcp {
        Tcp { port: self.clone() }
    }

    /// Returns the connections for a cluster id, until the receiver is dropped.
    pub(super) fn register(&self, cluster: u64) -> mpsc::Receiver<Visit> {
        let (inbox, connections) = mpsc::channel(HANDSHAKES_MAX);
        let mut groups = self.groups.lock().expect("no holder panics");
        groups.inboxes.retain(|_, inbox| !inbox.is_closed());
        groups.inboxes.insert(cluster, inbox);
        if let Some((listener, call_backs)) = groups.listener.take() {
            tokio::spawn(self.clone().run(listener, call_backs, cluster));
        }
        connections
    }

    async fn run(self, listener: TcpListener, mut call_backs: mpsc::Receiver<Stream>, first: u64) {
        let mut openings = JoinSet::new();
        loop {
            let arrival = tokio::select! {
                arrival = self.links.arrival(&listener) => arrival,
                Some(stream) = call_backs.recv() => Arrival::CallBack(stream),
            };
            while openings.try_join_next().is_some() {}
            if openings.len() < HANDSHAKES_MAX {
                openings.spawn(timeout(HANDSHAKE_TIMEOUT, self.clone().dispatch(arrival, first)));
            }
        }
    }

    fn inbox(&self, cluster: u64) -> Option<Inbox> {
        let groups = self.groups.lock().expect("no holder panics");
        groups.inboxes.get(&cluster).filter(|inbox| !inbox.is_closed()).cloned()
    }

    /// The first group answers for foreign clusters. If an inbox is full, the connection is closed.
    async fn dispatch(self, arrival: Arrival, first: u64) -> io::Result<()> {
        let (mut incoming, opening) = read_opening(&self.links, arrival).await?;
        let cluster = match &opening {
            Opening::Hello(greeting) => greeting.hello.cluster,
            Opening::Inquiry(Inquiry::Withdraw(hello)) => hello.cluster,
            Opening::Inquiry(_) | Opening::Unproven(_) => first,
        };
        let receiver = receiver(cluster, first, self.calls.is_some());
        match (self.inbox(receiver), opening) {
            (Some(inbox), opening) => drop(inbox.try_send(Visit::New(incoming, opening))),
            // The replica is about to start, or has moved away. That deserves no warning at the peer.
            (None, Opening::Hello(_)) => {
                send(&mut incoming.stream, &Verdict::Unavailable(String::new()).to_bytes()).await?
            }
            (None, _) => {}
        }
        Ok(())
    }

    /// Passes a request to its handler. `admitter` is the group that has admitted the connection. If
    /// there is no handler, or its queue is full, the connection is closed.
    pub(super) fn deliver(&self, admitter: Callee, admitted: Admitted, request: Request) {
        if let Some(calls) = self.calls.as_ref().filter(|_| admitter.opens_calls(request.demand())) {
            drop(calls.try_send(admitted));
        } else if let Some(inbox) = self.inbox(request.cluster()) {
            drop(inbox.try_send(Visit::Admitted(admitted, request)));
        }
    }
}
