//! Deterministic simulation of a sharded cluster.
//!
//! Each group is a [`Cluster`](crate::cluster::Cluster) of three production replicas that apply the commands of
//! [`crate::shard`]. The production coordinator, recovery and mover run as tasks with stale maps, and may be killed
//! before any step. Clients run the [`Workload`]. An operator moves slots, compacts, and adds and removes groups.
//!
//! | phase | what happens | what must hold |
//! |---|---|---|
//! | faults | replicas crash and are partitioned; messages are lost, late and duplicated | the invariants of Raft |
//! | recovery | no faults and no new requests | replicas are identical; no lock, record or move is left |
//! | final reads | a client reads all keys | the history is strictly serializable, and the bank has its total |
//!
//! Not simulated: the server's own driver of the procedures, moves of replicas, watches and the engines on disk.

mod tasks;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use self::tasks::{Event, Task, Waiter, Work, change};
use super::group::{ELECTION_MS, Group, IN_MEMORY, REPLICAS};
use super::isolation::workload::{Observation, Operation, Workload};
use super::isolation::{Anomaly, Transaction};
use crate::kv::{KeyRange, View};
use crate::random::Random;
use crate::shard::{
    Change, Command, Coordinator, GroupId, Map, Mover, Recovery, Request, Rules, SLOTS, Slots, TxnId,
    open_transactions, read_map, served_slots, slot_of,
};

/// The step of virtual time. A packet between replicas needs at least one.
const TICK_MS: u64 = 2;

/// The length of the fault phase.
const FAULTS_MS: u64 = 4000;

/// How long the recovery phase, and then the final reads, may take.
const RECOVERY_MS: u64 = 30_000;

/// How often the members look for old transactions and for work in the map.
const MAINTENANCE_MS: u64 = 20;

/// The most data groups that the operator wants.
const GROUPS_MAX: usize = 4;

/// The production rules, except that a move takes several pages although it has few keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SmallPages;

impl Rules for SmallPages {}

/// The probabilities of faults, in permille.
#[derive(Clone, Copy, Debug, Default)]
struct Rates {
    /// For each tick: a crash or a partition in one group.
    replica_fault: u64,
    /// For each packet between replicas.
    packet_loss: u64,
    /// For each request of a task, and each reply.
    loss: u64,
    delay: u64,
    duplication: u64,
    /// For each step of a task.
    kill: u64,
}

/// The result of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The steps of all replicas.
    pub steps: u64,
    /// How often each fault and each situation occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// The transactions on lists.
    pub history: Vec<Transaction>,
    /// What went wrong.
    pub violations: Vec<Anomaly>,
}

/// The simulation of one seed.
pub struct Run<R: Rules = SmallPages> {
    random: Random,
    rates: Rates,
    now_ms: u64,
    last_number: u64,
    groups: BTreeMap<GroupId, Group<R, Option<Waiter>>>,
    /// The newest map that any replica has shown.
    map: Map,
    tasks: BTreeMap<u64, Task<R>>,
    events: BTreeMap<(u64, u64), Event>,
    workload: Workload,
    /// The map and the last read of each client that has no request in progress.
    idle_clients: Vec<(Map, Option<Observation>)>,
    /// When each open transaction counts as abandoned, and how long that takes.
    recover_at_ms: BTreeMap<(GroupId, TxnId), u64>,
    lock_age_ms: u64,
    report: Report,
    trace: Option<Vec<String>>,
}

impl<R: Rules> Run<R> {
    /// Prepares a run. With `is_traced` it keeps a line for every request, reply and fault.
    #[must_use]
    pub fn new(seed: u64, is_traced: bool) -> Run<R> {
        let mut random = Random::new(seed);
        let mut rate = |most| if random.chance(300) { 0 } else { random.between(1, most) };
        let rates = Rates {
            replica_fault: rate(10),
            packet_loss: rate(30),
            loss: rate(6),
            delay: rate(8),
            duplication: rate(100),
            kill: rate(20),
        };
        let map = Map::new(random.between(2, 3) as u16, &REPLICAS).expect("the map is valid");
        Run {
            rates,
            now_ms: 0,
            last_number: 0,
            groups: BTreeMap::from([(GroupId::META, Group::new(&mut random))]),
            tasks: BTreeMap::new(),
            events: BTreeMap::new(),
            workload: Workload::new(random.next_u64(), random.between(4, 8)),
            idle_clients: (0..random.between(3, 8)).map(|_| (map.clone(), None)).collect(),
            map,
            recover_at_ms: BTreeMap::new(),
            lock_age_ms: *random.pick(&[MAINTENANCE_MS, 60, 60, 150]),
            report: Report::default(),
            trace: is_traced.then(Vec::new),
            random,
        }
    }

    /// Runs all phases and checks.
    pub fn run(&mut self) -> Report {
        let outcome = self.run_phases();
        let counts = self.workload.counts();
        self.report.counts.extend([
            ("appends", counts.appends),
            ("transfers", counts.transfers),
            ("cross_group_commits", counts.cross_group_commits),
            ("audits", counts.audits),
            ("unknown_outcomes", counts.unknown),
        ]);
        self.report.steps += self.groups.values().map(Group::steps).sum::<u64>();
        self.report.history = self.workload.history().to_vec();
        self.report.violations = self.workload.anomalies().into_iter().chain(outcome.err()).collect();
        core::mem::take(&mut self.report)
    }

    /// Takes the lines of a traced run.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.trace.take().unwrap_or_default()
    }

    fn run_phases(&mut self) -> Result<(), Anomaly> {
        while self.now_ms < FAULTS_MS {
            for (map, seen) in core::mem::take(&mut self.idle_clients) {
                let operation = self.workload.invoke(seen);
                self.start(operation, map);
            }
            self.inject_fault();
            self.operate();
            self.tick()?;
        }
        self.rates = Rates::default();
        self.quiesce()?;
        let (mut part, deadline_ms) = (0, self.now_ms + RECOVERY_MS);
        while let Some(operation) = self.workload.invoke_final_read(part) {
            self.idle_clients.clear();
            self.start(operation, self.map.clone());
            self.quiesce()?;
            if matches!(self.idle_clients[..], [(_, Some(_))]) {
                part += 1;
            } else if self.now_ms > deadline_ms {
                return Err(Anomaly { name: "no-recovery", witness: "the final reads keep failing".into() });
            }
        }
        Ok(())
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn count(&mut self, name: &'static str) {
        *self.report.counts.entry(name).or_default() += 1;
    }

    fn trace(&mut self, line: fmt::Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>6} {line}", self.now_ms));
        }
    }

    fn start(&mut self, operation: Operation, map: Map) {
        let coordinator = Coordinator::new(operation.txn.clone(), operation.invoked);
        let map = if self.random.chance(100) { self.map.clone() } else { map };
        self.spawn(Work::Client(operation.into(), coordinator.into()), map);
    }

    fn tick(&mut self) -> Result<(), Anomaly> {
        self.now_ms += TICK_MS;
        if self.now_ms.is_multiple_of(MAINTENANCE_MS) {
            self.follow_map();
            self.maintain_groups();
        }
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= self.now_ms) {
            let event = next.remove();
            self.handle(event);
        }
        let mut replies = Vec::new();
        for (id, group) in &mut self.groups {
            replies.extend(group.tick(self.now_ms, self.rates.packet_loss, &mut self.random));
            if let Some(witness) = group.violation(*id) {
                return Err(Anomaly { name: "replica-failure", witness });
            }
        }
        replies.into_iter().for_each(|(waiter, reply)| self.reply(waiter, reply));
        Ok(())
    }

    fn inject_fault(&mut self) {
        if self.random.chance(self.rates.replica_fault) {
            let at = self.random.below(self.groups.len() as u64) as usize;
            let (&id, group) = self.groups.iter_mut().nth(at).expect("the position is in range");
            let heal_ms = self.now_ms + self.random.below(4 * ELECTION_MS);
            let fault = group.inject_fault(heal_ms, &mut self.random);
            self.trace(format_args!("{id:?} has one of the {fault}"));
            self.count(fault);
        }
    }

    /// Now and then asks for a change of the map, or compacts a group.
    fn operate(&mut self) {
        if !self.random.chance(8) {
            return;
        }
        let groups: Vec<GroupId> = self.map.groups.keys().copied().collect();
        let (group, first) = (*self.random.pick(&groups), self.random.below(SLOTS.into()) as u16);
        let call = match self.random.below(6) {
            0 if groups.len() < GROUPS_MAX => {
                change(Change::AddGroup { group: self.map.next_group(), members: REPLICAS.to_vec() })
            }
            1 if groups.len() > 2 => change(Change::RemoveGroup(group)),
            2 | 3 => {
                let Some(running) = self.groups.get(&group) else { return };
                let revision = running.machine(*self.random.pick(&REPLICAS)).engine().position().revision;
                (group, Request::Propose(Command::Compact(revision)))
            }
            _ => change(Change::MoveSlots {
                slots: Slots::range(first..SLOTS.min(first + SLOTS / 3)),
                to: group,
            }),
        };
        self.send(call, None);
    }

    /// The map of any replica of the meta group.
    fn replica_map(&mut self) -> Option<Map> {
        read_map(self.groups[&GroupId::META].machine(*self.random.pick(&REPLICAS)).engine()).expect(IN_MEMORY)
    }

    /// Starts and stops groups as the map says, and runs its first move.
    fn follow_map(&mut self) {
        let Some(map) = self.replica_map() else {
            // The first map lists the initial groups, and a repeated `Found` changes nothing.
            let groups =
                (1..).take_while(|group| !self.map.initial_slots(GroupId(*group)).is_empty()).count();
            return self
                .send(change(Change::Found { groups: groups as u16, members: REPLICAS.to_vec() }), None);
        };
        if map.version > self.map.version {
            let before = core::mem::replace(&mut self.map, map.clone());
            self.trace(format_args!("the map is now {map:?}"));
            before.moves.iter().filter(|old| !map.moves.contains(old)).for_each(|_| self.count("moves"));
            (before.next_group().0..map.next_group().0).for_each(|_| self.count("added_groups"));
            for removed in before.groups.keys().filter(|group| map.is_removed(**group)) {
                self.report.steps += self.groups.remove(removed).map_or(0, |group| group.steps());
                self.count("removed_groups");
            }
        }
        for group in self.map.groups.keys() {
            self.groups.entry(*group).or_insert_with(|| Group::new(&mut self.random));
        }
        let is_running =
            self.tasks.values().any(|task| matches!(task.work, Work::Mover(_) | Work::Retirement(_)));
        // A deposed leader of the meta group may still run its mover.
        if is_running && !self.random.chance(self.rates.duplication / 4) {
            return;
        }
        let retiring =
            map.groups.iter().find(|(_, placement)| placement.is_retiring).map(|(group, _)| *group);
        let mover = map.moves.first().map(|intent| Work::Mover(Mover::new(intent.clone())));
        if let Some(work) = mover.or(retiring.map(Work::Retirement)) {
            self.spawn(work, map);
        }
    }

    /// Gives new groups their slots, and recovers the transactions that have been open for long.
    fn maintain_groups(&mut self) {
        let before = core::mem::take(&mut self.recover_at_ms);
        for id in self.map.groups.keys().copied().collect::<Vec<_>>() {
            let Some(group) = self.groups.get(&id) else { continue };
            let engines = REPLICAS.map(|replica| group.machine(replica).engine());
            let newest = engines.into_iter().max_by_key(|engine| engine.position().applied.index);
            let engine = newest.expect("a group has replicas");
            let open = open_transactions(engine).expect(IN_MEMORY);
            if served_slots(engine).expect(IN_MEMORY).is_none() {
                self.send((id, Request::Propose(Command::Found(self.map.initial_slots(id)))), None);
            }
            for txn in open {
                let mut due_ms = before.get(&(id, txn)).copied().unwrap_or(self.now_ms + self.lock_age_ms);
                if due_ms <= self.now_ms {
                    self.count("recoveries");
                    self.spawn(Work::Recovery(Recovery::new(txn, id)), self.map.clone());
                    due_ms = self.now_ms + ELECTION_MS;
                }
                self.recover_at_ms.insert((id, txn), due_ms);
            }
        }
    }

    fn quiesce(&mut self) -> Result<(), Anomaly> {
        let deadline_ms = self.now_ms + RECOVERY_MS;
        loop {
            (0..MAINTENANCE_MS / TICK_MS).try_for_each(|_| self.tick())?;
            match self.check_quiescent() {
                Ok(()) => return Ok(()),
                Err(reason) if self.now_ms > deadline_ms => {
                    let witness = format!("{RECOVERY_MS} ms after the last fault, {reason}");
                    return Err(Anomaly { name: "no-recovery", witness });
                }
                Err(_) => {}
            }
        }
    }

    /// Checks that no move, lock or record is left, that the replicas of each group are identical, and that each group
    /// has exactly the slots that the map gives it and no other keys.
    fn check_quiescent(&self) -> Result<(), String> {
        let ensure =
            |holds: bool, reason: fmt::Arguments<'_>| if holds { Ok(()) } else { Err(format!("{reason}")) };
        let map = read_map(self.groups[&GroupId::META].machine(REPLICAS[0]).engine()).expect(IN_MEMORY);
        ensure(map.as_ref() == Some(&self.map), format_args!("the map still changes"))?;
        ensure(!self.map.is_busy(), format_args!("a change of the map is not complete: {:?}", self.map))?;
        for (id, placement) in &self.map.groups {
            let engine = self.groups.get(id).ok_or("a group has not started")?.machine(REPLICAS[0]).engine();
            let (open, slots) =
                (open_transactions(engine).expect(IN_MEMORY), served_slots(engine).expect(IN_MEMORY));
            ensure(open.is_empty(), format_args!("group {id} has locks or records of {open:?}"))?;
            ensure(
                slots.as_ref() == Some(&placement.slots),
                format_args!("group {id} serves the slots {slots:?}"),
            )?;
            let all = KeyRange::all();
            let mut keys = engine.range(&all).map(|found| found.expect(IN_MEMORY).key);
            let stray = keys.find(|key| !placement.slots.contains(slot_of(key)));
            ensure(stray.is_none(), format_args!("group {id} has a key of another group: {stray:?}"))?;
        }
        let is_sending = self.events.values().any(|event| matches!(event, Event::Request(..)));
        let is_idle = self.tasks.is_empty() && !is_sending && self.groups.values().all(Group::is_idle);
        ensure(is_idle, format_args!("requests are still in progress"))?;
        let check = |(id, group): (&GroupId, &Group<R, _>)| {
            group.check_convergence().map_err(|reason| format!("group {id} has not converged: {reason}"))
        };
        self.groups.iter().try_for_each(check)
    }
}
