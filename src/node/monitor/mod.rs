//! What a server reports about itself: metrics, status, log events and quota usage.

pub mod digest;
pub(crate) mod event_log;
pub(crate) mod integrity;
pub(crate) mod links;
pub(crate) mod report;
pub(crate) mod stalls;
