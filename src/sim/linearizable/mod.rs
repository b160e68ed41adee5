//! Checks that a client history is linearizable.
//!
//! A history is linearizable if each operation can be placed at one instant between its call and its return
//! (Herlihy and Wing, "Linearizability: a correctness condition for concurrent objects", 1990). [`check`]
//! runs two checks. Neither rejects a linearizable history.
//!
//! - [`check_values`] searches each key for an order that explains the observed values; see [`wgl`]. It tries
//!   the order of the revisions first, but does not rely on it. Within its step limit it is complete for
//!   single-key operations. It can miss violations that involve several keys.
//! - [`check_revisions`] orders the changes by their revisions, and compares every observation with the
//!   resulting state. It covers all keys together in O(n log n). It is complete if every outcome is known.
//!   The module `revisions` lists what it can miss otherwise.
//!
//! # Unknown outcomes
//!
//! An operation without a response may take effect at any time after its call, or never. Retries within a
//! session count as one operation, so taking effect twice is a violation.
//!
//! # Segments
//!
//! A long history is checked in segments. Each begins with a [`Start`]: the store's keys and revision at a
//! time when no operation was in flight. An earlier operation that may still take effect is included in the
//! later segment too, with its original call time.
//!
//! # Not checked
//!
//! A [`history`](super::history) cannot express ranges, leases, watches or reads of past revisions. Liveness
//! is not part of linearizability.

mod form;
mod register;
mod revisions;
mod suggested;
mod timeline;
pub mod wgl;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::history::{Found, Operation};
use crate::raft::Bytes;
use register::{KeyHistory, Register};
use wgl::{Outcome, Stuck};

/// What the store held before the first operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// Its revision; no revision in `keys` is larger.
    pub revision: u64,
    /// Its keys.
    pub keys: BTreeMap<Bytes, Found>,
}

/// The store that never changed.
impl Default for Start {
    fn default() -> Start {
        Start { revision: crate::kv::Revision::FIRST.0, keys: BTreeMap::new() }
    }
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// Nothing is wrong, as far as the check can see.
    NoViolation {
        /// How often the search tried an operation in a state.
        steps: u64,
    },
    /// The history is not linearizable, or not a history.
    Violation(Violation),
    /// The search for an order of one key spent its budget, and nothing else was found. This is not a
    /// success: nobody knows whether the history is linearizable.
    Undecided {
        /// The first such key.
        key: Bytes,
        /// How often the search tried an operation in a state, over all keys.
        steps: u64,
    },
}

/// Proof that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which operations show it, as positions in the history.
    pub operations: Vec<usize>,
    /// What is wrong, followed by those operations on a line each.
    pub detail: String,
}

impl Violation {
    fn new(history: &[Operation], operations: impl IntoIterator<Item = usize>, what: &str) -> Violation {
        let mut of: Vec<usize> = operations.into_iter().collect();
        of.sort_unstable();
        of.dedup();
        let lines = of.iter().map(|at| format!("\n  #{at} {}", history[*at]));
        let detail = lines.fold(String::from(what), |detail, line| detail + &line);
        Violation { operations: of, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// Both checks. Where revisions suggest no order that explains the values of a key, the search takes at most `steps_max` steps
/// for it; a step remembers about a hundred bytes, so that the bound is one of memory too.
pub fn check(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    match form::check(history).and_then(|()| revisions::check(history, start)) {
        Ok(()) => search_keys(history, start, steps_max),
        Err(violation) => Verdict::Violation(violation),
    }
}

/// Whether the revisions that clients saw fit together; the module `revisions` says how that is judged.
///
/// # Errors
///
/// What does not fit.
pub fn check_revisions(history: &[Operation], start: &Start) -> Result<(), Violation> {
    form::check(history).and_then(|()| revisions::check(history, start))
}

/// Whether the values that clients saw can be explained key by key, in at most `steps_max` steps for each.
pub fn check_values(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    match form::check(history) {
        Ok(()) => search_keys(history, start, steps_max),
        Err(violation) => Verdict::Violation(violation),
    }
}

fn search_keys(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    let mut touching: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
    for (at, operation) in history.iter().enumerate() {
        for key in operation.call.keys() {
            let of_key = touching.entry(key).or_default();
            if of_key.last() != Some(&at) {
                of_key.push(at);
            }
        }
    }
    let mut steps = 0;
    let mut undecided = None;
    for (key, touching) in touching {
        let first = start.keys.get(key).map(|found| &found.value);
        let of_key = KeyHistory::new(history, &touching, key, first);
        steps += of_key.accesses.len() as u64;
        if suggested::explains(history, key, &of_key) {
            continue;
        }
        let search = wgl::search(&Register, of_key.start, &of_key.accesses, steps_max);
        steps += search.steps;
        match search.outcome {
            Outcome::Linearizable => {}
            Outcome::NotLinearizable(stuck) => {
                return Verdict::Violation(explain(history, key, &of_key, &stuck));
            }
            Outcome::Undecided => undecided = undecided.or(Some(key)),
        }
    }
    match undecided {
        Some(key) => Verdict::Undecided { key: key.clone(), steps },
        None => Verdict::NoViolation { steps },
    }
}

fn explain(
    history: &[Operation],
    key: &Bytes,
    of_key: &KeyHistory<'_>,
    stuck: &Stuck<register::State>,
) -> Violation {
    let Stuck { linearized, last, state, next } = stuck;
    let origins = |at: &[usize]| -> Vec<usize> { at.iter().map(|at| of_key.origins[*at]).collect() };
    let last = origins(last);
    let next = origins(next);
    let state = match (state, of_key.value(*state)) {
        (None, _) => String::from("the key absent"),
        (Some(_), Some(value)) => format!("{value:?}"),
        (Some(_), None) => String::from("a value that no client read"),
    };
    let what = format!(
        "no order of the operations on {key:?} explains their values: the longest valid order has \
         {linearized} operations, ends with {last:?} and leaves {state}; none of {next:?} can come next"
    );
    Violation::new(history, last.iter().chain(&next).copied(), &what)
}
