//! Lets a [`Store`] evaluate the commands of level 1.
//!
//! At level 1 the store evaluates all of them. From level 2 on it keeps sessions and their commands, member metadata,
//! and the transactions of level 1, which a member still proposes until it has applied the raise.
//!
//! A store commits what it evaluates. It therefore runs on a [`DryRun`], which turns its batch into [`Effects`].

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::command::Response;
use super::evaluate::Effects;
use super::journal::Journal;
use super::meta::Level;
use super::rules::Rules;
use crate::kv::txn::put_over;
use crate::kv::{
    self, Batch, Blob, Change, Engine, EngineError, KeyRange, KeyValue, Members, Position, Put,
    SessionChange, SessionTag, Sessions, SimpleOp, Snapshot, Store, Txn, TxnOp, View,
};
use crate::raft::EntryId;

/// An engine for one entry. It reads from another engine, and keeps the entry's batch instead of writing it.
pub(super) struct DryRun<'a, E, R> {
    engine: &'a E,
    keeps_history: bool,
    /// The [writes](writes_in_order) of the command. The store sorts a batch by key, but events follow the operations.
    writes: Vec<KeyRange>,
    position: Position,
    effects: Effects,
    rules: PhantomData<R>,
}

impl<'a, E: Engine, R: Rules> DryRun<'a, E, R> {
    pub(super) fn new(engine: &'a E, level: Level) -> Self {
        let keeps_history = level >= Level::HISTORY || R::keeps_history_at_level_1();
        let (position, effects) = (engine.position(), Effects::of_rows(engine, []));
        DryRun { engine, keeps_history, writes: Vec::new(), position, effects, rules: PhantomData }
    }

    pub(super) fn store(&mut self) -> Store<&mut Self> {
        Store::open(self)
    }

    pub(super) fn put(
        mut self,
        id: EntryId,
        session: Option<SessionTag>,
        put: &Put<impl Blob>,
    ) -> Result<(Response, Effects), EngineError> {
        Ok((self.store().apply_put(id, session, put)?.into(), self.effects))
    }

    pub(super) fn command(
        mut self,
        id: EntryId,
        command: &kv::Command,
    ) -> Result<(Response, Effects), EngineError> {
        if self.keeps_history
            && let kv::Op::Txn(txn) = &command.op
        {
            self.writes = writes_in_order(txn, self.engine)?;
        }
        Ok((self.store().apply(id, command)?.into(), self.effects))
    }
}

/// The keys that each put and delete of a transaction of level 1 will write in `view`, in the order of the operations.
fn writes_in_order(txn: &Txn, view: &impl View) -> Result<Vec<KeyRange>, EngineError> {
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

impl<E: View, R> View for &mut DryRun<'_, E, R> {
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
        self.position
    }
}

impl<E: Engine, R: Rules> Engine for &mut DryRun<'_, E, R> {
    type View = E::View;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        let Batch { changes, sessions, note, position } = batch;
        assert_eq!(self.position, self.engine.position(), "an entry has one batch");
        self.position = position;
        self.effects.revision = position.revision;
        self.effects.sessions = Some(sessions);
        self.effects.note = note;
        changes.into_iter().for_each(|change| self.effects.push(change));
        if !self.keeps_history {
            return Ok(());
        }
        let (mut changes, mut journal) =
            (Vec::from_iter(self.effects.keys()), Journal::new(position.revision));
        if self.writes.len() > 1 {
            // A key that survives got its record from the last write, and one that is gone went with the first.
            changes.sort_by_cached_key(|(key, new)| match new {
                Some(_) => self.writes.iter().rposition(|keys| keys.contains(key)),
                None => self.writes.iter().position(|keys| keys.contains(key)),
            });
        }
        for (key, new) in changes {
            journal.record::<R>(key, self.get(key)?.map(|old| old.record), new);
        }
        self.effects.rows = journal.rows;
        Ok(())
    }

    /// Looks the key up once instead of twice.
    fn commit_put<B: Blob>(
        &mut self,
        put: &Put<B>,
        sessions: Vec<SessionChange>,
        position: Position,
    ) -> Result<(), EngineError> {
        let found = self.get(put.key.as_slice())?;
        let (kv, old) = put_over(found, put, position.revision).expect("a put without flags is valid");
        self.commit(Batch { changes: [], sessions, note: None, position })?;
        if self.keeps_history {
            let mut journal = Journal::new(position.revision);
            journal.record::<R>(&kv.key, old.map(|old| old.record), Some(&kv.record));
            self.effects.rows = journal.rows;
        }
        self.effects.push(Change::Put(kv));
        Ok(())
    }

    fn view(&self) -> E::View {
        self.engine.view()
    }

    fn durable_applied(&self) -> EntryId {
        self.engine.durable_applied()
    }

    fn replace(&mut self, _: Snapshot) -> Result<(), EngineError> {
        unreachable!("no command replaces the store")
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::codec::to_bytes;
    use crate::kv::fixture::put;
    use crate::kv::{Delete, Revision};
    use crate::machine::history::{self, ChangeId};
    use crate::machine::{Command, Machine, members_digest};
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
