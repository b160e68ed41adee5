//! Evaluates commands from level 2 on, without writing to the engine. The result is committed as one batch, or dropped if
//! the command is refused. The transactions of shards and the merges of links run their operations here too.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::iter;
use core::marker::PhantomData;

use super::command::{Command, Op, OpOutcome, Outcome, Refusal, Txn, TxnOutcome};
use super::cost::Budget;
use super::history::{self, ChangeId, count_at, index_at, read_rows};
use super::index::{IndexRow, Indexed, verdict};
use super::journal::Journal;
use super::leases::{Lease, LeaseChange, TTL_SECONDS_MAX, attachment};
use super::meta::{Level, Meta, members_digest};
use super::rules::{Rules, Shipped};
use super::tables::{RowChange, Tables};
use crate::kv::check::{TXN_OPS_CEILING, check_put};
use crate::kv::txn::{self, Changes};
use crate::kv::{
    self, Blob, Change, Delete, DeleteOutcome, EngineError, Key, KeyRange, KeyValue, LeaseId, Put,
    PutOutcome, Range, RangeOutcome, Record, Revision, SessionChange, View,
};
use crate::raft::{Bytes, EntryId, NodeId};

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

/// All that one entry changes. Every part of the state machine returns this, and writes nothing itself.
pub(crate) struct Effects {
    /// A put whose key precedes those in `changes`. Most entries have no other change, and so allocate no map.
    pub(super) first_put: Option<KeyValue>,
    pub(crate) changes: Changes,
    pub(crate) rows: Vec<RowChange>,
    pub(super) leases: Vec<LeaseChange>,
    /// The changes of sessions. `None` means that unused sessions expire, and nothing else.
    pub(super) sessions: Option<Vec<SessionChange>>,
    /// New metadata for one member.
    pub(super) note: Option<(NodeId, Bytes)>,
    /// The store's revision after the entry.
    pub(crate) revision: Revision,
}

impl Effects {
    /// Changes these rows of `view` and no key.
    pub(crate) fn of_rows(view: &impl View, rows: impl IntoIterator<Item = RowChange>) -> Effects {
        let changes = Changes(BTreeMap::new());
        let revision = view.position().revision;
        let rows = Vec::from_iter(rows);
        Effects { first_put: None, changes, rows, leases: Vec::new(), sessions: None, note: None, revision }
    }

    /// Adds the change of a key that follows all keys so far.
    pub(super) fn push(&mut self, change: Change) {
        match change {
            Change::Put(kv) if self.keys().next().is_none() => self.first_put = Some(kv),
            Change::Put(kv) => drop(self.changes.0.insert(kv.key, Some(kv.record))),
            Change::Delete(key) => drop(self.changes.0.insert(key, None)),
        }
    }

    /// The changed keys in ascending order, each with its new record unless it is deleted.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Key, Option<&Record>)> {
        let first = self.first_put.iter().map(|kv| (&kv.key, Some(&kv.record)));
        first.chain(self.changes.0.iter().map(|(key, record)| (key, record.as_ref())))
    }

    /// As [`keys`](Self::keys), for those that get an event. One that a transaction of level 1 creates and deletes gets none.
    pub(crate) fn keys_with_events(&self) -> impl Iterator<Item = (&Key, Option<&Record>)> {
        let logged: BTreeSet<&[u8]> = history::logged_keys(&self.rows).collect();
        self.keys().filter(move |(key, _)| logged.contains(&key[..]))
    }
}

/// A command in the middle of its evaluation.
pub(crate) struct Evaluation<'a, V, R> {
    base: &'a V,
    /// The record of each changed key, or `None` for a deleted one.
    changes: BTreeMap<Key, Option<Record>>,
    budget: Budget,
    first_put: Option<KeyValue>,
    meta: Meta,
    journal: Journal,
    leases: Vec<LeaseChange>,
    rules: PhantomData<R>,
}

impl<'a, V: Tables, R: Rules> Evaluation<'a, V, R> {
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
    pub(super) fn of_entry(base: &'a V, meta: Meta) -> Self {
        Evaluation { budget: Budget::of_entry(meta.level, base), ..Evaluation::new(base, meta) }
    }

    pub(crate) fn finish(mut self) -> Effects {
        self.end_revision();
        let Evaluation { changes, first_put, journal: Journal { mut rows, next }, leases, .. } = self;
        rows.extend(leases.iter().map(|change| change.to_change()));
        let changes = Changes(changes);
        let revision = Revision(next.revision.0 - 1);
        Effects { first_put, changes, rows, leases, sessions: None, note: None, revision }
    }

    /// Evaluates the command of entry `id`.
    pub(crate) fn command(&mut self, id: EntryId, command: &Command) -> Result<Outcome, Halt> {
        let base = self.base;
        let meta = self.meta;
        let latest = base.position().revision;
        let renewed = |id_of_lease, ttl_seconds| {
            LeaseChange::Renewed(Lease { id: id_of_lease, ttl_seconds, renewed: id.index, tick: meta.ticks })
        };
        match command {
            Command::Store(_) => unreachable!("`Machine::evaluate` routes the commands of level 1"),
            &Command::Raise { level, digest } => {
                if level > meta.level && R::raise_is_current(digest, members_digest(base.members())) {
                    // A store that never changed has lost no history.
                    let is_new = latest == Revision::FIRST && meta.level == Level::FIRST;
                    let complete = Meta { compacted: None, first_event: Revision::FIRST, ..meta };
                    self.set_meta(Meta { level, ..if is_new { complete } else { meta } });
                }
            }
            _ if meta.level < Level::HISTORY => return Err(Refusal::LevelTooLow.into()),
            Command::Put(put) => return self.only_put(put, put.lease).map(Outcome::Store),
            Command::Txn(txn) => return self.txn(txn).map(Outcome::Txn),
            &Command::Compact(revision) => {
                meta.check_read(revision, latest)?;
                if meta.compacted == Some(revision) {
                    return Err(Refusal::Compacted.into());
                }
                self.set_meta(Meta {
                    compacted: Some(revision),
                    first_event: meta.first_event.max(revision),
                    ..meta
                });
            }
            &Command::Grant { id, ttl_seconds } => {
                if id == LeaseId::NONE {
                    return Err(Refusal::LeaseNotFound.into());
                } else if !(1..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
                    return Err(Refusal::InvalidTtl.into());
                } else if Lease::get(base, id)?.is_some() {
                    return Err(Refusal::LeaseExists.into());
                }
                self.leases.push(renewed(id, ttl_seconds));
            }
            &Command::Revoke(id) => {
                Lease::get(base, id)?.ok_or(Refusal::LeaseNotFound)?;
                self.revoke(id)?;
            }
            Command::Renew(ids) => {
                let mut ttls = Vec::with_capacity(ids.len());
                for id in ids {
                    let lease = Lease::get(base, *id)?;
                    self.leases.extend(lease.map(|lease| renewed(lease.id, lease.ttl_seconds)));
                    ttls.push(lease.map_or(0, |lease| lease.ttl_seconds));
                }
                return Ok(Outcome::Renewed(ttls));
            }
            Command::Expire { term, leases } => {
                for &(lease, seen) in leases.iter().filter(|_| R::expiry_is_of_leader(*term, id.term)) {
                    // A lease that does not fit beside the earlier ones stays, and the leader proposes it again.
                    let fits = |keys| self.changes.is_empty() || keys < self.budget.keys_left();
                    if Lease::get(base, lease)?.is_some_and(|found| R::expiry_is_current(seen, found.renewed))
                        && Lease::counted_keys(base, lease)?.is_some_and(fits)
                    {
                        self.revoke(lease)?;
                    }
                }
            }
            &Command::Tick(count) => {
                if R::tick_is_current(count, meta.ticks) {
                    self.set_meta(Meta { ticks: meta.ticks + 1, ..meta });
                }
            }
            Command::Configure(setting) => self.journal.rows.push(setting.to_change(base)?),
            Command::ReadLease { .. } | Command::ReleaseReadLease(_) => {}
        }
        Ok(Outcome::Store(kv::Outcome::NoOp))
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

    /// A lease can always end, even one that got its keys before there was a limit.
    fn revoke(&mut self, id: LeaseId) -> Result<(), EngineError> {
        for key in Lease::keys(self.base, id) {
            if let Some((key, row)) = self.get(&key?)? {
                _ = self.budget.remove(&key);
                self.remove(key, row);
            }
            if !R::revoke_takes_one_revision() {
                self.end_revision();
            }
        }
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
                revision.map_or(Ok(()), |revision| self.check_read(revision))?;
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
        if count >= self.base.sizes().removed_keys_max
            && self.base.index_get(key)?.is_none_or(|(_, row)| row.lease() != lease)
        {
            return Err(Refusal::LeaseFull.into());
        }
        Ok(())
    }

    fn check_read(&self, revision: Revision) -> Result<(), Halt> {
        let base = self.base;
        let mut meta = self.meta;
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

    fn read(&mut self, range: &Range, revision: Option<Revision>) -> Result<RangeOutcome, Halt> {
        let Evaluation { base, changes, budget, .. } = self;
        let keys = &range.keys;
        let load = |key: Key, row| -> Result<KeyValue, Halt> {
            budget.load(&key, &row, !range.keys_only)?;
            Ok(row.key_value(key, *base, !range.keys_only)?)
        };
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
        let has_value = put.prev_kv || put.ignore_value;
        let mut found = None;
        if let Some((key, row)) = old.clone() {
            if has_value {
                self.budget.load(&key, &row, true)?;
            }
            let has_value = has_value || row.reference().is_none();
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

    pub(super) fn delete(&mut self, delete: &Delete) -> Result<DeleteOutcome, Halt> {
        // A delete that is too large is refused before it has taken memory.
        let keys_max = self.budget.keys_left().saturating_add(self.changes.len() as u64);
        let is_range = !matches!(delete.keys, KeyRange::One(_));
        if is_range && self.budget.is_limited() && self.base.count(&delete.keys)? > keys_max {
            return Err(Refusal::TooManyKeys.into());
        }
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
        found.into_iter().for_each(|(key, row)| self.remove(key, row));
        Ok(DeleteOutcome { deleted, prev_kvs })
    }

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
            if let Some(row) = stored.next_if(|row| !row.as_ref().is_ok_and(|(key, _)| key >= changed)) {
                return Some(row);
            }
            stored.next_if(|row| row.as_ref().is_ok_and(|(key, _)| key == *changed));
            if let Some((key, Some(record))) = changes.next() {
                return Some(Ok((key.clone(), record.clone().into())));
            }
        }
    })
}
