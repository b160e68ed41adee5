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
use crate::properties::{Broken, CONVERGENCE};
use crate::search::progress::{Progress, Watch, resident_bytes, thread_seconds};
use crate::search::visited::Visited;
use crate::search::{Extent, Space, depth_first};

/// States that the search for a shorter path may generate.
const SHORTEN_STATES_MAX: usize = 3_000_000;

/// Visits every reachable state of a configuration, depth first on one thread. `states_max` bounds the
/// states that are generated; a run that it ends is truncated and never passes for exhausted.
#[must_use]
pub fn check<P: Subject>(configuration: &Configuration, states_max: Option<NonZeroUsize>) -> Report {
    check_by::<P>(configuration, states_max, Stepping::Memoised)
}

/// [`check`], with every step remembered or none.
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
    let pace = Arc::<Progress>::default();
    let expected = configuration.pinned.map(|(states, _)| states);
    let watched = watch.begin(configuration.name, expected, &pace);
    let mut clusters = Clusters::<P>::new(configuration, stepping, states_max, &pace);
    let waived = configuration.waived_witnesses();
    clusters.unseen.extend(waived);
    let founded = clusters.found();
    let mut visited = Visited::with_room_for(expected.unwrap_or(0).min(clusters.steps_max));
    let (extent, end) = depth_first(&mut clusters, founded, &mut visited);
    drop(watched);
    let seconds = start.elapsed().as_secs_f64();
    let core_seconds = thread_seconds().zip(core_start).map_or(seconds, |(end, start)| end - start);
    let bytes = resident_bytes().zip(resident_before).map(|(after, before)| after.saturating_sub(before));
    let mut unseen = clusters.unseen();
    let mut unspent: Vec<String> = clusters.unspent.iter().map(|budget| budget.name()).collect();
    if end.is_none() && !waived.is_empty() {
        unspent.extend(unseen.drain(..).map(str::to_owned));
    }
    let verdict = match end {
        Some((state, actions)) if let Some(last) = clusters.closes => {
            endless(configuration, &state, actions, last)
        }
        Some((state, actions)) if clusters.is_broken => violated(configuration, &state, actions),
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
            true => clusters.represented,
            false => extent.distinct_states as u64,
        },
        transitions: extent.transitions,
        depth: extent.depth,
        seconds,
        core_seconds,
        actions: Action::KINDS.into_iter().zip(clusters.actions).collect(),
        convergence: clusters.convergence,
        memo: clusters.memo.sizes(),
        bytes,
        unspent,
        verdict,
    };
    (report, clusters.unreached)
}

/// A search ended before it had seen everything.
pub(crate) struct Truncated;

/// The way to the first violation that the search meets, and how many distinct states it has met by then; nothing if there is
/// none. It ends when so many states are generated.
pub(crate) fn first_violation<P: Subject>(
    configuration: &Configuration,
    states_max: usize,
) -> Result<Option<(Vec<Action>, usize)>, Truncated> {
    let pace = Progress::default();
    let mut clusters =
        Clusters::<P>::new(configuration, Stepping::Memoised, NonZeroUsize::new(states_max), &pace);
    let founded = clusters.found();
    let (extent, end) = depth_first(&mut clusters, founded, &mut Visited::with_room_for(0));
    match end {
        // No trace shows a cycle that a fair run leaves.
        Some((state, _))
            if clusters.closes.is_some() && converge::healed(&mut clusters.memo, &state).is_ok() =>
        {
            Err(Truncated)
        }
        Some((_, actions)) if clusters.is_broken => Ok(Some((actions, extent.distinct_states))),
        Some(_) => Err(Truncated),
        None => Ok(None),
    }
}

/// Every state of a configuration, as a [search](crate::search) asks for them.
pub(crate) struct Clusters<'a, P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
    pace: &'a Progress,
    steps_max: usize,
    /// How often each kind of action was taken.
    actions: [u64; Action::KINDS.len()],
    /// How many states those stand for that were expanded, where [`symmetry`] joins some.
    represented: u64,
    /// Fair runs to judge convergence, and the most rounds that one took.
    convergence: (u64, u64),
    /// What must be seen and was not yet.
    unseen: Vec<Witness>,
    /// Bounds that somebody changed, and of which nothing was used yet.
    unspent: Vec<Budget>,
    /// Changed budgets that no state has spent in full yet.
    unreached: Vec<Budget>,
    /// What was spent when the run began.
    spent_before: Counts,
    /// The state that the search ended at breaks something.
    is_broken: bool,
    /// What leads from there back onto the path, if that is what is broken.
    closes: Option<Action>,
}

impl<'a, P: Subject> Clusters<'a, P> {
    pub(crate) fn new(
        configuration: &Configuration,
        stepping: Stepping,
        states_max: Option<NonZeroUsize>,
        pace: &'a Progress,
    ) -> Clusters<'a, P> {
        let raised = configuration.raised();
        Clusters {
            configuration: configuration.kept(),
            memo: Memo::new(stepping),
            pace,
            steps_max: states_max.map_or(usize::MAX, NonZeroUsize::get),
            actions: [0; Action::KINDS.len()],
            represented: 0,
            convergence: (0, 0),
            unseen: configuration.shows.to_vec(),
            unspent: raised.clone(),
            unreached: raised,
            spent_before: Counts::default(),
            is_broken: false,
            closes: None,
        }
    }

    /// Where a run begins.
    pub(crate) fn found(&mut self) -> State<P> {
        let state = environment::found(&mut self.memo, self.configuration);
        self.spent_before = state.spent;
        state
    }

    /// Whether a search through it was ended, by somebody or by what is broken.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_broken || self.pace.stopped.load(Ordering::Relaxed)
    }

    /// The situations that it must have met and has not.
    fn unseen(&self) -> Vec<&'static str> {
        let unseen = self.unseen.iter().filter(|witness| !self.memo.noted.has(**witness));
        unseen.map(|witness| witness.name()).collect()
    }

    /// Whether everything holds at a state, before which so many were judged.
    fn holds(&mut self, state: &State<P>, number: usize) -> bool {
        if state.violated.is_some() || !converge::is_checked(state, number as u64) {
            return state.violated.is_none();
        }
        let rounds = converge::healed(&mut self.memo, state);
        let (runs, most) = self.convergence;
        self.convergence = (runs + 1, most.max(rounds.as_ref().map_or(0, |rounds| u64::from(*rounds))));
        rounds.is_ok()
    }

    /// Notes what this state shows of what was not seen yet.
    fn look_at(&mut self, state: &State<P>) {
        let memo = &mut self.memo;
        self.unseen.retain(|witness| {
            if memo.noted.has(*witness) {
                return false;
            }
            let Some(shows) = coverage::predicate::<P>(*witness) else { return true };
            !with_bug(memo.bug(), || memo.ahead(|memo| shows(memo, state)).0)
        });
    }
}

impl<P: Subject> Space for Clusters<'_, P> {
    type State = State<P>;
    type Action = Action;

    fn expand(&mut self, state: &State<P>, extent: &Extent, actions: &mut Vec<Action>) -> ControlFlow<()> {
        self.is_broken = !self.holds(state, extent.expanded);
        if self.is_broken || !self.pace.goes_on(extent) || extent.transitions >= self.steps_max {
            return ControlFlow::Break(());
        }
        if !self.unseen.is_empty() {
            self.look_at(state);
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
        // These spend a budget unless they change nothing, and no cycle spends any.
        if matches!(action, Action::Fire { .. } | Action::Compact { .. }) {
            return ControlFlow::Continue(());
        }
        self.is_broken = true;
        self.closes = Some(*action);
        ControlFlow::Break(())
    }
}

/// What is said of a state that breaks something, and of the way there.
fn violated<P: Subject>(configuration: &Configuration, state: &State<P>, actions: Vec<Action>) -> Verdict {
    let mut broken = explain(configuration, state);
    let mut actions = actions;
    // A path to what is broken says more than one from which it would break.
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

/// What is said of a cycle, which `last` closes. It can be played again if a fair run gets into it too, since a trace ends with one.
fn endless<P: Subject>(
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
    Verdict::Violated { broken: Broken { property: CONVERGENCE, detail }, path, trace }
}

/// Looks breadth first for the shortest way to break a property. One that a step breaks is looked for
/// without runs to judge convergence, which would meet it ahead of the path.
#[inline(never)]
pub(crate) fn shorten<P: Subject>(
    configuration: &Configuration,
    property: &str,
    states_max: usize,
) -> Option<(Broken, Vec<Action>)> {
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

/// What is broken at a state.
fn explain<P: Subject>(configuration: &Configuration, state: &State<P>) -> Broken {
    if let Some(broken) = &state.violated {
        return Broken::clone(broken);
    }
    let rounds = converge::healed(&mut Memo::new(Stepping::Plain), state);
    // If it converges by itself, its images do something else on the way.
    let asymmetric = || configuration.symmetry.then(|| symmetry::asymmetric("a step has a different result"));
    let unknown = || Broken { property: HOLDS, detail: format!("in configuration {}", configuration.name) };
    rounds.err().or_else(asymmetric).unwrap_or_else(unknown)
}
