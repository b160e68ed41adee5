//! Limits the keys that a transaction visits when it is applied, before it is proposed.
//!
//! Every member applies the entry on its apply thread, and again after a restart. No member can refuse at that
//! point. A compare, a read and a delete may each walk their whole range, whatever their `limit` or `count_only`.
//! A read at a revision also walks the deleted keys that the history still has.
//!
//! The limit is on repeated visits, so it does not depend on the size of the store, and a transaction whose
//! ranges hardly overlap is accepted without a look at the store.
//!
//! Left out: keys that other clients write between the check and the entry.

use tonic::Status;

use super::Local;
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::{KeyUse, Op, Tables, Txn, for_each_op, visits_at};
use crate::core::raft::Bytes;
use crate::server::api::errors;
use crate::server::api::grpc::budget::Share;
use crate::server::api::limits::{EXTRA_VISITS_MAX, FREE_VISITS};

/// The disjoint intervals that more than [`FREE_VISITS`] ranges cover, each with the number of extra ranges.
fn overlaps(txn: &Txn) -> Vec<(KeyRange, usize)> {
    // Each edge is a key, and whether a range starts or ends there.
    let mut edges = Vec::new();
    let mut add = |keys: &KeyRange| match keys {
        KeyRange::Between(from, until) if from < until => {
            edges.extend([(from.clone(), true), (until.clone(), false)]);
        }
        KeyRange::From(from) => edges.push((from.clone(), true)),
        KeyRange::One(_) | KeyRange::Between(..) => {}
    };
    txn.compares.iter().for_each(|compare| add(&compare.keys));
    for_each_op(txn, &mut |op| match op.key_use() {
        KeyUse::Reads(keys) | KeyUse::Deletes(keys) => add(keys),
        KeyUse::Nested(nested) => nested.compares.iter().for_each(|compare| add(&compare.keys)),
        KeyUse::Sets(_) => {}
    });
    edges.sort_unstable();

    let mut overlaps = Vec::new();
    let mut depth = 0;
    for (at, (key, starts)) in edges.iter().enumerate() {
        depth = if *starts { depth + 1 } else { depth - 1 };
        let next = edges.get(at + 1).map(|(next, _)| next);
        if depth > FREE_VISITS && next != Some(key) {
            let keys = match next {
                Some(next) => KeyRange::Between(key.clone(), next.clone()),
                None => KeyRange::From(key.clone()),
            };
            overlaps.push((keys, depth - FREE_VISITS));
        }
    }
    overlaps
}

/// Checks the extra visits to the keys that a walk at `revision` meets, and to the keys that the transaction itself puts.
fn check(
    overlaps: &[(KeyRange, usize)],
    puts: &[Bytes],
    view: &impl Tables,
    revision: Revision,
) -> Result<(), Status> {
    let mut puts: Vec<&Bytes> = puts.iter().collect();
    puts.sort_unstable();
    let mut puts = &puts[..];
    let mut left = EXTRA_VISITS_MAX;
    for (keys, extra) in overlaps {
        let (KeyRange::One(from) | KeyRange::Between(from, _) | KeyRange::From(from)) = keys;
        puts = &puts[puts.partition_point(|key| *key < from)..];
        let own = puts.partition_point(|key| keys.contains(key));
        let mut visits = visits_at(view, keys, revision).take(left / extra + 1);
        let stored = visits.try_fold(0, |count, visit| visit.map(|_| count + 1))?;
        left = left.checked_sub((own + stored) * extra).ok_or_else(errors::too_many_visits)?;
    }
    Ok(())
}

impl Local {
    /// Refuses a transaction that would keep the apply thread of every member busy.
    pub(super) async fn check_visits(&self, txn: &Txn, share: &Share) -> Result<(), Status> {
        let overlaps = overlaps(txn);
        if overlaps.is_empty() {
            return Ok(());
        }
        let mut puts = Vec::new();
        let mut walks_history = false;
        for_each_op(txn, &mut |op| match op {
            _ if let KeyUse::Sets(key) = op.key_use() => puts.push(key.clone()),
            Op::Range(range, Some(_)) => walks_history |= !matches!(range.keys, KeyRange::One(_)),
            _ => {}
        });
        // The view of a member that is behind would give too low a count.
        let view = self.member.read().await?;
        // A walk at revision 0 meets every key that is live or has history, once.
        let revision = if walks_history { Revision(0) } else { view.position().revision };
        share.walk(&view, false, move |view| check(&overlaps, &puts, view, revision)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::Range;
    use crate::core::kv::fixture::{between, one};

    fn reads(ranges: impl IntoIterator<Item = KeyRange>) -> Txn {
        let then = ranges.into_iter().map(|keys| Op::Range(Range::new(keys), None)).collect();
        Txn { compares: Vec::new(), then, otherwise: Vec::new() }
    }

    #[test]
    fn only_keys_under_more_than_three_ranges_are_counted() {
        let all = || vec![KeyRange::all(); FREE_VISITS];
        assert_eq!(overlaps(&reads(vec![one("a"); 100])), []);
        assert_eq!(overlaps(&reads(all().into_iter().chain([between("b", "a"), between("a", "a")]))), []);
        let adjacent = [between("a", "b"), between("b", "c")].into_iter().cycle();
        assert_eq!(overlaps(&reads(adjacent.take(2 * FREE_VISITS))), []);

        let more = [between("a", "c"), between("b", "d"), KeyRange::From("x".into())];
        let expected = [
            (between("a", "b"), 1),
            (between("b", "c"), 2),
            (between("c", "d"), 1),
            (KeyRange::From("x".into()), 1),
        ];
        assert_eq!(overlaps(&reads(all().into_iter().chain(more))), expected);
    }
}
