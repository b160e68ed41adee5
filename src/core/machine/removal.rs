//! Finds the rows that a command will replace, before it is evaluated.
//!
//! A store with values in its rows loads each value that an entry replaces, and writes it again into the history. A
//! member refuses a request that would load too many, and the [apply loop](crate::core::apply) converts them first.
//! The result of an entry never depends on this module.

use alloc::vec;
use alloc::vec::Vec;

use super::command::{Command, KeyUse, Op, Txn};
use super::index::{IndexRow, verdict};
use super::leases::Lease;
use super::rules::{Rules, Shipped};
use super::settings::EntryLimits;
use super::tables::Tables;
use crate::core::kv::{self, Compare, EngineError, Key, KeyRange, LeaseId, SimpleOp, TxnOp};
use crate::core::raft::Bytes;

/// The keys whose rows a command may move into the history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Removal {
    Ranges(Vec<KeyRange>),
    Leases(Vec<LeaseId>),
}

/// Where a walk over a [`Removal`] goes on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    /// The number of the range or the lease.
    part: usize,
    key: Key,
}

impl Place {
    pub(crate) fn first() -> Place {
        Place { part: 0, key: "".into() }
    }
}

impl Removal {
    /// Counts both branches, because the compares may turn out differently in the log.
    #[cfg(feature = "server")]
    pub(crate) fn of_txn(txn: &Txn) -> Removal {
        let mut ranges = Vec::new();
        super::command::for_each_op(txn, &mut |op| ranges.extend(written(op)));
        Removal::Ranges(ranges)
    }

    /// The keys that these operations write if they are applied to `view`. Only the branches that are taken count.
    pub(crate) fn of_ops<'a>(
        view: &impl Tables,
        ops: impl IntoIterator<Item = &'a Op>,
    ) -> Result<Removal, EngineError> {
        let mut ranges = Vec::new();
        for op in ops {
            add_written(view, op, &mut ranges)?;
        }
        Ok(Removal::Ranges(ranges))
    }

    /// The same for a transaction.
    pub(crate) fn of_taken_branch(view: &impl Tables, txn: &Txn) -> Result<Removal, EngineError> {
        Removal::of_ops(view, branch(view, &txn.compares, &txn.then, &txn.otherwise)?)
    }

    /// The keys that a command replaces if it is applied to `view`, from level 3 on. Returns `None` for a command that
    /// replaces at most one value.
    pub(crate) fn of_command(view: &impl Tables, command: &Command) -> Result<Option<Removal>, EngineError> {
        let removal = match command {
            Command::Store(command) => match &command.op {
                kv::Op::Del(delete) => Removal::Ranges(vec![delete.keys.clone()]),
                kv::Op::Txn(txn) => Removal::Ranges(written_at_level_1(view, txn)?),
                _ => return Ok(None),
            },
            Command::Txn(txn) => Removal::of_taken_branch(view, txn)?,
            Command::Revoke(id) => Removal::Leases(vec![*id]),
            Command::Expire { leases, .. } => {
                let mut ended = Vec::new();
                for &(id, seen) in leases {
                    // A renewal may have reached the log before the expiry.
                    let lease = Lease::get(view, id)?;
                    if lease.is_some_and(|lease| Shipped::expiry_is_current(seen, lease.renewed)) {
                        ended.push(id);
                    }
                }
                Removal::Leases(ended)
            }
            _ => return Ok(None),
        };

        // A delete of too many keys is refused before it reads any. With several ranges, the earlier ones are read.
        if let Removal::Ranges(ranges) = &removal
            && let [keys @ (KeyRange::Between(..) | KeyRange::From(_))] = &ranges[..]
            && view.count(keys)? > EntryLimits::of(view)?.removed_keys
        {
            return Ok(None);
        }
        Ok(Some(removal))
    }

    /// Whether the sizes of the rows exceed the limit. Reads no further than the limit.
    #[cfg(feature = "server")]
    pub(crate) fn exceeds(
        &self,
        view: &impl Tables,
        size: impl Fn(&[u8], &IndexRow) -> u64,
        limit_bytes: u64,
    ) -> Result<bool, EngineError> {
        let mut bytes = 0;
        let rest = self.walk(view, &Place::first(), |key, row| {
            bytes += size(key, &row);
            bytes <= limit_bytes
        })?;
        Ok(rest.is_some())
    }

    /// Passes the rows from `from` on to `takes`, until that declines one. Returns the place of that row. Ranges may
    /// overlap, so a row may be passed twice.
    pub(crate) fn walk(
        &self,
        view: &impl Tables,
        from: &Place,
        mut takes: impl FnMut(&Key, IndexRow) -> bool,
    ) -> Result<Option<Place>, EngineError> {
        let first_key = |part| if part == from.part { from.key.as_slice() } else { &[] };
        match self {
            Removal::Ranges(ranges) => {
                for (part, keys) in ranges.iter().enumerate().skip(from.part) {
                    for found in view.index_range(&rest_of(keys, first_key(part))) {
                        let (key, row) = found?;
                        if !takes(&key, row) {
                            return Ok(Some(Place { part, key }));
                        }
                    }
                }
            }
            Removal::Leases(ids) => {
                for (part, id) in ids.iter().enumerate().skip(from.part) {
                    for key in Lease::keys_from(view, *id, first_key(part)) {
                        if let Some((key, row)) = view.index_get(&key?)?
                            && !takes(&key, row)
                        {
                            return Ok(Some(Place { part, key }));
                        }
                    }
                }
            }
        }
        Ok(None)
    }
}

/// The part of a range from the key `from` on. That key does not follow the range.
fn rest_of(keys: &KeyRange, from: &[u8]) -> KeyRange {
    let later = |first: &Bytes| Bytes::from(first.as_slice().max(from));
    match keys {
        KeyRange::One(_) => keys.clone(),
        KeyRange::Between(first, until) => KeyRange::Between(later(first), until.clone()),
        KeyRange::From(first) => KeyRange::From(later(first)),
    }
}

/// The branch that these compares choose. Even those of a nested transaction see the state before the entry.
fn branch<'a, O>(
    view: &impl Tables,
    compares: &[Compare],
    then: &'a [O],
    otherwise: &'a [O],
) -> Result<&'a [O], EngineError> {
    for compare in compares {
        if !verdict(compare, view)?.unwrap_or_else(|| compare.holds_for(None)) {
            return Ok(otherwise);
        }
    }
    Ok(then)
}

/// The keys that an operation writes itself. A put counts because it replaces a value.
fn written(op: &Op) -> Option<KeyRange> {
    match op.key_use() {
        KeyUse::Deletes(keys) => Some(keys.clone()),
        KeyUse::Sets(key) => Some(KeyRange::One(key.clone())),
        KeyUse::Reads(_) | KeyUse::Nested(_) => None,
    }
}

/// Adds the keys that an operation writes, including those of the nested branches that are taken.
fn add_written(view: &impl Tables, op: &Op, ranges: &mut Vec<KeyRange>) -> Result<(), EngineError> {
    ranges.extend(written(op));
    if let Op::Txn(nested) = op {
        for op in branch(view, &nested.compares, &nested.then, &nested.otherwise)? {
            add_written(view, op, ranges)?;
        }
    }
    Ok(())
}

/// The keys that the taken branches of a transaction of level 1 write.
fn written_at_level_1(view: &impl Tables, txn: &kv::Txn) -> Result<Vec<KeyRange>, EngineError> {
    let mut ops = Vec::new();
    for op in branch(view, &txn.compares, &txn.then, &txn.otherwise)? {
        match op {
            TxnOp::Simple(op) => ops.push(op),
            TxnOp::Txn(nested) => {
                ops.extend(branch(view, &nested.compares, &nested.then, &nested.otherwise)?)
            }
        }
    }
    let written = |op: &SimpleOp| match op {
        SimpleOp::Put(put) => Some(KeyRange::One(put.key.clone())),
        SimpleOp::Delete(delete) => Some(delete.keys.clone()),
        SimpleOp::Range(_) => None,
    };
    Ok(ops.into_iter().filter_map(written).collect())
}
