//! The segment files of a simulated log, over which the shipped [archive](crate::core::storage::archive) decides.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::core::host::Fetched;
use crate::core::raft::{Bytes, Index, Write};
use crate::core::storage::archive::{Catalog, File, Lookup, Segment, free_segments, limit_bytes};

/// The segments of a log, and those of its archive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Segments {
    /// The writes in each file, by the number of its segment.
    files: BTreeMap<u64, Arc<Vec<Write<Bytes>>>>,
    /// The names of the archived files.
    archived: Vec<File>,
    live: VecDeque<Segment>,
    catalog: Catalog,
    purged: Index,
    budget_bytes: u64,
    /// The disk space that the archive shares with nothing else.
    space_bytes: u64,
    writes_max: usize,
}

impl Segments {
    /// The size of every segment.
    pub const BYTES: u64 = 100;

    /// An empty log, whose segments hold this many writes each.
    #[must_use]
    pub fn new(writes_max: usize, space_bytes: u64) -> Segments {
        Segments {
            files: BTreeMap::from([(1, Arc::default())]),
            archived: Vec::new(),
            live: VecDeque::from([Segment::new(1, Index::ZERO)]),
            catalog: Catalog::default(),
            purged: Index::ZERO,
            budget_bytes: 0,
            space_bytes,
            writes_max,
        }
    }

    /// Makes a write durable. After a full segment it begins the next, and retires those that are free.
    pub fn append(&mut self, write: &Write<Bytes>) {
        let segment = self.live.back_mut().expect("a log has a segment");
        segment.add(write);
        let number = segment.number;
        let file = Arc::make_mut(self.files.get_mut(&number).expect("a live segment has a file"));
        file.push(write.clone());
        let is_full = file.len() == self.writes_max;
        if let Some(purge) = write.purge {
            self.purged = purge.to.index;
        }
        if is_full {
            self.live.push_back(Segment::new(number + 1, self.purged));
            self.files.insert(number + 1, Arc::default());
        }
        if write.purge.is_some() || (is_full && free_segments(&self.live, 0) > 0) {
            self.recycle();
        }
    }

    /// Sets the disk space that the archive may take.
    pub fn set_budget(&mut self, budget_bytes: u64) {
        if core::mem::replace(&mut self.budget_bytes, budget_bytes) != budget_bytes {
            self.recycle();
        }
    }

    /// Lists the files again, as a start does. The archived file at position `lost` is gone, if there is one.
    pub fn reopen(&mut self, lost: usize) {
        self.remove(Vec::from_iter(self.archived.get(lost).copied()));
        let files = self.archived.iter().map(|file| (*file, Some(Segments::BYTES))).collect();
        let (catalog, useless) = Catalog::open(&self.live[0], files);
        self.remove(useless);
        self.budget_bytes = catalog.size_bytes();
        self.catalog = catalog;
        self.catalog.publish(&self.live, self.purged, self.budget_bytes, Segments::BYTES);
    }

    /// The answer to a follower that has the entries up to `after`.
    #[must_use]
    pub fn entries_after(&self, after: Index) -> Fetched {
        match self.catalog.find(after) {
            Lookup::Missing => Fetched::Missing,
            Lookup::NotPurged => Fetched::Entries(Vec::new()),
            Lookup::Read { file, next, mut reader } => {
                assert_eq!(file.is_archived, self.archived.contains(&file), "the file has this name");
                assert!(
                    next.is_none_or(|next| next.number == file.number + 1),
                    "its batches end at the next"
                );
                assert!(next.is_some() || !file.is_archived, "the log follows the archive");
                self.files[&file.number].iter().for_each(|write| reader.replay(write.clone()));
                reader.finish().map_or(Fetched::Missing, Fetched::Entries)
            }
        }
    }

    /// The disk space of the archived files.
    #[must_use]
    pub fn archived_bytes(&self) -> u64 {
        self.archived.len() as u64 * Segments::BYTES
    }

    /// The writes in each of the log's own segments, which a start replays.
    pub fn live_files(&self) -> impl Iterator<Item = &[Write<Bytes>]> {
        self.live.iter().map(|segment| self.files[&segment.number].as_slice())
    }

    fn recycle(&mut self) {
        let evicted = self.catalog.trim(self.limit_bytes());
        self.remove(evicted);
        for _ in 0..free_segments(&self.live, 0) {
            let oldest = self.live.pop_front().expect("it is free");
            let (evicted, kept) = self.catalog.retire(oldest, Segments::BYTES, self.limit_bytes());
            self.remove(evicted);
            match kept {
                Some(file) => self.archived.push(file),
                None => drop(self.files.remove(&oldest.number)),
            }
        }
        self.catalog.publish(&self.live, self.purged, self.budget_bytes, Segments::BYTES);
    }

    fn limit_bytes(&self) -> u64 {
        let free_bytes = || Some(self.space_bytes - self.archived_bytes());
        limit_bytes(self.budget_bytes, self.catalog.size_bytes(), &self.live, free_bytes)
    }

    fn remove(&mut self, files: Vec<File>) {
        for file in files {
            self.archived.retain(|other| *other != file);
            self.files.remove(&file.number);
        }
    }
}
