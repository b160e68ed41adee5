//! The members' files in the output directory of a run, and their removal. Files that torture has not made stay.

use std::path::Path;
use std::{fs, io};

use crate::cli::certificates::{AUTHORITY, CLIENTS};
use crate::server::node::EngineKind;
use crate::server::node::recorder::is_recording;
use crate::server::node::storage::layout::{GROUPS, LOCK, is_member_file, is_settings_file, store_of};

/// The subdirectory for the members' recordings.
pub(super) const RECORDINGS: &str = "recordings";

/// What follows a member's name in the name of an old copy of its data directory.
pub(super) const OLD_COPY: &str = "-old";

/// The subdirectory that has a directory for each linked cluster.
pub(super) const CLUSTERS: &str = "clusters";

/// The subdirectory for the certificates, and the name of the one that all members share.
pub(super) const CERTIFICATES: &str = "certs";
pub(super) const PEER: &str = "peer";

/// Removes the members' data directories, logs and certificates from `out`, and nothing else.
pub(super) fn clear(out: &Path) {
    for cluster in fs::read_dir(out.join(CLUSTERS)).into_iter().flatten().flatten() {
        if cluster.file_type().is_ok_and(|kind| kind.is_dir()) {
            clear(&cluster.path());
            drop(fs::remove_dir(cluster.path()));
        }
    }
    drop(fs::remove_dir(out.join(CLUSTERS)));
    remove_files(&out.join(CERTIFICATES), |name, _| {
        matches!(name.split_once('.'), Some((AUTHORITY | CLIENTS | PEER, "crt" | "key")))
    });
    let is_member = |name: &str| {
        let number = name.strip_prefix('n').and_then(|number| number.parse::<usize>().ok());
        number.is_some_and(|number| name == format!("n{number}"))
    };
    for entry in fs::read_dir(out).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        if name.strip_suffix(".log").is_some_and(is_member) {
            drop(fs::remove_file(entry.path()));
        } else if is_member(name.strip_suffix(OLD_COPY).unwrap_or(&name))
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
        {
            remove_data(&entry.path());
        }
    }
}

/// Removes the members' recordings from `out`.
pub(super) fn clear_recordings(out: &Path) {
    remove_files(&out.join(RECORDINGS), |name, path| name.contains(".rec") && is_recording(path));
}

/// Removes the replicas in a member's data directory.
pub(super) fn remove_replicas(directory: &Path) {
    for group in fs::read_dir(directory.join(GROUPS)).into_iter().flatten().flatten() {
        if group.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_data(&group.path());
        }
    }
}

/// Removes a member's files, and then the directory if it is empty.
pub(super) fn remove_data(directory: &Path) {
    remove_replicas(directory);
    drop(fs::remove_dir(directory.join(GROUPS)));
    remove_files(directory, |name, _| name == LOCK || is_member_file(name) || is_settings_file(name));
}

/// Removes the files whose name and path pass `is_ours`, and then the directory if it is empty.
fn remove_files(directory: &Path, is_ours: fn(&str, &Path) -> bool) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let path = entry.path();
        if is_ours(&name, &path) {
            let is_directory = matches!(store_of(&name), Some((_, EngineKind::Fjall)));
            drop(if is_directory { fs::remove_dir_all(path) } else { fs::remove_file(path) });
        }
    }
    drop(fs::remove_dir(directory));
}

/// Gives the recording of a member's previous process a numbered name, because a member keeps only its latest few.
pub(super) fn archive(recording: &Path) -> io::Result<()> {
    fs::create_dir_all(recording.parent().unwrap_or(recording))?;
    let mut numbered = (1..).map(|number| recording.with_extension(format!("{number}.rec")));
    match numbered.find(|path| !path.exists()) {
        Some(archived) if recording.exists() => fs::rename(recording, archived),
        _ => Ok(()),
    }
}
