//! Steps through the direct model and exposes each member's input, for the conformance checker.
//!
//! A step gives at most one member one event. [`MemberInput::observe`] runs the production code on that event
//! again and shows each input of the replica separately. The caller chooses the order of the states.

use crate::cluster::input::MemberInput;
use crate::cluster::member::Subject;
use crate::cluster::state::State;
use crate::configurations::Configuration;
use crate::direct::environment;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::actions::Action;

/// The direct model of one configuration, driven step by step by the caller.
pub struct Steps<P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
}

impl<P: Subject> Steps<P> {
    /// Creates the driver. If `P` has injected bugs, the members get the active one.
    #[must_use]
    pub fn new(configuration: &'static Configuration, stepping: Stepping) -> Steps<P> {
        let mut memo = Memo::new(stepping);
        memo.given = Some(Vec::new());
        Steps { configuration, memo }
    }

    /// Returns the initial state, and the inputs that the members received in the setup steps.
    pub fn initial_state(&mut self) -> (State<P>, Vec<MemberInput<P>>) {
        let state = environment::initial_state(&mut self.memo, self.configuration);
        (state, self.given())
    }

    /// Appends all enabled actions, in a fixed order.
    pub fn enabled(&self, state: &State<P>, actions: &mut Vec<Action>) {
        environment::enabled(state, actions);
    }

    /// Returns the state after an action, and the input that a member received, if any. A violation is recorded in the
    /// state.
    pub fn step(&mut self, state: &State<P>, action: Action) -> (State<P>, Option<MemberInput<P>>) {
        let next = environment::step(&mut self.memo, state, action);
        (next, self.given().pop())
    }

    /// The number of entries in the step cache.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.memo.sizes().total()
    }

    fn given(&mut self) -> Vec<MemberInput<P>> {
        self.memo.given.as_mut().map_or_else(Vec::new, std::mem::take)
    }
}
