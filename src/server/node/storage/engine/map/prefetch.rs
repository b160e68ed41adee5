//! Loads the nodes that the searches for many keys will read, before those searches begin.
//!
//! A search waits for memory at each node, and only then learns which node comes next. But the processor can wait for
//! about ten loads at once. So all keys go down together, one level at a time, in loops that do nothing but load.

use std::sync::Arc;

use super::{Map, Marked, Tree};
use crate::core::kv::Key;

impl<V: Marked, const LEAF: usize> Map<V, LEAF> {
    /// Loads the way to each key in its map. Returns an entry near each key, which is usually the key's own.
    pub(in super::super) fn prefetch<'a, 'k>(
        searches: impl Iterator<Item = (&'a Self, &'k [u8])>,
    ) -> Vec<&'a (Key, V)> {
        let mut level = Vec::from_iter(searches.filter_map(|(map, key)| Some((map.root.as_ref()?, key))));
        let mut entries = Vec::with_capacity(level.len());
        while !level.is_empty() {
            level.iter().for_each(|(tree, _)| tree.load());
            level.retain_mut(|(tree, key)| match tree {
                Tree::Branch(branch) => {
                    *tree = &branch.entry_near(key).1.tree;
                    true
                }
                Tree::Leaf(leaf) => {
                    entries.push(leaf.entry_near(key));
                    false
                }
            });
        }
        entries
    }
}

impl<V, const LEAF: usize> Tree<V, LEAF> {
    /// Loads the top node. An edit needs its reference count too.
    fn load(&self) {
        let loaded = match self {
            Tree::Leaf(leaf) => Arc::strong_count(leaf) ^ leaf.sample(),
            Tree::Branch(branch) => Arc::strong_count(branch) ^ branch.sample(),
        };
        std::hint::black_box(loaded);
    }
}
