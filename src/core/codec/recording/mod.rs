//! The encoding of a recording: a replica's inputs, and checksums of its effects.
//!
//! A server needs only this part to write a recording. [`recording`](crate::sim::recording) replays one, and uses the
//! invariant checks of the test harness for that.

pub mod format;
pub mod output;

use crate::core::kv::Response;
use crate::core::raft::Bytes;
use crate::core::replica;

/// An input of a server's replica.
pub type Input = replica::Input<Bytes, Response>;

/// The effects of one step of a server's replica.
pub type Effects = replica::Effects<Bytes, Response>;
