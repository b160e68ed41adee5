//! Routes a transaction: splits it into one part for each group, and joins the results of the parts.
//!
//! Compares and operations are listed depth first, `then` before `otherwise`. The operations that run keep that order.
//!
//! A transaction's *home* is the group that decides it. A *slot* is a hash bucket of keys, and belongs to one data
//! group.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::locks::{Footprint, keys_of};
use super::map::{GroupId, Map};
use super::message::{Part, Scope, Verdict};
use super::rules::Rules;
use super::slots::{Slots, slot_of_range};
use crate::core::kv::{Compare, DeleteOutcome, KeyRange, PutOutcome, RangeOutcome, Relation, Target};
use crate::core::machine::{KeyUse, Op, OpOutcome, Txn, TxnOutcome, for_each_op};

/// How many bytes of keys and values one request may compare, return, overwrite or delete, counted as for the quota.
/// Its groups get equal shares.
pub const REQUEST_BYTES_MAX: u64 = 64 << 20;

/// The least share of a group.
const SHARE_BYTES_MIN: u64 = 4 << 20;

/// The slots that a transaction covers in each group. A range that is not within one tag covers all slots, or only
/// those of the group `pinned`. A transaction without keys goes to the first group.
pub(super) fn groups_of(
    txn: &Txn,
    map: &Map,
    pinned: Option<GroupId>,
    bytes_max: u64,
) -> BTreeMap<GroupId, Scope> {
    let mut covered = BTreeMap::<GroupId, Slots>::new();
    let mut is_wide = false;
    for_each_range(txn, |keys| match slot_of_range(keys) {
        Some(slot) => {
            let slots = covered.entry(map.owner(slot)).or_default();
            *slots = slots.union(&Slots::one(slot));
        }
        None => is_wide = true,
    });

    // Keys are hashed, so a range beyond one tag may have keys in any slot.
    if is_wide {
        for (group, placement) in &map.groups {
            let takes_part = match pinned {
                Some(pinned) => pinned == *group,
                None => !placement.slots.is_empty(),
            };
            if takes_part {
                covered.insert(*group, placement.slots.clone());
            }
        }
    }
    // Even a transaction without keys needs a group that answers it.
    if covered.is_empty() {
        covered.insert(pinned.unwrap_or_else(|| map.owner(0)), Slots::default());
    }

    // The groups check their parts independently, so each gets a fixed share of the limit.
    let bytes_max = SHARE_BYTES_MIN.max(bytes_max / covered.len() as u64);
    covered.into_iter().map(|(group, slots)| (group, Scope { slots, bytes_max })).collect()
}

/// Visits the keys of every compare and operation, in all branches.
fn for_each_range(txn: &Txn, mut visit: impl FnMut(&KeyRange)) {
    for compare in &txn.compares {
        visit(&compare.keys);
    }
    for_each_op(txn, &mut |op| {
        if let Op::Txn(nested) = op {
            for compare in &nested.compares {
                visit(&compare.keys);
            }
        } else if let Some(keys) = keys_of(op) {
            visit(&keys);
        }
    });
}

/// The condition under which a put that keeps a value or a lease is valid.
fn existence(op: &Op) -> Option<Compare> {
    let Op::Put(put) = op else { return None };
    let keys = KeyRange::One(put.key.clone());
    (put.ignore_value || put.ignore_lease).then_some(Compare {
        keys,
        target: Target::Version(0),
        relation: Relation::Greater,
    })
}

/// Lists the compares and the operations of all branches.
fn flatten(txn: &Txn, compares: &mut Vec<Compare>, ops: &mut Vec<Op>) {
    compares.extend_from_slice(&txn.compares);
    for op in txn.then.iter().chain(&txn.otherwise) {
        if let Op::Txn(nested) = op {
            flatten(nested, compares, ops);
        } else {
            // No group may refuse a put after the commit, so its condition is evaluated with the compares.
            compares.extend(existence(op));
            ops.push(op.clone());
        }
    }
}

/// Follows a transaction in the order of [`flatten`], given whether each compare `holds`. `visit` gets each operation,
/// whether it runs, and whether the key that it needs existed before the transaction.
fn walk(
    txn: &Txn,
    is_reached: bool,
    holds: &mut impl Iterator<Item = bool>,
    visit: &mut impl FnMut(&Op, bool, bool) -> Option<OpOutcome>,
) -> TxnOutcome {
    // Every compare is consumed, even after one has failed, so that `holds` stays in step.
    let failures = holds.by_ref().take(txn.compares.len()).filter(|holds| !holds).count();
    let succeeded = failures == 0;
    let mut outcomes = Vec::new();

    // A branch that does not run is walked too, for the same reason.
    for (branch, runs) in [(&txn.then, is_reached && succeeded), (&txn.otherwise, is_reached && !succeeded)] {
        for op in branch {
            let outcome = match op {
                Op::Txn(nested) => Some(OpOutcome::Txn(walk(nested, runs, holds, visit))),
                _ => {
                    // Only an operation that needs its key has a compare of its own.
                    let has_key = match existence(op) {
                        Some(_) => holds.next() == Some(true),
                        None => true,
                    };
                    visit(op, runs, has_key)
                }
            };
            if runs && let Some(outcome) = outcome {
                outcomes.push(outcome);
            }
        }
    }
    TxnOutcome { succeeded, outcomes }
}

/// Whether a group's scope may have some of these keys. A range beyond one tag may have keys in every scope.
fn covers(scope: &Scope, keys: &KeyRange) -> bool {
    slot_of_range(keys).is_none_or(|slot| scope.slots.contains(slot))
}

fn covers_op(scope: &Scope, op: &Op) -> bool {
    keys_of(op).is_some_and(|keys| covers(scope, &keys))
}

/// A transaction without nesting, and the scopes of its groups in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Plan {
    compares: Vec<Compare>,
    ops: Vec<Op>,
    pub(super) scopes: Vec<(GroupId, Scope)>,
}

/// The path through a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Choice {
    /// Whether each compare of the plan holds.
    holds: Vec<bool>,
    /// Whether each operation of the plan runs.
    runs: Vec<bool>,
}

impl Plan {
    pub(super) fn new(txn: &Txn, scopes: BTreeMap<GroupId, Scope>) -> Plan {
        debug_assert!(!scopes.is_empty(), "every transaction has a home group");
        let mut plan = Plan { scopes: scopes.into_iter().collect(), ..Plan::default() };
        flatten(txn, &mut plan.compares, &mut plan.ops);
        plan
    }

    /// Each group's share of the transaction. A range that spans groups is in the part of each.
    pub(super) fn parts<R: Rules>(&self, txn: &Txn) -> impl Iterator<Item = (GroupId, Part)> {
        let footprint = Footprint::of::<R>(txn);
        self.scopes.iter().map(move |(group, scope)| {
            let part = Part {
                scope: scope.clone(),
                footprint: footprint.filtered(|keys| covers(scope, keys)),
                compares: self.compares.iter().filter(|found| covers(scope, &found.keys)).cloned().collect(),
                ops: self.ops.iter().filter(|op| covers_op(scope, op)).cloned().collect(),
            };
            (*group, part)
        })
    }

    /// Chooses the path from the verdicts of each group. Returns `None` if a put on it needs a key that is missing.
    pub(super) fn choose<'a>(
        &self,
        txn: &Txn,
        verdicts: impl Iterator<Item = &'a [Verdict]>,
    ) -> Option<Choice> {
        let holds = self.join_verdicts(verdicts);

        let mut runs = Vec::new();
        let mut is_valid = true;
        let mut deleted = Vec::<KeyRange>::new();
        walk(txn, true, &mut holds.iter().copied(), &mut |op, op_runs, has_key| {
            runs.push(op_runs);
            match op.key_use() {
                KeyUse::Deletes(keys) if op_runs => deleted.push(keys.clone()),
                // As in etcd, a put may follow the delete of a range without an end. Its key is then missing, although
                // it existed before the transaction.
                KeyUse::Sets(key) if op_runs && existence(op).is_some() => {
                    is_valid &= has_key && !deleted.iter().any(|keys| keys.contains(key));
                }
                _ => {}
            }
            None
        });
        debug_assert_eq!(
            runs.len(),
            self.ops.len(),
            "`walk` visits the operations that `flatten` has listed"
        );
        is_valid.then_some(Choice { holds, runs })
    }

    /// Whether each compare holds, given the verdicts of each group on its part.
    fn join_verdicts<'a>(&self, verdicts: impl Iterator<Item = &'a [Verdict]>) -> Vec<bool> {
        let mut joined: Vec<Verdict> = alloc::vec![None; self.compares.len()];
        for ((_, scope), verdicts) in self.scopes.iter().zip(verdicts) {
            let covered =
                self.compares.iter().zip(&mut joined).filter(|(found, _)| covers(scope, &found.keys));
            for ((_, joined), verdict) in covered.zip(verdicts) {
                // A compare must hold for every key in its range. A group without such a key has no say.
                if let Some(holds) = *verdict {
                    *joined = Some(holds && joined.unwrap_or(true));
                }
            }
        }
        // If no group has a key in its range, the compare is one of a missing key.
        let joined = self.compares.iter().zip(joined);
        joined.map(|(compare, verdict)| verdict.unwrap_or_else(|| compare.holds_for(None))).collect()
    }

    /// The operations of one group's part, each with its position in the plan and whether it runs.
    fn ops_in(&self, scope: &Scope, choice: &Choice) -> impl Iterator<Item = (usize, &Op, bool)> {
        let ops = self.ops.iter().enumerate().filter(move |(_, op)| covers_op(scope, op));
        ops.map(|(at, op)| (at, op, choice.runs[at]))
    }

    /// Whether each operation of one group's part runs.
    pub(super) fn chosen(&self, scope: &Scope, choice: &Choice) -> Vec<bool> {
        self.ops_in(scope, choice).map(|(.., runs)| runs).collect()
    }

    /// The outcome of the transaction, from those of each group. Returns `None` if it needs outcomes that are missing.
    pub(super) fn join(
        &self,
        txn: &Txn,
        choice: &Choice,
        outcomes: impl Iterator<Item = Option<Vec<OpOutcome>>>,
    ) -> Option<TxnOutcome> {
        let mut joined: Vec<Option<OpOutcome>> = alloc::vec![None; self.ops.len()];
        for ((_, scope), outcomes) in self.scopes.iter().zip(outcomes) {
            let mut outcomes = outcomes.into_iter().flatten();
            for (at, op, _) in self.ops_in(scope, choice).filter(|(.., runs)| *runs) {
                let outcome = match (outcomes.next(), op) {
                    // The outcome of a plain put is known without the group's reply. Any other one is not.
                    (None, Op::Put(put)) if !put.prev_kv => OpOutcome::Put(PutOutcome { prev_kv: None }),
                    (outcome, _) => outcome?,
                };
                joined[at] = Some(merge(joined[at].take(), outcome));
            }
        }

        // The outcomes get the nesting of the transaction back.
        let mut joined = joined.into_iter();
        let mut next = |op: &Op, _, _| joined.next().flatten().map(|outcome| in_order(op, outcome));
        Some(walk(txn, true, &mut choice.holds.iter().copied(), &mut next))
    }
}

/// Adds one group's outcome of an operation to that of the groups before it.
fn merge(joined: Option<OpOutcome>, outcome: OpOutcome) -> OpOutcome {
    match (joined, outcome) {
        (Some(OpOutcome::Range(mut all)), OpOutcome::Range(RangeOutcome { kvs, count, .. })) => {
            all.kvs.extend(kvs);
            all.count += count;
            OpOutcome::Range(all)
        }
        (Some(OpOutcome::Deleted(mut all)), OpOutcome::Deleted(DeleteOutcome { deleted, prev_kvs })) => {
            all.prev_kvs.extend(prev_kvs);
            all.deleted += deleted;
            OpOutcome::Deleted(all)
        }
        // This is the first group, or the operation is a put, which has only one.
        (_, outcome) => outcome,
    }
}

/// Sorts merged keys, and applies the limit of a read again.
fn in_order(op: &Op, mut outcome: OpOutcome) -> OpOutcome {
    match (op, &mut outcome) {
        (Op::Range(range, _), OpOutcome::Range(found)) => {
            found.kvs.sort_by(|a, b| a.key.cmp(&b.key));
            // Each group has returned up to the limit, which includes its share of the first keys overall.
            if range.limit > 0 {
                found.kvs.truncate(usize::try_from(range.limit).unwrap_or(usize::MAX));
            }
            found.more = !range.count_only && found.count > found.kvs.len() as u64;
        }
        (_, OpOutcome::Deleted(deleted)) => deleted.prev_kvs.sort_by(|a, b| a.key.cmp(&b.key)),
        _ => {}
    }
    outcome
}
