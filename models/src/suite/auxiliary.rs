//! The auxiliary models by name: the abstract cluster, the actor model, the store and its B+tree.
//!
//! They are exhausted and reported like the [configurations](crate::configurations) of the direct model. Only
//! the actor model supports injected bugs and the Explorer. Its states show the abstract cluster too.

use std::num::NonZeroUsize;

use dkv::raft::Raft;
use dkv::replica::Rules;

use crate::actors::configurations::{self, unrestricted};
use crate::actors::{Actors, Budgets, NO_PANIC};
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
    /// The bounds, and the only property that is checked if the others are off.
    Actors(configurations::Bounds, Option<&'static str>),
    /// So many commands in a row.
    Sequences(u8),
    /// So many changes in a row.
    Trees(u8),
}

/// All auxiliary models.
pub const ALL: [AuxiliaryModel; 15] = [
    AuxiliaryModel {
        name: "actors-conflict",
        reason: "the actor model: a cut-off leader's entry is overwritten, and a committed one survives",
        set: Set::Quick,
        frozen: (120_431, 294_408),
        bounds: Bound::Actors(configurations::CONFLICT, None),
    },
    AuxiliaryModel {
        name: "actors-conflict-wide",
        reason: "the actor model: two proposals, two partitions of any members, and a leader change",
        set: Set::Ci,
        frozen: (600_619, 1_793_758),
        bounds: Bound::Actors(configurations::CONFLICT_WIDE, None),
    },
    AuxiliaryModel {
        name: "actors-five",
        reason: "the actor model: three of five replicas commit, two do not, and all converge",
        set: Set::Quick,
        frozen: (283_856, 1_232_578),
        bounds: Bound::Actors(configurations::FIVE, None),
    },
    AuxiliaryModel {
        name: "actors-five-wide",
        reason: "the actor model: five replicas, with partitions at any moment",
        set: Set::Ci,
        frozen: (510_031, 2_325_537),
        bounds: Bound::Actors(configurations::FIVE_WIDE, None),
    },
    AuxiliaryModel {
        name: "actors-three-quick",
        reason: "the actor model: three proposals, with a partition only while no packet is in flight",
        set: Set::Quick,
        frozen: (572_283, 1_693_114),
        bounds: Bound::Actors(configurations::THREE_QUICK, None),
    },
    AuxiliaryModel {
        name: "actors-three-proposals",
        reason: "the actor model: three proposals, a partition and a leader change",
        set: Set::Deep,
        frozen: (1_408_154, 3_700_566),
        bounds: Bound::Actors(configurations::THREE_PROPOSALS, None),
    },
    AuxiliaryModel {
        name: "actors-crash-quick",
        reason: "the actor model: one proposal, a crash and a restart",
        set: Set::Quick,
        frozen: (30_053, 68_692),
        bounds: Bound::Actors(configurations::CRASH_QUICK, None),
    },
    AuxiliaryModel {
        name: "actors-crash",
        reason: "the actor model: two proposals, a partition, a leader change, a crash and a restart",
        set: Set::Deep,
        frozen: (1_511_104, 4_293_863),
        bounds: Bound::Actors(configurations::CRASH, None),
    },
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
        bounds: Bound::Actors(unrestricted(1, 0), None),
    },
    AuxiliaryModel {
        name: "actors",
        reason: "the actor model: propose, partition and heal over two terms, refining the abstract cluster",
        set: Set::Ci,
        frozen: (1_426_906, 6_711_187),
        bounds: Bound::Actors(unrestricted(3, 1), None),
    },
    AuxiliaryModel {
        name: "actors-long",
        reason: "the actor model, with more heartbeats",
        set: Set::Deep,
        frozen: (5_458_051, 24_471_248),
        bounds: Bound::Actors(unrestricted(1, 2), None),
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

/// The model with this name.
#[must_use]
pub fn named(name: &str) -> Option<AuxiliaryModel> {
    ALL.into_iter().find(|layer| layer.name == name)
}

/// Budgets of the actor model.
#[must_use]
pub fn budgets(proposals: u8, partitions: u8, elections: u8, heartbeats: u8) -> Budgets {
    Budgets::of(proposals, partitions, elections, heartbeats)
}

impl AuxiliaryModel {
    /// Whether it is of the actor model, whose replicas can have a bug and which the Explorer can show.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        matches!(self.bounds, Bound::Actors(..))
    }

    /// How many transitions of the direct model take about as long as exhausting this one.
    #[must_use]
    pub fn cost(&self) -> usize {
        20 * self.frozen.1
    }

    /// The same model, but the actor model [checks only this property](Actors::checking).
    #[must_use]
    pub fn checking(mut self, property: Option<&'static str>) -> AuxiliaryModel {
        if let Bound::Actors(_, only) = &mut self.bounds {
            *only = property;
        }
        self
    }

    /// The actor model within its bounds, with the bug that is active now if `R` has bugs. It must [have replicas](AuxiliaryModel::has_replicas).
    pub(crate) fn actors<R: Rules>(&self) -> Actors<R> {
        let Bound::Actors(bounds, only) = self.bounds else {
            panic!("{} is not a configuration of the actor model", self.name)
        };
        let actors = bounds.model().checking(only);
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
        match self.bounds {
            _ if report.verdict != Verdict::Holds => {}
            // A panic ends a path without violating the chosen property, so that pass may be vacuous.
            Bound::Actors(_, Some(only)) if only != NO_PANIC => {
                report = self.checking(Some(NO_PANIC)).exhaust(states_max, watch);
            }
            Bound::Actors(_, Some(_)) => {}
            _ if counts != self.frozen => report.verdict = Verdict::Changed { pinned: self.frozen },
            _ => {}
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
