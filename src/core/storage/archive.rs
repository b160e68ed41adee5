//! The archive: the purged log segments that a member keeps for followers that were away.
//!
//! A write replaces all entries from its first one on. So the final version of an entry is in the newest segment that
//! has replaced its index or a lower one. The final version of a purged entry is committed.
//!
//! This holds only if no later write is overlooked. The archive therefore has no gap, and ends where the log begins.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::core::raft::{Bytes, Entry, Index, Write};

/// What decides when a segment can leave the log, and which entries it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Segment {
    /// Counts the segments of a log from 1.
    pub(crate) number: u64,
    /// The purge point when it began.
    pub(crate) purged: Index,
    /// The highest index of an entry in it.
    pub(crate) highest: Index,
    /// The lowest index from which a write in it replaces entries.
    lowest: Index,
}

impl Segment {
    pub(crate) fn new(number: u64, purged: Index) -> Segment {
        Segment { number, purged, highest: Index::ZERO, lowest: Index(u64::MAX) }
    }

    /// Notes a write that the segment holds. `highest` never falls, because replaced entries stay in the file.
    pub(crate) fn add(&mut self, write: &Write<Bytes>) {
        if let Some(last) = write.entries.last() {
            self.highest = self.highest.max(last.id.index);
        }
        if let Some(from) = replaced_from(write) {
            self.lowest = self.lowest.min(from);
        }
    }

    fn file(&self, is_archived: bool) -> File {
        File { number: self.number, lowest: self.lowest, is_archived }
    }
}

/// The index from which a write replaces the log's entries, or 0 if it drops all of them.
fn replaced_from(write: &Write<Bytes>) -> Option<Index> {
    if write.purge.is_some_and(|purge| !purge.keep_suffix) {
        return Some(Index::ZERO);
    }
    write.entries.first().map(|first| first.id.index)
}

/// How many of a log's segments had only purged entries when a later one began. `age` counts that one back from the
/// newest. A start needs none of them.
pub(crate) fn free_segments(segments: &VecDeque<Segment>, age: usize) -> usize {
    let Some(at) = segments.len().checked_sub(age + 1) else { return 0 };
    segments.range(..at).take_while(|segment| segment.highest <= segments[at].purged).count()
}

/// The disk space that an archive of `size_bytes` may take at present, beside a log with these segments.
pub(crate) fn limit_bytes(
    budget_bytes: u64,
    size_bytes: u64,
    segments: &VecDeque<Segment>,
    free_bytes: impl FnOnce() -> Option<u64>,
) -> u64 {
    // If a snapshot has replaced the whole log, no older entry leads up to the current ones.
    if budget_bytes == 0 || segments.iter().any(|segment| segment.lowest == Index::ZERO) {
        return 0;
    }
    // The archive takes no more space than it leaves free.
    budget_bytes.min(free_bytes().map_or(u64::MAX, |free| free.midpoint(size_bytes)))
}

/// Names the file of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct File {
    pub(crate) number: u64,
    pub(crate) lowest: Index,
    pub(crate) is_archived: bool,
}

/// The files that hold purged entries, as of the latest purge or later.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Catalog {
    /// The archived segments, oldest first, with their sizes.
    archived: VecDeque<(File, u64)>,
    /// The log's own segments, which follow them. Empty if the member keeps no archive.
    live: Vec<File>,
    purged: Index,
}

/// Where the entries after an index are.
pub(crate) enum Lookup {
    /// No file has the next one.
    Missing,
    /// The next one is not purged, so it may not be committed. Raft itself sends such entries.
    NotPurged,
    /// They may be in `file`, whose writes go to `reader`. The segment after it is `next`.
    Read { file: File, next: Option<File>, reader: Reader },
}

impl Catalog {
    /// Lists the archived files that lead up to the log's `first` segment, and returns the others, which must be removed.
    /// A file has no size if it is unreadable or belongs to another log.
    pub(crate) fn open(first: &Segment, mut files: Vec<(File, Option<u64>)>) -> (Catalog, Vec<File>) {
        let mut catalog = Catalog::default();
        let mut useless = Vec::new();
        let mut next = first.number;
        files.sort_by_key(|(file, _)| file.number);
        for (file, size_bytes) in files.into_iter().rev() {
            match size_bytes {
                Some(size_bytes) if file.number == next - 1 && file.number > 0 => {
                    catalog.archived.push_front((file, size_bytes));
                    next = file.number;
                }
                // A missing segment might have replaced the entries of those before it.
                _ => useless.push(file),
            }
        }
        (catalog, useless)
    }

    /// The disk space of the archived segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.archived.iter().map(|(_, size_bytes)| size_bytes).sum()
    }

    /// Shows readers the log's segments and its purge point.
    pub(crate) fn publish(
        &mut self,
        segments: &VecDeque<Segment>,
        purged: Index,
        budget_bytes: u64,
        segment_bytes: u64,
    ) {
        // An archive that cannot hold one segment is off.
        let is_on = budget_bytes >= segment_bytes;
        self.live = segments.iter().filter(|_| is_on).map(|segment| segment.file(false)).collect();
        self.purged = purged;
    }

    /// Forgets the oldest files until the rest is within the limit, and returns them. A limit of 0 keeps no file.
    pub(crate) fn trim(&mut self, limit_bytes: u64) -> Vec<File> {
        let mut evicted = Vec::new();
        let mut size_bytes = self.size_bytes();
        while let Some((oldest, bytes)) =
            self.archived.pop_front_if(|_| limit_bytes == 0 || size_bytes > limit_bytes)
        {
            size_bytes -= bytes;
            evicted.push(oldest);
        }
        evicted
    }

    /// Takes a segment that leaves the log. Returns the files that make space for it, and its new name if it is kept.
    pub(crate) fn retire(
        &mut self,
        segment: Segment,
        size_bytes: u64,
        limit_bytes: u64,
    ) -> (Vec<File>, Option<File>) {
        // If the segment does not fit, this empties the archive. Older files are of no use before a gap.
        let evicted = self.trim(limit_bytes.saturating_sub(size_bytes));
        let kept = (size_bytes <= limit_bytes).then(|| segment.file(true));
        self.archived.extend(kept.map(|file| (file, size_bytes)));
        (evicted, kept)
    }

    /// Finds the segment with the last write that has replaced the entry after `after`.
    pub(crate) fn find(&self, after: Index) -> Lookup {
        if self.live.is_empty() {
            return Lookup::Missing;
        }
        if after >= self.purged {
            return Lookup::NotPurged;
        }
        let mut last = self.purged;
        let mut next = None;
        for &file in self.archived.iter().map(|(file, _)| file).chain(&self.live).rev() {
            if file.lowest <= after.next() {
                return Lookup::Read { file, next, reader: Reader { after, last, entries: Vec::new() } };
            }
            // This segment replaces the entries from `lowest` on, so their versions in older segments are not final.
            last = last.min(file.lowest.prev());
            next = Some(file);
        }
        Lookup::Missing
    }
}

/// Collects purged entries from the writes of one segment.
pub(crate) struct Reader {
    after: Index,
    /// The last purged entry that no later segment replaces.
    last: Index,
    entries: Vec<Entry<Bytes>>,
}

impl Reader {
    /// Takes the next write.
    pub(crate) fn replay(&mut self, write: Write<Bytes>) {
        // A write replaces all entries from its first one on, even if none of its own is wanted.
        if let Some(replaced) = replaced_from(&write) {
            self.entries.truncate(self.entries.partition_point(|entry| entry.id.index < replaced));
        }
        let is_wanted = |entry: &Entry<Bytes>| self.after < entry.id.index && entry.id.index <= self.last;
        self.entries.extend(write.entries.into_iter().filter(is_wanted));
    }

    /// The entries, after all writes. The segment may lack the first one, for example if a snapshot has replaced it.
    pub(crate) fn finish(self) -> Option<Vec<Entry<Bytes>>> {
        let has_next = self.entries.first().is_some_and(|first| first.id.index == self.after.next());
        has_next.then_some(self.entries)
    }
}
