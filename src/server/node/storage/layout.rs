//! The names of a member's files.
//!
//! dkv removes, renames and overwrites only its marks, and files for which [`is_member_file`] or [`is_settings_file`]
//! holds. Names are matched exactly, never by prefix. A new kind of file must be added here, or a recovery leaves it
//! behind.

use super::engine::EngineKind;
use crate::core::raft::{EntryId, Index, Term};

/// The file that the process which uses the directory locks. It is never written.
pub(crate) const LOCK: &str = "lock";

/// The file that says which member the directory belongs to.
pub(crate) const MEMBER: &str = "member";

/// The subdirectory for the replicas of data groups. A member has it if and only if its cluster is sharded.
pub(crate) const GROUPS: &str = "groups";

/// The file in which `--bootstrap-expect` records the initial members. It exists before the member does.
pub(crate) const BOOTSTRAP: &str = "bootstrap";

/// The mark of a restore that has not finished. It is not hidden, so that `rm -r *` removes it with the other files.
pub(crate) const RESTORING: &str = "dkv-restoring";

/// The mark of a conversion of etcd's data that has not finished.
pub(crate) const CONVERTING: &str = ".converting";

/// The peer addresses of the latest start, and that file on its way to its name.
pub(crate) const PEERS: &str = "dkv-peers";
pub(crate) const PEERS_WRITING: &str = "dkv-peers-writing";

const TOKEN_PREFIX: &str = "dkv-token-";

/// An image on its way to its name.
pub(crate) const IMAGE_WRITING: &str = "image-writing";

/// The large files that a crash can leave unfinished. No start reads them.
pub(super) const UNFINISHED_NAMES: [&str; 5] =
    ["arriving", IMAGE_WRITING, "next", "snapshot-writing", "spare-writing"];

/// A member's files, except for log segments, archived segments, snapshots, images and stores.
pub(super) const FIXED_NAMES: &[&str] = &[
    "arriving",
    "committed",
    "committed-writing",
    IMAGE_WRITING,
    MEMBER,
    "member-writing",
    "next",
    "snapshot-writing",
    "spare",
    "spare-writing",
    "timers",
    "timers-writing",
    "told",
    "told-writing",
];

/// Parses a number in a file name. It has exactly 20 digits.
fn number(digits: &str) -> Option<u64> {
    // `parse` accepts a sign, which dkv never writes.
    if digits.len() != 20 || digits.starts_with('+') {
        return None;
    }
    digits.parse().ok()
}

pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:020}")
}

/// The number of the log segment with this name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    number(name.strip_prefix("log-")?)
}

pub(crate) fn archive_name(number: u64, lowest: Index) -> String {
    format!("archive-{number:020}-{:020}", lowest.0)
}

/// The number of the archived segment with this name, and the lowest index that it replaces.
pub(crate) fn archive_of(name: &str) -> Option<(u64, Index)> {
    let (segment, lowest) = name.strip_prefix("archive-")?.split_once('-')?;
    Some((number(segment)?, Index(number(lowest)?)))
}

pub(crate) fn snapshot_name(last: EntryId) -> String {
    format!("snapshot-{:020}-{:020}", last.term.0, last.index.0)
}

/// The last entry of the snapshot with this name, if the name is `snapshot-TERM-INDEX`.
pub(crate) fn snapshot_end(name: &str) -> Option<EntryId> {
    entry(name.strip_prefix("snapshot-")?)
}

fn entry(digits: &str) -> Option<EntryId> {
    let (term, index) = digits.split_once('-')?;
    Some(EntryId { term: Term(number(term)?), index: Index(number(index)?) })
}

pub(crate) fn image_name(last: EntryId) -> String {
    format!("image-{:020}-{:020}", last.term.0, last.index.0)
}

/// The last entry of the image with this name.
pub(crate) fn image_end(name: &str) -> Option<EntryId> {
    entry(name.strip_prefix("image-")?)
}

pub(crate) fn store_name(number: u64, kind: EngineKind) -> String {
    format!("store-{number:020}.{kind}")
}

/// The number and the engine of the store with this name.
pub(crate) fn store_of(name: &str) -> Option<(u64, EngineKind)> {
    let (digits, extension) = name.strip_prefix("store-")?.split_once('.')?;
    let kind =
        [EngineKind::Redb, EngineKind::Fjall].into_iter().find(|kind| kind.to_string() == extension)?;
    Some((number(digits)?, kind))
}

pub(crate) fn is_snapshot(name: &str) -> bool {
    snapshot_end(name).is_some()
}

pub(crate) fn token_name(digest: u64) -> String {
    format!("{TOKEN_PREFIX}{digest:016x}")
}

/// The digest that a file of this name records, if it is the record of a token.
pub(crate) fn token_of_file(name: &str) -> Option<u64> {
    let digest = u64::from_str_radix(name.strip_prefix(TOKEN_PREFIX)?, 16).ok()?;
    // The parser accepts other spellings of a number too, and dkv has written only this one.
    (name == token_name(digest)).then_some(digest)
}

/// Whether a file records settings of earlier starts. A recovery leaves these files in place.
///
/// They are not hidden, because scripts empty a data directory with `rm -r *`, and etcd's restore needs it empty.
pub(crate) fn is_settings_file(name: &str) -> bool {
    [PEERS, PEERS_WRITING].contains(&name) || token_of_file(name).is_some()
}

/// Whether a member writes a file with this name.
pub(crate) fn is_member_file(name: &str) -> bool {
    FIXED_NAMES.contains(&name)
        || segment_number(name).is_some()
        || archive_of(name).is_some()
        || is_snapshot(name)
        || image_end(name).is_some()
        || store_of(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_matched_exactly() {
        let snapshot = format!("snapshot-{:020}-{:020}", 1, u64::MAX);
        let image = image_name(EntryId::ZERO);
        let store = store_name(7, EngineKind::Fjall);
        let first = segment_name(1);
        let last = segment_name(u64::MAX);
        let archived = archive_name(1, Index(u64::MAX));
        for name in [&first, &last, &archived, &snapshot, &image, &store, "member", "told-writing"] {
            assert!(is_member_file(name), "{name}");
            for similar in [format!("{name}.bak"), format!("{name}0"), format!("old-{name}")] {
                assert!(!is_member_file(&similar), "{similar}");
            }
        }
        for name in ["log-1", "log-+0000000000000000001", "snapshot-1-2", "snapshot-2025.db", "lock"] {
            assert!(!is_member_file(name), "{name}");
        }
    }
}
