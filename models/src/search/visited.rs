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

/// As many as fit beside everything else that is close to a core.
const RECENT: usize = 1 << 14;
/// The fewest that there is room for.
const ROOM_MIN: usize = 1 << 12;

/// A set of fingerprints.
pub(crate) struct Visited {
    /// 0 is none.
    places: Vec<u64>,
    len: usize,
    /// With more than so many, looking for a place takes long.
    room: usize,
    /// The last of each place that were inserted.
    recent: Box<[u64]>,
}

impl Visited {
    /// An empty set, which does not grow before it has so many.
    pub(crate) fn with_room_for(len: usize) -> Visited {
        let room = len.max(ROOM_MIN);
        Visited { places: vec![0; places_for(room)], len: 0, room, recent: vec![0; RECENT].into() }
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether a fingerprint is among them.
    pub(crate) fn contains(&self, fingerprint: u64) -> bool {
        find(&self.places, fingerprint.max(1)).is_ok()
    }

    /// Each of them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.places.iter().copied().filter(|word| *word != 0)
    }

    /// Whether a fingerprint may be a new one. Its place is then on its way from memory, and whoever does something else before
    /// he inserts it does not wait.
    #[inline]
    pub(crate) fn ask(&self, fingerprint: u64) -> bool {
        let word = fingerprint.max(1);
        let may_be_new = self.recent[among_recent(word)] != word;
        if may_be_new {
            prefetch_index(&self.places, nearest(&self.places, word));
        }
        may_be_new
    }

    /// Adds a fingerprint. Returns whether it is a new one.
    #[inline]
    pub(crate) fn insert(&mut self, fingerprint: u64) -> bool {
        let word = fingerprint.max(1);
        self.recent[among_recent(word)] = word;
        if !place(&mut self.places, word) {
            return false;
        }
        self.len += 1;
        if self.len > self.room {
            self.grow();
        }
        true
    }

    #[cold]
    fn grow(&mut self) {
        self.room *= 2;
        let mut places = vec![0; places_for(self.room)];
        self.iter().for_each(|word| _ = place(&mut places, word));
        self.places = places;
    }
}

#[inline]
#[allow(clippy::cast_possible_truncation)] // only its low bits are used
fn among_recent(word: u64) -> usize {
    word as usize % RECENT
}

/// Two of three are taken at most.
fn places_for(room: usize) -> usize {
    room + room / 2
}

/// The first place where a word may be.
#[allow(clippy::cast_possible_truncation)] // it is below the number of places
fn nearest(places: &[u64], word: u64) -> usize {
    ((u128::from(word) * places.len() as u128) >> 64) as usize
}

/// Where a word is, or else where it belongs: its place, or the first free one after that.
fn find(places: &[u64], word: u64) -> Result<usize, usize> {
    let mut at = nearest(places, word);
    loop {
        match places[at] {
            0 => return Err(at),
            other if other == word => return Ok(at),
            _ => at = if at + 1 == places.len() { 0 } else { at + 1 },
        }
    }
}

/// Puts a word where it belongs. Returns false if it is there.
fn place(places: &mut [u64], word: u64) -> bool {
    let free = find(places, word).err();
    free.into_iter().for_each(|at| places[at] = word);
    free.is_some()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;

    use super::*;

    /// Some are met again, some are neighbours, and some want the last place, after which comes the first.
    fn fingerprints() -> impl Strategy<Value = Vec<u64>> {
        let one = prop_oneof![1_u64..50, any::<u64>(), u64::MAX - 50..=u64::MAX];
        prop::collection::vec(one, 0..3 * ROOM_MIN)
    }

    proptest! {
        #[test]
        fn it_is_a_set_and_grows(fingerprints in fingerprints()) {
            let mut visited = Visited::with_room_for(0);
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
    fn what_there_is_room_for_makes_nothing_grow() {
        let mut visited = Visited::with_room_for(2 * ROOM_MIN);
        let places = visited.places.len();
        for number in 1..=2 * ROOM_MIN as u64 {
            assert!(visited.insert(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        }
        assert_eq!(visited.places.len(), places);
    }
}
