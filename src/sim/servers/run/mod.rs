//! Draws a cluster's settings and actions from a seed.
//!
//! A run is a series of rounds. Each has a fault phase, whose rates are drawn anew and are often zero (swarm testing),
//! and a recovery phase without faults. After the recovery, a write and a read must succeed at every member.
//!
//! Every fourth seed stays at level 1. The others add the events and checks of `features`, and a third of them
//! also those of `repairs`. Two seeds in eight add `regions`, one with repairs and one without.

mod features;
mod regions;
mod repairs;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Action, Call, Cluster, Settings, Situation, Violation, Worker};
use crate::apply::Flushable;
use crate::host::{CLOCK_DRIFT_PERCENT, Reply, Rules, Ticket, Timeouts};
use crate::raft::NodeId;
use crate::raft::progress::Flow;
use crate::random::Random;
use crate::state_machine;

const TIMEOUTS: Timeouts = Timeouts {
    heartbeat: Duration::from_millis(100),
    election: Duration::from_millis(400),
    patience: Duration::from_millis(2000),
};

/// The longest fault phase, in steps.
const FAULT_STEPS_MAX: u64 = 1000;

/// More steps than this while the clocks stand still are a livelock.
const DRAIN_STEPS_MAX: u64 = 100_000;

/// The longest recovery phase, in heartbeat intervals.
const RECOVERY_HEARTBEATS_MAX: u64 = 1200;

/// For how many heartbeat intervals a cluster must be quiescent. After two election timeouts no stale timer is left.
const QUIET_HEARTBEATS: u64 = 9;

/// The most members that are added in one run, and the most requests that wait at once.
const ADDED_MAX: u64 = 4;
const OPEN_REQUESTS_MAX: usize = 12;

/// A kind of random event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Write,
    Read,
    Membership,
    Transfer,
    Abandon,
    Drop,
    Duplicate,
    Reorder,
    Partition,
    Crash,
    DiskFull,
    Stall,
    Pause,
    StaleDirectory,
    CrossedAddresses,
    Upgrade,
    Defragment,
    DamagedSnapshot,
    UnwritableSnapshot,
}

/// Each event with its highest rate, per thousand steps.
const RATES: [(Event, u64); 19] = [
    (Event::Write, 150),
    (Event::Read, 100),
    (Event::Membership, 12),
    (Event::Transfer, 6),
    (Event::Abandon, 30),
    (Event::Drop, 80),
    (Event::Duplicate, 120),
    (Event::Reorder, 80),
    (Event::Partition, 10),
    (Event::Crash, 16),
    (Event::DiskFull, 40),
    (Event::Stall, 20),
    (Event::Pause, 6),
    (Event::StaleDirectory, 12),
    (Event::CrossedAddresses, 6),
    (Event::Upgrade, 3),
    (Event::Defragment, 8),
    (Event::DamagedSnapshot, 20),
    (Event::UnwritableSnapshot, 12),
];

/// Draws the rates of one round.
fn draw_rates<T: Copy, const N: usize>(random: &mut Random, highest: [(T, u64); N]) -> [(T, u64); N] {
    highest.map(|(event, most)| (event, random.below(most + 1) * random.below(2)))
}

fn draw_event<T: Copy>(random: &mut Random, rates: &[(T, u64)]) -> Option<T> {
    let mut point = random.below(1000);
    let drawn = rates.iter().find(|(_, rate)| point.checked_sub(*rate).map(|rest| point = rest).is_none());
    drawn.map(|(event, _)| *event)
}

/// What a run did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The number of actions.
    pub steps: u64,
    /// The number of completed rounds.
    pub rounds: u64,
    /// The number of requests that succeeded.
    pub succeeded: u64,
    /// The number of requests that failed or were rejected.
    pub failed: u64,
    /// How often each situation has occurred.
    pub situations: BTreeMap<Situation, u64>,
    /// The first property that did not hold.
    pub violation: Option<Violation>,
}

/// One seed's simulation.
pub struct Run<E, H, M: state_machine::Rules = state_machine::Shipped> {
    cluster: Cluster<E, H, M>,
    random: Random,
    next_ticket: Ticket,
    /// The members that were added, whether or not they have started.
    added: Vec<NodeId>,
    stalled: BTreeSet<(NodeId, Worker)>,
    has_small_window: bool,
    /// Whether the level may rise.
    has_features: bool,
    /// Whether the cluster replaces dead members by itself.
    has_repairs: bool,
    /// Whether the cluster has regions and lease reads.
    has_regions: bool,
    /// Which clocks are fast in this round, in such a cluster.
    fast_clocks: u64,
    /// The tickets of the latest grants, the newest first.
    leases: Vec<Ticket>,
    report: Report,
    /// The actions since the last [`take_trace`](Run::take_trace), if they are kept.
    trace: Option<Vec<Action>>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Run<E, H, M> {
    /// Draws the settings and starts the cluster. `engine` is empty.
    #[must_use]
    pub fn new(seed: u64, engine: E) -> Self {
        let mut random = Random::new(seed);
        let mut settings =
            Settings { timeouts: TIMEOUTS, ..Settings::new(*random.pick(&[1, 2, 3, 3, 3, 3, 4, 5])) };
        settings.limits.remembered_forwards_max = *random.pick(&[1, 2, 8, 4096]);
        settings.limits.chunk_bytes_max = *random.pick(&[200, 1 << 20]);
        settings.snapshots.every_entries = *random.pick(&[0, 2, 5, 20]);
        settings.snapshots.keep_entries = *random.pick(&[0, 0, 3]);
        settings.ids_per_generation = *random.pick(&[2, 16, settings.ids_per_generation]);
        if seed % 5 == 4 {
            settings.forwards_max = 2;
        }
        let has_small_window = settings.limits.remembered_forwards_max < 100;
        let has_features = seed % 4 != 1;
        if has_features {
            features::draw_settings(&mut random, &mut settings);
        }
        let has_repairs = seed % 4 == 3;
        if has_repairs {
            repairs::draw_settings(&mut random, &mut settings);
        }
        let has_regions = seed % 8 >= 6;
        if has_regions {
            regions::draw_settings(&mut random, &mut settings);
        }
        let cluster = Cluster::new(settings, engine, random.next_u64());
        let (added, stalled, report) = (Vec::new(), BTreeSet::new(), Report::default());
        Run {
            cluster,
            random,
            next_ticket: 0,
            added,
            stalled,
            has_small_window,
            has_features,
            has_repairs,
            has_regions,
            fast_clocks: 0,
            leases: Vec::new(),
            report,
            trace: None,
        }
    }

    /// The same run, which keeps its actions for [`take_trace`](Run::take_trace).
    #[must_use]
    pub fn traced(self) -> Self {
        Run { trace: Some(Vec::new()), ..self }
    }

    /// The actions since the last call, if the run is traced.
    pub fn take_trace(&mut self) -> Vec<Action> {
        self.trace.as_mut().map(core::mem::take).unwrap_or_default()
    }

    /// What has happened so far.
    #[must_use]
    pub fn report(&self) -> Report {
        Report { violation: self.cluster.violation().cloned(), ..self.report.clone() }
    }

    /// Runs one round. Returns whether all properties still hold.
    pub fn round(&mut self) -> bool {
        let repair_rates = self.has_repairs.then(|| draw_rates(&mut self.random, repairs::RATES));
        if self.has_repairs {
            self.await_quiescence(0);
            self.enable_repairs(None);
        }
        let region_rates = self.has_regions.then(|| draw_rates(&mut self.random, regions::RATES));
        let preferred_region = if self.has_regions { self.enable_regions() } else { None };
        let rates = draw_rates(&mut self.random, RATES);
        let feature_rates = self.has_features.then(|| draw_rates(&mut self.random, features::RATES));
        for _ in 0..self.random.between(FAULT_STEPS_MAX / 10, FAULT_STEPS_MAX) {
            if let Some(event) = feature_rates.and_then(|rates| draw_event(&mut self.random, &rates)) {
                self.use_feature(event);
            }
            if let Some(event) = repair_rates.and_then(|rates| draw_event(&mut self.random, &rates)) {
                self.disturb_steward(event);
            }
            if let Some(event) = region_rates.and_then(|rates| draw_event(&mut self.random, &rates)) {
                self.disturb_regions(event);
            }
            match draw_event(&mut self.random, &rates) {
                Some(event) => self.happen(event),
                None => self.progress(),
            }
        }
        if self.has_features && self.random.chance(400) {
            self.upgrade_all();
        }
        self.recover();
        if self.has_regions {
            self.probe_regions(preferred_region);
        }
        if self.random.chance(300) {
            self.stall_leader();
            self.recover();
        }
        if self.has_repairs && self.random.chance(500) {
            self.lose_member();
        }
        self.probe();
        self.report.rounds += 1;
        self.cluster.violation().is_none()
    }

    fn perform(&mut self, action: Action) {
        // It is traced first, in case it panics.
        self.trace.iter_mut().for_each(|trace| trace.push(action));
        if self.cluster.perform(action) {
            self.report.steps += 1;
        } else {
            self.trace.as_mut().and_then(Vec::pop);
        }
        self.cluster.take_situations().into_iter().for_each(|situation| self.count(situation));
        for (_, outcome) in self.cluster.take_replies() {
            match outcome {
                Ok(Reply::Rejected(_)) | Err(_) => self.report.failed += 1,
                Ok(reply) => {
                    self.report.succeeded += 1;
                    self.added.extend(if let Reply::Added(id) = reply { Some(id) } else { None });
                }
            }
        }
    }

    fn count(&mut self, situation: Situation) {
        *self.report.situations.entry(situation).or_default() += 1;
    }

    fn call(&mut self, at: NodeId, call: Call) {
        self.next_ticket += 1;
        self.perform(Action::Call(at, self.next_ticket, call));
    }

    fn start(&mut self, id: NodeId) {
        let random = self.random.next_u64();
        self.perform(Action::Start(id, random));
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| *self.random.pick(all))
    }

    /// Does something that is no fault: delivers a message, lets a worker work, or lets time pass.
    fn progress(&mut self) {
        let work = self.cluster.busy_workers().filter(|busy| !self.stalled.contains(busy));
        let deliveries = self.cluster.busy_links().map(|(link, _)| Action::Deliver(link, 0));
        let actions: Vec<Action> =
            work.map(|(id, worker)| Action::Work(id, worker)).chain(deliveries).collect();
        if let Some(action) = self.pick(&actions).filter(|_| !self.random.chance(15)) {
            self.perform(action);
            return;
        }
        let millis = self.random.between(1, 100);
        let has_passed = self.pass_together(Duration::from_millis(millis));
        for id in self.cluster.members().collect::<Vec<_>>() {
            // Independent clocks drift by up to a quarter.
            let elapsed = Duration::from_micros(millis * self.random.between(750, 1250));
            self.perform(Action::Elapse(id, if has_passed { Duration::ZERO } else { elapsed }));
            if self.cluster.host(id).is_none() && self.random.chance(250) {
                self.start(id);
            }
        }
    }

    fn happen(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let (Some(id), Some(other)) = (self.pick(&members), self.pick(&members)) else { return };
        let leader = self.cluster.leader().unwrap_or(id);
        let busy: Vec<_> = self.cluster.busy_links().collect();
        let is_client = matches!(event, Event::Write | Event::Read | Event::Membership | Event::Transfer);
        match (event, self.pick(&busy)) {
            _ if is_client && self.cluster.open_requests() >= OPEN_REQUESTS_MAX => self.progress(),
            (Event::Write, _) => self.call(id, Call::Write),
            (Event::Read, _) => self.call(id, Call::Read),
            (Event::Transfer, _) => self.call(leader, Call::Transfer(id)),
            (Event::Abandon, _) => {
                let ticket = self.next_ticket.saturating_sub(self.random.below(4));
                self.perform(Action::Abandon(id, ticket));
            }
            (Event::Membership, _) => self.change_members(id, other),
            (Event::Drop, Some((link, _))) => self.perform(Action::Drop(link)),
            (Event::Duplicate, Some((link, _))) => self.perform(Action::Duplicate(link)),
            (Event::Reorder, Some((link, count))) => {
                let position = self.random.below(count as u64) as usize;
                self.perform(Action::Deliver(link, position));
            }
            (Event::Drop | Event::Duplicate | Event::Reorder, None) => self.progress(),
            (Event::Partition, _) => {
                let (is_cut, is_total) = (self.random.chance(400), self.random.chance(700));
                let links = members.iter().flat_map(|peer| [(id, *peer), (*peer, id)]);
                for link in links.filter(|link| is_total || *link == (id, other)) {
                    self.perform(Action::Cut(link, is_cut));
                }
            }
            (Event::Crash, _) => self.crash(id),
            (Event::DiskFull, _) => {
                let (id, is_full) = (*self.random.pick(&[id, leader]), self.random.chance(400));
                self.perform(Action::DiskFull(id, is_full));
            }
            (Event::Stall, _) => {
                let workers =
                    Worker::ALL.into_iter().filter(|worker| self.has_features || *worker != Worker::Watch);
                let worker = (id, *self.random.pick(&workers.collect::<Vec<_>>()));
                if !self.stalled.remove(&worker) && self.stalled.len() < 3 {
                    self.stalled.insert(worker);
                } else if self.random.chance(300) {
                    self.stalled.pop_first();
                }
            }
            (Event::Pause, _) => {
                let pause = Duration::from_millis(self.random.between(100, 2500));
                if !self.pass_together(pause) {
                    self.perform(Action::Elapse(id, pause));
                }
            }
            (Event::StaleDirectory, _) if self.random.chance(500) => self.perform(Action::Copy(id)),
            (Event::StaleDirectory, _) => {
                self.crash(id);
                let action =
                    if self.random.chance(800) { Action::StartFromCopy(id) } else { Action::StartEmpty(id) };
                self.perform(action);
            }
            (Event::CrossedAddresses, _) => self.perform(Action::CrossAddresses(id)),
            (Event::Upgrade, _) if self.has_small_window => {
                self.crash(id);
                // Release 0.1.0 draws from the whole range. Decision 0017 says why the top 2^48 ids are left out.
                let first_id = self.random.below((1u64 << 49).wrapping_neg());
                self.perform(Action::RunOldRelease(id, first_id));
            }
            (Event::Upgrade, _) => {}
            (Event::Defragment, _) => self.call(id, Call::Defragment),
            (Event::DamagedSnapshot, _) => self.perform(Action::DamageSnapshot(leader)),
            (Event::UnwritableSnapshot, _) => {
                let fail = self.random.chance(500);
                self.perform(Action::FailSnapshotWrites(id, fail));
            }
        }
    }

    fn crash(&mut self, id: NodeId) {
        let keep = *self.random.pick(&[0, 0, 1, usize::MAX]);
        self.perform(Action::Crash(id, keep));
    }

    fn change_members(&mut self, at: NodeId, other: NodeId) {
        let added = self.added.clone();
        match (self.random.below(6), self.pick(&added)) {
            (0, _) if (added.len() as u64) < ADDED_MAX => {
                let call = *self.random.pick(&[Call::AddVoter, Call::AddVoter, Call::AddLearner]);
                self.call(at, call);
            }
            (1 | 2, Some(id)) => self.start(id),
            (3, Some(id)) => self.call(at, Call::Promote(id)),
            (4, _) => self.call(at, Call::Update(other)),
            _ => self.call(at, Call::Remove(other)),
        }
    }

    /// Delivers all messages and does all work.
    fn drain(&mut self) {
        for _ in 0..DRAIN_STEPS_MAX {
            let Some(action) = self.cluster.next_unless(|worker| self.stalled.contains(worker)) else {
                return;
            };
            self.perform(action);
            // Most transfers happen here, and are too short for a random event to hit one.
            if let Action::Deliver((follower, leader), _) = action
                && self.is_amid_transfer(leader, follower)
                && self.random.chance(200)
            {
                self.call(leader, Call::Defragment);
            }
        }
        self.cluster.fail_progress("livelock: message delivery does not terminate".into());
    }

    fn is_amid_transfer(&self, leader: NodeId, follower: NodeId) -> bool {
        let progress =
            self.cluster.host(leader).and_then(|host| host.replica().node().progress()?.get(&follower));
        progress.is_some_and(|progress| matches!(progress.flow, Flow::Snapshot { offset: 1.., .. }))
    }

    /// Advances each clock in turn, and lets the cluster react.
    fn pass(&mut self, duration: Duration) {
        // The checks of liveness count on even a slow clock to advance that far.
        let real = (duration * 100 / (100 - CLOCK_DRIFT_PERCENT)) + Duration::from_micros(1);
        let duration = if self.pass_together(real) { Duration::ZERO } else { duration };
        for id in self.cluster.members().collect::<Vec<_>>() {
            self.perform(Action::Elapse(id, duration));
            self.drain();
        }
    }

    /// Ends all faults and waits until the cluster is quiescent.
    fn recover(&mut self) {
        self.stalled.clear();
        for link in self.cluster.cuts().collect::<Vec<_>>() {
            self.perform(Action::Cut(link, false));
        }
        for id in self.cluster.members().collect::<Vec<_>>() {
            self.start(id);
            self.perform(Action::DiskFull(id, false));
            self.perform(Action::FailSnapshotWrites(id, false));
            self.cluster
                .hints(id)
                .into_iter()
                .for_each(|hinted| self.perform(Action::Hint(id, hinted, false)));
        }
        self.pass(TIMEOUTS.heartbeat);
        self.await_quiescence(QUIET_HEARTBEATS - 1);
    }

    /// Waits until the cluster is quiescent, and has been for this many heartbeat intervals.
    fn await_quiescence(&mut self, heartbeats: u64) {
        let mut quiet = 0;
        for _ in 0..RECOVERY_HEARTBEATS_MAX {
            if self.has_features {
                self.upgrade_stopped();
            }
            quiet = if self.cluster.unrest().is_none() { quiet + 1 } else { 0 };
            if quiet > heartbeats || self.cluster.violation().is_some() {
                return;
            }
            self.pass(TIMEOUTS.heartbeat);
        }
        let unrest = self.cluster.unrest().unwrap_or_else(|| "the leader keeps changing".into());
        self.cluster.fail_progress(format!("the cluster does not recover: {unrest}"));
    }

    /// Stalls the leader's log or store in a healthy cluster. Writes must resume within five election timeouts.
    fn stall_leader(&mut self) {
        let Some(host) = self.cluster.leader().and_then(|leader| self.cluster.host(leader)) else { return };
        let (leader, voters) =
            (host.replica().node().id(), host.replica().node().configuration().voters.clone());
        let others: Vec<NodeId> =
            self.cluster.configured().filter(|id| *id != leader && voters.contains(id)).collect();
        let Some(at) = self.pick(&others).filter(|_| 2 * others.len() > voters.len()) else { return };
        let worker = *self.random.pick(&[Worker::Log, Worker::Apply]);
        self.stalled.insert((leader, worker));
        let before = self.report.succeeded;
        for _ in 0..5 * TIMEOUTS.election.div_duration_f32(TIMEOUTS.heartbeat) as u64 {
            self.call(at, Call::Write);
            self.pass(TIMEOUTS.heartbeat);
            if self.report.succeeded > before {
                return;
            }
        }
        self.cluster.fail_progress(format!(
            "no write succeeds at {at} while the {worker:?} worker of {leader} is stalled"
        ));
    }

    /// Requires a write and a read to succeed at every member, without any timeout.
    fn probe(&mut self) {
        for id in self.cluster.configured().collect::<Vec<_>>() {
            for call in [Call::Write, Call::Read] {
                let expected = self.report.succeeded + 1;
                self.call(id, call);
                self.drain();
                if self.report.succeeded < expected {
                    self.cluster
                        .fail_progress(format!("{call:?} does not succeed at {id} in a healthy cluster"));
                }
            }
        }
        self.pass(TIMEOUTS.heartbeat);
        if self.has_features {
            self.probe_features();
        }
        self.cluster.close_round();
    }
}
