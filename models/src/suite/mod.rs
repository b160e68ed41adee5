//! Runs a set of configurations and auxiliary models in parallel.

pub mod auxiliary;
