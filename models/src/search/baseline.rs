//! The baseline model, which measures a checker's speed when the model computes nothing.
//!
//! The model is five counters, any of which may grow. Like the large configurations it has millions of states
//! and five transitions per state, and most pairs of actions commute. A state is eight bytes and a step is
//! one addition, so the time goes to the checker's visited set and paths. A larger set is slower, so the
//! baseline has about as many states as the largest configuration. It runs under stateright's checker and
//! under [`search`](super).
//!
//! Real states are larger, so no real model can be expected to reach this speed.

use std::fmt;
use std::hash::Hash;
use std::ops::ControlFlow;
use std::time::Instant;

use stateright::{Checker, Model, Property};

use crate::search::progress::process_seconds;
use crate::search::visited::Visited;
use crate::search::{Extent, Space, depth_first};
use crate::support::interned::content_hash;

const COUNTERS: usize = 5;

/// Counters that each count up to `most`.
struct Counting {
    most: u8,
}

impl Model for Counting {
    type State = [u8; COUNTERS];
    type Action = usize;

    fn init_states(&self) -> Vec<[u8; COUNTERS]> {
        vec![[0; COUNTERS]]
    }

    fn actions(&self, state: &[u8; COUNTERS], actions: &mut Vec<usize>) {
        actions.extend((0..COUNTERS).filter(|at| state[*at] < self.most));
    }

    fn next_state(&self, state: &[u8; COUNTERS], action: usize) -> Option<[u8; COUNTERS]> {
        let mut next = *state;
        next[action] += 1;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Counting>> {
        // One property, as in the direct model.
        vec![Property::always("within bounds", |model: &Counting, state| model.is_within(state))]
    }
}

impl Counting {
    fn is_within(&self, state: &[u8; COUNTERS]) -> bool {
        state.iter().all(|count| *count <= self.most)
    }
}

impl Space for Counting {
    type State = [u8; COUNTERS];
    type Action = usize;

    fn expand(&mut self, state: &[u8; COUNTERS], _: &Extent, actions: &mut Vec<usize>) -> ControlFlow<()> {
        self.actions(state, actions);
        if self.is_within(state) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn step(&mut self, state: &[u8; COUNTERS], action: &usize, next: &mut [u8; COUNTERS]) {
        *next = *state;
        next[*action] += 1;
    }

    fn fingerprint(&self, state: &[u8; COUNTERS]) -> u64 {
        content_hash(state)
    }

    fn closes_a_cycle(&mut self, _: &[u8; COUNTERS], _: &usize) -> ControlFlow<()> {
        unreachable!("counters only grow")
    }
}

/// The measured speed of a checker.
#[derive(Clone, Copy, Debug)]
pub struct Baseline {
    /// The checker's name.
    pub checker: &'static str,
    states: usize,
    transitions: usize,
    seconds: f64,
}

impl Baseline {
    /// Distinct states per second, on one core.
    #[must_use]
    pub fn speed(&self) -> f64 {
        self.states as f64 / self.seconds.max(1e-9)
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Baseline { checker, states, transitions, seconds } = self;
        let speed = self.speed();
        write!(
            f,
            "baseline, {checker}: {states} distinct states, {transitions} transitions, {seconds:.2} core-s: {speed:.0} states/s"
        )
    }
}

/// The bound on the counters that gives about `states` states, and at least three million.
fn bound_for(states: usize) -> u8 {
    const LEAST: f64 = 20.0;
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the conversion saturates
    let most = ((states as f64).powf(1.0 / COUNTERS as f64).max(LEAST).round() - 1.0) as u8;
    most
}

/// Times `search`, which returns its numbers of distinct states and transitions.
fn timed(checker: &'static str, search: impl FnOnce() -> (usize, usize)) -> Baseline {
    let start = Instant::now();
    let start_core = process_seconds();
    let (states, transitions) = search();
    let seconds = start.elapsed().as_secs_f64();
    let seconds = process_seconds().zip(start_core).map_or(seconds, |(end, start)| end - start);
    Baseline { checker, states, transitions, seconds }
}

/// Measures stateright's checker on about `states` states, and at least three million.
#[must_use]
pub fn of_stateright(states: usize) -> Baseline {
    under_stateright(Counting { most: bound_for(states) })
}

/// Measures stateright's checker on any model, depth first on one thread.
#[must_use]
pub fn under_stateright<M>(model: M) -> Baseline
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync,
    M::Action: Clone + PartialEq + Send + Sync,
{
    timed("stateright's checker", || {
        let checker = model.checker().threads(1).spawn_dfs().join();
        (checker.unique_state_count(), checker.state_count() - 1)
    })
}

/// Measures the direct model's search on about `states` states, and at least three million.
#[must_use]
pub fn of_the_search(states: usize) -> Baseline {
    timed("the direct model's search", || {
        let most = bound_for(states);
        let expected = (usize::from(most) + 1).pow(COUNTERS as u32);
        let mut visited = Visited::with_capacity(expected);
        let (extent, _) = depth_first(&mut Counting { most }, [0; COUNTERS], &mut visited);
        (extent.distinct_states, extent.transitions)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_checkers_count_the_same() {
        let one = of_stateright(0);
        let other = of_the_search(0);
        assert_eq!((one.states, one.transitions), (20_usize.pow(5), 5 * 19 * 20_usize.pow(4)));
        assert_eq!((other.states, other.transitions), (one.states, one.transitions));
    }
}
