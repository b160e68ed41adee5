//! The status of the links to other clusters. The counters are replicated. Only the leader knows the state and the lag.

use crate::server::node::client::Client;
use crate::server::proto::dkv::LinkStatus;

impl Client {
    /// What this member knows of each link and prefix.
    pub(crate) fn link_statuses(&self) -> Vec<LinkStatus> {
        let state = self.geo();
        let is_leader = self.role().is_leader;
        let mut statuses = Vec::new();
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
