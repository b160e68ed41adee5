//! Iterates over a range of a [`Map`].

use std::ops::Bound;
use std::slice;

use super::node::Node;
use super::{Bounds, Child, Map, Marked, Tree, child_position};
use crate::core::kv::Key;

/// The entries of a range that have one of some marks, in ascending order.
pub(in super::super) struct Scan<'a, V, const LEAF: usize> {
    marks: u8,
    /// The rest of the current leaf, as far as it is within the range.
    leaf: slice::Iter<'a, (Key, V)>,
    /// The remaining children of each branch above that leaf. It is empty once the range has ended.
    branches: Vec<slice::Iter<'a, (Key, Child<V, LEAF>)>>,
    end: Bound<Key>,
}

impl<V: Marked, const LEAF: usize> Map<V, LEAF> {
    /// Scans a range for values with one of these marks. A range whose end precedes its start is empty.
    pub(in super::super) fn scan(&self, bounds: Bounds<'_>, marks: u8) -> Scan<'_, V, LEAF> {
        let (start, end) = bounds;
        let mut scan = Scan { marks, leaf: [].iter(), branches: Vec::new(), end: end.map(Key::from) };
        let mut tree = self.root.as_ref();
        while let Some(Tree::Branch(branch)) = tree {
            let at = match start {
                Bound::Included(key) | Bound::Excluded(key) => child_position(branch, key),
                Bound::Unbounded => 0,
            };
            scan.branches.push(branch.entries()[at + 1..].iter());
            tree = Some(&branch.entries()[at].1.tree);
        }
        if let Some(Tree::Leaf(leaf)) = tree {
            let first = match start {
                Bound::Included(key) => count_before(leaf, key),
                Bound::Excluded(key) => count_up_to(leaf, key),
                Bound::Unbounded => 0,
            };
            scan.enter(leaf, first);
        }
        scan
    }
}

impl<'a, V, const LEAF: usize> Scan<'a, V, LEAF> {
    /// Goes on in a leaf, from the entry `first`. The end is looked for once in each leaf, and not at each key.
    fn enter(&mut self, leaf: &'a Node<V, LEAF>, first: usize) {
        let count = match &self.end {
            Bound::Included(key) => count_up_to(leaf, key),
            Bound::Excluded(key) => count_before(leaf, key),
            Bound::Unbounded => leaf.len(),
        };
        if count < leaf.len() {
            self.branches.clear();
        }
        self.leaf = leaf.entries()[first.min(count)..count].iter();
    }
}

impl<'a, V: Marked, const LEAF: usize> Iterator for Scan<'a, V, LEAF> {
    type Item = &'a (Key, V);

    fn next(&mut self) -> Option<&'a (Key, V)> {
        let marks = self.marks;
        loop {
            if let Some(entry) = self.leaf.find(|(_, value)| value.marks() & marks != 0) {
                return Some(entry);
            }
            let child = self.branches.last_mut()?.find(|(_, child)| child.marks & marks != 0);
            match child.map(|(_, child)| &child.tree) {
                Some(Tree::Leaf(leaf)) => self.enter(leaf, 0),
                Some(Tree::Branch(branch)) => self.branches.push(branch.entries().iter()),
                None => _ = self.branches.pop(),
            }
        }
    }
}

/// The number of keys in a leaf that are less than `key`.
fn count_before<V, const LEAF: usize>(leaf: &Node<V, LEAF>, key: &[u8]) -> usize {
    leaf.search(key).unwrap_or_else(|at| at)
}

/// The number of keys in a leaf that are at most `key`.
fn count_up_to<V, const LEAF: usize>(leaf: &Node<V, LEAF>, key: &[u8]) -> usize {
    leaf.search(key).map_or_else(|at| at, |at| at + 1)
}
