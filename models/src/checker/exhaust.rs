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
use crate::properties::Broken;
use crate::search::progress::{Progress, Watch, joined, resident_bytes};

/// States that the search for a shorter path may generate.
const SHORTEN_STATES_MAX: usize = 1_000_000;
/// Kinds of actions.
const KINDS_MAX: usize = 8;

/// What a model counts beside what the checker counts.
#[derive(Debug, Default)]
pub struct Counters {
    pace: Arc<Progress>,
    actions: [AtomicU64; KINDS_MAX],
}

impl Counters {
    /// As [`Progress::expand`].
    #[must_use]
    pub fn expand(&self) -> bool {
        self.pace.expand()
    }

    /// An action of this kind leads to another state.
    pub fn count(&self, kind: usize) {
        self.actions[kind].fetch_add(1, Ordering::Relaxed);
    }
}

/// A model that counts.
pub trait Explored: Model {
    /// The names of the kinds of actions.
    const KINDS: &'static [&'static str];

    /// The counters.
    fn counters(&self) -> &Counters;

    /// How a state is wrong, if it says so.
    fn wrong(&self, _state: &Self::State) -> Option<String> {
        None
    }
}

/// The `sometimes` properties that a scenario names.
pub(crate) fn witnesses<M: Model>(mut all: Vec<Property<M>>, names: &[&str]) -> Vec<Property<M>> {
    all.retain(|witness| names.contains(&witness.name));
    assert_eq!(all.len(), names.len(), "one of {names:?} is not a witness of this model");
    all
}

/// A model whose `sometimes` properties are asked until they are met, and no longer. Stateright would ask them at every state, and
/// copy the path to each that shows one. Its invariants are one property for the checker.
struct Witnessed<M: Model> {
    model: M,
    invariants: Vec<Property<M>>,
    unseen: Mutex<Vec<Property<M>>>,
    has_failed: AtomicBool,
}

impl<M: Model> Witnessed<M> {
    fn new(model: M) -> Witnessed<M> {
        let is_witness = |property: &Property<M>| property.expectation == Expectation::Sometimes;
        let (unseen, invariants): (_, Vec<_>) = model.properties().into_iter().partition(is_witness);
        let is_invariant = |property: &Property<M>| property.expectation == Expectation::Always;
        assert!(
            invariants.iter().all(is_invariant),
            "`eventually` properties cannot be checked on a graph whose paths join"
        );
        Witnessed { model, invariants, unseen: Mutex::new(unseen), has_failed: AtomicBool::new(false) }
    }

    fn unseen(&self) -> MutexGuard<'_, Vec<Property<M>>> {
        self.unseen.lock().expect("a model does not panic")
    }

    /// The first invariant that does not hold at a state.
    fn broken(&self, state: &M::State) -> Option<&'static str> {
        let broken = self.invariants.iter().find(|invariant| !(invariant.condition)(&self.model, state));
        broken.map(|invariant| invariant.name)
    }
}

impl<M: Model> Model for Witnessed<M> {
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
            // Only the first failure is reported, since the checker would overwrite it by later ones.
            this.broken(state).is_none() || this.has_failed.swap(true, Ordering::Relaxed)
        })]
    }
}

/// A checker that ends at the first failure, or after so many generated states.
fn search<M>(model: Witnessed<M>, states_max: Option<NonZeroUsize>) -> CheckerBuilder<Witnessed<M>>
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

/// A shortest path to where this invariant breaks, or any if none is named. It is looked for breadth first, and not far: that
/// there is none proves nothing.
#[inline(never)]
pub(crate) fn nearest_violation<M>(model: M, only: Option<&str>) -> Option<Path<M::State, M::Action>>
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Send + Sync + Clone + PartialEq,
    M::Action: Send + Sync + Clone + PartialEq,
{
    let mut model = Witnessed::new(model);
    model.invariants.retain(|invariant| only.is_none_or(|name| invariant.name == name));
    search(model, NonZeroUsize::new(SHORTEN_STATES_MAX)).spawn_bfs().join().discovery(HOLDS)
}

/// Visits every reachable state of a model, which is made anew to look for a shorter way to a failure. A run
/// that meets the bound `states_max` of generated states is truncated and never passes for exhausted.
#[must_use]
pub fn exhaust<M>(name: &'static str, states_max: Option<NonZeroUsize>, make: impl Fn() -> M) -> Report
where
    M: Explored + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Send + Sync + Clone + PartialEq,
{
    watched(name, None, states_max, &Watch::default(), &make)
}

/// [`exhaust`], while somebody watches and may end it. `expected` is how many states there are.
#[inline(never)]
pub(crate) fn watched<M>(
    name: &'static str,
    expected: Option<usize>,
    states_max: Option<NonZeroUsize>,
    watch: &Watch,
    make: &dyn Fn() -> M,
) -> Report
where
    M: Explored + Send + Sync + 'static,
    M::State: Debug + Hash + Send + Sync + Clone + PartialEq,
    M::Action: Debug + Send + Sync + Clone + PartialEq,
{
    let resident_before = resident_bytes();
    let start = Instant::now();
    let model = make();
    let pace = model.counters().pace.clone();
    let watched = watch.begin(name, expected, &pace);
    let checker = joined(search(Witnessed::new(model), states_max.or(watch.states_max)).spawn_dfs(), &pace);
    drop(watched);
    let seconds = start.elapsed().as_secs_f64();
    let bytes = resident_bytes().zip(resident_before).map(|(after, before)| after.saturating_sub(before));
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let witnessed = checker.model();
    let counters = witnessed.model.counters();
    let core_seconds = counters.pace.core_seconds().unwrap_or(seconds);
    // Before any path is rebuilt, which would count as well.
    let expanded = count(&counters.pace.expanded);
    // Paths are rebuilt by the actions of the states on them.
    counters.pace.stopped.store(false, Ordering::Relaxed);
    let actions = M::KINDS.iter().copied().zip(counters.actions.iter().map(count)).collect();
    let distinct_states = checker.unique_state_count();
    let unseen: Vec<_> = witnessed.unseen().iter().map(|witness| witness.name).collect();
    let verdict = match checker.discovery(HOLDS) {
        Some(path) => {
            let property = witnessed.broken(path.last_state()).expect("it was found there");
            let path = nearest_violation(make(), Some(property)).unwrap_or(path);
            let wrong = witnessed.model.wrong(path.last_state());
            let path =
                path.into_actions().iter().map(|action| witnessed.model.format_action(action)).collect();
            let detail = wrong.unwrap_or_else(|| format!("in model {name}"));
            Verdict::Violated { broken: Broken { property, detail }, path, trace: None }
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
