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
    /// The index of the last entry that named it.
    last_used: u64,
    /// The number of the last request, and what was answered.
    answered: Option<(u64, Response)>,
}

/// What was said so far comes to this.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReferenceStore {
    keys: Keys,
    revision: u64,
    /// By name.
    sessions: BTreeMap<u64, Session>,
    ttl_entries: u64,
    notes: BTreeMap<NodeId, Bytes>,
}

impl ReferenceStore {
    /// Nothing was said. A session ends when more than `ttl_entries` entries do not name it.
    #[must_use]
    pub fn new(ttl_entries: u64) -> ReferenceStore {
        let keys = Keys::new();
        let sessions = BTreeMap::new();
        let notes = BTreeMap::new();
        ReferenceStore { keys, revision: Revision::FIRST.0, sessions, ttl_entries, notes }
    }

    /// How many keys and sessions there are.
    #[must_use]
    pub fn len(&self) -> (usize, usize) {
        (self.keys.len(), self.sessions.len())
    }

    /// What the command at `index` is answered.
    pub fn apply(&mut self, index: u64, command: &Command) -> Response {
        let ttl_entries = self.ttl_entries;
        self.sessions.retain(|_, session| index - session.last_used <= ttl_entries);
        let Some(tag) = command.session else { return self.carry_out(index, &command.op) };
        let Some(session) = self.sessions.get_mut(&tag.client.0) else {
            return self.respond(Outcome::Refused(Refusal::SessionExpired));
        };
        session.last_used = index;
        match &session.answered {
            Some((last, response)) if *last == tag.sequence => return response.clone(),
            Some((last, _)) if *last > tag.sequence => {
                return self.respond(Outcome::Refused(Refusal::SequenceTooOld));
            }
            Some(_) | None => {}
        }
        let response = self.carry_out(index, &command.op);
        // It may just have closed itself.
        if let Some(session) = self.sessions.get_mut(&tag.client.0) {
            session.answered = Some((tag.sequence, response.clone()));
        }
        response
    }

    fn respond(&self, outcome: Outcome) -> Response {
        Response { revision: Revision(self.revision), outcome }
    }

    fn carry_out(&mut self, index: u64, op: &Op) -> Response {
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

    /// What is noted of members, which no client is told.
    #[must_use]
    pub fn notes(&self) -> &BTreeMap<NodeId, Bytes> {
        &self.notes
    }

    /// What a read of everything sees.
    #[must_use]
    pub fn everything(&self) -> Vec<KeyValue> {
        self.keys.iter().map(key_value).collect()
    }
}

fn key_value((key, record): (&Vec<u8>, &Record)) -> KeyValue {
    KeyValue { key: Key::from(key.as_slice()), record: record.clone() }
}

/// A command that is being carried out.
struct Step<'a> {
    keys: &'a mut Keys,
    /// What compares see.
    before: &'a Keys,
    /// The revision of what it changes.
    at: u64,
    has_changed: bool,
}

impl Step<'_> {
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
        Ok(PutOutcome { prev_kv: prev_kv.map(|found| key_value((&put.key.to_vec(), &found))) })
    }

    fn delete(&mut self, delete: &Delete) -> DeleteOutcome {
        let is_gone = |key: &Vec<u8>| delete.keys.contains(key);
        let gone: Vec<KeyValue> = self.keys.iter().filter(|(key, _)| is_gone(key)).map(key_value).collect();
        self.keys.retain(|key, _| !is_gone(key));
        self.has_changed |= !gone.is_empty();
        let deleted = gone.len() as u64;
        DeleteOutcome { deleted, prev_kvs: if delete.prev_kv { gone } else { Vec::new() } }
    }

    fn read(&self, range: &Range) -> RangeOutcome {
        let mut kvs: Vec<KeyValue> =
            self.keys.iter().filter(|(key, _)| range.keys.contains(key)).map(key_value).collect();
        let count = kvs.len() as u64;
        let is_cut = !range.count_only && range.limit > 0 && count > range.limit;
        if range.count_only {
            kvs.clear();
        } else if is_cut {
            kvs.truncate(usize::try_from(range.limit).expect("less than there are"));
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.record.value = Bytes::default());
        }
        RangeOutcome { kvs, more: is_cut, count }
    }

    fn branch<O, T>(
        &mut self,
        txn: &Txn<O>,
        carry_out: fn(&mut Self, &O) -> Result<T, Refusal>,
    ) -> Result<TxnOutcome<T>, Refusal> {
        let succeeded = txn.compares.iter().all(|compare| holds(compare, self.before));
        let taken = if succeeded { &txn.then } else { &txn.otherwise };
        let outcomes = taken.iter().map(|op| carry_out(self, op)).collect::<Result<_, Refusal>>()?;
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

/// Why a put makes no sense, whatever there is.
fn contradiction(put: &Put) -> Option<Refusal> {
    if put.ignore_value && !put.value.is_empty() {
        return Some(Refusal::ValueProvided);
    }
    (put.ignore_lease && put.lease.0 != 0).then_some(Refusal::LeaseProvided)
}

/// One step of a transaction, and where it is said: the position in the outer list, and in which list of a nested one.
struct Said<'a> {
    at: usize,
    nested: Option<bool>,
    op: &'a SimpleOp,
}

/// Why a transaction makes no sense, whatever there is and whichever of its lists is taken.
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
        let wrong = said(std::slice::from_ref(op)).iter().find_map(|said| match said.op {
            SimpleOp::Put(put) => contradiction(put),
            SimpleOp::Range(_) | SimpleOp::Delete(_) => None,
        });
        if wrong.is_some() {
            return wrong;
        }
    }
    let overlaps = |list: &Vec<TxnOp>| {
        let all = said(list);
        (0..all.len()).any(|i| (0..all.len()).any(|j| i != j && excludes(&all[i], &all[j])))
    };
    lists.into_iter().any(overlaps).then_some(Refusal::DuplicateKey)
}

fn said(list: &[TxnOp]) -> Vec<Said<'_>> {
    let mut all = Vec::new();
    for (at, op) in list.iter().enumerate() {
        match op {
            TxnOp::Simple(op) => all.push(Said { at, nested: None, op }),
            TxnOp::Txn(inner) => {
                all.extend(inner.then.iter().map(|op| Said { at, nested: Some(true), op }));
                all.extend(inner.otherwise.iter().map(|op| Said { at, nested: Some(false), op }));
            }
        }
    }
    all
}

/// Whether one transaction cannot have both `put`, if it is one, and `other`.
fn excludes(put: &Said<'_>, other: &Said<'_>) -> bool {
    let SimpleOp::Put(Put { key, .. }) = put.op else { return false };
    let is_same_txn = put.at == other.at;
    if is_same_txn && put.nested != other.nested {
        return false; // Only one of the lists is taken.
    }
    match other.op {
        SimpleOp::Range(_) => false,
        SimpleOp::Put(other) => other.key == *key,
        // A range without an end overlaps with nothing; nor does, as in etcd, what a later nested transaction deletes.
        SimpleOp::Delete(Delete { keys: KeyRange::From(_), .. }) => false,
        SimpleOp::Delete(Delete { keys, .. }) => {
            let is_later = put.nested.is_some() && other.nested.is_some() && other.at > put.at;
            !is_later && keys.contains(key)
        }
    }
}

/// Whether it holds of all keys that it names; if there is none, of one that is missing.
fn holds(compare: &Compare, keys: &Keys) -> bool {
    let mut named = keys.iter().filter(|(key, _)| compare.keys.contains(key)).peekable();
    match named.peek() {
        None => holds_of(compare, None),
        Some(_) => named.all(|(_, record)| holds_of(compare, Some(record))),
    }
}

fn holds_of(compare: &Compare, record: Option<&Record>) -> bool {
    let number = |of: fn(&Record) -> u64| i128::from(record.map_or(0, of));
    let (left, right) = match (&compare.target, record) {
        // It is in no relation to anything.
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

/// Judges what a store made of a log: every response in turn, and what it holds at the end.
pub(crate) fn check_store<'a>(
    responses: impl Iterator<Item = (EntryId, commands::Command, &'a Response)>,
    seen: &View,
) -> Verdict {
    let mut meaning = ReferenceStore::new(SESSION_TTL_ENTRIES);
    for (at, command, response) in responses {
        let expected = meaning.apply(at.index.0, &commands::meaning(command));
        ensure(*response == expected, Invariant::StateMachineSafety, || {
            format!(
                "the store answers {response:?} to the command at {at}, but the reference model answers {expected:?}"
            )
        })?;
    }
    let everything = meaning.everything();
    let is_as_meant = seen
        .as_ref()
        .is_ok_and(|seen| !seen.more && seen.count == everything.len() as u64 && seen.kvs == everything);
    ensure(is_as_meant, Invariant::StateMachineSafety, || {
        format!("the store holds {seen:?}, but the reference model holds {everything:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every write of few keys: to `a`, `b` and `c`, and to every range between two of them.
    fn writes() -> Vec<SimpleOp> {
        let keys = ["a", "b", "c"];
        let puts = keys.map(|key| SimpleOp::Put(Put::new(key, "")));
        let pairs =
            keys.iter().flat_map(|from| keys.map(|until| KeyRange::Between((*from).into(), until.into())));
        let ranges = pairs.chain([KeyRange::One("b".into()), KeyRange::From("b".into())]);
        puts.into_iter().chain(ranges.map(|keys| SimpleOp::Delete(Delete::new(keys)))).collect()
    }

    /// All lists of so many of these.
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
            let meant = malformed(&txn);
            assert_eq!(txn.check().err(), meant, "{txn:?}");
            counts[usize::from(meant.is_some())] += 1;
        }
        assert!(counts.iter().all(|count| *count > 10_000), "{counts:?} are allowed, and refused");
    }
}
