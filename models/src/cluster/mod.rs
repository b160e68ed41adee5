//! The state of a modelled cluster, the step of one member, and the checks that follow each step.

mod coverage;
pub(crate) mod diagram;
pub mod input;
pub(crate) mod invariants;
pub mod links;
pub mod local;
pub mod member;
mod oracle;
pub(crate) mod parts;
pub mod promises;
pub(crate) mod shorthand;
pub mod state;
pub mod symmetry;
pub mod topology;
