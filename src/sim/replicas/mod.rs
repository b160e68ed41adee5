//! Deterministic simulation of a [`cluster`](crate::sim::cluster) with clients and random faults.
//!
//! A seed determines a [`Plan`] and a schedule of [`Action`]s in virtual time. The [`System`] holds the
//! cluster, the clients and the checkers. It executes actions and uses no randomness itself. The schedule
//! delays, duplicates and drops messages, slows disks, skews clocks and times out clients. Its nemesis cuts
//! links, crashes and pauses members, swaps disks and changes the membership.
//!
//! # Rounds
//!
//! Each round has a fault phase and a recovery phase. Fault rates are sampled for each round, and many are zero.
//! During recovery no faults occur, although a minority may stay down. The cluster must elect a leader, answer two
//! more operations, converge and become quiescent within [`RECOVERY_MS_MAX`] and [`RECOVERY_STEPS_MAX`]. The history
//! is then checked and cleared, and removed members are deleted, so memory does not grow from round to round.
//!
//! # Checks
//!
//! - After every step: the cluster's invariants, and each store and response against an oracle that applies
//!   the committed log. A command may commit at most once per submission that did not definitely fail.
//! - Every 256 steps: the sizes of queues, logs and links.
//! - After every round: the client history, with [`linearizable`](super::linearizable), which knows nothing of the cluster.
//!
//! # Replay
//!
//! The seed and the number of steps determine a run and its [`trace_hash`](Report::trace_hash).
//! [`Run::recorded`] keeps the actions. [`mod@replay`] executes any subsequence of them, [`mod@shrink`]
//! minimises a failing run, and [`mod@script`] prints it as a scenario. [`Run::followed`] keeps the members'
//! inputs for the conformance checker.
//!
//! # Not simulated
//!
//! State machine failures, disks that lose synced data, corruption on the wire, real threads, real time, watches and
//! leases ([`servers`](super::servers) has those). `docs/internals/verification.md` describes what simulation cannot show.

pub mod action;
mod availability;
mod client;
mod compat;
pub mod coverage;
mod coverage_points;
mod events;
mod nemesis;
mod oracle;
pub mod plan;
pub mod replay;
mod requests;
mod schedule;
pub mod script;
pub mod shrink;
pub mod system;
mod workload;

use alloc::vec::Vec;
use core::marker::PhantomData;

use self::action::Action;
pub use self::compat::*;
use self::coverage::Coverage;
use self::plan::Plan;
use self::schedule::{Phase, Schedule};
pub use self::schedule::{RECOVERY_MS_MAX, RECOVERY_STEPS_MAX};
use self::system::{Failure, StoreOf, System, Work};
use crate::core::kv;
use crate::core::raft::{Index, NodeId};
use crate::core::random::Random;
use crate::sim::cluster::{Given, Options, Policies, Shipped};

/// The number of log entries after which an unused session expires. It is small, so that some sessions expire while
/// their clients still need them.
pub const SESSION_TTL_ENTRIES: u64 = 200;

/// The store rules `K`, with sessions that expire after [`SESSION_TTL_ENTRIES`]. `K` defaults to the production rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BriefSessions<K = kv::Shipped>(PhantomData<K>);

impl<K: kv::Rules> kv::Rules for BriefSessions<K> {
    fn session_ttl_entries() -> u64 {
        SESSION_TTL_ENTRIES
    }

    fn judge(answered: Option<u64>, sequence: u64) -> kv::Verdict {
        K::judge(answered, sequence)
    }

    fn is_expired(last_used: Index, now: Index, ttl_entries: u64) -> bool {
        K::is_expired(last_used, now, ttl_entries)
    }

    fn revision_after(revision: kv::Revision, changed: bool) -> kv::Revision {
        K::revision_after(revision, changed)
    }

    fn compares_see_earlier_steps() -> bool {
        K::compares_see_earlier_steps()
    }

    fn snapshot_sessions(sessions: &kv::Sessions) -> kv::Sessions {
        K::snapshot_sessions(sessions)
    }

    fn restored<V: kv::View>(before: &V, snapshot: kv::Snapshot) -> Result<kv::Snapshot, kv::EngineError> {
        K::restored(before, snapshot)
    }
}

/// The maximum length of a fault phase, in steps.
const FAULT_STEPS_MAX: u64 = 5_000;

/// The value counter of a [`Run::continued`]. It is high enough that new values differ from those written before.
const CONTINUED_VALUES_START: u64 = 1 << 32;

/// The simulation run of one seed.
pub struct Run<P: Policies = Shipped, K: kv::Rules = BriefSessions> {
    plan: Plan,
    system: System<P, K>,
    schedule: Schedule,
    steps_wanted: u64,
    /// The step count at which the current fault phase ends.
    faults_until: u64,
    rounds: u64,
    /// The index in the recorded actions at which the latest recovery phase began.
    recovery_start: usize,
    /// The index in the recorded actions at which each round after the first began.
    round_starts: Vec<usize>,
    is_over: bool,
}

/// The statistics and the result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The number of actions that had an effect.
    pub steps: u64,
    /// The number of completed rounds.
    pub rounds: u64,
    /// The elapsed virtual time.
    pub time_ms: u64,
    /// The longest time that a recovery phase took to reach quiescence.
    pub longest_calm_ms: u64,
    /// The most steps that a recovery phase took to reach quiescence.
    pub longest_calm_steps: u64,
    /// The number of committed entries.
    pub committed: u64,
    /// The number of terms that had a leader.
    pub terms: u64,
    /// The counts of client operations.
    pub work: Work,
    /// The coverage counters.
    pub coverage: Coverage,
    /// The hash of the members' trace. The same seed and number of steps always give the same hash.
    pub trace_hash: u64,
    /// The first property that was violated.
    pub failure: Option<Failure>,
}

impl<P: Policies, K: kv::Rules> Run<P, K> {
    /// Creates the run of a seed. It starts new rounds until it has taken `steps` steps, and always finishes the last
    /// round's recovery phase.
    #[must_use]
    pub fn new(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, false, |_| {})
    }

    /// Like [`new`](Run::new), but records every action for [`take_actions`](Run::take_actions) or
    /// [`take_rounds`](Run::take_rounds).
    #[must_use]
    pub fn remembered(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, true, |_| {})
    }

    /// Like [`new`](Run::new), but records every action for [`take_actions`](Run::take_actions), and a line of text per
    /// step for [`take_trace`](Run::take_trace).
    #[must_use]
    pub fn recorded(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, true, |options| options.trace_lines = true)
    }

    /// Like [`new`](Run::new), but records the members' inputs for [`take_given`](Run::take_given).
    #[must_use]
    pub fn followed(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, false, |options| options.keep_given = true)
    }

    /// Samples a plan from `seed`, lets `adjust` change its options, and begins the first round. With `keeps_actions`
    /// the run records its actions.
    fn prepare(seed: u64, steps: u64, keeps_actions: bool, adjust: impl FnOnce(&mut Options)) -> Self {
        let mut random = Random::new(seed);
        let mut plan = Plan::sample(&mut random);
        adjust(&mut plan.options);
        let mut system = System::new(plan.members, plan.clients, plan.options.clone());
        let mut schedule = Schedule::new(random, plan.members);
        schedule.record = keeps_actions.then(Vec::new);
        schedule.begin(&mut system);
        Run {
            plan,
            system,
            schedule,
            steps_wanted: steps,
            faults_until: steps.min(FAULT_STEPS_MAX),
            rounds: 0,
            recovery_start: 0,
            round_starts: Vec::new(),
            is_over: false,
        }
    }

    /// Creates a run of a single recovery phase on an existing system, such as the result of a replay. The run ends
    /// when the system is quiescent or a check fails. Its actions are recorded for [`take_actions`](Run::take_actions).
    #[must_use]
    pub fn continued(plan: &Plan, mut system: System<P, K>, seed: u64) -> Self {
        let mut schedule = Schedule::new(Random::new(seed), plan.members);
        schedule.values = CONTINUED_VALUES_START;
        schedule.record = Some(Vec::new());
        schedule.begin_recovery(&mut system);
        Run {
            plan: plan.clone(),
            system,
            schedule,
            steps_wanted: 0,
            faults_until: 0,
            rounds: 0,
            recovery_start: 0,
            round_starts: Vec::new(),
            is_over: false,
        }
    }

    /// Runs for about `steps` more steps. Returns `false` if the run is over.
    pub fn advance(&mut self, steps: u64) -> bool {
        let until = self.system.steps() + steps;
        while !self.is_over && self.system.steps() < until {
            self.step();
        }
        !self.is_over
    }

    /// Runs to the end.
    pub fn finish(&mut self) -> Report {
        while self.advance(u64::MAX / 2) {}
        self.report()
    }

    /// Takes one step of the schedule, and moves to the next phase if the current one is over.
    fn step(&mut self) {
        let has_stepped = self.schedule.step(&mut self.system);
        if self.system.failure().is_some() {
            self.is_over = true;
            return;
        }

        match self.schedule.phase {
            Phase::Faults => {
                if !has_stepped || self.system.steps() >= self.faults_until {
                    self.recovery_start = self.recorded_actions();
                    self.schedule.begin_recovery(&mut self.system);
                }
            }
            Phase::Recovery { .. } => {
                if self.schedule.is_recovery_over(&mut self.system) {
                    self.end_round();
                }
            }
        }
    }

    /// Checks the finished round, and begins another unless the run has failed or has taken enough steps.
    fn end_round(&mut self) {
        self.system.close_round();
        if self.system.failure().is_some() {
            self.is_over = true;
            return;
        }

        self.rounds += 1;
        self.schedule.retire_removed_members(&mut self.system);
        self.is_over = self.system.steps() >= self.steps_wanted || self.system.failure().is_some();
        if !self.is_over {
            self.round_starts.push(self.recorded_actions());
            let left = self.steps_wanted - self.system.steps();
            self.faults_until = self.system.steps() + left.min(FAULT_STEPS_MAX);
            self.schedule.begin_faults(&mut self.system);
        }
    }

    /// The cluster size and settings that were sampled from the seed.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The simulated system in its current state.
    #[must_use]
    pub fn system(&self) -> &System<P, K> {
        &self.system
    }

    /// Takes the actions recorded since the last call. Returns none if the run does not record them.
    pub fn take_actions(&mut self) -> Vec<Action> {
        self.round_starts.clear();
        self.schedule.record.as_mut().map(core::mem::take).unwrap_or_default()
    }

    /// Takes the recorded actions, grouped by round, as the input for [`shrink`](mod@shrink). No actions may have been
    /// taken before.
    ///
    /// After a liveness failure, the second result holds the actions of the failed recovery phase. Shrinking leaves
    /// them out: the cause lies before them, and a [`replay`] samples its own recovery phases.
    pub fn take_rounds(&mut self) -> (Vec<Vec<Action>>, Vec<Action>) {
        let round_starts = core::mem::take(&mut self.round_starts);
        let mut actions = self.take_actions();
        let is_stuck = self.system.failure().is_some_and(|failure| failure.name == replay::LIVENESS);
        let recovery = if is_stuck { actions.split_off(self.recovery_start) } else { Vec::new() };
        let mut rounds: Vec<_> = round_starts.into_iter().rev().map(|from| actions.split_off(from)).collect();
        rounds.push(actions);
        rounds.reverse();
        (rounds, recovery)
    }

    fn recorded_actions(&self) -> usize {
        self.schedule.record.as_ref().map_or(0, Vec::len)
    }

    /// Takes the trace lines since the last call. Only a [`recorded`](Run::recorded) run has any.
    pub fn take_trace(&mut self) -> Vec<alloc::string::String> {
        self.system.take_trace()
    }

    /// Takes the members' inputs since the last call. Only a [`followed`](Run::followed) run has any.
    pub fn take_given(&mut self) -> Vec<(NodeId, Given<StoreOf<K>>)> {
        self.system.cluster.take_given()
    }

    /// Returns the report of the run so far.
    #[must_use]
    pub fn report(&self) -> Report {
        let cluster = self.system.cluster();
        Report {
            steps: self.system.steps(),
            rounds: self.rounds,
            time_ms: cluster.time_ms(),
            longest_calm_ms: self.schedule.longest_recovery_ms,
            longest_calm_steps: self.schedule.longest_recovery_steps,
            committed: cluster.ledger().last().index.0,
            terms: cluster.ledger().leaders().len() as u64,
            work: self.system.work(),
            coverage: self.system.coverage().clone(),
            trace_hash: cluster.trace().hash(),
            failure: self.system.failure().cloned(),
        }
    }
}
