//! The direct model: the transitions between cluster states, their cache, and the convergence check.

pub mod converge;
pub mod environment;
pub mod memo;
pub mod model;
pub mod steps;
