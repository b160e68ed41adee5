//! Where backups are kept: a directory, or a prefix in an S3 bucket.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use prost::bytes::Bytes;

use super::marker::MARKER_HEAD;
use super::s3::Store;
use super::volume::{UNFINISHED, Volume};
use crate::core::storage::backups::{Marker, Name, Stored, sorted};
use crate::server::node::storage::backup;
use crate::server::node::storage::disk::DiskFile;
use crate::server::node::storage::snapshots::Put;
use crate::server::outside::Boundary;
use crate::server::threads;

/// How many markers are read at once.
const READERS: usize = 8;

/// How many data directories the markers of one list may name together.
const DIRECTORIES_MAX: usize = 2_000_000;

/// The SHA-256 at the end of a backup.
pub(super) type Checksum = [u8; 32];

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

/// The warning for a local path that looks like a URL, a remote path or a home directory. `place` names the setting.
pub(crate) fn lookalike_warning(place: &str, path: &Path) -> Option<String> {
    let first = path.iter().next()?.to_string_lossy();
    let advice = if first.starts_with('~') {
        "dkv does not expand ~, so write the whole path"
    } else if first.to_ascii_lowercase().starts_with("s3:") {
        "only --backup-to writes to a bucket, and needs the form s3://BUCKET/PREFIX"
    } else if first.split_once(':').is_some_and(|(scheme, _)| is_host_or_scheme(scheme)) {
        "dkv writes to no other host or service this way"
    } else {
        return None;
    };
    let path = path.display();
    Some(format!("{place} is {path}, which is a local path: {advice}. If you mean that path, write ./{path}"))
}

/// A name with a time of day, such as `backup-10:30.db`, has a colon too.
fn is_host_or_scheme(text: &str) -> bool {
    let is_address = text.parse::<Ipv4Addr>().is_ok() || text.contains('@');
    is_address || text.ends_with(|last: char| last.is_ascii_alphabetic())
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
            Location::Directory(path) => Target::Directory(Volume { path: path.clone(), is_stopping }),
            Location::S3 { bucket, prefix } => Target::S3(Box::new(Store::new(bucket, prefix, is_stopping)?)),
        })
    }

    /// The scheduled backups of all clusters, or of those with this id. The oldest comes first.
    pub(crate) fn list(&self, cluster: Option<u64>) -> io::Result<Vec<Stored>> {
        let target = self.open(Arc::default())?;
        // For a member, a missing directory is only empty.
        if let Target::Directory(volume) = &target {
            volume.require()?;
        }
        target.list(cluster, &[]).map(sorted)
    }
}

pub(crate) enum Target {
    Directory(Volume),
    S3(Box<Store>),
}

impl Target {
    /// The scheduled backups in the order of their names. Takes the unchanged markers from an `earlier` result.
    pub(super) fn list(&self, cluster: Option<u64>, earlier: &[Stored]) -> io::Result<Vec<Stored>> {
        let is_wanted = |name: &Name| cluster.is_none_or(|id| id == name.cluster);
        let files = match self {
            Target::Directory(volume) => BTreeMap::from_iter(volume.list()?),
            Target::S3(store) => store.list(|file| Name::of_file(file).as_ref().is_some_and(is_wanted))?,
        };
        let mut names = Vec::from_iter(files.keys().filter_map(|file| Name::parse(file)).filter(is_wanted));
        names.sort_unstable();

        let directories = AtomicUsize::new(0);
        threads::try_map(&names, READERS, |name| {
            let marker = match files.get(&name.marker()) {
                Some(length_bytes) => self.marker(name, *length_bytes, earlier)?,
                None => None,
            };
            let count = marker.as_ref().map_or(0, |marker| marker.directories.len());
            if directories.fetch_add(count, Ordering::Relaxed) + count > DIRECTORIES_MAX {
                return Err(io::Error::other(format!(
                    "the markers name over {DIRECTORIES_MAX} data directories"
                )));
            }
            Ok(Stored { name: *name, length_bytes: files[&name.to_string()], marker })
        })
    }

    /// The marker of a backup, which is listed with this length. It is read only if its content is not known.
    fn marker(&self, name: &Name, length_bytes: u64, earlier: &[Stored]) -> io::Result<Option<Marker>> {
        if length_bytes <= MARKER_HEAD.len() as u64 {
            return Ok(Some(Marker::default()));
        }
        // A marker changes only by gaining directories, so one of the same length has the same content.
        if let Ok(at) = earlier.binary_search_by_key(name, |backup| backup.name)
            && let Some(known) = &earlier[at].marker
            && known.to_bytes().len() as u64 == length_bytes
        {
            return Ok(Some(known.clone()));
        }
        self.read_marker(name)
    }

    fn read_marker(&self, name: &Name) -> io::Result<Option<Marker>> {
        match self.read(&name.marker(), 0) {
            Ok((bytes, _)) => Ok(Some(Marker::parse(&bytes))),
            // The leader has pruned it since the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // It is archived, or has another owner or key. That must not stop all later backups.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Some(Marker::default())),
            Err(error) => Err(io::Error::other(format!("{}: {error}", name.marker()))),
        }
    }

    /// Returns some bytes of a file from `offset` on, and the file's length.
    fn read(&self, name: &str, offset: u64) -> io::Result<(Bytes, u64)> {
        match self {
            Target::Directory(volume) => volume.read(name, offset),
            Target::S3(store) => store.read(name, offset),
        }
    }

    /// A file that is fetched as it is read.
    pub(crate) fn object<'a>(&'a self, name: &'a str) -> io::Result<Object<'a>> {
        let (first, length_bytes) = self.read(name, 0)?;
        Ok(Object {
            target: self,
            name,
            length_bytes,
            window: RefCell::new(Window { start: 0, bytes: first }),
            has_failed: Cell::new(false),
            opened: Instant::now(),
            time_max: Duration::MAX,
        })
    }

    /// Stores the about `size_bytes` that `write` produces, and returns their number.
    pub(super) fn put(
        &self,
        name: &str,
        size_bytes: u64,
        data_directory: &Path,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<u64> {
        match self {
            Target::Directory(volume) => volume.put(name, data_directory, write),
            Target::S3(store) => store.put(name, size_bytes, write),
        }
    }

    /// Reads a backup, and checks its checksum and every key. An error has the kind `InvalidData` only if the target has
    /// answered every read. The time is limited, because a target can claim any length.
    ///
    /// A backup ends with its checksum. If that is known, another valid backup in its place does not pass.
    pub(super) fn verify(
        &self,
        name: &str,
        checksum: Option<Checksum>,
        time_max: Duration,
    ) -> io::Result<()> {
        let file = Object { time_max, ..self.object(name)? };
        // The check reads only the target's answers, and never the store.
        let checked = Boundary::new("the backup target").run(|| {
            let frame = backup::open(&file, &mut |_, _| ())?;
            let mut stored = Checksum::default();
            file.read_at(file.length_bytes.saturating_sub(stored.len() as u64), &mut stored)?;
            if checksum.is_some_and(|uploaded| uploaded != stored) {
                return Err(io::Error::other("the target has another backup under this name"));
            }
            frame.summarize(&file, &mut |_, _| ())
        })?;
        let kind = if file.has_failed.get() { ErrorKind::Other } else { ErrorKind::InvalidData };
        checked.map(drop).map_err(|error| io::Error::new(kind, error))
    }

    /// Removes a file, unless another member has done so.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let removed = match self {
            Target::Directory(volume) => volume.remove(name),
            Target::S3(store) => store.remove(name),
        };
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Removes the files that killed members have left. In a bucket, a lifecycle rule does this.
    pub(super) fn remove_unfinished(&self, is_own: impl Fn(&Name) -> bool) -> io::Result<()> {
        let Target::Directory(volume) = self else { return Ok(()) };
        for (file, _) in volume.list()? {
            let Some(finished) = file.strip_suffix(UNFINISHED) else { continue };
            let Some(backup) = Name::of_file(finished) else { continue };
            // Another cluster may share the directory, and may be writing its file now.
            if is_own(&backup) {
                self.remove(&file)?;
            }
        }
        Ok(())
    }
}

/// A read-only file at a target.
pub(crate) struct Object<'a> {
    target: &'a Target,
    name: &'a str,
    length_bytes: u64,
    window: RefCell<Window>,
    has_failed: Cell<bool>,
    opened: Instant,
    time_max: Duration,
}

impl Object<'_> {
    fn fetch(&self, offset: u64) -> io::Result<Bytes> {
        if self.opened.elapsed() > self.time_max {
            return Err(io::Error::other(format!(
                "reading took more than {} seconds",
                self.time_max.as_secs()
            )));
        }
        let (bytes, length_bytes) = self.target.read(self.name, offset)?;
        if length_bytes != self.length_bytes {
            return Err(io::Error::other("the target reports two lengths for the file"));
        }
        Ok(bytes)
    }
}

/// The latest read of a file, and its offset.
struct Window {
    start: u64,
    bytes: Bytes,
}

impl Window {
    fn contains(&self, offset: u64) -> bool {
        (self.start..self.start + self.bytes.len() as u64).contains(&offset)
    }
}

impl DiskFile for Object<'_> {
    fn length_bytes(&self) -> io::Result<u64> {
        Ok(self.length_bytes)
    }

    fn read_at(&self, mut offset: u64, mut bytes: &mut [u8]) -> io::Result<()> {
        let mut window = self.window.borrow_mut();
        while !bytes.is_empty() {
            if offset < self.length_bytes && !window.contains(offset) {
                let fetched = self.fetch(offset).inspect_err(|_| self.has_failed.set(true))?;
                *window = Window { start: offset, bytes: fetched };
            }
            let skipped = offset.saturating_sub(window.start) as usize;
            let available = window.bytes.get(skipped..).unwrap_or_default();
            let count = available.len().min(bytes.len());
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            bytes[..count].copy_from_slice(&available[..count]);
            offset += count as u64;
            bytes = &mut bytes[count..];
        }
        Ok(())
    }

    fn write_at(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_looks_remote_gets_a_warning() {
        let warns = |path: &str| lookalike_warning("--backup-to", Path::new(path)).is_some();
        for path in ["s3:backups", "S3:/backups", "gs:b", "nas:/backups", "me@nas1:b", "10.0.0.1:/b", "~/b"] {
            assert!(warns(path), "{path}");
        }
        for path in ["backups", "./s3:backups", "/s3:backups", "backup-10:30.db", "b~"] {
            assert!(!warns(path), "{path}");
        }
    }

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
