//! The counterexample browser: the saved trace of every bug in one Explorer.
//!
//! Each trace starts in its own configuration, whose replicas have its bug. The browser does not search. Bugs
//! that are saved as scenarios have no trace and do not appear.

use std::fmt;
use std::hash::{Hash, Hasher};

use stateright::{Model, Path, Property};

use crate::bugs::{Bug, Injected, with_bug};
use crate::checker::trace::Trace;
use crate::cluster::diagram;
use crate::cluster::state::State;
use crate::direct::memo::Stepping;
use crate::direct::model::{HOLDS, Replication};
use crate::inputs::actions::Action;

/// A model whose initial states are those of the saved traces.
pub struct CounterexampleBrowser(Vec<Counterexample>);

struct Counterexample {
    trace: Trace,
    model: Replication<Injected>,
    /// The initial state. It is stored because the Explorer asks for it repeatedly.
    first: State<Injected>,
}

/// A state of one counterexample's model.
#[derive(Clone, PartialEq)]
pub struct BrowserState {
    /// The index of the counterexample.
    example: usize,
    bug: Option<Bug>,
    state: State<Injected>,
}

impl Hash for BrowserState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.example.hash(hasher);
        self.state.hash(hasher);
    }
}

/// The text of a state includes a convergence run, which must run under the counterexample's bug.
impl fmt::Debug for BrowserState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        with_bug(self.bug, || self.state.fmt(f))
    }
}

impl CounterexampleBrowser {
    /// Creates a browser for these traces.
    #[must_use]
    pub fn new(traces: impl IntoIterator<Item = Trace>) -> CounterexampleBrowser {
        let load = |trace: Trace| {
            let model = with_bug(trace.bug, || {
                Replication::<Injected>::new(trace.configuration.clone(), Stepping::Memoised)
            });
            let first = model.init_states().pop().expect("the model has an initial state");
            Counterexample { trace, model, first }
        };
        CounterexampleBrowser(traces.into_iter().map(load).collect())
    }

    /// Each trace, with the URL fragment at which the Explorer shows its last state.
    pub fn links(&self) -> impl Iterator<Item = (&Trace, String)> {
        self.0.iter().enumerate().map(|(at, Counterexample { trace, .. })| {
            let playback = with_bug(trace.bug, || trace.play::<Injected>());
            (trace, playback.fragment_from(at))
        })
    }

    fn browser_state(&self, example: usize, state: State<Injected>) -> BrowserState {
        BrowserState { example, bug: self.0[example].trace.bug, state }
    }

    fn holds(&self, current: &BrowserState) -> bool {
        let model = &self.0[current.example].model;
        let holds = |property: &Property<_>| (property.condition)(model, &current.state);
        with_bug(current.bug, || model.properties().iter().all(holds))
    }
}

impl Model for CounterexampleBrowser {
    type State = BrowserState;
    type Action = Action;

    fn init_states(&self) -> Vec<BrowserState> {
        self.0.iter().enumerate().map(|(at, example)| self.browser_state(at, example.first.clone())).collect()
    }

    fn actions(&self, current: &BrowserState, actions: &mut Vec<Action>) {
        self.0[current.example].model.actions(&current.state, actions);
    }

    fn next_state(&self, current: &BrowserState, action: Action) -> Option<BrowserState> {
        let next = self.0[current.example].model.next_state(&current.state, action)?;
        Some(self.browser_state(current.example, next))
    }

    fn format_action(&self, action: &Action) -> String {
        action.to_string()
    }

    fn format_step(&self, current: &BrowserState, action: Action) -> Option<String> {
        self.next_state(current, action).map(|next| format!("{next:?}"))
    }

    fn as_svg(&self, path: Path<BrowserState, Action>) -> Option<String> {
        let path = path.into_vec();
        let bug = path.first()?.0.bug;
        let states: Vec<_> = path.into_iter().map(|(current, action)| (current.state, action)).collect();
        Some(with_bug(bug, || diagram::svg(&states)))
    }

    fn properties(&self) -> Vec<Property<CounterexampleBrowser>> {
        vec![Property::always(HOLDS, CounterexampleBrowser::holds)]
    }
}
