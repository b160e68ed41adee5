//! The auxiliary models by name: the abstract cluster, the actor model, the store and its B+tree.
//!
//! They are exhausted and reported like the [configurations](crate::configurations) of the direct model. Only
//! the actor model supports injected bugs and the Explorer. Its actors are bare replicas or whole servers, and its
//! states show the abstract cluster too.

use std::num::NonZeroUsize;

use dkv::raft::Raft;
use dkv::replica::Rules;

use crate::actors::configurations::{self, unrestricted};
use crate::actors::{Actors, Budgets, NO_PANIC, Value};
use crate::bugs::{self, Injected};
use crate::checker::exhaust::watched;
use crate::checker::report::{Report, Verdict};
use crate::configurations::Set;
use crate::configurations::counts::Pinned;
use crate::refinement::spec::explore::Bounds;
use crate::search::progress::Watch;
use crate::servers::bugs::ServerBug;
use crate::servers::{self, Servers};
use crate::store::sequences::Sequences;
use crate::store::trees::Trees;

/// A named configuration of a model other than the direct one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuxiliaryModel {
    /// The name on the command line.
    pub name: &'static str,
    /// What the configuration explores, as `cargo model list` prints it.
    pub reason: &'static str,
    /// The smallest set that includes the configuration.
    pub set: Set,
    /// The pinned numbers of distinct states and transitions. Other counts mean that the code or the model has changed.
    pub pinned: Pinned,
    bounds: Bound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bound {
    /// The abstract cluster, with the numbers of replicas and values.
    Abstract(usize, u8),
    /// The actor model over bare replicas, with its bounds and optionally the only property to check.
    Actors(configurations::Bounds, Option<&'static str>),
    /// The actor model over whole servers, with the same and an optional injected bug.
    Servers(servers::configurations::Bounds, Option<&'static str>, Option<ServerBug>),
    /// A scenario of a model that pins its own counts.
    Scenario(Check),
    /// The store, with the number of commands in a sequence.
    Sequences(u8),
    /// The B+tree, with the number of changes in a sequence.
    Trees(u8),
}

/// A function that exhausts the scenario with a given name.
#[derive(Clone, Copy, Debug)]
struct Check(fn(&str, &Watch) -> Report);

impl PartialEq for Check {
    fn eq(&self, other: &Check) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for Check {}

/// All auxiliary models.
pub const ALL: [AuxiliaryModel; 23] = [
    AuxiliaryModel {
        name: "actors-conflict",
        reason: "the actor model: a cut-off leader's entry is overwritten, and a committed one survives",
        set: Set::Quick,
        pinned: (120_431, 294_408),
        bounds: Bound::Actors(configurations::CONFLICT, None),
    },
    AuxiliaryModel {
        name: "actors-conflict-wide",
        reason: "the actor model: two proposals, two partitions of any members, and a leader change",
        set: Set::Ci,
        pinned: (600_619, 1_793_758),
        bounds: Bound::Actors(configurations::CONFLICT_WIDE, None),
    },
    AuxiliaryModel {
        name: "actors-five",
        reason: "the actor model: three of five replicas commit, two do not, and all converge",
        set: Set::Quick,
        pinned: (283_856, 1_232_578),
        bounds: Bound::Actors(configurations::FIVE, None),
    },
    AuxiliaryModel {
        name: "actors-five-wide",
        reason: "the actor model: five replicas, with partitions at any moment",
        set: Set::Ci,
        pinned: (510_031, 2_325_537),
        bounds: Bound::Actors(configurations::FIVE_WIDE, None),
    },
    AuxiliaryModel {
        name: "actors-three-quick",
        reason: "the actor model: three proposals, with a partition only while no packet is in flight",
        set: Set::Quick,
        pinned: (572_283, 1_693_114),
        bounds: Bound::Actors(configurations::THREE_QUICK, None),
    },
    AuxiliaryModel {
        name: "actors-three-proposals",
        reason: "the actor model: three proposals, a partition and a leader change",
        set: Set::Deep,
        pinned: (1_408_154, 3_700_566),
        bounds: Bound::Actors(configurations::THREE_PROPOSALS, None),
    },
    AuxiliaryModel {
        name: "actors-crash-quick",
        reason: "the actor model: one proposal, a crash and a restart",
        set: Set::Quick,
        pinned: (30_053, 68_692),
        bounds: Bound::Actors(configurations::CRASH_QUICK, None),
    },
    AuxiliaryModel {
        name: "actors-crash",
        reason: "the actor model: two proposals, a partition, a leader change, a crash and a restart",
        set: Set::Deep,
        pinned: (1_511_104, 4_293_863),
        bounds: Bound::Actors(configurations::CRASH, None),
    },
    AuxiliaryModel {
        name: "servers-lease",
        reason: "the actor model over whole servers: a lease expires and the history is compacted",
        set: Set::Quick,
        pinned: (23_620, 63_105),
        bounds: Bound::Servers(servers::configurations::LEASE, None, None),
    },
    AuxiliaryModel {
        name: "servers-auth",
        reason: "the actor model over whole servers: a revocation races with a user's put",
        set: Set::Quick,
        pinned: (52_672, 144_888),
        bounds: Bound::Servers(servers::configurations::AUTH, None, None),
    },
    AuxiliaryModel {
        name: "servers-copy",
        reason: "the actor model over whole servers: a member on disk heals by a copy",
        set: Set::Quick,
        pinned: (277_269, 744_495),
        bounds: Bound::Servers(servers::configurations::COPY, None, None),
    },
    AuxiliaryModel {
        name: "servers-failover",
        reason: "the actor model over whole servers: members on disk change their leader",
        set: Set::Quick,
        pinned: (38_585, 82_011),
        bounds: Bound::Servers(servers::configurations::FAILOVER, None, None),
    },
    AuxiliaryModel {
        name: "servers-lease-wide",
        reason: "the actor model over whole servers: a lease, a compaction and a leader change",
        set: Set::Deep,
        pinned: (474_458, 1_091_838),
        bounds: Bound::Servers(servers::configurations::LEASE_WIDE, None, None),
    },
    AuxiliaryModel {
        name: "servers-renewal",
        reason: "the actor model over whole servers: a renewal races with the expiry",
        set: Set::Deep,
        pinned: (395_254, 1_326_263),
        bounds: Bound::Servers(servers::configurations::RENEWAL, None, None),
    },
    AuxiliaryModel {
        name: "servers-auth-wide",
        reason: "the actor model over whole servers: a revocation, a user's put and a leader change",
        set: Set::Deep,
        pinned: (1_219_774, 3_102_942),
        bounds: Bound::Servers(servers::configurations::AUTH_WIDE, None, None),
    },
    AuxiliaryModel {
        name: "servers-copy-wide",
        reason: "the actor model over whole servers: two puts, a copy and a leader change",
        set: Set::Deep,
        pinned: (845_553, 2_199_953),
        bounds: Bound::Servers(servers::configurations::COPY_WIDE, None, None),
    },
    AuxiliaryModel {
        name: "abstract-quick",
        reason: "the abstract cluster alone, with two values",
        set: Set::Quick,
        pinned: (4_470, 75_816),
        bounds: Bound::Abstract(3, 2),
    },
    AuxiliaryModel {
        name: "abstract",
        reason: "the abstract cluster alone, with three values: safety and convergence",
        set: Set::Ci,
        pinned: (181_730, 6_915_286),
        bounds: Bound::Abstract(3, 3),
    },
    AuxiliaryModel {
        name: "actors-quick",
        reason: "the actor model, with one partition and no heartbeat",
        set: Set::Quick,
        pinned: (31_827, 90_817),
        bounds: Bound::Actors(unrestricted(1, 0), None),
    },
    AuxiliaryModel {
        name: "actors",
        reason: "the actor model: propose, partition and heal over two terms, refining the abstract cluster",
        set: Set::Ci,
        pinned: (1_426_906, 6_711_187),
        bounds: Bound::Actors(unrestricted(3, 1), None),
    },
    AuxiliaryModel {
        name: "actors-long",
        reason: "the actor model, with more heartbeats",
        set: Set::Deep,
        pinned: (5_458_051, 24_471_248),
        bounds: Bound::Actors(unrestricted(1, 2), None),
    },
    AuxiliaryModel {
        name: "store",
        reason: "the store alone: every sequence of four commands matches the reference model",
        set: Set::Quick,
        pinned: (24_778, 155_021),
        bounds: Bound::Sequences(4),
    },
    AuxiliaryModel {
        name: "tree",
        reason: "the B+tree alone: every pair of changes to nodes that are about to split or merge",
        set: Set::Quick,
        pinned: (3_601, 3_600),
        bounds: Bound::Trees(2),
    },
];

/// The model with this name.
#[must_use]
pub fn named(name: &str) -> Option<AuxiliaryModel> {
    ALL.into_iter().find(|model| model.name == name)
}

/// Budgets of the actor model.
#[must_use]
pub fn budgets(proposals: u8, partitions: u8, elections: u8, heartbeats: u8) -> Budgets {
    Budgets::of(proposals, partitions, elections, heartbeats)
}

impl AuxiliaryModel {
    /// Wraps a scenario of another model so that it can run in a set. `check` is called with `name`.
    #[must_use]
    pub fn of_scenario(
        name: &'static str,
        set: Set,
        pinned: Pinned,
        check: fn(&str, &Watch) -> Report,
    ) -> AuxiliaryModel {
        AuxiliaryModel { name, reason: "", set, pinned, bounds: Bound::Scenario(Check(check)) }
    }

    /// The name of the model that this configuration belongs to.
    #[must_use]
    pub fn model(&self) -> &'static str {
        match self.bounds {
            Bound::Abstract(..) => "abstract",
            Bound::Actors(..) => "actors",
            Bound::Servers(..) => "servers",
            Bound::Scenario(_) => "scenario",
            Bound::Sequences(_) | Bound::Trees(_) => "store",
        }
    }

    /// Whether this is a configuration of the actor model, which the Explorer can show.
    #[must_use]
    pub fn has_actors(&self) -> bool {
        matches!(self.bounds, Bound::Actors(..) | Bound::Servers(..))
    }

    /// Whether the actors are bare replicas, which can run with a consensus bug.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        matches!(self.bounds, Bound::Actors(..))
    }

    /// The estimated time to exhaust this model, in transitions of the direct model.
    #[must_use]
    pub fn cost(&self) -> usize {
        let weight = if matches!(self.bounds, Bound::Servers(..) | Bound::Scenario(_)) { 100 } else { 20 };
        weight * self.pinned.1
    }

    /// The same model, but the actor model [checks only this property](crate::actors::System::checking).
    #[must_use]
    pub fn checking(mut self, property: Option<&'static str>) -> AuxiliaryModel {
        if let Bound::Actors(_, only) | Bound::Servers(_, only, _) = &mut self.bounds {
            *only = property;
        }
        self
    }

    /// The same model, but whole servers have this bug.
    #[must_use]
    pub fn injecting(mut self, bug: ServerBug) -> AuxiliaryModel {
        if let Bound::Servers(_, _, injected) = &mut self.bounds {
            *injected = Some(bug);
        }
        self
    }

    /// Builds the actor model over whole servers, or returns `None` for any other model.
    pub(crate) fn servers(&self) -> Option<Servers> {
        let Bound::Servers(bounds, only, bug) = self.bounds else { return None };
        Some(bounds.model(bug).checking(only))
    }

    /// Builds the actor model, with the currently active bug if `R` has injected rules. Panics unless the model
    /// [has replicas](AuxiliaryModel::has_replicas).
    pub(crate) fn actors<R: Rules + Value>(&self) -> Actors<R> {
        let Bound::Actors(bounds, only) = self.bounds else {
            panic!("{} is not a configuration of the actor model", self.name)
        };
        let actors = bounds.model().checking(only);
        // Only the deep configurations cache steps, so that the others remain a check that depends on no cache.
        if self.set == Set::Deep { actors.with_step_cache() } else { actors }
    }

    /// Visits every reachable state, with the currently active bug in the replicas. `states_max` caps the run as in
    /// [`check`](crate::checker::check::check). An exhausted run fails if its counts differ from the pinned ones.
    #[must_use]
    pub fn check(&self, states_max: Option<NonZeroUsize>, watch: &Watch) -> Report {
        let mut report = self.exhaust(states_max, watch);
        let counts = (report.distinct_states, report.transitions);
        match self.bounds {
            _ if report.verdict != Verdict::Holds => {}
            // A panic ends a path without violating the chosen property, so that pass may be vacuous.
            Bound::Actors(_, Some(only)) | Bound::Servers(_, Some(only), _) if only != NO_PANIC => {
                report = self.checking(Some(NO_PANIC)).exhaust(states_max, watch);
            }
            Bound::Actors(_, Some(_)) | Bound::Servers(_, Some(_), _) => {}
            _ if counts != self.pinned => report.verdict = Verdict::Changed { pinned: self.pinned },
            _ => {}
        }
        report
    }

    fn exhaust(&self, states_max: Option<NonZeroUsize>, watch: &Watch) -> Report {
        let name = self.name;
        let expected = Some(self.pinned.0);
        match self.bounds {
            Bound::Abstract(replicas, values) => {
                watched(name, expected, states_max, watch, &|| Bounds::new(replicas, values))
            }
            Bound::Actors(..) => match bugs::active() {
                None => watched(name, expected, states_max, watch, &|| self.actors::<Raft>()),
                Some(_) => watched(name, expected, states_max, watch, &|| self.actors::<Injected>()),
            },
            Bound::Servers(..) => {
                watched(name, expected, states_max, watch, &|| self.servers().expect("it has servers"))
            }
            Bound::Scenario(Check(check)) => Report { name, ..check(name, watch) },
            Bound::Sequences(length) => {
                watched(name, expected, states_max, watch, &|| Sequences::new(length))
            }
            Bound::Trees(changes) => watched(name, expected, states_max, watch, &|| Trees::new(changes)),
        }
    }
}
