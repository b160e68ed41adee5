//! What the leader of a data group owes: recoveries, its part in moves of slots, and changes of its members.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::Config;
use super::observation::{Observation, ReplicaStatus, replicas_of};
use super::work::{Job, Task, Work};
use crate::machine::Level;
use crate::raft::{Index, NodeId};
use crate::shard::map::{Cause, Change, GroupId, Map};
use crate::shard::message::{Command, TxnId};
use crate::shard::recovery::Recovery;
use crate::shard::replicas::{Replica, ReplicaChange, next_replica_change};
use crate::shard::rules::Rules;

/// A move is cancelled when its slots have had to be resumed so often.
const RESUMPTIONS_MAX: u8 = 5;

/// How often a leader tries to hand over to the member that a rebalance has chosen.
const TRANSFERS_MAX: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The time until each open transaction counts as abandoned.
    open: BTreeMap<(TxnId, Option<Index>), Duration>,
    suspension: Option<Suspension>,
    transfers: u8,
}

/// The timers of a move from this group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Suspension {
    epoch: u64,
    /// The time until the slots are resumed, while they are suspended.
    left: Option<Duration>,
    /// The time for which the move then rests, so that the requests which have waited can run.
    rest: Duration,
    resumptions: u8,
}

impl Leader {
    pub(super) fn advance(&mut self, elapsed: Duration, config: &Config, map: &Map, replica: &ReplicaStatus) {
        let left =
            |open| self.open.get(open).map_or(config.abandoned_after, |left| left.saturating_sub(elapsed));
        self.open = replica.store.open.iter().map(|open| (*open, left(open))).collect();
        self.transfers *= u8::from(replica.is_leader);

        let suspended = replica.store.suspended().filter(|_| map.level >= Level::QUEUES);
        self.suspension.take_if(|it| suspended.map_or(map.has_ended(it.epoch), |epoch| epoch != it.epoch));
        self.suspension =
            self.suspension.or(suspended.map(|epoch| Suspension { epoch, ..Suspension::default() }));
        let Some(it) = &mut self.suspension else { return };
        let before = it.left;
        it.left =
            suspended.map(|_| before.map_or(config.suspension_max, |left| left.saturating_sub(elapsed)));
        it.rest = it.rest.saturating_sub(elapsed);
        if it.left == Some(Duration::ZERO) {
            it.resumptions = RESUMPTIONS_MAX.min(it.resumptions + u8::from(before != it.left));
            it.rest = config.suspension_max;
        }
    }

    pub(super) fn add_due<R: Rules>(
        &self,
        group: GroupId,
        map: &Map,
        seen: &Observation,
        due: &mut Vec<(Job, Work<R>)>,
    ) {
        let replica = &seen.replicas[&group];
        let Some(ownership) = &replica.store.ownership else {
            return due
                .push((Job::Found(group), Work::propose(group, Command::Found(map.initial_slots(group)))));
        };
        if replica.has_old_accounts {
            due.push((Job::CopyAccounts(group), Work::CopyAccounts(group)));
        }
        for (&(txn, _), _) in self.open.iter().filter(|(_, left)| left.is_zero()) {
            due.push((Job::Recover(group, txn), Work::Run(Task::Recover(Recovery::new(txn, group)))));
        }
        match next_change(group, map, seen) {
            None | Some((ReplicaChange::Wait, _)) => {}
            Some((ReplicaChange::Settled, _)) if map.groups[&group].unsettled.is_none() => {}
            Some(_) => due.push((Job::Place(group), Work::Sync(Some(group)))),
        }
        if map.level < Level::QUEUES {
            return;
        } else if replica.store.level < map.level {
            // No move has epoch 0. A group takes the level of each command, and then stores large values apart.
            due.push((Job::Raise(group), Work::propose(group, Command::Discard(0))));
        }

        let Suspension { epoch, left, rest, resumptions } = self.suspension.unwrap_or_default();
        if left == Some(Duration::ZERO) && R::resumes_slots() {
            due.push((Job::Resume(group), Work::propose(group, Command::Resume(epoch))));
        }
        // The source drives a move, so that it needs the meta group only after the target serves the slots.
        if let Some(intent) = map.moves.first().filter(|intent| intent.from == group) {
            let is_decided =
                map.is_cancelled(epoch) || ownership.has_committed(epoch) || ownership.epoch >= epoch;
            if is_decided || (rest.is_zero() && resumptions < RESUMPTIONS_MAX) {
                due.push(Work::begin_move(intent, map));
            } else if resumptions == RESUMPTIONS_MAX {
                due.push((Job::GiveUp, Work::change(Change::Cancel { epoch, cause: Cause::TooSlow(group) })));
            }
        }
        let copied = ownership.incoming.as_ref().map_or(ownership.epoch, |incoming| incoming.epoch);
        if replica.store.has_copy() && map.has_ended(copied) {
            due.push((Job::Discard(group), Work::propose(group, Command::Discard(copied))));
        }
    }

    /// One step towards the replicas in the map. The group's members were read after the map of `version`.
    pub(super) fn place<R>(
        &mut self,
        group: GroupId,
        version: u64,
        map: &Map,
        seen: &Observation,
    ) -> Option<Work<R>> {
        let (change, actual) = next_change(group, map, seen)?;
        let unsettled = map.groups[&group].unsettled;
        Some(match change {
            _ if unsettled > Some(version) => Work::Sync(Some(group)),
            ReplicaChange::Add(member) => Work::AddReplica(group, member),
            ReplicaChange::Remove(id) => Work::RemoveReplica(group, id),
            ReplicaChange::Transfer(id) => Work::Transfer(group, id),
            ReplicaChange::Wait => return None,
            ReplicaChange::Settled => {
                let chosen = actual.iter().find(|replica| replica.member == map.next_leader(group));
                let other =
                    chosen.filter(|it| it.id != seen.replicas[&group].id && self.transfers < TRANSFERS_MAX);
                self.transfers = other.map_or(0, |_| self.transfers + 1);
                match other {
                    Some(other) => Work::Transfer(group, other.id),
                    None => Work::change(Change::Settle { group, version: unsettled? }),
                }
            }
        })
    }
}

/// The next change of a group's members, and those members. Only its leader has one.
fn next_change(group: GroupId, map: &Map, seen: &Observation) -> Option<(ReplicaChange, Vec<Replica>)> {
    let placement = map.groups.get(&group)?;
    let own = seen.replicas.get(&group).filter(|own| own.is_leader)?;
    let wanted: Vec<NodeId> = placement.replicas.iter().copied().filter(|id| seen.is_member(*id)).collect();
    let actual = replicas_of(placement, &own.members, &seen.members);
    Some((next_replica_change(&wanted, &actual, own.id), actual))
}
