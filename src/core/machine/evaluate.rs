//! Evaluates commands from level 2 on, without writing to the engine. The result is committed as one batch, or dropped
//! if the command is refused. The transactions of shards and the merges of links run their operations here too.
//!
//! The *sweep* removes the rows of history that a compaction has made obsolete. A *level* is the cluster's feature
//! level, which says which commands its members may log.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter;
use core::marker::PhantomData;

use super::command::{Command, LimitChange, Op, OpOutcome, Outcome, Refusal, Txn, TxnOutcome};
use super::cost::Budget;
use super::effects::Effects;
use super::history::{self, ChangeId, count_at, index_at, read_rows};
use super::index::{IndexRow, Indexed, verdict};
use super::journal::Journal;
use super::leases::{Lease, LeaseChange, TTL_SECONDS_MAX, attachment};
use super::meta::{Level, Meta, members_digest};
use super::rules::{Rules, Shipped};
use super::settings::EntryLimits;
use super::tables::Tables;
use super::{quotas, rate_limits};
use crate::core::kv::check::{TXN_OPS_CEILING, check_put};
use crate::core::kv::txn::{self, Changes};
use crate::core::kv::{
    self, Blob, Delete, DeleteOutcome, EngineError, Key, KeyRange, KeyValue, LeaseId, Put, PutOutcome, Range,
    RangeOutcome, Record, Revision,
};
use crate::core::raft::{EntryId, Index, Term};

/// Why an evaluation ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Halt {
    /// The command is refused.
    Refused(Refusal),
    /// The engine failed.
    Engine(EngineError),
}

impl From<Refusal> for Halt {
    fn from(refusal: Refusal) -> Halt {
        Halt::Refused(refusal)
    }
}

impl From<kv::Refusal> for Halt {
    fn from(refusal: kv::Refusal) -> Halt {
        Halt::Refused(Refusal::Store(refusal))
    }
}

impl From<EngineError> for Halt {
    fn from(error: EngineError) -> Halt {
        Halt::Engine(error)
    }
}

/// Evaluates a transaction against a view and discards its changes. This answers a transaction that only reads, at
/// any level.
pub fn evaluate_txn(view: &impl Tables, txn: &Txn) -> Result<TxnOutcome, Halt> {
    Evaluation::<_, Shipped>::new(view, Meta::of(view)?).txn(txn)
}

/// A command in the middle of its evaluation.
pub(crate) struct Evaluation<'a, V, R> {
    base: &'a V,
    /// The record of each changed key, or `None` for a deleted one.
    changes: BTreeMap<Key, Option<Record>>,
    /// What the entry may still remove and load.
    budget: Budget,
    /// The change of a command that is a single put.
    first_put: Option<KeyValue>,
    /// The state before the entry.
    meta: Meta,
    journal: Journal,
    leases: Vec<LeaseChange>,
    rules: PhantomData<R>,
}

impl<'a, V: Tables, R: Rules> Evaluation<'a, V, R> {
    /// An evaluation without a limit on its cost.
    pub(crate) fn new(base: &'a V, meta: Meta) -> Self {
        Evaluation {
            base,
            changes: BTreeMap::new(),
            budget: Budget::UNLIMITED,
            first_put: None,
            meta,
            journal: Journal::new(base.position().revision.next()),
            leases: Vec::new(),
            rules: PhantomData,
        }
    }

    /// An evaluation that refuses what one entry must not cost.
    pub(super) fn of_entry(base: &'a V, meta: Meta, budget: Budget) -> Self {
        Evaluation { budget, ..Evaluation::new(base, meta) }
    }

    /// Returns all changes of the evaluation.
    pub(crate) fn finish(mut self) -> Effects {
        self.end_revision();
        let Evaluation { changes, first_put, journal: Journal { mut rows, next }, leases, .. } = self;
        rows.extend(leases.iter().map(|change| change.to_change()));
        let changes = Changes(changes);
        // `next` is at the first revision without changes, so an entry that changes no key keeps the revision.
        let revision = Revision(next.revision.0 - 1);
        Effects {
            first_put,
            changes,
            rows,
            leases,
            sessions: None,
            note: None,
            revision,
            is_of_client: false,
        }
    }

    /// Evaluates the command of entry `id`.
    pub(crate) fn command(&mut self, id: EntryId, command: &Command) -> Result<Outcome, Halt> {
        match command {
            Command::Store(_) => unreachable!("`Machine::evaluate` routes the commands of level 1"),
            &Command::Raise { level, digest } => self.raise(level, digest),
            // All other commands need the tables, which a store at level 1 must not have.
            _ if self.meta.level < Level::HISTORY => return Err(Refusal::LevelTooLow.into()),
            Command::Put(put) => return self.only_put(put, put.lease).map(Outcome::Store),
            Command::Txn(txn) => return self.txn(txn).map(Outcome::Txn),
            &Command::Compact(revision) => self.compact(revision)?,
            &Command::Grant { id: lease, ttl_seconds } => self.grant(id, lease, ttl_seconds)?,
            &Command::Revoke(lease) => {
                Lease::get(self.base, lease)?.ok_or(Refusal::LeaseNotFound)?;
                self.revoke(lease)?;
            }
            Command::Renew(leases) => return Ok(Outcome::Renewed(self.renew(id, leases)?)),
            Command::Expire { term, leases } => self.expire(id, *term, leases)?,
            &Command::Tick(count) => self.tick(count),
            Command::Configure(setting) => self.journal.rows.push(setting.to_change(self.base)?),
            // The hosts act on these entries, which change no state.
            Command::ReadLease { .. } | Command::ReleaseReadLease(_) => {}
            Command::Limit(_) | Command::CountQuota if self.meta.level < Level::EPOCHS => {
                return Err(Refusal::LevelTooLow.into());
            }
            Command::Limit(change) => self.change_limit(change)?,
            Command::CountQuota => self.journal.rows.extend(quotas::count(self.base)?),
        }
        Ok(Outcome::Store(kv::Outcome::NoOp))
    }

    fn change_limit(&mut self, change: &LimitChange) -> Result<(), Halt> {
        let rows = &mut self.journal.rows;
        match change {
            LimitChange::SetQuota(quota) => rows.extend(quotas::set(self.base, quota)?),
            LimitChange::RemoveQuota(prefix) => rows.extend(quotas::remove(self.base, prefix)?),
            LimitChange::SetRate(limit) => rows.push(rate_limits::set(self.base, limit)?),
            LimitChange::RemoveRate(principal) => rows.push(rate_limits::remove(self.base, principal)?),
        }
        Ok(())
    }

    /// Raises the feature level. `digest` is that of the member metadata on which the leader has decided.
    fn raise(&mut self, level: Level, digest: u32) {
        // A level never falls, and two leaders may propose the same raise.
        if level <= self.meta.level {
            return;
        }
        // A member was added or rolled back since the leader decided, and may not know the level.
        if !R::raise_is_current(digest, members_digest(self.base.members())) {
            return;
        }

        let mut meta = Meta { level, ..self.meta };
        // Level 1 keeps no history. But a store that never changed has lost none, so its history is complete.
        if self.meta.level == Level::FIRST && self.base.position().revision == Revision::FIRST {
            meta.compacted = None;
            meta.first_event = Revision::FIRST;
        }
        self.set_meta(meta);
    }

    /// Makes the revisions before `revision` unreadable. Each member sweeps their rows later.
    fn compact(&mut self, revision: Revision) -> Result<(), Refusal> {
        self.meta.check_read(revision, self.base.position().revision)?;
        // The compacted revision can still be read. But as in etcd, it cannot be compacted again.
        if self.meta.compacted == Some(revision) {
            return Err(Refusal::Compacted);
        }
        let first_event = self.meta.first_event.max(revision);
        self.set_meta(Meta { compacted: Some(revision), first_event, ..self.meta });
        Ok(())
    }

    /// Creates the lease `id` in the entry `entry`.
    fn grant(&mut self, entry: EntryId, id: LeaseId, ttl_seconds: u64) -> Result<(), Halt> {
        // In a key's record, this id means that the key has no lease.
        if id == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound.into());
        }
        if !(1..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
            return Err(Refusal::InvalidTtl.into());
        }
        if Lease::get(self.base, id)?.is_some() {
            return Err(Refusal::LeaseExists.into());
        }
        self.start_ttl(entry, id, ttl_seconds);
        Ok(())
    }

    /// Renews leases, and returns the time to live of each.
    fn renew(&mut self, entry: EntryId, ids: &[LeaseId]) -> Result<Vec<u64>, EngineError> {
        let mut ttls = Vec::with_capacity(ids.len());
        for &id in ids {
            match Lease::get(self.base, id)? {
                Some(Lease { ttl_seconds, .. }) => {
                    self.start_ttl(entry, id, ttl_seconds);
                    ttls.push(ttl_seconds);
                }
                // One entry holds the renewals of many clients, so a missing lease must not fail the others.
                None => ttls.push(0),
            }
        }
        Ok(ttls)
    }

    /// Lets a lease's time to live run from this entry on.
    fn start_ttl(&mut self, entry: EntryId, id: LeaseId, ttl_seconds: u64) {
        let lease = Lease { id, ttl_seconds, renewed: entry.index, tick: self.meta.ticks };
        self.leases.push(LeaseChange::Renewed(lease));
    }

    /// Revokes the leases that the leader of `term` has found expired. Each comes with the last renewal that it saw.
    fn expire(&mut self, entry: EntryId, term: Term, leases: &[(LeaseId, Index)]) -> Result<(), EngineError> {
        // A deposed leader's proposal was forwarded to its successor, whose own timers decide.
        if !R::expiry_is_of_leader(term, entry.term) {
            return Ok(());
        }
        for &(id, seen) in leases {
            // The lease has already ended.
            let Some(lease) = Lease::get(self.base, id)? else { continue };
            // A renewal has reached the log before this entry.
            if !R::expiry_is_current(seen, lease.renewed) {
                continue;
            }
            // The first lease with keys always ends. A later one that does not fit into the entry's budget stays, and
            // the leader proposes it again.
            let fits = |keys| self.changes.is_empty() || keys < self.budget.keys_left();
            if Lease::counted_keys(self.base, id)?.is_some_and(fits) {
                self.revoke(id)?;
            }
        }
        Ok(())
    }

    /// Advances the lease clock, if it still shows `count`.
    fn tick(&mut self, count: u64) {
        // Two leaders may propose the same tick. If both counted, leases would seem older than they are.
        if R::tick_is_current(count, self.meta.ticks) {
            self.set_meta(Meta { ticks: self.meta.ticks + 1, ..self.meta });
        }
    }

    fn set_meta(&mut self, meta: Meta) {
        self.journal.rows.push(meta.to_change());
    }

    /// Later changes get the next revision, if this one has any.
    fn end_revision(&mut self) {
        if self.journal.next.sequence > 0 {
            self.journal.next = ChangeId::first_of(self.journal.next.revision.next());
        }
    }

    /// Ends a lease, and deletes its keys in one revision.
    fn revoke(&mut self, id: LeaseId) -> Result<(), EngineError> {
        for key in Lease::keys(self.base, id) {
            if let Some((key, row)) = self.get(&key?)? {
                // The keys count, but never refuse: a lease must be able to end even if it got them before there was a
                // limit.
                _ = self.budget.remove(&key);
                self.remove(key, row);
            }
            if !R::revoke_takes_one_revision() {
                self.end_revision();
            }
        }
        // As in etcd, each lease has a revision of its own, even if one entry ends several.
        self.end_revision();
        self.leases.push(LeaseChange::Ended(id));
        Ok(())
    }

    /// As in etcd, all compares are decided first. Then the puts and the reads of the chosen branches are checked, in
    /// this order, and then the operations run.
    pub(crate) fn txn(&mut self, txn: &Txn) -> Result<TxnOutcome, Halt> {
        txn.check_within(TXN_OPS_CEILING)?;
        let mut branches = Vec::new();
        let mut taken = Vec::new();
        self.choose(txn, &mut branches, &mut taken)?;

        for op in &taken {
            if let Op::Put(put) = op {
                // A put that keeps the key's value or lease needs a key that existed before the transaction.
                if (put.ignore_value || put.ignore_lease) && self.base.index_get(&put.key)?.is_none() {
                    return Err(kv::Refusal::KeyNotFound.into());
                }
                self.check_lease(put.lease, &put.key)?;
            }
        }
        for op in &taken {
            if let Op::Range(_, Some(revision)) = op {
                self.check_read(*revision)?;
            }
        }
        self.run(txn, &mut branches.into_iter())
    }

    /// Lists whether each transaction on the path succeeds, and the operations on the path.
    fn choose<'t>(
        &self,
        txn: &'t Txn,
        branches: &mut Vec<bool>,
        taken: &mut Vec<&'t Op>,
    ) -> Result<(), EngineError> {
        // Even the compares of a nested transaction see the state before the entry, as in etcd. A range without keys is
        // compared as one missing key.
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && verdict(compare, self.base)?.unwrap_or_else(|| compare.holds_for(None));
        }
        branches.push(succeeded);
        for op in if succeeded { &txn.then } else { &txn.otherwise } {
            match op {
                Op::Txn(nested) => self.choose(nested, branches, taken)?,
                _ => taken.push(op),
            }
        }
        Ok(())
    }

    /// Runs the branches that [`choose`](Self::choose) has listed. It meets the transactions in the same order.
    fn run(&mut self, txn: &Txn, branches: &mut impl Iterator<Item = bool>) -> Result<TxnOutcome, Halt> {
        let succeeded = branches.next().expect("each transaction on the path was decided");
        let mut outcomes = Vec::new();
        for op in if succeeded { &txn.then } else { &txn.otherwise } {
            outcomes.push(match op {
                Op::Txn(nested) => OpOutcome::Txn(self.run(nested, branches)?),
                _ => self.operation(op)?,
            });
        }
        Ok(TxnOutcome { succeeded, outcomes })
    }

    /// Runs one operation of a transaction whose compares are decided.
    pub(crate) fn operation(&mut self, op: &Op) -> Result<OpOutcome, Halt> {
        Ok(match op {
            Op::Range(range, revision) => {
                if let Some(revision) = revision {
                    self.check_read(*revision)?;
                }
                OpOutcome::Range(self.read(range, *revision)?)
            }
            Op::Put(put) => OpOutcome::Put(self.put_in_txn(put)?),
            Op::Delete(delete) => OpOutcome::Deleted(self.delete(delete)?),
            Op::Txn(nested) => OpOutcome::Txn(self.txn(nested)?),
        })
    }

    /// Checks that `key` can be attached to `lease`. One transaction may take a lease beyond its limit.
    fn check_lease(&self, lease: LeaseId, key: &[u8]) -> Result<(), Halt> {
        if lease == LeaseId::NONE {
            return Ok(());
        }
        let count = Lease::counted_keys(self.base, lease)?.ok_or(Refusal::LeaseNotFound)?;
        // One entry must be able to delete all keys of a lease. A key that is already attached adds nothing to them.
        if count >= EntryLimits::of(self.base)?.removed_keys
            && self.base.index_get(key)?.is_none_or(|(_, row)| row.lease() != lease)
        {
            return Err(Refusal::LeaseFull.into());
        }
        Ok(())
    }

    /// Checks that a transaction may read at `revision`.
    fn check_read(&self, revision: Revision) -> Result<(), Halt> {
        let base = self.base;
        let mut meta = self.meta;
        // Only an injected bug takes this branch. Members sweep at different times, so they would answer differently.
        if R::txn_reads_until_swept() {
            meta.compacted = Some(history::first_unswept(base, &meta)?).min(meta.compacted);
        }
        Ok(meta.check_read(revision, base.position().revision)?)
    }

    /// Looks up a key as the operations so far have left it.
    fn get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        match self.changes.get_key_value(key) {
            Some((key, record)) => Ok(record.clone().map(|record| (key.clone(), record.into()))),
            None => self.base.index_get(key),
        }
    }

    /// Answers a read in a transaction, and counts what it returns against the budget.
    fn read(&mut self, range: &Range, revision: Option<Revision>) -> Result<RangeOutcome, Halt> {
        let Evaluation { base, changes, budget, .. } = self;
        let keys = &range.keys;
        let load = |key: Key, row| -> Result<KeyValue, Halt> {
            budget.load(&key, &row, !range.keys_only)?;
            Ok(row.key_value(key, *base, !range.keys_only)?)
        };

        // A read of the latest state sees the earlier operations. If they changed its range, the engine's count is of
        // no use, and the keys are counted one by one.
        if revision.is_none() && changes.range::<[u8], _>(keys.bounds()).next().is_some() {
            let count = || changed(*base, changes, keys).try_fold(0, |count, row| row.map(|_| count + 1));
            return read_rows(range, changed(*base, changes, keys), load, count);
        }
        let revision = revision.unwrap_or(base.position().revision);
        read_rows(range, index_at(*base, keys, revision), load, || count_at(*base, keys, revision))
    }

    /// Evaluates a command that is a put in the encoding of level 1. Its lease is only a number, and its refusal is an
    /// outcome of level 1.
    pub(super) fn put_of_level_1(&mut self, put: &Put<impl Blob>) -> Result<kv::Outcome, Halt> {
        match self.only_put(put, LeaseId::NONE) {
            Err(Halt::Refused(Refusal::Store(refusal))) => Ok(kv::Outcome::Refused(refusal)),
            outcome => outcome,
        }
    }

    /// Evaluates a put that is the whole command. No later operation reads its key, so it bypasses the map of changes.
    fn only_put(&mut self, put: &Put<impl Blob>, lease: LeaseId) -> Result<kv::Outcome, Halt> {
        assert!(self.first_put.is_none() && self.changes.is_empty(), "the put is not alone");
        check_put(put)?;
        self.check_lease(lease, put.key.as_slice())?;
        let (kv, outcome) = self.put(put, lease)?;
        self.first_put = Some(kv);
        Ok(kv::Outcome::Put(outcome))
    }

    /// Returns the key's new record, adds the change to the history, and attaches the key to `lease`.
    fn put(&mut self, put: &Put<impl Blob>, lease: LeaseId) -> Result<(KeyValue, PutOutcome), Halt> {
        let old = self.get(put.key.as_slice())?;
        let uses_value = put.prev_kv || put.ignore_value;
        let mut found = None;
        if let Some((key, row)) = old.clone() {
            if uses_value {
                self.budget.load(&key, &row, true)?;
            }
            // A value that is stored apart costs a read, so it is loaded only if the put returns or keeps it.
            let has_value = uses_value || row.reference().is_none();
            found = Some(row.key_value(key, self.base, has_value)?);
        }

        let (kv, previous) = txn::put_over(found, put, self.journal.next.revision)?;
        let prev_kv = previous.filter(|_| put.prev_kv);
        self.journal.record::<R>(&kv.key, old.map(|(_, row)| row), Some(&kv.record));
        if lease != LeaseId::NONE {
            self.journal.rows.push(attachment(lease, &kv.key, true));
        }
        Ok((kv, PutOutcome { prev_kv }))
    }

    /// Evaluates a put among other operations, which see its change.
    fn put_in_txn(&mut self, put: &Put) -> Result<PutOutcome, Halt> {
        let (KeyValue { key, record }, outcome) = self.put(put, put.lease)?;
        self.changes.insert(key, Some(record));
        Ok(outcome)
    }

    /// Deletes the keys of a range, as the operations so far have left it.
    pub(super) fn delete(&mut self, delete: &Delete) -> Result<DeleteOutcome, Halt> {
        // A delete that is too large is refused before it has taken memory. The engine still counts the keys that
        // earlier operations have deleted, so each change so far raises the bound.
        let keys_max = self.budget.keys_left().saturating_add(self.changes.len() as u64);
        let is_range = !matches!(delete.keys, KeyRange::One(_));
        if is_range && self.budget.is_limited() && self.base.count(&delete.keys)? > keys_max {
            return Err(Refusal::TooManyKeys.into());
        }

        // The walk reads the changes, so the keys are collected first and removed afterwards.
        let mut found = Vec::new();
        let mut prev_kvs = Vec::new();
        for row in changed(self.base, &self.changes, &delete.keys) {
            let (key, row) = row?;
            self.budget.remove(&key)?;
            if delete.prev_kv {
                self.budget.load(&key, &row, true)?;
                prev_kvs.push(row.clone().key_value(key.clone(), self.base, true)?);
            }
            found.push((key, row));
        }
        let deleted = found.len() as u64;
        for (key, row) in found {
            self.remove(key, row);
        }
        Ok(DeleteOutcome { deleted, prev_kvs })
    }

    /// Deletes a key whose current row is `row`.
    fn remove(&mut self, key: Key, row: IndexRow) {
        self.journal.record::<R>(&key, Some(row), None);
        self.changes.insert(key, None);
    }
}

/// The keys of a range in `base` after these changes.
fn changed<'a>(
    base: &'a impl Tables,
    changes: &'a BTreeMap<Key, Option<Record>>,
    keys: &'a KeyRange,
) -> impl Iterator<Item = Indexed> {
    let mut stored = base.index_range(keys).peekable();
    let mut changes = changes.range::<[u8], _>(keys.bounds()).peekable();
    iter::from_fn(move || {
        loop {
            let Some((changed, _)) = changes.peek() else { return stored.next() };
            // A stored key before the next change comes first, and so does an error.
            if let Some(row) = stored.next_if(|row| !row.as_ref().is_ok_and(|(key, _)| key >= changed)) {
                return Some(row);
            }
            // The change hides the stored row of its key. A delete yields nothing in its place.
            stored.next_if(|row| row.as_ref().is_ok_and(|(key, _)| key == *changed));
            if let Some((key, Some(record))) = changes.next() {
                return Some(Ok((key.clone(), record.clone().into())));
            }
        }
    })
}
