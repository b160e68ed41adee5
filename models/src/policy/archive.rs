//! Every short log with overwritten entries, purges, snapshots, restarts, lost files and a budget that changes.

use std::collections::BTreeMap;

use dkv::host::Fetched;
use dkv::raft::{Bytes, Entry, EntryId, Index, Payload, Purge, Term, Write};
use dkv::sim::servers::Segments;

use super::choices::{Checked, Counted, explore};

const AMPLE_BYTES: u64 = 100 * Segments::BYTES;

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    segments: Segments,
    /// The term of the final version of each entry since the latest snapshot that has replaced the log.
    terms: BTreeMap<u64, u64>,
    term: u64,
    purged: u64,
    last: u64,
    budget_bytes: u64,
    space_bytes: u64,
    /// Whether the archive has always had space, and has lost no file.
    is_whole: bool,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Replaces so many entries by so many others.
    Write(u64, u64),
    /// Purges all entries but so many.
    Purge(u64),
    /// A leader's snapshot replaces the log, and an entry may follow in the same write.
    Install(u64),
    Budget(u64),
    /// The member restarts without the archived file at this position.
    Restart(usize),
}

impl State {
    fn id(&self, index: u64) -> EntryId {
        EntryId::new(Term(self.terms.get(&index).copied().unwrap_or(0)), Index(index))
    }

    fn append(&mut self, purge: Option<Purge>, count: u64) {
        let indexes = self.last + 1..=self.last + count;
        self.terms.retain(|index, _| *index <= self.last);
        self.terms.extend(indexes.clone().map(|index| (index, self.term)));
        self.last += count;
        let entries =
            indexes.map(|index| Entry::<Bytes> { id: self.id(index), payload: Payload::Noop }).collect();
        self.segments.append(&Write { purge, entries, ..Write::default() });
    }

    fn perform(&mut self, action: Action) {
        let unpurged = self.last - self.purged;
        match action {
            Action::Write(replaced, count) if replaced <= unpurged => {
                self.term += replaced.min(1);
                self.last -= replaced;
                self.append(None, count);
            }
            Action::Purge(kept) if kept < unpurged => {
                self.purged = self.last - kept;
                self.append(Some(Purge { to: self.id(self.purged), keep_suffix: true }), 0);
            }
            Action::Install(count) => {
                self.term += 1;
                self.terms.clear();
                self.purged += 1;
                self.last = self.purged;
                self.append(Some(Purge { to: self.id(self.purged), keep_suffix: false }), count);
            }
            Action::Budget(bytes) => self.budget_bytes = bytes,
            Action::Restart(lost) => {
                self.is_whole &= lost as u64 >= self.segments.archived_bytes() / Segments::BYTES;
                self.segments.reopen(lost);
            }
            Action::Write(..) | Action::Purge(_) => {}
        }
        self.segments.set_budget(self.budget_bytes);
        self.is_whole &= self.budget_bytes.min(self.space_bytes) == AMPLE_BYTES;
    }

    fn check(&self) -> Checked {
        for after in 0..=self.last {
            let Fetched::Entries(entries) = self.segments.entries_after(Index(after)) else {
                let must_answer =
                    self.is_whole && (after >= self.purged || self.terms.contains_key(&(after + 1)));
                ensure!(!must_answer, "the entries after {after} are missing");
                continue;
            };
            let ids = Vec::from_iter(entries.iter().map(|entry| entry.id));
            let committed = Vec::from_iter((after + 1..=self.purged).map(|index| self.id(index)));
            let is_right = committed.starts_with(&ids) && ids.is_empty() == committed.is_empty();
            ensure!(is_right, "a follower gets {ids:?}, and the purged entries are {committed:?}");
        }

        let size_bytes = self.segments.archived_bytes();
        ensure!(
            size_bytes <= self.budget_bytes.min(self.space_bytes / 2),
            "the archive takes {size_bytes} bytes"
        );
        let logged = || self.segments.live_files().flatten().flat_map(|write| &write.entries);
        for index in self.purged + 1..=self.last {
            ensure!(logged().any(|entry| entry.id == self.id(index)), "entry {index} has left the log");
        }
        // If the newest segment is empty, it has begun after all purges.
        let files = Vec::from_iter(self.segments.live_files());
        let is_purged =
            |write: &Write<Bytes>| write.entries.iter().all(|entry| entry.id.index.0 <= self.purged);
        ensure!(
            !matches!(files[..], [oldest, .., []] if oldest.iter().all(is_purged)),
            "a free segment stays"
        );
        Ok(())
    }
}

pub(super) fn logs() -> Counted {
    use Action::*;
    let disks = [(1, AMPLE_BYTES), (2, AMPLE_BYTES), (3, AMPLE_BYTES), (1, 5 * Segments::BYTES)];
    let initial = disks.map(|(writes, space_bytes)| {
        let mut state = State {
            segments: Segments::new(writes, space_bytes),
            terms: BTreeMap::new(),
            term: 1,
            purged: 0,
            last: 0,
            budget_bytes: AMPLE_BYTES,
            space_bytes,
            is_whole: true,
        };
        state.perform(Write(0, 3));
        state
    });
    let writes = [Write(0, 2), Write(1, 1), Write(2, 1), Purge(0), Purge(1), Install(0), Install(1)];
    let others =
        [Budget(0), Budget(3 * Segments::BYTES / 2), Budget(AMPLE_BYTES), Restart(1), Restart(usize::MAX)];
    let actions = [&writes[..], &others].concat();
    explore(initial, 6, |state, choices| {
        state.perform(choices.pick("action", &actions));
        state.check()
    })
}
