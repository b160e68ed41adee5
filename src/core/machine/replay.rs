//! Builds a store from the changes that another store has recorded, with their revisions.

use alloc::vec::Vec;

use super::history::{self, ChangeId};
use super::leases::{Lease, LeaseChange, attachment};
use super::meta::{Level, Meta};
use super::tables::TableEngine;
use crate::core::kv::{Batch, Change, EngineError, KeyRange, LeaseId, Position, Revision};
use crate::core::raft::{EntryId, Index, Term};

/// Keys are attached to their leases in steps of at most this size, which bounds the memory.
const STEP_KEYS: usize = 1000;
const STEP_BYTES: u64 = 1 << 20;

/// A store under construction.
pub(crate) struct Replay<E> {
    engine: E,
    meta: Meta,
    next: ChangeId,
}

impl<E: TableEngine> Replay<E> {
    /// Starts with an empty engine. Changes before `compacted` will leave no history.
    pub(crate) fn new(engine: E, compacted: Option<Revision>) -> Replay<E> {
        let first_event = compacted.map_or(Revision::FIRST, |revision| revision.max(Revision::FIRST));
        let meta = Meta { level: Level::HISTORY, compacted, first_event, ticks: 0 };
        Replay { engine, meta, next: ChangeId::first_of(Revision::FIRST) }
    }

    /// Moves on to `revision`, which must not precede the current one.
    pub(crate) fn advance(&mut self, revision: Revision) {
        if revision > self.next.revision {
            self.next = ChangeId::first_of(revision);
        }
    }

    /// Applies the next change of the current revision.
    pub(crate) fn apply(&mut self, change: Change) -> Result<(), EngineError> {
        let (key, is_delete) = match &change {
            Change::Put(kv) => (&kv.key, false),
            Change::Delete(key) => (key, true),
        };
        let mut rows = Vec::new();
        // An earlier change is compacted, so it leaves no history.
        if self.next.revision >= self.meta.first_event {
            let old = self.engine.index_get(key)?.map(|(_, old)| old);
            // A delete at the compacted revision is an event, although the record that it deleted is gone.
            if old.is_some() || !is_delete || Some(self.next.revision) == self.meta.compacted {
                history::log(&mut rows, self.next, key, old, is_delete);
                self.next.sequence += 1;
            }
        }
        self.engine.commit_all(self.batch([change]), rows)
    }

    /// Grants a lease. No change may follow.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl_seconds: u64) -> Result<(), EngineError> {
        self.advance(self.meta.first_event);
        let batch = self.batch([]);
        let lease = Lease { id, ttl_seconds, renewed: batch.position.applied.index, tick: 0 };
        self.engine.commit_all(batch, alloc::vec![LeaseChange::Renewed(lease).to_change()])
    }

    /// Attaches the keys to their leases, and tells `progress` how many bytes of keys and values it has read. Returns
    /// the store, and the number of keys whose lease does not exist. Those keys stay, without a lease.
    pub(crate) fn finish(mut self, mut progress: impl FnMut(u64)) -> Result<(E, usize), EngineError> {
        self.advance(self.meta.first_event);
        self.engine.commit_all(self.batch([]), alloc::vec![self.meta.to_change()])?;

        let mut rest = Some(KeyRange::all());
        let mut done_bytes = 0;
        let mut detached_keys = 0;

        // Each round walks a bounded number of keys, and commits their attachments.
        while let Some(keys) = rest.take() {
            let mut attachments = Vec::new();
            let mut detached = Vec::new();
            let end_bytes = done_bytes + STEP_BYTES;
            for (count, kv) in self.engine.range(&keys).enumerate() {
                let mut kv = kv?;
                if count == STEP_KEYS || done_bytes >= end_bytes {
                    rest = Some(KeyRange::From(kv.key[..].into()));
                    break;
                }
                done_bytes += (kv.key.len() + kv.record.value.len()) as u64;
                if kv.record.lease == LeaseId::NONE {
                    continue;
                }
                if Lease::get(&self.engine, kv.record.lease)?.is_some() {
                    attachments.push(attachment(kv.record.lease, &kv.key, true));
                } else {
                    kv.record.lease = LeaseId::NONE;
                    detached.push(Change::Put(kv));
                }
            }
            detached_keys += detached.len();
            self.engine.commit_all(self.batch(detached), attachments)?;
            progress(done_bytes);
        }
        Ok((self.engine, detached_keys))
    }

    /// The store is placed as if each revision had taken one entry of the first term.
    fn batch<C>(&self, changes: C) -> Batch<C> {
        let revision = self.next.revision;
        let position = Position { applied: EntryId::new(Term(1), Index(revision.0)), revision };
        Batch { changes, sessions: Vec::new(), note: None, position }
    }
}
