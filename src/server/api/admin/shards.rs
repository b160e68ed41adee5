//! `dkv.Shards`: lists the groups, and changes the map. An unsharded cluster answers `FailedPrecondition`.
//!
//! A change returns once the map has it. The members then carry it out by themselves, and `List` shows the progress.

use std::sync::Arc;

use tonic::Status;

use crate::core::raft::NodeId;
use crate::core::shard::{Change, GroupId, REPLICAS};
use crate::server::api::backend::Backend;
use crate::server::api::errors::shards as errors;
use crate::server::api::member::{Member, caller};
use crate::server::node::shards::Shards;
use crate::server::proto::dkv::{
    Action, ChangeRequest, ChangeResponse, ClusterReport, Departure, MoveReplica, MoveSlots,
};

fn group(number: u32) -> Result<GroupId, Status> {
    u16::try_from(number).map(GroupId).map_err(|_| errors::no_such_group(number))
}

pub(crate) struct ShardsService {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
}

impl ShardsService {
    fn sharded(&self) -> Result<&Arc<Shards>, Status> {
        self.backend.shards().ok_or_else(errors::not_sharded)
    }

    pub(crate) async fn list(&self) -> Result<ClusterReport, Status> {
        self.sharded()?.report().await.ok_or_else(errors::no_map)
    }

    fn member_named(&self, name: &str) -> Result<NodeId, Status> {
        let members = self.member.client.members();
        let by_name = members.iter().find(|member| !name.is_empty() && member.note.name == name);
        let found = by_name.or_else(|| members.iter().find(|member| format!("{:x}", member.id) == name));
        found.map(|member| member.id).ok_or_else(|| errors::no_such_member(name))
    }

    pub(crate) async fn change(&self, request: ChangeRequest) -> Result<ChangeResponse, Status> {
        let shards = self.sharded()?;
        let survey = shards.survey().await;
        let map = shards
            .current_map()
            .await
            .map_err(crate::server::api::errors::failed)?
            .ok_or_else(errors::no_map)?;
        caller::confirm()?;
        let action = request.action.ok_or_else(|| Status::invalid_argument("the request has no action"))?;
        let refused = |error| errors::refused(error, &self.member.client.members());
        let mut members = shards.targets(&map, &survey);
        let change = match action {
            Action::Add(()) => {
                let needed = REPLICAS.min(self.member.client.members().len());
                if members.len() < needed {
                    return Err(errors::too_few_running(members.len(), needed));
                }
                Change::AddGroup { group: map.next_group(), members }
            }
            Action::Remove(number) => Change::RemoveGroup(group(number)?),
            Action::MoveSlots(MoveSlots { slots, to }) => {
                let slots = slots.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
                Change::MoveSlots { slots, to: group(to)? }
            }
            Action::MoveReplica(MoveReplica { group: number, from, to }) => {
                let from = self.member_named(&from)?;
                let to = self.member_named(&to)?;
                Change::MoveReplica { group: group(number)?, from, to }
            }
            Action::RebalanceWithout(without) => {
                let names = without.split(',').filter(|name| !name.is_empty());
                let excluded = names.map(|name| self.member_named(name)).collect::<Result<Vec<_>, _>>()?;
                members.retain(|id| !excluded.contains(id));
                let is_down = |id: NodeId| !members.contains(&id) && !excluded.contains(&id);
                let has_replicas = |id| map.groups.values().any(|placement| placement.replicas.contains(&id));
                let mut listed = self.member.client.members().into_iter();
                if let Some(down) = listed.find(|member| is_down(member.id) && has_replicas(member.id)) {
                    return Err(errors::member_is_down(&down.note.name));
                }
                Change::Rebalance { members }
            }
            Action::Cancel(()) => {
                let is_unchanged = !shards.cancel(&map, &survey).await.map_err(refused)?;
                return Ok(ChangeResponse { is_unchanged, ..confirm(shards).await? });
            }
        };
        let group = if let Change::AddGroup { group, .. } = change { group.0.into() } else { 0 };
        let departures = shards.submit(change, &map, &survey).await.map_err(refused)?.into_iter();
        let departures = departures.map(|(group, at)| Departure { group: group.0.into(), member_id: at.0 });
        Ok(ChangeResponse { group, departures: departures.collect(), ..confirm(shards).await? })
    }
}

async fn confirm(shards: &Shards) -> Result<ChangeResponse, Status> {
    let changed = shards.current_map().await.ok().flatten().ok_or_else(errors::unconfirmed_change)?;
    Ok(ChangeResponse { version: changed.version, ..ChangeResponse::default() })
}
