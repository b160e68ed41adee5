//! A node of the [`Tree`](super::Tree): a sorted array of heads, and the pair or child that each belongs to.
//!
//! A node holds no key but its `low`, so the tree compares the full keys of entries whose heads are equal.

use core::ops::Range;

use crate::core::kv::key::Key;

/// The most entries of a node.
pub(super) const FULL: usize = 64;

/// How many heads lie in one line of memory.
const LINE: usize = 8;

/// At the height 0 a leaf, whose entries are pairs; above an inner node, whose entries are children.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) low: Key,
    /// How many bytes of `low` begin every key below this node.
    pub(super) prefix: u32,
    pub(super) len: u32,
    /// The leaf to the right.
    pub(super) next: u32,
    /// Of the keys of the pairs, or the `low` of the children. Ascending.
    pub(super) heads: [u64; FULL],
    /// Which pair or child each head belongs to.
    pub(super) places: [u32; FULL],
}

/// The eight bytes of a key after its first `prefix`, as a number.
#[inline]
pub(crate) fn head(key: &[u8], prefix: usize) -> u64 {
    let rest = &key[prefix..];
    if let Some(eight) = rest.first_chunk() {
        return u64::from_be_bytes(*eight);
    }
    // A copy of unknown length would be a call.
    rest.iter().enumerate().fold(0, |head, (at, byte)| head | u64::from(*byte) << (56 - 8 * at))
}

/// How many bytes two keys have in common at their beginning.
pub(crate) fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl Node {
    pub(super) fn new(low: Key, next: u32) -> Node {
        let prefix = low.len() as u32;
        Node { low, prefix, len: 0, next, heads: [0; FULL], places: [0; FULL] }
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == FULL
    }

    /// The entries with the head that the key would have: those before them are less than the key, those
    /// after them are greater.
    #[inline]
    pub(super) fn alike(&self, key: &[u8]) -> Range<usize> {
        let heads = &self.heads[..self.len()];
        let prefix = &self.low[..self.prefix as usize];
        if !key.starts_with(prefix) {
            let at = if key < prefix { 0 } else { heads.len() };
            return at..at;
        }
        let head = head(key, prefix.len());
        let (lines, _) = heads.as_chunks::<LINE>();
        let line = LINE * lines.iter().filter(|line| line[LINE - 1] < head).count();
        let from = line + heads[line..].iter().take(LINE).filter(|other| **other < head).count();
        let count = heads[from..].iter().take_while(|other| **other == head).count();
        from..from + count
    }

    /// Shortens the prefix to at most `prefix` bytes. What leaves it enters the heads.
    pub(super) fn widen(&mut self, prefix: usize) {
        let Some(grown) = (self.prefix as usize).checked_sub(prefix).filter(|grown| *grown > 0) else {
            return;
        };
        let front = head(&self.low[..self.prefix as usize], prefix);
        for head in &mut self.heads[..self.len as usize] {
            *head = if grown < 8 { front | *head >> (8 * grown) } else { front };
        }
        self.prefix = prefix as u32;
    }

    /// Puts an entry at a position of a node that is not full.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], place: u32) {
        self.widen(common(&self.low, key));
        let len = self.len();
        self.heads.copy_within(at..len, at + 1);
        self.places.copy_within(at..len, at + 1);
        self.heads[at] = head(key, self.prefix as usize);
        self.places[at] = place;
        self.len += 1;
    }

    pub(super) fn remove(&mut self, at: usize) {
        let len = self.len();
        self.heads.copy_within(at + 1..len, at);
        self.places.copy_within(at + 1..len, at);
        self.len -= 1;
    }

    /// Moves the entries from `at` on into a new node that lies right of this one. Heads and prefix stay.
    pub(super) fn split_off(&mut self, at: usize, low: Key) -> Node {
        let mut right = Node { low, len: 0, ..*self };
        right.append(self, at);
        self.len = at as u32;
        right
    }

    /// Copies the entries of `other` from `from` on to the end. Both have the same prefix.
    pub(super) fn append(&mut self, other: &Node, from: usize) {
        let len = self.len();
        let count = other.len() - from;
        self.heads[len..len + count].copy_from_slice(&other.heads[from..other.len()]);
        self.places[len..len + count].copy_from_slice(&other.places[from..other.len()]);
        self.len += count as u32;
    }
}
