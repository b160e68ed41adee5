//! The properties of the control plane. Liveness is checked by a fair run, in which the clients keep writing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::actions::Action;
use super::state::{Cluster, IN_MEMORY, Member, TIMEOUT};
use crate::core::kv::{KeyRange, View};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::shard::{
    Cause, Change, GroupId, Job, Map, Placement, Rules, Slots, open_transactions, served_slots, slot_of,
};

/// The limit on the rounds of a fair run. In each round, every job takes one step.
const ROUNDS_MAX: u32 = 3000;

/// The number of rounds in which one timeout elapses.
const ROUNDS_PER_TIMEOUT: u32 = 60;

impl<R: Rules> Cluster<R> {
    /// The name and description of the first violated property.
    #[must_use]
    pub fn violation(&self) -> Option<&(&'static str, String)> {
        self.violation.as_ref()
    }

    fn served(&self, group: GroupId) -> Option<Slots> {
        served_slots(self.groups[&group].store.engine()).expect(IN_MEMORY)
    }

    pub(super) fn check_owners(&mut self) {
        let served: Vec<Slots> = self.groups.keys().filter_map(|group| self.served(*group)).collect();
        let all = served.iter().fold(Slots::default(), |all, slots| all.union(slots));
        if all.len() != served.iter().map(Slots::len).sum::<usize>() {
            self.fail("one_owner", format!("the groups serve {served:?}"));
        }
    }

    /// Whether a replica of `added` on `member` would leave one of that member's groups short of space. That is so if
    /// the group would exceed nine tenths of its share of the quota there, and all its running members now hold fewer
    /// replicas than `member` would.
    fn would_crowd(&self, map: &Map, member: NodeId, added: GroupId) -> bool {
        let load = |id: NodeId| map.groups.values().filter(|it| it.replicas.contains(&id)).count() as u64;
        let count = load(member) + 1;
        let survey = self.survey();
        let share = self.setup.quota_bytes / count;
        let mut held = map.groups.iter().filter(|(id, it)| **id == added || it.replicas.contains(&member));
        held.any(|(id, placement)| {
            let mut running = placement.replicas.iter().filter(|other| survey.quotas.contains_key(other));
            survey.size_bytes(*id) > share - share / 10 && running.all(|other| load(*other) < count)
        })
    }

    /// Checks that the control plane moves no replica to a member where the lack of space would block writes.
    pub(super) fn check_relocations(&mut self, map: &Map, changes: &[Change]) {
        let mut map = map.clone();
        for change in changes {
            if matches!(*change, Change::MoveReplica { group, to, .. } if self.would_crowd(&map, to, group)) {
                self.fail("repair_fits", format!("{change:?} leaves too little space"));
            }
            map = Map::changed(Some(map), change).expect("the control plane has checked it");
        }
    }

    /// Checks that the source of a move, if it has a leader, serves its suspended slots again after one timeout,
    /// whatever the other groups do.
    pub fn check_suspensions(&mut self) {
        for id in Vec::from_iter(self.map.groups.keys().copied()) {
            let group = &self.groups[&id];
            let at = group.status().suspended().and(group.leader).map(|leader| group.peers[&leader].address);
            let Some(at) = at.filter(|at| self.map_at(*at).level >= Level::QUEUES) else { continue };
            let mut later = self.clone();
            // The first step may be left over from an earlier move.
            for action in
                [Action::Work(at, Job::Resume(id)), Action::Elapse, Action::Work(at, Job::Resume(id))]
            {
                later.perform(action);
            }
            if later.groups[&id].status().suspended().is_some() && later.map_at(at).groups.contains_key(&id) {
                self.fail("suspension_is_bounded", format!("{id:?} keeps its slots suspended"));
            }
        }
    }

    /// Ends all faults. Members that are down restart, and all members see the latest map.
    fn heal(&mut self) {
        for at in Vec::from_iter(self.members.keys().copied()) {
            self.member(at).stale_map = None;
            self.act(Action::Start(at));
        }
    }

    /// Heals the cluster and runs it fairly until it is quiescent. It stops early at a state that `is_known` to become
    /// quiescent. An operator replaces each destroyed member with a new one at the same address.
    pub fn settle(&mut self, mut is_known: impl FnMut(&Self) -> bool) {
        self.heal();
        let mut is_idle = false;
        for _ in 0..ROUNDS_MAX {
            self.tick(if is_idle { TIMEOUT } else { TIMEOUT / ROUNDS_PER_TIMEOUT });
            let steps = self.steps();
            is_idle = steps.is_empty();
            if self.violation.is_some() || is_known(self) {
                return;
            } else if is_idle && self.divergence().is_none() {
                return self.check_keys();
            }

            for step in steps {
                self.act(step);
            }
            for at in Vec::from_iter(self.members.iter().filter(|(_, it)| it.is_destroyed).map(|(at, _)| *at))
            {
                if self.act(Action::RemoveMember(at)).is_some() {
                    self.act(Action::AddMember(at));
                }
            }
            self.keep_writing();
        }

        let leaderless = self.map.groups.keys().find(|group| self.groups[group].leader.is_none());
        match (leaderless, self.divergence()) {
            (Some(group), _) => {
                self.fail("every_group_has_a_leader", format!("{group:?} never gets a leader"))
            }
            (None, divergence) => {
                self.fail("every_change_ends", format!("{divergence:?} with {:?}", self.steps()))
            }
        }
    }

    /// Writes every key while slots are being moved, because only such a move depends on the writes. The writes outpace
    /// the copy, which only level 3 can handle, so this also raises the level.
    fn keep_writing(&mut self) {
        let Some(source) = self.map.moves.first().map(|intent| intent.from) else { return };
        if self.map.level < Level::QUEUES {
            self.act(Action::Raise);
        }
        for key in Vec::from_iter(self.versions.keys().copied()) {
            _ = self.put(key);
        }
        if self.setup.compacts {
            self.act(Action::Compact(source));
        }
    }

    /// Whether the latest change was cancelled because its copy could not keep up.
    #[must_use]
    pub fn was_outpaced(&self) -> bool {
        self.map.cancellation().is_some_and(|it| matches!(it.cause, Cause::TooSlow(_)))
    }

    /// Describes how the cluster differs from its map, or returns `None` if it has converged.
    fn divergence(&self) -> Option<String> {
        if self.map.is_busy() {
            return Some(format!("the moves are {:?}", self.map.moves));
        }
        for (at, member) in &self.members {
            let count = member.directories.len() as u64;
            let replicas = member.process.iter().flat_map(|process| process.replicas.values());
            let is_shared = replicas.clone().all(|it| it.share.replicas == count && it.cache_share == count);
            if member.is_destroyed || !self.map.groups_at(member.id).eq(member.directories.keys().copied()) {
                return Some(format!("member {at} has the directories {:?}", member.directories));
            } else if !is_shared || replicas.clone().any(|replica| replica.share.keeps_history) {
                return Some(format!(
                    "member {at} has the shares {:?} in {:?}",
                    Vec::from_iter(replicas),
                    self.map
                ));
            }
        }
        for id in self.map.groups.keys() {
            let open = open_transactions(self.groups[id].store.engine()).expect(IN_MEMORY);
            if !open.is_empty() {
                return Some(format!("{id:?} has locks or records of {open:?}"));
            }
        }
        let misplaced = self.map.groups.iter().find(|(id, placement)| !self.is_placed(**id, placement));
        misplaced.map(|(id, placement)| format!("{id:?} has {:?} for {placement:?}", self.groups[id].peers))
    }

    /// Whether a group serves its slots and has as many voters as possible, all on the members that the map assigns to
    /// it.
    fn is_placed(&self, id: GroupId, placement: &Placement) -> bool {
        let group = &self.groups[&id];
        let is_wanted = |member| placement.replicas.contains(&member);
        let voters = group.voters().filter(|voter| self.serving(id, *voter).is_some());
        let placed = voters.filter_map(|voter| self.holder(id, voter)).filter(|it| is_wanted(it.id)).count();
        let could_join = |member: &Member<R>| !member.is_spare && !self.would_crowd(&self.map, member.id, id);
        let usable =
            self.members.values().filter(|member| is_wanted(member.id) || could_join(member)).count();
        [group.peers.len(), placement.replicas.len().min(usable)] == [placed; 2]
            && placement.unsettled.is_none()
            && self.served(id).as_ref() == Some(&placement.slots)
            && !group.status().has_copy()
    }

    /// Checks that each key exists only in the group that owns it, and reflects every acknowledged put.
    fn check_keys(&mut self) {
        let all = KeyRange::all();
        let mut found = Vec::new();
        for id in self.map.groups.keys() {
            let kvs = self.groups[id].store.engine().range(&all).flatten();
            found.extend(kvs.map(|kv| (kv.key, kv.record.version, *id)));
        }
        found.sort();
        let owner = |key: &str| self.map.owner(slot_of(key.as_bytes()));
        let expected =
            Vec::from_iter(self.versions.iter().map(|(key, puts)| ((*key).into(), *puts, owner(key))));
        if found != expected {
            self.fail("no_acknowledged_write_lost", format!("the groups have {found:?}, not {expected:?}"));
        }
    }

    /// Checks that a rebalance has spread the leaders: no group has a voter that leads at least two groups fewer than
    /// the group's leader.
    pub(super) fn check_leaders(&mut self) {
        let survey = self.survey();
        let load = |member| survey.groups.values().filter(|group| group.leader == member).count();
        if survey.groups.values().any(|it| it.voters.iter().any(|voter| load(*voter) + 1 < load(it.leader))) {
            self.fail("leaders_are_spread", format!("{survey:?}"));
        }
    }
}
