//! Starts a member.

pub(crate) mod config;
pub(crate) mod force;
pub(crate) mod initial_cluster;
pub(crate) mod join;
pub(crate) mod listen;
pub(crate) mod ports;
pub(crate) mod recover;
pub(crate) mod urls;
