//! An inductive proof that the protocol is safe for any number of nodes, terms, entries, reads and crashes.
//!
//! `smt/*.spec` describes the protocol as a transition system in first-order logic, in three [theories](Theory).
//! This crate generates the [verification conditions](conditions), checks that they lie in a
//! [decidable fragment](fragment), and has a [solver] refute the negation of each ([`mod@prove`]).
//! [Witnesses and mutants](mutants) in [`finite`] instances show that the proof is not vacuous. Some mutants also have
//! a whole [execution](executions), which becomes a [`scenario`] for the simulated cluster.
//!
//! The encoding follows "Paxos Made EPR" (OOPSLA 2017) and "Modularity for Decidability of Deductive Verification"
//! (PLDI 2018). `README.md` lists what is trusted and what is not proved. The `conformance` package ties the
//! specification to the code.

pub mod conditions;
pub mod executions;
pub mod finite;
pub mod fragment;
pub mod hints;
pub mod mutants;
pub mod output;
pub mod prove;
pub mod scenario;
pub mod sexpr;
pub mod solver;
mod sorts;
pub mod spec;
mod theory;

use std::path::PathBuf;

pub use crate::theory::Theory;

/// The directory of the specification files.
#[must_use]
pub fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("smt")
}

/// The path of `executions.list`.
#[must_use]
pub fn executions_file() -> PathBuf {
    folder().join("executions.list")
}

/// The directory of the saved scenarios. Each file is named after its bug.
#[must_use]
pub fn scenarios_folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("executions")
}
