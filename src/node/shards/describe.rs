//! Collects the state of the replicas, on this member and on the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Shards;
use crate::kv::View;
use crate::node::client::Client;
use crate::node::quota::QuotaUsage;
use crate::proto::dkv::{ClusterReport, GroupReport, MoveReport, ReplicaReport, ReplicaState, ReplicaStates};
use crate::raft::NodeId;
use crate::shard::{self, GroupId, Query, Reply, Shipped, Summary};

/// How long a report waits for the meta group, and for each member.
const REPORT_WAIT: Duration = Duration::from_secs(1);

fn state_of(group: GroupId, client: &Client) -> ReplicaState {
    let (view, role) = (client.view(), client.role());
    let summary = match shard::answer::<Shipped>(&view, &Query::Describe) {
        Ok(Reply::Summary(summary)) => summary,
        _ => Summary::default(),
    };
    let stalls = client.stalls().into_iter().map(|stall| stall.to_string());
    let refusals =
        client.refusals().into_iter().map(|(peer, why)| format!("replica {peer:x} is refused: {why}"));
    ReplicaState {
        group: group.0.into(),
        is_leader: role.is_leader,
        is_voter: role.is_voter,
        term: client.raft_status().term.0,
        applied: view.position().applied.index.0,
        revision: view.position().revision.0,
        keys: view.key_count() as u64,
        size_bytes: client.used_bytes(&view),
        quota_bytes: client.quota_bytes(),
        locks: summary.locks,
        records: summary.records,
        received_keys: summary.received_keys,
        lacks_space: !client.has_space() || client.quota_usage() == QuotaUsage::Full,
        problems: stalls.chain(client.metrics().snapshot_faults.current()).chain(refusals).collect(),
    }
}

impl Shards {
    /// The replicas that run on this member. This reads no disk.
    pub(crate) fn local_states(&self) -> Vec<ReplicaState> {
        self.replicas().iter().map(|(group, client)| state_of(*group, client)).collect()
    }

    /// The replicas of each member that answers.
    pub(crate) async fn states_of_members(self: &Arc<Self>) -> BTreeMap<NodeId, Vec<ReplicaState>> {
        let own = self.meta.raft_status().id;
        let others = self.meta.members().into_iter().map(|listed| listed.id).filter(|member| *member != own);
        let ask = |member| {
            let shards = Arc::clone(self);
            timeout(REPORT_WAIT, async move {
                let reply = shards.send_to(member, Vec::new()).await?.await.ok()?;
                let found =
                    ReplicaStates::decode(&reply[..]).ok().filter(|found| found.member == member.0)?;
                Some((member, found.states))
            })
        };
        let answers = others.map(ask).collect::<JoinSet<_>>().join_all().await;
        answers.into_iter().flatten().flatten().chain([(own, self.local_states())]).collect()
    }

    /// Describes the cluster, unless it has no map yet.
    pub(crate) async fn report(self: &Arc<Self>) -> Option<ClusterReport> {
        let (_, states) = tokio::join!(timeout(REPORT_WAIT, self.current_map()), self.states_of_members());
        let (map, members) = (self.reload_map()?, self.meta.members());
        let groups = map.groups.iter().map(|(group, placement)| {
            let replicas = placement.holders().map(|member| {
                let listed = members.iter().find(|listed| listed.id == member);
                let mut states = states.get(&member).into_iter().flatten();
                ReplicaReport {
                    member_id: member.0,
                    name: listed.map(|listed| listed.note.name.clone()).unwrap_or_default(),
                    is_leaving: placement.leaving.contains(&member),
                    state: states.find(|state| state.group == u32::from(group.0)).cloned(),
                }
            });
            GroupReport {
                group: group.0.into(),
                slots: placement.slots.to_string(),
                slot_count: placement.slots.len() as u32,
                replicas: replicas.collect(),
                is_moving_replicas: placement.unsettled.is_some(),
                is_retiring: placement.is_retiring,
            }
        });
        let moves = map.moves.iter().map(|intent| MoveReport {
            epoch: intent.epoch,
            slots: intent.slots.to_string(),
            slot_count: intent.slots.len() as u32,
            from: intent.from.0.into(),
            to: intent.to.0.into(),
            is_switched: map
                .groups
                .get(&intent.to)
                .is_some_and(|target| target.slots.intersects(&intent.slots)),
        });
        Some(ClusterReport { version: map.version, groups: groups.collect(), moves: moves.collect() })
    }
}
