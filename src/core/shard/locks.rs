//! Locks on keys and ranges.
//!
//! A lock is granted when no earlier one conflicts with it, so none is overtaken. A transaction waits in one group at a
//! time, in the order of the groups, so there are no deadlocks.
//!
//! A request within one group is one step, and needs no lock. It waits with a ticket, which holds back later locks but
//! no other such request. Otherwise plain puts of a hot key would keep each other in the queue for ever.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;
use core::ops::Bound;

use super::message::TxnId;
use super::rules::Rules;
use super::slots::Slots;
use super::state;
use crate::core::kv::{EngineError, KeyRange};
use crate::core::machine::{KeyUse, Op, Sizes, Tables, Txn};
use crate::core::raft::Index;

/// How many transactions may hold a lock in one group. Every write is checked against each of them.
pub const LOCKS_MAX: usize = Sizes::PRODUCTION.locks_max;

/// The keys that a transaction may read and write, in any of its branches. Each list is sorted by its first keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Footprint {
    pub(super) reads: Vec<KeyRange>,
    pub(super) writes: Vec<KeyRange>,
}

/// A prepared part of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) prepared: Index,
    pub(super) slots: Slots,
    pub(super) footprint: Footprint,
    pub(super) queued: Option<Queued>,
}

/// What a lock from [`Enqueue`](super::Command::Enqueue) has in addition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    pub(super) is_ticket: bool,
    /// The latest entry that showed its coordinator to be alive.
    pub(super) renewed: Index,
}

/// The keys that an operation names. A nested transaction names none itself.
pub(super) fn keys_of(op: &Op) -> Option<KeyRange> {
    match op.key_use() {
        KeyUse::Reads(keys) | KeyUse::Deletes(keys) => Some(keys.clone()),
        KeyUse::Sets(key) => Some(KeyRange::One(key.clone())),
        KeyUse::Nested(_) => None,
    }
}

fn first_key(keys: &KeyRange) -> &[u8] {
    let (KeyRange::One(first) | KeyRange::Between(first, _) | KeyRange::From(first)) = keys;
    first
}

/// Whether a range ends before `key`. A range that ends before its own first key is empty.
fn ends_before(keys: &KeyRange, key: &[u8]) -> bool {
    match keys.bounds().1 {
        Bound::Included(last) => last < key,
        Bound::Excluded(end) => end <= key,
        Bound::Unbounded => false,
    }
}

/// Whether two sorted lists share a key.
fn overlap(mut left: &[KeyRange], mut right: &[KeyRange]) -> bool {
    while let ([a, ..], [b, ..]) = (left, right) {
        // A range that ends before the other list's first range also ends before all its later ones.
        if ends_before(a, first_key(b)) {
            left = &left[1..];
        } else if ends_before(b, first_key(a)) {
            right = &right[1..];
        } else {
            return true;
        }
    }
    false
}

impl Footprint {
    /// The keys that a transaction must lock.
    pub(super) fn of<R: Rules>(txn: &Txn) -> Footprint {
        let mut footprint = Footprint::default();
        footprint.add::<R>(txn);
        for list in [&mut footprint.reads, &mut footprint.writes] {
            // `overlap` needs sorted ranges that are not empty.
            list.retain(|keys| !ends_before(keys, first_key(keys)));
            // A lock on a range also keeps new keys out of it. Only an injected bug allows such phantoms.
            if !R::locks_ranges() {
                list.retain(|keys| matches!(keys, KeyRange::One(_)));
            }
            list.sort_by(|a, b| first_key(a).cmp(first_key(b)));
            list.dedup();
        }
        footprint
    }

    /// Adds the keys that a transaction may read or write, in either branch and at any depth.
    fn add<R: Rules>(&mut self, txn: &Txn) {
        self.reads.extend(txn.compares.iter().map(|compare| compare.keys.clone()));
        // The branch depends on the compares of all groups, so it is not known when the locks are taken.
        for op in txn.then.iter().chain(txn.otherwise.iter().filter(|_| R::locks_both_branches())) {
            match op.key_use() {
                // History does not change.
                _ if matches!(op, Op::Range(_, Some(_))) => {}
                KeyUse::Reads(_) => self.reads.extend(keys_of(op)),
                KeyUse::Sets(_) | KeyUse::Deletes(_) => self.writes.extend(keys_of(op)),
                KeyUse::Nested(nested) => self.add::<R>(nested),
            }
        }
    }

    pub(super) fn filtered(&self, keeps: impl Fn(&KeyRange) -> bool) -> Footprint {
        let filtered = |list: &[KeyRange]| list.iter().filter(|keys| keeps(keys)).cloned().collect();
        Footprint { reads: filtered(&self.reads), writes: filtered(&self.writes) }
    }

    pub(super) fn reads_key(&self, key: &[u8]) -> bool {
        self.reads.iter().any(|keys| keys.contains(key))
    }

    /// Whether one of the two may write a key that the other uses. Reads do not conflict with each other.
    fn conflicts_with(&self, other: &Footprint) -> bool {
        overlap(&self.writes, &other.writes)
            || overlap(&self.writes, &other.reads)
            || overlap(&self.reads, &other.writes)
    }
}

impl Lock {
    pub(super) fn is_ticket(&self) -> bool {
        self.queued.is_some_and(|queued| queued.is_ticket)
    }
}

/// The locks of a group, oldest first.
pub(super) struct Locks(pub(super) Vec<(TxnId, Lock)>);

impl Locks {
    pub(super) fn of(view: &impl Tables) -> Result<Locks, EngineError> {
        let mut locks: Vec<(TxnId, Lock)> = state::locks(view).collect::<Result<_, _>>()?;
        locks.sort_unstable_by_key(|(_, lock)| lock.prepared);
        Ok(Locks(locks))
    }

    pub(super) fn get(&self, txn: TxnId) -> Option<&Lock> {
        self.0.iter().find(|(holder, _)| *holder == txn).map(|(_, lock)| lock)
    }

    /// The transactions that a lock waits for, the latest first. A lock that waits for none is granted, and stays so.
    pub(super) fn blockers(&self, lock: &Lock) -> impl Iterator<Item = TxnId> {
        let earlier = &self.0[..self.0.partition_point(|(_, other)| other.prepared < lock.prepared)];
        // Tickets do not wait for each other, because each of their requests runs in one step.
        let blocks = |other: &Lock| {
            !(other.is_ticket() && lock.is_ticket()) && other.footprint.conflicts_with(&lock.footprint)
        };
        earlier.iter().rev().filter(move |(_, other)| blocks(other)).map(|(txn, _)| *txn)
    }

    /// Whether an earlier lock conflicts with this one, so that it is not granted yet.
    pub(super) fn must_wait(&self, lock: &Lock) -> bool {
        self.blockers(lock).next().is_some()
    }

    /// Whether a transaction may rely on the keys of its lock staying as they are.
    pub(super) fn is_binding<R: Rules>(&self, lock: &Lock) -> bool {
        // A lock from `Prepare` binds at once, even while a reader waits with it. That keeps further writers out.
        if lock.queued.is_none() {
            return true;
        }
        // A ticket has no verdicts to protect.
        if lock.is_ticket() {
            return false;
        }
        // A lock from `Enqueue` gets its verdicts only when it is granted.
        R::queued_lock_binds(!self.must_wait(lock))
    }
}

/// Whether a lock keeps a request without locks from running. The footprint is computed only if any lock exists.
pub(super) fn is_locked<R: Rules>(
    view: &impl Tables,
    footprint: impl FnOnce() -> Footprint,
) -> Result<bool, EngineError> {
    let locks = Locks::of(view)?;
    let footprint = core::cell::LazyCell::new(footprint);
    let keeps_out = |lock: &Lock| lock.footprint.conflicts_with(&footprint) && locks.is_binding::<R>(lock);
    Ok(locks.0.iter().any(|(_, lock)| keeps_out(lock)))
}

/// The transactions that the lock of `txn` waits for in a group, the latest first.
pub fn blockers(view: &impl Tables, txn: TxnId) -> Result<Vec<TxnId>, EngineError> {
    let locks = Locks::of(view)?;
    Ok(locks.get(txn).map_or_else(Vec::new, |lock| locks.blockers(lock).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_overlap_if_they_share_a_key() {
        let keys = ["a", "b", "c", "d"];
        let between = |from| keys.map(|until| KeyRange::Between(<&str>::into(from), until.into()));
        let mut all: Vec<_> = keys.into_iter().flat_map(between).collect();
        all.retain(|keys| !ends_before(keys, first_key(keys)));
        all.extend(keys.into_iter().flat_map(|key| [KeyRange::One(key.into()), KeyRange::From(key.into())]));
        all.sort_by(|a, b| first_key(a).cmp(first_key(b)));
        for (at, first) in all.iter().enumerate() {
            for list in all[at..].iter().map(|second| [first.clone(), second.clone()]) {
                for other in &all {
                    let is_shared =
                        |key: &[u8]| other.contains(key) && list.iter().any(|keys| keys.contains(key));
                    let expected = keys.iter().any(|key| is_shared(key.as_bytes()));
                    assert_eq!(overlap(&list, core::slice::from_ref(other)), expected, "{list:?} {other:?}");
                }
            }
        }
    }
}
