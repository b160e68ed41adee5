//! The totals of a set of walks.

use crate::inputs::actions::Action;
use crate::properties::witnesses::WitnessSet;

/// The statistics of a set of walks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of finished walks.
    pub walks: u64,
    /// The number of actions in all walks.
    pub steps: u64,
    /// The length of the longest walk.
    pub depth: usize,
    /// The number of walks that hit the length limit.
    pub cut_short: u64,
    /// How often each kind of action was taken, in the order of [`Action::KINDS`].
    pub actions: [u64; Action::KINDS.len()],
    /// The number of convergence runs.
    pub convergence_runs: u64,
    /// The most rounds that a convergence run took.
    pub convergence_rounds: u32,
    /// The witnesses that the walks reached.
    pub noted: WitnessSet,
}

impl Tally {
    pub(super) fn walked(&mut self, steps: usize) {
        self.walks += 1;
        self.steps += steps as u64;
        self.depth = self.depth.max(steps);
    }

    pub(super) fn converged(&mut self, rounds: Option<u32>) {
        self.convergence_runs += 1;
        self.convergence_rounds = self.convergence_rounds.max(rounds.unwrap_or(0));
    }

    pub(super) fn add(&mut self, other: &Tally) {
        self.walks += other.walks;
        self.steps += other.steps;
        self.depth = self.depth.max(other.depth);
        self.cut_short += other.cut_short;
        for (sum, count) in self.actions.iter_mut().zip(other.actions) {
            *sum += count;
        }
        self.convergence_runs += other.convergence_runs;
        self.convergence_rounds = self.convergence_rounds.max(other.convergence_rounds);
        self.noted.add(other.noted);
    }
}
