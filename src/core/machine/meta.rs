//! The feature level and the bounds of the history, which share one row.

use core::fmt;

use super::command::Refusal;
use super::tables::{Row, RowChange, Table, Tables};
use crate::core::codec::{Crc32c, to_bytes};
use crate::core::kv::{EngineError, Members, Revision};

/// A feature level: which entries the log may hold, and so which releases can read it. A cluster's level never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub(crate) u8);

impl Level {
    /// What release 0.1.0 can read. Every cluster starts here.
    pub const FIRST: Level = Level(1);
    /// History, watches and leases.
    pub const HISTORY: Level = Level(2);
    /// Values apart from the index, limits on entries, queues for the locks of shards, and moves that can be cancelled.
    pub const QUEUES: Level = Level(3);
    /// Links that write under a new origin in each term, peers that begin every call with a handshake, quotas and
    /// rate limits. Release 0.1.3 has this level, so a new command or row needs the next one.
    pub const EPOCHS: Level = Level(4);
    /// The highest level that this build can read.
    pub const LATEST: Level = Level::EPOCHS;

    /// The level with this number, if this build knows it.
    #[must_use]
    pub fn new(number: u8) -> Option<Level> {
        (Level::FIRST.0..=Level::LATEST.0).contains(&number).then_some(Level(number))
    }

    /// The level's number.
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A checksum of all member metadata, which includes the level that each member advertises.
#[must_use]
pub fn members_digest(members: &Members) -> u32 {
    let add = |sum: Crc32c, (id, note)| sum.update(&to_bytes(&id)).update(&to_bytes(note));
    members.iter().fold(Crc32c::new(), add).finish()
}

/// The first key of the `Meta` table. All others have it as a prefix. They hold the settings, or belong to
/// [`shard`](crate::core::shard).
pub(super) const KEY: &[u8] = b"state";

/// The replicated state that exists once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Meta {
    /// The cluster's feature level.
    pub level: Level,
    /// The oldest revision that can be read, unless the history reaches back to the empty store.
    pub compacted: Option<Revision>,
    /// The oldest revision whose events are complete.
    pub first_event: Revision,
    /// The number of [ticks](super::TICK) of the lease clock.
    pub ticks: u64,
}

impl Meta {
    /// Reads the state of a view. At level 1 a store has no rows, and counts as compacted at its own revision.
    pub fn of(view: &impl Tables) -> Result<Meta, EngineError> {
        Ok(match view.row(Table::Meta, KEY)? {
            Some(row) => Meta::of_row(&row),
            None => Meta::without_history(view.position().revision),
        })
    }

    /// The level in a `Meta` table, whose rows `get` looks up.
    #[cfg(feature = "server")]
    pub(crate) fn level_of<'a>(get: impl FnOnce(&[u8]) -> Option<&'a Row>) -> Level {
        get(KEY).map_or(Level::FIRST, |row| Meta::of_row(row).level)
    }

    /// The state at level 1.
    pub(crate) fn without_history(revision: Revision) -> Meta {
        Meta { level: Level::FIRST, compacted: Some(revision), first_event: revision.next(), ticks: 0 }
    }

    pub(super) fn of_row(&Row { words: [level, compacted, first_event, ticks], .. }: &Row) -> Meta {
        // A number that does not fit becomes a level that no build knows.
        let level = Level(level.try_into().unwrap_or(u8::MAX));
        // The row holds the compacted revision plus 1, or 0 for none.
        let compacted = compacted.checked_sub(1);
        Meta { level, compacted: compacted.map(Revision), first_event: Revision(first_event), ticks }
    }

    /// The change that stores this state.
    pub(crate) fn to_change(self) -> RowChange {
        let compacted = self.compacted.map_or(0, |revision| revision.0 + 1);
        let words = [u64::from(self.level.0), compacted, self.first_event.0, self.ticks];
        RowChange::new(Table::Meta, KEY.into(), Some(Row { words, ..Row::default() }))
    }

    /// The oldest revision that can be read.
    #[cfg(feature = "server")]
    pub(crate) fn oldest_revision(&self) -> Revision {
        self.compacted.unwrap_or_default().max(Revision::FIRST)
    }

    /// Checks that a store at revision `latest` can be read at `revision`.
    pub fn check_read(&self, revision: Revision, latest: Revision) -> Result<(), Refusal> {
        if revision > latest {
            Err(Refusal::FutureRevision)
        } else if Some(revision) < self.compacted {
            Err(Refusal::Compacted)
        } else {
            Ok(())
        }
    }
}
