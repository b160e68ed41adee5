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
//! of the key before the row. A scan sorts the keys that share such a prefix by a short [`Rank`] of each, and then looks
//! up each row.

use std::iter::Peekable;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, iter};

use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{CompressionType, Database, KeyspaceCreateOptions, KvPair, KvSeparationOptions};
use lsm_tree::{AbstractTree, AnyIngestion, SeqNo};
use nix::sys::resource::{Resource, getrlimit};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_128;

use super::block_size::{self, RowSize};
use super::compactor::{Compactor, Signal, usual_strategy};
use super::layer::batch_bytes;
use super::options::Options;
use super::store::{Role, Rows, Tree, TreeView, Write, decode_row, encode_row};
use super::versions::{Pairs, Settings, Versions, failure};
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

/// The four words of a row.
const WORDS_BYTES: usize = 32;

/// The settings of the keyspace. Indexes and Bloom filters are in small blocks in the cache. Only their top levels are
/// always in memory, which [`block_size`] keeps small.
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

/// The most that a write takes in a table. A larger value goes to a blob file.
fn row_size(write: &Write) -> RowSize {
    let (key, row) = write;
    let value_bytes = row.as_ref().map_or(0, |row| WORDS_BYTES + row.inline_bytes());
    RowSize {
        key_bytes: key.len().min(PREFIX_BYTES) as u64,
        value_bytes: value_bytes.min(Sizes::PRODUCTION.apart_bytes_min) as u64,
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
    Ok(Settings::of(&keyspace.tree, options.cache_bytes, cached_files, block_size::read(path)?))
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
    cache_bytes: u64,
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
        Ok(Lsm { compactor, versions, path, role, cache_bytes: options.cache_bytes, _lock: lock })
    }

    /// Enlarges the blocks if the tables would take too much memory with this batch.
    fn fit_blocks(&self, batch: &[Write]) -> io::Result<()> {
        let used_bytes = self.versions.tree().pinned_block_index_size() as u64;
        let current = self.versions.block_bytes();
        let chosen = block_size::choose(current, used_bytes, self.cache_bytes, batch.iter().map(row_size));
        if chosen > current {
            block_size::record(&self.path, chosen)?;
            self.versions.set_block_bytes(chosen);
        }
        Ok(())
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
            self.fit_blocks(batch)?;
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
        Ok(self.versions.tree().disk_space())
    }

    fn resident_bytes(&self) -> u64 {
        let version = self.versions.tree().current_version();
        let mut resident_bytes = 0;
        for table in version.iter_tables() {
            let keys = &table.metadata.key_range;
            let filter_bytes = table.regions.filter_tli.map_or(0, |top_level| top_level.size() as usize);
            resident_bytes +=
                table.pinned_block_index_size() + filter_bytes + keys.min().len() + keys.max().len();
        }
        resident_bytes as u64
    }

    fn tombstones(&self) -> u64 {
        self.versions.tree().tombstone_count()
    }

    fn compacts_values(&self) -> bool {
        self.versions.tree().tree_config().kv_separation_opts.is_none()
    }

    fn cache_reads(&self) -> [u64; 2] {
        let tree = self.versions.tree();
        let metrics = tree.metrics();
        [metrics.block_load_cached_count() as u64, metrics.block_load_io_count() as u64]
    }
}

/// Where a long key stands among those with its prefix, in a few bytes. Keys with different ranks are in the order of their
/// ranks. Ranks compare only if they have the same *pivot*, which is one of those keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The longer a key agrees with the pivot, the closer to it it stands.
    position: usize,
    /// The first bytes after that agreement. Only the pivot itself has none at its position.
    next_bytes: Vec<u8>,
}

impl Rank {
    /// Enough for the revision and the sequence that tell the versions of a key apart.
    const NEXT_BYTES_MAX: usize = 24;

    fn of(suffix: &[u8], pivot: &[u8]) -> Rank {
        let shared = shared_length(suffix, pivot);
        let rest = &suffix[shared..];
        let is_before = rest < &pivot[shared..];
        Rank {
            position: if is_before { shared } else { usize::MAX - shared },
            next_bytes: rest[..rest.len().min(Rank::NEXT_BYTES_MAX)].to_vec(),
        }
    }
}

/// The length of the common prefix.
fn shared_length(one: &[u8], other: &[u8]) -> usize {
    // Whole chunks compare much faster than single bytes.
    const CHUNK_BYTES: usize = 64;
    let chunks = iter::zip(one.as_chunks::<CHUNK_BYTES>().0, other.as_chunks::<CHUNK_BYTES>().0);
    let start = chunks.take_while(|(a, b)| a == b).count() * CHUNK_BYTES;
    start + iter::zip(&one[start..], &other[start..]).take_while(|(a, b)| a == b).count()
}

/// The SHA-256 at the end of a long key as it is stored.
type Hash = [u8; 32];

/// Sorts long keys of one prefix by their ranks. It keeps only the first key, as the pivot.
#[derive(Default)]
struct Ranking {
    pivot: Option<Vec<u8>>,
    ranked: Vec<(Rank, Hash)>,
}

impl Ranking {
    fn add(&mut self, key: &[u8], hash: Hash) {
        let suffix = &key[PREFIX_BYTES..];
        let pivot = self.pivot.get_or_insert_with(|| suffix.to_vec());
        self.ranked.push((Rank::of(suffix, pivot), hash));
    }

    /// Appends the keys of each rank as a group, in descending order. The pivot is alone in its group, so ranking a group
    /// again always divides it.
    fn finish(mut self, groups: &mut Vec<Vec<Hash>>) {
        self.ranked.sort_unstable();
        for tied in self.ranked.chunk_by(|(rank, _), (next, _)| rank == next).rev() {
            groups.push(tied.iter().map(|(_, hash)| *hash).collect());
        }
    }
}

/// The whole key of a pair whose key is long, and the bytes of its row.
fn join_long_key<'a>(stored: &[u8], value: &'a [u8]) -> io::Result<(Vec<u8>, &'a [u8])> {
    let mut reader = Reader::new(value);
    let key = [&stored[..PREFIX_BYTES], reader.bytes()?].concat();
    Ok((key, &value[reader.offset()..]))
}

fn hash_mismatch() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a long key does not match its hash")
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
        let value = self.versions.tree().get(stored_key(key), self.seqno).map_err(failure)?;
        let Some(value) = value else { return Ok(None) };
        let mut reader = Reader::new(&value);
        if key.len() > PREFIX_BYTES {
            reader.bytes()?;
        }
        decode_row(key, &value[reader.offset()..], true).map(Some)
    }

    fn scan(self: Arc<Self>, from: Vec<u8>, until: Option<Vec<u8>>, has_bytes: bool) -> Rows {
        // A long bound is widened to all keys with its prefix.
        let first = from[..from.len().min(PREFIX_BYTES)].into();
        let end = match &until {
            Some(until) if until.len() > PREFIX_BYTES => {
                Bound::Included([&until[..PREFIX_BYTES], &[0xFF; 32]].concat().into())
            }
            Some(until) => Bound::Excluded(until.as_slice().into()),
            None => Bound::Unbounded,
        };
        let pairs = self.versions.pairs(self.seqno, first, end).peekable();
        let mut scan =
            Scan { pairs, view: self, from, until, has_bytes, prefix: Vec::new(), groups: Vec::new() };
        Box::new(iter::from_fn(move || scan.next_row().transpose()))
    }
}

/// A scan that returns the keys in their own order, which for long keys is not the stored one.
struct Scan {
    pairs: Peekable<Pairs>,
    view: Arc<View>,
    from: Vec<u8>,
    until: Option<Vec<u8>>,
    has_bytes: bool,
    /// The long keys that come next: their common prefix, and their hashes. The groups are in descending order, and the
    /// order within each is not known yet.
    prefix: Vec<u8>,
    groups: Vec<Vec<Hash>>,
}

impl Scan {
    fn next_row(&mut self) -> io::Result<Option<(Key, IndexRow)>> {
        loop {
            if let Some(group) = self.groups.pop() {
                if let [hash] = group[..] {
                    let (stored, value) = self.long_pair(hash)?;
                    return self.long_row(&stored, &value).map(Some);
                }
                self.divide(&group)?;
                continue;
            }
            let Some(pair) = self.pairs.next() else { return Ok(None) };
            let (stored, value) = pair.map_err(failure)?;
            if stored.len() <= PREFIX_BYTES {
                if self.is_inside(&stored) {
                    return Ok(Some((stored[..].into(), decode_row(&stored, &value, self.has_bytes)?)));
                }
            } else if self.pairs.peek().is_some_and(|next| may_have_prefix(next, &stored[..PREFIX_BYTES])) {
                self.rank_long_keys((stored, value))?;
            } else {
                // A key that is alone with its prefix needs no second read.
                let (key, row) = self.long_row(&stored, &value)?;
                if self.is_inside(&key) {
                    return Ok(Some((key, row)));
                }
            }
        }
    }

    fn is_inside(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.until.as_deref().is_none_or(|until| key < until)
    }

    /// Reads the pair of a long key with the current prefix.
    fn long_pair(&self, hash: Hash) -> io::Result<KvPair> {
        let stored = [&self.prefix[..], &hash].concat();
        let value = self.view.versions.tree().get(&stored, self.view.seqno).map_err(failure)?;
        Ok((stored.into(), value.ok_or_else(hash_mismatch)?))
    }

    fn long_row(&self, stored: &[u8], value: &[u8]) -> io::Result<(Key, IndexRow)> {
        let (key, row) = join_long_key(stored, value)?;
        if stored_key(&key) != stored {
            return Err(hash_mismatch());
        }
        Ok((key.as_slice().into(), decode_row(&key, row, self.has_bytes)?))
    }

    /// Ranks the long key of this pair, and those of all following pairs with the same prefix.
    fn rank_long_keys(&mut self, first: KvPair) -> io::Result<()> {
        debug_assert!(self.groups.is_empty(), "the keys of the previous prefix have been returned");
        self.prefix = first.0[..PREFIX_BYTES].to_vec();
        let mut ranking = Ranking::default();
        let mut next = Some(Ok(first));
        while let Some(pair) = next {
            let (stored, value) = pair.map_err(failure)?;
            let (key, _) = join_long_key(&stored, &value)?;
            let hash = Hash::try_from(&stored[PREFIX_BYTES..]).map_err(|_| hash_mismatch())?;
            if self.is_inside(&key) {
                ranking.add(&key, hash);
            }
            next = self.pairs.next_if(|pair| may_have_prefix(pair, &self.prefix));
        }
        ranking.finish(&mut self.groups);
        Ok(())
    }

    /// Ranks the keys of a group again, with one of them as the pivot.
    fn divide(&mut self, group: &[Hash]) -> io::Result<()> {
        let mut ranking = Ranking::default();
        for hash in group {
            let (stored, value) = self.long_pair(*hash)?;
            let (key, _) = join_long_key(&stored, &value)?;
            ranking.add(&key, *hash);
        }
        let earlier_count = self.groups.len();
        ranking.finish(&mut self.groups);
        // Only damage gives two hashes the same key. The scan would then divide their group for ever.
        if self.groups.len() == earlier_count + 1 { Err(hash_mismatch()) } else { Ok(()) }
    }
}

/// A pair that cannot be read may sort before the others of its prefix, so its error must come before them too.
fn may_have_prefix(pair: &lsm_tree::Result<KvPair>, prefix: &[u8]) -> bool {
    match pair {
        Ok((stored, _)) => stored.starts_with(prefix),
        Err(_) => true,
    }
}
