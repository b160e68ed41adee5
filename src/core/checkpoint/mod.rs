//! How a member on disk takes a checkpoint, copies one and starts from one, as pure values. The engines in
//! `node::storage::engine` and their stateright model (`models/src/engine`) both run them.
//!
//! A member on disk applies entries to an [`Overlay`] in memory. Each *flush* writes the changes since the previous one
//! to the *store* on disk, atomically and together with the position. The store therefore always holds the state at one
//! entry.
//!
//! A *checkpoint* is a flush that the log records, so that the entries before it can be purged. To Raft it is a
//! snapshot of zero bytes. A follower that is sent one [copies](copy) the leader's store instead of a file.
//!
//! # Invariants
//!
//! * The overlay over the store equals the state machine in memory.
//! * If the durable log names a checkpoint, the directory has a store between that entry and the end of the log.
//! * A copy is installed only if it equals the leader's state at exactly the checkpoint's entry.
//! * Each [value](values) that is stored apart is named by exactly one row.

pub mod copy;
mod overlay;
mod rules;
mod start;
pub mod values;

pub use self::overlay::{FlushId, Overlay, Scan};
pub use self::rules::{Rules, Shipped};
pub use self::start::{Fitness, fitness};
use crate::core::raft::{Index, SnapshotMeta};

/// Whether a snapshot that a log names is a checkpoint, which has no file.
#[must_use]
pub fn is_checkpoint(snapshot: &SnapshotMeta) -> bool {
    // The initial snapshot at index 0 has no bytes either, but it stands for the empty store.
    snapshot.size_bytes == 0 && snapshot.last.index > Index::ZERO
}
