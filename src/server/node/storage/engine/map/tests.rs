//! Compares the map with the standard library's, and checks its invariants.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use super::*;
use crate::core::random::Random;

/// The value is its own set of marks.
impl Marked for u8 {
    fn marks(&self) -> u8 {
        *self
    }
}

type Small = Map<u8, 4>;
type Model = BTreeMap<Vec<u8>, u8>;

const EVERYTHING: Bounds<'_> = (Bound::Unbounded, Bound::Unbounded);

/// Checks the invariants below a tree. Returns its depth and its number of leaves.
fn check(tree: &Tree<u8, 4>) -> (usize, usize) {
    assert!((1..=tree.capacity()).contains(&tree.len()));
    let Tree::Branch(branch) = tree else { return (1, 1) };
    let below = Vec::from_iter(branch.entries().iter().map(|(_, child)| check(&child.tree)));
    assert!(below.iter().all(|(depth, _)| *depth == below[0].0));
    for (key, child) in branch.entries() {
        assert_eq!((key, child.marks), (child.tree.first_key(), child.tree.marks()));
    }
    (below[0].0 + 1, below.iter().map(|(_, leaves)| leaves).sum())
}

/// Keys that share long prefixes, differ only after their heads, end in zeros, and begin with each other.
fn key(random: &mut Random) -> Vec<u8> {
    const PARTS: [&[u8]; 7] = [b"", b"\0", b"\xff", b"a", b"b", b"/registry/pods/", b"12345678"];
    (0..5).flat_map(|_| PARTS[random.below(7) as usize]).copied().collect()
}

fn bound(random: &mut Random) -> Bound<Vec<u8>> {
    match random.below(5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(key(random)),
        _ => Bound::Excluded(key(random)),
    }
}

fn assert_scan(map: &Small, model: &Model, bounds: Bounds<'_>, marks: u8) {
    let is_wanted = |key: &[u8], value: u8| RangeBounds::<[u8]>::contains(&bounds, key) && value & marks != 0;
    let expected = model.iter().filter(|(key, value)| is_wanted(key, **value));
    let found = map.scan(bounds, marks).map(|(key, value)| (key.as_slice(), value));
    assert!(found.eq(expected.map(|(key, value)| (key.as_slice(), value))), "{bounds:?} {marks}");
}

#[test]
fn a_map_and_its_clones_agree_with_the_standard_map() {
    let mut random = Random::new(0);
    let mut map = Small::default();
    let mut model = Model::new();
    let mut clones = Vec::new();
    let mut depth_max = 0;
    for step in 0..24_000 {
        // The map grows and shrinks in turn.
        let removes = random.below(8) < if step / 4000 % 2 == 0 { 1 } else { 7 };
        let mut key = key(&mut random);
        if removes && let Some((next, _)) = model.range(key.clone()..).next() {
            key = next.clone();
        }
        let value = if removes { 0 } else { [1, 1, 1, 1, 1, 1, 2, 3][random.below(8) as usize] };

        let (found, entry) = map.find(&key);
        assert_eq!(entry.map(|(_, value)| value), model.get(&key));
        let guesses = [found.path, Path(random.next_u64())].map(|guess| map.place_near(&key, guess));
        for place in guesses.into_iter().chain([map.place_near_end(&key)]) {
            assert_eq!((place.path.0, place.is_occupied), (found.path.0, found.is_occupied));
        }
        assert_eq!(Small::prefetch([(&map, &key[..])].into_iter()).is_empty(), model.is_empty());
        map.edit(found, || key.as_slice().into(), |old| *old = value);
        _ = if removes { model.remove(&key) } else { model.insert(key, value) };

        if step % 40 == 0 {
            depth_max = depth_max.max(map.root.as_ref().map_or(0, |root| check(root).0));
            let bounds = [bound(&mut random), bound(&mut random)];
            let [start, end] = bounds.each_ref().map(|bound| bound.as_ref().map(Vec::as_slice));
            assert_scan(&map, &model, (start, end), 1 + random.below(3) as u8);
        }
        if step % 700 == 0 {
            clones.push((map.clone(), model.clone()));
        }
    }
    assert!(depth_max >= 3);
    for (map, model) in clones {
        assert_scan(&map, &model, EVERYTHING, ALL_MARKS);
    }
}

#[test]
fn the_leaves_stay_proportional_to_the_keys() {
    let key = |number: u32| Key::from(&number.to_be_bytes()[..]);
    let leaves = |map: &Small| check(map.root.as_ref().expect("it has keys")).1;
    let mut ascending = Small::default();
    let mut descending = Small::default();
    for number in 0..4000 {
        ascending.set(&key(number), 1);
        descending.set(&key(4000 - number), 1);
    }
    assert_eq!(leaves(&ascending), 1000);
    assert!(leaves(&descending) <= 2000);

    for number in (0..4000).filter(|number| number % 4 != 0) {
        ascending.set(&key(number), 0);
    }
    assert!(leaves(&ascending) <= 500);
    for number in 0..4000 {
        ascending.set(&key(number), 0);
    }
    assert!(ascending.is_empty());
}
