//! Sends a request to a replica of its group: to the one on this member, or over the peer port.
//!
//! [`routing`] has the decisions and the encoding. An empty request asks for the state of all replicas, in protobuf.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{Shards, local};
use crate::core::auth;
use crate::core::host::admission::Identity;
use crate::core::raft::NodeId;
use crate::core::requests::routing::{self, NO_LEADER, Route};
use crate::core::shard::{GroupId, Reply, Request};
use crate::server::node::client::Client;
use crate::server::node::transport::calls::{self, Caller};
use crate::server::node::transport::tcp::Admitted;

/// How long a member that did not accept a connection is not tried again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// How many connections may carry routed requests to this member.
const CONNECTIONS_MAX: usize = 512;

/// The connection to one member, or until when not to try again.
type Link = Arc<tokio::sync::Mutex<Result<Caller, Instant>>>;

#[derive(Default)]
pub(super) struct Routes {
    links: Mutex<HashMap<NodeId, Link>>,
    /// For each group, the position of the holder to ask first. It moves on until it finds the leader.
    preferred: Mutex<HashMap<GroupId, usize>>,
}

impl Shards {
    /// Sends a request to a group, at most once.
    pub(crate) async fn call(&self, group: GroupId, request: &Request) -> Reply {
        self.call_as(group, request, None).await
    }

    /// As [`call`](Shards::call). The group checks the permissions of `caller`, if there is one.
    pub(crate) async fn call_as(
        &self,
        group: GroupId,
        request: &Request,
        caller: Option<&auth::Caller>,
    ) -> Reply {
        let own = self.replica(group).filter(|client| local::condition(client).keeps(group, request));
        match own {
            Some(client) => local::answer(&client, request, caller).await,
            None => Box::pin(self.call_remote(group, request, caller)).await,
        }
    }

    async fn call_remote(&self, group: GroupId, request: &Request, caller: Option<&auth::Caller>) -> Reply {
        let holders = match routing::holders(self.map().as_deref(), group) {
            Ok(holders) => holders,
            Err(reply) => return reply,
        };
        let preferred = || self.routes.preferred.lock().expect("no holder panics");
        let first = preferred().get(&group).copied().unwrap_or(0);
        let mut route = Route::new(holders, self.meta.raft_status().id, first);
        let bytes = routing::encode_request(group, request, caller);
        while let Some(holder) = route.next_holder() {
            let Some(reply) = self.send_to(holder, bytes.clone()).await else { continue };
            let reply = timeout(2 * self.meta.timeouts().patience, reply).await.ok().and_then(Result::ok);
            // A large reply is decoded outside the lock.
            let mut next_first = first;
            let reply = route.take_reply(reply.as_deref(), &mut next_first);
            preferred().insert(group, next_first);
            if let Some(reply) = reply {
                self.counters.routed.add(1);
                return reply;
            }
        }
        NO_LEADER
    }

    /// Sends a request to a member. Returns `None` if nothing was sent.
    pub(super) async fn send_to(
        &self,
        member: NodeId,
        request: Vec<u8>,
    ) -> Option<oneshot::Receiver<Vec<u8>>> {
        let link = {
            let mut links = self.routes.links.lock().expect("no holder panics");
            Arc::clone(links.entry(member).or_insert_with(|| Arc::new(Err(Instant::now()).into())))
        };
        let mut link = link.lock().await;
        if link.as_ref().map_or_else(|until| *until <= Instant::now(), |caller| !caller.is_open()) {
            *link = self.connect(member).await.ok_or_else(|| Instant::now() + RECONNECT_PAUSE);
        }
        link.as_ref().ok()?.send(request)
    }

    async fn connect(&self, member: NodeId) -> Option<Caller> {
        let silence = self.meta.timeouts().election.max(Duration::from_secs(1));
        Caller::connect(&self.dialers, Identity { cluster: self.cluster, member }, silence).await.ok()
    }

    /// Answers the requests that other members route here.
    pub(super) async fn serve_calls(self: Arc<Self>, mut connections: mpsc::Receiver<Admitted>) {
        let mut served = JoinSet::new();
        while let Some(admitted) = connections.recv().await {
            while served.try_join_next().is_some() {}
            if served.len() < CONNECTIONS_MAX {
                let shards = Arc::clone(&self);
                let answer = move |request| Arc::clone(&shards).answer_call(request);
                served.spawn(calls::serve(admitted, Client::clone(&self.meta), answer));
            }
        }
    }

    async fn answer_call(self: Arc<Self>, request: Vec<u8>) -> Vec<u8> {
        if request.is_empty() {
            return self.own_states().encode_to_vec();
        }
        let replica_of = |group| {
            let client = self.replica(group)?;
            let condition = local::condition(&client);
            Some((client, condition))
        };
        let Some((client, request, caller)) = routing::accept_request(&request, replica_of) else {
            return routing::encode_reply(false, &NO_LEADER);
        };
        routing::encode_reply(local::leads(&client), &local::answer(&client, &request, caller.as_ref()).await)
    }
}
