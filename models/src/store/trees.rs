//! A model of the store's B+tree alone: every pair of changes to trees whose nodes are about to split or
//! merge.
//!
//! The [store model](super::sequences) has four keys and a node holds 64, so it never splits, merges or grows
//! a root. Here the trees start large enough. Every key near a node boundary is inserted or removed, whether
//! present or not, followed by every other such change. After each change:
//!
//! - a removal returns the value that was stored;
//! - every key has its value, and ranges that start or end at the changed key are correct;
//! - the tree's invariants hold.
//!
//! A tree is identified by its history, because its shape is not part of its value.
//!
//! Left out: arbitrary keys, which `cargo it tree::` samples at random.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::Bound;

use dkv::kv::{Key, Tree};
use stateright::{Model, Property};

use crate::checker::exhaust::{Counters, Explored};
use crate::support::guard::guarded;

/// How many keys a node holds.
const FULL: u16 = 64;

/// What is done to a key. Keys are numbered in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// It gets a value.
    Put(u16),
    /// It is removed, if it is there.
    Remove(u16),
}

/// How a tree begins: with even numbers, so that there is room for another key before and after each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Beginning {
    /// One node, and it is full.
    Full,
    /// Two nodes that join as soon as the first has one key less.
    Sparse,
    /// A root with as many nodes below it as it can hold, of which the first is full.
    Wide,
}

impl Beginning {
    const ALL: [Beginning; 3] = [Beginning::Full, Beginning::Sparse, Beginning::Wide];

    /// What makes it.
    fn changes(self) -> Vec<Change> {
        let put = |position| Change::Put(2 * position);
        let remove = |position| Change::Remove(2 * position);
        match self {
            Beginning::Full => (0..FULL).map(put).collect(),
            Beginning::Sparse => {
                let first = FULL / 4 + 1..FULL;
                let second = FULL..FULL + FULL / 4;
                (0..2 * FULL).map(put).chain(first.chain(second).map(remove)).collect()
            }
            // Keys that arrive in falling order halve the first node again and again.
            Beginning::Wide => (0..FULL / 2 * (FULL + 1)).rev().map(put).collect(),
        }
    }

    /// Where its nodes begin, where the middle of a full one is, and where the keys end.
    fn edges(self) -> &'static [u16] {
        match self {
            Beginning::Full => &[0, FULL, 2 * FULL],
            Beginning::Sparse => &[0, FULL / 2 + 2, 2 * FULL + FULL / 2, 4 * FULL],
            Beginning::Wide => &[0, FULL, 2 * FULL, 3 * FULL, (FULL / 2 + 1) * FULL, (FULL + 1) * FULL],
        }
    }

    /// The keys that are changed then.
    fn keys(self) -> impl Iterator<Item = u16> {
        self.edges().iter().flat_map(|edge| edge.saturating_sub(2)..edge + 2).chain([APART])
    }
}

/// A tree, what it should hold, and how it does not.
#[derive(Clone, Debug)]
pub struct Grown {
    beginning: Beginning,
    changes: Vec<Change>,
    tree: Tree<u16>,
    meant: BTreeMap<Key, u16>,
    wrong: Option<String>,
}

impl PartialEq for Grown {
    fn eq(&self, other: &Grown) -> bool {
        (self.beginning, &self.changes) == (other.beginning, &other.changes)
    }
}

impl Hash for Grown {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.beginning, &self.changes).hash(state);
    }
}

/// The number of the last key. With others it shares eight bytes less than they do: as many as are compared at once.
const APART: u16 = u16::MAX;

/// The key of a number. Those of the first node are in two folders, whose names differ behind more than is compared at once.
fn key(number: u16) -> Key {
    if number == APART {
        return Key::from("folders");
    }
    let folder = if number < FULL { "folder of a" } else { "folder of b" };
    Key::from(format!("{folder}/{number:05}").as_str())
}

impl Grown {
    fn begin(beginning: Beginning) -> Grown {
        let tree = Tree::new();
        let meant = BTreeMap::new();
        let mut grown = Grown { beginning, changes: Vec::new(), tree, meant, wrong: None };
        let made = guarded(|| {
            let changes = beginning.changes().into_iter();
            changes.enumerate().try_for_each(|(at, change)| grown.carry_out(change, at as u16))?;
            grown.check(&key(FULL))
        });
        grown.wrong = made.and_then(|made| made).err();
        grown
    }

    fn change(&mut self, change: Change) {
        let value = u16::MAX - self.changes.len() as u16;
        let judged = guarded(|| {
            self.carry_out(change, value)?;
            let (Change::Put(number) | Change::Remove(number)) = change;
            self.check(&key(number))
        });
        self.wrong = judged.and_then(|judged| judged).err();
        self.changes.push(change);
    }

    /// Changes a key.
    ///
    /// # Errors
    /// What was removed is not what was there.
    fn carry_out(&mut self, change: Change, value: u16) -> Result<(), String> {
        match change {
            Change::Put(number) => {
                self.tree.insert(key(number), value);
                self.meant.insert(key(number), value);
            }
            Change::Remove(number) => {
                let removed = self.tree.remove(&key(number));
                let meant = self.meant.remove(&key(number));
                if removed != meant {
                    return Err(format!(
                        "the removal returned {removed:?}, but the stored value was {meant:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether the tree holds what it should, seen from a key too.
    fn check(&self, here: &[u8]) -> Result<(), String> {
        self.tree.check();
        if let Some((key, value)) = self.meant.iter().find(|(key, value)| self.tree.get(key) != Some(*value))
        {
            return Err(format!("{key:?} does not have the value {value}"));
        }
        for side in [Bound::Included(here), Bound::Excluded(here)] {
            for keys in [(side, Bound::Unbounded), (Bound::Unbounded, side)] {
                if !self.tree.range(keys).eq(self.meant.range::<[u8], _>(keys)) {
                    return Err(format!("the range {keys:?} has the wrong contents"));
                }
            }
        }
        Ok(())
    }
}

/// All trees that so many changes make of the beginnings.
#[derive(Debug)]
pub struct Trees {
    changes: usize,
    counters: Counters,
}

impl Trees {
    /// Trees of up to `changes` changes after the beginning.
    #[must_use]
    pub fn new(changes: u8) -> Trees {
        Trees { changes: usize::from(changes), counters: Counters::default() }
    }
}

impl Model for Trees {
    type State = Grown;
    type Action = Change;

    fn init_states(&self) -> Vec<Grown> {
        Beginning::ALL.map(Grown::begin).into()
    }

    fn actions(&self, grown: &Grown, actions: &mut Vec<Change>) {
        if self.counters.expand() && grown.changes.len() < self.changes && grown.wrong.is_none() {
            actions.extend(grown.beginning.keys().flat_map(|key| [Change::Put(key), Change::Remove(key)]));
        }
    }

    fn next_state(&self, grown: &Grown, change: Change) -> Option<Grown> {
        let mut next = grown.clone();
        next.change(change);
        self.counters.count(usize::from(matches!(change, Change::Remove(_))));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("trees_hold_what_they_should", |_, grown: &Grown| grown.wrong.is_none())]
    }
}

impl Explored for Trees {
    const KINDS: &'static [&'static str] = &["put", "remove"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, grown: &Grown) -> Option<String> {
        grown.wrong.clone()
    }
}
