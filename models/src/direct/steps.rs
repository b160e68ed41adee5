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

/// A configuration whose steps are taken one by one.
pub struct Steps<P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
}

impl<P: Subject> Steps<P> {
    /// Members have the bug that is active now.
    #[must_use]
    pub fn new(configuration: &'static Configuration, stepping: Stepping) -> Steps<P> {
        let mut memo = Memo::new(stepping);
        memo.given = Some(Vec::new());
        Steps { configuration, memo }
    }

    /// The cluster as a run begins, and what its members were given after they were founded.
    pub fn found(&mut self) -> (State<P>, Vec<MemberInput<P>>) {
        let state = environment::found(&mut self.memo, self.configuration);
        (state, self.given())
    }

    /// Everything that may happen next, in a fixed order.
    pub fn enabled(&self, state: &State<P>, actions: &mut Vec<Action>) {
        environment::enabled(state, actions);
    }

    /// Carries out one action, and says what a member was given, if one was. What a step breaks is in the state.
    pub fn step(&mut self, state: &State<P>, action: Action) -> (State<P>, Option<MemberInput<P>>) {
        let next = environment::step(&mut self.memo, state, action);
        (next, self.given().pop())
    }

    /// How much is remembered.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.memo.sizes().total()
    }

    fn given(&mut self) -> Vec<MemberInput<P>> {
        self.memo.given.as_mut().map_or_else(Vec::new, std::mem::take)
    }
}
