//! The applied-index hint: the last entry that a member applied, kept across restarts in the file `committed`.
//!
//! The log does not record which entries are committed, and a member that restarts alone has no leader to ask. With the
//! hint, it serves the state that it served before, and a recovery knows which entries were certainly committed.
//!
//! The hint is written before clients see the applied state, but it is not synced. After a power failure the file may hold
//! an older hint or none. Both are safe.

use std::io;

use crate::core::codec::{Reader, Wire, Writer};
use crate::core::raft::{Bytes, Durable, EntryId};
use crate::server::node::storage::corruption::{Corruption, GO_ON_WITHOUT, Kind};
use crate::server::node::storage::disk::{Disk, DiskFile, is_full};
use crate::server::node::storage::two_slot::TwoSlotFile;
use crate::server::node::storage::wal::Wal;

const FILE: &str = "committed";
const MAGIC: &[u8; 8] = b"DKVCOMM1";

/// The hint, open for writing.
#[derive(Debug)]
pub(crate) struct AppliedHint<F> {
    /// `None` if the disk had no space for the file.
    file: Option<TwoSlotFile<F>>,
    log: u64,
}

impl<F: DiskFile> AppliedHint<F> {
    /// Opens or creates the hint of the log with this id, and returns its entry.
    ///
    /// # Errors
    /// The disk failed. On a full disk the member runs without a hint.
    pub(crate) fn open(disk: &impl Disk<File = F>, log: u64) -> io::Result<(AppliedHint<F>, EntryId)> {
        if let Some((file, content)) = TwoSlotFile::open_if_usable(disk, FILE) {
            return Ok((AppliedHint { file: Some(file), log }, of(&content, log)));
        }
        let file = match TwoSlotFile::create(disk, FILE, &to_bytes(log, EntryId::ZERO)) {
            Ok(file) => Some(file),
            Err(error) if is_full(&error) => None,
            Err(error) => return Err(error),
        };
        Ok((AppliedHint { file, log }, EntryId::ZERO))
    }

    /// Updates the hint. Errors are ignored: the log detects a failed disk.
    pub(crate) fn set(&mut self, committed: EntryId) {
        if let Some(file) = &mut self.file {
            drop(file.write(&to_bytes(self.log, committed)));
        }
    }
}

/// The hint, as read without locking the directory.
#[derive(Debug)]
pub struct Found(Option<Vec<u8>>);

impl Found {
    /// Reads the hint. Beside a running member, read it before the log, because the member writes the log first.
    pub fn read(disk: &impl Disk) -> Found {
        Found(TwoSlotFile::open_if_usable(disk, FILE).map(|(_, content)| content))
    }

    /// The id of the log that the hint belongs to, if it names an entry.
    pub(crate) fn log(&self) -> Option<u64> {
        let log = Reader::new(self.0.as_ref()?.strip_prefix(MAGIC)?).u64().ok()?;
        (self.in_log(log) != EntryId::ZERO).then_some(log)
    }

    /// The hint for the log with this id. Zero if there is none, or if it belongs to another log.
    #[must_use]
    pub fn in_log(&self, log: u64) -> EntryId {
        self.0.as_ref().map_or(EntryId::ZERO, |content| of(content, log))
    }
}

/// Checks that the log contains the last applied entry. A member applies only entries on its own disk, so a shorter log
/// has lost data. `file` and `offset_bytes` say where the log ends.
///
/// # Errors
/// The log ends earlier.
pub fn is_reached(
    committed: EntryId,
    durable: &Durable<Bytes>,
    file: String,
    offset_bytes: usize,
) -> Result<(), Corruption> {
    if durable.covers(committed) {
        return Ok(());
    }
    let reason =
        format!("the log ends at entry {}, but the member had applied entry {committed}", durable.last());
    let offset_bytes = offset_bytes as u64;
    Err(Corruption { kind: Kind::Missing, file, offset_bytes, reason, remedy: GO_ON_WITHOUT })
}

/// Checks that a log which was just opened has not lost an entry that the member had applied.
pub(crate) fn check_log(
    disk: &impl Disk,
    wal: &Wal<impl Disk>,
    durable: &Durable<Bytes>,
) -> Result<(), Corruption> {
    let applied = Found::read(disk).in_log(wal.id());
    let (file, offset_bytes) = wal.end();
    is_reached(applied, durable, file, offset_bytes)
}

fn to_bytes(log: u64, committed: EntryId) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u64(log);
    committed.encode(&mut bytes);
    bytes
}

/// Decodes the hint. One of another log or of an unknown version counts as zero.
fn of(content: &[u8], log: u64) -> EntryId {
    let Some(fields) = content.strip_prefix(MAGIC) else { return EntryId::ZERO };
    let mut reader = Reader::new(fields);
    if reader.u64() != Ok(log) {
        return EntryId::ZERO;
    }
    EntryId::decode(&mut reader).unwrap_or(EntryId::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Index, Term};
    use crate::core::random::Random;
    use crate::server::node::storage::disk::simulated::SimulatedDisk;

    fn entry(index: u64) -> EntryId {
        EntryId::new(Term(1), Index(index))
    }

    #[test]
    fn a_mark_stands_where_it_was_set_or_says_less() {
        for seed in 0..50 {
            let disk = SimulatedDisk::new();
            let (mut hint, begins) = AppliedHint::open(&&disk, 7).expect("the disk works");
            assert_eq!(begins, EntryId::ZERO);
            (1..=5).for_each(|index| hint.set(entry(index)));
            assert_eq!(Found::read(&&disk).in_log(7), entry(5), "a process that is killed has it");
            assert_eq!(Found::read(&&disk).in_log(8), EntryId::ZERO, "it is of another log");
            disk.crash(&mut Random::new(seed));
            let (_, found) = AppliedHint::open(&&disk, 7).expect("the disk works");
            assert!(found <= entry(5), "{found}");
        }
    }
}
