//! Decides whether a data directory is empty, holds a member or holds foreign files, and removes a member's files.

use std::io;

use super::bootstrap::{self, BEFORE};
use super::corruption::{Corruption, Kind};
use super::disk::{Disk, DiskFile};
use super::layout::{BOOTSTRAP, LOCK, MEMBER, is_member_file, is_settings_file, segment_number};
use super::member_file::Record;
use super::two_slot::TwoSlotFile;
use super::unfinished::Unfinished;
use super::wal::SEGMENT_MAGIC;

/// The files that a crash can leave before a new member has a log or a `member` file.
const FIRST_FILES: [&str; 2] = ["member-writing", "next"];

/// The files that k3s and RKE2, Bitnami's image, OpenShift and etcd's `--auto-tls` keep in a data directory.
const COMPANIONS: [&str; 8] = [
    "config",
    "name",
    "tombstone",
    "member_id",
    "member_removal.log",
    "new_member_envs",
    "revision.json",
    "fixtures",
];

/// Durably removes a member's files, and nothing else.
///
/// The `member` file goes first, because a `member` file without a log looks like data loss. The log goes last,
/// because it shows that the remaining files are dkv's.
pub(crate) fn remove_member_files(disk: &impl Disk) -> io::Result<()> {
    let mut names = disk.names()?;
    names.retain(|name| is_member_file(name));
    let (segments, mut others): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| segment_number(name).is_some());
    others.sort_by_key(|name| name != MEMBER);
    remove_durably(disk, &others)?;
    remove_durably(disk, &segments)
}

fn remove_durably(disk: &impl Disk, names: &[String]) -> io::Result<()> {
    for name in names {
        disk.remove(name)?;
    }
    disk.sync_names()
}

/// What a data directory holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// A new member may be created here. The directory holds only `lost+found`, hidden files, the lock, the records
    /// of a bootstrap and of settings, the archive of a recovery and a distribution's files. Or it belongs to a member
    /// that was never admitted.
    Empty,
    /// The data of a member, which may be corrupt.
    Member,
    /// A part of the files of a new member.
    Unfinished(Unfinished),
    /// No member, but this file, which dkv did not write.
    Foreign(String),
}

/// Classifies a data directory without changing it.
///
/// # Errors
/// The directory cannot be read, or its `member` file is corrupt.
pub(crate) fn contents(disk: &impl Disk) -> io::Result<Contents> {
    if bootstrap::is_recovering(disk)? {
        return Ok(Contents::Member);
    }
    if let Some(work) = Unfinished::find(disk)? {
        return Ok(Contents::Unfinished(work));
    }
    if let Some(name) = foreign_names(disk)?.into_iter().next() {
        return Ok(Contents::Foreign(name));
    }
    let has_files = disk.names()?.iter().any(|name| name == MEMBER || segment_number(name).is_some());
    let is_used = has_files && !bootstrap::is_unused(disk)?;
    Ok(if is_used { Contents::Member } else { Contents::Empty })
}

/// The unknown files of a directory that no member has claimed.
///
/// # Errors
/// As for [`contents`].
pub(crate) fn foreign_names(disk: &impl Disk) -> io::Result<Vec<String>> {
    if bootstrap::is_recovering(disk)? || Unfinished::find(disk)?.is_some() {
        return Ok(Vec::new());
    }
    let mut names = disk.names()?;
    let has_log = names.iter().any(|name| segment_number(name).is_some());
    match Record::read(disk) {
        Err(error) if !has_log && is_unrecognized(&error) => return Ok(vec![MEMBER.to_owned()]),
        Err(error) => return Err(error),
        Ok(Some(_)) => return Ok(Vec::new()),
        Ok(None) => {}
    }
    names.retain(|name| !is_known(disk, name, has_log));
    Ok(names)
}

/// Whether a file may be in a directory that has no `member` file.
fn is_known(disk: &impl Disk, name: &str, has_log: bool) -> bool {
    if name.starts_with('.') || name == "lost+found" || COMPANIONS.contains(&name) {
        return true;
    }
    if [LOCK, BEFORE, "bootstrap-writing"].contains(&name) || is_settings_file(name) {
        return true;
    }
    // A user's file may have this name too, so the content must be valid.
    if name == BOOTSTRAP {
        return matches!(TwoSlotFile::open(disk, name), Ok(Some(_)));
    }
    // Without a log, a name alone does not show that a file is dkv's.
    if has_log { is_member_file(name) } else { is_first_file(disk, name) }
}

/// Whether the error says that `member` is not a member file.
fn is_unrecognized(error: &io::Error) -> bool {
    if error.kind() == io::ErrorKind::IsADirectory {
        return true;
    }
    let Some(cause) = error.get_ref() else { return false };
    matches!(cause.downcast_ref(), Some(Corruption { kind: Kind::Altered, .. }))
}

/// Whether an interrupted first start left this file. It then begins with zeros or with a segment header.
fn is_first_file(disk: &impl Disk, name: &str) -> bool {
    FIRST_FILES.contains(&name)
        && magic(disk, name).is_ok_and(|magic| magic == [0; 8] || magic == *SEGMENT_MAGIC)
}

/// The first bytes of a file, padded with zeros.
pub(super) fn magic(disk: &impl Disk, name: &str) -> io::Result<[u8; 8]> {
    let file = disk.open(name)?;
    let mut magic = [0; 8];
    let length = file.length_bytes()?.min(8) as usize;
    file.read_at(0, &mut magic[..length])?;
    Ok(magic)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::storage::disk::simulated::SimulatedDisk;
    use crate::server::node::storage::layout::FIXED_NAMES;

    #[test]
    fn without_a_member_a_name_alone_does_not_make_a_file_ours() {
        let holding = |name: &str, bytes: &[u8]| {
            let disk = SimulatedDisk::new();
            disk.create(name).and_then(|mut file| file.write_at(0, bytes)).expect("the disk works");
            contents(&&disk).expect("the disk works")
        };
        for name in FIXED_NAMES.iter().chain(&["recovered", "recovered-notes"]) {
            assert_eq!(holding(name, b"my notes"), Contents::Foreign((*name).to_owned()));
        }
        assert_eq!(holding("next", &[0; 100]), Contents::Empty);
        assert_eq!(holding("next", SEGMENT_MAGIC), Contents::Empty);
        assert_eq!(holding("member-writing", b""), Contents::Empty);
        assert_eq!(holding(".keep", b"my notes"), Contents::Empty);
    }
}
