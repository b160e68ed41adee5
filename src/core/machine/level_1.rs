//! Lets a [`Store`] evaluate the commands of level 1.
//!
//! At level 1 the store evaluates all of them. From level 2 on it keeps sessions and their commands, member metadata,
//! and the transactions of level 1, which a member still proposes until it has applied the raise.
//!
//! A store commits what it evaluates. It therefore runs on a [`DryRun`], which turns its batch into [`Effects`].

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::command::Response;
use super::cost::Budget;
use super::effects::Effects;
use super::evaluate::Halt;
use super::history::returned_keys_max;
use super::index::{IndexRow, verdict};
use super::journal::Journal;
use super::meta::Level;
use super::rules::Rules;
use super::tables::{TableEngine, Tables};
use crate::core::kv::txn::put_over;
use crate::core::kv::{
    self, Batch, Blob, Change, Engine, EngineError, KeyRange, KeyValue, Members, Position, Put,
    SessionChange, SessionTag, Sessions, SimpleOp, Snapshot, Store, Target, Txn, TxnOp, View,
};
use crate::core::raft::EntryId;

/// An engine for one entry. It reads from another engine, and keeps the entry's batch instead of writing it.
pub(super) struct DryRun<'a, E, R> {
    engine: &'a E,
    keeps_history: bool,
    /// The writes of the command. The store sorts a batch by key, but events follow the operations.
    writes: Vec<KeyRange>,
    /// The ranges whose values the command uses. The store sees all other ranges with empty values.
    loaded: Vec<KeyRange>,
    budget: Budget,
    position: Position,
    effects: Effects,
    rules: PhantomData<R>,
}

impl<'a, E: TableEngine, R: Rules> DryRun<'a, E, R> {
    pub(super) fn new(engine: &'a E, level: Level, budget: Budget) -> Self {
        let keeps_history = level >= Level::HISTORY || R::keeps_history_at_level_1();
        let position = engine.position();
        let effects = Effects { is_of_client: true, ..Effects::of_rows(engine, []) };
        let writes = Vec::new();
        let loaded = Vec::new();
        DryRun { engine, keeps_history, writes, loaded, budget, position, effects, rules: PhantomData }
    }

    /// The store that runs on this engine.
    pub(super) fn store(&mut self) -> Store<&mut Self> {
        Store::open(self)
    }

    /// Evaluates a put that is the whole command.
    pub(super) fn put(
        mut self,
        id: EntryId,
        session: Option<SessionTag>,
        put: &Put<impl Blob>,
    ) -> Result<(Response, Effects), EngineError> {
        Ok((self.store().apply_put(id, session, put)?.into(), self.effects))
    }

    /// Evaluates any command of level 1. It first works out which keys the command will write and load, because the
    /// store itself knows neither the history, nor values that are stored apart, nor the budget.
    pub(super) fn command(mut self, id: EntryId, command: &kv::Command) -> Result<(Response, Effects), Halt> {
        let delete;
        let mut ops = Vec::new();
        match &command.op {
            kv::Op::Del(op) => {
                delete = SimpleOp::Delete(op.clone());
                ops.push(&delete);
            }
            kv::Op::Txn(txn) => {
                for op in self.branch(txn)? {
                    match op {
                        TxnOp::Simple(op) => ops.push(op),
                        TxnOp::Txn(nested) => ops.extend(self.branch(nested)?),
                    }
                }
            }
            _ => {}
        }

        for op in &ops {
            let Footprint { keys, records_max, has_values } = Footprint::of(op);
            if !matches!(op, SimpleOp::Range(_)) {
                self.writes.push(keys.clone());
            }
            if records_max > 0 && has_values {
                self.loaded.push(keys);
            }
        }
        // A command that is too large is refused before the store has taken memory for it.
        if self.budget.is_limited() {
            for op in ops {
                self.count(op)?;
            }
        }
        Ok((self.store().apply(id, command)?.into(), self.effects))
    }

    /// The operations that a transaction will run.
    fn branch<'t, O>(&mut self, txn: &'t Txn<O>) -> Result<&'t [O], EngineError> {
        for compare in &txn.compares {
            // The store decides the compare again, and needs the values for that.
            if matches!(compare.target, Target::Value(_)) {
                self.loaded.push(compare.keys.clone());
            }
            if !verdict(compare, self.engine)?.unwrap_or_else(|| compare.holds_for(None)) {
                return Ok(&txn.otherwise);
            }
        }
        Ok(&txn.then)
    }

    /// Counts the keys of an operation against the budget, as they are before the entry.
    fn count(&mut self, op: &SimpleOp) -> Result<(), Halt> {
        let Footprint { keys, records_max, has_values } = Footprint::of(op);
        let is_delete = matches!(op, SimpleOp::Delete(_));
        // A delete gets the values of its range even if only another operation uses them.
        let is_loaded = !is_delete || self.loaded.contains(&keys);
        // A delete removes all keys of its range, even if it returns none.
        let visited_max = if is_delete { usize::MAX } else { records_max };
        for found in self.engine.index_range(&keys).take(visited_max) {
            let (key, row) = found?;
            if is_delete {
                self.budget.remove(&key)?;
            }
            if is_loaded {
                self.budget.load(&key, &row, has_values)?;
            }
        }
        Ok(())
    }
}

/// What an operation uses of the stored records.
struct Footprint {
    keys: KeyRange,
    /// How many records of these keys it returns or copies at most.
    records_max: usize,
    /// Whether it needs their values.
    has_values: bool,
}

impl Footprint {
    /// A write needs the old records only to return them or to keep their value. A read needs those that it returns.
    fn of(op: &SimpleOp) -> Footprint {
        match op {
            SimpleOp::Put(put) => Footprint {
                keys: KeyRange::One(put.key.clone()),
                records_max: usize::from(put.prev_kv || put.ignore_value),
                has_values: true,
            },
            SimpleOp::Delete(delete) => Footprint {
                keys: delete.keys.clone(),
                records_max: if delete.prev_kv { usize::MAX } else { 0 },
                has_values: true,
            },
            SimpleOp::Range(range) => Footprint {
                keys: range.keys.clone(),
                records_max: returned_keys_max(range),
                has_values: !range.keys_only,
            },
        }
    }
}

impl<E: Tables, R> View for &mut DryRun<'_, E, R> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.engine.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        let engine = self.engine;
        let has_values = self.loaded.contains(keys);
        engine.index_range(keys).map(move |found| {
            let (key, row) = found?;
            row.key_value(key, engine, has_values)
        })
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

impl<E: TableEngine, R: Rules> Engine for &mut DryRun<'_, E, R> {
    type View = E::View;

    /// Keeps the store's batch as the entry's effects, and derives its history.
    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        let Batch { changes, sessions, note, position } = batch;
        assert_eq!(self.position, self.engine.position(), "an entry has one batch");
        self.position = position;
        self.effects.revision = position.revision;
        self.effects.sessions = Some(sessions);
        self.effects.note = note;
        for change in changes {
            self.effects.push(change);
        }

        // Older releases keep no history at level 1, and all members must have the same state.
        if !self.keeps_history {
            return Ok(());
        }
        let mut changes = Vec::from_iter(self.effects.keys());
        let mut journal = Journal::new(position.revision);
        if self.writes.len() > 1 {
            // Events follow the order of the operations. A key that survives got its record from the last write,
            // and one that is gone went with the first.
            changes.sort_by_cached_key(|(key, new)| match new {
                Some(_) => self.writes.iter().rposition(|keys| keys.contains(key)),
                None => self.writes.iter().position(|keys| keys.contains(key)),
            });
        }
        for (key, new) in changes {
            journal.record::<R>(key, self.engine.index_get(key)?.map(|(_, old)| old), new);
        }
        self.effects.rows = journal.rows;
        Ok(())
    }

    /// Commits a put without flags. It looks the key up once, for both the new record and the history.
    fn commit_put<B: Blob>(
        &mut self,
        put: &Put<B>,
        sessions: Vec<SessionChange>,
        position: Position,
    ) -> Result<(), EngineError> {
        let old = self.engine.index_get(put.key.as_slice())?;
        // The put replaces the old value, so one that is stored apart is not read.
        let without_value = |(key, row): (_, IndexRow)| {
            let is_inline = row.reference().is_none();
            row.key_value(key, self.engine, is_inline)
        };
        let found = old.clone().map(without_value).transpose()?;
        let (kv, _) = put_over(found, put, position.revision).expect("a put without flags is valid");

        self.commit(Batch { changes: [], sessions, note: None, position })?;
        if self.keeps_history {
            let mut journal = Journal::new(position.revision);
            journal.record::<R>(&kv.key, old.map(|(_, old)| old), Some(&kv.record));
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
    use crate::core::codec::to_bytes;
    use crate::core::kv::fixture::put;
    use crate::core::kv::{Delete, Revision};
    use crate::core::machine::history::{self, ChangeId};
    use crate::core::machine::{Command, Machine, members_digest};
    use crate::core::raft::{Index, Term};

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
