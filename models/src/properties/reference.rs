//! The reference model of the store: what each command means, written without the store's code.
//!
//! The oracle applies the committed log to the production store a second time. That shows that replicas agree
//! with the log, but a bug in the store would occur both times. So the result is also compared with this
//! model, which has maps of keys and sessions and a revision, and follows etcd's rules. It shares only the
//! command and response types with the store, and covers every client command. [`crate::store::sequences`]
//! exercises the commands that the consensus models do not use.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use dkv::kv::{
    ClientId, Command, Compare, Delete, DeleteOutcome, Key, KeyRange, KeyValue, LeaseId, MemberNote, Op,
    Outcome, Put, PutOutcome, Range, RangeOutcome, Record, Refusal, Relation, Response, Revision,
    SESSION_TTL_ENTRIES, SimpleOp, SimpleOutcome, TXN_OPS_MAX, Target, Txn, TxnOp, TxnOpOutcome, TxnOutcome,
};
use dkv::raft::invariants::{Invariant, Verdict, ensure};
use dkv::raft::{Bytes, EntryId, NodeId};

use crate::inputs::commands::{self, View};

type Keys = BTreeMap<Vec<u8>, Record>;

/// An open session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Session {
    /// The index of the last entry that used the session.
    last_used: u64,
    /// The sequence number and the response of its last request.
    answered: Option<(u64, Response)>,
}

/// A naive store, against which the production store is compared.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReferenceStore {
    keys: Keys,
    revision: u64,
    /// Keyed by client id.
    sessions: BTreeMap<u64, Session>,
    ttl_entries: u64,
    notes: BTreeMap<NodeId, Bytes>,
}

impl ReferenceStore {
    /// Creates an empty store. A session expires once it has been unused for more than `ttl_entries` entries.
    #[must_use]
    pub fn new(ttl_entries: u64) -> ReferenceStore {
        let keys = Keys::new();
        let sessions = BTreeMap::new();
        let notes = BTreeMap::new();
        ReferenceStore { keys, revision: Revision::FIRST.0, sessions, ttl_entries, notes }
    }

    /// The number of keys and the number of sessions.
    #[must_use]
    pub fn len(&self) -> (usize, usize) {
        (self.keys.len(), self.sessions.len())
    }

    /// Applies the command at `index` and returns its response.
    pub fn apply(&mut self, index: u64, command: &Command) -> Response {
        let ttl_entries = self.ttl_entries;
        self.sessions.retain(|_, session| index - session.last_used <= ttl_entries);
        let Some(tag) = command.session else { return self.execute(index, &command.op) };
        let Some(session) = self.sessions.get_mut(&tag.client.0) else {
            return self.respond(Outcome::Refused(Refusal::SessionExpired));
        };
        session.last_used = index;

        // A retry of the last request gets the stored response. Older requests are refused.
        match &session.answered {
            Some((last, response)) if *last == tag.sequence => return response.clone(),
            Some((last, _)) if *last > tag.sequence => {
                return self.respond(Outcome::Refused(Refusal::SequenceTooOld));
            }
            Some(_) | None => {}
        }

        let response = self.execute(index, &command.op);
        // The command may have closed its own session.
        if let Some(session) = self.sessions.get_mut(&tag.client.0) {
            session.answered = Some((tag.sequence, response.clone()));
        }
        response
    }

    fn respond(&self, outcome: Outcome) -> Response {
        Response { revision: Revision(self.revision), outcome }
    }

    /// Executes the operation of the entry at `index`. The revision advances only if a key changes, and a refused
    /// operation changes no key.
    fn execute(&mut self, index: u64, op: &Op) -> Response {
        let before = self.keys.clone();
        let revision = self.revision;
        let mut step = Step { keys: &mut self.keys, before: &before, at: revision + 1, has_changed: false };
        let outcome = match op {
            Op::NoOp => Ok(Outcome::NoOp),
            Op::Note(MemberNote { member, known, note }) => {
                if self.notes.get(member) == known.as_ref() {
                    self.notes.insert(*member, note.clone());
                }
                Ok(Outcome::NoOp)
            }
            Op::Put(put) => step.put(put).map(Outcome::Put),
            Op::Del(delete) => Ok(Outcome::Deleted(step.delete(delete))),
            Op::Txn(txn) => malformed(txn).map_or_else(|| step.branch(txn, Step::any).map(Outcome::Txn), Err),
            Op::OpenSession => {
                self.sessions.insert(index, Session { last_used: index, answered: None });
                Ok(Outcome::SessionOpened { client: ClientId(index) })
            }
            Op::CloseSession { client } => {
                let closed = self.sessions.remove(&client.0);
                closed.map(|_| Outcome::SessionClosed).ok_or(Refusal::SessionExpired)
            }
        };

        let has_changed = step.has_changed;
        match outcome {
            Ok(outcome) => {
                self.revision += u64::from(has_changed);
                self.respond(outcome)
            }
            Err(refusal) => {
                self.keys = before;
                self.respond(Outcome::Refused(refusal))
            }
        }
    }

    /// The member metadata, which no response contains.
    #[must_use]
    pub fn notes(&self) -> &BTreeMap<NodeId, Bytes> {
        &self.notes
    }

    /// The result of a read of all keys.
    #[must_use]
    pub fn everything(&self) -> Vec<KeyValue> {
        self.keys.iter().map(|(key, record)| key_value(key, record)).collect()
    }
}

fn key_value(key: &[u8], record: &Record) -> KeyValue {
    KeyValue { key: Key::from(key), record: record.clone() }
}

/// The execution of one command.
struct Step<'a> {
    keys: &'a mut Keys,
    /// The keys before the command. Compares read these, even in a nested transaction.
    before: &'a Keys,
    /// The revision that the command's changes get.
    at: u64,
    has_changed: bool,
}

impl Step<'_> {
    /// Creates or updates a key. A put that keeps the old value or lease is refused if the key is missing.
    fn put(&mut self, put: &Put) -> Result<PutOutcome, Refusal> {
        if let Some(refusal) = contradiction(put) {
            return Err(refusal);
        }
        let found = self.keys.get(put.key.as_slice()).cloned();
        let record = match &found {
            None if put.ignore_value || put.ignore_lease => return Err(Refusal::KeyNotFound),
            None => Record {
                value: put.value.clone(),
                create_revision: Revision(self.at),
                mod_revision: Revision(self.at),
                version: 1,
                lease: put.lease,
            },
            Some(found) => Record {
                value: if put.ignore_value { found.value.clone() } else { put.value.clone() },
                create_revision: found.create_revision,
                mod_revision: Revision(self.at),
                version: found.version + 1,
                lease: if put.ignore_lease { found.lease } else { put.lease },
            },
        };

        self.has_changed = true;
        self.keys.insert(put.key.to_vec(), record);
        let prev_kv = found.filter(|_| put.prev_kv);
        Ok(PutOutcome { prev_kv: prev_kv.map(|found| key_value(put.key.as_slice(), &found)) })
    }

    /// Deletes the keys in the range. Deleting nothing is not a change.
    fn delete(&mut self, delete: &Delete) -> DeleteOutcome {
        let is_gone = |key: &Vec<u8>| delete.keys.contains(key);
        let gone: Vec<KeyValue> = self
            .keys
            .iter()
            .filter(|(key, _)| is_gone(key))
            .map(|(key, record)| key_value(key, record))
            .collect();
        self.keys.retain(|key, _| !is_gone(key));
        self.has_changed |= !gone.is_empty();
        let deleted = gone.len() as u64;
        DeleteOutcome { deleted, prev_kvs: if delete.prev_kv { gone } else { Vec::new() } }
    }

    /// Reads a range. The count includes the keys that the limit cuts off.
    fn read(&self, range: &Range) -> RangeOutcome {
        let mut kvs: Vec<KeyValue> = self
            .keys
            .iter()
            .filter(|(key, _)| range.keys.contains(key))
            .map(|(key, record)| key_value(key, record))
            .collect();
        let count = kvs.len() as u64;
        let is_cut = !range.count_only && range.limit > 0 && count > range.limit;
        if range.count_only {
            kvs.clear();
        } else if is_cut {
            kvs.truncate(usize::try_from(range.limit).expect("the limit is below the count"));
        }
        if range.keys_only {
            for kv in &mut kvs {
                kv.record.value = Bytes::default();
            }
        }
        RangeOutcome { kvs, more: is_cut, count }
    }

    fn branch<O, T>(
        &mut self,
        txn: &Txn<O>,
        execute: fn(&mut Self, &O) -> Result<T, Refusal>,
    ) -> Result<TxnOutcome<T>, Refusal> {
        let succeeded = txn.compares.iter().all(|compare| holds(compare, self.before));
        let taken = if succeeded { &txn.then } else { &txn.otherwise };
        let outcomes = taken.iter().map(|op| execute(self, op)).collect::<Result<_, Refusal>>()?;
        Ok(TxnOutcome { succeeded, outcomes })
    }

    fn any(&mut self, op: &TxnOp) -> Result<TxnOpOutcome, Refusal> {
        match op {
            TxnOp::Simple(op) => self.simple(op).map(TxnOpOutcome::Simple),
            TxnOp::Txn(inner) => self.branch(inner, Step::simple).map(TxnOpOutcome::Txn),
        }
    }

    fn simple(&mut self, op: &SimpleOp) -> Result<SimpleOutcome, Refusal> {
        match op {
            SimpleOp::Range(range) => Ok(SimpleOutcome::Range(self.read(range))),
            SimpleOp::Put(put) => self.put(put).map(SimpleOutcome::Put),
            SimpleOp::Delete(delete) => Ok(SimpleOutcome::Deleted(self.delete(delete))),
        }
    }
}

/// Returns the refusal for a put whose options contradict each other.
fn contradiction(put: &Put) -> Option<Refusal> {
    if put.ignore_value && !put.value.is_empty() {
        return Some(Refusal::ValueProvided);
    }
    (put.ignore_lease && put.lease.0 != 0).then_some(Refusal::LeaseProvided)
}

/// One operation of a flattened transaction branch. `at` is its index in the outer branch. `nested` is set within a
/// nested transaction: `true` for its `then` branch, and `false` for `otherwise`.
struct FlatOp<'a> {
    at: usize,
    nested: Option<bool>,
    op: &'a SimpleOp,
}

/// Returns the refusal for a transaction that is invalid, whatever the store holds and whichever branch is taken.
fn malformed(txn: &Txn) -> Option<Refusal> {
    let longest =
        |compares: &[Compare], then: usize, otherwise: usize| compares.len().max(then).max(otherwise);
    let outer = longest(&txn.compares, txn.then.len(), txn.otherwise.len());
    if outer > TXN_OPS_MAX {
        return Some(Refusal::TooManyOperations);
    }

    let lists = [&txn.then, &txn.otherwise];
    for op in lists.into_iter().flatten() {
        if let TxnOp::Txn(inner) = op
            && outer + longest(&inner.compares, inner.then.len(), inner.otherwise.len()) > TXN_OPS_MAX
        {
            return Some(Refusal::TooManyOperations);
        }
        let wrong = flatten(std::slice::from_ref(op)).iter().find_map(|flat| match flat.op {
            SimpleOp::Put(put) => contradiction(put),
            SimpleOp::Range(_) | SimpleOp::Delete(_) => None,
        });
        if wrong.is_some() {
            return wrong;
        }
    }

    let overlaps = |list: &Vec<TxnOp>| {
        let all = flatten(list);
        (0..all.len()).any(|i| (0..all.len()).any(|j| i != j && conflicts(&all[i], &all[j])))
    };
    lists.into_iter().any(overlaps).then_some(Refusal::DuplicateKey)
}

/// Lists the simple operations of a branch, including both branches of each nested transaction.
fn flatten(list: &[TxnOp]) -> Vec<FlatOp<'_>> {
    let mut all = Vec::new();
    for (at, op) in list.iter().enumerate() {
        match op {
            TxnOp::Simple(op) => all.push(FlatOp { at, nested: None, op }),
            TxnOp::Txn(inner) => {
                all.extend(inner.then.iter().map(|op| FlatOp { at, nested: Some(true), op }));
                all.extend(inner.otherwise.iter().map(|op| FlatOp { at, nested: Some(false), op }));
            }
        }
    }
    all
}

/// Whether `put` is a put and conflicts with `other` in one transaction.
fn conflicts(put: &FlatOp<'_>, other: &FlatOp<'_>) -> bool {
    let SimpleOp::Put(Put { key, .. }) = put.op else { return false };
    let is_same_txn = put.at == other.at;
    if is_same_txn && put.nested != other.nested {
        return false; // Only one branch of the nested transaction is taken.
    }
    match other.op {
        SimpleOp::Range(_) => false,
        SimpleOp::Put(other) => other.key == *key,
        // As in etcd, a put conflicts neither with an open-ended delete nor, if it is nested, with a delete in a later
        // nested transaction.
        SimpleOp::Delete(Delete { keys: KeyRange::From(_), .. }) => false,
        SimpleOp::Delete(Delete { keys, .. }) => {
            let is_later = put.nested.is_some() && other.nested.is_some() && other.at > put.at;
            !is_later && keys.contains(key)
        }
    }
}

/// Whether a compare holds for every key in its range. If the range has no key, it is evaluated for a missing one.
fn holds(compare: &Compare, keys: &Keys) -> bool {
    let mut named = keys.iter().filter(|(key, _)| compare.keys.contains(key)).peekable();
    match named.peek() {
        None => holds_of(compare, None),
        Some(_) => named.all(|(_, record)| holds_of(compare, Some(record))),
    }
}

/// Whether a comparison holds for one key. The version, revisions and lease of a missing key count as 0.
fn holds_of(compare: &Compare, record: Option<&Record>) -> bool {
    let number = |of: fn(&Record) -> u64| i128::from(record.map_or(0, of));
    let (left, right) = match (&compare.target, record) {
        // Every comparison with the value of a missing key fails.
        (Target::Value(_), None) => return false,
        (Target::Value(value), Some(record)) => return relates(compare.relation, &record.value, value),
        (Target::Version(right), _) => (number(|record| record.version), *right),
        (Target::CreateRevision(right), _) => (number(|record| record.create_revision.0), *right),
        (Target::ModRevision(right), _) => (number(|record| record.mod_revision.0), *right),
        (Target::Lease(LeaseId(right)), _) => (i128::from(record.map_or(0, |record| record.lease.0)), *right),
    };
    relates(compare.relation, &left, &i128::from(right))
}

fn relates<T: Ord>(relation: Relation, left: &T, right: &T) -> bool {
    match left.cmp(right) {
        Ordering::Less => matches!(relation, Relation::Less | Relation::NotEqual),
        Ordering::Equal => relation == Relation::Equal,
        Ordering::Greater => matches!(relation, Relation::Greater | Relation::NotEqual),
    }
}

/// Compares a store with the reference model: each response to the log, and the final contents.
pub(crate) fn check_store<'a>(
    responses: impl Iterator<Item = (EntryId, commands::Command, &'a Response)>,
    seen: &View,
) -> Verdict {
    let mut reference = ReferenceStore::new(SESSION_TTL_ENTRIES);
    for (at, command, response) in responses {
        let expected = reference.apply(at.index.0, &commands::store_command(command));
        ensure(*response == expected, Invariant::StateMachineSafety, || {
            format!(
                "the store answers {response:?} to the command at {at}, but the reference model answers {expected:?}"
            )
        })?;
    }

    let everything = reference.everything();
    let is_equal = seen
        .as_ref()
        .is_ok_and(|seen| !seen.more && seen.count == everything.len() as u64 && seen.kvs == everything);
    ensure(is_equal, Invariant::StateMachineSafety, || {
        format!("the store holds {seen:?}, but the reference model holds {everything:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts of the keys `a`, `b` and `c`, and deletes of every range between two of them.
    fn writes() -> Vec<SimpleOp> {
        let keys = ["a", "b", "c"];
        let puts = keys.map(|key| SimpleOp::Put(Put::new(key, "")));
        let pairs =
            keys.iter().flat_map(|from| keys.map(|until| KeyRange::Between((*from).into(), until.into())));
        let ranges = pairs.chain([KeyRange::One("b".into()), KeyRange::From("b".into())]);
        puts.into_iter().chain(ranges.map(|keys| SimpleOp::Delete(Delete::new(keys)))).collect()
    }

    /// All lists of `length` items from `of`.
    fn lists<T: Clone>(of: &[T], length: usize) -> Vec<Vec<T>> {
        (0..length).fold(vec![Vec::new()], |shorter, _| {
            let longer = |list: &Vec<T>| {
                of.iter().map(|last| [&list[..], std::slice::from_ref(last)].concat()).collect()
            };
            shorter.iter().flat_map::<Vec<Vec<T>>, _>(longer).collect()
        })
    }

    #[test]
    fn the_store_refuses_the_small_transactions_that_make_no_sense() {
        let writes = writes();
        let simple: Vec<TxnOp> = writes.iter().cloned().map(TxnOp::Simple).collect();
        let few = [0, 1, 7, 10].map(|at| writes[at].clone());
        let short: Vec<Vec<SimpleOp>> = (0..=2).flat_map(|length| lists(&few, length)).collect();
        let nested = short.iter().flat_map(|then| {
            let inner = |otherwise: &Vec<SimpleOp>| Txn {
                compares: Vec::new(),
                then: then.clone(),
                otherwise: otherwise.clone(),
            };
            short.iter().map(inner).map(TxnOp::Txn)
        });
        let any: Vec<TxnOp> = few.iter().cloned().map(TxnOp::Simple).chain(nested).collect();
        let mut counts = [0, 0];
        for then in lists(&simple, 4).into_iter().chain(lists(&any, 2)) {
            let txn = Txn { compares: Vec::new(), then, otherwise: Vec::new() };
            let expected = malformed(&txn);
            assert_eq!(txn.check().err(), expected, "{txn:?}");
            counts[usize::from(expected.is_some())] += 1;
        }
        assert!(counts.iter().all(|count| *count > 10_000), "{counts:?} are allowed, and refused");
    }
}
