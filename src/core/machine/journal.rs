//! Derives the rows that go with the changes of one entry: history, and the detachment of keys from leases.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::history::{self, ChangeId};
use super::index::IndexRow;
use super::leases::attachment;
use super::rules::Rules;
use super::tables::RowChange;
use crate::core::kv::{LeaseId, Record, Revision};

/// The rows of one entry.
pub(super) struct Journal {
    pub(super) rows: Vec<RowChange>,
    /// The id of the next change.
    pub(super) next: ChangeId,
}

impl Journal {
    pub(super) fn new(revision: Revision) -> Journal {
        Journal { rows: Vec::new(), next: ChangeId::first_of(revision) }
    }

    /// Records that a key's record changes from `old` to `new`.
    pub(super) fn record<R: Rules>(&mut self, key: &[u8], old: Option<IndexRow>, new: Option<&Record>) {
        let before = old.as_ref().map_or(LeaseId::NONE, IndexRow::lease);
        let after = new.map_or(LeaseId::NONE, |record| record.lease);
        // A key that stayed attached to its old lease would be deleted when that lease ends.
        let leaves_lease = before != LeaseId::NONE && before != after;
        if leaves_lease && (new.is_none() || R::put_detaches_old_lease()) {
            self.rows.push(attachment(before, key, false));
        }
        // A key that a transaction of level 1 both creates and deletes has no net change, and so no event.
        if old.is_some() || new.is_some() {
            history::log(&mut self.rows, self.next, key, old, new.is_none());
            self.next.sequence += 1;
        }
    }
}
