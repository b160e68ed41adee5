//! One Raft group of a run, with its clients, its operator and its faults.
//!
//! Each file below adds the events of one feature, and its checks of progress. The clients that run a protocol of the
//! API (`locks`, `renewals`, `transactions`, `integrity`) take one step in each turn.

mod crowd;
mod faults;
mod features;
mod integrity;
mod locks;
mod quotas;
mod recovery;
mod regions;
mod renewals;
mod repairs;
mod requests;
mod settings;
mod transactions;
mod users;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use self::integrity::Comparison;
use self::locks::Locks;
use self::renewals::Renewals;
pub(super) use self::requests::{Answer, Home};
use self::transactions::Transaction;
use super::plan::{Feature, Features, Plan, QUOTA_BYTES, Stream, mix};
use super::report::Journal;
use super::verdicts::Verdicts;
use crate::core::apply::Flushable;
use crate::core::host::{Reply, Rules, Ticket};
use crate::core::kv::View;
use crate::core::machine::Level;
use crate::core::raft::{Bytes, Entry, Index, NodeId, Payload};
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::servers::commands::{kind, read_command};
use crate::sim::servers::engine::meta;
use crate::sim::servers::events::OPTIONS;
use crate::sim::servers::{Action, Call, Cluster, Property, Situation, WatchClient, Worker};

/// The most requests that wait at once, beside those between groups.
const OPEN_REQUESTS_MAX: usize = 12;

/// For how many heartbeat intervals the clients of a healthy group may stay busy. This outlasts several leases.
const CLIENT_HEARTBEATS_MAX: u64 = 600;

/// How often each kind of event happens in one round, per thousand turns.
#[derive(Clone, Default)]
struct Rates {
    faults: Vec<(faults::Event, u64)>,
    features: Vec<(features::Event, u64)>,
    repairs: Vec<(repairs::Event, u64)>,
    regions: Vec<(regions::Event, u64)>,
    users: Vec<(users::Event, u64)>,
    locks: Vec<(locks::Event, u64)>,
    /// How many further steps of work each turn has. The requests between groups need many.
    burst: u64,
}

/// Draws the rates of one round. Each event is off in about half of the rounds, so that no frequent event masks a rare
/// one.
fn draw_rates<T: Copy, const N: usize>(random: &mut Random, highest: [(T, u64); N]) -> Vec<(T, u64)> {
    highest.map(|(event, most)| (event, random.below(most + 1) * random.below(2))).into()
}

/// Draws at most one event. Each takes a span of the numbers below 1000 that is as long as its rate.
fn draw_event<T: Copy>(random: &mut Random, rates: &[(T, u64)]) -> Option<T> {
    let mut point = random.below(1000);
    for &(event, rate) in rates {
        if point < rate {
            return Some(event);
        }
        point -= rate;
    }
    None
}

#[derive(Clone)]
pub(super) struct Group<E, H, M: state_machine::Rules> {
    pub(super) cluster: Cluster<E, H, M>,
    pub(super) verdicts: Verdicts,
    number: u16,
    features: Features,
    pub(super) journal: Journal,
    random: Random,
    rates: Rates,
    next_ticket: Ticket,
    /// The number of successful calls, without those of `awaited`.
    succeeded: u64,
    /// The requests whose answer a client will take, each with its member.
    awaited: BTreeMap<Ticket, NodeId>,
    answers: BTreeMap<Ticket, Answer<E>>,
    /// The last entry that was counted.
    followed: Index,
    /// The committed entries that the links have not checked yet, if the run has links.
    pub(super) committed: Vec<Entry<Bytes>>,
    /// The members' time in microseconds since 1970.
    pub(super) now_micros: u64,
    /// The features that have taken effect since the first fault of the phase.
    used: Option<BTreeSet<Feature>>,
    is_fault_phase: bool,
    /// Whether members may run with different flags.
    is_reconfigured: bool,
    watch_clients: [WatchClient; 4],
    /// The members that were added, whether or not they have started.
    added: Vec<NodeId>,
    stalled: BTreeSet<(NodeId, Worker)>,
    /// The links whose senders were told how their entries get through.
    reported: BTreeSet<(NodeId, NodeId)>,
    /// Which clocks are fast in this round, and where the leader should be, if the group has regions.
    fast_clocks: u64,
    preferred_region: Option<u64>,
    /// The tickets of the latest grants, the newest first.
    leases: Vec<Ticket>,
    /// The version of the accounts at each user's latest login.
    logins: BTreeMap<&'static str, u64>,
    locks: Locks,
    renewals: Option<Renewals>,
    transaction: Option<Transaction<E>>,
    comparison: Option<Comparison>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Starts a group. It has no faults before its first [round](Group::begin_round).
    pub(super) fn new(number: u16, plan: &Plan, engine: E, journal: Journal) -> Self {
        let mut random = Random::new(mix(plan.stream(Stream::Settings, number.into()), 1));
        let settings = plan.settings(number);
        let mut features = plan.features.clone();
        if settings.is_data_group {
            features.0.remove(&Feature::Repairs);
        }
        Group {
            cluster: Cluster::new(settings, engine, random.next_u64()),
            verdicts: Verdicts::new(plan.stream(Stream::Verdicts, number.into()), journal.clone()),
            // Half of the clients have the options that give the most to check.
            watch_clients: [0, 1, 2, 3]
                .map(|keys| keys + 4 * (random.below(OPTIONS) * random.below(2)) as u8),
            is_reconfigured: false,
            number,
            features,
            journal,
            random,
            rates: Rates::default(),
            next_ticket: 0,
            succeeded: 0,
            awaited: BTreeMap::new(),
            answers: BTreeMap::new(),
            followed: Index::ZERO,
            committed: Vec::new(),
            now_micros: 0,
            used: None,
            is_fault_phase: false,
            added: Vec::new(),
            stalled: BTreeSet::new(),
            reported: BTreeSet::new(),
            fast_clocks: 0,
            preferred_region: None,
            leases: Vec::new(),
            logins: BTreeMap::new(),
            locks: Locks::default(),
            renewals: None,
            transaction: None,
            comparison: None,
        }
    }

    fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    /// Whether the run has more than one Raft group.
    fn has_groups(&self) -> bool {
        self.has(Feature::Shards) || self.has(Feature::Links)
    }

    /// Whether the log has reached level 2.
    fn has_history(&self) -> bool {
        meta(self.cluster.reference()).level >= Level::HISTORY
    }

    /// Begins the stream of random numbers for one purpose.
    fn reseed(&mut self, seed: u64, purpose: u64) {
        self.random = Random::new(mix(seed, u64::from(self.number) << 8 | purpose));
    }

    /// Turns the features on, and draws the rates of a fault phase.
    pub(super) fn begin_round(&mut self, seed: u64) {
        self.reseed(seed, 0);
        let burst = u64::from(self.has_groups());
        let random = &mut self.random;
        self.rates = Rates {
            faults: draw_rates(random, faults::RATES),
            features: draw_rates(random, features::RATES),
            repairs: draw_rates(random, repairs::RATES),
            regions: draw_rates(random, regions::RATES),
            users: draw_rates(random, users::RATES),
            locks: draw_rates(random, locks::RATES),
            burst: *random.pick(&[8, 20, 60]) * burst + *random.pick(&[0, 0, 0, 3]),
        };
        // A request across groups needs all of them, so most groups are spared the faults that last.
        if self.random.chance(650) && self.has_groups() {
            self.rates.faults.retain(|(event, _)| !event.lasts());
        }
        self.fast_clocks = self.random.next_u64();
        if self.has(Feature::Repairs) {
            self.reseed(seed, 1);
            self.await_quiescence(0);
            self.enable_repairs(None);
        }
        if self.has(Feature::LeaseReads) {
            self.reseed(seed, 2);
            self.enable_regions();
        }
        if self.has(Feature::Users) {
            self.reseed(seed, 3);
            self.enable_users();
        }
        self.is_fault_phase = true;
    }

    /// One turn of a fault phase: at most one event of each feature, and a fault or a step of work.
    pub(super) fn turn(&mut self, seed: u64) {
        self.reseed(seed, 0);
        if let Some(event) = draw_event(&mut self.random, &self.rates.features) {
            self.use_feature(event);
        }
        if self.takes_turn(seed, Feature::Repairs)
            && let Some(event) = draw_event(&mut self.random, &self.rates.repairs)
        {
            self.disturb_steward(event);
        }
        if self.takes_turn(seed, Feature::LeaseReads)
            && let Some(event) = draw_event(&mut self.random, &self.rates.regions)
        {
            self.disturb_regions(event);
        }
        if self.takes_turn(seed, Feature::Users)
            && let Some(event) = draw_event(&mut self.random, &self.rates.users)
        {
            self.use_accounts(event);
        }
        if self.takes_turn(seed, Feature::Locks)
            && let Some(event) = draw_event(&mut self.random, &self.rates.locks)
        {
            self.use_lock(event);
        }
        if self.takes_turn(seed, Feature::Quotas)
            && let Some(event) = draw_event(&mut self.random, &quotas::RATES)
        {
            self.use_quotas(event);
        }

        self.reseed(seed, 1);
        match draw_event(&mut self.random, &self.rates.faults) {
            Some(event) => self.happen(event),
            None => self.progress(),
        }
        for _ in 0..self.rates.burst {
            let Some(action) = self.pick_work() else { break };
            self.perform(action);
        }
        self.reseed(seed, 2);
        self.step_clients();
        if let Some(id) = self.late_member() {
            // The moment between the append of a `Raise` and its effect is short.
            let is_raising = self.cluster.has_appended_raise() && !self.has_history();
            if self.random.chance(if is_raising { 100 } else { 1 }) {
                self.start(id);
            }
        }
    }

    /// The initial member that has not started yet.
    fn late_member(&self) -> Option<NodeId> {
        self.cluster.settings().late_member.filter(|id| !self.cluster.has_started(*id))
    }

    /// Whether the run has a feature. If so, switches to that feature's own stream of random numbers, so that the
    /// shrinker can leave out one feature without shifting the draws of the others.
    fn takes_turn(&mut self, seed: u64, feature: Feature) -> bool {
        if !self.has(feature) {
            return false;
        }
        self.reseed(seed, 3 + feature as u64);
        true
    }

    /// Returns whether a client is still busy.
    fn step_clients(&mut self) -> bool {
        // `|` does not short-circuit, so every client takes its step.
        self.step_locks() | self.step_renewals() | self.step_transaction() | self.step_comparison()
    }

    /// Ends the fault phase, and waits until the group is quiescent and its clients have their answers.
    pub(super) fn end_faults(&mut self, seed: u64) {
        self.reseed(seed, 0);
        self.is_fault_phase = false;
        self.cluster.settings_mut().set_quota(QUOTA_BYTES);

        // Record which features have taken effect together. Level 1 has no event of its own, and always counts.
        let mut used = self.used.take().unwrap_or_default();
        used.insert(Feature::Level1);
        used.retain(|feature| self.has(*feature));
        self.journal
            .report()
            .pairs
            .extend(Feature::pairs().filter(|(a, b)| used.contains(a) && used.contains(b)));

        if let Some(id) = self.late_member() {
            // The others must reach their level alone. After a change of members, they may not be a quorum.
            if !self.has(Feature::Membership) {
                self.recover();
            }
            self.start(id);
        }
        // Links need level 2 in every cluster.
        if self.has(Feature::Upgrades) && (self.random.chance(400) || self.has(Feature::Links)) {
            self.upgrade_all();
        }
        self.recover();
        self.align_settings();
        self.end_quotas();
        // A member whose addition ended during the recovery has not started, and may hold the level back.
        if self.has(Feature::Links) && !self.has_history() {
            self.upgrade_all();
            self.recover();
        }
        if self.has(Feature::LeaseReads) {
            self.probe_regions();
        }

        // The clients that run a protocol must all finish once the faults have ended.
        for waited in 0.. {
            if !self.step_clients() || self.journal.has_failed() {
                return;
            } else if waited == CLIENT_HEARTBEATS_MAX {
                return self.fail_progress(format!("a client does not finish: {:?}", self.locks));
            }
            self.beat();
        }
    }

    /// Checks that a healthy group makes progress, and forgets its history. `is_thorough` adds the checks that take
    /// long.
    pub(super) fn end_round(&mut self, is_thorough: bool) {
        self.await_quiescence(0);
        if !self.journal.has_failed()
            && let Err(violation) = self.verdicts.check_recovery(&self.cluster)
        {
            self.fail(violation.property, violation.detail);
        }
        if is_thorough && self.random.chance(300) {
            self.stall_leader();
            self.recover();
        }
        if is_thorough && self.has(Feature::Repairs) && self.has_history() && self.random.chance(500) {
            self.lose_member();
        }
        self.probe();
        self.probe_features(is_thorough);
        self.probe_comparisons();
        self.forget_answers();
        self.cluster.close_round();
        self.observe();
    }

    /// Carries out an action, and records it if it had anything to do.
    fn perform(&mut self, action: Action) {
        self.verdicts.prepare(&self.cluster, action);
        let is_done = self.step(format_args!("{action}"), |cluster| cluster.perform(action));
        if let Err(violation) = self.verdicts.follow(&self.cluster, action) {
            self.fail(violation.property, violation.detail);
        }
        if is_done {
            let is_crash = matches!(action, Action::Crash(..));
            self.journal.count(Situation::MemberCrashed, is_crash.into());

            // Features count as used only from the first fault on.
            if self.is_fault_phase && action.is_fault() {
                self.used.get_or_insert_default();
            }
            // A random stall would hardly ever hit the moment at which the host may still change its goal.
            if let Action::Work(id, Worker::Copy) = action
                && self.is_fault_phase
                && self.cluster.has_unreported_copy(id)
                && self.random.chance(300)
            {
                self.stalled.insert((id, Worker::Copy));
            }
        }
    }

    /// Traces and takes one step of the cluster. Returns whether the step had anything to do.
    fn step(&mut self, line: fmt::Arguments<'_>, step: impl FnOnce(&mut Cluster<E, H, M>) -> bool) -> bool {
        // It is traced first, in case it panics.
        self.trace(line);
        let is_done = step(&mut self.cluster);
        if is_done {
            self.journal.report().steps += 1;
        } else {
            self.journal.retract();
        }
        // The start of the cluster may have failed before the first step.
        if is_done || self.cluster.violation().is_some() {
            self.observe();
        }
        is_done
    }

    fn trace(&self, line: fmt::Arguments<'_>) {
        if self.has_groups() {
            self.journal.trace(format_args!("group {}: {line}", self.number));
        } else {
            self.journal.trace(line);
        }
    }

    /// Takes what the latest step has produced.
    fn observe(&mut self) {
        if let Some(violation) = self.cluster.violation() {
            return self.fail(violation.property, violation.detail.clone());
        }
        for situation in self.cluster.take_situations() {
            self.count(situation);
        }
        self.follow_entries();
        self.collect_replies();
    }

    /// Traces and counts the entries that were applied since the last step.
    fn follow_entries(&mut self) {
        while self.followed < self.cluster.reference().position().applied.index {
            self.followed = self.followed.next();
            let entry = self.cluster.committed(self.followed).expect("the history ends only with a round");
            if let Payload::Configuration(configuration) = &entry.payload {
                self.trace(format_args!("  entry {} is applied: {configuration}", entry.id));
            } else if let Some(kind) = read_command(entry, |command| Some(kind(&command))) {
                self.trace(format_args!("  entry {} is applied: {kind}", entry.id));
                *self.journal.report().commands.entry(kind).or_default() += 1;
            }
            if self.features.has(Feature::Links) {
                self.committed.push(entry.clone());
            }
        }
    }

    /// Counts the replies of the last step, and keeps those that a client waits for.
    fn collect_replies(&mut self) {
        for (ticket, outcome) in self.cluster.take_replies() {
            self.trace(format_args!("  request {ticket} ends with {outcome:?}"));
            self.verdicts.reply(&self.cluster, ticket, &outcome);
            let has_succeeded = !matches!(outcome, Ok(Reply::Rejected(_)) | Err(_));
            self.journal.report().succeeded += u64::from(has_succeeded);
            self.journal.report().failed += u64::from(!has_succeeded);
            if let Ok(Reply::Added(id)) = outcome {
                self.added.push(id);
            }
            match self.awaited.remove(&ticket) {
                Some(at) => self.keep_answer(at, ticket, outcome),
                None => self.succeeded += u64::from(has_succeeded),
            }
        }
    }

    pub(super) fn count(&mut self, situation: Situation) {
        self.journal.count(situation, 1);
        if let Some(used) = &mut self.used {
            used.extend(shown_by(situation));
        }
    }

    fn fail(&self, property: Property, detail: String) {
        let group = if self.has_groups() { format!("in group {}: ", self.number) } else { String::new() };
        self.journal.fail(property, group + &detail);
    }

    fn fail_progress(&self, detail: String) {
        self.fail(Property::Progress, detail);
    }

    fn require(&self, property: Property, holds: bool, detail: impl FnOnce() -> String) {
        if !holds {
            self.fail(property, detail());
        }
    }

    /// A write that any group takes.
    fn write(&self) -> Call {
        if self.has(Feature::Shards) { Call::Touch } else { Call::Write }
    }

    fn call(&mut self, at: NodeId, call: Call) {
        self.next_ticket += 1;
        self.perform(Action::Call(at, self.next_ticket, call));
    }

    fn call_in_one_turn(&mut self, at: NodeId, calls: [Call; 3]) {
        let first = self.next_ticket + 1;
        self.next_ticket += calls.len() as u64;
        self.perform(Action::Turn(at, first, calls));
    }

    fn start(&mut self, id: NodeId) {
        let random = self.random.next_u64();
        self.perform(Action::Start(id, random));
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| *self.random.pick(all))
    }
}

/// The feature that has taken effect when a situation occurs.
fn shown_by(situation: Situation) -> Option<Feature> {
    use Situation::*;
    Some(match situation {
        GroupChanged => Feature::Shards,
        Merge => Feature::Links,
        Flush | CopyInstalled => Feature::Disk,
        AccountsChanged | RequestDenied | WatchDenied => Feature::Users,
        LeaseRenewed | LeaseRevoked | LeaseExpired => Feature::Leases,
        WatchEvents => Feature::Watches,
        LockAcquired => Feature::Locks,
        LeaseRead => Feature::LeaseReads,
        MembersChanged => Feature::Membership,
        MemberDeclaredDead | VoterReplaced | LearnerEvicted => Feature::Repairs,
        Upgrade | Rollback => Feature::Upgrades,
        QuotaCharged | OverPrefixQuota => Feature::Quotas,
        _ => return None,
    })
}
