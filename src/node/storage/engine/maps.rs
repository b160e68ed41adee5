//! The ordered maps of a layer, double-buffered so that the apply thread rarely copies a node (decision 0035).
//!
//! The maps are persistent: a clone shares their nodes, and a writer copies a shared node before it changes it. A
//! published view would thus make every change copy a path of its tree. So after each publication the writer
//! [switches](Maps::switch) to the maps of the previous view, which readers have usually dropped, and repeats the
//! changes that those lack. If a reader still has them, the writer copies nodes as before. No view ever changes.

use std::mem;
use std::sync::Arc;

use imbl::OrdMap;

use super::layer::{SPACES, prefix};
use crate::checkpoint::values::Space;
use crate::kv::Key;
use crate::machine::{IndexRow, Table};

/// After this many changes the two copies share all their nodes again. That bounds their extra memory.
const DIVERGENCE_MAX: usize = 1 << 16;

/// Events are appended, so a whole batch copies only one path. The two copies share them.
const APPENDED: Space = Space::Table(Table::Events);

type Map = OrdMap<Key, Option<IndexRow>>;
type Trees = Arc<[Map; SPACES as usize]>;

/// One map for each [`Space`]. A clone is a view, and has no second copy.
#[derive(Debug, Default)]
pub(super) struct Maps {
    trees: Trees,
    previous: Option<Box<Previous>>,
}

/// The maps as they were at the last switch. Dropping them may take tens of milliseconds.
#[derive(Debug)]
pub(crate) struct Previous {
    trees: Trees,
    /// The changes since the switch, unless `divergence` is beyond its maximum.
    lacks: Vec<(Space, Change)>,
    /// The number of changes since the copies last shared all nodes.
    divergence: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    Insert(Key, Option<IndexRow>),
    Remove(Key),
}

impl Change {
    fn apply(self, map: &mut Map) -> Option<IndexRow> {
        match self {
            Change::Insert(key, row) => map.insert(key, row).flatten(),
            Change::Remove(key) => map.remove(&key).flatten(),
        }
    }
}

impl Clone for Maps {
    fn clone(&self) -> Maps {
        Maps { trees: Arc::clone(&self.trees), previous: None }
    }
}

fn at(space: Space) -> usize {
    prefix(space).into()
}

impl Maps {
    pub(super) fn of(&self, space: Space) -> &Map {
        &self.trees[at(space)]
    }

    /// All maps, in the order of their spaces.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Map> {
        self.trees.iter()
    }

    /// Makes a change, and returns the row that it replaces.
    pub(super) fn change(&mut self, space: Space, change: Change) -> Option<IndexRow> {
        if let Some(previous) = self.previous.as_mut().filter(|_| space != APPENDED) {
            previous.divergence += 1;
            if previous.divergence <= DIVERGENCE_MAX {
                previous.lacks.push((space, change.clone()));
            }
        }
        change.apply(&mut Arc::make_mut(&mut self.trees)[at(space)])
    }

    /// Leaves the current nodes to the latest view. The content stays the same. Returns a copy that has diverged too far.
    pub(super) fn switch(&mut self) -> Option<Box<Previous>> {
        let Some(previous) = self.previous.as_mut().filter(|previous| previous.divergence <= DIVERGENCE_MAX)
        else {
            let shared = Previous { trees: Arc::clone(&self.trees), lacks: Vec::new(), divergence: 0 };
            return self.previous.replace(Box::new(shared));
        };
        let trees = Arc::make_mut(&mut previous.trees);
        for (space, change) in previous.lacks.drain(..) {
            change.apply(&mut trees[at(space)]);
        }
        trees[at(APPENDED)] = self.trees[at(APPENDED)].clone();
        mem::swap(&mut self.trees, &mut previous.trees);
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::machine::Row;
    use crate::random::Random;

    const USED: [Space; 3] = [Space::Live, APPENDED, Space::Table(Table::Past)];

    fn row(number: u64) -> Option<IndexRow> {
        Some(Row { words: [number, 0, 0, 0], ..Row::default() }.into())
    }

    #[test]
    #[ignore = "slow"]
    fn switches_change_neither_the_maps_nor_their_views() {
        let mut random = Random::new(1);
        let mut maps = Maps::default();
        let mut views = Vec::new();
        let mut retired = 0;
        let mut model = USED.map(|_| BTreeMap::new());
        for step in 0..4 * DIVERGENCE_MAX as u64 {
            let space = random.below(3) as usize;
            let key = Key::from(&random.below(300).to_be_bytes()[..]);
            let (expected, change) = match random.below(4) {
                0 => (model[space].remove(&key), Change::Remove(key)),
                1 => (model[space].insert(key.clone(), None), Change::Insert(key, None)),
                _ => (model[space].insert(key.clone(), row(step)), Change::Insert(key, row(step))),
            };
            assert_eq!(maps.change(USED[space], change), expected.flatten());
            if random.below(1000) == 0 {
                views.push((maps.clone(), model.clone()));
            }
            if random.below(8) == 0 {
                retired += maps.switch().into_iter().count();
            }
        }
        assert_eq!(retired, 2);
        for (view, model) in views {
            assert!(USED.iter().zip(&model).all(|(space, model)| view.of(*space).iter().eq(model)));
        }
    }

    #[test]
    fn a_published_view_causes_no_copies() {
        let mut maps = Maps::default();
        let key = Key::from("key");
        let address = |maps: &Maps| maps.of(Space::Live).get(&key).map(std::ptr::from_ref);
        let mut published = maps.clone();
        for step in 0..10 {
            let before = address(&maps);
            maps.change(Space::Live, Change::Insert(key.clone(), row(step)));
            assert!(step < 2 || address(&maps) == before, "the leaf was copied in step {step}");
            assert_ne!(published.of(Space::Live).get(&key), Some(&row(step)));
            published = maps.clone();
            maps.switch();
        }
    }
}
