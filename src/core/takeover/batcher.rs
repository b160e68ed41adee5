//! Divides etcd's changes into log entries of a bounded size.

use alloc::vec::Vec;
use core::mem;

use super::command::{Event, Step};
use super::state::State;
use crate::core::kv::{Change, EngineError, Revision};
use crate::core::machine::Tables;

/// What an event counts beside its key and its value.
const EVENT_OVERHEAD_BYTES: usize = 64;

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
        let batch = if is_full { self.take(is_within_revision) } else { None };

        self.size_bytes += EVENT_OVERHEAD_BYTES
            + match &event.change {
                Change::Put(kv) => kv.key.len() + kv.record.value.len(),
                Change::Delete(key) => key.len(),
            };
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
