//! The state of a modelled cluster, the step of one member, and the checks that follow each step.

pub(crate) mod diagram;
pub mod links;
pub mod local;
pub(crate) mod oracle;
pub(crate) mod parts;
pub mod promises;
pub(crate) mod shorthand;
pub mod state;
pub mod symmetry;
