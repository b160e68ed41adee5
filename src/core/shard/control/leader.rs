//! What the leader of a data group owes: recoveries, its part in moves of slots, and changes of its members.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. A group is *unsettled* from a
//! change of its replicas in the map until it reports that it has those voters.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::Config;
use super::observation::{Observation, ReplicaStatus, replicas_of};
use super::work::{Job, Task, Work};
use crate::core::machine::Level;
use crate::core::raft::{Index, NodeId};
use crate::core::shard::map::{Cause, Change, GroupId, Map};
use crate::core::shard::message::{Command, TxnId};
use crate::core::shard::recovery::Recovery;
use crate::core::shard::replicas::{Replica, ReplicaChange, next_replica_change};
use crate::core::shard::rules::Rules;
use crate::core::shard::state::Ownership;

/// A move is cancelled when its slots have had to be resumed so often.
const RESUMPTIONS_MAX: u8 = 5;

/// How often a leader tries to hand over to the member that a rebalance has chosen.
const TRANSFERS_MAX: u8 = 3;

/// The timers and counters of one replica, which it needs when it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The time until each open transaction counts as abandoned.
    open: BTreeMap<(TxnId, Option<Index>), Duration>,
    suspension: Option<Suspension>,
    /// How often in a row it has tried to hand over to the chosen leader.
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
    /// Lets time pass, and starts or drops timers by what the replica's store shows.
    pub(super) fn advance(&mut self, elapsed: Duration, config: &Config, map: &Map, replica: &ReplicaStatus) {
        // A renewal changes the key of a transaction, and so restarts its timer.
        let left =
            |open| self.open.get(open).map_or(config.abandoned_after, |left| left.saturating_sub(elapsed));
        self.open = replica.store.open.iter().map(|open| (*open, left(open))).collect();

        if !replica.is_leader {
            self.transfers = 0;
        }

        // At level 2 no command resumes slots, so a suspension is not timed.
        let suspended = replica.store.suspended().filter(|_| map.level >= Level::QUEUES);
        self.advance_suspension(elapsed, config, map, suspended);
    }

    /// `suspended` is the epoch of the move that keeps requests from its slots at present.
    fn advance_suspension(&mut self, elapsed: Duration, config: &Config, map: &Map, suspended: Option<u64>) {
        // The timers last for a whole move, so that they count its resumptions.
        let is_obsolete = |timers: Suspension| match suspended {
            Some(epoch) => epoch != timers.epoch,
            None => map.has_ended(timers.epoch),
        };
        if self.suspension.is_none_or(is_obsolete) {
            self.suspension = suspended.map(|epoch| Suspension { epoch, ..Suspension::default() });
        }
        let Some(timers) = &mut self.suspension else { return };

        let before = timers.left;
        timers.left =
            suspended.map(|_| before.map_or(config.suspension_max, |left| left.saturating_sub(elapsed)));
        timers.rest = timers.rest.saturating_sub(elapsed);

        // The timer stays at zero until `Resume` is applied.
        // That counts as one resumption, and the rest begins after it.
        if timers.left == Some(Duration::ZERO) {
            if before != Some(Duration::ZERO) {
                timers.resumptions = RESUMPTIONS_MAX.min(timers.resumptions + 1);
            }
            timers.rest = config.suspension_max;
        }
    }

    /// Adds the work that the leader of `group` owes.
    pub(super) fn add_due<R: Rules>(
        &self,
        group: GroupId,
        map: &Map,
        seen: &Observation,
        due: &mut Vec<(Job, Work<R>)>,
    ) {
        let replica = &seen.replicas[&group];
        assert!(replica.is_leader, "only the leader of a group starts its work");

        // A new group can do nothing before it has its initial slots, even if there are none.
        let Some(ownership) = &replica.store.ownership else {
            due.push((Job::Found(group), Work::propose(group, Command::Found(map.initial_slots(group)))));
            return;
        };
        if replica.has_old_accounts {
            due.push((Job::CopyAccounts(group), Work::CopyAccounts(group)));
        }
        // These coordinators seem to be gone. Recovery is safe even if they are not.
        for (&(txn, _), _) in self.open.iter().filter(|(_, left)| left.is_zero()) {
            due.push((Job::Recover(group, txn), Work::Run(Task::Recover(Recovery::new(txn, group)))));
        }
        // What this member sees may be stale, so it reads the map and the group before it changes any member.
        if needs_placing(group, map, seen) {
            due.push((Job::Place(group), Work::Sync(Some(group))));
        }

        // The remaining work needs the commands of level 3. Until then, the leader of the meta group drives the moves.
        if map.level < Level::QUEUES {
            return;
        }
        // A group takes the level of each command, and then stores large values apart. No move has epoch 0, so this
        // command does nothing else. Level 4 changes nothing in a data group, so the group stays at level 3.
        if replica.store.level < Level::QUEUES {
            due.push((Job::Raise(group), Work::propose(group, Command::Discard(0))));
        }
        self.add_due_as_source(group, map, ownership, due);
        // A cancelled move does not wait for its target. The target deletes its copy when the map has dropped the move.
        let copied = ownership.incoming.as_ref().map_or(ownership.epoch, |incoming| incoming.epoch);
        if replica.store.has_copy() && map.has_ended(copied) {
            due.push((Job::Discard(group), Work::propose(group, Command::Discard(copied))));
        }
    }

    /// Adds the work that a move from this group needs.
    fn add_due_as_source<R: Rules>(
        &self,
        group: GroupId,
        map: &Map,
        ownership: &Ownership,
        due: &mut Vec<(Job, Work<R>)>,
    ) {
        let Suspension { epoch, left, rest, resumptions } = self.suspension.unwrap_or_default();
        // Requests must not wait without a limit for a target that is slow or down.
        if left == Some(Duration::ZERO) && R::resumes_slots() {
            due.push((Job::Resume(group), Work::propose(group, Command::Resume(epoch))));
        }

        // The source drives a move, so that it needs the meta group only after the target serves the slots.
        let Some(intent) = map.moves.first().filter(|intent| intent.from == group) else { return };
        // A move that is cancelled or has committed only needs finishing, so it neither rests nor gives up.
        let is_decided =
            map.is_cancelled(epoch) || ownership.has_committed(epoch) || ownership.epoch >= epoch;
        // After a resumption the move rests, so that the requests which have waited can run.
        let may_try = rest.is_zero() && resumptions < RESUMPTIONS_MAX;
        if is_decided || may_try {
            due.push(Work::begin_move(intent, map));
        } else if resumptions == RESUMPTIONS_MAX {
            due.push((Job::GiveUp, Work::change(Change::Cancel { epoch, cause: Cause::TooSlow(group) })));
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
        // The placement is newer than that read, so the members may be older than the placement.
        let unsettled = map.groups[&group].unsettled;
        if unsettled > Some(version) {
            return Some(Work::Sync(Some(group)));
        }

        match change {
            ReplicaChange::Add(member) => Some(Work::AddReplica(group, member)),
            ReplicaChange::Remove(id) => Some(Work::RemoveReplica(group, id)),
            ReplicaChange::Transfer(id) => Some(Work::Transfer(group, id)),
            ReplicaChange::Wait => None,
            ReplicaChange::Settled => {
                // A rebalance may have chosen another leader.
                // That member may be down, so the group settles after a few attempts anyway.
                let chosen = actual.iter().find(|replica| replica.member == map.next_leader(group));
                if let Some(chosen) = chosen
                    && chosen.id != seen.replicas[&group].id
                    && self.transfers < TRANSFERS_MAX
                {
                    self.transfers += 1;
                    return Some(Work::Transfer(group, chosen.id));
                }
                self.transfers = 0;
                Some(Work::change(Change::Settle { group, version: unsettled? }))
            }
        }
    }
}

/// Whether the leader of a group seems to have a step to take towards the replicas in the map.
fn needs_placing(group: GroupId, map: &Map, seen: &Observation) -> bool {
    match next_change(group, map, seen) {
        None | Some((ReplicaChange::Wait, _)) => false,
        // The members are right, but the map may not know that yet.
        Some((ReplicaChange::Settled, _)) => map.groups[&group].unsettled.is_some(),
        Some(_) => true,
    }
}

/// The next change of a group's members, and those members. Only its leader has one.
fn next_change(group: GroupId, map: &Map, seen: &Observation) -> Option<(ReplicaChange, Vec<Replica>)> {
    let placement = map.groups.get(&group)?;
    let own = seen.replicas.get(&group).filter(|own| own.is_leader)?;
    // Neither a vacancy nor a member that has been removed can hold a replica.
    let wanted: Vec<NodeId> = placement.replicas.iter().copied().filter(|id| seen.is_member(*id)).collect();
    let actual = replicas_of(placement, &own.members, &seen.members);
    Some((next_replica_change(&wanted, &actual, own.id), actual))
}
