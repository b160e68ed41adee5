//! The status of the links to other clusters. The counters are replicated. Only the leader knows the state and the lag.

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::node::client::Client;

/// One prefix of one link, in gRPC and in JSON.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(crate) struct LinkStatus {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) prefix: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) urls: Vec<String>,
    /// `connecting`, `syncing`, `streaming`, `held`, `broken`, or `unknown` if the leader did not answer.
    #[prost(string, tag = "4")]
    pub(crate) state: String,
    /// Why no data flows, for people.
    #[prost(string, optional, tag = "5")]
    pub(crate) problem: Option<String>,
    /// How far this cluster is behind the other one.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) lag_ms: Option<u64>,
    /// The changes that were applied here.
    #[prost(uint64, tag = "7")]
    pub(crate) merged: u64,
    /// The pairs of concurrent writes to one key.
    #[prost(uint64, tag = "8")]
    pub(crate) conflicts: u64,
    /// The conflicts that the value in this cluster lost.
    #[prost(uint64, tag = "9")]
    pub(crate) overwritten: u64,
    /// The merges of whole states that have begun.
    #[prost(uint64, tag = "10")]
    pub(crate) state_merges: u64,
}

impl Client {
    /// What this member knows of each link and prefix.
    pub(crate) fn link_statuses(&self) -> Vec<LinkStatus> {
        let (state, is_leader, mut statuses) = (self.geo(), self.role().is_leader, Vec::new());
        for peer in &state.peers {
            for (space, link) in state.spaces.iter().filter_map(|space| Some((space, space.link(peer.id)?))) {
                let progress = self.metrics().pullers.get(peer.id, space.prefix.clone());
                let progress = progress.filter(|_| is_leader).unwrap_or_default();
                let progress = progress.lock();
                statuses.push(LinkStatus {
                    name: peer.name.clone(),
                    prefix: String::from_utf8_lossy(&space.prefix).into_owned(),
                    urls: peer.urls.clone(),
                    state: if is_leader { progress.activity.name() } else { "unknown" }.to_owned(),
                    problem: progress.activity.problem().cloned(),
                    lag_ms: progress.lag().map(|lag| lag.as_millis() as u64),
                    merged: link.merged,
                    conflicts: link.conflicts,
                    overwritten: link.overwritten,
                    state_merges: link.state_merges,
                });
            }
        }
        statuses
    }
}
