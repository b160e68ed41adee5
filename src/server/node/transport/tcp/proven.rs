//! The calling end of a [request](Request) between members. Only a [`Proven`] connection can carry one.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dial::{Dialer, Route};
use crate::core::host::admission::Identity;
use crate::core::raft::NodeId;
use crate::core::requests::handshakes::REQUESTS_SINCE;
use crate::server::node::transport::handshake::Verdict;
use crate::server::node::transport::links::send;
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::requests::Request;
use crate::server::node::transport::rpc;
use crate::server::tls::Stream;

/// A connection whose other end has accepted this member's handshake, as the member that was meant. It carries one
/// request.
pub(crate) struct Proven(Stream);

impl Proven {
    /// Connects to a peer on the first of its routes that it accepts. All are tried at once, because a stale address
    /// may stay silent for longer than the caller waits.
    pub(super) async fn connect(dialer: &Arc<Dialer>, peer: NodeId, wait: Duration) -> Option<Proven> {
        let attempt = |route| timeout(wait, Proven::connect_at(Arc::clone(dialer), peer, route));
        let mut attempts: JoinSet<_> = dialer.routes(peer).into_iter().map(attempt).collect();
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Ok(Some(proven))) = attempt {
                return Some(proven);
            }
        }
        None
    }

    /// Leaves warnings and refusals to the lanes for packets.
    async fn connect_at(dialer: Arc<Dialer>, peer: NodeId, route: Route) -> Option<Proven> {
        let (link, verdict) = dialer.handshake(&route, peer, Lane::Request).await.ok()?;
        let Verdict::Accepted(version) = verdict else { return None };
        if version >= REQUESTS_SINCE {
            return Some(Proven(link.stream));
        }
        // An earlier release takes the handshake for a probe, and a request only on a connection of its own. It has
        // just shown that it is at this address.
        drop(link);
        dialer.links.connect(route.address().as_str()).await.ok().map(Proven)
    }

    /// Sends a request, and returns the connection for what follows.
    pub(in crate::server::node::transport) async fn send(mut self, request: &Request) -> io::Result<Stream> {
        send(&mut self.0, &rpc::framed(&request.content())).await?;
        Ok(self.0)
    }

    /// Sends a request, and returns its response.
    pub(in crate::server::node::transport) async fn call(self, request: &Request) -> io::Result<Vec<u8>> {
        let mut stream = self.send(request).await?;
        rpc::read_response(&mut stream, request.response_bytes_max()).await
    }
}

/// Opens [`Proven`] connections for the groups that run on this member. Clones share them, and keep no group alive.
#[derive(Clone, Default)]
pub(crate) struct Dialers(Arc<Mutex<BTreeMap<u64, Weak<Dialer>>>>);

impl Dialers {
    fn by_cluster(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<Dialer>>> {
        self.0.lock().expect("no holder panics")
    }

    pub(super) fn register(&self, dialer: &Arc<Dialer>) {
        let mut dialers = self.by_cluster();
        dialers.retain(|_, dialer| dialer.strong_count() > 0);
        dialers.insert(dialer.cluster, Arc::downgrade(dialer));
    }

    pub(super) fn all(&self) -> Vec<Arc<Dialer>> {
        self.by_cluster().values().filter_map(Weak::upgrade).collect()
    }

    /// Connects to a member of one of these groups, if it accepts within `wait`.
    pub(crate) async fn connect(&self, to: Identity, wait: Duration) -> Option<Proven> {
        let dialer = self.by_cluster().get(&to.cluster)?.upgrade()?;
        Proven::connect(&dialer, to.member, wait).await
    }
}
