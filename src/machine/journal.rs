//! Derives the rows that go with the changes of one entry: history, and the detachment of keys from leases.

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::history::{self, ChangeId};
use super::leases::attachment;
use super::rules::Rules;
use super::tables::{RowChange, TableEngine};
use crate::kv::{
    Batch, Blob, Change, Engine, EngineError, KeyRange, KeyValue, LeaseId, Members, Position, Put, Record,
    Revision, SessionChange, Sessions, SimpleOp, Snapshot, Txn, TxnOp, View,
};
use crate::raft::EntryId;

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
    pub(super) fn record<R: Rules>(&mut self, key: &[u8], old: Option<Record>, new: Option<&Record>) {
        let lease = |record: Option<&Record>| record.map_or(LeaseId::NONE, |record| record.lease);
        let (before, after) = (lease(old.as_ref()), lease(new));
        if before != LeaseId::NONE && before != after && (new.is_none() || R::put_detaches_old_lease()) {
            self.rows.push(attachment(before, key, false));
        }
        if old.is_some() || new.is_some() {
            history::log(&mut self.rows, self.next, key, old, new.is_none());
            self.next.sequence += 1;
        }
    }
}

/// The keys that each put and delete of a transaction of level 1 will write in `view`, in the order of the operations.
pub(super) fn writes_in_order(txn: &Txn, view: &impl View) -> Result<Vec<KeyRange>, EngineError> {
    let mut ops: Vec<&SimpleOp> = Vec::new();
    for op in branch(txn, view)? {
        match op {
            TxnOp::Simple(op) => ops.push(op),
            TxnOp::Txn(nested) => ops.extend(branch(nested, view)?),
        }
    }
    let writes = ops.into_iter().filter_map(|op| match op {
        SimpleOp::Put(put) => Some(KeyRange::One(put.key.clone())),
        SimpleOp::Delete(delete) => Some(delete.keys.clone()),
        SimpleOp::Range(_) => None,
    });
    Ok(writes.collect())
}

fn branch<'a, O>(txn: &'a Txn<O>, view: &impl View) -> Result<&'a [O], EngineError> {
    for compare in &txn.compares {
        if !compare.holds(view)? {
            return Ok(&txn.otherwise);
        }
    }
    Ok(&txn.then)
}

/// An engine that adds the rows to each batch of a [`Store`](crate::kv::Store), which applies the commands of level 1.
pub(super) struct Journaled<'a, E, R> {
    pub(super) engine: &'a mut E,
    pub(super) keeps_history: bool,
    /// The [writes](writes_in_order) of the command. The store sorts a batch by key, but events follow the operations.
    pub(super) writes: Vec<KeyRange>,
    pub(super) rules: PhantomData<R>,
}

impl<E: View, R> View for Journaled<'_, E, R> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.engine.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.engine.range(keys)
    }

    fn sessions(&self) -> &Sessions {
        self.engine.sessions()
    }

    fn members(&self) -> &Members {
        self.engine.members()
    }

    fn position(&self) -> Position {
        self.engine.position()
    }
}

impl<E: TableEngine, R: Rules> Engine for Journaled<'_, E, R> {
    type View = E::View;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        if !self.keeps_history {
            return self.engine.commit(batch);
        }
        let Batch { changes, sessions, note, position } = batch;
        let (mut changes, mut journal) = (Vec::from_iter(changes), Journal::new(position.revision));
        if self.writes.len() > 1 {
            // A key that survives got its record from the last write, and one that is gone went with the first.
            changes.sort_by_cached_key(|change| match change {
                Change::Put(kv) => self.writes.iter().rposition(|keys| keys.contains(&kv.key)),
                Change::Delete(key) => self.writes.iter().position(|keys| keys.contains(key)),
            });
        }
        for change in &changes {
            let (key, new) = match change {
                Change::Put(KeyValue { key, record }) => (key, Some(record)),
                Change::Delete(key) => (key, None),
            };
            journal.record::<R>(key, self.get(key)?.map(|old| old.record), new);
        }
        self.engine.commit_all(Batch { changes, sessions, note, position }, journal.rows)
    }

    /// Looks the key up once instead of twice.
    fn commit_put<B: Blob>(
        &mut self,
        put: &Put<B>,
        sessions: Vec<SessionChange>,
        position: Position,
    ) -> Result<(), EngineError> {
        if !self.keeps_history {
            return self.engine.commit_put(put, sessions, position);
        }
        let mut record = Record::created(put.value.to_value(), put.lease, position.revision);
        let (key, old) = match self.get(put.key.as_slice())? {
            Some(KeyValue { key, record: old }) => {
                (record.create_revision, record.version) = (old.create_revision, old.version + 1);
                (key, Some(old))
            }
            None => (put.key.to_key(), None),
        };
        let mut journal = Journal::new(position.revision);
        journal.record::<R>(&key, old, Some(&record));
        let changes = [Change::Put(KeyValue { key, record })];
        self.engine.commit_all(Batch { changes, sessions, note: None, position }, journal.rows)
    }

    fn view(&self) -> E::View {
        self.engine.view()
    }

    fn durable_applied(&self) -> EntryId {
        self.engine.durable_applied()
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.engine.replace(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::codec::to_bytes;
    use crate::kv::fixture::put;
    use crate::kv::{self, Delete};
    use crate::machine::{Command, Level, Machine, members_digest};
    use crate::raft::{Index, Term};

    #[test]
    fn a_transaction_of_level_1_has_its_events_in_the_order_of_its_operations() {
        let delete = SimpleOp::from(Delete::new(KeyRange::One("b".into())));
        let nested = Txn { compares: vec![], then: vec![delete], otherwise: vec![] };
        let put_step = |key| SimpleOp::from(put(key, "1")).into();
        let then = vec![put_step("c"), TxnOp::Txn(nested), put_step("a")];
        let commands: [Command; 3] = [
            Command::Raise { level: Level::HISTORY, digest: members_digest(&Members::default()) },
            kv::Command::new(put("b", "1").into()).into(),
            kv::Command::new(kv::Op::Txn(Txn { compares: vec![], then, otherwise: vec![] })).into(),
        ];
        let mut machine: Machine = Machine::default();
        for (command, index) in commands.iter().zip(1..) {
            machine
                .apply(EntryId::new(Term(1), Index(index)), &to_bytes(command).into())
                .expect("it applies");
        }
        let changes = history::changes(machine.engine(), ChangeId::first_of(Revision(3)));
        let keys: Vec<_> = changes.map(|change| change.expect("it is in memory").key).collect();
        assert_eq!(keys, ["c", "b", "a"].map(Into::into));
    }
}
