//! Collects the state of the replicas, on this member and on the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Shards, local, waiting};
use crate::core::health::{self, Observations};
use crate::core::host::metadata::Listed;
use crate::core::kv::View;
use crate::core::machine::Meta;
use crate::core::raft::NodeId;
use crate::core::shard::admin::{GroupSurvey, Survey};
use crate::core::shard::control::{Member, StoreStatus, replicas_of};
use crate::core::shard::{self, Cause, GroupId, Placement, Query, Reply, Shipped, Summary};
use crate::server::node::client::Client;
use crate::server::node::quota::QuotaUsage;
use crate::server::proto::dkv::{
    CancellationReport, ClusterReport, GroupReport, MoveReport, ReplicaReport, ReplicaState, ReplicaStates,
};

/// How long a report waits for the meta group, and for each member.
const REPORT_WAIT: Duration = Duration::from_secs(1);

fn state_of(group: GroupId, client: &Client, voters: Vec<u64>) -> ReplicaState {
    let view = client.view();
    let role = client.role();
    let summary = match shard::answer::<Shipped>(&view, &Query::Describe) {
        Ok(Reply::Summary(summary)) => summary,
        _ => Summary::default(),
    };
    let store = StoreStatus::of(&view).ok();
    let arrival = store.as_ref().and_then(StoreStatus::last_arrival).unwrap_or_default();
    ReplicaState {
        group: group.0.into(),
        is_leader: role.is_leader,
        is_voter: role.is_voter,
        term: client.raft_status().term.0,
        applied: view.position().applied.index.0,
        revision: view.position().revision.0,
        oldest_revision: Meta::of(&view).ok().map(|meta| meta.oldest_revision().max(arrival).0),
        keys: view.key_count() as u64,
        size_bytes: client.used_bytes(&view),
        quota_bytes: client.quota_bytes(),
        locks: summary.locks,
        records: summary.records,
        received_keys: summary.received_keys,
        lacks_space: !client.has_space() || client.quota_usage() == QuotaUsage::Full,
        problems: client.replica_problems(),
        cache_bytes: if view.is_on_disk() { client.cache_bytes() } else { 0 },
        has_copy: store.as_ref().is_some_and(StoreStatus::has_copy),
        has_suspended_slots: store.is_some_and(|store| store.suspended().is_some()),
        voters,
    }
}

/// The ids of the `members` that hold a voting replica of the group of `client`.
fn voters_of(placement: &Placement, client: &Client, members: &[Member]) -> Vec<u64> {
    let mut voters = Vec::new();
    for replica in replicas_of(placement, &local::members(client), members) {
        if replica.is_voter
            && let Some(member) = replica.member
        {
            voters.push(member.0);
        }
    }
    voters
}

fn survey_of(answers: &BTreeMap<NodeId, ReplicaStates>) -> Survey {
    let states = answers.iter().flat_map(|(member, it)| it.states.iter().map(|state| (*member, state)));
    let mut leaders: Vec<(NodeId, &ReplicaState)> = states.filter(|(_, state)| state.is_leader).collect();
    leaders.sort_by_key(|(_, state)| state.term);
    let groups = leaders.into_iter().map(|(leader, state)| {
        let voters = state.voters.iter().copied().map(NodeId).collect();
        (GroupId(state.group as u16), GroupSurvey { leader, voters, size_bytes: state.size_bytes })
    });
    let quota_of = |it: &ReplicaStates| if it.quota_bytes == 0 { u64::MAX } else { it.quota_bytes };
    Survey {
        quotas: answers.iter().map(|(member, it)| (*member, quota_of(it))).collect(),
        groups: groups.collect(),
    }
}

impl Shards {
    /// The replicas that run on this member. This reads no disk.
    pub(crate) fn local_states(&self) -> Vec<ReplicaState> {
        let map = self.map();
        let members = local::members(&self.meta);
        let mut states = Vec::new();
        for (group, client) in self.replicas() {
            let placement = map.as_ref().and_then(|map| map.groups.get(&group));
            let voters = match placement {
                Some(placement) if local::leads(&client) => voters_of(placement, &client, &members),
                _ => Vec::new(),
            };
            states.push(state_of(group, &client, voters));
        }
        states
    }

    /// Adds the map and this member's replicas to its observations. This asks no other member.
    pub(crate) fn observe(&self, observations: &mut Observations) {
        let mut shards = health::Shards::default();
        for (group, placement) in self.map().iter().flat_map(|map| &map.groups) {
            let observed = health::Group {
                slots: if placement.slots.is_empty() { String::new() } else { placement.slots.to_string() },
                holders: placement.holders().collect(),
                vacancies: placement.vacancies(),
                is_unsettled: placement.unsettled.is_some(),
            };
            shards.groups.insert(group.0.into(), observed);
        }
        for (group, client) in self.replicas() {
            shards.replicas.insert(group.0.into(), client.observe_replica());
            client.observe_shared_parts(observations);
        }
        observations.shards = Some(shards);
    }

    pub(super) fn own_states(&self) -> ReplicaStates {
        let member = self.meta.raft_status().id.0;
        let quota_bytes = self.meta.quota_bytes();
        ReplicaStates { member, states: self.local_states(), quota_bytes }
    }

    /// Asks all members what an operator's request depends on.
    pub(crate) async fn survey(self: &Arc<Self>) -> Survey {
        survey_of(&self.states_of_members().await)
    }

    /// The replicas of each member that answers.
    pub(crate) async fn states_of_members(self: &Arc<Self>) -> BTreeMap<NodeId, ReplicaStates> {
        let own = self.meta.raft_status().id;
        let others = self.meta.members().into_iter().map(|listed| listed.id).filter(|member| *member != own);
        let ask = |member| {
            let shards = Arc::clone(self);
            timeout(REPORT_WAIT, async move {
                let reply = shards.send_to(member, Vec::new()).await?.await.ok()?;
                let found =
                    ReplicaStates::decode(&reply[..]).ok().filter(|found| found.member == member.0)?;
                Some((member, found))
            })
        };
        let answers = others.map(ask).collect::<JoinSet<_>>().join_all().await;
        answers.into_iter().flatten().flatten().chain([(own, self.own_states())]).collect()
    }

    /// Describes the cluster, unless it has no map yet.
    pub(crate) async fn report(self: &Arc<Self>) -> Option<ClusterReport> {
        let (read, states) = tokio::join!(timeout(REPORT_WAIT, self.current_map()), self.states_of_members());
        let map = self.reload_map()?;
        let members = self.meta.members();
        let of_meta = || (!matches!(read, Ok(Ok(_)))).then(|| waiting::META_QUORUM.to_owned());
        let is_target =
            |it: &&Listed| !it.is_learner || it.note.is_to_vote || map.groups_at(it.id).next().is_some();
        let targets: Vec<NodeId> = members.iter().filter(is_target).map(|member| member.id).collect();
        let is_expected = |it: &Listed| it.is_learner && it.note.is_to_vote && !states.contains_key(&it.id);
        let survey = survey_of(&states);
        let expects_member = members.iter().any(is_expected);
        let groups = map.groups.iter().map(|(group, placement)| {
            let replicas = placement.holders().map(|member| {
                let listed = members.iter().find(|listed| listed.id == member);
                let mut states = states.get(&member).into_iter().flat_map(|it| &it.states);
                ReplicaReport {
                    member_id: member.0,
                    name: listed.map(|listed| listed.note.name.clone()).unwrap_or_default(),
                    is_leaving: placement.leaving.contains(&member),
                    state: states.find(|state| state.group == u32::from(group.0)).cloned(),
                }
            });
            let has_vacancy = placement.vacancies() > 0;
            let will_fill = has_vacancy && survey.successor::<Shipped>(&map, *group, &targets).is_some();
            let report = GroupReport {
                group: group.0.into(),
                slots: placement.slots.to_string(),
                slot_count: placement.slots.len() as u32,
                replicas: replicas.collect(),
                is_moving_replicas: placement.unsettled.is_some() || will_fill,
                is_retiring: placement.is_retiring,
                vacancies: placement.vacancies() as u32,
                waits_for: String::new(),
                expects_member: has_vacancy && expects_member,
            };
            let of_meta = of_meta().filter(|_| report.is_moving_replicas || report.is_retiring);
            GroupReport {
                waits_for: of_meta.or_else(|| waiting::of_group(&report)).unwrap_or_default(),
                ..report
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
            waits_for: "the moves before it".to_owned(),
        });
        let cancellation = map.cancellation().map(|it| CancellationReport {
            version: it.version,
            reason: waiting::reason(it.cause),
            is_automatic: it.cause != Cause::Operator,
        });
        let mut report = ClusterReport {
            version: map.version,
            groups: groups.collect(),
            moves: moves.collect(),
            cancellation,
        };
        if let Some(current) = report.moves.first() {
            report.moves[0].waits_for =
                waiting::of_move(&report, current).or_else(of_meta).unwrap_or_default();
        }
        Some(report)
    }
}
