//! Decides whether a member can start from a store that it finds in its directory.
//!
//! Any complete store between the log's snapshot and its end will do, because every store holds only committed entries.
//! So no file says which store is current, and a crash cannot interrupt a switch from one store to another.

use super::Rules;
use crate::core::raft::{Durable, EntryId};

/// What a store is worth at a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fitness {
    /// The log continues it.
    Usable,
    /// The log has purged entries that it lacks.
    Behind,
    /// It is a copy that was never installed.
    Uninstalled,
    /// It has entries from this log that the log no longer has.
    LogIsShort,
}

/// Classifies a store at entry `applied`. `was_live` says whether the member has applied entries of its own log to it.
#[must_use]
pub fn fitness<R: Rules, C: Clone>(applied: EntryId, was_live: bool, log: &Durable<C>) -> Fitness {
    // The entries between the store and the snapshot may be purged.
    if applied.index < log.snapshot.last.index {
        return Fitness::Behind;
    }
    // The term must match too: at the index of a copy, the log may still have an entry that never committed.
    let is_in_log = log.entry(applied.index).is_some_and(|entry| entry.id == applied);
    if applied == log.snapshot.last || is_in_log {
        return Fitness::Usable;
    }
    // An entry is applied only when it is durable, so the log has lost data.
    if was_live {
        return Fitness::LogIsShort;
    }
    // The member stopped before its log named this copy, so that log does not continue it.
    if R::copy_waits_for_log() { Fitness::Uninstalled } else { Fitness::Usable }
}
