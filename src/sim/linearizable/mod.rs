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

mod register;
mod revisions;
mod suggested;
mod timeline;
mod well_formed;
pub mod wgl;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::history::{Found, Operation};
use crate::core::raft::Bytes;
use register::{KeyHistory, Register};
use wgl::{Outcome, Stuck};

/// The store's state before the first operation of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The store's revision. No revision in `keys` is larger.
    pub revision: u64,
    /// The keys that exist.
    pub keys: BTreeMap<Bytes, Found>,
}

/// The state of a new, empty store.
impl Default for Start {
    fn default() -> Start {
        Start { revision: crate::core::kv::Revision::FIRST.0, keys: BTreeMap::new() }
    }
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// The check found no violation.
    NoViolation {
        /// The number of search steps. A step tries one operation in one state.
        steps: u64,
    },
    /// The history is not linearizable, or it is malformed.
    Violation(Violation),
    /// The check found no violation, but the search for one key reached its step limit. This is not a success: the
    /// history may or may not be linearizable.
    Undecided {
        /// The first key whose search reached the limit.
        key: Bytes,
        /// The number of search steps over all keys.
        steps: u64,
    },
}

/// The evidence that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The indexes in the history of the operations involved.
    pub operations: Vec<usize>,
    /// A description, followed by one line for each of those operations.
    pub detail: String,
}

impl Violation {
    fn new(history: &[Operation], operations: impl IntoIterator<Item = usize>, summary: &str) -> Violation {
        let mut of: Vec<usize> = operations.into_iter().collect();
        of.sort_unstable();
        of.dedup();
        let lines = of.iter().map(|at| format!("\n  #{at} {}", history[*at]));
        let detail = lines.fold(String::from(summary), |detail, line| detail + &line);
        Violation { operations: of, detail }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// Runs [`check_revisions`] and [`check_values`].
///
/// If the order of the revisions does not explain a key's values, the search for that key takes at most `steps_max`
/// steps. A step stores about a hundred bytes, so this also bounds memory.
pub fn check(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    match well_formed::check(history).and_then(|()| revisions::check(history, start)) {
        Ok(()) => search_keys(history, start, steps_max),
        Err(violation) => Verdict::Violation(violation),
    }
}

/// Checks that the revisions that clients observed are consistent. The module `revisions` lists the rules.
///
/// # Errors
///
/// The first violation found.
pub fn check_revisions(history: &[Operation], start: &Start) -> Result<(), Violation> {
    well_formed::check(history).and_then(|()| revisions::check(history, start))
}

/// Checks that the operations on each key are linearizable, in at most `steps_max` search steps per key.
pub fn check_values(history: &[Operation], start: &Start, steps_max: u64) -> Verdict {
    match well_formed::check(history) {
        Ok(()) => search_keys(history, start, steps_max),
        Err(violation) => Verdict::Violation(violation),
    }
}

/// Searches for a linearization of each key by itself. A key that needs more than `steps_max` steps is undecided, and a
/// violation on another key takes precedence.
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

/// Describes where the search for a linearization of `key` got stuck.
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
    let summary = format!(
        "no order of the operations on {key:?} explains their values: the longest valid order has \
         {linearized} operations, ends with {last:?} and leaves {state}; none of {next:?} can come next"
    );
    Violation::new(history, last.iter().chain(&next).copied(), &summary)
}
