//! The LSM tree: one keyspace in fjall.
//!
//! The overlay is this tree's memtable, and the Raft log is its journal. So each batch is ingested as a sorted table in
//! level 0, and fjall's own journal stays empty. fjall verifies every block that it reads. [`versions`](super::versions) has
//! the tree's files, and [`compactor`](super::compactor) merges them.
//!
//! fjall keeps large rows in blob files, which its compactions do not rewrite. So the values, which follow the index in
//! the same keyspace, are written once and atomically with it.
//!
//! fjall limits the length of keys. A longer key is stored as its first [`PREFIX_BYTES`] and its SHA-256, with the rest
//! of the key before the row. A scan sorts the keys that share such a prefix in memory, and then looks up each row.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, iter};

use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{CompressionType, Database, KeyspaceCreateOptions, KvPair, KvSeparationOptions};
use lsm_tree::{AbstractTree, AnyIngestion, Guard, SeqNo};
use nix::sys::resource::{Resource, getrlimit};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use super::compactor::{Compactor, Signal, usual_strategy};
use super::layer::batch_bytes;
use super::options::Options;
use super::store::{Role, Rows, Tree, TreeView, Write, decode_row, encode_row};
use super::versions::{Settings, Versions, failure};
use crate::core::codec::{Reader, Writer};
use crate::core::kv::Key;
use crate::core::machine::{IndexRow, Sizes};
use crate::server::node::storage::disk::{require_space, sync_parent};

const KEYSPACE: &str = "rows";

/// fjall's journal. It stays empty, so fjall never replaces it.
const JOURNAL: &str = "0.jnl";

/// The file that fjall locks while a store is open.
const LOCK: &str = "lock";

/// Where fjall keeps its list of keyspaces, and the only keyspace.
const KEYSPACE_DIRECTORIES: [&str; 2] = ["keyspaces/0", "keyspaces/1"];

/// The longest key that is stored as it is.
const PREFIX_BYTES: usize = 16 << 10;

/// The settings of the keyspace. Indexes and Bloom filters are in small blocks in the cache, so memory does not grow with
/// the data.
pub(crate) fn keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(false))
        .filter_block_pinning_policy(PinningPolicy::all(false))
        .compaction_strategy(Arc::new(usual_strategy()))
}

fn stored_key(key: &[u8]) -> Vec<u8> {
    if key.len() > PREFIX_BYTES {
        [&key[..PREFIX_BYTES], &Sha256::digest(key)].concat()
    } else {
        key.to_vec()
    }
}

/// The space that the files below a directory take. Files that vanish meanwhile count as empty.
fn directory_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let mut size_bytes = 0;
    for entry in entries.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        size_bytes +=
            if metadata.is_dir() { directory_bytes(&entry.path()) } else { metadata.blocks() * 512 };
    }
    size_bytes
}

/// Verifies the manifest of a keyspace, which lists its tables and their order. fjall stores a checksum for it, but does
/// not verify that. It would serve replaced rows after some damage, and delete the tables that it takes for unused.
fn verify_manifest(keyspace: &Path) -> io::Result<()> {
    let current = fs::read(keyspace.join("current"))?;
    let mut reader = Reader::new(&current);
    let version = reader.u64()?;
    let manifest = fs::read(keyspace.join(format!("v{version}")))?;
    let expected = reader.take(16)?;
    if expected != xxh3_128(&manifest).to_le_bytes() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch"));
    }
    Ok(())
}

/// Refuses an existing store with damage that fjall would not notice.
fn verify_store(path: &Path) -> io::Result<()> {
    // With a new journal, fjall would not restore its sequence number, and would hide the latest tables.
    if !path.join(JOURNAL).try_exists()? {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{JOURNAL} is missing")));
    }
    for keyspace in KEYSPACE_DIRECTORIES {
        verify_manifest(&path.join(keyspace)).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot verify the manifest in {keyspace}: {error}"))
        })?;
    }
    Ok(())
}

/// Has fjall create or recover a store, and returns the settings of its tree. fjall then closes it again.
fn prepare(path: &Path, options: Options) -> io::Result<Settings> {
    let cached_files = options.cached_files(getrlimit(Resource::RLIMIT_NOFILE)?.0) as usize;
    // Without a thread, fjall starts no compaction.
    let builder = Database::builder(path).max_cached_files(Some(cached_files)).worker_threads_unchecked(0);
    let database = builder.cache_size(Options::CACHE_BYTES_MIN).open().map_err(failure)?;
    // An existing keyspace keeps its settings. fjall does not verify the length of a compressed blob, and would
    // return a wrong value after damage to it.
    let separation = KvSeparationOptions::default()
        .separation_threshold(Sizes::PRODUCTION.apart_bytes_min as u32)
        .compression(CompressionType::None)
        .age_cutoff(0.0);
    let settings = || keyspace_options().with_kv_separation(Some(separation));
    let keyspace = database.keyspace(KEYSPACE, settings).map_err(failure)?;
    // fjall does not sync the names of the keyspaces.
    sync_parent(keyspace.path())?;
    Ok(Settings::of(&keyspace.tree, options.cache_bytes, cached_files))
}

/// Keeps other processes and other members of this process out of a store.
struct Lock(fs::File);

impl Lock {
    fn take(store: &Path) -> io::Result<Lock> {
        let file = fs::OpenOptions::new().read(true).write(true).open(store.join(LOCK))?;
        file.try_lock()?;
        Ok(Lock(file))
    }
}

impl Drop for Lock {
    /// Closing is not enough while a child process that is starting has the file open too.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}

pub(super) struct Lsm {
    /// The fields are dropped in order, so the thread ends before the lock is released.
    compactor: Compactor,
    versions: Arc<Versions>,
    path: PathBuf,
    role: Arc<Role>,
    _lock: Lock,
}

impl Lsm {
    /// Opens the tree in a directory, or creates it if the directory is empty.
    pub(super) fn open(path: PathBuf, role: Arc<Role>, options: Options) -> io::Result<Lsm> {
        let is_new = fs::read_dir(&path)?.next().is_none();
        if !is_new {
            verify_store(&path)?;
        }
        let settings = prepare(&path, options)?;
        let lock = Lock::take(&path)?;
        let versions = Arc::new(Versions::open(settings)?);
        let compactor = Compactor::start(Arc::clone(&versions), Arc::clone(&role))?;
        Ok(Lsm { compactor, versions, path, role, _lock: lock })
    }

    fn fill(&self, ingestion: &mut AnyIngestion<'_>, batch: &[Write]) -> lsm_tree::Result<()> {
        // An ingestion needs its keys in order, and the hash in a long key does not keep the order of the batch.
        let mut sorted: Vec<_> = batch.iter().map(|(key, row)| (stored_key(key), key, row)).collect();
        sorted.sort_by(|(stored, ..), (other, ..)| stored.cmp(other));
        let mut value = Vec::new();
        for (stored, key, row) in sorted {
            self.role.monitor.pulse.beat();
            let Some(row) = row else {
                ingestion.write_tombstone(stored)?;
                continue;
            };
            value.clear();
            if key.len() > PREFIX_BYTES {
                value.put_bytes(&key[PREFIX_BYTES..]);
            }
            encode_row(row, &mut value);
            ingestion.write(stored, value.as_slice())?;
        }
        Ok(())
    }
}

impl Tree for Lsm {
    fn write(&self, batch: &[Write]) -> io::Result<()> {
        let batch_bytes = batch_bytes(batch);
        self.role.with_space(|| {
            self.compactor.admit()?;
            require_space(&self.path, 2 * batch_bytes)?;
            let ingest = || self.versions.ingest(|ingestion| self.fill(ingestion, batch));
            self.role.monitor.pulse.during(ingest)?;
            self.compactor.signal.send();
            Ok(())
        })
    }

    fn view(&self) -> io::Result<Arc<dyn TreeView>> {
        Ok(Arc::new(View {
            seqno: self.versions.open_view(),
            versions: Arc::clone(&self.versions),
            compactor: self.compactor.signal.clone(),
        }))
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        Ok(directory_bytes(&self.path))
    }

    fn lasting_bytes(&self) -> io::Result<u64> {
        Ok(self.versions.tree.disk_space())
    }

    fn tombstones(&self) -> u64 {
        self.versions.tree.tombstone_count()
    }

    fn compacts_values(&self) -> bool {
        self.versions.tree.tree_config().kv_separation_opts.is_none()
    }

    fn cache_reads(&self) -> [u64; 2] {
        let metrics = self.versions.tree.metrics();
        [metrics.block_load_cached_count() as u64, metrics.block_load_io_count() as u64]
    }
}

/// The part of a long key after its prefix. The versions of a key differ only in their tails, and share one stem.
struct Suffix {
    stem: Arc<[u8]>,
    tail: Vec<u8>,
}

impl Suffix {
    /// Enough for the revision and the sequence at the end of a key in the history.
    const TAIL_BYTES: usize = 12;

    fn new(bytes: &[u8], stems: &mut BTreeSet<Arc<[u8]>>) -> Suffix {
        let (stem, tail) = bytes.split_at(bytes.len().saturating_sub(Suffix::TAIL_BYTES));
        let stem = stems.get(stem).cloned().unwrap_or_else(|| stem.into());
        stems.insert(Arc::clone(&stem));
        Suffix { stem, tail: tail.to_vec() }
    }

    fn after(&self, prefix: &[u8]) -> Vec<u8> {
        [prefix, &self.stem, &self.tail].concat()
    }

    fn compare(&self, other: &Suffix) -> std::cmp::Ordering {
        if Arc::ptr_eq(&self.stem, &other.stem) {
            self.tail.cmp(&other.tail)
        } else {
            self.after(&[]).cmp(&other.after(&[]))
        }
    }
}

struct View {
    seqno: SeqNo,
    versions: Arc<Versions>,
    compactor: Signal,
}

impl Drop for View {
    /// The compactor deletes the files, because this thread may be one that must not wait for the disk.
    fn drop(&mut self) {
        self.versions.close_view(self.seqno);
        self.compactor.send();
    }
}

impl TreeView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<IndexRow>> {
        let value = self.versions.tree.get(stored_key(key), self.seqno).map_err(failure)?;
        let Some(value) = value else { return Ok(None) };
        let mut reader = Reader::new(&value);
        if key.len() > PREFIX_BYTES {
            reader.bytes()?;
        }
        decode_row(key, &value[reader.offset()..], true).map(Some)
    }

    fn scan(self: Arc<Self>, from: Vec<u8>, until: Option<Vec<u8>>, has_bytes: bool) -> Rows {
        // A long bound is widened to all keys with its prefix.
        let first = Bound::Included(from[..from.len().min(PREFIX_BYTES)].to_vec());
        let end = match &until {
            Some(until) if until.len() > PREFIX_BYTES => {
                Bound::Included([&until[..PREFIX_BYTES], &[0xFF; 32]].concat())
            }
            Some(until) => Bound::Excluded(until.clone()),
            None => Bound::Unbounded,
        };
        let pairs =
            self.versions.tree.range((first, end), self.seqno, None).map(Guard::into_inner).peekable();
        let mut scan =
            Scan { pairs, view: self, from, until, has_bytes, prefix: Vec::new(), suffixes: Vec::new() };
        Box::new(iter::from_fn(move || scan.next_row().transpose()))
    }
}

/// A scan that returns the keys in their own order, which for long keys is not the stored one.
struct Scan<I: Iterator> {
    pairs: Peekable<I>,
    view: Arc<View>,
    from: Vec<u8>,
    until: Option<Vec<u8>>,
    has_bytes: bool,
    /// The long keys that come next: their common prefix, and their suffixes in descending order.
    prefix: Vec<u8>,
    suffixes: Vec<Suffix>,
}

impl<I: Iterator<Item = lsm_tree::Result<KvPair>>> Scan<I> {
    fn next_row(&mut self) -> io::Result<Option<(Key, IndexRow)>> {
        loop {
            if let Some(key) = self.next_long_key() {
                let row = self.view.get(&key)?;
                let row = row.ok_or_else(|| io::Error::other("a long key does not match its hash"))?;
                return Ok(Some((key.as_slice().into(), row)));
            }
            let Some(pair) = self.pairs.next() else { return Ok(None) };
            let (stored, value) = pair.map_err(failure)?;
            if stored.len() > PREFIX_BYTES {
                self.sort_long_keys(&stored, &value)?;
            } else if self.is_inside(&stored) {
                return Ok(Some((stored[..].into(), decode_row(&stored, &value, self.has_bytes)?)));
            }
        }
    }

    fn is_inside(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.until.as_deref().is_none_or(|until| key < until)
    }

    fn next_long_key(&mut self) -> Option<Vec<u8>> {
        while let Some(suffix) = self.suffixes.pop() {
            let key = suffix.after(&self.prefix);
            if self.is_inside(&key) {
                return Some(key);
            }
        }
        None
    }

    /// Collects the long key of this pair, and those of all following pairs with the same prefix.
    fn sort_long_keys(&mut self, stored: &[u8], value: &[u8]) -> io::Result<()> {
        debug_assert!(self.suffixes.is_empty(), "the keys of the previous prefix have been returned");
        self.prefix = stored[..PREFIX_BYTES].to_vec();
        let mut stems = BTreeSet::new();
        self.suffixes.push(Suffix::new(Reader::new(value).bytes()?, &mut stems));
        while let Some(pair) = self.pairs.next_if(|pair| may_have_prefix(pair, &self.prefix)) {
            let (_, value) = pair.map_err(failure)?;
            self.suffixes.push(Suffix::new(Reader::new(&value).bytes()?, &mut stems));
        }
        self.suffixes.sort_by(|a, b| b.compare(a));
        Ok(())
    }
}

/// A pair that cannot be read may sort before the others of its prefix, so its error must come before them too.
fn may_have_prefix(pair: &lsm_tree::Result<KvPair>, prefix: &[u8]) -> bool {
    match pair {
        Ok((stored, _)) => stored.starts_with(prefix),
        Err(_) => true,
    }
}
