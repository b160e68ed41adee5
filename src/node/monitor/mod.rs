//! What a server reports about itself: metrics, status, log events and quota usage.

pub(crate) mod activity;
pub mod digest;
pub(crate) mod event_log;
pub(crate) mod integrity;
pub(crate) mod links;
mod memory;
pub mod metrics;
pub mod quota;
pub(crate) mod report;
pub(crate) mod snapshot_faults;
pub(crate) mod stalls;
pub mod status;
