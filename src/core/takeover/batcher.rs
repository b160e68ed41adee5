//! Divides etcd's changes into log entries of a bounded size.

use alloc::vec::Vec;
use core::mem;

use super::command::{Event, Step};
use super::state::State;
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::kv::{EngineError, Revision};
use crate::core::machine::Tables;

/// What an event counts beside its key and its value. Its encoding takes less.
const EVENT_OVERHEAD_BYTES: usize = 64;

/// What the entry of a batch takes beside its events.
const BATCH_OVERHEAD_BYTES: usize = 24;

/// The most that the events of a batch may count.
const EVENTS_BYTES_MAX: usize = ENTRY_BYTES_MAX - BATCH_OVERHEAD_BYTES;

/// The largest key with its value that fits into an entry. No command can carry a part of a value.
#[cfg(any(test, feature = "server"))]
pub(crate) const CHANGE_BYTES_MAX: usize = EVENTS_BYTES_MAX - EVENT_OVERHEAD_BYTES;

/// Collects the changes of one snapshot or one watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Batcher {
    /// The store has the changes up to this revision already.
    known: Revision,
    number: u64,
    events: Vec<Event>,
    size_bytes: usize,
    batch_bytes: usize,
    /// Whether the previous batch has ended within a revision.
    is_continuing: bool,
}

impl Batcher {
    /// Continues from a view that has all earlier steps of the session.
    pub fn new(view: &impl Tables) -> Result<Batcher, EngineError> {
        let state = State::of(view)?;
        let revision = view.position().revision;
        // Below the floor, the store was just cleared.
        let known = if revision < state.floor { Revision(0) } else { revision };
        Ok(Batcher {
            known,
            number: state.batches,
            events: Vec::new(),
            size_bytes: 0,
            batch_bytes: view.sizes().batch_bytes,
            is_continuing: false,
        })
    }

    /// Adds the next change. Returns the batch before it, if that is full.
    pub fn push(&mut self, event: Event) -> Option<Step> {
        if event.revision <= self.known {
            return None;
        }
        let is_within_revision = self.events.last().is_some_and(|last| last.revision == event.revision);
        // A partial batch is stored twice. So a batch may grow to end with its revision, and the rest of a divided
        // revision takes no other with it.
        let is_full = if is_within_revision {
            self.size_bytes >= 2 * self.batch_bytes
        } else {
            self.size_bytes >= self.batch_bytes || self.is_continuing
        };
        let event_bytes = EVENT_OVERHEAD_BYTES + event.size_bytes();
        // A change that nearly fills an entry needs one of its own.
        let overflows = self.size_bytes + event_bytes > EVENTS_BYTES_MAX;
        let batch = if is_full || overflows { self.take(is_within_revision) } else { None };

        self.size_bytes += event_bytes;
        self.events.push(event);
        batch
    }

    /// Returns the changes so far. The last one must be the end of its revision.
    pub fn flush(&mut self) -> Option<Step> {
        self.take(false)
    }

    /// The step that ends the copy of a snapshot, after a [`flush`](Self::flush).
    #[must_use]
    pub fn end(&self, revision: Revision, compacted: Revision) -> Step {
        assert!(self.events.is_empty(), "the last batch precedes the end");
        Step::End { batches: self.number, revision, compacted }
    }

    fn take(&mut self, is_partial: bool) -> Option<Step> {
        if self.events.is_empty() {
            return None;
        }
        let batch = Step::Batch { number: self.number, events: mem::take(&mut self.events), is_partial };
        self.number += 1;
        self.size_bytes = 0;
        self.is_continuing = is_partial;
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::core::kv::{Change, KeyValue, LeaseId, Record};
    use crate::core::machine::ReferenceEngine;
    use crate::core::takeover::Command;

    fn put(revision: u64, size_bytes: usize) -> Event {
        let revision = Revision(revision);
        let record = Record {
            value: vec![0; size_bytes - 1].into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        };
        Event { revision, change: Change::Put(KeyValue { key: "k".into(), record }) }
    }

    #[test]
    fn the_largest_change_gets_an_entry_of_its_own() {
        for (revisions, expected) in [([2, 3, 4], [false, false, false]), ([2, 2, 2], [true, true, false])] {
            let mut batcher = Batcher::new(&ReferenceEngine::default()).expect("it is in memory");
            let events = revisions.into_iter().zip([1000, CHANGE_BYTES_MAX, 1000]);
            let mut batches = Vec::from_iter(events.filter_map(|(at, bytes)| batcher.push(put(at, bytes))));
            batches.extend(batcher.flush());

            let is_partial = |step: &Step| matches!(step, Step::Batch { is_partial: true, .. });
            assert_eq!(Vec::from_iter(batches.iter().map(is_partial)), expected);
            for step in batches {
                assert!(Command::Step { session: 1, step }.to_entry().len() <= ENTRY_BYTES_MAX);
            }
        }
    }
}
