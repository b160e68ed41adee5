//! Compares sets of slots, and the slots of keys and ranges, with their definitions. The model of the map runs this
//! once.

use std::collections::BTreeSet;

use dkv::codec::{from_bytes, to_bytes};
use dkv::kv::KeyRange;
use dkv::shard::{SLOTS, Slots, slot_of, slot_of_range};
use dkv::sim::isolation::Anomaly;

use crate::machine::{ensure, script};

const EDGES: [u16; 6] = [0, 1, 2, 3, SLOTS - 1, SLOTS];

/// The union of those runs between the edges that have a bit in `bits`.
fn set(bits: u8) -> Slots {
    let runs = (0..5).filter(|run| bits >> run & 1 == 1).map(|run| Slots::range(EDGES[run]..EDGES[run + 1]));
    runs.fold(Slots::default(), |all, run| all.union(&run))
}

/// Compares the operations on 32 sets of slots with the same operations on their bit masks.
pub(super) fn check_sets() -> Result<(), Anomaly> {
    for (a, left) in (0..32).map(|bits| (bits, set(bits))) {
        let has = |slot: u16| a >> (EDGES.iter().filter(|edge| **edge <= slot).count() - 1) & 1 == 1;
        let is_right = (0..SLOTS).all(|slot| left.contains(slot) == has(slot))
            && left.len() == (0..SLOTS).filter(|slot| has(*slot)).count()
            && left.is_empty() == (a == 0)
            && from_bytes(&to_bytes(&left)).as_ref() == Ok(&left)
            && (a == 0 || left.to_string().parse().as_ref() == Ok(&left));
        ensure!(slots_match, is_right, "the set {a:05b} is {left}");
        for (b, right) in (0..32).map(|bits| (bits, set(bits))) {
            let found = [left.union(&right), left.intersection(&right), left.without(&right)];
            let is_right =
                found == [a | b, a & b, a & !b].map(set) && left.intersects(&right) == (a & b != 0);
            ensure!(slots_match, is_right, "{left} and {right} give {found:?}");
        }
    }
    for text in ["", "a", "2-1", "1-", "1,", "4096", "0-4096"] {
        let found = text.parse::<Slots>();
        ensure!(slots_match, found.is_err(), "{text:?} is read as {found:?}");
    }
    Ok(())
}

/// Checks the slot of every key of up to four characters from `a{}~`, and of every range between two of them.
pub(super) fn check_keys() -> Result<(), Anomaly> {
    let keys = BTreeSet::from_iter(script::expand(&["[|a|{|}|~]".repeat(4)]));
    let slots = Vec::from_iter(keys.iter().map(|key| (key, slot_of(key.as_bytes()))));
    for (at, (from, slot)) in slots.iter().enumerate() {
        // A key with a tag in braces is hashed by that tag alone, unless the tag is empty.
        let tag = from.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map(|(tag, _)| tag);
        let hashed = tag.filter(|tag| !tag.is_empty()).unwrap_or(from);
        let expected = (dkv::codec::crc32c(hashed.as_bytes()) % u32::from(SLOTS)) as u16;
        ensure!(slots_match, *slot == expected, "{from} has the slot {slot}, not {expected}");

        // A range may have a slot only if all keys in it have that slot.
        let mut is_within_slot = true;
        for (until, next) in &slots[at + 1..] {
            let found = slot_of_range(&KeyRange::Between(from.as_str().into(), until.as_str().into()));
            ensure!(
                slots_match,
                found.is_none_or(|it| it == *slot && is_within_slot),
                "{from}..{until} has {found:?}"
            );
            is_within_slot &= next == slot;
        }
    }
    let found = ["a{b}c..a{b~", "a{b}c", "a{b}.."].map(|keys| slot_of_range(&script::keys(keys)));
    ensure!(slots_match, found == [Some(slot_of(b"b")), Some(slot_of(b"b")), None], "a tag gives {found:?}");
    Ok(())
}
