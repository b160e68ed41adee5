//! The two kinds of file that `dkv snapshot` reads: dkv's backups and etcd's snapshots.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use super::output::warn;
use super::scratch;
use crate::core::codec::Crc32c;
use crate::core::kv::{Engine, EngineError, Key, KeyRange, KeyValue, Members, Position, Sessions, View};
use crate::core::machine::{Meta, Row, Shipped, Table, Tables, Usage, write_snapshot};
use crate::server::node::backup::{self, Frame, Progress, Summary};
use crate::server::node::backups::Location;
use crate::server::node::disk::DiskFile;
use crate::server::node::etcd::layout::is_outdated;
use crate::server::node::etcd::scratch::Scratch;
use crate::server::node::etcd::snapshot::{self as etcd, Converted};
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Put};
use crate::server::node::{SharedEngine, StoredEngine};

const CLIENT_CACHE_BYTES: u64 = 16 << 20;

/// Reports on standard error how far long work is.
pub(super) fn progress(work: &str) -> impl FnMut(u64, u64) {
    backup::throttled(move |done| drop(writeln!(io::stderr(), "{work}: {done}")))
}

/// How to read a snapshot of etcd, and where temporary stores go.
pub(super) struct EtcdOptions<'a> {
    pub(super) skips_hash: bool,
    pub(super) cache_bytes: u64,
    /// Where to create the temporary store.
    pub(super) scratch_parent: &'a Path,
    /// Whether to use the system's temporary directory if that fails.
    pub(super) may_fall_back: bool,
}

impl EtcdOptions<'_> {
    /// The options of a command that has only `--scratch-dir`, and may run beside a member in its container.
    pub(super) fn of_client(scratch_dir: Option<&Path>) -> EtcdOptions<'_> {
        EtcdOptions {
            skips_hash: false,
            cache_bytes: CLIENT_CACHE_BYTES,
            scratch_parent: scratch_dir.unwrap_or(Path::new(".")),
            may_fall_back: scratch_dir.is_none(),
        }
    }

    pub(super) fn scratch(&self) -> io::Result<Scratch> {
        match scratch::for_store(self.scratch_parent) {
            Err(_) if self.may_fall_back => scratch::for_store(&std::env::temp_dir()),
            scratch => scratch,
        }
    }
}

/// Opens a file. An object in S3 is downloaded once, because every command reads its file several times.
fn open_or_download(path: &Path, options: &EtcdOptions<'_>) -> io::Result<File> {
    let not_one = || io::Error::other("this is not one backup: `dkv snapshot list` shows the backups there");
    let Some(url) = path.to_str().filter(|text| text.contains("://") && !path.exists()) else {
        return if path.is_dir() { Err(not_one()) } else { File::open(path) };
    };
    let (parent, name) = url
        .rsplit_once('/')
        .filter(|(parent, name)| !name.is_empty() && !parent.ends_with('/'))
        .ok_or_else(not_one)?;
    let target = parent.parse::<Location>().map_err(io::Error::other)?.open(Arc::default())?;
    let source = target.object(name)?;
    let mut report = progress("downloading");
    // The file stays readable after its directory is removed.
    let scratch = options.scratch()?;
    let mut file = File::create_new(scratch.path.join("download"))?;
    let length_bytes = source.length_bytes()?;
    let mut chunk = vec![0; CHUNK_BYTES];
    for at in (0..length_bytes).step_by(CHUNK_BYTES) {
        let chunk = &mut chunk[..(length_bytes - at).min(CHUNK_BYTES as u64) as usize];
        source.read_at(at, chunk)?;
        file.write_all(chunk).map_err(|error| {
            io::Error::other(format!("cannot store the download: {error}. Choose another --scratch-dir"))
        })?;
        report(at, length_bytes);
    }
    Ok(file)
}

/// A verified file.
pub(super) enum SnapshotFile {
    /// A backup of dkv, which is read again for each use.
    Backup(File, Frame),
    /// A snapshot of etcd. The head of its [`Summary`] is a view of the whole store, which is on disk.
    Etcd {
        /// The length of the converted store's encoding.
        length_bytes: u64,
        /// Its checksum. etcd's revision does not tell apart two states whose leases or accounts differ.
        checksum: u32,
        converted: Box<Converted>,
        file: File,
    },
}

/// All of a file's store, with its history and its leases.
pub(super) struct WholeStore {
    pub(super) view: SharedEngine,
    /// The temporary store of a backup. That of an etcd snapshot belongs to its [`SnapshotFile`].
    _temporary: Option<(StoredEngine, Scratch)>,
}

impl SnapshotFile {
    pub(super) fn open(path: &Path, options: &EtcdOptions<'_>) -> io::Result<(SnapshotFile, Summary)> {
        let file = open_or_download(path, options)?;
        if !etcd::is_snapshot(&file) {
            let frame = backup::open(&file, &mut progress("verifying the checksum"))?;
            let summary = frame.summarize(&file, &mut progress("verifying the keys"))?;
            return Ok((SnapshotFile::Backup(file, frame), summary));
        }
        if is_outdated(path) {
            warn(
                &"dkv has converted this database, so it lacks all later writes: save a snapshot from the member",
            );
        }
        if !options.skips_hash {
            etcd::check_hash(&file, &mut progress("verifying the checksum"))?;
        }
        let passes: [Progress<'_>; 2] =
            [&mut progress("reading etcd's revisions"), &mut progress("attaching keys to leases")];
        // A signal ends the whole command.
        let never_stops = || Ok(());
        let converted =
            Box::new(etcd::convert(&file, options.scratch()?, options.cache_bytes, passes, &never_stops)?);
        let store = converted.view();
        let mut length_bytes = 0;
        let mut sum = Crc32c::new();
        write(&store, store.size_bytes(), &mut progress("checksumming the store"), &mut |chunk| {
            length_bytes += chunk.len() as u64;
            sum = sum.update(chunk);
            Ok(())
        })?;
        let all = KeyRange::all();
        let mut report = progress("hashing the keys");
        let mut done_bytes = 0;
        let hash = backup::hash_of(store.range(&all).inspect(|kv| {
            done_bytes += kv.as_ref().map_or(0, |kv| kv.key.len() + kv.record.value.len()) as u64;
            report(done_bytes, length_bytes);
        }))?;
        let summary = Summary { keys: store.key_count(), leases: store.lease_count(), hash, head: store };
        Ok((SnapshotFile::Etcd { length_bytes, checksum: sum.finish(), converted, file }, summary))
    }

    /// Makes the whole store readable in any order. A backup is loaded into a temporary store for that.
    pub(super) fn load(&self, store: &Summary, options: &EtcdOptions<'_>) -> io::Result<WholeStore> {
        let SnapshotFile::Backup(file, frame) = self else {
            return Ok(WholeStore { view: store.head.clone(), _temporary: None });
        };
        let scratch = options.scratch()?;
        let level = Meta::of(&store.head)?.level;
        let loaded = frame.decode(file, &mut progress("loading the backup"), |more| {
            scratch.store_of_snapshot(options.cache_bytes, level, more)
        })?;
        Ok(WholeStore { view: loaded.view(), _temporary: Some((loaded, scratch)) })
    }

    /// Streams the snapshot of the whole store. The caller may have changed the head of `store`, or replaced it with
    /// a whole store on disk.
    pub(super) fn rewrite(&self, store: &Summary, progress: Progress<'_>, put: Put<'_>) -> io::Result<()> {
        match self {
            SnapshotFile::Backup(file, frame) if !store.head.is_on_disk() => {
                frame.rewrite(file, store, progress, put)
            }
            _ => write(&store.head, self.length_bytes(store), progress, put),
        }
    }

    /// Streams the snapshot of `head` with those keys of `store` that `keeps` accepts.
    pub(super) fn extract(
        &self,
        store: &Summary,
        head: &SharedEngine,
        keeps: &dyn Fn(&Key) -> bool,
        progress: Progress<'_>,
        put: Put<'_>,
    ) -> io::Result<()> {
        match self {
            SnapshotFile::Backup(file, frame) if !store.head.is_on_disk() => {
                frame.extract(file, head, keeps, progress, put)
            }
            _ => write(&Part { head, keys: &store.head, keeps }, self.length_bytes(store), progress, put),
        }
    }

    /// An estimate of the length of the snapshot of a store on disk.
    fn length_bytes(&self, store: &Summary) -> u64 {
        match self {
            SnapshotFile::Backup(..) => store.head.size_bytes(),
            SnapshotFile::Etcd { length_bytes, .. } => *length_bytes,
        }
    }
}

/// A store without keys, together with those keys of another store that `keeps` accepts.
struct Part<'a> {
    head: &'a SharedEngine,
    keys: &'a SharedEngine,
    keeps: &'a dyn Fn(&Key) -> bool,
}

impl View for Part<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        Ok(self.keys.get(key)?.filter(|kv| (self.keeps)(&kv.key)))
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.keys.range(keys).filter(|kv| kv.as_ref().map_or(true, |kv| (self.keeps)(&kv.key)))
    }

    fn sessions(&self) -> &Sessions {
        self.head.sessions()
    }

    fn members(&self) -> &Members {
        self.head.members()
    }

    fn position(&self) -> Position {
        self.head.position()
    }
}

impl Tables for Part<'_> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.head.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.head.rows(table, from)
    }

    /// Excludes the keys. A snapshot does not record the usage.
    fn usage(&self) -> Usage {
        self.head.usage()
    }
}

fn write(store: &impl Tables, total_bytes: u64, progress: Progress<'_>, put: Put<'_>) -> io::Result<()> {
    let mut done_bytes = 0;
    write_snapshot::<Shipped, _>(store, CHUNK_BYTES, |chunk| {
        done_bytes += chunk.len() as u64;
        progress(done_bytes, total_bytes);
        put(chunk)
    })
}
