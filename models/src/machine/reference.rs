//! A deliberately naive state machine. It keeps a full map for every revision and a list of all events, and forgets
//! nothing. The root package's tests use this file too.
//!
//! Two things are not restated, because they have tests of their own: [`Store`] applies the commands of level 1, and
//! [`check_txn`] validates transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkv::kv::{
    self, Compare, DeleteOutcome, Key, KeyRange, KeyValue, LeaseId, Put, PutOutcome, Range, RangeOutcome,
    Record, Relation, Revision, Store, Target,
};
use dkv::machine::{
    Command, Level, Op, OpOutcome, Outcome, Refusal, Setting, Settings, TTL_SECONDS_MAX, Txn, TxnOutcome,
    check_txn, members_digest,
};
use dkv::raft::{Bytes, EntryId, Index};

pub(crate) const IN_MEMORY: &str = "an engine in memory does not fail";

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Change {
    pub(crate) revision: Revision,
    pub(crate) key: Key,
    /// The new record. A delete has none.
    pub(crate) record: Option<Record>,
    /// The record that the change replaces, as it was at the previous revision.
    pub(crate) previous: Option<Record>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Reference {
    /// The latest keys, the sessions and the member metadata.
    pub(crate) store: Store,
    /// The keys at each revision, from 0 up.
    states: Vec<BTreeMap<Key, Record>>,
    pub(crate) events: Vec<Change>,
    pub(crate) level: Level,
    pub(crate) compacted: Option<Revision>,
    pub(crate) first_event: Revision,
    pub(crate) ticks: u64,
    /// The time to live of each lease, the entry of its last renewal, and the lease clock at that entry.
    pub(crate) leases: BTreeMap<LeaseId, (u64, Index, u64)>,
    attached: BTreeMap<Key, LeaseId>,
    /// The attached keys that were put with their lease at level 3. Only they count towards a lease's limit.
    counted: BTreeSet<Key>,
    /// From level 3 on, how many short keys an entry may delete and a lease may hold.
    pub(crate) keys_max: usize,
    pub(crate) settings: Settings,
}

impl Reference {
    pub(crate) fn new() -> Reference {
        Reference {
            store: Store::default(),
            states: vec![BTreeMap::new(); 2],
            events: Vec::new(),
            level: Level::FIRST,
            compacted: Some(Revision(1)),
            first_event: Revision(2),
            ticks: 0,
            leases: BTreeMap::new(),
            attached: BTreeMap::new(),
            counted: BTreeSet::new(),
            keys_max: usize::MAX,
            settings: Settings::default(),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.states.len() as u64 - 1)
    }

    pub(crate) fn keys_of(&self, lease: LeaseId) -> Vec<Key> {
        self.attached.iter().filter(|(_, id)| **id == lease).map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn range(&self, keys: &KeyRange, revision: Revision) -> Vec<KeyValue> {
        let found = self.states[revision.0 as usize].iter().filter(|(key, _)| keys.contains(key));
        found.map(|(key, record)| KeyValue { key: key.clone(), record: record.clone() }).collect()
    }

    pub(crate) fn read(&self, range: &Range, revision: Revision) -> RangeOutcome {
        let mut kvs = self.range(&range.keys, revision);
        let count = kvs.len() as u64;
        if range.count_only {
            return RangeOutcome { kvs: Vec::new(), more: false, count };
        }
        let more = range.limit > 0 && count > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.record.value = Bytes::default());
        }
        RangeOutcome { kvs, more, count }
    }

    /// Applies an entry. A refused command changes nothing but the applied position.
    pub(crate) fn apply(&mut self, id: EntryId, command: &Command) -> Outcome {
        let before = self.clone();
        let mut result = match command {
            Command::Store(command) => Ok(Outcome::Store(self.apply_level_1(id, command))),
            _ => self.execute(id, command),
        };

        // The limit on deletes spares revocations and expiries, because a lease must always be able to end.
        let is_limited =
            matches!(command, Command::Store(_) | Command::Txn(_)) && self.level >= Level::QUEUES;
        if is_limited && self.deletes_since(before.events.len()) > self.keys_max {
            result = Err(Refusal::TooManyKeys);
        }
        let outcome = result.unwrap_or_else(|refusal| {
            *self = before;
            Outcome::Refused(refusal)
        });

        if self.store.applied() != id {
            self.update_store(id);
        }
        // Level 1 keeps no history, as if every revision were compacted at once.
        if self.level == Level::FIRST {
            self.compacted = Some(self.revision());
            self.first_event = self.revision().next();
        }
        outcome
    }

    /// Copies the latest keys into the store of level 1, after an entry that this store has not applied itself.
    fn update_store(&mut self, id: EntryId) {
        self.store.advance(id).expect(IN_MEMORY);
        let mut content = self.store.snapshot().expect(IN_MEMORY);
        content.position.revision = self.revision();
        content.keys = self.range(&KeyRange::all(), self.revision());
        self.store.restore(content).expect(IN_MEMORY);
    }

    fn deletes_since(&self, first_event: usize) -> usize {
        self.events[first_event..].iter().filter(|change| change.record.is_none()).count()
    }

    fn counted_keys(&self, lease: LeaseId) -> usize {
        self.counted.iter().filter(|key| self.attached[*key] == lease).count()
    }

    /// Lets the store of level 1 apply a command, and derives the events from the difference. They are its net
    /// changes, in the order of the operations, then of the keys.
    fn apply_level_1(&mut self, id: EntryId, command: &kv::Command) -> kv::Outcome {
        let outcome = self.store.apply(id, command).expect(IN_MEMORY).outcome;
        let revision = self.store.revision();
        if revision > self.revision() {
            let old = self.states[self.states.len() - 1].clone();
            let keys = self.store.snapshot().expect(IN_MEMORY).keys;
            let new: BTreeMap<Key, Record> = keys.into_iter().map(|kv| (kv.key, kv.record)).collect();
            self.states.push(old.clone());
            let mut keys = Vec::from_iter(old.keys().chain(new.keys()).collect::<BTreeSet<&Key>>());
            let ops = executed_ops(command, &outcome);
            keys.sort_by_key(|key| {
                let mut writers = (0..ops.len()).filter(|at| match ops[*at] {
                    kv::SimpleOp::Put(put) => put.key.as_slice() == key.as_slice(),
                    kv::SimpleOp::Delete(delete) => delete.keys.contains(key),
                    kv::SimpleOp::Range(_) => false,
                });

                // A key that exists afterwards sorts by its last writer, and a deleted key by its first.
                if new.contains_key(*key) { writers.next_back() } else { writers.next() }
            });
            for key in keys {
                if old.get(key) != new.get(key) {
                    self.write(revision, key, new.get(key).cloned());
                }
            }
        }
        outcome
    }

    /// Changes a key in `revision`, which is the latest revision or the next.
    fn write(&mut self, revision: Revision, key: &Key, record: Option<Record>) {
        let at = revision.0 as usize;
        if at == self.states.len() {
            self.states.push(self.states[at - 1].clone());
        }

        // A key leaves its lease when it is deleted, or put with another lease or none.
        if self.attached.get(key) != record.as_ref().map(|record| &record.lease) {
            self.attached.remove(key);
            self.counted.remove(key);
        }
        let replaced = match record.clone() {
            Some(record) => self.states[at].insert(key.clone(), record),
            None => self.states[at].remove(key),
        };
        let previous = replaced.and(self.states[at - 1].get(key).cloned());
        self.events.push(Change { revision, key: key.clone(), record, previous });
    }

    /// Executes any command but those of level 1. After a refusal, the caller restores the state.
    fn execute(&mut self, id: EntryId, command: &Command) -> Result<Outcome, Refusal> {
        let latest = self.revision();
        match *command {
            Command::Raise { level, digest } => {
                // The level never falls. Another digest means that the member metadata has changed since the decision.
                if level > self.level && digest == members_digest(self.store.members()) {
                    self.raise(level);
                }
            }
            _ if self.level == Level::FIRST => return Err(Refusal::LevelTooLow),
            Command::Put(ref put) => {
                let txn = Txn { compares: vec![], then: vec![Op::Put(put.clone())], otherwise: vec![] };
                check_txn(&txn).map_err(Refusal::Store)?;
                self.check_lease(put)?;
                return Ok(Outcome::Store(kv::Outcome::Put(self.put(put, latest)?)));
            }
            Command::Txn(ref txn) => {
                check_txn(txn).map_err(Refusal::Store)?;
                self.check_path(txn)?;
                return self.run(txn, latest).map(Outcome::Txn);
            }
            Command::Compact(revision) => self.compact(revision)?,
            Command::Grant { id: lease, ttl_seconds } => self.grant(lease, ttl_seconds, id.index)?,
            Command::Revoke(lease) if !self.leases.contains_key(&lease) => {
                return Err(Refusal::LeaseNotFound);
            }
            Command::Revoke(lease) => self.revoke(lease),
            Command::Renew(ref leases) => {
                let ttls = leases.iter().map(|lease| self.renew(*lease, id.index));
                return Ok(Outcome::Renewed(ttls.collect()));
            }
            // A deposed leader may have missed renewals, so its expiry has no effect.
            Command::Expire { term, .. } if term != id.term => {}
            Command::Expire { ref leases, .. } => self.expire(leases),
            // Two leaders may propose the same tick. Only the first one counts.
            Command::Tick(count) => self.ticks += u64::from(count == self.ticks),
            Command::Configure(ref setting) => self.configure(setting.clone()),
            Command::ReadLease { .. } | Command::ReleaseReadLease(_) => {}
            _ => panic!("the reference lacks {command:?}"),
        }
        Ok(Outcome::Store(kv::Outcome::NoOp))
    }

    fn raise(&mut self, level: Level) {
        self.level = level;
        // A store that was never written has lost no history.
        if self.revision() == Revision::FIRST {
            self.compacted = None;
            self.first_event = Revision::FIRST;
        }
    }

    fn compact(&mut self, revision: Revision) -> Result<(), Refusal> {
        if revision > self.revision() {
            return Err(Refusal::FutureRevision);
        }
        if Some(revision) <= self.compacted {
            return Err(Refusal::Compacted);
        }
        self.compacted = Some(revision);
        self.first_event = self.first_event.max(revision);
        Ok(())
    }

    fn grant(&mut self, lease: LeaseId, ttl_seconds: u64, index: Index) -> Result<(), Refusal> {
        if lease == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound);
        }
        if ttl_seconds == 0 || ttl_seconds > TTL_SECONDS_MAX {
            return Err(Refusal::InvalidTtl);
        }
        if self.leases.contains_key(&lease) {
            return Err(Refusal::LeaseExists);
        }
        self.leases.insert(lease, (ttl_seconds, index, self.ticks));
        Ok(())
    }

    /// Returns the lease's time to live, or 0 if it does not exist.
    fn renew(&mut self, lease: LeaseId, index: Index) -> u64 {
        let Some((ttl_seconds, renewed, tick)) = self.leases.get_mut(&lease) else { return 0 };
        *renewed = index;
        *tick = self.ticks;
        *ttl_seconds
    }

    /// Ends these leases. Each comes with the last renewal that the leader had seen.
    fn expire(&mut self, leases: &[(LeaseId, Index)]) {
        let first_event = self.events.len();
        for (lease, seen) in leases {
            // From level 3 on, a lease that would take the entry to its limit of deletes is left for a later entry.
            // The first lease with keys always fits, or it could never end.
            let deleted = self.deletes_since(first_event);
            let fits = deleted == 0
                || self.level < Level::QUEUES
                || deleted + self.counted_keys(*lease) < self.keys_max;
            // A renewal that has overtaken the expiry keeps the lease.
            let is_current = self.leases.get(lease).is_some_and(|(_, renewed, _)| renewed == seen);
            if is_current && fits {
                self.revoke(*lease);
            }
        }
    }

    fn configure(&mut self, setting: Setting) {
        let settings = &mut self.settings;
        match setting {
            Setting::AutoReplace(is_on) => settings.auto_replace = is_on,
            Setting::DeadAfterMillis(millis) => settings.dead_after = Duration::from_millis(millis),
            Setting::OpenJoin(is_on) => settings.open_join = is_on,
            Setting::LeaderRegion(region) => settings.leader_region = region,
            Setting::ReadLeaseMillis(millis) => {
                settings.read_lease = Duration::from_millis(millis.min(5000).into())
            }
            Setting::EntryLimits(limits) => {
                settings.entry_limits = limits;
                self.keys_max = self.keys_max.min(limits.removed_keys as usize);
            }
            _ => panic!("the reference lacks {setting:?}"),
        }
        settings.longest_read_lease = settings.longest_read_lease.max(settings.read_lease);
    }

    /// Ends a lease, and deletes all its keys in one revision.
    fn revoke(&mut self, lease: LeaseId) {
        let revision = self.revision().next();
        for key in self.keys_of(lease) {
            self.write(revision, &key, None);
        }
        self.leases.remove(&lease);
    }

    /// The lease of a put must exist. A full lease accepts only a key that it has already.
    fn check_lease(&self, &Put { ref key, lease, .. }: &Put) -> Result<(), Refusal> {
        let old = self.range(&KeyRange::One(key.clone()), self.revision()).pop();
        if lease == LeaseId::NONE {
            Ok(())
        } else if !self.leases.contains_key(&lease) {
            Err(Refusal::LeaseNotFound)
        } else if self.counted_keys(lease) >= self.keys_max && old.is_none_or(|kv| kv.record.lease != lease) {
            Err(Refusal::LeaseFull)
        } else {
            Ok(())
        }
    }

    /// Whether a compare holds for every key in its range.
    fn holds(&self, Compare { keys, target, relation }: &Compare, revision: Revision) -> bool {
        let mut records: Vec<_> = self.range(keys, revision).into_iter().map(|kv| kv.record).collect();

        // As in etcd, a missing key fails every compare of its value, and counts as zero in the others.
        if records.is_empty() {
            if matches!(target, Target::Value(_)) {
                return false;
            }
            records.push(Record { version: 0, ..Record::created("".into(), LeaseId::NONE, Revision(0)) });
        }
        records.iter().all(|record| {
            let ordering = match target {
                Target::Value(value) => record.value.cmp(value),
                Target::Version(number) => record.version.cast_signed().cmp(number),
                Target::CreateRevision(number) => record.create_revision.0.cast_signed().cmp(number),
                Target::ModRevision(number) => record.mod_revision.0.cast_signed().cmp(number),
                Target::Lease(lease) => record.lease.cmp(lease),
            };
            match relation {
                Relation::Equal => ordering.is_eq(),
                Relation::NotEqual => ordering.is_ne(),
                Relation::Less => ordering.is_lt(),
                Relation::Greater => ordering.is_gt(),
            }
        })
    }

    /// Whether the compares succeed at `revision`, and the operations that then run.
    fn branch<'a>(&self, txn: &'a Txn, revision: Revision) -> (bool, &'a [Op]) {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare, revision));
        (succeeded, if succeeded { &txn.then } else { &txn.otherwise })
    }

    /// The operations of the branches that a transaction takes.
    fn path<'a>(&self, txn: &'a Txn) -> Vec<&'a Op> {
        let (_, ops) = self.branch(txn, self.revision());
        ops.iter()
            .flat_map(|op| if let Op::Txn(nested) = op { self.path(nested) } else { vec![op] })
            .collect()
    }

    /// Checks the operations that a transaction would run against the state before it. A refusal of a put takes
    /// precedence over one of a read.
    fn check_path(&self, txn: &Txn) -> Result<(), Refusal> {
        for op in self.path(txn) {
            let Op::Put(put) = op else { continue };
            let is_missing = self.range(&KeyRange::One(put.key.clone()), self.revision()).is_empty();
            if is_missing && (put.ignore_value || put.ignore_lease) {
                return Err(Refusal::Store(kv::Refusal::KeyNotFound));
            }
            self.check_lease(put)?;
        }
        self.path(txn).into_iter().try_for_each(|op| match *op {
            Op::Range(_, Some(revision)) if revision > self.revision() => Err(Refusal::FutureRevision),
            Op::Range(_, Some(revision)) if Some(revision) < self.compacted => Err(Refusal::Compacted),
            _ => Ok(()),
        })
    }

    /// Runs a transaction that began at revision `base`.
    fn run(&mut self, txn: &Txn, base: Revision) -> Result<TxnOutcome, Refusal> {
        let (succeeded, ops) = self.branch(txn, base);
        let mut outcomes = Vec::new();
        for op in ops {
            outcomes.push(match op {
                Op::Range(range, at) => OpOutcome::Range(self.read(range, at.unwrap_or(self.revision()))),
                Op::Put(put) => OpOutcome::Put(self.put(put, base)?),
                Op::Delete(delete) => {
                    let found = self.range(&delete.keys, self.revision());
                    for kv in &found {
                        self.write(base.next(), &kv.key, None);
                    }
                    let deleted = found.len() as u64;
                    let prev_kvs = if delete.prev_kv { found } else { Vec::new() };
                    OpOutcome::Deleted(DeleteOutcome { deleted, prev_kvs })
                }
                Op::Txn(nested) => OpOutcome::Txn(self.run(nested, base)?),
                _ => panic!("the reference lacks {op:?}"),
            });
        }
        Ok(TxnOutcome { succeeded, outcomes })
    }

    /// Puts a key in the revision after `base`.
    fn put(&mut self, put: &Put, base: Revision) -> Result<PutOutcome, Refusal> {
        let key = Key::from(&put.key);
        let old = self.range(&KeyRange::One(put.key.clone()), self.revision()).pop();
        let record = match &old {
            None if put.ignore_value || put.ignore_lease => {
                return Err(Refusal::Store(kv::Refusal::KeyNotFound));
            }
            None => Record::created(put.value.clone(), put.lease, base.next()),
            Some(KeyValue { record: old, .. }) => Record {
                value: if put.ignore_value { old.value.clone() } else { put.value.clone() },
                create_revision: old.create_revision,
                mod_revision: base.next(),
                version: old.version + 1,
                lease: if put.ignore_lease { old.lease } else { put.lease },
            },
        };
        self.write(base.next(), &key, Some(record));
        if put.lease != LeaseId::NONE {
            if self.level >= Level::QUEUES {
                self.counted.insert(key.clone());
            }
            self.attached.insert(key, put.lease);
        }
        Ok(PutOutcome { prev_kv: old.filter(|_| put.prev_kv) })
    }
}

/// The operations that a transaction of level 1 ran, according to its outcome.
fn executed_ops<'a>(command: &'a kv::Command, outcome: &kv::Outcome) -> Vec<&'a kv::SimpleOp> {
    let (kv::Op::Txn(txn), kv::Outcome::Txn(outcome)) = (&command.op, outcome) else { return Vec::new() };
    let mut ops = Vec::new();
    for pair in if outcome.succeeded { &txn.then } else { &txn.otherwise }.iter().zip(&outcome.outcomes) {
        match pair {
            (kv::TxnOp::Simple(op), _) => ops.push(op),
            (kv::TxnOp::Txn(nested), kv::TxnOpOutcome::Txn(ran)) => {
                ops.extend(if ran.succeeded { &nested.then } else { &nested.otherwise });
            }
            (kv::TxnOp::Txn(_), kv::TxnOpOutcome::Simple(_)) => {
                unreachable!("outcomes mirror the operations")
            }
        }
    }
    ops
}
