//! Reads and verifies a data directory without writing to it, for `dkv wal` and `dkv doctor`.

use std::io;

use crate::engine::is_checkpoint;
use crate::node::damage::{Corruption, Kind};
use crate::node::disk::{Directory, Disk};
use crate::node::member::Record;
use crate::node::snapshots::Snapshots;
use crate::node::storage::layout::store_of;
use crate::node::wal::{self, OpenError, Summary};
use crate::node::{EngineKind, committed};
use crate::raft::{Bytes, Durable, EntryId, Index};

/// The verified content of a data directory.
pub(crate) struct Content {
    pub(crate) member: Option<Record>,
    pub(crate) log: Summary,
    pub(crate) durable: Durable<Bytes>,
    /// The last entry that is known to be committed.
    pub(crate) committed: EntryId,
}

/// Repeats `read` until it succeeds or fails twice with the same error. Writes of a running member can look
/// like corruption, but real corruption stays in place.
pub(crate) fn retry_until_stable<T>(mut read: impl FnMut() -> Result<T, OpenError>) -> Result<T, OpenError> {
    let mut seen = None;
    loop {
        match read() {
            Err(error) if seen.as_ref() != Some(&error.to_string()) => seen = Some(error.to_string()),
            outcome => return outcome,
        }
    }
}

/// The engine that wrote a directory. After an interrupted conversion it is the engine of the older store.
pub(crate) fn engine(disk: &Directory) -> io::Result<EngineKind> {
    let oldest = disk.names()?.iter().filter_map(|name| store_of(name)).min_by_key(|(number, _)| *number);
    Ok(oldest.map_or(EngineKind::Memory, |(_, kind)| kind))
}

/// Verifies the log and the snapshot file, but no store.
pub(crate) fn read(disk: &Directory) -> Result<Content, OpenError> {
    let known = committed::Found::read(disk);
    let (log, durable) = wal::inspect(disk, |_| ())?;
    let known = known.in_log(log.log);
    committed::is_reached(known, &durable, log.last_file(), log.end_bytes).map_err(|damage| {
        // Part of the missing entries is still on disk.
        let kind = if log.is_torn || log.is_cut { Kind::Altered } else { damage.kind };
        OpenError::Damaged(Corruption { kind, ..damage })
    })?;
    // Check the snapshot last: a log that lost its end may name a snapshot that was replaced since.
    if durable.snapshot.last.index > Index::ZERO && !is_checkpoint(&durable.snapshot) {
        Snapshots::new(disk).verify(&durable.snapshot)?;
    }
    let committed = durable.committed_up_to(known).last().map_or(durable.snapshot.last, |entry| entry.id);
    Ok(Content { member: Record::read(disk)?, log, durable, committed })
}
