//! Finds and writes parts of a data directory, for tests that damage one.

use std::fs;
use std::path::{Path, PathBuf};

use dkv::codec::crc32c;
use dkv::node::disk::Directory;
use dkv::node::wal::inspect;
use dkv::raft::EntryId;

/// Writes the file `committed`, which says how far a member has applied its log. `docs/internals/storage.md` has its
/// format.
pub(crate) fn write_committed(path: &Path, log: u64, EntryId { term, index }: EntryId) {
    let numbers = [log, term.0, index.0].map(u64::to_le_bytes);
    let content = [&b"DKVCOMM1"[..], numbers.as_flattened()].concat();
    let sequence = 1_u64;
    let length = content.len() as u64;
    let checked = [&sequence.to_le_bytes()[..], &length.to_le_bytes(), &content].concat();
    let mut bytes = vec![0; 4096];
    bytes.extend(sequence.to_le_bytes());
    bytes.extend(&length.to_le_bytes()[..4]);
    bytes.extend(crc32c(&checked).to_le_bytes());
    bytes.extend(content);
    bytes.resize(2 * 4096, 0);
    fs::write(path.join("committed"), bytes).unwrap_or_else(|error| panic!("{error}"));
}

/// The file and the offset of each batch in a log.
pub(crate) fn batches(path: &Path) -> Vec<(PathBuf, usize)> {
    let disk = Directory::look_at(path).expect("the directory exists");
    let mut batches = Vec::new();
    inspect(&disk, |batch| batches.push((path.join(batch.file), batch.offset_bytes)))
        .expect("the log is valid");
    batches
}
