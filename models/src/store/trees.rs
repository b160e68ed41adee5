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

use crate::checker::exhaust::{Counters, Exhaustible};
use crate::support::guard::guarded;

/// The capacity of a node, in keys.
const FULL: u16 = 64;

/// A change to one key. Keys are numbered in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// Inserts the key or replaces its value.
    Put(u16),
    /// Removes the key, if it exists.
    Remove(u16),
}

/// The shape of an initial tree. Its keys have even numbers, so that a new key fits between any two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Shape {
    /// A single full node.
    Full,
    /// Two nodes that merge as soon as the first loses a key.
    Sparse,
    /// A full root, whose first child is full too.
    Wide,
}

impl Shape {
    const ALL: [Shape; 3] = [Shape::Full, Shape::Sparse, Shape::Wide];

    /// The changes that build this tree.
    fn changes(self) -> Vec<Change> {
        let put = |position| Change::Put(2 * position);
        let remove = |position| Change::Remove(2 * position);
        match self {
            Shape::Full => (0..FULL).map(put).collect(),
            Shape::Sparse => {
                let first = FULL / 4 + 1..FULL;
                let second = FULL..FULL + FULL / 4;
                (0..2 * FULL).map(put).chain(first.chain(second).map(remove)).collect()
            }
            // Inserting keys in descending order splits the first node repeatedly.
            Shape::Wide => (0..FULL / 2 * (FULL + 1)).rev().map(put).collect(),
        }
    }

    /// The keys at which nodes begin, at which a full node splits, and at which the tree ends.
    fn edges(self) -> &'static [u16] {
        match self {
            Shape::Full => &[0, FULL, 2 * FULL],
            Shape::Sparse => &[0, FULL / 2 + 2, 2 * FULL + FULL / 2, 4 * FULL],
            Shape::Wide => &[0, FULL, 2 * FULL, 3 * FULL, (FULL / 2 + 1) * FULL, (FULL + 1) * FULL],
        }
    }

    /// The keys that the model changes: those near an edge, and [`APART`].
    fn keys(self) -> impl Iterator<Item = u16> {
        self.edges().iter().flat_map(|edge| edge.saturating_sub(2)..edge + 2).chain([APART])
    }
}

/// A state of the model: the tree, its expected contents, and their first difference.
#[derive(Clone, Debug)]
pub struct TreeState {
    shape: Shape,
    changes: Vec<Change>,
    tree: Tree<u16>,
    expected: BTreeMap<Key, u16>,
    wrong: Option<String>,
}

impl PartialEq for TreeState {
    fn eq(&self, other: &TreeState) -> bool {
        (self.shape, &self.changes) == (other.shape, &other.changes)
    }
}

impl Hash for TreeState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.shape, &self.changes).hash(state);
    }
}

/// The number of the last key. It shortens the common prefix of the keys by at least the eight bytes that the tree
/// compares at once.
const APART: u16 = u16::MAX;

/// The key with this number. The keys of the first node have two prefixes, which differ only after the first eight
/// bytes.
fn key(number: u16) -> Key {
    if number == APART {
        return Key::from("folders");
    }
    let folder = if number < FULL { "folder of a" } else { "folder of b" };
    Key::from(format!("{folder}/{number:05}").as_str())
}

impl TreeState {
    fn begin(shape: Shape) -> TreeState {
        let tree = Tree::new();
        let expected = BTreeMap::new();
        let mut state = TreeState { shape, changes: Vec::new(), tree, expected, wrong: None };
        let verdict = guarded(|| {
            let changes = shape.changes().into_iter();
            changes.enumerate().try_for_each(|(at, change)| state.apply(change, at as u16))?;
            state.check(&key(FULL))
        });
        state.wrong = verdict.and_then(|verdict| verdict).err();
        state
    }

    fn change(&mut self, change: Change) {
        let value = u16::MAX - self.changes.len() as u16;
        let verdict = guarded(|| {
            self.apply(change, value)?;
            let (Change::Put(number) | Change::Remove(number)) = change;
            self.check(&key(number))
        });
        self.wrong = verdict.and_then(|verdict| verdict).err();
        self.changes.push(change);
    }

    /// Applies a change to the tree and to the expected contents.
    ///
    /// # Errors
    /// A removal returned the wrong value.
    fn apply(&mut self, change: Change, value: u16) -> Result<(), String> {
        match change {
            Change::Put(number) => {
                self.tree.insert(key(number), value);
                self.expected.insert(key(number), value);
            }
            Change::Remove(number) => {
                let removed = self.tree.remove(&key(number));
                let expected = self.expected.remove(&key(number));
                if removed != expected {
                    return Err(format!(
                        "the removal returned {removed:?}, but the stored value was {expected:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks the tree's invariants, every key's value, and the ranges that start or end at `here`.
    fn check(&self, here: &[u8]) -> Result<(), String> {
        self.tree.check();
        if let Some((key, value)) =
            self.expected.iter().find(|(key, value)| self.tree.get(key) != Some(*value))
        {
            return Err(format!("{key:?} does not have the value {value}"));
        }
        for side in [Bound::Included(here), Bound::Excluded(here)] {
            for keys in [(side, Bound::Unbounded), (Bound::Unbounded, side)] {
                if !self.tree.range(keys).eq(self.expected.range::<[u8], _>(keys)) {
                    return Err(format!("the range {keys:?} has the wrong contents"));
                }
            }
        }
        Ok(())
    }
}

/// The model of all short sequences of changes to the initial trees.
#[derive(Debug)]
pub struct Trees {
    changes: usize,
    counters: Counters,
}

impl Trees {
    /// Creates the model for up to `changes` changes to each initial tree.
    #[must_use]
    pub fn new(changes: u8) -> Trees {
        Trees { changes: usize::from(changes), counters: Counters::default() }
    }
}

impl Model for Trees {
    type State = TreeState;
    type Action = Change;

    fn init_states(&self) -> Vec<TreeState> {
        Shape::ALL.map(TreeState::begin).into()
    }

    fn actions(&self, state: &TreeState, actions: &mut Vec<Change>) {
        if self.counters.expand() && state.changes.len() < self.changes && state.wrong.is_none() {
            actions.extend(state.shape.keys().flat_map(|key| [Change::Put(key), Change::Remove(key)]));
        }
    }

    fn next_state(&self, state: &TreeState, change: Change) -> Option<TreeState> {
        let mut next = state.clone();
        next.change(change);
        self.counters.count(usize::from(matches!(change, Change::Remove(_))));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("trees_hold_what_they_should", |_, state: &TreeState| state.wrong.is_none())]
    }
}

impl Exhaustible for Trees {
    const KINDS: &'static [&'static str] = &["put", "remove"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &TreeState) -> Option<String> {
        state.wrong.clone()
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::TreeState as Grown;
