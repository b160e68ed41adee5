//! The settings of a member.

pub(crate) mod api;
mod auto_tls;
pub(crate) mod corruption;
pub(crate) mod engine;
pub(crate) mod history;
pub(crate) mod tls;
