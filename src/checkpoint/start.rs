//! Decides whether a member can start from a store that it finds in its directory.
//!
//! Any complete store between the log's snapshot and its end will do, because every store holds only committed entries.
//! So no file says which store is current, and a crash cannot interrupt a switch from one store to another.

use super::Rules;
use crate::raft::{Durable, EntryId};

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
    if applied.index < log.snapshot.last.index {
        Fitness::Behind
    } else if applied == log.snapshot.last
        || log.entry(applied.index).is_some_and(|entry| entry.id == applied)
    {
        Fitness::Usable
    } else if was_live {
        Fitness::LogIsShort
    } else if R::copy_waits_for_log() {
        Fitness::Uninstalled
    } else {
        Fitness::Usable
    }
}
