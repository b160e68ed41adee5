//! Counts again what a store counts as it goes. A wrong count changes no response until it reaches a limit.

use alloc::collections::BTreeSet;
use alloc::format;

use super::engine::IN_MEMORY;
use super::properties::{Checked, Property};
use crate::kv::{KeyRange, LeaseId};
use crate::machine::{Table, Tables};

/// Each lease lists exactly its live keys, and has the number of those that are marked as counted.
pub(super) fn check_leases(view: &impl Tables) -> Checked {
    let rows = |table| view.rows(table, "".into()).map(|row| row.expect(IN_MEMORY));
    let all = KeyRange::all();
    let leased = view.range(&all).flatten().filter(|kv| kv.record.lease != LeaseId::NONE);
    let expected =
        BTreeSet::from_iter(leased.map(|kv| [&kv.record.lease.0.to_be_bytes(), kv.key.as_slice()].concat()));
    let listed = BTreeSet::from_iter(rows(Table::Leased).map(|(key, _)| key.to_vec()));
    Property::CountsMatch
        .require(listed == expected, || format!("the leases list {listed:?}, not {expected:?}"))?;

    rows(Table::Leases).try_for_each(|(id, lease)| {
        // Simulated keys are short, so each counts once.
        let [.., count] = lease.words;
        let marks = rows(Table::Leased).filter(|(key, _)| key.starts_with(&id)).map(|(_, row)| row.words[0]);
        let expected: u64 = marks.sum();
        Property::CountsMatch
            .require(count == expected, || format!("lease {id:?} counts {count} of {expected} keys"))
    })
}
