//! Where backups are kept: a directory, or a prefix in an S3 bucket.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::name::{Name, VERIFIED};
use super::s3::Store;
use crate::node::storage::backup;
use crate::node::storage::disk::{
    DiskFile, create_directory_for_owner, create_for_owner, require_space, sync_parent,
};
use crate::node::storage::snapshots::Put;

/// Marks a file that is still being written.
const UNFINISHED: &str = ".part";

/// A file on the file system of the data directory is synced after this many bytes, because the syncs of the log wait
/// behind it. Elsewhere the steps are larger.
const SHARED_SYNC_BYTES: u64 = 1 << 20;
const SYNC_BYTES: u64 = 8 << 20;

/// The space that a backup leaves free on the file system of the data directory.
const RESERVE_BYTES: u64 = 512 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    /// The prefix is empty or ends with a slash.
    S3 {
        bucket: String,
        prefix: String,
    },
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Location, Self::Err> {
        const EXPECTED: &str =
            "expected a directory or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names a store other than Amazon's";
        let rest = match text.split_once("://") {
            None if !text.is_empty() => return Ok(Location::Directory(text.into())),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => rest,
            _ => return Err(EXPECTED),
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let parts = Vec::from_iter(path.split('/').filter(|part| !part.is_empty()));
        let is_name = bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
            && bucket.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        if !is_name || parts.iter().any(|part| matches!(*part, "." | "..")) {
            return Err(EXPECTED);
        }
        Ok(Location::S3 {
            bucket: bucket.to_owned(),
            prefix: parts.iter().flat_map(|it| [it, "/"]).collect(),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

impl Location {
    /// The path or the URL of a backup.
    pub(crate) fn join(&self, name: &Name) -> String {
        format!("{}/{name}", self.to_string().trim_end_matches('/'))
    }

    /// Reads the settings of a store, without contacting it. Its requests fail once `is_stopping` is set.
    pub(crate) fn open(&self, is_stopping: Arc<AtomicBool>) -> io::Result<Target> {
        Ok(match self {
            Location::Directory(path) => Target::Directory(path.clone()),
            Location::S3 { bucket, prefix } => Target::S3(Box::new(Store::new(bucket, prefix, is_stopping)?)),
        })
    }
}

/// A scheduled backup at a target.
pub(crate) struct Stored {
    pub(crate) name: Name,
    pub(crate) length_bytes: u64,
    pub(crate) is_verified: bool,
}

pub(crate) enum Target {
    Directory(PathBuf),
    S3(Box<Store>),
}

impl Target {
    /// The scheduled backups of all clusters, the oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<Stored>> {
        let files = match self {
            Target::Directory(path) => files(path)?,
            Target::S3(store) => store.list()?,
        };
        let files = BTreeMap::from_iter(files);
        let mut backups = Vec::from_iter(files.iter().filter_map(|(name, length_bytes)| {
            let name = Name::parse(name)?;
            Some(Stored {
                name,
                length_bytes: *length_bytes,
                is_verified: files.contains_key(&name.marker()),
            })
        }));
        backups.sort_by_key(|backup| backup.name);
        Ok(backups)
    }

    /// Stores what `write` produces, and returns its length.
    pub(super) fn put(
        &self,
        name: &str,
        data_directory: &Path,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let directory = match self {
            Target::Directory(directory) => directory,
            Target::S3(store) => return store.put(name, write),
        };
        // The parent must exist: if it is missing, a volume may not be mounted.
        if !directory.exists() {
            create_directory_for_owner(directory).and_then(|()| sync_parent(directory))?;
        }
        let path = directory.join(name);
        let unfinished = directory.join(format!("{name}{UNFINISHED}"));
        let is_shared = directory.metadata()?.dev() == data_directory.metadata()?.dev();
        let written = write_file(&unfinished, is_shared, write).and_then(|length_bytes| {
            fs::rename(&unfinished, &path).and_then(|()| sync_parent(&path)).map(|()| length_bytes)
        });
        written.inspect_err(|_| drop(fs::remove_file(&unfinished)))
    }

    /// Reads a backup, and checks its checksum and every key.
    pub(super) fn verify(&self, name: &str) -> io::Result<()> {
        fn check(file: &impl DiskFile) -> io::Result<()> {
            backup::open(file, &mut |_, _| ())?.summarize(file, &mut |_, _| ()).map(drop)
        }
        match self {
            Target::Directory(path) => check(&File::open(path.join(name))?),
            Target::S3(store) => check(&store.object(name)?),
        }
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match self {
            Target::Directory(path) => fs::remove_file(path.join(name)),
            Target::S3(store) => store.remove(name),
        }
    }

    /// Removes the files that killed members have left. In a bucket, a lifecycle rule does this.
    pub(super) fn remove_unfinished(&self, is_own: impl Fn(&Name) -> bool) -> io::Result<()> {
        let Target::Directory(path) = self else { return Ok(()) };
        let backup = |name: &str| Name::parse(name.strip_suffix(UNFINISHED)?.trim_end_matches(VERIFIED));
        let is_left = |name: &str| backup(name).is_some_and(|name| is_own(&name));
        files(path)?.iter().filter(|(name, _)| is_left(name)).try_for_each(|(name, _)| self.remove(name))
    }
}

/// The names and lengths of the files in a directory, which need not exist.
fn files(directory: &Path) -> io::Result<Vec<(String, u64)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let mut files = Vec::new();
    for entry in entries {
        // No backup has such a name.
        let Ok(name) = entry.file_name().into_string() else { continue };
        match entry.metadata() {
            // Another member has removed or renamed the file since the listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            metadata => files.push((name, metadata?.len())),
        }
    }
    Ok(files)
}

fn write_file(
    path: &Path,
    is_shared: bool,
    write: impl FnOnce(Put<'_>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut file = create_for_owner(path)?;
    let mut length_bytes = 0;
    let mut synced_bytes = 0;
    write(&mut |chunk| {
        if is_shared {
            require_space(path, RESERVE_BYTES).map_err(|error| {
                io::Error::other(format!(
                    "{error}. The data directory is on the same file system, and needs them"
                ))
            })?;
        }
        file.write_all(chunk)?;
        length_bytes += chunk.len() as u64;
        if length_bytes - synced_bytes >= if is_shared { SHARED_SYNC_BYTES } else { SYNC_BYTES } {
            synced_bytes = length_bytes;
            file.sync_data()?;
        }
        Ok(())
    })?;
    file.sync_all().map(|()| length_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket() {
        let shown = |text: &str| text.parse::<Location>().ok().map(|location| location.to_string());
        assert_eq!(shown("backups/a").as_deref(), Some("backups/a"));
        assert_eq!(shown("s3://b").as_deref(), Some("s3://b/"));
        assert_eq!(shown("S3://b//x/y").as_deref(), Some("s3://b/x/y/"));
        for invalid in ["", "s3://", "s3://key:secret@b/x", "s3://b/../c", "https://b/x", "gs://b"] {
            assert_eq!(shown(invalid), None, "{invalid}");
        }
    }
}
