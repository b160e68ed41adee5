//! Limits the committed entries that wait for the apply thread, because the log keeps them in memory.
//!
//! Beyond the limit a member refuses its clients' proposals, and drops the leader's entries as a network might.

use std::collections::VecDeque;

use crate::host::ApplyWork;
use crate::raft::{Index, Payload};

/// The backlog is full beyond this size.
const BYTES_MAX: u64 = 64 << 20;

/// The memory of an entry beside its command.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

#[derive(Default)]
pub(super) struct Backlog {
    /// The last index and the size of each piece of work.
    waiting: VecDeque<(Index, u64)>,
    size_bytes: u64,
}

impl Backlog {
    /// Counts the entries of work that goes to the apply thread.
    pub(super) fn add(&mut self, work: &ApplyWork) {
        let ApplyWork::Entries { entries, .. } = work else { return };
        let sizes = entries.iter().map(|entry| match &entry.payload {
            Payload::Command(command) => ENTRY_OVERHEAD_BYTES + command.len() as u64,
            Payload::Noop | Payload::Configuration(_) => ENTRY_OVERHEAD_BYTES,
        });
        let size_bytes = sizes.sum();
        self.size_bytes += size_bytes;
        if let Some(last) = entries.last() {
            self.waiting.push_back((last.id.index, size_bytes));
        }
    }

    /// Forgets each piece of work whose entries are all applied.
    pub(super) fn applied(&mut self, applied: Index) {
        while let Some((_, size_bytes)) = self.waiting.pop_front_if(|(last, _)| *last <= applied) {
            self.size_bytes -= size_bytes;
        }
        debug_assert!(!self.waiting.is_empty() || self.size_bytes == 0, "an empty backlog has no size");
    }

    pub(super) fn is_full(&self) -> bool {
        self.size_bytes > BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Bytes, Entry, EntryId, Term};

    #[test]
    fn the_backlog_is_full_until_enough_is_applied() {
        let mut backlog = Backlog::default();
        let command = Bytes::from(vec![0; 1 << 20]);
        for index in 1..=65 {
            assert_eq!(backlog.is_full(), index == 65);
            let entry =
                Entry { id: EntryId::new(Term(1), Index(index)), payload: Payload::Command(command.clone()) };
            backlog.add(&ApplyWork::Entries { entries: vec![entry], wants_responses: false, snapshot: None });
        }
        backlog.applied(Index(1));
        assert!(backlog.is_full());
        backlog.applied(Index(2));
        assert!(!backlog.is_full());
    }
}
