//! The auxiliary models by name: the abstract cluster, the actor model, the store and its B+tree.
//!
//! They are exhausted and reported like the [configurations](crate::configurations) of the direct model. Only
//! the actor model supports injected bugs and the Explorer. Its states show the abstract cluster too.

use std::num::NonZeroUsize;

use dkv::raft::{Limits, Raft, Timer};
use dkv::replica::Rules;

use crate::actors::{Actors, Budgets};
use crate::bugs::{self, Injected};
use crate::checker::exhaust::watched;
use crate::checker::report::{Report, Verdict};
use crate::configurations::Set;
use crate::refinement::spec::explore::Bounds;
use crate::search::progress::Watch;
use crate::store::sequences::Sequences;
use crate::store::trees::Trees;

/// A named and bounded model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuxiliaryModel {
    /// Its name.
    pub name: &'static str,
    /// Why it exists.
    pub reason: &'static str,
    /// The smallest set that it is in.
    pub set: Set,
    /// How many distinct states and transitions it has. Others show that the code or the model has changed.
    pub frozen: (usize, usize),
    bounds: Bound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bound {
    /// So many replicas and values.
    Abstract(usize, u8),
    /// So many proposals, partitions, elections, heartbeats, of three members.
    Actors(u8, u8, u8, u8),
    /// So many commands in a row.
    Sequences(u8),
    /// So many changes in a row.
    Trees(u8),
}

/// Every layer.
pub const ALL: [AuxiliaryModel; 7] = [
    AuxiliaryModel {
        name: "abstract-quick",
        reason: "the abstract cluster alone, with two values",
        set: Set::Quick,
        frozen: (4_470, 75_816),
        bounds: Bound::Abstract(3, 2),
    },
    AuxiliaryModel {
        name: "abstract",
        reason: "the abstract cluster alone, with three values: safety and convergence",
        set: Set::Ci,
        frozen: (181_730, 6_915_286),
        bounds: Bound::Abstract(3, 3),
    },
    AuxiliaryModel {
        name: "actors-quick",
        reason: "the actor model, with one partition and no heartbeat",
        set: Set::Quick,
        frozen: (31_827, 90_817),
        bounds: Bound::Actors(1, 1, 1, 0),
    },
    AuxiliaryModel {
        name: "actors",
        reason: "the actor model: propose, partition and heal over two terms, refining the abstract cluster",
        set: Set::Ci,
        frozen: (1_426_906, 6_711_187),
        bounds: Bound::Actors(1, 3, 1, 1),
    },
    AuxiliaryModel {
        name: "actors-long",
        reason: "the actor model, with more heartbeats",
        set: Set::Deep,
        frozen: (5_458_051, 24_471_248),
        bounds: Bound::Actors(1, 1, 1, 2),
    },
    AuxiliaryModel {
        name: "store",
        reason: "the store alone: every sequence of four commands matches the reference model",
        set: Set::Quick,
        frozen: (24_778, 155_021),
        bounds: Bound::Sequences(4),
    },
    AuxiliaryModel {
        name: "tree",
        reason: "the B+tree alone: every pair of changes to nodes that are about to split or merge",
        set: Set::Quick,
        frozen: (3_601, 3_600),
        bounds: Bound::Trees(2),
    },
];

/// The layer of a name.
#[must_use]
pub fn named(name: &str) -> Option<AuxiliaryModel> {
    ALL.into_iter().find(|layer| layer.name == name)
}

/// Budgets of the actor model. To be elected takes an election timeout and somebody whose leader is not fresh.
#[must_use]
pub fn budgets(proposals: u8, partitions: u8, elections: u8, heartbeats: u8) -> Budgets {
    let mut timers = [0; Timer::ALL.len()];
    timers[Timer::Election as usize] = elections;
    timers[Timer::LeaderFresh as usize] = elections;
    timers[Timer::Heartbeat as usize] = heartbeats;
    Budgets { proposals, partitions, timers }
}

impl AuxiliaryModel {
    /// Whether it is of the actor model, whose replicas can have a bug and which the Explorer can show.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        matches!(self.bounds, Bound::Actors(..))
    }

    /// The actor model within its bounds, with the bug that is active now if `R` has bugs. It must [have replicas](AuxiliaryModel::has_replicas).
    pub(crate) fn actors<R: Rules>(&self) -> Actors<R> {
        let Bound::Actors(proposals, partitions, elections, heartbeats) = self.bounds else {
            panic!("{} is not a configuration of the actor model", self.name)
        };
        let actors = Actors::new(3, Limits::default(), budgets(proposals, partitions, elections, heartbeats));
        // The others stay a check on everything that remembers (decision 0016).
        if self.set == Set::Deep { actors.remembering() } else { actors }
    }

    /// Visits every reachable state. `states_max` bounds the states that are generated, as for
    /// [`check`](crate::checker::check::check). An exhausted run with other than the frozen counts fails. Replicas have the bug
    /// that is active now.
    #[must_use]
    pub fn check(&self, states_max: Option<NonZeroUsize>, watch: &Watch) -> Report {
        let mut report = self.exhaust(states_max, watch);
        let counts = (report.distinct_states, report.transitions);
        if report.verdict == Verdict::Holds && counts != self.frozen {
            report.verdict = Verdict::Changed { pinned: self.frozen };
        }
        report
    }

    fn exhaust(&self, states_max: Option<NonZeroUsize>, watch: &Watch) -> Report {
        let (name, expected) = (self.name, Some(self.frozen.0));
        match self.bounds {
            Bound::Abstract(replicas, values) => {
                watched(name, expected, states_max, watch, &|| Bounds::new(replicas, values))
            }
            Bound::Actors(..) => match bugs::active() {
                None => watched(name, expected, states_max, watch, &|| self.actors::<Raft>()),
                Some(_) => watched(name, expected, states_max, watch, &|| self.actors::<Injected>()),
            },
            Bound::Sequences(length) => {
                watched(name, expected, states_max, watch, &|| Sequences::new(length))
            }
            Bound::Trees(changes) => watched(name, expected, states_max, watch, &|| Trees::new(changes)),
        }
    }
}
