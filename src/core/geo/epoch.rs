//! Epochs, which let a linked cluster start from an old copy of its data.
//!
//! Such a cluster has lost writes and places of its feed, and cannot know that. If it used their numbers again, other
//! clusters would skip changes, and would take writes for deleted. But it always starts in a new Raft term. So from
//! feature level 4 on, a prefix takes a random origin in each term, before it changes anything. The time under one
//! origin is an *epoch*.
//!
//! The lost writes are then like those of any other writer: the frontier does not cover them, and a link brings them
//! back. A cursor into the lost part of the feed belongs to no known epoch, and gets a merge of whole states.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use super::message::Cursor;
use super::rules::Rules;
use super::state::{Phase, Space, State};
use crate::core::kv::EngineError;
use crate::core::machine::{Level, Meta, Tables};
use crate::core::raft::Term;
use crate::core::random::Random;

/// No entry has this term, so a prefix with it awaits an epoch in every term.
pub(super) const NO_TERM: Term = Term(0);

/// An epoch that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    pub(super) origin: u64,
    /// The end of the feed when the epoch ended.
    pub(super) end: u64,
}

/// Whether a view has the feature level from which prefixes have epochs.
pub(super) fn has_epochs(view: &impl Tables) -> Result<bool, EngineError> {
    Ok(Meta::of(view)?.level >= Level::EPOCHS)
}

/// A number that depends on all these, and on their order.
pub(super) fn mix(numbers: &[u64]) -> u64 {
    numbers.iter().fold(0, |mixed, number| Random::new(mixed ^ number).next_u64())
}

impl State {
    /// Marks the prefixes whose origin is from another term than the view's last entry.
    ///
    /// A leader begins its term with an entry that has no command. So the view has the term of the next command.
    pub(super) fn mark_ended_epochs(&mut self, view: &impl Tables) -> Result<(), EngineError> {
        let term = view.position().applied.term;
        // A restored cluster has no id, and may count its terms anew.
        let is_restored = self.id == 0;
        for space in &mut self.spaces {
            let is_old = is_restored || space.term != term;
            space.awaits_epoch = is_old && space.phase != Phase::Forgetting && has_epochs(view)?;
        }
        Ok(())
    }
}

impl Space {
    /// Takes a new origin in `term`. Two clusters that start from one copy must not pass the same `seed`, unless they
    /// then make the same change.
    pub(super) fn begin_epoch<R: Rules>(&mut self, term: Term, seed: u64, epochs_max: usize) {
        assert!(self.awaits_epoch, "a prefix has one origin for the rest of a term");
        self.awaits_epoch = false;
        self.term = term;
        if !R::changes_origin_in_each_term() {
            return;
        }

        self.epochs.insert(0, Epoch { origin: self.origin, end: self.sequence });
        self.epochs.truncate(epochs_max);
        // With the feed's end and the clock, equal origins imply equal feeds and equal first stamps.
        // The origin 0 stands for none.
        self.origin = mix(&[self.origin, term.0, self.sequence, self.clock, seed]).max(1);
    }

    /// Whether a cursor comes from a feed that this one continues.
    pub(super) fn continues<R: Rules>(&self, cursor: &Cursor) -> bool {
        // A cursor beyond the end of its epoch comes from a part of the feed that this cluster has lost.
        let is_within = |epoch: &Epoch| cursor.head <= epoch.end || !R::checks_end_of_epoch();
        let is_ended_epoch = |epoch: &Epoch| epoch.origin == cursor.origin && is_within(epoch);
        cursor.origin == self.origin || self.epochs.iter().any(is_ended_epoch)
    }
}
