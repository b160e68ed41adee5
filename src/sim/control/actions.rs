//! The actions on a cluster: its members' steps, faults, and the requests of an operator and of clients.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::state::{Cluster, IN_MEMORY, Process, TIMEOUT, is_majority};
use crate::core::kv::{Key, Put, View};
use crate::core::machine::{Op, Txn};
use crate::core::raft::NodeId;
use crate::core::shard::admin::MoveSize;
use crate::core::shard::control::{Config, Control, Exit, Input};
use crate::core::shard::{
    self, Change, Command, Coordinator, GroupId, Job, Map, Move, Next, Procedure, Query, Reply, Request,
    Rules, Slots, TxnError, slot_of,
};

/// One step. Members are identified by their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Action {
    /// A member runs the next step of a job.
    Work(u8, Job),
    /// A new replica catches up and is promoted.
    Promote(u8, GroupId),
    /// A replica learns that its peers have removed it or refuse its directory.
    TurnAway(u8, GroupId),
    /// A spare replaces a dead voter that holds no replica.
    Repair(u8),
    /// Time advances by one timeout.
    Elapse,
    /// The cluster is raised to feature level 3, if all members are running.
    Raise,
    /// A member starts.
    Start(u8),
    /// A member is killed.
    Crash(u8),
    /// A member is killed, and the directory of one replica is lost.
    Wipe(u8, GroupId),
    /// A member is killed, and the directory of one replica is replaced by an older copy.
    Rewind(u8, GroupId),
    /// A member and its disk are lost permanently.
    Destroy(u8),
    /// A member that is down is declared dead.
    DeclareDead(u8),
    /// A member stops receiving map updates until its next request to the meta group.
    Lag(u8),
    /// A member that is down will restart with the initial map.
    Forget(u8),
    /// A client puts a key.
    Put(&'static str),
    /// A group compacts all its history.
    Compact(GroupId),
    /// `dkv member add`, and the start of that member.
    AddMember(u8),
    /// A spare joins.
    AddSpare(u8),
    /// One attempt of `dkv member remove`.
    RemoveMember(u8),
    /// `dkv shard add`.
    AddGroup,
    /// `dkv shard remove`.
    RemoveGroup(GroupId),
    /// `dkv shard move`, for the slot of a key.
    MoveSlot(&'static str, GroupId),
    /// `dkv shard move`, for a replica, from one member to another.
    MoveReplica(GroupId, u8, u8),
    /// `dkv shard rebalance`, without the members that are down.
    Rebalance,
    /// `dkv shard cancel`.
    Cancel,
    /// A client puts two keys in one transaction with this nonce. Its coordinator dies after so many requests.
    Abandon([&'static str; 2], u64, u8),
}

fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl<R: Rules> Cluster<R> {
    /// The steps that the members can take without a fault or a request.
    #[must_use]
    pub fn steps(&self) -> Vec<Action> {
        let mut steps = Vec::new();
        for (at, member, process) in self.running() {
            steps.extend(process.jobs.keys().map(|job| Action::Work(at, *job)));
            for (&id, _) in process.replicas.iter().filter(|(_, replica)| replica.is_serving) {
                let group = &self.groups[&id];
                let directory = member.directories[&id];
                match group.peers.get(&directory.id).filter(|_| !directory.is_old) {
                    None if self.has_serving_replica(id) => steps.push(Action::TurnAway(at, id)),
                    Some(peer) if !peer.is_voter && group.leader.is_some() => {
                        steps.push(Action::Promote(at, id))
                    }
                    _ => {}
                }
            }
            let dead = self.members.iter().filter(|(_, it)| it.is_dead && process.released.contains(&it.id));
            steps.extend(dead.filter(|_| self.successor().is_some()).map(|(at, _)| Action::Repair(*at)));
        }
        steps
    }

    /// Performs an action, and then ticks every running member's control plane. Returns `false` if the action is not
    /// enabled.
    pub fn perform(&mut self, action: Action) -> bool {
        let is_enabled = self.act(action).is_some();
        if is_enabled {
            self.tick(Duration::ZERO);
        }
        is_enabled
    }

    /// Performs an action without a tick. Returns `None` if the action is not enabled.
    pub(super) fn act(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Work(at, job) => self.work(at, job)?,
            Action::Promote(at, group) => {
                let id = self.members.get(&at)?.directories.get(&group)?.id;
                self.group(group).peers.get_mut(&id)?.is_voter = true;
            }
            Action::TurnAway(at, group) => {
                let id = self.members.get(&at)?.directories.get(&group)?.id;
                let exit =
                    if self.groups[&group].peers.contains_key(&id) { Exit::Refused } else { Exit::Removed };
                self.process(at).replicas.remove(&group)?;
                self.step(at, Input::Exited(group, exit));
            }
            Action::Repair(at) => {
                let spare = self.successor().filter(|_| self.tolerates_loss_of(at))?;
                self.member(spare).is_spare = self.members.remove(&at)?.is_spare;
            }
            Action::Elapse => self.tick(TIMEOUT),
            Action::Raise => {
                require(self.running().count() == self.members.len())?;
                self.raise();
            }
            Action::Start(at) => self.start(at)?,
            Action::Crash(at) => {
                self.members.get_mut(&at)?.process.take()?;
            }
            Action::Wipe(at, group) | Action::Rewind(at, group) => {
                require(
                    self.members.get(&at)?.directories.contains_key(&group)
                        && self.keeps_majority_without(group, at),
                )?;
                let member = self.member(at);
                member.process = None;
                match action {
                    Action::Wipe(..) => {
                        member.directories.remove(&group);
                    }
                    _ => member.directories.get_mut(&group)?.is_old = true,
                }
            }
            Action::Destroy(at) => self.destroy(at)?,
            Action::DeclareDead(at) => {
                self.members.get_mut(&at).filter(|it| it.process.is_none())?.is_dead = true
            }
            Action::Lag(at) => {
                self.members.get_mut(&at)?.stale_map.get_or_insert(Arc::clone(&self.map));
            }
            Action::Forget(at) => {
                let first = Cluster::<R>::new(self.setup).map;
                self.members.get_mut(&at).filter(|it| it.process.is_none())?.stale_map = Some(first);
            }
            Action::Put(key) => self.put(key).ok()?,
            Action::Abandon(keys, nonce, requests) => self.abandon(keys, nonce, requests)?,
            Action::Compact(group) => {
                let revision = self.groups.get(&group)?.store.engine().position().revision;
                self.call(self.meta_leader()?, &(group, Request::Propose(Command::Compact(revision))));
            }
            _ => self.operate(action)?,
        }
        self.elect();
        Some(())
    }

    /// Destroys a member, unless the meta group or a data group would lose its majority.
    fn destroy(&mut self, at: u8) -> Option<()> {
        let voters = self.members.iter().filter(|(_, member)| !member.is_spare);
        require(is_majority(voters.map(|(other, it)| *other != at && !it.is_destroyed)))?;
        require(self.tolerates_loss_of(at))?;

        let member = self.members.get_mut(&at)?;
        member.process = None;
        member.directories = BTreeMap::new();
        member.is_destroyed = true;
        Some(())
    }

    /// Starts the member `at` from its directories. Returns `None` if it is unknown, running or destroyed.
    fn start(&mut self, at: u8) -> Option<()> {
        let member = self.members.get_mut(&at).filter(|it| it.process.is_none() && !it.is_destroyed)?;
        let config =
            Config { own: member.id, founding: None, abandoned_after: TIMEOUT, suspension_max: TIMEOUT };
        let control = Control::new(
            config,
            member.directories.iter().map(|(group, it)| (*group, Some(it.id))).collect(),
        );
        member.process = Some(Process {
            control,
            jobs: BTreeMap::new(),
            replicas: BTreeMap::new(),
            released: BTreeSet::new(),
        });
        member.is_dead = false;
        Some(())
    }

    /// Whether a group keeps a majority without the member `at`. Before the group's first election, initial replicas
    /// that have yet to start count too.
    fn keeps_majority_without(&self, id: GroupId, at: u8) -> bool {
        let group = &self.groups[&id];
        let Some(placement) = self.map.groups.get(&id) else { return true };
        let will_start = |voter: NodeId| {
            let exists = self.members.values().any(|member| member.id == voter && !member.is_destroyed);
            let is_new = !group.peers[&voter].is_known && placement.unstarted.contains(&voter);
            let has_directory = || self.members[&group.peers[&voter].address].directories.contains_key(&id);
            exists && is_new && !group.has_had_leader && !has_directory()
        };
        let is_intact = |voter: NodeId| self.holder(id, voter).is_some() || will_start(voter);
        is_majority(group.voters().map(|voter| group.peers[&voter].address != at && is_intact(voter)))
    }

    fn tolerates_loss_of(&self, at: u8) -> bool {
        self.map.groups.keys().all(|group| self.keeps_majority_without(*group, at))
    }

    /// Puts a key through the first running member, with two attempts.
    pub(super) fn put(&mut self, key: &'static str) -> Result<(), TxnError> {
        let at = self.running().next().ok_or(TxnError::Unknown)?.0;
        let txn = Txn { compares: Vec::new(), then: vec![Op::Put(Put::new(key, ""))], otherwise: Vec::new() };
        let mut coordinator = Coordinator::<R>::new(txn, 0);
        let mut replies = Vec::new();
        for _ in 0..4 {
            match coordinator.step(&self.map_at(at), core::mem::take(&mut replies)).next {
                Next::Round(calls) => replies.extend(calls.iter().map(|call| self.call(at, call))),
                Next::Pause(_) => {}
                Next::Done(answer) => {
                    answer?;
                    *self.versions.entry(key).or_default() += 1;
                    return Ok(());
                }
            }
        }
        coordinator.give_up().map(drop)
    }

    /// Leaves the locks or the record of a transaction to the control plane. Its puts count once its home has decided.
    fn abandon(&mut self, keys: [&'static str; 2], nonce: u64, mut requests: u8) -> Option<()> {
        require(keys[0] != keys[1])?;
        let at = self.running().next()?.0;
        let then = keys.map(|key| Op::Put(Put::new(key, ""))).into();
        let mut coordinator =
            Coordinator::<R>::new(Txn { compares: Vec::new(), then, otherwise: Vec::new() }, nonce);
        let mut replies = Vec::new();
        while let Next::Round(calls) = coordinator.step(&self.map_at(at), core::mem::take(&mut replies)).next
        {
            for call in &calls {
                let Some(left) = requests.checked_sub(1) else { return Some(()) };
                requests = left;
                let reply = self.call(at, call);
                let decides =
                    matches!(call, (_, Request::Propose(Command::Run { .. } | Command::Decide { .. })));
                if decides && matches!(reply, Reply::Ran { .. } | Reply::Finished { .. }) {
                    keys.into_iter().for_each(|key| *self.versions.entry(key).or_default() += 1);
                }
                replies.push(reply);
            }
        }
        Some(())
    }

    /// Measures, page by page, the bytes that a move takes from its source group.
    fn measure(&self, intent: &Move) -> MoveSize {
        let mut added = 0;
        let mut rest = Some(Key::from(""));
        while let Some(from) = rest.take() {
            let query = Query::Measure { slots: intent.slots.clone(), from };
            let reply =
                shard::answer::<R>(self.groups[&intent.from].store.engine(), &query).expect(IN_MEMORY);
            let Reply::Measured { bytes, next } = reply else { unreachable!("any store can be measured") };
            added += bytes;
            rest = next;
        }
        MoveSize { added, freed: added }
    }

    /// Executes an operator's request, as the admin service does in a server.
    fn operate(&mut self, action: Action) -> Option<()> {
        self.meta_leader()?;
        let survey = self.survey();
        let map = Arc::clone(&self.map);
        let members: Vec<NodeId> =
            self.running().filter(|(_, it, _)| !it.is_spare).map(|(_, it, _)| it.id).collect();
        let id = |at: u8| self.members.get(&at).map(|member| member.id);
        let change = match action {
            Action::AddMember(at) | Action::AddSpare(at) => {
                require(id(at).is_none())?;
                self.add_member(at, action == Action::AddSpare(at));
                return self.start(at);
            }
            Action::RemoveMember(at) if map.groups_at(id(at)?).next().is_none() => {
                let others = self.members.iter().filter(|(other, it)| **other != at && !it.is_spare);
                require(is_majority(others.map(|(_, it)| it.process.is_some())))?;
                return self.members.remove(&at).map(drop);
            }
            Action::RemoveMember(at) => {
                return self.change(survey.removal::<R>(&map, id(at)?, &members).ok()?);
            }
            Action::Cancel => return self.change(survey.cancellation(&map).0),
            Action::AddGroup => Change::AddGroup { group: map.next_group(), members },
            Action::RemoveGroup(group) => Change::RemoveGroup(group),
            Action::MoveSlot(key, to) => Change::MoveSlots { slots: Slots::one(slot_of(key.as_bytes())), to },
            Action::MoveReplica(group, from, to) => {
                Change::MoveReplica { group, from: id(from)?, to: id(to)? }
            }
            Action::Rebalance => Change::Rebalance { members },
            _ => unreachable!("{action:?} is not an operator request"),
        };
        let after = Map::changed(Some(Map::clone(&map)), &change).ok()?;
        survey.check::<R>([&map, &after], |intent| self.measure(intent)).ok()?;
        let leaders = (action == Action::Rebalance).then(|| survey.leaders(&after)).flatten();
        self.change([change].into_iter().chain(leaders).collect())
    }

    fn change(&mut self, changes: Vec<Change>) -> Option<()> {
        require(!changes.is_empty())?;
        let first = Map::clone(&self.map);
        let changed = changes.iter().try_fold(first, |map, change| Map::changed(Some(map), change));
        self.set_map(changed.ok()?);
        Some(())
    }
}
