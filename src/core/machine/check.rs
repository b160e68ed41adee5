//! Validates a transaction without reading the store, by etcd's rules and in etcd's order.

use super::command::{KeyUse, Op, Txn};
use crate::core::kv::check::{Written, check_put};
use crate::core::kv::{Refusal, TXN_OPS_MAX};

/// Checks the size of each list, then each put, then that no key is put twice or both put and deleted.
pub fn check_txn(txn: &Txn) -> Result<(), Refusal> {
    txn.check_within(TXN_OPS_MAX)
}

impl Txn {
    /// As [`check_txn`], with another limit on the size of the lists.
    pub(crate) fn check_within(&self, ops_max: usize) -> Result<(), Refusal> {
        check_ops(self, ops_max)?;
        writes(&self.then)?;
        writes(&self.otherwise).map(drop)
    }
}

/// Checks the sizes of the lists, and each put. A nested transaction gets only the budget that its parent leaves.
fn check_ops(txn: &Txn, budget: usize) -> Result<(), Refusal> {
    let left = txn.check_size(budget)?;
    txn.then.iter().chain(&txn.otherwise).try_for_each(|op| match op {
        Op::Put(put) => check_put(put),
        Op::Txn(nested) => check_ops(nested, left),
        _ => Ok(()),
    })
}

/// What a list may write. Its deletes conflict with all its puts. The deletes of a nested transaction conflict with the
/// list's own puts and with those of later nested transactions. The two branches of one transaction never conflict.
fn writes(ops: &[Op]) -> Result<Written<'_>, Refusal> {
    let mut written = Written::default();
    for op in ops {
        if let KeyUse::Deletes(keys) = op.key_use() {
            written.delete_range(keys);
        }
    }
    for op in ops {
        if let Op::Txn(nested) = op {
            written.add_either(writes(&nested.then)?, writes(&nested.otherwise)?)?;
        }
    }
    for op in ops {
        if let KeyUse::Sets(key) = op.key_use() {
            written.put(key)?;
        }
    }
    Ok(written)
}
