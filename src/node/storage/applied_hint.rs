//! How far a member has applied its log, as it remembers that over a restart.
//!
//! The log does not say which of its entries are committed, and a member that starts while no other runs has no leader to
//! tell it. With this mark it shows what it showed before, and a recovery knows what was certain.
//!
//! The mark is written before anybody sees what was applied, and not synced: a process that is killed has it, and after a
//! power failure an earlier one may stand there, or none. Both are true, and only say less.

use std::io;

use crate::codec::{DecodeError, Reader, Wire, Writer};
use crate::node::storage::corruption::{Corruption, GO_ON_WITHOUT, Kind};
use crate::node::storage::disk::{Disk, DiskFile};
use crate::node::storage::two_slot::TwoSlotFile;
use crate::raft::{Bytes, Durable, EntryId};

const FILE: &str = "committed";
const MAGIC: &[u8; 8] = b"DKVCOMM1";

/// The mark, to be moved.
#[derive(Debug)]
pub(crate) struct AppliedHint<F> {
    /// None if there was no room for the file.
    file: Option<TwoSlotFile<F>>,
    log: u64,
}

impl<F: DiskFile> AppliedHint<F> {
    /// Opens the mark of the log with this id, and makes it if it is not there. Returns where it stands.
    ///
    /// # Errors
    /// The disk failed. A full one has no mark.
    pub(crate) fn open(disk: &impl Disk<File = F>, log: u64) -> io::Result<(AppliedHint<F>, EntryId)> {
        let (file, committed) = match TwoSlotFile::open(disk, FILE) {
            Ok(Some((file, content))) => (Some(file), of(&content, log)),
            // A crash may have spoiled all of it, since it is not synced.
            Ok(None) | Err(_) => match TwoSlotFile::create(disk, FILE, &to_bytes(log, EntryId::ZERO)) {
                Ok(file) => (Some(file), EntryId::ZERO),
                Err(error) if crate::node::storage::disk::is_full(&error) => (None, EntryId::ZERO),
                Err(error) => return Err(error),
            },
        };
        Ok((AppliedHint { file, log }, committed))
    }

    /// Moves the mark. If that fails it is where it was, or gone; whether the disk still works is for the log to find out.
    pub(crate) fn set(&mut self, committed: EntryId) {
        if let Some(file) = &mut self.file {
            drop(file.write(&to_bytes(self.log, committed)));
        }
    }
}

/// The mark as somebody finds it who only looks.
#[derive(Debug)]
pub struct Found(Option<Vec<u8>>);

impl Found {
    /// Reads the mark. Whoever looks beside a running member does so before he reads the log, which is written first.
    pub fn read(disk: &impl Disk) -> Found {
        Found(TwoSlotFile::open(disk, FILE).ok().flatten().map(|(_, content)| content))
    }

    /// Where it stands in the log with this id: at the beginning if it is of another one, or there is none.
    #[must_use]
    pub fn in_log(&self, log: u64) -> EntryId {
        self.0.as_ref().map_or(EntryId::ZERO, |content| of(content, log))
    }
}

/// Whether a log reaches as far as its member had applied it. A member applies only what its own disk holds, so nothing but damage
/// takes that away again: a file that is gone, or the end of one. `file` and `offset_bytes` say where the log ends.
///
/// # Errors
/// It does not.
pub fn is_reached(
    committed: EntryId,
    durable: &Durable<Bytes>,
    file: String,
    offset_bytes: usize,
) -> Result<(), Corruption> {
    if durable.covers(committed) {
        return Ok(());
    }
    let reason = format!("the log ends here with {}, and its member had applied {committed}", durable.last());
    let offset_bytes = offset_bytes as u64;
    Err(Corruption { kind: Kind::Missing, file, offset_bytes, reason, remedy: GO_ON_WITHOUT })
}

fn to_bytes(log: u64, committed: EntryId) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u64(log);
    committed.encode(&mut bytes);
    bytes
}

/// What the mark says of this log. One of another log, or of a version that is not known here, says nothing.
fn of(content: &[u8], log: u64) -> EntryId {
    let mut reader = Reader::new(content);
    let mut read = || {
        let is_own = reader.take(MAGIC.len())? == MAGIC && reader.u64()? == log;
        Ok::<_, DecodeError>(if is_own { EntryId::decode(&mut reader)? } else { EntryId::ZERO })
    };
    read().unwrap_or(EntryId::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::storage::disk::simulated::SimulatedDisk;
    use crate::raft::{Index, Term};
    use crate::random::Random;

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
