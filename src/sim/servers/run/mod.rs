//! Draws a run from a seed: its features, its size limits, its requests and its faults.
//!
//! A run is a series of rounds. Each has a fault phase, whose rates are drawn anew and are often zero (swarm testing),
//! and a recovery phase without faults. After the recovery, a write and a read must succeed at every member.
//!
//! | part | job |
//! |---|---|
//! | `plan` | the features of a seed, and the settings of its groups |
//! | `group` | the clients, the operator and the faults of one Raft group |
//! | `shards`, `links` | what happens between the groups of a sharded cluster, or between three linked clusters |
//! | `drills` | single faults and tasks with exact expectations, on a copy of a recovered cluster |
//! | `verdicts` | the verdict of each member, and its checks |
//! | `shrink` | leaves out features and turns of a failing run |

mod drills;
mod group;
mod groups;
mod links;
mod plan;
mod report;
mod shards;
mod shrink;
mod verdicts;

use alloc::string::String;
use alloc::vec::Vec;

use self::groups::Groups;
use self::links::Links;
pub use self::plan::{Feature, Features, InvalidPlan, Plan, Turns};
use self::plan::{Stream, TURNS_PER_ROUND};
pub use self::report::Report;
use self::shards::Shards;
pub use self::shrink::shrink;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::isolation::Transaction;

/// How many rounds `dkv sim shards` and `dkv sim links` run for each seed.
pub const PRESET_ROUNDS: u64 = 3;

/// How many of a thousand rounds with a drill also have a long outage.
const OUTAGE_PERMILLE: u64 = 60;

/// One seed's simulation.
pub struct Run<E, H, M: state_machine::Rules = state_machine::Shipped> {
    groups: Groups<E, H, M>,
    shards: Option<Shards<M::Shard>>,
    links: Option<Links>,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Run<E, H, M> {
    /// Starts the run of a seed. `engine` is empty.
    #[must_use]
    pub fn new(seed: u64, engine: E) -> Self {
        Run::of_plan(Plan::of_seed(seed), engine)
    }

    /// Starts the run of a plan. `engine` is empty.
    #[must_use]
    pub fn of_plan(plan: Plan, engine: E) -> Self {
        let mut groups = Groups::new(plan, engine);
        groups.start(0);
        let shards =
            groups.plan.has(Feature::Shards).then(|| Shards::new(&groups.plan, groups.journal.clone()));
        let links = groups.plan.has(Feature::Links).then(|| Links::new(&mut groups));
        Run { groups, shards, links }
    }

    /// The same run, which keeps a line for each step for [`take_trace`](Run::take_trace).
    #[must_use]
    pub fn traced(self) -> Self {
        self.groups.journal.begin_trace();
        self
    }

    /// The lines since the last call, if the run is traced.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.groups.journal.take_trace()
    }

    /// What has happened so far.
    #[must_use]
    pub fn report(&self) -> Report {
        self.groups.journal.report().clone()
    }

    /// The transactions on lists, if the cluster is sharded.
    #[must_use]
    pub fn history(&self) -> &[Transaction] {
        self.shards.as_ref().map_or(&[], Shards::history)
    }

    /// Runs one round. Returns whether all properties still hold.
    pub fn round(&mut self) -> bool {
        let journal = self.groups.journal.clone();
        let plan = self.groups.plan.clone();
        let round = journal.report().rounds;
        let mut random = Random::new(plan.stream(Stream::Round, round));
        let first = round * TURNS_PER_ROUND;
        let seed = random.next_u64();
        let turns = first..first + random.between(TURNS_PER_ROUND / 10, TURNS_PER_ROUND);

        journal.trace(format_args!("-- round {round}: set-up"));
        if let Some(links) = &mut self.links {
            links.begin_round(&mut self.groups, seed);
        }
        if let Some(shards) = &mut self.shards {
            shards.begin_round(&mut self.groups, seed);
        }
        self.groups.all.values_mut().for_each(|group| group.begin_round(seed));

        // Each turn has its own seed, so that the shrinker can leave out any of them.
        for turn in turns.filter(|turn| plan.runs_turn(*turn)).take_while(|_| !journal.has_failed()) {
            journal.trace(format_args!("-- turn {turn}"));
            let seed = plan.stream(Stream::Turn, turn);
            self.groups.all.values_mut().for_each(|group| group.turn(seed));
            if let Some(shards) = &mut self.shards {
                shards.turn(&mut self.groups, seed);
            }
            if let Some(links) = &mut self.links {
                links.turn(&mut self.groups, seed);
            }
        }

        journal.trace(format_args!("-- round {round}: recovery"));
        let seed = plan.stream(Stream::Recovery, round);
        self.groups.all.values_mut().for_each(|group| group.end_faults(seed));
        if let Some(shards) = &mut self.shards {
            shards.recover(&mut self.groups, seed);
        }
        if let Some(links) = &mut self.links {
            links.recover(&mut self.groups, seed);
        }
        // The long checks of liveness are the same in each group, so one group takes them.
        let tested = random.below(self.groups.all.len() as u64) as usize;
        for (at, group) in self.groups.all.values_mut().enumerate() {
            group.end_round(at == tested);
        }
        if self.shards.is_none() && self.links.is_none() {
            let group = &self.groups.all[&0];
            drills::run(group, plan.stream(Stream::Drill, round));
            if random.chance(OUTAGE_PERMILLE) {
                drills::run_outage(group, plan.stream(Stream::Outage, round));
            }
        }
        journal.report().rounds += 1;
        !journal.has_failed()
    }
}
