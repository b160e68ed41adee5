//! The files of an LSM tree: which of them each view needs, and which are left over.
//!
//! A *version* is a set of tables and blob files. Each ingestion and each compaction makes a new one, under the next
//! sequence number. A view has a sequence number too, and reads the last version before it.
//!
//! fjall keeps all versions from the oldest view on, and so the output of every later compaction. It also keeps the
//! settings with which a keyspace was created. So fjall only creates and checks a store, and dkv then opens the tree
//! through `lsm-tree`, the library beneath fjall.
//!
//! # Invariants
//!
//! * Only one thread ingests and opens views, and only one compacts.
//! * Every ingestion after a view has a sequence number of at least the view's.
//! * No thread takes [`Versions::tree`] twice, unless it is the one that ingests or it holds `writing`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, Weak};

use lsm_tree::compaction::Leveled;
use lsm_tree::config::BlockSizePolicy;
use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER};
use lsm_tree::{
    AbstractTree, AnyIngestion, AnyTree, Cache, Config, DescriptorTable, Guard, IterGuardImpl, KvPair, SeqNo,
    SequenceNumberCounter, Table, UserKey,
};

use crate::core::codec::Reader;
use crate::server::node::storage::disk::is_full;

/// A new view's sequence number is this far ahead. So it follows the compactions until the next ingestion, which change
/// no row. Otherwise the latest view would keep their input.
const VIEW_LEAD: u64 = 256;

pub(super) fn failure(error: impl Into<fjall::Error>) -> io::Error {
    match error.into() {
        fjall::Error::Io(error) | fjall::Error::Storage(lsm_tree::Error::Io(error)) => error,
        fjall::Error::Locked => io::Error::new(io::ErrorKind::WouldBlock, "it is in use"),
        fjall::Error::Storage(lsm_tree::Error::ChecksumMismatch { .. }) => {
            io::Error::new(io::ErrorKind::InvalidData, "a block is damaged: checksum mismatch")
        }
        error => {
            io::Error::new(io::ErrorKind::InvalidData, format!("a file is damaged or missing: {error:?}"))
        }
    }
}

/// The settings for a tree that fjall has opened, and its counters.
pub(super) struct Settings {
    config: Config,
    next: SequenceNumberCounter,
    visible: SequenceNumberCounter,
}

impl Settings {
    pub(super) fn of(tree: &AnyTree, cache_bytes: u64, cached_files: usize, block_bytes: u32) -> Settings {
        let stored = tree.tree_config();
        let first = tree.get_highest_persisted_seqno().unwrap_or(0) + 1;
        let next = SequenceNumberCounter::new(first);
        let visible = SequenceNumberCounter::new(first);
        // The trees of release 0.1.2 ask for the relocation of blobs, which may copy gigabytes in one compaction.
        let separation = stored.kv_separation_opts.clone().map(|options| options.age_cutoff(0.0));
        let config = Config::new(&stored.path, next.clone(), visible.clone())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(cached_files))))
            .with_kv_separation(separation)
            .data_block_size_policy(BlockSizePolicy::all(block_bytes))
            .data_block_compression_policy(stored.data_block_compression_policy.clone())
            .data_block_restart_interval_policy(stored.data_block_restart_interval_policy.clone())
            .data_block_hash_ratio_policy(stored.data_block_hash_ratio_policy.clone())
            .index_block_compression_policy(stored.index_block_compression_policy.clone())
            .index_block_pinning_policy(stored.index_block_pinning_policy.clone())
            .index_block_partitioning_policy(stored.index_block_partitioning_policy.clone())
            .filter_block_pinning_policy(stored.filter_block_pinning_policy.clone())
            .filter_block_partitioning_policy(stored.filter_block_partitioning_policy.clone())
            .filter_policy(stored.filter_policy.clone());
        Settings { config, next, visible }
    }
}

/// The library's iterator of a scan. It is `None` before the first pair, and after a change of the settings.
type Cursor = Mutex<Option<Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send>>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An open tree, and its views.
pub(super) struct Versions {
    /// Locked for writing only to change the settings.
    tree: RwLock<AnyTree>,
    path: PathBuf,
    cursors: Mutex<Vec<Weak<Cursor>>>,
    /// The sequence number of the next version.
    next: SequenceNumberCounter,
    /// One more than that of the latest version.
    visible: SequenceNumberCounter,
    /// How many views have each sequence number.
    views: Mutex<BTreeMap<SeqNo, usize>>,
    /// Shared by all that write files which no version names yet.
    writing: RwLock<()>,
    /// The tables that compactions have added since the latest ingestion began. A view may need them.
    compacted: Mutex<BTreeSet<u64>>,
    /// No version has had a blob file from this number on.
    next_blob_file: AtomicU64,
}

impl Versions {
    pub(super) fn open(Settings { config, next, visible }: Settings) -> io::Result<Versions> {
        let tree = config.open().map_err(failure)?;
        let next_blob_file = next_blob_file(&tree).into();
        Ok(Versions {
            path: tree.tree_config().path.clone(),
            tree: RwLock::new(tree),
            cursors: Mutex::default(),
            next,
            visible,
            views: Mutex::default(),
            writing: RwLock::default(),
            compacted: Mutex::default(),
            next_blob_file,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn tree(&self) -> RwLockReadGuard<'_, AnyTree> {
        self.tree.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The size of the data blocks in new tables.
    pub(super) fn block_bytes(&self) -> u32 {
        self.tree().tree_config().data_block_size_policy[0]
    }

    /// Changes that size, once the compaction that is under way has ended. Only the thread that ingests may call this.
    pub(super) fn set_block_bytes(&self, block_bytes: u32) {
        // Reads wait behind a thread that waits for the tree, so this one waits for the compaction first.
        let _alone = self.writing.write().unwrap_or_else(PoisonError::into_inner);
        let mut tree = self.tree.write().unwrap_or_else(PoisonError::into_inner);
        // An iterator shares the tree, and its reader may be blocked for any time.
        for cursor in lock(&self.cursors).iter().filter_map(Weak::upgrade) {
            *lock(&cursor) = None;
        }
        let index = match &mut *tree {
            AnyTree::Standard(tree) => tree,
            AnyTree::Blob(tree) => &mut tree.index,
        };
        let index = Arc::get_mut(&mut index.0).expect("no write or iterator shares the tree");
        let config = Arc::get_mut(&mut index.config).expect("no compaction shares the settings");
        config.data_block_size_policy = BlockSizePolicy::all(block_bytes);
    }

    /// The pairs of a view between two bounds.
    pub(super) fn pairs(self: &Arc<Self>, view: SeqNo, from: UserKey, end: Bound<UserKey>) -> Pairs {
        let cursor = Arc::default();
        let mut cursors = lock(&self.cursors);
        cursors.retain(|cursor| cursor.strong_count() > 0);
        cursors.push(Arc::downgrade(&cursor));
        Pairs { versions: Arc::clone(self), view, start: Bound::Included(from), end, cursor }
    }

    fn views(&self) -> MutexGuard<'_, BTreeMap<SeqNo, usize>> {
        lock(&self.views)
    }

    fn compacted(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        lock(&self.compacted)
    }

    /// Returns the sequence number of a view of all that is ingested.
    pub(super) fn open_view(&self) -> SeqNo {
        let mut views = self.views();
        let view = self.next.get() + VIEW_LEAD;
        *views.entry(view).or_default() += 1;
        view
    }

    pub(super) fn close_view(&self, view: SeqNo) {
        let mut views = self.views();
        let count = views.get_mut(&view).expect("the view is open");
        *count -= 1;
        if *count == 0 {
            views.remove(&view);
        }
    }

    /// Adds what `fill` writes as one sorted run, atomically and durably.
    pub(super) fn ingest(
        &self,
        fill: impl FnOnce(&mut AnyIngestion<'_>) -> lsm_tree::Result<()>,
    ) -> io::Result<()> {
        self.compacted().clear();
        let first_table = self.tree().next_table_id();
        let ingested = self.write_files(|| {
            let tree = self.tree();
            let mut ingestion = tree.ingestion()?;
            fill(&mut ingestion)?;
            // An open view is ahead of the counter, and would see an ingestion with a lower number than its own.
            if let Some(newest) = self.views().keys().next_back() {
                self.next.fetch_max(*newest);
            }
            ingestion.finish()?;
            self.next_blob_file.fetch_max(next_blob_file(&tree), Ordering::Relaxed);
            Ok(())
        });
        ingested.or_else(|error| self.clean_up(error, first_table))
    }

    /// Runs the compaction that a strategy chooses. After an error the tree is as it was.
    pub(super) fn compact(&self, strategy: Leveled) -> io::Result<()> {
        let first_table = self.tree().next_table_id();
        // The library drops the versions before the one that this number reads. A view that opens later is ahead of it.
        let visible = self.visible.get();
        let oldest = self.views().keys().next().map_or(visible, |view| visible.min(*view));
        let compacted = self.write_files(|| {
            self.tree().compact(Arc::new(strategy), oldest)?;
            let latest = self.tree().current_version();
            self.compacted().extend(latest.iter_tables().map(Table::id).filter(|id| *id >= first_table));
            Ok(())
        });
        compacted.or_else(|error| self.clean_up(error, first_table))
    }

    fn write_files(&self, write: impl FnOnce() -> lsm_tree::Result<()>) -> io::Result<()> {
        let _writing = self.writing.read().unwrap_or_else(PoisonError::into_inner);
        write().map_err(failure)
    }

    /// Removes the files of a write that found the disk full, which the library leaves until the next start. Returns the
    /// write's error, or one that rules out another attempt.
    fn clean_up(&self, error: io::Error, first_table: u64) -> io::Result<()> {
        if !is_full(&error) {
            return Err(error);
        }
        let _alone = self.writing.write().unwrap_or_else(PoisonError::into_inner);
        let latest = self.tree().current_version();
        // The write may have failed in its last sync. The next start then needs its files.
        let current = fs::read(self.path().join(CURRENT_VERSION_FILE))?;
        if Reader::new(&current).u64()? != latest.id() {
            return Err(io::Error::other(format!("cannot sync the manifest: {error}")));
        }
        // The other thread has added tables meanwhile. Those of ingestions are all in the latest version, or in no view.
        let mut tables = self.compacted().clone();
        tables.extend(latest.iter_tables().map(Table::id));
        remove_files(&self.path().join(TABLES_FOLDER), |id| id >= first_table && !tables.contains(&id))?;
        if self.tree().tree_config().kv_separation_opts.is_some() {
            let first_blob_file = self.next_blob_file.load(Ordering::Relaxed);
            remove_files(&self.path().join(BLOBS_FOLDER), |id| id >= first_blob_file)?;
        }
        Err(error)
    }

    /// Drops all versions but the latest and those that views read, and so deletes the files that only they have.
    pub(super) fn drop_unread(&self) -> io::Result<()> {
        let tree = self.tree();
        let mut history = tree.get_version_history_lock();
        // The latest version must occur only once, because dropping a version deletes its manifest.
        let visible = self.visible.get();
        let mut kept: Vec<_> =
            self.views().range(..visible).map(|(view, _)| history.get_version_for_snapshot(*view)).collect();
        kept.push(history.latest_version());
        // Most files go with the oldest version. Reads do not wait while those are deleted.
        let oldest = history.get_version_for_snapshot(0);

        // The library drops only from the front, so the versions of the views are put back, even after an error.
        let dropped = history.maintenance(self.path(), SeqNo::MAX);
        let mut kept = kept.into_iter();
        history.replace_latest_version(kept.next().expect("the latest version is kept"));
        kept.for_each(|version| history.append_version(version));
        drop(history);
        drop(tree);
        drop(oldest);
        dropped.map_err(failure)
    }
}

/// A scan of a view. It goes on after its last pair if it has lost its iterator.
pub(super) struct Pairs {
    versions: Arc<Versions>,
    view: SeqNo,
    start: Bound<UserKey>,
    end: Bound<UserKey>,
    cursor: Arc<Cursor>,
}

impl Iterator for Pairs {
    type Item = lsm_tree::Result<KvPair>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut cursor = lock(&self.cursor);
        if cursor.is_none() {
            // A change of the settings locks the tree before the cursors.
            drop(cursor);
            let tree = self.versions.tree();
            cursor = lock(&self.cursor);
            *cursor = Some(tree.range((self.start.clone(), self.end.clone()), self.view, None));
        }
        let pair = cursor.as_mut().expect("the cursor is open").next()?.into_inner();
        if let Ok((key, _)) = &pair {
            self.start = Bound::Excluded(key.clone());
        }
        Some(pair)
    }
}

impl Drop for Pairs {
    /// The iterator must end while a change of the settings can still find its cursor.
    fn drop(&mut self) {
        *lock(&self.cursor) = None;
    }
}

fn next_blob_file(tree: &AnyTree) -> u64 {
    tree.current_version().blob_files.list_ids().max().map_or(0, |id| id + 1)
}

/// Removes the files of a directory by their numbers.
fn remove_files(directory: &Path, is_left_over: impl Fn(u64) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let Ok(number) = entry.file_name().to_string_lossy().parse() else { continue };
        if !is_left_over(number) {
            continue;
        }
        match fs::remove_file(entry.path()) {
            // The library deletes the input of a compaction on any thread.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(())
}
