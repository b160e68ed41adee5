//! The direct model: the transitions between cluster states, their cache, and the convergence check.

mod bounds;
pub mod converge;
pub(crate) mod coverage;
mod display;
pub mod environment;
pub mod memo;
pub mod model;
pub mod steps;
