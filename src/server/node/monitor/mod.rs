//! Observes a running group through its [`Client`](super::client::Client): its verdict, log events, status reports and hashes.

pub mod digest;
pub(crate) mod event_log;
pub(crate) mod links;
mod observe;
pub(crate) mod report;
pub(crate) mod sample;
pub(crate) mod verdict;
