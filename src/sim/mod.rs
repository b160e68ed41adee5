//! Deterministic simulation of a [`cluster`](crate::cluster) with clients and random faults.
//!
//! A seed determines a [`Plan`] and a schedule of [`Action`]s in virtual time. The [`World`] holds the
//! cluster, the clients and the checkers. It executes actions and uses no randomness itself. The schedule
//! delays, duplicates and drops messages, slows disks, skews clocks and times out clients. Its nemesis cuts
//! links, crashes and pauses members, swaps disks and changes the membership.
//!
//! # Rounds
//!
//! Each round has a fault phase (`Storm`) and a recovery phase (`Calm`). Fault rates are sampled for each
//! round, and many are zero. During recovery no faults occur, although a minority may stay down. The cluster
//! must elect a leader, answer two more operations, converge and become quiescent within [`CALM_MS_MAX`] and
//! [`CALM_STEPS_MAX`]. Removed members are then deleted and the history is checked and cleared, so memory
//! does not grow from round to round.
//!
//! # Checks
//!
//! - After every step: the cluster's invariants, and each store and response against an oracle that applies
//!   the committed log. A command may commit at most once per submission that did not definitely fail.
//! - Every 256 steps: the sizes of queues, logs and links.
//! - After every round: the client history, with [`linearizable`], which knows nothing of the cluster.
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
//! State machine failures, disks that lose synced data, corruption on the wire, real threads, real time,
//! watches and leases ([`servers`] has those). `docs/internals/verification.md` describes what simulation cannot show.

mod absence;
pub mod action;
mod agenda;
mod client;
#[doc(hidden)]
pub mod control;
pub mod coverage;
pub mod history;
#[doc(hidden)]
pub mod isolation;
pub mod linearizable;
#[doc(hidden)]
pub mod links;
mod nemesis;
mod oracle;
mod patience;
#[doc(hidden)]
pub mod permissions;
pub mod plan;
pub mod replay;
mod requests;
mod schedule;
pub mod script;
#[doc(hidden)]
pub mod servers;
mod shapes;
#[doc(hidden)]
pub mod shards;
pub mod shrink;
pub mod split;
#[doc(hidden)]
pub mod variants;
pub mod world;

/// The name in release 0.1.1.
pub use self::split as shard;

use alloc::vec::Vec;
use core::marker::PhantomData;

use self::action::Action;
use self::coverage::Coverage;
use self::plan::Plan;
pub use self::schedule::{CALM_MS_MAX, CALM_STEPS_MAX};
use self::schedule::{Phase, Schedule};
use self::world::{Failure, StoreOf, Work, World};
use crate::cluster::{Given, Options, Policies, Shipped};
use crate::kv;
use crate::raft::{Index, NodeId};
use crate::random::Random;

/// For how many entries an unused session stays open in a simulated cluster: few enough that some expire
/// while their clients still want them.
pub const SESSION_TTL_ENTRIES: u64 = 200;

/// The rules `K` of the store, those that ship unless said otherwise, with sessions that expire soon.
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

/// The longest storm of a round, in steps.
const STORM_STEPS_MAX: u64 = 5_000;

/// Where the numbers of values go on in a world that was brought about elsewhere: beyond those it knows.
const VALUES_BEFORE_CALM: u64 = 1 << 32;

/// One world of one seed.
pub struct Run<P: Policies = Shipped, K: kv::Rules = BriefSessions>
where
    StoreOf<K>: Default,
{
    plan: Plan,
    world: World<P, K>,
    schedule: Schedule,
    steps_wanted: u64,
    /// After how many steps this storm ends.
    storm_until: u64,
    rounds: u64,
    /// How many actions there were when the latest calm began, if they are kept.
    calm_from: usize,
    /// Where in the record each round but the first begins.
    rounds_from: Vec<usize>,
    is_over: bool,
}

/// What a run did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// How many things happened.
    pub steps: u64,
    /// Storms that were followed by a calm in which the world came to rest.
    pub rounds: u64,
    /// Virtual time.
    pub time_ms: u64,
    /// The longest time between the last fault of a round and rest.
    pub longest_calm_ms: u64,
    /// The most steps that it took.
    pub longest_calm_steps: u64,
    /// Entries that were committed.
    pub committed: u64,
    /// Terms that somebody led.
    pub terms: u64,
    /// What clients did.
    pub work: Work,
    /// What was counted.
    pub coverage: Coverage,
    /// The running hash of what members did: equal seeds, equal hashes.
    pub trace_hash: u64,
    /// The first promise that did not hold.
    pub failure: Option<Failure>,
}

impl<P: Policies, K: kv::Rules> Run<P, K>
where
    StoreOf<K>: Default,
{
    /// The world of a seed: storms of `steps` steps together, each followed by a calm.
    #[must_use]
    pub fn new(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, false, |_| {})
    }

    /// The same world, keeping every action for [`take_actions`](Run::take_actions) or
    /// [`take_rounds`](Run::take_rounds).
    #[must_use]
    pub fn remembered(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, true, |_| {})
    }

    /// The same world, keeping every action for [`take_actions`](Run::take_actions), and every step as a
    /// line for [`take_trace`](Run::take_trace).
    #[must_use]
    pub fn recorded(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, true, |options| options.trace_lines = true)
    }

    /// The same world, keeping what its members are given for [`take_given`](Run::take_given).
    #[must_use]
    pub fn followed(seed: u64, steps: u64) -> Self {
        Run::prepare(seed, steps, false, |options| options.keep_given = true)
    }

    fn prepare(seed: u64, steps: u64, keeps_actions: bool, adjust: impl FnOnce(&mut Options)) -> Self {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random);
        adjust(&mut plan.options);
        let mut world = World::new(plan.members, plan.clients, plan.options.clone());
        let mut schedule = Schedule::new(random, plan.members);
        schedule.record = keeps_actions.then(Vec::new);
        schedule.begin(&mut world);
        let storm_until = steps.min(STORM_STEPS_MAX);
        Run {
            plan,
            world,
            schedule,
            steps_wanted: steps,
            storm_until,
            rounds: 0,
            calm_from: 0,
            rounds_from: Vec::new(),
            is_over: false,
        }
    }

    /// A world that was brought about elsewhere, in a calm drawn from this seed, until it is at rest or should
    /// have been. What the calm does is kept for [`take_actions`](Run::take_actions).
    #[must_use]
    pub fn continued(plan: &Plan, mut world: World<P, K>, seed: u64) -> Self {
        let mut schedule = Schedule::new(Random::new(seed), plan.members);
        schedule.values = VALUES_BEFORE_CALM;
        schedule.record = Some(Vec::new());
        schedule.begin_calm(&mut world);
        let steps_wanted = 0;
        let storm_until = 0;
        Run {
            plan: plan.clone(),
            world,
            schedule,
            steps_wanted,
            storm_until,
            rounds: 0,
            calm_from: 0,
            rounds_from: Vec::new(),
            is_over: false,
        }
    }

    /// Goes on for at most `steps` steps. Returns whether there is more to come.
    pub fn advance(&mut self, steps: u64) -> bool {
        let until = self.world.steps() + steps;
        while !self.is_over && self.world.steps() < until {
            self.step();
        }
        !self.is_over
    }

    /// Runs to the end.
    pub fn finish(&mut self) -> Report {
        while self.advance(u64::MAX / 2) {}
        self.report()
    }

    fn step(&mut self) {
        let is_moving = self.schedule.step(&mut self.world);
        if self.world.failure().is_some() {
            self.is_over = true;
            return;
        }
        match self.schedule.phase {
            Phase::Storm => {
                if !is_moving || self.world.steps() >= self.storm_until {
                    self.calm_from = self.recorded_actions();
                    self.schedule.begin_calm(&mut self.world);
                }
            }
            Phase::Calm { .. } => {
                if self.schedule.is_calm_over(&mut self.world) {
                    self.end_round();
                }
            }
        }
    }

    fn end_round(&mut self) {
        self.world.close_round();
        if self.world.failure().is_some() {
            self.is_over = true;
            return;
        }
        self.rounds += 1;
        self.schedule.retire_outsiders(&mut self.world);
        self.is_over = self.world.steps() >= self.steps_wanted || self.world.failure().is_some();
        if !self.is_over {
            self.rounds_from.push(self.recorded_actions());
            let left = self.steps_wanted - self.world.steps();
            self.storm_until = self.world.steps() + left.min(STORM_STEPS_MAX);
            self.schedule.begin_storm(&mut self.world);
        }
    }

    /// What the seed decided at the start.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// The world as it is.
    #[must_use]
    pub fn world(&self) -> &World<P, K> {
        &self.world
    }

    /// The actions since the last call, if they are kept.
    pub fn take_actions(&mut self) -> Vec<Action> {
        self.rounds_from.clear();
        self.schedule.record.as_mut().map(core::mem::take).unwrap_or_default()
    }

    /// What [`shrink`](mod@shrink) is for: every action by rounds, if they are kept and none was taken
    /// before. What did not come to rest in a calm was brought about earlier: that calm comes by itself, the
    /// second of the two, and a [`replay`] draws others.
    pub fn take_rounds(&mut self) -> (Vec<Vec<Action>>, Vec<Action>) {
        let rounds_from = core::mem::take(&mut self.rounds_from);
        let mut actions = self.take_actions();
        let is_stuck = self.world.failure().is_some_and(|failure| failure.name == replay::LIVENESS);
        let calm = if is_stuck { actions.split_off(self.calm_from) } else { Vec::new() };
        let mut rounds: Vec<_> = rounds_from.into_iter().rev().map(|from| actions.split_off(from)).collect();
        rounds.push(actions);
        rounds.reverse();
        (rounds, calm)
    }

    fn recorded_actions(&self) -> usize {
        self.schedule.record.as_ref().map_or(0, Vec::len)
    }

    /// The lines of the steps since the last call, if the run is recorded.
    pub fn take_trace(&mut self) -> Vec<alloc::string::String> {
        self.world.take_trace()
    }

    /// What members were given since the last call, if the run is followed.
    pub fn take_given(&mut self) -> Vec<(NodeId, Given<StoreOf<K>>)> {
        self.world.cluster.take_given()
    }

    /// What happened so far.
    #[must_use]
    pub fn report(&self) -> Report {
        let cluster = self.world.cluster();
        Report {
            steps: self.world.steps(),
            rounds: self.rounds,
            time_ms: cluster.time_ms(),
            longest_calm_ms: self.schedule.longest_calm_ms,
            longest_calm_steps: self.schedule.longest_calm_steps,
            committed: cluster.ledger().last().index.0,
            terms: cluster.ledger().leaders().len() as u64,
            work: self.world.work(),
            coverage: self.world.coverage().clone(),
            trace_hash: cluster.trace().hash(),
            failure: self.world.failure().cloned(),
        }
    }
}
