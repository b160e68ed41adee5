//! The set of fingerprints that a search has visited.
//!
//! The set is an open-addressed table with eight bytes per slot. A fingerprint's slot is proportional to its
//! value, so the table is nearly sorted and grows by one sequential pass.
//!
//! In a depth-first search four of five successors were visited before, most of them very recently, because
//! two actions commute. The table is far larger than any CPU cache. A small second table holds the latest
//! fingerprints and answers most of these lookups.
//!
//! Left out: distinguishing two states with one fingerprint. `docs/internals/verification.md` discusses the risk.

use prefetch_index::prefetch_index;

/// The number of slots for recent fingerprints. It is small enough for the table to stay in the CPU cache.
const RECENT: usize = 1 << 14;
/// The minimum capacity.
const CAPACITY_MIN: usize = 1 << 12;

/// A set of fingerprints.
pub(crate) struct Visited {
    /// An empty slot is 0, so the fingerprint 0 is stored as 1.
    slots: Vec<u64>,
    len: usize,
    /// The table grows beyond this many fingerprints, because probes would become long.
    capacity: usize,
    /// A direct-mapped cache of the most recently inserted fingerprints.
    recent: Box<[u64]>,
}

impl Visited {
    /// Creates an empty set that holds `len` fingerprints without growing.
    pub(crate) fn with_capacity(len: usize) -> Visited {
        let capacity = len.max(CAPACITY_MIN);
        Visited { slots: vec![0; slots_for(capacity)], len: 0, capacity, recent: vec![0; RECENT].into() }
    }

    /// The number of fingerprints.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the set contains `fingerprint`.
    pub(crate) fn contains(&self, fingerprint: u64) -> bool {
        find(&self.slots, fingerprint.max(1)).is_ok()
    }

    /// All fingerprints.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().copied().filter(|word| *word != 0)
    }

    /// Returns `false` if `fingerprint` was inserted recently. Otherwise it may be new, and its slot is prefetched so
    /// that a later [`insert`](Visited::insert) does not stall.
    #[inline]
    pub(crate) fn ask(&self, fingerprint: u64) -> bool {
        let word = fingerprint.max(1);
        let may_be_new = self.recent[recent_slot(word)] != word;
        if may_be_new {
            prefetch_index(&self.slots, home_slot(&self.slots, word));
        }
        may_be_new
    }

    /// Adds a fingerprint. Returns whether it is new.
    #[inline]
    pub(crate) fn insert(&mut self, fingerprint: u64) -> bool {
        let word = fingerprint.max(1);
        self.recent[recent_slot(word)] = word;
        if !store(&mut self.slots, word) {
            return false;
        }
        self.len += 1;
        if self.len > self.capacity {
            self.grow();
        }
        true
    }

    #[cold]
    fn grow(&mut self) {
        self.capacity *= 2;
        let mut slots = vec![0; slots_for(self.capacity)];
        for word in self.iter() {
            store(&mut slots, word);
        }
        self.slots = slots;
    }
}

#[inline]
#[allow(clippy::cast_possible_truncation)] // only its low bits are used
fn recent_slot(word: u64) -> usize {
    word as usize % RECENT
}

/// The number of slots for a capacity, at a load factor of two thirds.
fn slots_for(capacity: usize) -> usize {
    capacity + capacity / 2
}

/// The slot at which the probe for `word` starts.
#[allow(clippy::cast_possible_truncation)] // it is below the number of slots
fn home_slot(slots: &[u64], word: u64) -> usize {
    ((u128::from(word) * slots.len() as u128) >> 64) as usize
}

/// Probes linearly. Returns the slot that holds `word`, or else the free slot where it belongs.
fn find(slots: &[u64], word: u64) -> Result<usize, usize> {
    let mut at = home_slot(slots, word);
    loop {
        match slots[at] {
            0 => return Err(at),
            other if other == word => return Ok(at),
            _ => at = if at + 1 == slots.len() { 0 } else { at + 1 },
        }
    }
}

/// Stores `word` in its slot. Returns `false` if it was already there.
fn store(slots: &mut [u64], word: u64) -> bool {
    let Err(free) = find(slots, word) else { return false };
    slots[free] = word;
    true
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    /// The fingerprints include duplicates, neighbours, and values for the last slot, whose probes wrap around.
    fn fingerprints() -> impl Strategy<Value = Vec<u64>> {
        let one = prop_oneof![1_u64..50, any::<u64>(), u64::MAX - 50..=u64::MAX];
        prop::collection::vec(one, 0..3 * CAPACITY_MIN)
    }

    proptest! {
        #[test]
        fn it_is_a_set_and_grows(fingerprints in fingerprints()) {
            let mut visited = Visited::with_capacity(0);
            let mut set = HashSet::new();
            for fingerprint in fingerprints {
                let is_new = visited.ask(fingerprint) && visited.insert(fingerprint);
                prop_assert_eq!(is_new, set.insert(fingerprint));
                prop_assert!(visited.contains(fingerprint));
                let other = fingerprint.wrapping_add(7).max(1);
                prop_assert_eq!(visited.contains(other), set.contains(&other));
                prop_assert_eq!(visited.len(), set.len());
            }
            prop_assert_eq!(visited.iter().collect::<HashSet<_>>(), set);
        }
    }

    #[test]
    fn a_set_within_its_capacity_does_not_grow() {
        let mut visited = Visited::with_capacity(2 * CAPACITY_MIN);
        let slots = visited.slots.len();
        for number in 1..=2 * CAPACITY_MIN as u64 {
            assert!(visited.insert(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        }
        assert_eq!(visited.slots.len(), slots);
    }
}
