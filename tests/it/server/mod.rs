//! Tests of `src/server`. Most of them run real members.

mod api;
mod embed;
mod handoff;
mod node;
mod operations;
mod proto;
mod threads;
mod tls;

// `release` never changes, and imports these from here.
pub(crate) use crate::kit::{free_port, succeed};
