//! Decides which entries of a damaged log continue a committed state.
//!
//! A *gap* is a place in the log where writes are unreadable. A write replaces all entries from its first one on, so a
//! gap may have replaced entries before it. Two entries with consecutive indexes therefore belong together only if no
//! gap lies between their writes, if they have the same term (Log Matching, §5.3), or if the first is committed.
//!
//! If a gap hides the beginning of a term, nothing shows whether that term's leader kept the last entries before it.
//! They are used, and reported as uncommitted, like the end of an intact log.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::core::raft::{Bytes, Entry, EntryId, Index, Write};

/// The intact entries of a damaged log that follow a committed state.
#[derive(Debug)]
pub(crate) struct Fragments {
    /// The last entry of that state.
    base: EntryId,
    /// In ascending order. Indexes may be missing.
    entries: Vec<Fragment>,
    /// The entries from `base` on that are known to be committed.
    committed: BTreeSet<EntryId>,
    gaps: u64,
    /// The last index of the log, as far as the intact writes show it.
    end: Index,
    /// Whether a gap follows the last write with entries.
    ends_in_gap: bool,
}

#[derive(Debug)]
struct Fragment {
    entry: Entry<Bytes>,
    /// The number of gaps before its write.
    gaps: u64,
}

/// What can be used.
#[derive(Debug)]
pub(crate) struct Continuation {
    /// The entries to apply to the state.
    pub(crate) entries: Vec<Entry<Bytes>>,
    /// The last of them that is known to be committed, or the state's last entry.
    pub(crate) committed: EntryId,
    /// `None` if the member had no later entry.
    pub(crate) loss: Option<Loss>,
}

/// What a member had after the entries that can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    /// The number of later entries that it is known to have had. A gap at the end may hide more.
    pub(crate) entries_min: u64,
    /// How many of them are intact.
    pub(crate) intact_entries: u64,
}

impl Fragments {
    pub(crate) fn after(base: EntryId) -> Fragments {
        let committed = [base].into();
        Fragments { base, entries: Vec::new(), committed, gaps: 0, end: Index::ZERO, ends_in_gap: false }
    }

    /// Notes an entry that is known to be committed.
    pub(crate) fn commit(&mut self, id: EntryId) {
        if id.index > self.base.index {
            self.committed.insert(id);
        }
    }

    /// Notes that the next writes are unreadable.
    pub(crate) fn gap(&mut self) {
        self.gaps += 1;
        self.ends_in_gap = true;
    }

    /// Takes the next intact write.
    pub(crate) fn replay(&mut self, write: Write<Bytes>) {
        if let Some(snapshot) = write.snapshot {
            self.commit(snapshot.last);
        }
        if let Some(purge) = write.purge {
            // Purged entries stay, because the state may be older than the snapshot that has replaced them.
            self.commit(purge.to);
            self.end = self.end.max(purge.to.index);
            if !purge.keep_suffix {
                self.entries.retain(|kept| kept.entry.id.index <= purge.to.index);
                self.end = purge.to.index;
                // Later entries follow the leader's snapshot, and not what this log had before it.
                self.gaps += 1;
            }
        }
        let Some(first) = write.entries.first().map(|first| first.id) else { return };
        // Terms never fall along a log, so an entry with a higher term was replaced in a gap.
        let is_replaced = |id: EntryId| id.index >= first.index || id.term > first.term;
        while self.entries.pop_if(|kept| is_replaced(kept.entry.id)).is_some() {}
        self.ends_in_gap = false;
        for entry in write.entries {
            self.end = entry.id.index;
            if entry.id.index > self.base.index {
                self.entries.push(Fragment { entry, gaps: self.gaps });
            }
        }
    }

    /// Chooses the entries, after all writes.
    pub(crate) fn finish(mut self) -> Continuation {
        let committed_end = self.committed.iter().map(|id| id.index).max().unwrap_or(self.base.index);
        // A member knows only its own entries as committed. So this log was longer, by any number of entries.
        let is_end_lost = self.ends_in_gap || self.end < committed_end;
        self.entries.retain(|kept| self.committed.iter().all(|known| can_share_log(kept.entry.id, *known)));

        let is_committed = self.mark_committed();
        let mut last = self.base;
        let mut committed = self.base;
        let mut count = 0;
        for (at, next) in self.entries.iter().enumerate() {
            let follows = last == committed || self.entries[at - 1].is_in_log_of(next);
            if next.entry.id.index != last.index.next() || !follows {
                break;
            }
            last = next.entry.id;
            if is_committed[at] {
                committed = last;
            }
            count += 1;
        }

        let entries_min = self.end.max(committed_end).0.saturating_sub(last.index.0);
        let intact_entries = (self.entries.len() - count) as u64;
        let loss = (entries_min > 0 || is_end_lost).then_some(Loss { entries_min, intact_entries });
        let entries = self.entries.into_iter().take(count).map(|kept| kept.entry).collect();
        Continuation { entries, committed, loss }
    }

    /// For each entry, whether it is in the log of a committed one.
    fn mark_committed(&self) -> Vec<bool> {
        let mut is_committed = alloc::vec![false; self.entries.len()];
        for (at, kept) in self.entries.iter().enumerate().rev() {
            let id = kept.entry.id;
            let is_known = self.committed.range(id..).next().is_some_and(|known| known.term == id.term);
            let next = self.entries.get(at + 1);
            is_committed[at] =
                is_known || next.is_some_and(|next| is_committed[at + 1] && kept.is_in_log_of(next));
        }
        is_committed
    }
}

impl Fragment {
    /// Whether every log with the `later` entry has this one too.
    fn is_in_log_of(&self, later: &Fragment) -> bool {
        let is_adjacent = self.gaps == later.gaps && self.entry.id.index.next() == later.entry.id.index;
        is_adjacent || self.entry.id.term == later.entry.id.term
    }
}

/// Whether one log can have both entries.
fn can_share_log(one: EntryId, other: EntryId) -> bool {
    match one.index.cmp(&other.index) {
        core::cmp::Ordering::Less => one.term <= other.term,
        core::cmp::Ordering::Equal => one.term == other.term,
        core::cmp::Ordering::Greater => one.term >= other.term,
    }
}

#[cfg(test)]
mod tests {
    use core::ops::RangeInclusive;

    use super::*;
    use crate::core::raft::{Payload, Term};

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term(term), Index(index))
    }

    fn write(term: u64, indexes: RangeInclusive<u64>) -> Option<Write<Bytes>> {
        let entries = indexes.map(|index| Entry { id: id(term, index), payload: Payload::Noop }).collect();
        Some(Write { entries, ..Write::default() })
    }

    /// The last usable entry, the last committed one, and the least number of lost entries. `None` is a gap.
    fn salvage(
        base: EntryId,
        known: EntryId,
        writes: &[Option<Write<Bytes>>],
    ) -> (EntryId, EntryId, Option<u64>) {
        let mut fragments = Fragments::after(base);
        fragments.commit(known);
        for write in writes {
            match write {
                Some(write) => fragments.replay(write.clone()),
                None => fragments.gap(),
            }
        }
        let Continuation { entries, committed, loss } = fragments.finish();
        (entries.last().map_or(base, |entry| entry.id), committed, loss.map(|loss| loss.entries_min))
    }

    #[test]
    fn a_gap_costs_nothing_if_the_state_covers_it() {
        let log = [write(1, 1..=3), None, write(1, 6..=7), write(2, 8..=9)];
        assert_eq!(salvage(id(1, 5), id(2, 9), &log), (id(2, 9), id(2, 9), None));
        assert_eq!(salvage(id(1, 2), id(2, 9), &log), (id(1, 3), id(1, 3), Some(6)));
    }

    #[test]
    fn entries_of_two_terms_are_not_joined_across_a_gap() {
        // The gap may have replaced entries 4 and 5.
        let log = [write(1, 1..=5), None, write(2, 6..=7)];
        assert_eq!(salvage(id(1, 3), id(2, 7), &log), (id(1, 5), id(1, 3), Some(2)));
        assert_eq!(salvage(id(1, 5), id(2, 7), &log), (id(2, 7), id(2, 7), None));
        let log = [write(1, 1..=5), None, write(1, 6..=7)];
        assert_eq!(salvage(id(1, 3), id(1, 7), &log), (id(1, 7), id(1, 7), None));
    }

    #[test]
    fn entries_that_are_known_to_be_replaced_are_not_used() {
        let log = [write(1, 1..=9), None, write(2, 5..=6)];
        assert_eq!(salvage(EntryId::ZERO, EntryId::ZERO, &log).0, id(1, 4));
        let log = [write(1, 1..=9), None];
        assert_eq!(salvage(EntryId::ZERO, id(2, 5), &log).0, id(1, 4));
        let log = [write(1, 1..=2), write(3, 3..=4), None, write(2, 5..=6)];
        assert_eq!(salvage(EntryId::ZERO, EntryId::ZERO, &log).0, id(1, 2));
    }

    #[test]
    fn a_state_beyond_the_log_shows_that_its_end_is_lost() {
        assert_eq!(salvage(id(1, 9), id(1, 9), &[write(1, 1..=5)]), (id(1, 9), id(1, 9), Some(0)));
    }
}
