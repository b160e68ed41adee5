//! `dkv.Shards`: lists the groups, and changes the map. An unsharded cluster answers `FailedPrecondition`.
//!
//! A change returns once the map has it. The members then carry it out by themselves, and `List` shows the progress.

use std::sync::Arc;

use tonic::Status;

use crate::api::backend::Backend;
use crate::api::errors::shards as errors;
use crate::api::member::Member;
use crate::node::shards::Shards;
use crate::proto::dkv::{Action, ChangeRequest, ChangeResponse, ClusterReport, MoveReplica, MoveSlots};
use crate::raft::NodeId;
use crate::shard::{Change, GroupId, REPLICAS, Reply};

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

    /// The members that can take a new replica. A replica on a member that is down would not start. A spare is
    /// kept free for the replicas of a dead member.
    async fn running_members(&self, shards: &Arc<Shards>, without: &str) -> Result<Vec<NodeId>, Status> {
        let names = without.split(',').filter(|name| !name.is_empty());
        let excluded = names.map(|name| self.member_named(name)).collect::<Result<Vec<_>, _>>()?;
        let (states, mut running) = (shards.states_of_members().await, Vec::new());
        let map = shards.map();
        let has_replicas = |id| map.as_ref().is_some_and(|map| map.groups_at(id).next().is_some());
        for member in self.member.client.members().into_iter().filter(|member| !excluded.contains(&member.id))
        {
            let is_reserved = self.member.client.is_spare(member.id) && !has_replicas(member.id);
            if states.contains_key(&member.id) && !is_reserved {
                running.push(member.id);
            }
        }
        Ok(running)
    }

    pub(crate) async fn change(&self, request: ChangeRequest) -> Result<ChangeResponse, Status> {
        let shards = self.sharded()?;
        let map =
            shards.current_map().await.map_err(crate::api::errors::failed)?.ok_or_else(errors::no_map)?;
        let action = request.action.ok_or_else(|| Status::invalid_argument("the request has no action"))?;
        let change = match action {
            Action::Add(()) => {
                let members = self.running_members(shards, "").await?;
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
                let (from, to) = (self.member_named(&from)?, self.member_named(&to)?);
                Change::MoveReplica { group: group(number)?, from, to }
            }
            Action::RebalanceWithout(without) => {
                let members = self.running_members(shards, &without).await?;
                let is_down = |id: NodeId| {
                    let is_excluded = |name| self.member_named(name).is_ok_and(|named| named == id);
                    !members.contains(&id) && !without.split(',').any(is_excluded)
                };
                let has_replicas = |id| map.groups.values().any(|placement| placement.replicas.contains(&id));
                let mut listed = self.member.client.members().into_iter();
                if let Some(down) = listed.find(|member| is_down(member.id) && has_replicas(member.id)) {
                    return Err(errors::member_is_down(&down.note.name));
                }
                Change::Rebalance { members }
            }
        };
        let added = if let Change::AddGroup { group, .. } = change { group.0.into() } else { 0 };
        match shards.change_map(change).await {
            Reply::Unchanged(error) => Err(Status::failed_precondition(error.to_string())),
            Reply::Failed(failure) => Err(crate::api::errors::failed(failure)),
            _ => {
                let changed =
                    shards.current_map().await.ok().flatten().ok_or_else(errors::unconfirmed_change)?;
                Ok(ChangeResponse { version: changed.version, group: added })
            }
        }
    }
}
