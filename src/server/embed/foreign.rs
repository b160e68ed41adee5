//! Decides whether a new member may be created beside files that dkv did not write. dkv never changes such a file.

use std::path::Path;
use std::{fs, io};

use super::error::ServeError;
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::storage::bootstrap::{is_recovering, is_unused};
use crate::server::node::storage::contents::foreign_names;
use crate::server::node::storage::layout::{BOOTSTRAP, GROUPS, MEMBER, is_member_file, segment_number};
use crate::server::node::storage::unfinished::Unfinished;

/// Names that show another database, a system's root, a home directory, or the inside of etcd's `member` directory.
const OTHER_OWNERS: [&str; 13] = [
    "PG_VERSION",
    "ibdata1",
    "WiredTiger",
    "CURRENT",
    "dump.rdb",
    "raft",
    "version-2",
    "meta.properties",
    "usr",
    "passwd",
    "dpkg",
    "Documents",
    "snap",
];

/// A directory with more unknown files than this has another purpose.
const UNKNOWN_MAX: usize = 16;

/// etcd starts beside any file. So a member that stands in for it refuses only what is plainly not meant for it.
pub(super) fn check(path: &Path, stands_in_for_etcd: bool) -> Result<(), ServeError> {
    // Taking the directory creates it, or reports why it cannot be read.
    let Ok(disk) = Directory::look_at(path) else { return Ok(()) };
    let failed = |source| ServeError::Open { directory: path.to_owned(), source };
    let mut names = foreign_names(&disk).map_err(failed)?;
    if stands_in_for_etcd && is_half_wiped(&disk).map_err(failed)? {
        return Err(ServeError::HalfWiped(path.to_owned()));
    }
    let is_empty =
        |name: &str| fs::read_dir(path.join(name)).is_ok_and(|mut entries| entries.next().is_none());
    // An interrupted first start may have left this directory, empty.
    names.retain(|name| name != GROUPS || !is_empty(name));
    let refused = if stands_in_for_etcd { objection(&names) } else { names.first() };
    if let Some(file) = refused {
        return Err(ServeError::ForeignDirectory { directory: path.to_owned(), file: file.clone() });
    }
    if let Some(file) = names.first() {
        tracing::warn!("creating a member in {} beside other files, such as {file:?}", path.display());
    }
    Ok(())
}

/// Whether a member's data is left without its `member` file. Removing `member` wipes a member of etcd, so the operator
/// does not expect that data to be served.
fn is_half_wiped(disk: &Directory) -> io::Result<bool> {
    let names = disk.names()?;
    if names.iter().any(|name| name == MEMBER) || is_recovering(disk)? || Unfinished::find(disk)?.is_some() {
        return Ok(false);
    }
    Ok(names.iter().any(|name| segment_number(name).is_some()) && !is_unused(disk)?)
}

/// The file that rules out a directory with these foreign files.
fn objection(names: &[String]) -> Option<&String> {
    let is_needed = |name: &str| {
        is_member_file(name.strip_prefix("recovered-").unwrap_or(name))
            || [GROUPS, BOOTSTRAP, "recovered"].contains(&name)
    };
    // A pod often has no other volume for its backups.
    let is_backup = |name: &str| ["etcd", "snap", "backup", "member"].iter().any(|word| name.contains(word));
    let plain = names.iter().find(|name| is_needed(name) || OTHER_OWNERS.contains(&name.as_str()));
    plain.or_else(|| names.iter().filter(|name| !is_backup(name)).nth(UNKNOWN_MAX))
}
