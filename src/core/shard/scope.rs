//! Admits a request to a group, and shows it only the keys of its slots.
//!
//! A *slot* is a hash bucket of keys, and belongs to one data group.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::locks::keys_of;
use super::message::{Part, Reply, Scope};
use super::rules::Rules;
use super::slots::{Slots, slot_of, slot_of_range};
use super::state::Ownership;
use crate::core::kv::{
    Compare, EngineError, Key, KeyRange, KeyValue, Members, Position, Range, Revision, Sessions, View,
};
use crate::core::machine::{
    Halt, IndexRow, Indexed, Meta, Op, Reference, Refusal, Row, Sizes, Table, Tables, Txn, Usage,
    for_each_op, index_at, returned_keys_max,
};
use crate::core::raft::Bytes;

/// Why a request ends early.
pub(super) enum Stop {
    /// It gets this reply and has no effect.
    Reply(Box<Reply>),
    Engine(EngineError),
}

impl From<Reply> for Stop {
    fn from(reply: Reply) -> Stop {
        Stop::Reply(Box::new(reply))
    }
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Stop {
        Stop::Engine(error)
    }
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Stop {
        match halt {
            Halt::Refused(refusal) => Reply::Refused(refusal).into(),
            Halt::Engine(error) => Stop::Engine(error),
        }
    }
}

/// A view that hides the keys of all other slots.
pub(super) struct Scoped<'a, V> {
    base: &'a V,
    slots: &'a Slots,
    pub(super) ownership: Ownership,
}

impl<'a, V: Tables> Scoped<'a, V> {
    /// Checks that the group serves `slots`.
    pub(super) fn admit<R: Rules>(base: &'a V, slots: &'a Slots) -> Result<Self, Stop> {
        // The sender's map is only a hint. Without this check, a group would answer for slots that have moved away.
        let ownership = Ownership::of(base)?.ok_or(Reply::NotOwner)?;
        if R::checks_ownership() && !slots.without(&ownership.served()).is_empty() {
            return Err(Reply::NotOwner.into());
        }
        Ok(Scoped { base, slots, ownership })
    }

    /// The view of a transaction that holds a lock on `slots`. They cannot have moved.
    pub(super) fn locked(base: &'a V, slots: &'a Slots) -> Result<Self, EngineError> {
        Ok(Scoped { base, slots, ownership: Ownership::of(base)?.unwrap_or_default() })
    }

    /// Whether the store has no key in this range that must be hidden.
    fn shows_all(&self, keys: &KeyRange) -> bool {
        if let Some(slot) = slot_of_range(keys) {
            return self.slots.contains(slot);
        }
        // The range may have keys of any slot. During a move, the store also has keys of slots that it does not own.
        let Ownership { slots, incoming, purge, .. } = &self.ownership;
        slots == self.slots && incoming.is_none() && purge.is_none()
    }

    /// [Checks](Self::check) a whole transaction, including the nested ones.
    pub(super) fn check_txn(&self, scope: &Scope, txn: &Txn) -> Result<(), Stop> {
        // A plain put covers only one key, and is spared the lookup.
        if let ([], [Op::Put(_)], []) = (&txn.compares[..], &txn.then[..], &txn.otherwise[..]) {
            return Ok(());
        }
        let mut compares = Vec::from_iter(&txn.compares);
        let mut ops = Vec::new();
        for_each_op(txn, &mut |op| match op {
            Op::Txn(nested) => compares.extend(&nested.compares),
            _ => ops.push(op),
        });
        self.check(scope, compares, ops)
    }

    pub(super) fn check_part(&self, part: &Part) -> Result<(), Stop> {
        self.check(&part.scope, &part.compares, &part.ops)
    }

    /// Checks the revisions that a request reads, and the bytes that all its branches cover.
    fn check<'t>(
        &self,
        scope: &Scope,
        compares: impl IntoIterator<Item = &'t Compare>,
        ops: impl IntoIterator<Item = &'t Op>,
    ) -> Result<(), Stop> {
        let mut usage = Usage::default();
        let mut add = |found: Indexed, has_value: bool| -> Result<(), Stop> {
            let (key, row) = found?;
            usage.replace_key(key.len(), None, Some(if has_value { row.value_bytes() } else { 0 }));
            if usage.live_bytes > scope.bytes_max { Err(Stop::from(Reply::TooLarge)) } else { Ok(()) }
        };

        // A compare returns no value, so only its keys count.
        for compare in compares {
            self.index_range(&compare.keys).try_for_each(|found| add(found, false))?;
        }
        for op in ops {
            let Op::Range(range @ Range { keys, keys_only, .. }, revision) = op else {
                // A write counts with the records that it replaces.
                let keys = keys_of(op).unwrap_or_else(KeyRange::all);
                self.index_range(&keys).try_for_each(|found| add(found, true))?;
                continue;
            };
            let latest = self.position().revision;
            if let Some(revision) = *revision {
                self.check_past_read(keys, revision, latest)?;
            }
            // A read counts only with what it returns.
            let kvs = index_at(self, keys, revision.unwrap_or(latest));
            kvs.take(returned_keys_max(range)).try_for_each(|found| add(found, !keys_only))?;
        }
        Ok(())
    }

    /// Checks that the group's history shows these keys as they were at `revision`.
    fn check_past_read(&self, keys: &KeyRange, revision: Revision, latest: Revision) -> Result<(), Stop> {
        // The history is not filtered by slot, so a range over several slots must cover all those of the group.
        if slot_of_range(keys).is_none() && *self.slots != self.ownership.slots {
            return Err(Reply::NotOwner.into());
        }
        // History does not move with a slot, so the revisions before its arrival count as compacted.
        if Some(revision) < self.ownership.arrival(self.slots) {
            return Err(Reply::Refused(Refusal::Compacted).into());
        }
        Meta::of(self)?.check_read(revision, latest).map_err(Reply::Refused)?;
        Ok(())
    }
}

impl<V: Tables> View for Scoped<'_, V> {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        if self.slots.contains(slot_of(key)) { self.base.get(key) } else { Ok(None) }
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.index_range(keys).map(|found| found.and_then(|(key, row)| row.key_value(key, self, true)))
    }

    fn sessions(&self) -> &Sessions {
        self.base.sessions()
    }

    fn members(&self) -> &Members {
        self.base.members()
    }

    fn position(&self) -> Position {
        self.base.position()
    }
}

impl<V: Tables> Tables for Scoped<'_, V> {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.base.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.base.rows(table, from)
    }

    fn rows_before(
        &self,
        table: Table,
        from: Key,
        until: Option<Key>,
    ) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.base.rows_before(table, from, until)
    }

    fn usage(&self) -> Usage {
        self.base.usage()
    }

    fn sizes(&self) -> Sizes {
        self.base.sizes()
    }

    fn count(&self, keys: &KeyRange) -> Result<u64, EngineError> {
        if self.shows_all(keys) {
            return self.base.count(keys);
        }
        self.index_range(keys).try_fold(0, |count, found| found.map(|_| count + 1))
    }

    fn index_get(&self, key: &[u8]) -> Result<Option<(Key, IndexRow)>, EngineError> {
        if self.slots.contains(slot_of(key)) { self.base.index_get(key) } else { Ok(None) }
    }

    fn index_range(&self, keys: &KeyRange) -> impl Iterator<Item = Indexed> {
        let shows_all = self.shows_all(keys);
        self.base.index_range(keys).filter(move |found| {
            // An error passes the filter, so that the caller sees it.
            shows_all || found.as_ref().map_or(true, |(key, _)| self.slots.contains(slot_of(key)))
        })
    }

    fn past_row(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        self.base.past_row(key)
    }

    fn past_rows(&self, from: Key, until: Option<Key>) -> impl Iterator<Item = Indexed> {
        self.base.past_rows(from, until)
    }

    fn value(&self, reference: Reference) -> Result<Bytes, EngineError> {
        self.base.value(reference)
    }
}
