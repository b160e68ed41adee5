//! Decides when old snapshot files can be removed.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::VecDeque;

use super::{ReplicaInput, Rules};
use crate::core::raft::{EntryId, Index};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SnapshotFiles {
    /// For each log write that is not durable yet, the snapshot that it names.
    unsynced: VecDeque<Option<EntryId>>,
    /// The latest snapshot that the durable log names.
    latest: EntryId,
    /// Whether files of older snapshots may exist.
    has_older: bool,
}

impl SnapshotFiles {
    /// The state at a start. A crash may have come before the removal of older files.
    pub(super) fn new(latest: EntryId) -> SnapshotFiles {
        SnapshotFiles { unsynced: VecDeque::new(), latest, has_older: latest != EntryId::ZERO }
    }

    /// A log write was issued, which may name a snapshot.
    pub(super) fn written<H: Rules>(&mut self, snapshot: Option<EntryId>) {
        self.unsynced.push_back(snapshot);
        // Until this write is durable, a restart needs the snapshot that the log named before.
        if !H::removal_waits_for_sync() {
            self.advance(snapshot);
        }
    }

    /// Follows the reports of the workers.
    pub(super) fn observe(&mut self, input: &ReplicaInput) {
        match *input {
            ReplicaInput::Persisted(count) => {
                debug_assert!(
                    count as usize <= self.unsynced.len(),
                    "only writes that were issued become durable"
                );
                let named = self.unsynced.drain(..count as usize).flatten().last();
                self.advance(named);
            }
            // If a newer snapshot overtook this one while it was being written, its file is obsolete already.
            ReplicaInput::SnapshotWritten { last, .. } | ReplicaInput::SnapshotInstalled(last) => {
                self.has_older |= last < self.latest;
            }
            _ => {}
        }
    }

    fn advance(&mut self, snapshot: Option<EntryId>) {
        if let Some(latest) = snapshot {
            self.latest = latest;
            self.has_older = true;
        }
    }

    /// The snapshot whose predecessors can be removed now.
    pub(super) fn take_removal<H: Rules>(&mut self, applied: Index) -> Option<EntryId> {
        // Until the store has reached the latest snapshot, it may still have to load an older one.
        if !self.has_older || !H::may_remove_before(self.latest.index, applied) {
            return None;
        }
        self.has_older = false;
        Some(self.latest)
    }
}
