//! Exhausts one configuration of the direct model on one thread.
//!
//! Configurations are independent, so [`crate::suite`] runs several in parallel.

use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use crate::bugs::{active, with_bug};
use crate::checker::report::{Report, Verdict};
use crate::checker::trace::Trace;
use crate::cluster::member::Subject;
use crate::cluster::state::{State, orbit};
use crate::cluster::symmetry;
use crate::configurations::Configuration;
use crate::direct::memo::{Memo, Stepping};
use crate::direct::model::{HOLDS, Replication};
use crate::direct::{converge, coverage, environment};
use crate::inputs::actions::Action;
use crate::inputs::budgets::{Budget, Counts};
use crate::properties::witnesses::Witness;
use crate::properties::{CONVERGENCE, PropertyFailure};
use crate::search::progress::{Progress, Watch, resident_bytes, thread_seconds};
use crate::search::visited::Visited;
use crate::search::{Extent, Space, depth_first};

/// The maximum number of states that the search for a shorter path generates.
const SHORTEN_STATES_MAX: usize = 3_000_000;

/// Visits every reachable state of a configuration, depth-first on one thread. A run that generates `states_max` states
/// stops and is reported as truncated.
#[must_use]
pub fn check<P: Subject>(configuration: &Configuration, states_max: Option<NonZeroUsize>) -> Report {
    check_by::<P>(configuration, states_max, Stepping::Memoised)
}

/// Like [`check`], but `stepping` chooses whether steps are cached.
#[must_use]
pub fn check_by<P: Subject>(
    configuration: &Configuration,
    states_max: Option<NonZeroUsize>,
    stepping: Stepping,
) -> Report {
    run::<P>(configuration, states_max, stepping, &Watch::default())
}

pub(crate) fn run<P: Subject>(
    configuration: &Configuration,
    states_max: Option<NonZeroUsize>,
    stepping: Stepping,
    watch: &Watch,
) -> Report {
    run_noting_limits::<P>(configuration, states_max, stepping, watch).0
}

/// Like [`run`], and also returns the changed budgets that no visited state had spent in full.
#[inline(never)]
pub(crate) fn run_noting_limits<P: Subject>(
    configuration: &Configuration,
    states_max: Option<NonZeroUsize>,
    stepping: Stepping,
    watch: &Watch,
) -> (Report, Vec<Budget>) {
    let resident_before = resident_bytes();
    let start = Instant::now();
    let core_start = thread_seconds();
    let progress = Arc::<Progress>::default();
    let expected = configuration.pinned.map(|(states, _)| states);
    let watched = watch.begin(configuration.name, expected, &progress);

    let mut space = ClusterSpace::<P>::new(configuration, stepping, states_max, &progress);
    let waived = configuration.waived_witnesses();
    space.unseen.extend(waived);
    let initial = space.initial_state();
    let mut visited = Visited::with_capacity(expected.unwrap_or(0).min(space.steps_max));
    let (extent, end) = depth_first(&mut space, initial, &mut visited);
    drop(watched);

    let seconds = start.elapsed().as_secs_f64();
    let core_seconds = thread_seconds().zip(core_start).map_or(seconds, |(end, start)| end - start);
    let bytes = resident_bytes().zip(resident_before).map(|(after, before)| after.saturating_sub(before));

    let mut unseen = space.unseen();
    let mut unspent: Vec<String> = space.unspent.iter().map(|budget| budget.name()).collect();
    // With a lowered budget, missed witnesses are listed but do not fail the run.
    if end.is_none() && !waived.is_empty() {
        unspent.extend(unseen.drain(..).map(str::to_owned));
    }
    let verdict = match end {
        Some((state, actions)) if let Some(last) = space.cycle_closer => {
            livelock(configuration, &state, actions, last)
        }
        Some((state, actions)) if space.is_violated => violated(configuration, &state, actions),
        Some(_) => Verdict::Truncated,
        None if !unseen.is_empty() => Verdict::Vacuous(unseen),
        None => match configuration.pinned {
            Some(pinned) if pinned != (extent.distinct_states, extent.transitions) => {
                Verdict::Changed { pinned }
            }
            _ => Verdict::Holds,
        },
    };

    let report = Report {
        name: configuration.name,
        distinct_states: extent.distinct_states,
        represented_states: match configuration.symmetry {
            true => space.represented,
            false => extent.distinct_states as u64,
        },
        transitions: extent.transitions,
        depth: extent.depth,
        seconds,
        core_seconds,
        actions: Action::KINDS.into_iter().zip(space.actions).collect(),
        convergence: space.convergence,
        memo: space.memo.sizes(),
        bytes,
        unspent,
        verdict,
    };
    (report, space.unreached)
}

/// The search stopped before it had visited every reachable state.
pub(crate) struct Truncated;

/// Searches for a violation, generating at most `states_max` states. Returns the path to the first one and the number
/// of distinct states visited, or `None` if every property holds.
pub(crate) fn first_violation<P: Subject>(
    configuration: &Configuration,
    states_max: usize,
) -> Result<Option<(Vec<Action>, usize)>, Truncated> {
    let progress = Progress::default();
    let mut space =
        ClusterSpace::<P>::new(configuration, Stepping::Memoised, NonZeroUsize::new(states_max), &progress);
    let initial = space.initial_state();
    let (extent, end) = depth_first(&mut space, initial, &mut Visited::with_capacity(0));
    match end {
        // The fair run escapes this cycle, so no trace could reproduce it.
        Some((state, _))
            if space.cycle_closer.is_some() && converge::healed(&mut space.memo, &state).is_ok() =>
        {
            Err(Truncated)
        }
        Some((_, actions)) if space.is_violated => Ok(Some((actions, extent.distinct_states))),
        Some(_) => Err(Truncated),
        None => Ok(None),
    }
}

/// The state space of a configuration, in the form that a [search](crate::search) explores.
pub(crate) struct ClusterSpace<'a, P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
    progress: &'a Progress,
    steps_max: usize,
    /// How often each kind of action was taken.
    actions: [u64; Action::KINDS.len()],
    /// Under [`symmetry`] reduction, the total size of the orbits of the expanded states.
    represented: u64,
    /// The number of convergence runs, and the most rounds that one of them took.
    convergence: (u64, u64),
    /// The required witnesses that have not been reached yet.
    unseen: Vec<Witness>,
    /// Changed budgets that no state has used yet.
    unspent: Vec<Budget>,
    /// Changed budgets that no state has spent in full yet.
    unreached: Vec<Budget>,
    /// The budget that the setup steps spent.
    spent_before: Counts,
    /// Whether the search stopped at a violation.
    is_violated: bool,
    /// The action that leads back onto the current path, if the violation is a cycle.
    cycle_closer: Option<Action>,
}

impl<'a, P: Subject> ClusterSpace<'a, P> {
    pub(crate) fn new(
        configuration: &Configuration,
        stepping: Stepping,
        states_max: Option<NonZeroUsize>,
        progress: &'a Progress,
    ) -> ClusterSpace<'a, P> {
        let raised = configuration.raised();
        ClusterSpace {
            configuration: configuration.leaked(),
            memo: Memo::new(stepping),
            progress,
            steps_max: states_max.map_or(usize::MAX, NonZeroUsize::get),
            actions: [0; Action::KINDS.len()],
            represented: 0,
            convergence: (0, 0),
            unseen: configuration.witnesses.to_vec(),
            unspent: raised.clone(),
            unreached: raised,
            spent_before: Counts::default(),
            is_violated: false,
            cycle_closer: None,
        }
    }

    /// Bootstraps the cluster and runs the setup steps.
    pub(crate) fn initial_state(&mut self) -> State<P> {
        let state = environment::initial_state(&mut self.memo, self.configuration);
        self.spent_before = state.spent;
        state
    }

    /// Whether an interrupt or a violation stopped the search.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_violated || self.progress.stopped.load(Ordering::Relaxed)
    }

    /// The names of the required witnesses that were not reached.
    fn unseen(&self) -> Vec<&'static str> {
        let unseen = self.unseen.iter().filter(|witness| !self.memo.witnesses.has(**witness));
        unseen.map(|witness| witness.name()).collect()
    }

    /// Whether every property holds in `state`. `number` counts the states expanded before it, and selects the sample
    /// for the convergence check.
    fn holds(&mut self, state: &State<P>, number: usize) -> bool {
        if state.violated.is_some() {
            return false;
        }
        if !converge::is_checked(state, number as u64) {
            return true;
        }

        let rounds = converge::healed(&mut self.memo, state);
        let (runs, rounds_max) = &mut self.convergence;
        *runs += 1;
        if let Ok(rounds) = &rounds {
            *rounds_max = u64::from(*rounds).max(*rounds_max);
        }
        rounds.is_ok()
    }

    /// Removes the witnesses that `state` or an earlier step shows from the unseen ones.
    fn note_witnesses(&mut self, state: &State<P>) {
        let memo = &mut self.memo;
        self.unseen.retain(|witness| {
            if memo.witnesses.has(*witness) {
                return false;
            }
            let Some(shows) = coverage::predicate::<P>(*witness) else { return true };
            !with_bug(memo.bug(), || memo.look_ahead(|memo| shows(memo, state)).0)
        });
    }
}

impl<P: Subject> Space for ClusterSpace<'_, P> {
    type State = State<P>;
    type Action = Action;

    fn expand(&mut self, state: &State<P>, extent: &Extent, actions: &mut Vec<Action>) -> ControlFlow<()> {
        self.is_violated = !self.holds(state, extent.expanded);
        if self.is_violated || !self.progress.record(extent) || extent.transitions >= self.steps_max {
            return ControlFlow::Break(());
        }

        if !self.unseen.is_empty() {
            self.note_witnesses(state);
        }
        if !self.unreached.is_empty() {
            let limits = &self.configuration.budgets;
            self.unreached.retain(|budget| state.spent.get(*budget) < limits.get(*budget));
            self.unspent.retain(|budget| state.spent.get(*budget) == self.spent_before.get(*budget));
        }
        if self.configuration.symmetry {
            self.represented += orbit(state).1 as u64;
        }

        environment::enabled(state, actions);
        ControlFlow::Continue(())
    }

    fn step(&mut self, state: &State<P>, action: &Action, next: &mut State<P>) {
        self.actions[action.kind()] += 1;
        environment::step_into(&mut self.memo, state, *action, next);
    }

    #[inline(always)]
    fn fingerprint(&self, state: &State<P>) -> u64 {
        state.fingerprint()
    }

    fn closes_a_cycle(&mut self, _: &State<P>, action: &Action) -> ControlFlow<()> {
        // These actions spend a budget unless they change nothing. A cycle spends none, so this is a harmless
        // self-loop.
        if matches!(action, Action::Fire { .. } | Action::Compact { .. }) {
            return ControlFlow::Continue(());
        }
        self.is_violated = true;
        self.cycle_closer = Some(*action);
        ControlFlow::Break(())
    }
}

/// The verdict for a violation in `state`, which `actions` lead to. Uses a shorter path if one is found.
fn violated<P: Subject>(configuration: &Configuration, state: &State<P>, actions: Vec<Action>) -> Verdict {
    let mut broken = explain(configuration, state);
    let mut actions = actions;
    // If only the convergence check failed, prefer the new path even if it is longer: it may show the violating step.
    if let Some((short, path)) = shorten::<P>(configuration, broken.property, SHORTEN_STATES_MAX)
        && short.property == broken.property
        && (state.violated.is_none() || path.len() < actions.len())
    {
        broken = short;
        actions = path;
    }

    let path = actions.iter().map(Action::to_string).collect();
    let configuration = configuration.clone();
    let property = broken.property.to_owned();
    let trace = Trace { configuration, bug: active(), property, actions };
    Verdict::Violated { broken, path, trace: Some(Box::new(trace)) }
}

/// The verdict for a livelock: a cycle that `last` closes. A replay ends with a fair run, so the verdict has a trace
/// only if that run fails too.
fn livelock<P: Subject>(
    configuration: &Configuration,
    state: &State<P>,
    actions: Vec<Action>,
    last: Action,
) -> Verdict {
    let detail =
        "livelock: the last step returns to an earlier state, so members can exchange messages forever"
            .to_owned();
    let path = actions.iter().chain([&last]).map(Action::to_string).collect();
    let trace = converge::healed(&mut Memo::new(Stepping::Plain), state).err().map(|broken| {
        let configuration = configuration.clone();
        let property = broken.property.to_owned();
        Box::new(Trace { configuration, bug: active(), property, actions })
    });
    Verdict::Violated { broken: PropertyFailure { property: CONVERGENCE, detail }, path, trace }
}

/// Searches breadth-first for the shortest path to a violation. The convergence check is off unless `property` is
/// convergence, because its fair run would hit the violation before the path reaches it.
#[inline(never)]
pub(crate) fn shorten<P: Subject>(
    configuration: &Configuration,
    property: &str,
    states_max: usize,
) -> Option<(PropertyFailure, Vec<Action>)> {
    let mut configuration = configuration.clone();
    if property != CONVERGENCE {
        configuration.converge_every = 0;
    }

    let checker = Replication::<P>::new(configuration.clone(), Stepping::Memoised)
        .checker()
        .threads(1)
        .finish_when(HasDiscoveries::AnyFailures)
        .target_state_count(states_max)
        .spawn_bfs()
        .join();
    let path = checker.discovery(HOLDS)?;
    Some((explain(&configuration, path.last_state()), path.into_actions()))
}

/// The violation in a state that failed a check.
fn explain<P: Subject>(configuration: &Configuration, state: &State<P>) -> PropertyFailure {
    if let Some(broken) = &state.violated {
        return PropertyFailure::clone(broken);
    }
    let rounds = converge::healed(&mut Memo::new(Stepping::Plain), state);
    // If the state converges here, then a step of the fair run differed under a permutation of member ids.
    let asymmetric = || configuration.symmetry.then(|| symmetry::asymmetric("a step has a different result"));
    let unknown =
        || PropertyFailure { property: HOLDS, detail: format!("in configuration {}", configuration.name) };
    rounds.err().or_else(asymmetric).unwrap_or_else(unknown)
}
