//! The control plane of one member: it decides which replicas to create and delete, and what its leaders owe.
//!
//! [`Control::step`] compares an [`Observation`] with the map, and starts the work that is due. It stores nothing. All
//! work is fenced in the state machines, so a member that only believes that it leads does no harm. Work that fails is
//! found to be due again.
//!
//! | file | decides |
//! |---|---|
//! | `holder` | how a replica on this member bootstraps or joins its group, and when it is deleted |
//! | `leader` | recoveries, moves of slots, and the members of a data group |
//! | `meta` | who takes the replicas of members that are dead or gone |
//! | `observation`, `work` | the inputs; the outputs |
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. The *founders* of a group are its
//! initial voters.
//!
//! # Invariants
//!
//! * A founder bootstraps its group at most once.
//! * No replica is deleted while its group needs it.
//! * Once faults end, every group that has kept a majority gets a leader, and every change finishes or is undone.

mod holder;
mod leader;
mod meta;
mod observation;
mod work;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::time::Duration;

use self::holder::Holder;
use self::leader::Leader;
use self::meta::Relocator;
#[cfg(feature = "server")]
pub(crate) use self::observation::own_replica;
pub(crate) use self::observation::{Member, Observation, ReplicaStatus, StoreStatus, replicas_of};
pub use self::work::Job;
pub(crate) use self::work::{Effect, Exit, Input, Outcome, Share, Task, Work};
use super::map::{Change, GroupId, Map};
use super::rules::{Rules, Shipped};
use crate::core::raft::NodeId;

/// What does not change while a member runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Config {
    pub(crate) own: NodeId,
    /// The [`Change::Found`] of the cluster, if this member bootstraps it.
    pub(crate) founding: Option<Change>,
    /// How long a lock or a record may stay unchanged before its transaction is recovered.
    pub(crate) abandoned_after: Duration,
    /// How long slots may be suspended at a time.
    pub(crate) suspension_max: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Control<R = Shipped> {
    config: Config,
    running: BTreeSet<Job>,
    holders: BTreeMap<GroupId, Holder>,
    /// For each running replica. A follower keeps the timers too, so that an election does not restart them.
    leaders: BTreeMap<GroupId, Leader>,
    relocator: Relocator,
    rules: PhantomData<R>,
}

impl<R: Rules> Control<R> {
    /// `stored` has the groups with a directory, each with the id of its replica if that was ever admitted.
    pub(crate) fn new(config: Config, stored: BTreeMap<GroupId, Option<NodeId>>) -> Control<R> {
        let holders =
            stored.into_iter().map(|(group, id)| (group, id.map_or(Holder::Absent, Holder::Stored)));
        Control {
            config,
            running: BTreeSet::new(),
            holders: holders.collect(),
            leaders: BTreeMap::new(),
            relocator: Relocator::default(),
            rules: PhantomData,
        }
    }

    /// Takes an input. `seen` must be no older than the input.
    pub(crate) fn step(&mut self, input: Input, seen: &Observation) -> Vec<Effect<R>> {
        let mut effects = Vec::new();
        let mut due = Vec::new();
        match (input, seen.map.as_deref()) {
            // Everything else needs the map, which only a member that bootstraps the cluster can create.
            (Input::Tick(_), None) => {
                if let Some(found) = &self.config.founding {
                    due.push((Job::Found(GroupId::META), Work::change(found.clone())));
                }
            }
            (Input::Tick(elapsed), Some(map)) => {
                due = self.due(elapsed, map, seen);
                // Only a move goes on for as long as it takes, so it must be stopped when it is no longer due.
                let is_over =
                    |job: &Job| matches!(job, Job::Move { .. }) && due.iter().all(|(due, _)| due != job);
                effects.extend(self.running.extract_if(.., is_over).map(Effect::Stop));
            }
            (Input::Ended(job, outcome), map) => {
                self.running.remove(&job);
                if let Some(work) = map.and_then(|map| self.follow_up(job, outcome, map, seen)) {
                    due.push((job, work));
                }
            }
            (Input::Exited(group, exit), _) => {
                if let Some(holder) = self.holders.get_mut(&group) {
                    holder.exit(exit);
                }
            }
        }

        // A job is due at every tick until its work shows, but it has only one piece of work under way.
        for (job, work) in due {
            if self.running.insert(job) {
                effects.push(Effect::Start(job, work));
            }
        }
        effects
    }

    /// The first work of each job that is due.
    fn due(&mut self, elapsed: Duration, map: &Map, seen: &Observation) -> Vec<(Job, Work<R>)> {
        let config = &self.config;
        let mut due = Vec::new();

        // A holder exists for each group that the map places here, and stays until its directory is deleted.
        for group in map.groups_at(config.own) {
            self.holders.entry(group).or_insert(Holder::Absent);
        }
        for (&group, holder) in &self.holders {
            if let Some(work) = holder.next(config.own, group, map, false) {
                due.push((Job::Hold(group), work));
            }
        }

        // Followers advance their timers too, so that an election does not restart them.
        self.leaders.retain(|group, _| seen.replicas.contains_key(group));
        for (&group, replica) in &seen.replicas {
            let leader = self.leaders.entry(group).or_default();
            leader.advance(elapsed, config, map, replica);
            due.extend(holder::resize(config.own, group, map, replica));
            // A removed group may have a leader until its replicas are deleted.
            if replica.is_leader && map.groups.contains_key(&group) {
                leader.add_due(group, map, seen, &mut due);
            }
        }

        self.relocator.advance(elapsed, config, map);
        if seen.leads_meta {
            meta::add_due(&self.relocator, map, seen, &mut due);
        }
        due.extend(meta::release(map, seen));
        due
    }

    /// The work that follows an outcome at once.
    fn follow_up(&mut self, job: Job, outcome: Outcome, map: &Map, seen: &Observation) -> Option<Work<R>> {
        match (job, outcome) {
            // If the map still places the group here, the next tick begins with a new holder.
            (Job::Hold(group), Outcome::Deleted) => {
                self.holders.remove(&group);
                None
            }
            (Job::Hold(group), _) => {
                self.holders.get_mut(&group)?.follow_up(self.config.own, group, map, outcome)
            }
            (Job::Place(group), Outcome::Synced(version)) => {
                self.leaders.get_mut(&group)?.place(group, version, map, seen)
            }
            (Job::Relocate, Outcome::Surveyed) => self.relocator.relocate(&self.config, map, seen),
            // The target enforces the accounts, so it may get the slots, unless the move has ended meanwhile.
            (Job::Move { epoch, .. }, Outcome::AccountsCopied) => {
                map.moves.first().filter(|intent| intent.epoch == epoch).map(Work::carry_out)
            }
            // The next tick finds whatever is still due.
            _ => None,
        }
    }
}
