//! The HTTP endpoints.

pub(crate) mod gateway;
pub(crate) mod metrics;
pub mod page;
pub(crate) mod probes;
