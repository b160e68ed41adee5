//! Chooses the next [`Action`] in virtual time, with the delays and losses sampled from the seed.
//!
//! After each step the schedule queues events for new messages, unsynced writes and idle clients. It reads
//! timer deadlines from the members. It also switches between the fault phase and the recovery phase, in
//! which the cluster must become quiescent within [`RECOVERY_MS_MAX`].

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use super::action::{Action, ClientNumber};
use super::coverage::Fault;
use super::events::{Event, EventQueue};
use super::plan::{ELECTION_TIMEOUT_MS, FaultProfile, Load, Nemesis, Round, Span};
use super::system::System;
use crate::core::kv;
use crate::core::raft::{NodeId, Timer};
use crate::core::random::Random;
use crate::core::replica::Replica;
use crate::sim::cluster::links::Link;
use crate::sim::cluster::{Policies, Worker};

/// The virtual time within which the cluster must become quiescent after the last fault: 30 election timeouts.
pub const RECOVERY_MS_MAX: u64 = 30 * ELECTION_TIMEOUT_MS;

/// The number of steps within which the cluster must become quiescent after the last fault. This catches an endless
/// exchange of messages that takes little virtual time.
pub const RECOVERY_STEPS_MAX: u64 = 20_000;

/// The number of client operations that must complete during a recovery phase.
pub(super) const PROBES: u64 = 2;

/// A client's backoff after a failed attempt.
const RETRY_AFTER_MS: Span = (50, 1500);

/// The phase of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Faults are injected.
    Faults,
    /// No faults are injected. The fields hold the time and the counters at the start of the phase.
    Recovery { since_ms: u64, since_step: u64, answered_before: u64 },
}

/// The executed actions, or `None` if the run does not record them.
pub(super) type Record = Option<Vec<Action>>;

/// The scheduler. It makes all random choices about a [`System`]'s actions and their timing.
pub(super) struct Schedule {
    pub(super) random: Random,
    pub(super) now_ms: u64,
    pub(super) phase: Phase,
    pub(super) profile: FaultProfile,
    pub(super) load: Load,
    pub(super) nemesis: Nemesis,
    pub(super) events: EventQueue,
    /// The tickets of the messages on each link, in link order. An event names its message by ticket, because positions
    /// shift.
    tickets: BTreeMap<Link, VecDeque<u64>>,
    next_ticket: u64,
    /// The delivery time of the last message on each FIFO link.
    latest_ms: BTreeMap<Link, u64>,
    /// The members that have a sync scheduled.
    syncing: BTreeSet<NodeId>,
    /// The workers that have a task scheduled.
    working: BTreeSet<(NodeId, Worker)>,
    pub(super) paused_until_ms: BTreeMap<NodeId, u64>,
    /// The time at which each cut link is restored.
    pub(super) cut_until_ms: BTreeMap<Link, u64>,
    /// The members that stay down during this recovery phase.
    pub(super) absent: BTreeSet<NodeId>,
    /// The removed members that had not learned of their removal at the last check.
    pub(super) orphans: BTreeSet<NodeId>,
    pub(super) next_member: u64,
    /// The number of terms that have had a leader.
    leaderships: usize,
    /// The value of `leaderships` when a leader was last about to commit an entry of an earlier term.
    watched_leadership: usize,
    /// The counter from which unique values are generated.
    pub(super) values: u64,
    /// The member to which each client last sent a request.
    pub(super) last_member: BTreeMap<ClientNumber, NodeId>,
    /// The longest recovery phase so far.
    pub(super) longest_recovery_ms: u64,
    pub(super) longest_recovery_steps: u64,
    pub(super) record: Record,
}

impl Schedule {
    pub(super) fn new(mut random: Random, members: u64) -> Schedule {
        let Round { profile, load, nemesis } = Round::sample(&mut random);
        Schedule {
            now_ms: 0,
            phase: Phase::Faults,
            profile,
            load,
            nemesis,
            events: EventQueue::default(),
            tickets: BTreeMap::new(),
            next_ticket: 0,
            latest_ms: BTreeMap::new(),
            syncing: BTreeSet::new(),
            working: BTreeSet::new(),
            paused_until_ms: BTreeMap::new(),
            cut_until_ms: BTreeMap::new(),
            absent: BTreeSet::new(),
            orphans: BTreeSet::new(),
            next_member: members,
            leaderships: 1,
            watched_leadership: 0,
            values: 0,
            last_member: BTreeMap::new(),
            longest_recovery_ms: 0,
            longest_recovery_steps: 0,
            record: None,
            random,
        }
    }

    pub(super) fn sample(&mut self, span: Span) -> u64 {
        let (low, high) = span;
        self.random.between(low, high)
    }

    /// Schedules an event after a delay.
    pub(super) fn after(&mut self, delay_ms: u64, event: Event) {
        let tie = self.random.next_u64();
        self.events.add(self.now_ms + delay_ms, tie, event);
    }

    // --- stepping ------------------------------------------------------------------------------

    /// Processes timers and events until an action has an effect. Returns `false` if none did, because nothing is
    /// scheduled or a check has failed.
    pub(super) fn step<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) -> bool {
        let before = system.steps();
        while system.failure().is_none() && system.steps() == before {
            let timer = self.next_timer(system);
            let Some(time_ms) =
                [timer.map(|(at_ms, ..)| at_ms), self.events.next_ms()].into_iter().flatten().min()
            else {
                return false;
            };
            self.now_ms = self.now_ms.max(time_ms);
            system.advance_to(self.now_ms);
            match timer {
                Some((at_ms, id, timer)) if at_ms <= time_ms => {
                    self.act(system, Action::Timeout { id, timer });
                }
                _ => {
                    if let Some(event) = self.events.pop() {
                        self.handle(system, event);
                    }
                }
            }
        }
        system.steps() > before
    }

    /// The next timer to fire, with its time. The timers of a paused member fire when it resumes.
    fn next_timer<P: Policies, K: kv::Rules>(&self, system: &System<P, K>) -> Option<(u64, NodeId, Timer)> {
        let timers = system.cluster().members().iter().filter_map(|(id, member)| {
            let (deadline_ms, timer) = member.next_deadline_ms()?;
            Some((deadline_ms.max(self.paused_until(*id)), *id, timer))
        });
        timers.min()
    }

    /// The end of a member's pause, or `None` if it is not paused.
    pub(super) fn pause_end_ms(&self, id: NodeId) -> Option<u64> {
        Some(self.paused_until(id)).filter(|until_ms| *until_ms > self.now_ms)
    }

    fn paused_until(&self, id: NodeId) -> u64 {
        self.paused_until_ms.get(&id).copied().unwrap_or(0)
    }

    /// Executes an action and schedules the events that follow from it. Returns `false` if it had no effect.
    pub(super) fn act<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        action: Action,
    ) -> bool {
        // Record the action first. If a member panics, the record must end with the action that caused it.
        if let Some(record) = &mut self.record {
            record.push(action.clone());
        }
        let acted = system.perform(&action);
        if acted {
            self.schedule_consequences(system, &action);
        } else if let Some(record) = &mut self.record {
            record.pop();
        }
        acted
    }

    /// Schedules what follows from an executed action: new messages, syncs and work, and the next turn of each idle
    /// client.
    fn schedule_consequences<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        action: &Action,
    ) {
        match action {
            Action::Deliver { link, position } | Action::Drop { link, position } => {
                if let Some(tickets) = self.tickets.get_mut(link) {
                    tickets.remove(*position as usize);
                }
            }
            Action::Cut(links) => {
                for link in links {
                    self.tickets.remove(link);
                }
            }
            Action::Retire(id) => self.tickets.retain(|(from, to), _| from != id && to != id),
            _ => {}
        }

        if let Some(id) = action.member() {
            self.schedule_pending(system, id);
        } else if let Action::Duplicate { link: (from, _), .. } = action {
            self.schedule_messages(system, *from);
        }

        self.watch_leader(system);
        for client in system.take_idle_clients() {
            let mut pause_ms = self.sample(self.load.think_ms);
            if system.client(client).current.is_some() {
                // The attempt failed, possibly without any time passing, so back off before the retry.
                pause_ms += self.sample(RETRY_AFTER_MS);
            }
            self.after(pause_ms, Event::ClientReady(client));
        }
    }

    /// Schedules leader failures at two critical moments: just after an election, and just before the leader commits an
    /// entry of an earlier term.
    fn watch_leader<P: Policies, K: kv::Rules>(&mut self, system: &System<P, K>) {
        let leaderships = system.cluster().ledger().leaders().len();
        let is_new = leaderships > self.leaderships;
        self.leaderships = leaderships;
        if self.phase != Phase::Faults || self.nemesis.fail_new_leader == 0 {
            return;
        }

        if is_new && self.random.chance(self.nemesis.fail_new_leader) {
            let at_once = self.random.chance(500);
            let delay_ms = if at_once { 0 } else { self.random.between(0, 3 * self.profile.latency_ms.1) };
            self.after(delay_ms, Event::FailLeader);
        }
        if self.watched_leadership < leaderships && has_earlier_entry_on_majority(system) {
            self.watched_leadership = leaderships;
            if self.random.chance(self.nemesis.fail_new_leader) {
                self.after(0, Event::FailLeader);
            }
        }
    }

    /// Schedules the events for a member's new messages, unsynced writes and background tasks.
    fn schedule_pending<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        self.schedule_messages(system, id);
        self.schedule_sync(system, id);
        self.schedule_work(system, id);
    }

    /// Gives each new message of `from` a ticket, which identifies it on its link, and samples its delay and whether it
    /// is lost.
    fn schedule_messages<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, from: NodeId) {
        for (link, count) in system.cluster.links().from(from) {
            let tickets = self.tickets.entry(link).or_default();
            while tickets.len() < count {
                let ticket = self.next_ticket;
                self.next_ticket += 1;
                tickets.push_back(ticket);

                let mut delay_ms = self.random.between(self.profile.latency_ms.0, self.profile.latency_ms.1);
                if self.random.chance(self.profile.delay) {
                    system.coverage.fault(Fault::Delay);
                    delay_ms += self.random.between(self.profile.delay_ms.0, self.profile.delay_ms.1);
                } else if self.profile.is_fifo {
                    let latest_ms = self.latest_ms.entry(link).or_default();
                    *latest_ms = (*latest_ms).max(self.now_ms + delay_ms);
                    delay_ms = *latest_ms - self.now_ms;
                }

                let is_lost = self.random.chance(self.profile.loss);
                // A FIFO link also keeps the order of messages that are due in the same millisecond.
                let tie = if self.profile.is_fifo { ticket } else { self.random.next_u64() };
                self.events.add(self.now_ms + delay_ms, tie, Event::Message { link, ticket, is_lost });
            }
        }
    }

    fn schedule_sync<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        let Some(member) = system.cluster().members().get(&id) else { return };
        if member.disk().pending() == 0 || member.replica().is_none() || !self.syncing.insert(id) {
            return;
        }
        let delay_ms = self.sample_duration(system, [Fault::StuckDisk, Fault::SlowDisk]);
        self.after(delay_ms, Event::Sync(id));
    }

    fn schedule_work<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        for worker in Worker::ALL {
            let has_work = system.cluster().members().get(&id).is_some_and(|member| member.has_work(worker));
            if has_work && self.working.insert((id, worker)) {
                let delay_ms = self.sample_duration(system, [Fault::SlowWork; 2]);
                self.after(delay_ms, Event::Work(id, worker));
            }
        }
    }

    /// Samples the duration of a sync or a background task. `faults` are the counters for a stuck one and a slow one.
    fn sample_duration<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        faults: [Fault; 2],
    ) -> u64 {
        let delay_ms = self.sample(self.profile.sync_ms);
        let [stuck, slow] = faults;
        if self.random.chance(self.profile.stuck_sync) {
            system.coverage.fault(stuck);
            return delay_ms + self.random.between(ELECTION_TIMEOUT_MS, 10 * ELECTION_TIMEOUT_MS);
        }
        if self.random.chance(self.profile.slow_sync) {
            system.coverage.fault(slow);
            return delay_ms + self.random.between(20, ELECTION_TIMEOUT_MS / 2);
        }
        delay_ms
    }

    // --- events --------------------------------------------------------------------------------

    fn handle<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, event: Event) {
        match event {
            Event::Message { link, ticket, is_lost } => self.deliver_or_drop(system, link, ticket, is_lost),
            Event::Sync(id) => self.sync(system, id),
            Event::Work(id, worker) => self.work(system, id, worker),
            Event::ClientReady(client) => self.run_client(system, client),
            Event::ClientTimeout { client, operation } => self.time_out(system, client, operation),
            Event::Restart(id) => self.restart(system, id),
            Event::Restore(links) => self.restore_links(system, links),
            Event::Nemesis => self.inject_fault(system),
            Event::FailLeader => self.fail_leader(system),
            Event::Repair => self.repair(system),
        }
    }

    /// Restores those of `links` whose outage is over.
    fn restore_links<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, mut links: Vec<Link>) {
        // A later cut may have extended the outage of some of these links.
        links.retain(|link| self.cut_until_ms.get(link).is_some_and(|until_ms| *until_ms <= self.now_ms));
        if links.is_empty() {
            return;
        }
        for link in &links {
            self.cut_until_ms.remove(link);
        }
        system.coverage.fault(Fault::Heal);
        self.act(system, Action::Restore(links));
    }

    /// Delivers or drops a message that is due, and sometimes duplicates it. A message to a paused member waits.
    fn deliver_or_drop<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        link: Link,
        ticket: u64,
        is_lost: bool,
    ) {
        let Some(position) = self.tickets.get(&link).and_then(|tickets| tickets.binary_search(&ticket).ok())
        else {
            // The message is gone, because its link was cut or its member was deleted.
            return;
        };
        let until_ms = self.paused_until(link.1);
        if until_ms > self.now_ms {
            return self.events.add(until_ms, ticket, Event::Message { link, ticket, is_lost });
        }

        let position = position as u32;
        if is_lost {
            system.coverage.fault(Fault::Loss);
            self.act(system, Action::Drop { link, position });
            return;
        }
        if self.random.chance(self.profile.duplication) {
            system.coverage.fault(Fault::Duplication);
            self.act(system, Action::Duplicate { link, position });
        }
        if position > 0 {
            system.coverage.fault(Fault::Reordering);
        }
        self.act(system, Action::Deliver { link, position });
    }

    /// Makes all or some of a member's pending writes durable. A paused member syncs when its pause ends.
    fn sync<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        let until_ms = self.paused_until(id);
        if until_ms > self.now_ms {
            return self.after(until_ms - self.now_ms, Event::Sync(id));
        }
        self.syncing.remove(&id);
        let Some(member) = system.cluster().members().get(&id) else { return };
        let pending = member.disk().pending() as u64;
        if pending == 0 || member.replica().is_none() {
            // The member has crashed since the sync was scheduled.
            return;
        }
        let is_partial = self.random.chance(self.profile.partial_sync);
        let count = if is_partial { self.random.between(1, pending) } else { pending } as u32;
        self.act(system, Action::Sync { id, count });
    }

    fn work<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId, worker: Worker) {
        let until_ms = self.paused_until(id);
        if until_ms > self.now_ms {
            return self.after(until_ms - self.now_ms, Event::Work(id, worker));
        }
        self.working.remove(&(id, worker));
        self.act(system, Action::Work { id, worker });
    }

    /// Restarts a member that is down, unless it must stay down during recovery. It may crash again at once.
    pub(super) fn restart<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        let is_down = system.cluster().members().get(&id).is_some_and(|member| member.replica().is_none());
        if !is_down || self.absent.contains(&id) {
            return;
        }
        system.coverage.fault(Fault::Restart);
        self.syncing.remove(&id);
        for worker in Worker::ALL {
            self.working.remove(&(id, worker));
        }
        self.paused_until_ms.remove(&id);

        if self.random.chance(self.profile.backups) {
            self.act(system, Action::BackUp(id));
        }
        self.act(system, Action::Restart(id));
        if self.random.chance(self.profile.crash_at_start) {
            system.coverage.fault(Fault::CrashDuringRestart);
            self.crash(system, id);
        }
    }

    // --- phases --------------------------------------------------------------------------------

    /// Starts the first round.
    pub(super) fn begin<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        let ids: Vec<NodeId> = system.cluster().members().keys().copied().collect();
        for id in ids {
            self.schedule_pending(system, id);
        }
        self.start_clients(system);
    }

    /// Starts the fault phase of a later round, with newly sampled rates.
    pub(super) fn begin_faults<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        self.phase = Phase::Faults;
        let round = Round::sample(&mut self.random);
        self.profile = round.profile;
        self.load = round.load;
        self.nemesis = round.nemesis;

        let absent = core::mem::take(&mut self.absent);
        for id in absent {
            self.after(1, Event::Restart(id));
        }
        self.start_clients(system);
    }

    fn start_clients<P: Policies, K: kv::Rules>(&mut self, system: &System<P, K>) {
        for number in 0..system.clients().len() {
            let think_ms = self.sample(self.load.think_ms);
            self.after(think_ms, Event::ClientReady(number as ClientNumber));
        }
        self.after(1, Event::Nemesis);
    }

    /// Starts the recovery phase. Links are restored, clocks run at the correct rate, and in-flight messages are
    /// delivered. Crashed members restart, except for a set whose absence the cluster can tolerate.
    pub(super) fn begin_recovery<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        // A fault may have lost an earlier request, so cancel them all. Every later request must be answered without a
        // timeout.
        for number in 0..system.clients().len() {
            self.act(system, Action::GiveUp { client: number as ClientNumber });
        }

        let since_ms = self.now_ms;
        let since_step = system.steps();
        self.phase = Phase::Recovery { since_ms, since_step, answered_before: system.work().answered };
        self.profile = FaultProfile::healthy();
        self.load.think_ms = (0, 10);
        self.load.timeout_ms = (ELECTION_TIMEOUT_MS, 2 * ELECTION_TIMEOUT_MS);
        self.load.hedging = 0;

        self.events.clear();
        self.syncing.clear();
        self.working.clear();
        self.latest_ms.clear();
        self.paused_until_ms.clear();
        self.cut_until_ms.clear();
        let cuts: Vec<Link> = system.cluster().links().cuts().collect();
        if !cuts.is_empty() {
            self.act(system, Action::Restore(cuts));
        }

        self.absent = self.choose_absent(system);
        let ids: Vec<NodeId> = system.cluster().members().keys().copied().collect();
        for id in &ids {
            self.act(system, Action::SetClockRate { id: *id, permille: 1000 });
            if self.absent.contains(id) && system.cluster().replica(*id).is_some() {
                self.crash(system, *id);
            }
            self.restart(system, *id);
        }
        self.orphans = Schedule::find_orphans(system);

        // The event queue was cleared, so reschedule everything that is pending, with new tickets.
        self.tickets.clear();
        for id in ids {
            self.schedule_pending(system, id);
        }
        for number in 0..system.clients().len() {
            self.after(1, Event::ClientReady(number as ClientNumber));
        }
        self.after(ELECTION_TIMEOUT_MS, Event::Repair);
    }

    /// Whether the recovery phase is over. It ends when the system is quiescent, or with a liveness failure when it
    /// exceeds its limits.
    pub(super) fn is_recovery_over<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) -> bool {
        let Phase::Recovery { since_ms, since_step, answered_before } = self.phase else { return false };
        let is_probed = system.work().answered >= answered_before + PROBES;
        if system.failure().is_some() {
            return true;
        }

        let recovery_ms = self.now_ms - since_ms;
        let recovery_steps = system.steps() - since_step;
        let is_late = recovery_ms > RECOVERY_MS_MAX || recovery_steps > RECOVERY_STEPS_MAX;
        // Skip the full quiescence check in the common case that messages are still in flight.
        let may_be_quiescent = is_probed && system.cluster().links().is_empty();
        if !is_late && !may_be_quiescent {
            return false;
        }

        match system.why_not_quiescent() {
            None if is_probed => {
                self.longest_recovery_ms = self.longest_recovery_ms.max(recovery_ms);
                self.longest_recovery_steps = self.longest_recovery_steps.max(recovery_steps);
                true
            }
            reason if is_late => {
                let reason = reason.unwrap_or_else(|| "the clients completed too few operations".into());
                let detail = format!(
                    "not recovered {recovery_ms} ms and {recovery_steps} steps after the last fault: {reason}"
                );
                system.fail("liveness", detail);
                true
            }
            _ => false,
        }
    }
}

/// Whether the next entry to commit is from an earlier term and is already on a majority. This is the situation in
/// Figure 8 of the Raft paper.
fn has_earlier_entry_on_majority<P: Policies, K: kv::Rules>(system: &System<P, K>) -> bool {
    let leader = system.cluster().leader().and_then(|id| system.cluster().replica(id));
    let Some(node) = leader.map(Replica::node) else { return false };
    let Some(progress) = node.progress() else { return false };
    let next = node.commit_index().next();
    let is_from_earlier_term = node.log().term_at(next).is_some_and(|term| term < node.term());
    if !is_from_earlier_term {
        return false;
    }

    let voters = &node.configuration().voters;
    let followers =
        progress.iter().filter(|(id, follower)| voters.contains(id) && follower.match_index >= next);
    followers.count() + 1 > voters.len() / 2
}
