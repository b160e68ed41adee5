//! The in-memory Raft log.
//!
//! The log maintains these invariants. The node asserts their constant-time parts after every step.
//!
//! - Entries are consecutive and start right after `purged`.
//! - Terms never decrease along the log.
//! - `purged ≤ snapshot.last`, so the snapshot covers every purged entry.
//! - The configuration in effect is the latest configuration entry, committed or not (§6). If there is none
//!   after the snapshot, it is the snapshot's configuration.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::durable::{Durable, Purge, configuration_before};
use super::rules::Rules;
use super::types::{Command, Configuration, Entry, EntryId, Index, Payload, SnapshotMeta, Term};

/// The entries that have not been purged, and the metadata of the snapshot that covers the purged ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Log<C> {
    snapshot: SnapshotMeta,
    purged: EntryId,
    entries: VecDeque<Entry<C>>,
    /// Where the configuration in force stands; the snapshot's last index if it is the snapshot's.
    configuration_index: Index,
}

impl<C: Command> Log<C> {
    pub(super) fn restore(durable: &Durable<C>) -> Log<C> {
        let mut log = Log {
            snapshot: durable.snapshot.clone(),
            purged: durable.purged,
            entries: durable.entries.clone(),
            configuration_index: Index::ZERO,
        };
        log.find_configuration();
        log
    }

    /// The snapshot that covers the compacted part.
    #[must_use]
    pub fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// The compaction point: the id of the entry before the first retained one.
    #[must_use]
    pub fn purged(&self) -> EntryId {
        self.purged
    }

    /// The last entry, or the compaction point of an empty log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.purged, |entry| entry.id)
    }

    /// The term of the entry at `index`, or `None` if `index` is before the compaction point or after the
    /// last entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.purged.index {
            return Some(self.purged.term);
        }
        self.entry(index).map(|entry| entry.id.term)
    }

    /// The entry at `index`, if the log retains it.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry<C>> {
        let offset = index.0.checked_sub(self.purged.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// All retained entries, in order.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry<C>> + ExactSizeIterator {
        self.entries.iter()
    }

    /// The entries in `(after, to]`. Panics unless the log retains all of them.
    pub fn range(&self, after: Index, to: Index) -> impl DoubleEndedIterator<Item = &Entry<C>> {
        assert!(after >= self.purged.index, "range starts before the compaction point");
        assert!(to <= self.last().index, "range ends after the last entry");
        let offset =
            |index: Index| usize::try_from(index.0 - self.purged.index.0).expect("offset fits in usize");
        self.entries.range(offset(after.min(to))..offset(to))
    }

    /// The configuration in effect and the index of its entry. For the snapshot's configuration, the index is
    /// the snapshot's last.
    #[must_use]
    pub fn configuration(&self) -> (Index, &Configuration) {
        if self.configuration_index > self.snapshot.last.index
            && let Some(Entry { payload: Payload::Configuration(configuration), .. }) =
                self.entry(self.configuration_index)
        {
            return (self.configuration_index, configuration);
        }
        (self.snapshot.last.index, &self.snapshot.configuration)
    }

    /// The configuration in effect at `index`. Panics if `index` is before the snapshot's last entry.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> &Configuration {
        assert!(index >= self.snapshot.last.index, "configuration requested before the snapshot");
        let (latest, configuration) = self.configuration();
        if latest <= index {
            return configuration;
        }
        match configuration_before(&self.entries, index) {
            Some((at, configuration)) if at > self.snapshot.last.index => configuration,
            _ => &self.snapshot.configuration,
        }
    }

    /// The first retained index in the term of the entry at `at`, or the last index plus one if that term is
    /// unknown. A rejected append reports this index so that the leader can skip a whole term (§5.3).
    #[must_use]
    pub fn first_index_of_term(&self, at: Index) -> Index {
        let Some(term) = self.term_at(at) else { return self.last().index.next() };
        let first = self.entries.partition_point(|entry| entry.id.term < term);
        // Terms never fall along the log, so the entries of one term are one run.
        self.purged.index.plus(first as u64 + 1).min(at.max(self.purged.index.next()))
    }

    /// The last index whose term is at most `term`, or the compaction point if there is none.
    #[must_use]
    pub fn last_index_up_to_term(&self, term: Term) -> Index {
        let count = self.entries.partition_point(|entry| entry.id.term <= term);
        self.purged.index.plus(count as u64)
    }

    /// Consecutive entries after `after`, as many as fit into both limits but at least one.
    pub(super) fn batch(&self, after: Index, count_max: u32, bytes_max: u64) -> (Vec<Entry<C>>, u64) {
        assert!(after >= self.purged.index, "cannot send purged entries");
        let last = self.last().index;
        let count = last.0.saturating_sub(after.0).min(u64::from(count_max));
        let mut batch = Vec::with_capacity(usize::try_from(count).unwrap_or(0));
        let mut bytes: u64 = 0;
        for entry in self.range(after, after.plus(count)) {
            let size = entry.size_bytes() as u64;
            if !batch.is_empty() && bytes + size > bytes_max {
                break;
            }
            bytes += size;
            batch.push(entry.clone());
        }
        (batch, bytes)
    }

    pub(super) fn append(&mut self, entry: Entry<C>) {
        assert_eq!(entry.id.index, self.last().index.next(), "entries must be consecutive");
        assert!(entry.id.term >= self.last().term, "terms must not decrease along the log");
        if matches!(entry.payload, Payload::Configuration(_)) {
            self.configuration_index = entry.id.index;
        }
        self.entries.push_back(entry);
    }

    /// Drops every entry after `keep`; the configuration falls back to the one before (§6).
    pub(super) fn truncate<R: Rules>(&mut self, keep: Index) {
        assert!(keep >= self.purged.index, "cannot truncate before the compaction point");
        assert!(keep < self.last().index, "truncation must remove at least one entry");
        let count = usize::try_from(keep.0 - self.purged.index.0).expect("offset fits in usize");
        self.entries.truncate(count);
        if R::falls_back(self.configuration_index, keep) {
            self.find_configuration();
        }
    }

    /// A new snapshot covers the log up to its last entry, and the start of the log moves up.
    pub(super) fn compact(&mut self, snapshot: SnapshotMeta, purge: Purge) {
        assert!(snapshot.last.index >= self.snapshot.last.index, "snapshot index must not decrease");
        assert!(purge.to.index <= snapshot.last.index, "cannot purge beyond the snapshot");
        assert!(purge.to.index >= self.purged.index, "compaction point must not move back");
        self.snapshot = snapshot;
        purge.apply(&mut self.entries);
        self.purged = purge.to;
        self.find_configuration();
    }

    /// The id of the entry at `index`, if that entry is retained or is the compaction point.
    #[must_use]
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        self.term_at(index).map(|term| EntryId::new(term, index))
    }

    fn find_configuration(&mut self) {
        let last = self.last().index;
        self.configuration_index = match configuration_before(&self.entries, last) {
            Some((index, _)) => index.max(self.snapshot.last.index),
            None => self.snapshot.last.index,
        };
    }

    /// Asserts the invariants that cost O(1).
    pub(super) fn check(&self) {
        assert!(
            self.purged <= self.snapshot.last,
            "purged {} > snapshot {}",
            self.purged,
            self.snapshot.last
        );
        if let Some(first) = self.entries.front() {
            assert_eq!(first.id.index, self.purged.index.next(), "log must start after the compaction point");
            assert!(first.id.term >= self.purged.term, "terms must not decrease along the log");
        }
        let expected = self.purged.index.plus(self.entries.len() as u64);
        assert_eq!(self.last().index, expected, "log has a gap");
        assert!(self.configuration_index <= self.last().index.max(self.snapshot.last.index));
    }
}
