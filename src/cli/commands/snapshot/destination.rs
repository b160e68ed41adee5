//! The data directory that `dkv snapshot restore` fills: its check, its mark, and the cleanup after a failure.

use std::path::Path;
use std::{fs, io};

use super::error::{SnapshotError, io_error};
use crate::cli::output::warn;
use crate::server::node::disk::{Directory, Disk, missing_directories};
use crate::server::node::etcd::layout::existing_directory;
use crate::server::node::etcd::scratch;
use crate::server::node::storage::bootstrap::{begin_restore, end_restore};
use crate::server::node::storage::contents::{Contents, contents, remove_member_files};
use crate::server::node::storage::files::sync_path;
use crate::server::node::storage::layout::{GROUPS, LOCK, RESTORING, is_settings_file};
use crate::server::node::storage::restore::remove_groups;
use crate::server::node::storage::unfinished::Unfinished;

/// Locks and marks the directory, and has `write` create a member there. After a failure, removes what it created and
/// nothing else.
pub(super) fn fill<T>(
    path: &Path,
    write: impl FnOnce(&Directory) -> Result<T, SnapshotError>,
) -> Result<T, SnapshotError> {
    let new_directories = missing_directories(path);
    // A directory that is refused must not get a lock file.
    if new_directories.is_empty() {
        require_empty(&Directory::look_at(path).map_err(io_error(path))?, path)?;
    }
    let filled = lock_and_fill(path, write);
    if filled.is_err() {
        // Another process may have put files there. `remove_dir` removes only an empty directory, so those stay.
        for directory in new_directories {
            drop(fs::remove_dir(directory));
        }
    }
    filled
}

fn lock_and_fill<T>(
    path: &Path,
    write: impl FnOnce(&Directory) -> Result<T, SnapshotError>,
) -> Result<T, SnapshotError> {
    let failed = io_error(path);
    let is_lock_new = !path.join(LOCK).exists();
    // A kill during a sync would leave the directory without its mark, so the path is synced later.
    let disk = Directory::take_unsynced(path).map_err(failed)?;
    // Another process may have used the directory before this one locked it.
    require_empty(&disk, path)?;
    let earlier_names = disk.names().map_err(failed)?;

    let attempt = || {
        begin_restore(&disk).map_err(failed)?;
        sync_path(path).map_err(failed)?;
        if earlier_names.iter().any(|name| name == RESTORING) {
            remove_groups(path).map_err(failed)?;
            scratch::remove_leftovers(path).map_err(failed)?;
        }
        write(&disk)
    };
    match attempt() {
        Ok(written) => end_restore(&disk).map(|()| written).map_err(failed),
        Err(error) => {
            match abandon(&disk, path, &earlier_names) {
                Ok(()) if is_lock_new => drop(fs::remove_file(path.join(LOCK))),
                Ok(()) => {}
                Err(error) => warn(&format_args!("cannot clean up {}: {error}", path.display())),
            }
            Err(error)
        }
    }
}

/// Removes the files of a restore that has failed. The directory had `earlier_names` before it.
fn abandon(disk: &Directory, path: &Path, earlier_names: &[String]) -> io::Result<()> {
    let names = disk.names()?;
    // Nothing is written before the mark.
    if !names.iter().any(|name| name == RESTORING) {
        return Ok(());
    }
    remove_groups(path)?;
    for name in names.iter().filter(|name| is_settings_file(name) && !earlier_names.contains(name)) {
        disk.remove(name)?;
    }
    remove_member_files(disk)?;
    // The mark of an earlier attempt stays, because that restore has still not finished.
    if earlier_names.iter().any(|name| name == RESTORING) { Ok(()) } else { end_restore(disk) }
}

fn require_empty(disk: &Directory, path: &Path) -> Result<(), SnapshotError> {
    let found = match contents(disk).map_err(io_error(path))? {
        Contents::Empty if path.join(GROUPS).exists() => format!("{GROUPS:?}"),
        Contents::Empty if existing_directory(path.to_owned()) != path => "a member's data".to_owned(),
        Contents::Empty | Contents::Unfinished(Unfinished::Restore) => return Ok(()),
        Contents::Unfinished(Unfinished::Conversion) => "a part of etcd's converted data".to_owned(),
        Contents::Member => "a member's data".to_owned(),
        Contents::Foreign(name) => format!("{name:?}"),
    };
    Err(SnapshotError::DirectoryNotEmpty { path: path.to_owned(), found })
}
