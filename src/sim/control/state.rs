//! The state of the members and the groups, and each member's view of it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::machine::{Level, Machine, ReferenceEngine, Sizes, Tables};
use crate::core::raft::NodeId;
use crate::core::shard::admin::{GroupSurvey, Survey};
use crate::core::shard::control::{
    self, Control, Observation, ReplicaStatus, Share, StoreStatus, Work, replicas_of,
};
use crate::core::shard::{Call, GroupId, Job, Map, Rules};

pub(super) const IN_MEMORY: &str = "an engine in memory does not fail";

/// The value of all the control plane's timeouts.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The fixed parameters of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Setup {
    members: u8,
    groups: u16,
    pub(super) quota_bytes: u64,
    pub(super) compacts: bool,
}

impl Setup {
    /// A cluster with this many initial members and data groups. Member addresses and ids start at 1.
    #[must_use]
    pub const fn new(members: u8, groups: u16) -> Setup {
        Setup { members, groups, quota_bytes: u64::MAX, compacts: false }
    }

    /// Sets the quota of each member.
    #[must_use]
    pub const fn with_quota(self, quota_bytes: u64) -> Setup {
        Setup { quota_bytes, ..self }
    }

    /// Makes the source of a move compact all its history after each round of writes in a fair run.
    #[must_use]
    pub const fn compacting(self) -> Setup {
        Setup { compacts: true, ..self }
    }
}

/// A member of a data group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) address: u8,
    pub(super) is_voter: bool,
    /// Whether another replica has seen this one's directory, and would therefore refuse an empty one.
    pub(super) is_known: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Group {
    pub(super) store: Arc<Machine>,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    pub(super) last_id: u64,
    pub(super) leader: Option<NodeId>,
    /// The initial replicas that have started serving.
    pub(super) bootstrapped: BTreeSet<NodeId>,
    pub(super) has_had_leader: bool,
}

/// The directory of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Directory {
    pub(super) id: NodeId,
    pub(super) has_served: bool,
    /// Whether it was replaced by an older copy.
    pub(super) is_old: bool,
}

/// A replica that a process has opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) is_serving: bool,
    pub(super) share: Share,
    pub(super) cache_share: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process<R> {
    pub(super) control: Control<R>,
    /// The running jobs, each with the requests that it sends next.
    pub(super) jobs: BTreeMap<Job, (Work<R>, Vec<Call>)>,
    pub(super) replicas: BTreeMap<GroupId, Replica>,
    pub(super) released: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Member<R> {
    pub(super) id: NodeId,
    pub(super) is_spare: bool,
    pub(super) is_destroyed: bool,
    /// Whether the leader of the meta group considers the member dead.
    pub(super) is_dead: bool,
    /// The stale map that the member sees until its next request to the meta group.
    pub(super) stale_map: Option<Arc<Map>>,
    pub(super) directories: BTreeMap<GroupId, Directory>,
    pub(super) process: Option<Process<R>>,
}

/// The whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster<R> {
    pub(super) setup: Setup,
    pub(super) map: Arc<Map>,
    pub(super) groups: BTreeMap<GroupId, Group>,
    /// The members by address. An address also serves as the member's name.
    pub(super) members: BTreeMap<u8, Member<R>>,
    pub(super) last_id: u64,
    /// The number of acknowledged puts of each key.
    pub(super) versions: BTreeMap<&'static str, u64>,
    pub(super) violation: Option<(&'static str, String)>,
}

fn listed(id: NodeId, address: u8, is_voter: bool, has_name: bool) -> control::Member {
    let name = if has_name { address.to_string() } else { String::new() };
    control::Member { id, name, addresses: vec![address.to_string()], is_voter }
}

pub(super) fn is_majority(votes: impl Iterator<Item = bool>) -> bool {
    votes.map(|vote| if vote { 1 } else { -1 }).sum::<i32>() > 0
}

impl Group {
    pub(super) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_voter).map(|(id, _)| *id)
    }

    pub(super) fn status(&self) -> StoreStatus {
        StoreStatus::of(self.store.engine()).expect(IN_MEMORY)
    }

    fn list(&self) -> Vec<control::Member> {
        self.peers.iter().map(|(id, it)| listed(*id, it.address, it.is_voter, it.is_voter)).collect()
    }
}

impl<R: Rules> Cluster<R> {
    /// Creates a cluster at feature level 2 with its initial map. No member has started a replica yet.
    #[must_use]
    pub fn new(setup: Setup) -> Cluster<R> {
        let ids: Vec<NodeId> = (1..=setup.members.into()).map(NodeId).collect();
        let map = Map::new(setup.groups, &ids).expect("the set-up is valid");
        let mut cluster = Cluster {
            setup,
            map: map.clone().into(),
            groups: BTreeMap::new(),
            members: BTreeMap::new(),
            last_id: 0,
            versions: BTreeMap::new(),
            violation: None,
        };
        for address in 1..=setup.members {
            cluster.add_member(address, false);
        }
        cluster.set_map(map);
        cluster
    }

    /// The latest map.
    #[must_use]
    pub fn map(&self) -> &Map {
        &self.map
    }

    /// Adds a member with the next id and an empty disk. It is not running yet.
    pub(super) fn add_member(&mut self, address: u8, is_spare: bool) {
        self.last_id += 1;
        let member = Member {
            id: NodeId(self.last_id),
            is_spare,
            is_destroyed: false,
            is_dead: false,
            stale_map: None,
            directories: BTreeMap::new(),
            process: None,
        };
        self.members.insert(address, member);
    }

    /// Adopts `map`, and creates each new group in it with an empty store and no leader.
    pub(super) fn set_map(&mut self, map: Map) {
        for (id, placement) in &map.groups {
            if self.groups.contains_key(id) {
                continue;
            }
            let peer = |id: &NodeId| {
                Some((*id, Peer { address: self.address_of(*id)?, is_voter: true, is_known: false }))
            };
            let sizes = Sizes { visits_per_page: 2, ..Sizes::PRODUCTION };
            let group = Group {
                store: Machine::open(ReferenceEngine::with_sizes(sizes)).into(),
                peers: placement.founders.iter().filter_map(peer).collect(),
                last_id: placement.founders.iter().map(|id| id.0).max().unwrap_or(0),
                leader: None,
                bootstrapped: BTreeSet::new(),
                has_had_leader: false,
            };
            self.groups.insert(*id, group);
        }
        self.map = map.into();
    }

    pub(super) fn raise(&mut self) {
        Arc::make_mut(&mut self.map).level = Level::LATEST;
    }

    pub(super) fn fail(&mut self, property: &'static str, detail: String) {
        self.violation.get_or_insert((property, detail));
    }

    pub(super) fn address_of(&self, id: NodeId) -> Option<u8> {
        self.members.iter().find(|(_, member)| member.id == id).map(|(address, _)| *address)
    }

    pub(super) fn member(&mut self, at: u8) -> &mut Member<R> {
        self.members.get_mut(&at).expect("the member exists")
    }

    pub(super) fn process(&mut self, at: u8) -> &mut Process<R> {
        self.member(at).process.as_mut().expect("the member is running")
    }

    pub(super) fn group(&mut self, group: GroupId) -> &mut Group {
        self.groups.get_mut(&group).expect("groups are never deleted")
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (u8, &Member<R>, &Process<R>)> {
        self.members.iter().filter_map(|(at, member)| Some((*at, member, member.process.as_ref()?)))
    }

    /// The member that has the intact directory of a replica.
    pub(super) fn holder(&self, group: GroupId, id: NodeId) -> Option<&Member<R>> {
        let member = self.members.get(&self.groups[&group].peers.get(&id)?.address)?;
        member.directories.get(&group).is_some_and(|it| it.id == id && !it.is_old).then_some(member)
    }

    /// The replica with this id, if it is serving and is a member of its group.
    pub(super) fn serving(&self, group: GroupId, id: NodeId) -> Option<&Replica> {
        self.holder(group, id)?.process.as_ref()?.replicas.get(&group).filter(|replica| replica.is_serving)
    }

    /// Whether a majority of the voters other than `except` is serving.
    pub(super) fn has_quorum(&self, group: GroupId, except: Option<NodeId>) -> bool {
        let voters = self.groups[&group].voters().filter(|id| Some(*id) != except);
        is_majority(voters.map(|id| self.serving(group, id).is_some()))
    }

    pub(super) fn meta_leader(&self) -> Option<u8> {
        let voters = || self.members.iter().filter(|(_, member)| !member.is_spare);
        let first = voters().find(|(_, member)| member.process.is_some()).map(|(at, _)| *at);
        first.filter(|_| is_majority(voters().map(|(_, member)| member.process.is_some())))
    }

    /// The spare that will replace a dead voter.
    pub(super) fn successor(&self) -> Option<u8> {
        let has_dead = self.members.values().any(|member| member.is_dead);
        self.running().find(|(_, member, _)| member.is_spare && has_dead).map(|(at, ..)| at)
    }

    /// Gives each group with a quorum a serving leader, keeping the current one if possible.
    pub(super) fn elect(&mut self) {
        for id in Vec::from_iter(self.groups.keys().copied()) {
            let group = &self.groups[&id];
            let candidate =
                group.leader.into_iter().chain(group.voters()).find(|it| self.serving(id, *it).is_some());
            let leader = candidate.filter(|_| self.has_quorum(id, None));
            let group = self.group(id);
            group.leader = leader;
            group.has_had_leader |= leader.is_some();
        }
    }

    fn list(&self) -> Vec<control::Member> {
        self.members.iter().map(|(at, member)| listed(member.id, *at, !member.is_spare, true)).collect()
    }

    pub(super) fn map_at(&self, at: u8) -> Arc<Map> {
        Arc::clone(self.members[&at].stale_map.as_ref().unwrap_or(&self.map))
    }

    /// What the controller of the running member `at` sees. Only leaders see the lists of members.
    pub(super) fn observe(&self, at: u8) -> Observation {
        let member = &self.members[&at];
        let leads_meta = self.meta_leader() == Some(at);
        let process = member.process.as_ref().expect("the member is running");
        let status = |(id, replica): (&GroupId, &Replica)| {
            let group = &self.groups[id];
            let own = member.directories[id].id;
            let is_leader = group.leader == Some(own);
            let status = ReplicaStatus {
                id: own,
                is_leader,
                members: if is_leader { group.list() } else { Vec::new() },
                has_old_accounts: false,
                share: replica.share,
                cache_share: Some(replica.cache_share),
                store: group.status(),
            };
            (*id, status)
        };
        let replicas: BTreeMap<_, _> =
            process.replicas.iter().filter(|(_, it)| it.is_serving).map(status).collect();
        let leads = leads_meta || replicas.values().any(|replica| replica.is_leader);
        Observation {
            map: Some(self.map_at(at)),
            members: if leads { self.list() } else { Vec::new() },
            leads_meta,
            alive: self.running().filter(|_| leads_meta).map(|(_, member, _)| member.id).collect(),
            dead: self.members.values().filter(|it| it.is_dead && leads_meta).map(|it| it.id).collect(),
            successors: self.successor().map(|at| self.members[&at].id).into_iter().collect(),
            released: process.released.clone(),
            replicas,
            survey: None,
        }
    }

    /// The quota of each running member, and the leader, voters and size of each group that has a leader.
    pub(super) fn survey(&self) -> Survey {
        let groups = self.map.groups.iter().filter_map(|(id, placement)| {
            let group = &self.groups[id];
            let replicas = replicas_of(placement, &group.list(), &self.list());
            let survey = GroupSurvey {
                leader: self.holder(*id, group.leader?)?.id,
                voters: replicas.iter().filter(|it| it.is_voter).filter_map(|it| it.member).collect(),
                size_bytes: group.store.engine().usage().live_bytes,
            };
            Some((*id, survey))
        });
        let quotas = self.running().map(|(_, member, _)| (member.id, self.setup.quota_bytes));
        Survey { quotas: quotas.collect(), groups: groups.collect() }
    }
}
