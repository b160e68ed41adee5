//! Evaluates an entry that repeats the changes of another store, with their revisions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::command::Refusal;
use super::effects::Effects;
use super::evaluate::Halt;
use super::history::{self, ChangeId};
use super::index::IndexRow;
use super::leases::{Lease, LeaseChange, attachment};
use super::meta::Meta;
use super::tables::{RowChange, Tables};
use super::takeover_error::TakeoverError;
use crate::core::kv::txn::Changes;
use crate::core::kv::{Change, EngineError, Key, KeyRange, LeaseId, Record, Revision};
use crate::core::raft::Index;

/// The highest revision of another store that is accepted. It leaves half of the API's range to this cluster.
pub(crate) const FOREIGN_REVISION_MAX: u64 = 1 << 62;

/// The time to live of a lease that is known only from a key, until its grant is copied.
const ASSUMED_TTL_SECONDS: u64 = 3600;

impl From<TakeoverError> for Halt {
    fn from(error: TakeoverError) -> Halt {
        Halt::Refused(Refusal::Takeover(error))
    }
}

/// The changes of one entry so far.
pub(crate) struct Mirror<'a, V> {
    base: &'a V,
    entry: Index,
    meta: Meta,
    /// The id of the next change. Its revision is the store's.
    next: ChangeId,
    changes: BTreeMap<Key, Option<Record>>,
    leases: BTreeMap<LeaseId, LeaseChange>,
    rows: Vec<RowChange>,
}

impl<'a, V: Tables> Mirror<'a, V> {
    pub(crate) fn new(base: &'a V, entry: Index) -> Result<Self, EngineError> {
        Ok(Mirror {
            base,
            entry,
            meta: Meta::of(base)?,
            next: ChangeId::first_of(base.position().revision),
            changes: BTreeMap::new(),
            leases: BTreeMap::new(),
            rows: Vec::new(),
        })
    }

    /// The store's revision after the changes so far.
    pub(crate) fn revision(&self) -> Revision {
        self.next.revision
    }

    /// Moves on to `revision`, or stays there.
    pub(crate) fn advance(&mut self, revision: Revision) -> Result<(), Halt> {
        require(revision >= self.revision() && revision.0 <= FOREIGN_REVISION_MAX)?;
        if revision > self.revision() {
            self.next = ChangeId::first_of(revision);
        }
        Ok(())
    }

    /// Gives up the history, and moves on to the revision before `first`. A watcher that needs an earlier event ends.
    pub(crate) fn skip_to(&mut self, first: Revision) -> Result<(), Halt> {
        assert!(first > self.revision(), "only a later revision is skipped to");
        self.advance(Revision(first.0 - 1))?;
        self.meta = Meta { compacted: Some(self.revision()), first_event: first, ..self.meta };
        self.rows.extend([self.meta.to_change(), history::gap_before(first)]);
        Ok(())
    }

    /// Compacts at `revision`, unless the store is compacted so far already. Revision 0 stands for no compaction.
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<(), Halt> {
        if revision > self.revision() {
            return Err(Refusal::FutureRevision.into());
        }
        if revision > self.meta.compacted.unwrap_or(Revision(0)) {
            self.meta.compacted = Some(revision);
            self.meta.first_event = self.meta.first_event.max(revision);
            self.rows.push(self.meta.to_change());
        }
        Ok(())
    }

    /// Removes some keys from `from` on, without events. Returns the next key, if one is left.
    pub(crate) fn clear(&mut self, from: &[u8]) -> Result<Option<Key>, EngineError> {
        let keys = KeyRange::From(from.into());
        for (count, found) in self.base.index_range(&keys).enumerate() {
            let (key, old) = found?;
            if count == self.base.sizes().keys_per_step {
                return Ok(Some(key));
            }
            self.set(key, old.lease(), None)?;
        }
        Ok(None)
    }

    /// Applies the next change. The other store was compacted at `floor`, so an earlier change leaves no history.
    pub(crate) fn apply(&mut self, revision: Revision, change: Change, floor: Revision) -> Result<(), Halt> {
        let (key, new) = match change {
            Change::Put(kv) => (kv.key, Some(kv.record)),
            Change::Delete(key) => (key, None),
        };
        let is_valid = |record: &Record| record.is_possible() && record.mod_revision == revision;
        require(!key.is_empty() && new.as_ref().is_none_or(is_valid))?;
        let old = match self.changes.get(&key) {
            Some(record) => record.clone().map(IndexRow::from),
            None => self.base.index_get(&key)?.map(|(_, row)| row),
        };
        let old_lease = old.as_ref().map_or(LeaseId::NONE, IndexRow::lease);

        if revision < floor {
            require(self.revision().next() == floor)?;
        } else {
            // Readers may have seen the revisions before this entry, so those never get another change.
            require(revision > self.base.position().revision)?;
            // At the floor, the compaction has removed the records that the changes replaced.
            require(revision == floor || continues(old.as_ref(), new.as_ref()))?;
            self.advance(revision)?;
            history::log(&mut self.rows, self.next, &key, old, new.is_none());
            self.next.sequence += 1;
        }
        Ok(self.set(key, old_lease, new)?)
    }

    /// Sets or removes a key, and moves it from its old lease to its new one.
    fn set(&mut self, key: Key, old_lease: LeaseId, new: Option<Record>) -> Result<(), EngineError> {
        let lease = new.as_ref().map_or(LeaseId::NONE, |record| record.lease);
        if old_lease != LeaseId::NONE && old_lease != lease {
            self.rows.push(attachment(old_lease, &key, false));
        }
        if lease != LeaseId::NONE {
            // A grant has no event, but the lease of a key must exist.
            if !self.leases.contains_key(&lease) && Lease::get(self.base, lease)?.is_none() {
                self.set_lease(lease, ASSUMED_TTL_SECONDS);
            }
            self.rows.push(attachment(lease, &key, true));
        }
        self.changes.insert(key, new);
        Ok(())
    }

    /// Creates or renews a lease.
    pub(crate) fn set_lease(&mut self, id: LeaseId, ttl_seconds: u64) {
        let lease = Lease { id, ttl_seconds, renewed: self.entry, tick: self.meta.ticks };
        self.leases.insert(id, LeaseChange::Renewed(lease));
    }

    /// Removes a lease that has no keys.
    pub(crate) fn end_lease(&mut self, id: LeaseId) {
        self.leases.insert(id, LeaseChange::Ended(id));
    }

    /// Returns all changes of the entry.
    pub(crate) fn finish(mut self) -> Effects {
        let leases = Vec::from_iter(self.leases.into_values());
        self.rows.extend(leases.iter().map(|change| change.to_change()));
        let changes = Changes(self.changes);
        Effects { changes, leases, revision: self.next.revision, ..Effects::of_rows(self.base, self.rows) }
    }
}

/// Whether `new` can be the next record of a key after `old`. If not, a change is missing.
fn continues(old: Option<&IndexRow>, new: Option<&Record>) -> bool {
    let old = old.map(|row| row.with_value(Default::default()));
    match (old, new) {
        (Some(old), Some(new)) => {
            new.create_revision == old.create_revision && new.version == old.version + 1
        }
        (None, Some(new)) => new.version == 1,
        (old, None) => old.is_some(),
    }
}

fn require(holds: bool) -> Result<(), Halt> {
    if holds { Ok(()) } else { Err(TakeoverError::Diverged.into()) }
}
