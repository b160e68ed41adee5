//! The operator of a sharded cluster, and the upkeep that its members do by themselves.

use alloc::vec::Vec;

use super::tasks::{Work, change};
use super::{MEMBERS, Shards};
use crate::apply::Flushable;
use crate::auth::{self, Accounts, Summary};
use crate::host;
use crate::kv::View;
use crate::shard::{
    Call, Change, Command, GroupId, Mover, Recovery, Request, Rules, SLOTS, Slots, open_transactions,
    read_map, served_slots,
};
use crate::sim::servers::Situation;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::groups::Groups;
use crate::state_machine;

/// The most data groups that the operator wants.
const GROUPS_MAX: usize = 4;

/// The time between two recoveries of one transaction.
const RECOVERY_PAUSE_MS: u64 = 80;

/// The request that gives a group the meta group's accounts, if it has older ones.
pub(super) fn accounts_to_copy<E: Flushable, H: host::Rules, M: state_machine::Rules>(
    groups: &Groups<E, H, M>,
    id: GroupId,
) -> Option<Call> {
    let (meta, group) = (groups.all[&0].cluster.reference(), groups.all.get(&id.0)?.cluster.reference());
    let [latest, copied] = [meta, group].map(|view| Summary::of(view).expect(IN_MEMORY).version);
    let copy = || auth::Command::Copy(Accounts::of(meta).expect(IN_MEMORY)).to_entry();
    (copied < latest).then(|| (id, Request::Entry(copy().into())))
}

impl<R: Rules> Shards<R> {
    /// Now and then asks for a change of the map, or compacts a group.
    pub(super) fn operate<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &Groups<E, H, M>,
    ) {
        if !self.random.chance(25) {
            return;
        }
        let ids: Vec<GroupId> = self.map.groups.keys().copied().collect();
        let (group, first) = (*self.random.pick(&ids), self.random.below(SLOTS.into()) as u16);
        let call = match self.random.below(6) {
            0 if ids.len() < GROUPS_MAX => {
                change(Change::AddGroup { group: self.map.next_group(), members: MEMBERS.to_vec() })
            }
            1 if ids.len() > 2 => change(Change::RemoveGroup(group)),
            2 | 3 => {
                let Some(running) = groups.all.get(&group.0) else { return };
                (group, Request::Propose(Command::Compact(running.cluster.reference().position().revision)))
            }
            _ => change(Change::MoveSlots {
                slots: Slots::range(first..SLOTS.min(first + SLOTS / 3)),
                to: group,
            }),
        };
        self.send(call);
    }

    /// Starts and stops groups as the map of any replica says, and runs its first move.
    pub(super) fn follow_map<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        let meta = &groups.all[&0];
        let view = meta.cluster.view(meta.pick_member(&mut self.random));
        let Some(map) = view.and_then(|view| read_map(view).expect(IN_MEMORY)) else {
            // The first map lists the initial groups, and a repeated `Found` changes nothing.
            let count = (1..).take_while(|group| !self.map.initial_slots(GroupId(*group)).is_empty()).count();
            return self.send(change(Change::Found { groups: count as u16, members: MEMBERS.to_vec() }));
        };
        if map.version > self.map.version {
            let before = core::mem::replace(&mut self.map, map.clone());
            self.trace(format_args!("the map is now {map:?}"));
            let moved = before.moves.iter().filter(|old| !map.moves.contains(old));
            self.journal.count(Situation::SlotsMoved, moved.count() as u64);
            self.journal.count(Situation::GroupAdded, (map.next_group().0 - before.next_group().0).into());
            for removed in before.groups.keys().filter(|group| map.is_removed(**group)) {
                groups.all.remove(&removed.0);
                self.count(Situation::GroupRemoved);
            }
        }
        for id in self.map.groups.keys() {
            if !groups.all.contains_key(&id.0) {
                let group = groups.start(id.0);
                self.round.into_iter().for_each(|seed| group.begin_round(seed));
            }
        }
        let is_moving = |work: &Work<R>| {
            matches!(work, Work::Mover(_) | Work::Retirement(_) | Work::CopyAccounts(_, Some(_)))
        };
        // A deposed leader of the meta group may still run its mover.
        if self.tasks.values().any(|task| is_moving(&task.work))
            && !self.random.chance(self.rates.duplication / 4)
        {
            return;
        }
        let retiring =
            map.groups.iter().find(|(_, placement)| placement.is_retiring).map(|(group, _)| *group);
        let mover = map.moves.first().map(|intent| match accounts_to_copy(groups, intent.to) {
            Some(copy) => Work::CopyAccounts(copy, Some(Mover::new(intent.clone()))),
            None => Work::Mover(Mover::new(intent.clone())),
        });
        if let Some(work) = mover.or(retiring.map(Work::Retirement)) {
            self.spawn(work, None, map);
        }
    }

    /// Gives new groups their slots and all groups the accounts, and recovers the transactions that have been open for long.
    pub(super) fn maintain_groups<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &mut self,
        groups: &Groups<E, H, M>,
    ) {
        let before = core::mem::take(&mut self.recover_at_ms);
        for id in self.map.groups.keys().copied().collect::<Vec<_>>() {
            let Some(view) = groups.all.get(&id.0).map(|group| group.cluster.reference()) else { continue };
            let is_copying = |work: &Work<R>| matches!(work, Work::CopyAccounts((to, _), _) if *to == id);
            if served_slots(view).expect(IN_MEMORY).is_none() {
                self.send((id, Request::Propose(Command::Found(self.map.initial_slots(id)))));
            } else if !self.tasks.values().any(|task| is_copying(&task.work))
                && let Some(copy) = accounts_to_copy(groups, id)
            {
                self.spawn(Work::CopyAccounts(copy, None), None, self.map.clone());
            }
            for txn in open_transactions(view).expect(IN_MEMORY) {
                let mut due_ms = before.get(&(id, txn)).copied().unwrap_or(self.now_ms + self.lock_age_ms);
                if due_ms <= self.now_ms {
                    self.count(Situation::Recovery);
                    self.spawn(Work::Recovery(Recovery::new(txn, id)), None, self.map.clone());
                    due_ms = self.now_ms + RECOVERY_PAUSE_MS;
                }
                self.recover_at_ms.insert((id, txn), due_ms);
            }
        }
    }
}
