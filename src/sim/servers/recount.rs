//! Counts again what a store counts as it goes. A wrong count changes no response until it reaches a limit.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::engine::IN_MEMORY;
use super::properties::{Checked, Property};
use crate::core::kv::{KeyRange, LeaseId};
use crate::core::machine::{Place, Removal, Table, Tables};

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

/// A walk over the keys that an entry replaces visits all of them, in whatever steps it is taken and resumed.
pub(super) fn check_walks(view: &impl Tables) -> Checked {
    let all = KeyRange::all();
    let live = Vec::from_iter(view.range(&all).flatten());
    let ranges = Vec::from([
        KeyRange::From("2".into()),
        KeyRange::One("1".into()),
        KeyRange::Between("0".into(), "5".into()),
    ]);
    let in_ranges =
        Vec::from_iter(ranges.iter().flat_map(|keys| live.iter().filter(|kv| keys.contains(&kv.key))));
    let leases =
        Vec::from_iter(live.iter().rev().map(|kv| kv.record.lease).filter(|id| *id != LeaseId::NONE));
    let of_leases =
        Vec::from_iter(leases.iter().flat_map(|id| live.iter().filter(|kv| kv.record.lease == *id)));

    for (removal, expected) in [(Removal::Ranges(ranges), in_ranges), (Removal::Leases(leases), of_leases)] {
        for step in 1..=3 {
            let mut visited = Vec::new();
            let mut next = Some(Place::first());
            while let Some(place) = next.filter(|_| visited.len() <= expected.len()) {
                let end = visited.len() + step;
                let rest = removal.walk(view, &place, |key, _| {
                    let is_taken = visited.len() < end;
                    visited.extend(is_taken.then(|| key.clone()));
                    is_taken
                });
                next = rest.expect(IN_MEMORY);
            }
            Property::CountsMatch.require(expected.iter().map(|kv| &kv.key).eq(&visited), || {
                format!("a walk over {removal:?} in steps of {step} visits {visited:?}")
            })?;
        }
    }
    Ok(())
}
