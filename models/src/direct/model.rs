//! The direct model as a stateright [`Model`].
//!
//! The Explorer shows this model, and a breadth-first search over it shortens counterexamples. Stateright
//! checks in its own threads, so the model owns its step cache and the bug that was active when it was
//! created.
//!
//! The checker looks up every property's name at every state, so all invariants are combined into one
//! property. The violating state records which invariant broke. The Explorer gets them [one by
//! one](Replication::itemised).
//!
//! The model has no boundary, because all bounds are part of the state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use stateright::{Model, Path, Property};

use crate::bugs::with_bug;
use crate::cluster::diagram;
use crate::cluster::member::Subject;
use crate::cluster::state::State;
use crate::cluster::symmetry::SYMMETRY;
use crate::configurations::Configuration;
use crate::direct::memo::{Memo, Stepping};
use crate::direct::{converge, coverage, environment};
use crate::inputs::actions::Action;
use crate::properties::witnesses::Witness;
use crate::properties::{CONVERGENCE, PropertyFailure, STEPWISE};

/// The condition of a stateright property.
type Condition<P> = fn(&Replication<P>, &State<P>) -> bool;

/// All invariants as one property, because the checker pays for each property at each state.
pub const HOLDS: &str = "every_invariant_holds";

/// The direct model of one configuration, with replicas that run the rules of `P`.
pub struct Replication<P: Subject> {
    configuration: &'static Configuration,
    /// The number of states expanded so far.
    expanded: AtomicU64,
    /// A bit for each property that was already reported. Each is reported once, because the checker would overwrite
    /// the first discovery with later ones.
    reported: AtomicU64,
    /// Locked for each step and each check. With one checker thread the lock is uncontended.
    memo: Mutex<Memo<P>>,
    is_itemised: bool,
}

impl<P: Subject> Replication<P> {
    /// Creates the model of a configuration. If `P` has injected bugs, the replicas get the active one.
    #[must_use]
    #[inline(never)]
    pub fn new(configuration: Configuration, stepping: Stepping) -> Replication<P> {
        Replication {
            configuration: configuration.leaked(),
            expanded: AtomicU64::new(0),
            reported: AtomicU64::new(0),
            memo: Mutex::new(Memo::new(stepping)),
            is_itemised: false,
        }
    }

    /// Makes each invariant and each witness a separate property, so that the Explorer lists them.
    #[must_use]
    pub fn itemised(self) -> Replication<P> {
        Replication { is_itemised: true, ..self }
    }

    /// The configuration.
    #[must_use]
    pub fn configuration(&self) -> &'static Configuration {
        self.configuration
    }

    fn memo(&self) -> MutexGuard<'_, Memo<P>> {
        self.memo.lock().expect("a table that found a collision stops the run")
    }

    /// Whether to report a violation of the property `number`. Only the first is reported: the first of each property
    /// in an itemised model, and otherwise the first of all.
    fn fails(&self, number: usize) -> bool {
        self.reports(if self.is_itemised { number } else { 0 })
    }

    /// Marks the property `number` as reported. Returns whether this is the first time.
    fn reports(&self, number: usize) -> bool {
        self.reported.fetch_or(1 << number, Ordering::Relaxed) & (1 << number) == 0
    }
}

/// Properties are numbered in this order: the stepwise ones, convergence, symmetry, and the witnesses.
const CONVERGES: usize = STEPWISE.len();
const IS_SYMMETRIC: usize = CONVERGES + 1;
const FIRST_WITNESS: usize = IS_SYMMETRIC + 1;
const _: () = assert!(FIRST_WITNESS + Witness::ALL.len() <= u64::BITS as usize, "each has a bit");

/// The condition of the stepwise property `S`.
fn holds<P: Subject, const S: usize>(model: &Replication<P>, state: &State<P>) -> bool {
    match &state.violated {
        Some(broken) if broken.property == STEPWISE[S] => !model.fails(S),
        _ => true,
    }
}

/// The condition of [`SYMMETRY`].
fn is_symmetric<P: Subject>(model: &Replication<P>, state: &State<P>) -> bool {
    match &state.violated {
        Some(broken) if broken.property == SYMMETRY => !model.fails(IS_SYMMETRIC),
        _ => true,
    }
}

/// The condition of [`CONVERGENCE`], for the states that [`converge::is_checked`] selects. An itemised model ignores
/// other violations in the fair run, because they have their own properties.
fn converges<P: Subject>(model: &Replication<P>, state: &State<P>) -> bool {
    let expanded = model.expanded.load(Ordering::Relaxed);
    if !converge::is_checked(state, expanded) {
        return true;
    }
    let is_reported = |broken: &PropertyFailure| !model.is_itemised || broken.property == CONVERGENCE;
    match converge::healed(&mut model.memo(), state) {
        Err(broken) if is_reported(&broken) => !model.fails(CONVERGES),
        _ => true,
    }
}

/// The condition of [`HOLDS`].
fn everything_holds<P: Subject>(model: &Replication<P>, state: &State<P>) -> bool {
    match &state.violated {
        Some(_) => !model.fails(0),
        None => converges(model, state),
    }
}

/// The condition of a witness: this state shows it, or a step from it does.
fn shows<P: Subject, const W: usize>(model: &Replication<P>, state: &State<P>) -> bool {
    shows_witness(model, state, W)
}

/// The body of [`shows`], compiled once instead of once for each witness.
#[inline(never)]
fn shows_witness<P: Subject>(model: &Replication<P>, state: &State<P>, number: usize) -> bool {
    let is_reported = model.reported.load(Ordering::Relaxed) & (1 << (FIRST_WITNESS + number)) != 0;
    if state.violated.is_some() || is_reported {
        return false;
    }
    let mut memo = model.memo();
    let witness = Witness::ALL[number];
    let is_shown = with_bug(memo.bug(), || match coverage::predicate::<P>(witness) {
        Some(shows) => shows(&mut memo, state),
        None => is_shown_by_a_step(&mut memo, witness, state),
    });
    is_shown && model.reports(FIRST_WITNESS + number)
}

fn is_shown_by_a_step<P: Subject>(memo: &mut Memo<P>, witness: Witness, state: &State<P>) -> bool {
    let mut actions = Vec::new();
    environment::enabled(state, &mut actions);
    actions.into_iter().any(|action| {
        let (_, shown) = memo.look_ahead(|memo| environment::step(memo, state, action));
        shown.has(witness)
    })
}

impl<P: Subject> Model for Replication<P> {
    type State = State<P>;
    type Action = Action;

    #[inline(never)]
    fn init_states(&self) -> Vec<State<P>> {
        vec![environment::initial_state(&mut self.memo(), self.configuration)]
    }

    fn actions(&self, state: &State<P>, actions: &mut Vec<Action>) {
        self.expanded.fetch_add(1, Ordering::Relaxed);
        environment::enabled(state, actions);
    }

    #[inline(never)]
    fn next_state(&self, state: &State<P>, action: Action) -> Option<State<P>> {
        // Build the successor in the return value. Moving it would cost as much as the cached step itself.
        let mut next = Some(state.clone());
        if let Some(next) = &mut next {
            environment::go_on(&mut self.memo(), state, action, next);
        }
        next
    }

    fn format_action(&self, action: &Action) -> String {
        action.to_string()
    }

    /// Formats the successor state, which the Explorer shows first.
    fn format_step(&self, last_state: &State<P>, action: Action) -> Option<String> {
        let next = self.next_state(last_state, action)?;
        Some(format!("{next:?}"))
    }

    fn as_svg(&self, path: Path<State<P>, Action>) -> Option<String> {
        Some(diagram::svg(&path.into_vec()))
    }

    #[inline(never)]
    fn properties(&self) -> Vec<Property<Self>> {
        if !self.is_itemised {
            return vec![Property::always(HOLDS, everything_holds::<P>)];
        }
        let mut list: Vec<Property<Self>> = STEPWISE
            .into_iter()
            .zip(stepwise())
            .map(|(name, condition)| Property::always(name, condition))
            .collect();
        list.push(Property::always(CONVERGENCE, converges::<P>));
        if self.configuration.symmetry {
            list.push(Property::always(SYMMETRY, is_symmetric::<P>));
        }
        let conditions = witness_conditions();
        for witness in self.configuration.witnesses {
            list.push(Property::sometimes(witness.name(), conditions[*witness as usize]));
        }
        list
    }
}

/// Instantiates a function for each number. A stateright condition is a function pointer and cannot capture one.
macro_rules! per_number {
    ($function:ident, $($number:literal)*) => { [$($function::<P, $number>),*] };
}

fn stepwise<P: Subject>() -> [Condition<P>; STEPWISE.len()] {
    per_number!(holds, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15)
}

fn witness_conditions<P: Subject>() -> [Condition<P>; Witness::ALL.len()] {
    per_number!(shows, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36 37 38 39 40 41 42)
}
