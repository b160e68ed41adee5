//! Exhausts an auxiliary model with stateright's checker.
//!
//! The rules are those of [`check`](mod@super::check): depth first on one thread, no depth limit, and
//! exhausted only if every distinct state was expanded. These models check convergence in their own way, or
//! not at all.

use std::fmt::Debug;
use std::hash::Hash;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use stateright::{Checker, CheckerBuilder, Expectation, HasDiscoveries, Model, Path, Property};

use crate::checker::report::{Report, Verdict};
use crate::direct::memo::Sizes;
use crate::direct::model::HOLDS;
use crate::properties::PropertyFailure;
use crate::search::progress::{Progress, Watch, joined, resident_bytes};

/// The maximum number of states that the search for a shorter path generates.
const SHORTEN_STATES_MAX: usize = 1_000_000;
/// The maximum number of kinds of action in a model.
const KINDS_MAX: usize = 8;

/// The statistics that a model keeps in addition to the checker's.
#[derive(Debug, Default)]
pub struct Counters {
    progress: Arc<Progress>,
    actions: [AtomicU64; KINDS_MAX],
}

impl Counters {
    /// Counts an expanded state, and returns whether the search should go on. See [`Progress::expand`].
    #[must_use]
    pub fn expand(&self) -> bool {
        self.progress.expand()
    }

    /// Counts a transition by an action of this kind.
    pub fn count(&self, kind: usize) {
        self.actions[kind].fetch_add(1, Ordering::Relaxed);
    }
}

/// A model that [`exhaust`] can check and report on.
pub trait Exhaustible: Model {
    /// The names of the kinds of action.
    const KINDS: &'static [&'static str];

    /// The model's counters.
    fn counters(&self) -> &Counters;

    /// The description of the violation in a state, if the state records one.
    fn wrong(&self, _state: &Self::State) -> Option<String> {
        None
    }
}

/// Selects the `sometimes` properties with these names.
pub(crate) fn witnesses<M: Model>(mut all: Vec<Property<M>>, names: &[&str]) -> Vec<Property<M>> {
    all.retain(|witness| names.contains(&witness.name));
    assert_eq!(all.len(), names.len(), "one of {names:?} is not a witness of this model");
    all
}

/// Wraps a model to evaluate each `sometimes` property only until it is met. Stateright would evaluate it in every
/// state, and copy the path to each state that meets it. The checker sees all invariants as one property.
struct WitnessTracker<M: Model> {
    model: M,
    invariants: Vec<Property<M>>,
    unseen: Mutex<Vec<Property<M>>>,
    has_failed: AtomicBool,
}

impl<M: Model> WitnessTracker<M> {
    fn new(model: M) -> WitnessTracker<M> {
        let is_witness = |property: &Property<M>| property.expectation == Expectation::Sometimes;
        let (unseen, invariants): (_, Vec<_>) = model.properties().into_iter().partition(is_witness);
        let is_invariant = |property: &Property<M>| property.expectation == Expectation::Always;
        assert!(
            invariants.iter().all(is_invariant),
            "`eventually` properties cannot be checked on a graph whose paths join"
        );
        WitnessTracker { model, invariants, unseen: Mutex::new(unseen), has_failed: AtomicBool::new(false) }
    }

    fn unseen(&self) -> MutexGuard<'_, Vec<Property<M>>> {
        self.unseen.lock().expect("a model does not panic")
    }

    /// The first invariant that `state` violates.
    fn broken(&self, state: &M::State) -> Option<&'static str> {
        let broken = self.invariants.iter().find(|invariant| !(invariant.condition)(&self.model, state));
        broken.map(|invariant| invariant.name)
    }
}

impl<M: Model> Model for WitnessTracker<M> {
    type State = M::State;
    type Action = M::Action;

    fn init_states(&self) -> Vec<M::State> {
        self.model.init_states()
    }

    fn actions(&self, state: &M::State, actions: &mut Vec<M::Action>) {
        self.model.actions(state, actions);
    }

    fn next_state(&self, state: &M::State, action: M::Action) -> Option<M::State> {
        self.model.next_state(state, action)
    }

    fn within_boundary(&self, state: &M::State) -> bool {
        self.model.within_boundary(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(HOLDS, |this: &Self, state| {
            this.unseen().retain(|witness| !(witness.condition)(&this.model, state));
            // Fail only once, because the checker would overwrite the first discovery with later ones.
            this.broken(state).is_none() || this.has_failed.swap(true, Ordering::Relaxed)
        })]
    }
}

/// A checker that stops at the first violation, or after generating `states_max` states.
fn search<M>(model: WitnessTracker<M>, states_max: Option<NonZeroUsize>) -> CheckerBuilder<WitnessTracker<M>>
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Send + Sync,
{
    let builder = model.checker().threads(1).finish_when(HasDiscoveries::AnyFailures);
    match states_max {
        Some(states_max) => builder.target_state_count(states_max.get()),
        None => builder,
    }
}

/// A shortest path to a violation of the invariant `only`, or of any invariant. The breadth-first search is capped, so
/// `None` proves nothing.
#[inline(never)]
pub(crate) fn nearest_violation<M>(model: M, only: Option<&str>) -> Option<Path<M::State, M::Action>>
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Send + Sync + Clone + PartialEq,
    M::Action: Send + Sync + Clone + PartialEq,
{
    let mut model = WitnessTracker::new(model);
    model.invariants.retain(|invariant| only.is_none_or(|name| invariant.name == name));
    search(model, NonZeroUsize::new(SHORTEN_STATES_MAX)).spawn_bfs().join().discovery(HOLDS)
}

/// Visits every reachable state of the model that `make` builds. After a violation, `make` builds a second one to
/// search for a shorter path. A run that generates `states_max` states stops and is reported as truncated.
#[must_use]
pub fn exhaust<M>(name: &'static str, states_max: Option<NonZeroUsize>, make: impl Fn() -> M) -> Report
where
    M: Exhaustible + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Send + Sync + Clone + PartialEq,
{
    watched(name, None, states_max, &Watch::default(), &make)
}

/// Like [`exhaust`], but reports progress to `watch`, which can stop the run. `expected` is the pinned number of
/// states.
#[inline(never)]
pub(crate) fn watched<M>(
    name: &'static str,
    expected: Option<usize>,
    states_max: Option<NonZeroUsize>,
    watch: &Watch,
    make: &dyn Fn() -> M,
) -> Report
where
    M: Exhaustible + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Send + Sync + Clone + PartialEq,
{
    let resident_before = resident_bytes();
    let start = Instant::now();
    let model = make();
    let progress = model.counters().progress.clone();
    let watched = watch.begin(name, expected, &progress);
    let checker =
        joined(search(WitnessTracker::new(model), states_max.or(watch.states_max)).spawn_dfs(), &progress);
    drop(watched);

    let seconds = start.elapsed().as_secs_f64();
    let bytes = resident_bytes().zip(resident_before).map(|(after, before)| after.saturating_sub(before));
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let tracker = checker.model();
    let counters = tracker.model.counters();
    let core_seconds = counters.progress.core_seconds().unwrap_or(seconds);

    // Read the counter now, because rebuilding a path expands states too.
    let expanded = count(&counters.progress.expanded);
    // Rebuilding a path needs the actions of its states, and a stopped model offers none.
    counters.progress.stopped.store(false, Ordering::Relaxed);
    let actions = M::KINDS.iter().copied().zip(counters.actions.iter().map(count)).collect();
    let distinct_states = checker.unique_state_count();
    let unseen: Vec<_> = tracker.unseen().iter().map(|witness| witness.name).collect();

    let verdict = match checker.discovery(HOLDS) {
        Some(path) => {
            let property = tracker.broken(path.last_state()).expect("the path ends in a violation");
            let path = nearest_violation(make(), Some(property)).unwrap_or(path);
            let wrong = tracker.model.wrong(path.last_state());
            let path = path.into_actions().iter().map(|action| tracker.model.format_action(action)).collect();
            let detail = wrong.unwrap_or_else(|| format!("in model {name}"));
            Verdict::Violated { broken: PropertyFailure { property, detail }, path, trace: None }
        }
        None if expanded != distinct_states as u64 => Verdict::Truncated,
        None if !unseen.is_empty() => Verdict::Vacuous(unseen),
        None => Verdict::Holds,
    };

    Report {
        name,
        distinct_states,
        represented_states: distinct_states as u64,
        transitions: checker.state_count() - 1,
        depth: checker.max_depth(),
        seconds,
        core_seconds,
        actions,
        convergence: (0, 0),
        memo: Sizes::default(),
        bytes,
        unspent: Vec::new(),
        verdict,
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::Exhaustible as Explored;
