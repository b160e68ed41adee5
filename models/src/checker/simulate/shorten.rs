//! Shortens a counterexample by removing actions (delta debugging; Zeller and Hildebrandt, 2002).
//!
//! Actions that a removal has disabled are skipped. This finds no other route to the violation. The bug
//! search does that with a breadth-first search of an exhaustible configuration.

use super::walk::Failure;
use crate::cluster::member::Subject;
use crate::configurations::Configuration;
use crate::direct::memo::{Memo, Stepping};
use crate::direct::{converge, environment};
use crate::inputs::actions::Action;
use crate::properties::PropertyFailure;

/// The maximum number of replays spent on one counterexample.
const TRIES_MAX: usize = 5_000;

struct Shortener<P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
    /// Whether the violation occurs in the convergence check after the path, rather than in its last action.
    checks_convergence: bool,
    property: &'static str,
    tries: usize,
}

impl<P: Subject> Shortener<P> {
    /// Replays `actions`, skipping the disabled ones. Returns the actions taken if they violate the same property.
    fn play(&mut self, actions: &[Action]) -> Option<Failure> {
        self.tries += 1;
        let memo = &mut self.memo;
        let mut state = environment::initial_state(memo, self.configuration);
        let mut played = Vec::new();
        let mut enabled = Vec::new();
        for action in actions {
            if state.violated.is_some() {
                break;
            }
            enabled.clear();
            environment::enabled(&state, &mut enabled);
            if enabled.contains(action) {
                state = environment::step(memo, &state, *action);
                played.push(*action);
            }
        }

        let broken = match &state.violated {
            Some(broken) => Some(PropertyFailure::clone(broken)),
            None if self.checks_convergence => converge::healed(memo, &state).err(),
            None => None,
        };
        let broken = broken.filter(|broken| broken.property == self.property)?;
        Some(Failure { actions: played, broken })
    }
}

/// Removes as many actions as it can from a counterexample. The result violates the same property.
pub(super) fn shorten<P: Subject>(configuration: &'static Configuration, failure: Failure) -> Failure {
    let mut shortener = Shortener::<P> {
        configuration,
        memo: Memo::new(Stepping::Memoised),
        checks_convergence: false,
        property: failure.broken.property,
        tries: 0,
    };
    shortener.checks_convergence = shortener.play(&failure.actions).is_none();

    let mut best = failure;
    let mut chunk = best.actions.len().div_ceil(2);
    while chunk > 0 && shortener.tries < TRIES_MAX {
        let mut at = 0;
        let mut is_shorter = false;
        while at < best.actions.len() && shortener.tries < TRIES_MAX {
            let end = (at + chunk).min(best.actions.len());
            let rest = [&best.actions[..at], &best.actions[end..]].concat();
            match shortener.play(&rest) {
                Some(shorter) => {
                    best = shorter;
                    is_shorter = true;
                }
                None => at = end,
            }
        }
        // Repeat the pass over single actions until it removes nothing, because one removal can allow another.
        if !is_shorter || chunk > 1 {
            chunk /= 2;
        }
    }
    best
}
