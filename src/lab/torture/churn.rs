//! The faults `replace-member` and `wipe`: a new member joins with an empty directory, and another one is removed for good.
//!
//! Requests go to random members, and the leader may change meanwhile. A request's outcome may be unknown, so the nemesis
//! repeats it until the member list shows the change. It sometimes kills a member between the steps.

use std::time::Duration;

use prost::Message;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::error::{ClusterError, Error};
use super::files::remove_replicas;
use super::members::Entrance;
use super::nemesis::Nemesis;
use super::requests::{endpoint, within};
use crate::core::shard::REPLICAS;
use crate::server::client::call;
use crate::server::proto::dkv::{ClusterReport, GroupReport};
use crate::server::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberRequest, method,
};

/// How long one member may take to answer before another one is tried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// A change that takes longer without any fault is a finding.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A step of a replacement.
#[derive(Clone, Copy)]
enum Change<'a> {
    Add {
        peer_url: &'a String,
    },
    /// The cluster promotes a learner by itself.
    Promote {
        id: u64,
    },
    Remove {
        id: u64,
    },
}

impl Change<'_> {
    /// Returns the id of the changed member if the list shows the change.
    fn find_in(self, members: &[Member]) -> Option<u64> {
        let mut members = members.iter();
        match self {
            Change::Add { peer_url } => Some(members.find(|member| member.peer_urls.contains(peer_url))?.id),
            Change::Promote { id } => {
                members.any(|member| member.id == id && !member.is_learner).then_some(id)
            }
            Change::Remove { id } => members.all(|member| member.id != id).then_some(id),
        }
    }

    fn participle(self) -> &'static str {
        match self {
            Change::Add { .. } => "added",
            Change::Promote { .. } => "promoted",
            Change::Remove { .. } => "removed",
        }
    }
}

impl Nemesis<'_> {
    /// Sends a request to a random member.
    async fn request<I, O>(&mut self, method: &'static str, request: I) -> Result<O, Status>
    where
        I: Message + Clone + 'static,
        O: Message + Default + 'static,
    {
        let member = self.random_member();
        let endpoint = endpoint(&self.members.slots[member].client_address);
        let response = async {
            let channel = endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
            call(channel, method, request).await
        };
        within(REQUEST_TIMEOUT, response).await
    }

    /// Reads the member list linearizably.
    pub(super) async fn list_members(&mut self) -> Result<Vec<Member>, Status> {
        let list = MemberListRequest { linearizable: true };
        Ok(self.request::<_, MemberListResponse>(method::cluster::MEMBER_LIST, list).await?.members)
    }

    /// Requests a change of the member in `slot` until the member list shows it. Returns the member's id.
    async fn change(&mut self, slot: usize, change: Change<'_>) -> Result<u64, Error> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        let mut last = None;
        while Instant::now() < deadline {
            if let Some(id) = self.list_members().await.ok().and_then(|listed| change.find_in(&listed)) {
                return Ok(id);
            }
            let error = match change {
                Change::Add { peer_url } => {
                    let add = MemberAddRequest { peer_urls: vec![peer_url.clone()], is_learner: false };
                    self.request::<_, MemberAddResponse>(method::cluster::MEMBER_ADD, add).await.err()
                }
                Change::Promote { .. } => None,
                Change::Remove { id } => self
                    .request::<_, MemberListResponse>(method::cluster::MEMBER_REMOVE, MemberRequest { id })
                    .await
                    .err(),
            };
            last = error.map(Box::new).or(last);
            self.members.check()?;
            sleep(RETRY_PAUSE).await;
        }
        let name = self.name(slot);
        let change = change.participle();
        Err(ClusterError::Membership { name, change, timeout: CHANGE_TIMEOUT, last }.into())
    }

    /// Kills and restarts a random member, half of the time.
    async fn maybe_restart_one(&mut self) -> Result<(), Error> {
        if self.random.chance(500) {
            let victim = self.random_member();
            self.members.process(victim).kill().await;
            self.members.start(victim).await?;
        }
        Ok(())
    }

    /// Adds the member that was named for a free slot, starts it, and waits until it votes.
    async fn join(&mut self, joining: usize) -> Result<(), Error> {
        let slots = [joining].into_iter().chain(self.members.occupied());
        let cluster: Vec<String> = slots.map(|slot| self.members.slots[slot].cluster_entry()).collect();
        let peer_url = &self.members.peer_url(joining);
        let id = self.change(joining, Change::Add { peer_url }).await?;
        self.members.occupy(joining, Entrance::Listed { cluster: cluster.join(","), state: "existing" });
        self.members.assign(joining, id, self.proxy);
        let release = self.random_release(joining, None);
        self.members.install(joining, release)?;
        self.members.spawn(joining)?;
        self.maybe_restart_one().await?;
        self.members.wait_until_serving(joining).await?;
        self.change(joining, Change::Promote { id }).await?;

        Ok(())
    }

    /// Waits until each data group has at least three voters, which all run. Returns false if the run ends first.
    async fn await_replicas(&mut self, slot: usize) -> Result<bool, Error> {
        let is_whole = |group: &GroupReport| {
            let votes =
                |id: &u64| group.running().any(|(replica, state)| replica.member_id == *id && state.is_voter);
            group.leader().is_some_and(|(_, it)| it.voters.len() >= REPLICAS && it.voters.iter().all(votes))
        };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while !self.is_stopped() {
            let last = match self.request::<_, ClusterReport>(method::shards::LIST, ()).await {
                Ok(report) if report.groups.iter().all(is_whole) => return Ok(true),
                answer => {
                    answer.map_or_else(|status| status, |report| Status::unavailable(report.to_string()))
                }
            };
            if Instant::now() > deadline {
                let name = self.name(slot);
                let change = "in groups with three voters";
                let last = Some(last.into());
                return Err(ClusterError::Membership { name, change, timeout: CHANGE_TIMEOUT, last }.into());
            }
            self.wait(RETRY_PAUSE).await?;
        }
        Ok(false)
    }

    /// Deletes the replicas of a member, or all its data. The next faults strike while the groups repair themselves.
    pub(super) async fn wipe(&mut self) -> Result<String, Error> {
        let slot = self.random_member();
        let is_whole_disk = self.random.chance(500);
        if !self.await_replicas(slot).await? {
            return Ok(String::new());
        }
        let loss = if is_whole_disk { "its disk, and is replaced at its address" } else { "its replicas" };
        let what = self.announce(format!("{} loses {loss}", self.name(slot)));
        self.members.process(slot).kill().await;
        remove_replicas(&self.members.data_dir(slot));
        if is_whole_disk {
            self.members.remove_data(slot);
            let id = self.members.vacate(slot);
            self.change(slot, Change::Remove { id }).await?;
            if self.random.chance(500) {
                self.members.name_next(slot);
            }
            self.join(slot).await?;
        }
        Ok(what)
    }

    /// Adds a new member and removes one of the others.
    pub(super) async fn replace_member(&mut self) -> Result<String, Error> {
        let occupied = self.members.occupied();
        let free = (0..self.members.slots.len()).find(|slot| !occupied.contains(slot));
        // The first member stays if it has the small disk or holds the feature level.
        let first_stays = self.disk.is_some() || self.upgrade_at.is_some();
        let removable: Vec<_> = occupied.iter().copied().filter(|slot| !first_stays || *slot > 0).collect();
        let (Some(joining), false) = (free, removable.is_empty()) else { return Ok(String::new()) };
        let leaving = *self.random.pick(&removable);
        self.members.name_next(joining);
        let what =
            self.announce(format!("{} joins, and {} is removed", self.name(joining), self.name(leaving)));

        if self.members.any_on_disk() {
            self.wait_for_purge(0).await?;
        }
        self.join(joining).await?;
        let id = self.members.vacate(leaving);
        self.change(leaving, Change::Remove { id }).await?;
        self.members.wait_for_removal(leaving).await?;
        self.maybe_restart_one().await?;
        Ok(what)
    }
}
