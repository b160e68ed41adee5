//! The ordered maps of a layer, double-buffered so that the apply thread rarely copies a node (decision 0035).
//!
//! The maps are persistent: a clone shares their nodes, and a writer copies a shared node before it changes it. A
//! published view would thus make every change copy a path of its tree. So after each publication the writer
//! [switches](Maps::switch) to the maps of the previous view, which readers have usually dropped, and repeats the
//! changes that those lack. If a reader still has them, the writer copies nodes as before. No view ever changes.
//!
//! A put searches once, when it is evaluated. Its changes go to the place that this search has found, in both copies.
//! The nodes of a whole batch are prefetched, so that the search does not wait for memory.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::index::{Index, Slot};
use super::layer::{SPACES, prefix};
use super::map::{ALL_MARKS, Bounds, Map, Path, Place};
use crate::core::checkpoint::values::Space;
use crate::core::kv::Key;
use crate::core::machine::{IndexRow, Table, split_past_key};

/// After this many changes the two copies share all their nodes again. That bounds their extra memory.
const DIVERGENCE_MAX: usize = 1 << 16;

/// The processor's caches would not keep the nodes of more keys until they are used.
pub(super) const PREFETCHED_KEYS_MAX: usize = 256;

const PAST: Space = Space::Table(Table::Past);

/// The rows of all spaces. A clone is a view, and has no second copy.
#[derive(Debug, Default)]
pub(super) struct Maps {
    trees: Arc<Trees>,
    previous: Option<Box<Previous>>,
}

#[derive(Clone, Debug, Default)]
struct Trees {
    index: Index,
    /// By space. Those of the two spaces in the index stay empty.
    others: [Map<Slot>; SPACES as usize],
}

/// The maps as they were at the last switch. Dropping them may take tens of milliseconds.
#[derive(Debug)]
pub(super) struct Previous {
    trees: Arc<Trees>,
    /// The changes since the switch, unless `divergence` is beyond its maximum.
    missing: Vec<(Place, Change)>,
    /// The number of changes since the copies last shared all nodes.
    divergence: usize,
    /// The [`Path`] of the writer's latest key in the index. It is only a guess. Reads set it, so it is atomic.
    latest_path: AtomicU64,
}

#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) space: Space,
    pub(super) key: Key,
    pub(super) slot: Slot,
}

impl Trees {
    fn other(&self, space: Space) -> &Map<Slot> {
        &self.others[usize::from(prefix(space))]
    }

    fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone) {
        // One key would wait for the same loads, one after the other.
        if keys.clone().nth(1).is_some() {
            self.index.prefetch_puts(keys);
        }
    }

    /// Makes a change at the place of its key, and returns what it replaces.
    fn change(&mut self, place: Place, Change { space, key, mut slot }: Change) -> Slot {
        match space {
            Space::Live => self.index.replace_live(place, &key, slot),
            PAST => self.index.replace_past(place, &key, slot),
            _ => {
                self.others[usize::from(prefix(space))].edit(place, || key, |old| mem::swap(old, &mut slot));
                slot
            }
        }
    }
}

impl Clone for Maps {
    fn clone(&self) -> Maps {
        Maps { trees: Arc::clone(&self.trees), previous: None }
    }
}

impl Maps {
    /// Looks up a live key. The result has the stored key, which a put can reuse.
    pub(super) fn get_live(&self, key: &[u8]) -> Option<(&Key, &Option<IndexRow>)> {
        let (place, entry) = self.trees.index.find(key);
        self.remember(place);
        let (key, versions) = entry?;
        Some((key, versions.live.as_ref()?))
    }

    pub(super) fn get(&self, space: Space, key: &[u8]) -> Option<&Option<IndexRow>> {
        match space {
            Space::Live => self.get_live(key).map(|(_, row)| row),
            PAST => self.trees.index.past_row(key),
            _ => self.trees.other(space).get(key).and_then(|(_, slot)| slot.as_ref()),
        }
    }

    pub(super) fn range<'a>(
        &'a self,
        space: Space,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (Key, Option<IndexRow>)> + use<'a> {
        let rows: Box<dyn Iterator<Item = (Key, Option<IndexRow>)> + Send> = match space {
            Space::Live => Box::new(self.trees.index.live_rows(bounds)),
            PAST => Box::new(self.trees.index.past_rows(bounds)),
            _ => {
                let entries = self.trees.other(space).scan(bounds, ALL_MARKS);
                Box::new(entries.filter_map(|(key, slot)| Some((key.clone(), slot.clone()?))))
            }
        };
        rows
    }

    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone) {
        self.trees.prefetch(keys);
    }

    /// Makes a change, and returns the row that it replaces.
    pub(super) fn change(&mut self, change: Change) -> Option<IndexRow> {
        let place = match change.space {
            Space::Live => self.place_in_index(&change.key),
            PAST => self.place_in_index(&split_past_key(&change.key).0),
            // New events and values arrive in order. Those that are removed are old.
            Space::Table(Table::Events) | Space::Values if matches!(change.slot, Some(Some(_))) => {
                self.trees.other(change.space).place_near_end(&change.key)
            }
            space => self.trees.other(space).find(&change.key).0,
        };
        if let Some(previous) = &mut self.previous {
            previous.divergence += 1;
            if previous.divergence <= DIVERGENCE_MAX {
                previous.missing.push((place, change.clone()));
            }
        }
        Arc::make_mut(&mut self.trees).change(place, change).flatten()
    }

    fn place_in_index(&self, key: &[u8]) -> Place {
        let guess = self.previous.as_ref().map_or(0, |previous| previous.latest_path.load(Ordering::Relaxed));
        let place = self.trees.index.place_near(key, Path(guess));
        self.remember(place);
        place
    }

    /// A view remembers nothing, because many threads read it at once.
    fn remember(&self, place: Place) {
        if let Some(previous) = &self.previous {
            previous.latest_path.store(place.path.0, Ordering::Relaxed);
        }
    }

    /// Leaves the current nodes to the latest view. The content stays the same. Returns a copy that has diverged too far.
    pub(super) fn switch(&mut self) -> Option<Box<Previous>> {
        let Some(previous) = self.previous.as_mut().filter(|previous| previous.divergence <= DIVERGENCE_MAX)
        else {
            let trees = Arc::clone(&self.trees);
            let shared =
                Previous { trees, missing: Vec::new(), divergence: 0, latest_path: AtomicU64::new(0) };
            return self.previous.replace(Box::new(shared));
        };
        let trees = Arc::make_mut(&mut previous.trees);
        let live = previous.missing.iter().filter(|(_, change)| change.space == Space::Live);
        trees.prefetch(live.map(|(_, change)| change.key.as_slice()).take(PREFETCHED_KEYS_MAX));
        // Both copies had the same shape before these changes, so each place is valid in its turn.
        for (place, change) in previous.missing.drain(..) {
            trees.change(place, change);
        }
        mem::swap(&mut self.trees, &mut previous.trees);
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::{Bound, RangeBounds};

    use super::*;
    use crate::core::machine::{Row, join_past_key};
    use crate::core::random::Random;

    const USED: [Space; 3] = [Space::Live, Space::Table(Table::Events), PAST];

    fn row(number: u64) -> Option<IndexRow> {
        Some(Row { words: [number, 0, 0, 0], ..Row::default() }.into())
    }

    /// Up to `length_max` of the bytes that matter to the escaping of keys.
    fn bytes(random: &mut Random, length_max: u64) -> Vec<u8> {
        (0..random.below(length_max + 1)).map(|_| [0, 1, 7, 255][random.below(4) as usize]).collect()
    }

    #[test]
    #[ignore = "gate"]
    fn switches_change_neither_the_maps_nor_their_views() {
        let mut random = Random::new(1);
        let mut maps = Maps::default();
        let mut views = Vec::new();
        let mut retired = 0;
        let mut model = USED.map(|_| BTreeMap::new());
        for step in 0..3 * DIVERGENCE_MAX as u64 {
            let at = random.below(3) as usize;
            let space = USED[at];
            let mut key = Key::from(&bytes(&mut random, 4)[..]);
            if space == PAST {
                key = join_past_key(&key, &[random.below(12) as u8; 12]);
            }
            assert_eq!(maps.get(space, &key), model[at].get(&key));
            let slot = [None, Some(None), Some(row(step)), Some(row(step))][random.below(4) as usize].clone();
            let expected = match slot.clone() {
                Some(row) => model[at].insert(key.clone(), row),
                None => model[at].remove(&key),
            };
            assert_eq!(maps.change(Change { space, key, slot }), expected.flatten());
            if random.below(1000) == 0 {
                views.push((maps.clone(), model.clone()));
            }
            if random.below(8) == 0 {
                retired += maps.switch().into_iter().count();
            }
        }
        assert_eq!(retired, 2);
        for (view, model) in views {
            for (space, model) in USED.into_iter().zip(model) {
                assert!(view.range(space, (Bound::Unbounded, Bound::Unbounded)).eq(model));
            }
        }
    }

    #[test]
    fn any_bytes_bound_a_range_of_the_history() {
        let mut random = Random::new(2);
        let mut maps = Maps::default();
        let mut model = BTreeMap::new();
        for step in 0..200 {
            let key = join_past_key(&bytes(&mut random, 2), &[[0, 1, 7, 255][step as usize % 4]; 12]);
            model.insert(key.clone(), row(step));
            maps.change(Change { space: PAST, key, slot: Some(row(step)) });
        }
        let row_keys = Vec::from_iter(model.keys().map(|key| key.to_vec()));
        for _ in 0..2000 {
            let ends = [(); 2].map(|()| match random.below(3) {
                0 => row_keys[random.below(row_keys.len() as u64) as usize].clone(),
                _ => bytes(&mut random, 6),
            });
            let [start, end] = ends.each_ref().map(|end| match random.below(2) {
                0 => Bound::Included(end.as_slice()),
                _ => Bound::Excluded(end.as_slice()),
            });
            let expected = model.keys().filter(|key| RangeBounds::<[u8]>::contains(&(start, end), &key[..]));
            assert!(maps.range(PAST, (start, end)).map(|(key, _)| key).eq(expected.cloned()), "{ends:?}");
        }
    }

    #[test]
    fn a_published_view_causes_no_copies() {
        let mut maps = Maps::default();
        let key = Key::from("key");
        let address = |maps: &Maps| maps.get(Space::Live, &key).map(std::ptr::from_ref);
        let mut published = maps.clone();
        for step in 0..10 {
            let before = address(&maps);
            maps.change(Change { space: Space::Live, key: key.clone(), slot: Some(row(step)) });
            assert!(step < 2 || address(&maps) == before, "the leaf was copied in step {step}");
            assert_ne!(published.get(Space::Live, &key), Some(&row(step)));
            published = maps.clone();
            maps.switch();
        }
    }
}
