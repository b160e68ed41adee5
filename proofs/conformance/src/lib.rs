//! Checks that the production code refines the specification that `cargo prove` proves.
//!
//! ```text
//!   dkv-models ── steps of production replicas ──► abstraction ── a member's state, in the spec's elements
//!                                                       │
//!   proofs/smt ── protocol ── guards and updates ──► explain ── maps a step to actions
//!                    │                                  │
//!                 formula, structure                tracker ── pairs spec states with cluster states
//!                                                       │
//!                                          exhaust, walk, simulation
//! ```
//!
//! Each cluster state is paired with a specification state. A step of the code is *explained* if it maps to enabled
//! actions, after which the member's memory and disk match the specification. By induction, the code then refines
//! the specification within the bounds of the model configuration. [`members`] covers membership changes, and
//! [`stores`] covers sessions. Anything that the models omit is omitted here too.

mod abstraction;
pub mod exhaust;
mod explain;
mod formula;
pub mod members;
pub mod protocol;
pub mod report;
pub mod saved;
pub mod selection;
pub mod simulation;
mod spec_step;
pub mod stores;
pub mod structure;
pub mod tracker;
pub mod walk;

pub use spec_step::{Explainer, Explains, Finding};
