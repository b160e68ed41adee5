//! The peer port of a process. It reads how each connection opens, and passes it to the group with that cluster id.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Tcp;
use crate::host::address::Address;
use crate::node::transport::addresses::Addresses;
use crate::node::transport::handshake::Verdict;
use crate::node::transport::links::{Arrival, Links, send};
use crate::node::transport::opening::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, Opening, read_opening};
use crate::node::transport::rpc;
use crate::tls::Stream;

type Inbox = mpsc::Sender<(Stream, Opening)>;

/// A peer port that any number of groups share. Clones refer to the same port.
#[derive(Clone)]
pub(crate) struct PeerPort {
    pub(super) links: Links,
    /// In a sharded cluster, takes the connections that carry routed requests.
    pub(super) calls: Option<mpsc::Sender<Stream>>,
    /// Addresses at which some members may be, for gossip to try last.
    pub(super) seeds: Vec<Address>,
    pub(super) first_addresses: Arc<OnceLock<Arc<Addresses>>>,
    groups: Arc<Mutex<Groups>>,
}

struct Groups {
    /// Waits for the first group, which is the meta group or the only one.
    listener: Option<TcpListener>,
    inboxes: BTreeMap<u64, Inbox>,
}

impl PeerPort {
    pub(crate) fn new(listener: TcpListener, links: Links, calls: Option<mpsc::Sender<Stream>>) -> PeerPort {
        let groups = Groups { listener: Some(listener), inboxes: BTreeMap::new() };
        PeerPort {
            links,
            calls,
            seeds: Vec::new(),
            first_addresses: Arc::default(),
            groups: Arc::new(Mutex::new(groups)),
        }
    }

    pub(crate) fn with_seeds(self, seeds: &[String]) -> PeerPort {
        PeerPort { seeds: seeds.iter().map(|seed| Address::of(seed)).collect(), ..self }
    }

    /// A transport for one more group.
    pub(crate) fn transport(&self) -> Tcp {
        Tcp { port: self.clone() }
    }

    /// Returns the connections for a cluster id, until the receiver is dropped.
    pub(super) fn register(&self, cluster: u64) -> mpsc::Receiver<(Stream, Opening)> {
        let (inbox, connections) = mpsc::channel(HANDSHAKES_MAX);
        let mut groups = self.groups.lock().expect("no holder panics");
        groups.inboxes.retain(|_, inbox| !inbox.is_closed());
        groups.inboxes.insert(cluster, inbox);
        if let Some(listener) = groups.listener.take() {
            tokio::spawn(self.clone().run(listener, cluster));
        }
        connections
    }

    async fn run(self, listener: TcpListener, first: u64) {
        let mut openings = JoinSet::new();
        loop {
            let arrival = self.links.arrival(&listener).await;
            while openings.try_join_next().is_some() {}
            if openings.len() < HANDSHAKES_MAX {
                openings.spawn(timeout(HANDSHAKE_TIMEOUT, self.clone().dispatch(arrival, first)));
            }
        }
    }

    /// The first group answers for foreign clusters. If an inbox is full, the connection is closed.
    async fn dispatch(self, arrival: Arrival, first: u64) -> io::Result<()> {
        let (mut stream, opening) = read_opening(&self.links, arrival).await?;
        let cluster = match &opening {
            Opening::Rpc(rpc::Request::Calls(cluster)) => {
                self.calls.iter().filter(|_| *cluster == first).zip([stream]).for_each(|(calls, stream)| {
                    drop(calls.try_send(stream));
                });
                return Ok(());
            }
            Opening::Rpc(request) => request.cluster().unwrap_or(first),
            Opening::Hello(hello, ..) => hello.cluster,
        };
        let is_own = self.calls.is_some() && u16::try_from(cluster ^ first).is_ok();
        let inboxes = || self.groups.lock().expect("no holder panics");
        let inbox = inboxes().inboxes.get(if is_own { &cluster } else { &first }).cloned();
        match (inbox.filter(|inbox| !inbox.is_closed()), opening) {
            (Some(inbox), opening) => drop(inbox.try_send((stream, opening))),
            // The replica is about to start, or has moved away. That deserves no warning at the peer.
            (None, Opening::Hello(..)) => {
                send(&mut stream, &Verdict::Unavailable(String::new()).to_bytes()).await?
            }
            (None, Opening::Rpc(_)) => {}
        }
        Ok(())
    }
}
