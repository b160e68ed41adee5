//! Sends a request to a replica of its group: to the one on this member, or over the peer port.
//!
//! ```text
//! request   group u16  a `shard::Request`  an optional `auth::Caller`;
//!           or nothing, which asks for the state of all replicas
//! reply     whether the replica leads u8  a `shard::Reply`; or the states in protobuf
//! ```

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::Shards;
use super::local::{self, NO_LEADER};
use crate::auth;
use crate::codec::{Reader, Wire, from_bytes, to_bytes};
use crate::host::admission::Identity;
use crate::node::client::Client;
use crate::node::transport::calls::{self, Caller};
use crate::node::transport::tcp::Admitted;
use crate::raft::NodeId;
use crate::replica::Failure;
use crate::shard::{GroupId, Reply, Request};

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
        let own =
            self.replica(group).filter(|client| group == GroupId::META || local::can_answer(client, request));
        match own {
            Some(client) => local::answer(&client, request, caller).await,
            None => Box::pin(self.call_remote(group, request, caller)).await,
        }
    }

    async fn call_remote(&self, group: GroupId, request: &Request, caller: Option<&auth::Caller>) -> Reply {
        let Some(map) = self.map() else { return NO_LEADER };
        let Some(placement) = map.groups.get(&group) else {
            return if map.is_removed(group) { Reply::Removed } else { Reply::NotOwner };
        };
        let own = self.meta.raft_status().id;
        let holders: Vec<NodeId> = placement.holders().filter(|member| *member != own).collect();
        let preferred = || self.routes.preferred.lock().expect("no holder panics");
        let first = preferred().get(&group).copied().unwrap_or(0);
        let mut bytes = to_bytes(&group);
        request.encode(&mut bytes);
        caller.cloned().encode(&mut bytes);
        for at in (first..first + holders.len()).map(|at| at % holders.len()) {
            let Some(reply) = self.send_to(holders[at], bytes.clone()).await else { continue };
            let reply = timeout(2 * self.meta.timeouts().patience, reply).await.ok().and_then(Result::ok);
            let decoded = reply.as_deref().and_then(<[u8]>::split_first);
            let decoded = decoded.and_then(|(leads, reply)| Some((*leads == 1, from_bytes(reply).ok()?)));
            let (leads, reply) = decoded.unwrap_or((false, Reply::Failed(Failure::Unknown)));
            preferred().insert(group, at + usize::from(!leads));
            if reply != NO_LEADER {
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
        let mut reader = Reader::new(&request);
        let client = GroupId::decode(&mut reader).ok().and_then(|group| self.replica(group));
        let (leads, reply) = match (client, Request::decode(&mut reader), Option::decode(&mut reader)) {
            (Some(client), Ok(request), Ok(caller)) if local::can_answer(&client, &request) => {
                (local::leads(&client), local::answer(&client, &request, caller.as_ref()).await)
            }
            _ => (false, NO_LEADER),
        };
        let mut bytes = vec![u8::from(leads)];
        reply.encode(&mut bytes);
        bytes
    }
}
