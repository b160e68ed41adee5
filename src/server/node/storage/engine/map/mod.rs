//! A persistent ordered map: a B+tree whose clones share their nodes (decision 0055).
//!
//! A change has two steps. [`find`](Map::find) searches, and returns the [`Place`] of the key. [`edit`](Map::edit) goes
//! to that place without comparing keys, and copies each node on the way that a clone shares. Equal edits give equal
//! trees, so a place is also valid in a clone that has had the same edits.
//!
//! Each value has [marks](Marked), and a branch knows those below each child. So a scan for one mark passes any number
//! of other values in logarithmic time.
//!
//! # Invariants
//!
//! * No node is empty, all leaves have the same depth, and a root that is a branch has at least two children.
//! * A branch has each child under the first key below it, and with the union of the marks below it.
//! * Every value has a mark.

mod node;
mod prefetch;
mod scan;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

use self::node::Node;
use crate::core::kv::Key;

/// The most children of a branch.
const BRANCH: usize = 32;

/// The bits of a [`Path`] for each level.
const POSITION_BITS: u32 = BRANCH.ilog2();

/// A value of a map. Its default must have no mark, and stands for a key that the map lacks.
pub(super) trait Marked: Clone + Default {
    /// A set of bits that says what the value holds.
    fn marks(&self) -> u8;
}

/// The start and the end of a range of keys.
pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The marks of a scan that wants every value.
pub(super) const ALL_MARKS: u8 = u8::MAX;

impl<T: Clone> Marked for Option<T> {
    fn marks(&self) -> u8 {
        self.is_some().into()
    }
}

/// One position for each level of a tree, with the root's in the lowest bits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Path(pub(super) u64);

impl Path {
    fn set(&mut self, depth: u32, at: usize) {
        assert!((depth + 1) * POSITION_BITS <= u64::BITS, "no memory holds a tree of this depth");
        self.0 |= (at as u64) << (depth * POSITION_BITS);
    }

    /// Removes the first position, and returns it.
    fn pop(&mut self) -> usize {
        let at = self.0 as usize % BRANCH;
        self.0 >>= POSITION_BITS;
        at
    }
}

/// Where a key is, or where it would be inserted. It is valid until the next edit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    pub(super) path: Path,
    is_occupied: bool,
}

/// A map whose leaves have up to `LEAF` entries. Small leaves are cheap to copy, and large ones take less memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Map<V, const LEAF: usize = 16> {
    root: Option<Tree<V, LEAF>>,
}

#[derive(Clone, Debug)]
enum Tree<V, const LEAF: usize> {
    Leaf(Arc<Node<V, LEAF>>),
    Branch(Arc<Branch<V, LEAF>>),
}

type Branch<V, const LEAF: usize> = Node<Child<V, LEAF>, BRANCH>;

#[derive(Clone, Debug)]
struct Child<V, const LEAF: usize> {
    tree: Tree<V, LEAF>,
    marks: u8,
}

/// What an edit means for the parent of a tree.
enum Edited<V, const LEAF: usize> {
    /// Nothing.
    Within,
    /// The tree has a new entry with these marks, which is not its first.
    Grown(u8),
    /// The tree's size, first key or marks may have changed.
    Reshaped,
    /// The same, and the tree has this new right sibling.
    Split(Tree<V, LEAF>),
}

impl<V: Marked, const LEAF: usize> Map<V, LEAF> {
    pub(super) fn get(&self, key: &[u8]) -> Option<&(Key, V)> {
        self.find(key).1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    /// Searches for a key. Returns its place, and its entry if it has one.
    pub(super) fn find(&self, key: &[u8]) -> (Place, Option<&(Key, V)>) {
        let Some((mut path, depth, leaf)) = self.descend(|branch| child_position(branch, key)) else {
            return (Place::default(), None);
        };
        let found = leaf.search(key);
        let (Ok(at) | Err(at)) = found;
        path.set(depth, at);
        (Place { path, is_occupied: found.is_ok() }, found.ok().map(|at| &leaf.entries()[at]))
    }

    /// The place of a key that probably follows all others. If it does, this needs no search.
    pub(super) fn place_near_end(&self, key: &[u8]) -> Place {
        let Some((mut path, depth, leaf)) = self.descend(|branch| branch.len() - 1) else {
            return Place::default();
        };
        let (last, _) = &leaf.entries()[leaf.len() - 1];
        if key <= last.as_slice() {
            return self.find(key).0;
        }
        path.set(depth, leaf.len());
        Place { path, is_occupied: false }
    }

    /// The place of a key that is probably at `guess`, which may be any path. If it is, this needs no search.
    pub(super) fn place_near(&self, key: &[u8], guess: Path) -> Place {
        let mut rest = guess;
        let Some((mut path, depth, leaf)) = self.descend(|branch| rest.pop().min(branch.len() - 1)) else {
            return Place::default();
        };
        let at = rest.pop();
        let key_at = |at: usize| leaf.entries().get(at).map(|(other, _)| other.as_slice());
        let is_occupied = key_at(at) == Some(key);
        // Beyond the ends of a leaf, the key may belong to another one.
        let is_between = || {
            let previous = at.checked_sub(1).and_then(key_at);
            previous.is_some_and(|previous| previous < key) && key_at(at).is_some_and(|next| key < next)
        };
        if !is_occupied && !is_between() {
            return self.find(key).0;
        }
        path.set(depth, at);
        Place { path, is_occupied }
    }

    /// Goes to a leaf through the children that `choose` names. Returns their path, and the leaf with its depth.
    fn descend(
        &self,
        mut choose: impl FnMut(&Branch<V, LEAF>) -> usize,
    ) -> Option<(Path, u32, &Node<V, LEAF>)> {
        // A place in a leaf may be after its last entry.
        const { assert!(LEAF < BRANCH) };
        let mut tree = self.root.as_ref()?;
        let mut path = Path::default();
        let mut depth = 0;
        loop {
            let branch = match tree {
                Tree::Leaf(leaf) => return Some((path, depth, leaf)),
                Tree::Branch(branch) => branch,
            };
            let at = choose(branch);
            path.set(depth, at);
            depth += 1;
            tree = &branch.entries()[at].1.tree;
        }
    }

    /// Searches for a key, and gives it a value.
    pub(super) fn set(&mut self, key: &Key, value: V) {
        let (place, _) = self.find(key);
        self.edit(place, || key.clone(), |old| *old = value);
    }

    /// Changes the value at a place. `key` is called if the entry is new. A value that is left without marks is removed.
    pub(super) fn edit(&mut self, place: Place, key: impl FnOnce() -> Key, change: impl FnOnce(&mut V)) {
        let Some(root) = &mut self.root else {
            self.root = new_entry(key, change).map(|entry| Tree::Leaf(Arc::new(Node::of(vec![entry]))));
            return;
        };
        match root.edit(place, true, key, change) {
            Edited::Within | Edited::Grown(_) => {}
            Edited::Reshaped => self.lower_root(),
            Edited::Split(right) => {
                let children = vec![root.clone().into_child(), right.into_child()];
                *root = Tree::Branch(Arc::new(Node::of(children)));
            }
        }
    }

    /// Removes the levels that a removal has made unnecessary.
    fn lower_root(&mut self) {
        while let Some(Tree::Branch(branch)) = &self.root
            && let [(_, only)] = branch.entries()
        {
            self.root = Some(only.tree.clone());
        }
        self.root.take_if(|root| root.len() == 0);
    }
}

/// The position of the child below which a key belongs. A key before all others belongs to the first.
fn child_position<V, const LEAF: usize>(branch: &Branch<V, LEAF>, key: &[u8]) -> usize {
    branch.search(key).unwrap_or_else(|at| at.saturating_sub(1))
}

/// The entry that a change creates, if any.
fn new_entry<V: Marked>(key: impl FnOnce() -> Key, change: impl FnOnce(&mut V)) -> Option<(Key, V)> {
    let mut value = V::default();
    change(&mut value);
    (value.marks() != 0).then(|| (key(), value))
}

impl<V: Marked, const LEAF: usize> Tree<V, LEAF> {
    /// `is_last` says that no key of the map follows this tree.
    fn edit(
        &mut self,
        mut place: Place,
        is_last: bool,
        key: impl FnOnce() -> Key,
        change: impl FnOnce(&mut V),
    ) -> Edited<V, LEAF> {
        let at = place.path.pop();
        match self {
            Tree::Leaf(leaf) if place.is_occupied => Arc::make_mut(leaf).change_value(at, change),
            Tree::Leaf(leaf) => {
                let Some((key, value)) = new_entry(key, change) else { return Edited::Within };
                let is_last = is_last && at == leaf.len();
                let marks = value.marks();
                match Arc::make_mut(leaf).insert(at, key, value, is_last) {
                    Some(right) => Edited::Split(Tree::Leaf(Arc::new(right))),
                    None if at == 0 => Edited::Reshaped,
                    None => Edited::Grown(marks),
                }
            }
            Tree::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let is_last = is_last && at == branch.len() - 1;
                let edited = branch.value_mut(at).tree.edit(place, is_last, key, change);
                branch.follow_child(at, edited, is_last)
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Tree::Leaf(leaf) => leaf.len(),
            Tree::Branch(branch) => branch.len(),
        }
    }

    fn capacity(&self) -> usize {
        match self {
            Tree::Leaf(_) => LEAF,
            Tree::Branch(_) => BRANCH,
        }
    }

    fn first_key(&self) -> &Key {
        match self {
            Tree::Leaf(leaf) => &leaf.entries()[0].0,
            Tree::Branch(branch) => &branch.entries()[0].0,
        }
    }

    fn marks(&self) -> u8 {
        match self {
            Tree::Leaf(leaf) => leaf.entries().iter().fold(0, |marks, (_, value)| marks | value.marks()),
            Tree::Branch(branch) => branch.entries().iter().fold(0, |marks, (_, child)| marks | child.marks),
        }
    }

    /// The entry of this tree in its parent.
    fn into_child(self) -> (Key, Child<V, LEAF>) {
        (self.first_key().clone(), Child { marks: self.marks(), tree: self })
    }

    /// Takes all entries of the right sibling.
    fn append(&mut self, right: Self) {
        match (self, right) {
            (Tree::Leaf(left), Tree::Leaf(right)) => Arc::make_mut(left).append(Arc::unwrap_or_clone(right)),
            (Tree::Branch(left), Tree::Branch(right)) => {
                Arc::make_mut(left).append(Arc::unwrap_or_clone(right));
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

impl<V: Marked, const LEAF: usize> Node<V, LEAF> {
    fn change_value(&mut self, at: usize, change: impl FnOnce(&mut V)) -> Edited<V, LEAF> {
        let value = self.value_mut(at);
        let before = value.marks();
        change(value);
        let after = value.marks();
        if after == 0 {
            self.remove(at);
        }
        if after == before { Edited::Within } else { Edited::Reshaped }
    }
}

impl<V: Marked, const LEAF: usize> Branch<V, LEAF> {
    /// Restores the invariants after an edit of a child.
    fn follow_child(&mut self, at: usize, edited: Edited<V, LEAF>, is_last: bool) -> Edited<V, LEAF> {
        match edited {
            Edited::Within => Edited::Within,
            Edited::Grown(marks) => {
                self.value_mut(at).marks |= marks;
                Edited::Grown(marks)
            }
            Edited::Reshaped if self.entries()[at].1.tree.len() == 0 => {
                self.remove(at);
                Edited::Reshaped
            }
            Edited::Reshaped => {
                let has_changed = self.describe_child(at);
                let has_merged = self.merge_sparse_child(at);
                if has_changed || has_merged { Edited::Reshaped } else { Edited::Within }
            }
            Edited::Split(sibling) => {
                self.describe_child(at);
                let (key, child) = sibling.into_child();
                let right = self.insert(at + 1, key, child, is_last);
                right.map_or(Edited::Reshaped, |right| Edited::Split(Tree::Branch(Arc::new(right))))
            }
        }
    }

    /// Updates the key and the marks of a child. Returns whether either has changed.
    fn describe_child(&mut self, at: usize) -> bool {
        let child = self.value_mut(at);
        let marks = child.tree.marks();
        let has_new_marks = std::mem::replace(&mut child.marks, marks) != marks;

        let (key, child) = &self.entries()[at];
        let first_key = child.tree.first_key();
        let has_new_key = key != first_key;
        if has_new_key {
            self.set_key(at, first_key.clone());
        }
        has_new_marks || has_new_key
    }

    /// Merges a nearly empty child with a sibling, so that the nodes stay proportional to the keys. Returns whether it did.
    fn merge_sparse_child(&mut self, at: usize) -> bool {
        let tree = &self.entries()[at].1.tree;
        if tree.len() > tree.capacity() / 4 {
            return false;
        }
        // A merged node keeps room, so that the next inserts do not split it again.
        let sibling_len_max = tree.capacity() * 3 / 4 - tree.len();
        let fits = |at: usize| self.entries().get(at).is_some_and(|(_, it)| it.tree.len() <= sibling_len_max);
        let left = match at.checked_sub(1) {
            Some(previous) if fits(previous) => previous,
            _ if fits(at + 1) => at,
            _ => return false,
        };
        let (_, right) = self.remove(left + 1);
        let merged = self.value_mut(left);
        merged.marks |= right.marks;
        merged.tree.append(right.tree);
        true
    }
}
