//! What happens between the groups of a sharded cluster.
//!
//! The shipped coordinator and the work of the control plane run as tasks with stale maps, and may be killed before any
//! step. Clients run the [`Workload`]. An operator moves slots, cancels moves, compacts, and adds and removes groups.
//! After each recovery no lock, record or move is left, the history is strictly serializable, and the bank has its
//! total.
//!
//! The members of different groups are independent here. Replicas move in a [walk] without Raft, which ends each round.

mod late;
mod operator;
mod routing;
mod tasks;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use self::routing::Routed;
use self::tasks::{Envelope, Event, Task, Work};
use super::groups::Groups;
use super::plan::{Plan, Stream, mix};
use super::report::Journal;
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::kv::{KeyRange, View};
use crate::core::raft::NodeId;
use crate::core::random::Random;
use crate::core::shard::control::{Config, Control, Input};
use crate::core::shard::{
    Change, Command, Coordinator, GroupId, Job, Map, Rules, open_transactions, read_map, served_slots,
    slot_of,
};
use crate::core::{host, state_machine};
use crate::sim::control::walk;
use crate::sim::isolation::Transaction;
use crate::sim::isolation::workload::{Counts, Observation, Operation, Workload};
use crate::sim::servers::accounts::root;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::{Property, Situation};

/// The time between groups that one turn takes.
const TICK_MS: u64 = 2;

/// How long the recovery phase, and then the final reads, may take.
const RECOVERY_MS: u64 = 60_000;

/// How often the members look for old transactions and for work in the map.
const MAINTENANCE_MS: u64 = 20;

/// The members that the map lists for each group.
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The member whose control plane runs.
const CONTROLLER: NodeId = NodeId(4);

/// The probabilities of faults between groups, in permille.
#[derive(Clone, Copy, Debug, Default)]
struct Rates {
    /// For each request of a task, and each reply.
    loss: u64,
    delay: u64,
    duplication: u64,
    /// For each step of a task.
    kill: u64,
}

pub(super) struct Shards<R> {
    journal: Journal,
    random: Random,
    rates: Rates,
    /// The seed of the current round, for groups that start in it.
    round: Option<u64>,
    now_ms: u64,
    last_number: u64,
    /// The newest map that any replica has shown.
    map: Map,
    tasks: BTreeMap<u64, Task<R>>,
    /// By their time, and then in the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    /// The requests that have reached their group in this turn, and those that a replica works on.
    arrived: Vec<Envelope>,
    routed: Vec<Routed>,
    /// The position of the holder that is asked first, for each group.
    preferred: BTreeMap<GroupId, usize>,
    /// The commands that each group has been sent, and may get again.
    sent: BTreeMap<GroupId, BTreeSet<Command>>,
    workload: Workload,
    /// What the journal has of the workload's counts.
    counted: Counts,
    /// The map and the last read of each client that has no request in progress.
    idle_clients: Vec<(Map, Option<Observation>)>,
    config: Config,
    control: Control<R>,
    /// The job of each task that the control plane waits for, and the outcomes that it has yet to get.
    jobs: BTreeMap<u64, Job>,
    ended: Vec<Input>,
    /// The quota of each group for the pages of moves, during the faults.
    quota_bytes: u64,
}

impl<R: Rules> Shards<R> {
    pub(super) fn new(plan: &Plan, journal: Journal) -> Shards<R> {
        let mut random = Random::new(plan.stream(Stream::Layer, 0));
        let map = Map::new(random.between(2, 3) as u16, &MEMBERS).expect("the map is valid");
        let config = Config {
            own: CONTROLLER,
            founding: Some(Change::Found { groups: map.groups.len() as u16, members: MEMBERS.to_vec() }),
            abandoned_after: Duration::from_millis(*random.pick(&[MAINTENANCE_MS, 60, 60, 150])),
            suspension_max: Duration::from_millis(*random.pick(&[60, 200, 1000])),
        };
        Shards {
            journal,
            rates: Rates::default(),
            round: None,
            now_ms: 0,
            last_number: 0,
            tasks: BTreeMap::new(),
            events: BTreeMap::new(),
            arrived: Vec::new(),
            routed: Vec::new(),
            sent: BTreeMap::new(),
            preferred: BTreeMap::new(),
            workload: Workload::new(random.next_u64(), random.between(4, 8)),
            counted: Counts::default(),
            idle_clients: (0..random.between(3, 8)).map(|_| (map.clone(), None)).collect(),
            map,
            control: Control::new(config.clone(), BTreeMap::new()),
            config,
            jobs: BTreeMap::new(),
            ended: Vec::new(),
            quota_bytes: *random.pick(&[1000, u64::MAX, u64::MAX]),
            random,
        }
    }

    pub(super) fn history(&self) -> &[Transaction] {
        self.workload.history()
    }

    /// Creates the cluster before its first round, and draws the rates of a fault phase.
    pub(super) fn begin_round<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        self.reseed(seed);
        // Some clusters are founded under faults.
        if self.now_ms == 0 && self.random.chance(800) {
            self.quiesce(groups);
        }
        let mut rate = |most| if self.random.chance(300) { 0 } else { self.random.between(1, most) };
        self.rates = Rates { loss: rate(6), delay: rate(8), duplication: rate(100), kill: rate(20) };
        self.round = Some(seed);
    }

    /// Starts an operation at each idle client, lets the operator act, and advances time by one tick.
    pub(super) fn turn<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        self.reseed(seed);
        for (map, seen) in core::mem::take(&mut self.idle_clients) {
            let operation = self.workload.invoke(seen);
            let caller = groups.start(0).pick_caller(&mut self.random, 800);
            self.start(operation, caller, map);
        }
        self.operate(groups);
        self.tick(groups, TICK_MS);
    }

    /// Waits until nothing is left to do, reads all keys, and checks the history.
    pub(super) fn recover<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        seed: u64,
    ) {
        self.reseed(seed);
        self.rates = Rates::default();
        self.round = None;
        self.quiesce(groups);
        self.read_all_keys(groups);
        if let Some(anomaly) = self.workload.anomalies().first() {
            self.journal.fail(Property::Serializable, format!("{}: {}", anomaly.name, anomaly.witness));
        }
        self.repeat_late(groups);
        self.count_workload();
        self.walk_control_plane(seed);
    }

    /// Reads the keys part by part, so that the history shows every write that has taken effect.
    fn read_all_keys<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        // With the clients set aside, the only idle client is the reader whose request has just ended.
        let clients = core::mem::take(&mut self.idle_clients);
        let deadline_ms = self.now_ms + RECOVERY_MS;
        let mut part = 0;
        while !self.journal.has_failed()
            && let Some(operation) = self.workload.invoke_final_read(part)
        {
            self.start(operation, root(), self.map.clone());
            self.quiesce(groups);
            if matches!(self.idle_clients.pop(), Some((_, Some(_)))) {
                part += 1;
            } else if self.now_ms > deadline_ms {
                self.journal.fail(Property::Progress, "the final reads keep failing".into());
            }
        }
        self.idle_clients = clients;
    }

    /// Adds to the journal what the workload has done since the last call.
    fn count_workload(&mut self) {
        let now = self.workload.counts();
        let before = core::mem::replace(&mut self.counted, now);
        self.journal.count(Situation::Append, now.appends - before.appends);
        self.journal.count(Situation::Transfer, now.transfers - before.transfers);
        self.journal
            .count(Situation::CommitAcrossGroups, now.cross_group_commits - before.cross_group_commits);
        self.journal.count(Situation::Audit, now.audits - before.audits);
        self.journal.count(Situation::UnknownOutcome, now.unknown - before.unknown);
    }

    fn walk_control_plane(&self, seed: u64) {
        let walked = walk::<R>(seed, |action| {
            self.count(Situation::ControlStep);
            self.trace(format_args!("walk: {action:?}"));
        });
        if let Err((property, detail)) = walked {
            self.journal.fail(Property::ControlPlane, format!("{property}: {detail}"));
        }
    }

    fn reseed(&mut self, seed: u64) {
        self.random = Random::new(mix(seed, u64::MAX));
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn count(&self, situation: Situation) {
        self.journal.count(situation, 1);
    }

    fn trace(&self, line: fmt::Arguments<'_>) {
        self.journal.trace(line);
    }

    fn start(&mut self, operation: Operation, caller: Caller, map: Map) {
        let coordinator = Coordinator::new(operation.txn.clone(), operation.invoked);

        // A client mostly keeps its old map, so that requests reach groups that no longer serve their slots.
        let map = if self.random.chance(100) { self.map.clone() } else { map };
        self.spawn(Work::Client(operation.into(), coordinator.into()), None, Some(caller), map);
    }

    /// Advances time, collects the groups' replies, and handles the events that are due.
    fn tick<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
        elapsed_ms: u64,
    ) {
        self.now_ms += elapsed_ms;

        // This tick has crossed a multiple of the interval.
        if self.now_ms % MAINTENANCE_MS < elapsed_ms {
            self.maintain(groups);
        }
        self.collect_replies(groups);
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= self.now_ms) {
            let event = next.remove();
            self.handle(event);
        }
        self.route(groups);
    }

    /// Lets time pass until the sharded cluster is quiescent. It fails the run if that takes too long.
    fn quiesce<E: Flushable, H: host::Rules, M: state_machine::Rules<Shard = R>>(
        &mut self,
        groups: &mut Groups<E, H, M>,
    ) {
        let deadline_ms = self.now_ms + RECOVERY_MS;
        let mut idle_ticks = 0;
        while !self.journal.has_failed() {
            self.tick(groups, MAINTENANCE_MS / 2);
            // A request that is still open after its group has drained may wait for a timer, so a heartbeat interval
            // passes then, and otherwise in every 40th tick.
            idle_ticks = if self.routed.iter().any(Routed::is_overdue) { 0 } else { idle_ticks + 1 };
            groups.settle(idle_ticks % 40 == 0);
            match self.check_quiescent(groups) {
                Ok(()) => return,
                Err(reason) if self.now_ms > deadline_ms => {
                    self.journal
                        .fail(Property::Progress, format!("{RECOVERY_MS} ms after the last fault, {reason}"));
                }
                Err(_) => {}
            }
        }
    }

    /// Checks that no request, move, lock or record is left, and that each group has exactly the slots that the map
    /// gives it and no other keys.
    fn check_quiescent<E: Flushable, H: host::Rules, M: state_machine::Rules>(
        &self,
        groups: &Groups<E, H, M>,
    ) -> Result<(), String> {
        let ensure =
            |holds: bool, reason: fmt::Arguments<'_>| if holds { Ok(()) } else { Err(format!("{reason}")) };
        ensure(!self.map.is_busy(), format_args!("a change of the map is not complete"))?;
        let is_sending = self.events.values().any(|event| matches!(event, Event::Request(..)));
        let is_idle = self.tasks.is_empty() && !is_sending && self.routed.is_empty();
        ensure(is_idle, format_args!("requests are still in progress"))?;
        let map = read_map(groups.all[&0].cluster.reference()).expect(IN_MEMORY);
        ensure(map.as_ref() == Some(&self.map), format_args!("the map still changes"))?;
        for (id, placement) in &self.map.groups {
            let view = groups.all.get(&id.0).ok_or("a group has not started")?.cluster.reference();
            let open = open_transactions(view).expect(IN_MEMORY);
            let slots = served_slots(view).expect(IN_MEMORY);
            ensure(open.is_empty(), format_args!("group {id} has locks or records of {open:?}"))?;
            ensure(
                slots.as_ref() == Some(&placement.slots),
                format_args!("group {id} serves the slots {slots:?}"),
            )?;
            ensure(
                operator::accounts_to_copy(groups, *id).is_none(),
                format_args!("group {id} has old accounts"),
            )?;
            let all = KeyRange::all();
            let mut keys = view.range(&all).map(|found| found.expect(IN_MEMORY).key);
            let stray = keys.find(|key| !placement.slots.contains(slot_of(key)));
            ensure(stray.is_none(), format_args!("group {id} has a key of another group: {stray:?}"))?;
        }
        Ok(())
    }
}
