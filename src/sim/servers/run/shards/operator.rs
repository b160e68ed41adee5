//! The operator of a sharded cluster, and the control plane that carries out its changes.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::tasks::{Work, change};
use super::{CONTROLLER, MAINTENANCE_MS, MEMBERS, Shards};
use crate::core::apply::Flushable;
use crate::core::auth::{self, Accounts, Summary};
use crate::core::kv::View;
use crate::core::shard::admin::Survey;
use crate::core::shard::control::{
    self, Control, Effect, Input, Member, Observation, ReplicaStatus, Share, StoreStatus,
};
use crate::core::shard::{
    Call, Change, Command, GroupId, Job, Map, Move, Request, Rules, SLOTS, Slots, read_map,
};
use crate::core::{host, state_machine};
use crate::sim::servers::Situation;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::groups::Groups;

/// The most data groups that the operator wants.
const GROUPS_MAX: usize = 4;

/// The request that gives a group the meta group's accounts, if it has older ones.
pub(super) fn accounts_to_copy<E: Flushable, H: host::Rules, M: state_machine::Rules>(
    groups: &Groups<E, H, M>,
    id: GroupId,
) -> Option<Call> {
    let meta = groups.all[&0].cluster.reference();
    let group = groups.all.get(&id.0)?.cluster.reference();
    let [latest, copied] = [meta, group].map(|view| Summary::of(view).expect(IN_MEMORY).version);
    let copy = || auth::Command::Copy(Accounts::of(meta).expect(IN_MEMORY)).to_entry();
    (copied < latest).then(|| (id, Request::Entry(copy().into())))
}

impl<R: Rules> Shards<R> {
    /// Now and then asks for a change of the map, cancels one, or compacts a group.
    pub(super) fn operate<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &Groups<E, H, M>,
    ) {
        if !self.random.chance(25) {
            return;
        }
        let ids: Vec<GroupId> = self.map.groups.keys().copied().collect();
        let group = *self.random.pick(&ids);
        let first = self.random.below(SLOTS.into()) as u16;
        let call = match self.random.below(7) {
            0 if ids.len() < GROUPS_MAX => {
                change(Change::AddGroup { group: self.map.next_group(), members: MEMBERS.to_vec() })
            }
            1 if ids.len() > 2 => change(Change::RemoveGroup(group)),
            2 | 3 => {
                let Some(running) = groups.all.get(&group.0) else { return };
                (group, Request::Propose(Command::Compact(running.cluster.reference().position().revision)))
            }
            4 => match Survey::default().cancellation(&self.map).0.pop() {
                Some(cancel) => change(cancel),
                None => return,
            },
            _ => change(Change::MoveSlots {
                slots: Slots::range(first..SLOTS.min(first + SLOTS / 3)),
                to: group,
            }),
        };
        self.send(call);
    }

    /// Starts and stops groups as the map of any replica says. Returns that map.
    fn follow_map<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) -> Option<Map> {
        let meta = &groups.all[&0];
        let map = read_map(meta.cluster.view(meta.pick_member(&mut self.random))?).expect(IN_MEMORY)?;

        // The replica may lag, and show an older map than the newest known.
        if (map.version, map.level) > (self.map.version, self.map.level) {
            let before = core::mem::replace(&mut self.map, map.clone());
            self.trace(format_args!("the map is now {map:?}"));
            let is_moved = |it: &&Move| map.has_ended(it.epoch) && map.cancellation().is_none();
            self.journal.count(Situation::SlotsMoved, before.moves.iter().filter(is_moved).count() as u64);
            self.journal.count(Situation::MoveCancelled, (map.cancellation() > before.cancellation()).into());
            self.journal.count(Situation::GroupAdded, (map.next_group().0 - before.next_group().0).into());
            for removed in before.groups.keys().filter(|group| map.is_removed(**group)) {
                groups.all.remove(&removed.0);
                self.count(Situation::GroupRemoved);
            }
        }
        for id in self.map.groups.keys() {
            if !groups.all.contains_key(&id.0) {
                let group = groups.start(id.0);
                // A group that starts in a fault phase has faults at once.
                if let Some(seed) = self.round {
                    group.begin_round(seed);
                }
            }
        }
        Some(map)
    }

    /// The observation of a controller that believes it leads every group, and to which the map assigns no replica.
    fn observe<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        groups: &Groups<E, H, M>,
        map: Option<Map>,
    ) -> Observation {
        let members =
            MEMBERS.map(|id| Member { id, name: String::new(), addresses: Vec::new(), is_voter: true });
        let status = |id: GroupId| {
            Some(ReplicaStatus {
                id: MEMBERS[0],
                is_leader: true,
                members: members.to_vec(),
                has_old_accounts: accounts_to_copy(groups, id).is_some(),
                share: Share::of(CONTROLLER, id, map.as_ref()?),
                cache_share: None,
                store: StoreStatus::of(groups.all[&id.0].cluster.reference()).expect(IN_MEMORY),
            })
        };
        let replicas =
            groups.all.keys().skip(1).filter_map(|id| Some((GroupId(*id), status(GroupId(*id))?))).collect();
        let map = map.map(Into::into);
        let members = members.to_vec();
        Observation { map, members, leads_meta: true, replicas, ..Observation::default() }
    }

    /// Steps the control plane with the outcomes of its work and the time, and starts what it asks for.
    pub(super) fn maintain<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        // Another member takes over, and the work of the deposed one goes on.
        if self.random.chance(self.rates.duplication / 4) {
            self.control = Control::new(self.config.clone(), BTreeMap::new());
            self.jobs = BTreeMap::new();
            self.ended = Vec::new();
        }
        let map = self.follow_map(groups);
        let seen = Self::observe(groups, map.clone());
        let map = map.unwrap_or_else(|| self.map.clone());
        let tick = Duration::from_millis(MAINTENANCE_MS);
        let mut inputs = Vec::from([Input::Tick(tick)]);
        while let Some(input) = self.ended.pop().or_else(|| inputs.pop()) {
            for effect in self.control.step(input, &seen) {
                let (job, work) = match effect {
                    Effect::Stop(stopped) => {
                        for (id, _) in self.jobs.extract_if(.., |_, job| *job == stopped) {
                            self.tasks.remove(&id);
                        }
                        continue;
                    }
                    Effect::Start(job, control::Work::Run(task)) => (job, Work::Control(task)),
                    Effect::Start(job, control::Work::CopyAccounts(id)) => {
                        (job, Work::CopyAccounts(accounts_to_copy(groups, id)))
                    }
                    Effect::Start(_, work) => {
                        unreachable!("no replica moves, but the control plane asks for {work:?}")
                    }
                };
                self.journal.count(Situation::Recovery, matches!(job, Job::Recover(..)).into());
                self.spawn(work, Some(job), None, map.clone());
            }
        }
    }
}
