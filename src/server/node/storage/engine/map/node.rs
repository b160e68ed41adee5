//! A node of a [`Map`](super::Map): entries in the order of their keys, and a dense array through which they are found.
//!
//! All keys of a node begin with its *prefix*. The *head* of a key is its next eight bytes, as a number. Different heads
//! order like their keys, so a search follows the pointer of a long key only if that key has the wanted head.

use crate::core::kv::{Key, common_prefix_bytes, key_head};

/// From 1 to `N` entries. Only a node that is about to be removed is empty.
#[derive(Clone, Debug)]
pub(super) struct Node<T, const N: usize> {
    prefix: Key,
    /// The head of each entry. The rest is unused.
    heads: [u64; N],
    entries: Vec<(Key, T)>,
}

impl<T, const N: usize> Node<T, N> {
    /// A node with these entries, which ascend.
    pub(super) fn of(entries: Vec<(Key, T)>) -> Self {
        let mut node = Node { prefix: Key::from(""), heads: [0; N], entries };
        node.compute_heads();
        node
    }

    pub(super) fn entries(&self) -> &[(Key, T)] {
        &self.entries
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn value_mut(&mut self, at: usize) -> &mut T {
        &mut self.entries[at].1
    }

    /// The position of a key, or else the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(head) = self.head_of(key) else {
            return Err(if key < self.prefix.as_slice() { 0 } else { self.len() });
        };
        // Unlike a binary search, a count never waits for one cache line to learn which it needs next.
        let heads = &self.heads[..self.len()];
        let first = heads.iter().filter(|other| **other < head).count();
        let count = heads[first..].iter().take_while(|other| **other == head).count();
        match self.entries[first..first + count].binary_search_by(|(other, _)| other.as_slice().cmp(key)) {
            Ok(at) => Ok(first + at),
            Err(at) => Err(first + at),
        }
    }

    /// The last entry whose head is at most the key's. This reads no entry, and ignores the prefix, so it may be wrong.
    pub(super) fn entry_near(&self, key: &[u8]) -> &(Key, T) {
        let head = key_head(key, self.prefix.len().min(key.len()));
        let count = self.heads[..self.len()].iter().filter(|other| **other <= head).count();
        &self.entries[count.saturating_sub(1)]
    }

    /// A number that depends on each cache line of this node, without its entries.
    pub(super) fn sample(&self) -> usize {
        const HEADS_PER_LINE: usize = 8;
        let heads = self.heads.iter().step_by(HEADS_PER_LINE).fold(self.heads[N - 1], |all, head| all ^ head);
        heads as usize ^ self.len() ^ self.prefix.len()
    }

    /// Inserts an entry. A full node is split, and the result is its new right sibling.
    ///
    /// `is_last` says that the key follows all others of the map. Such keys usually arrive in order, so the full node
    /// then stays as it is.
    pub(super) fn insert(&mut self, at: usize, key: Key, value: T, is_last: bool) -> Option<Self> {
        if self.len() < N {
            self.insert_with_room(at, key, value);
            return None;
        }
        if is_last {
            // This node will probably fill up too.
            let mut entries = Vec::with_capacity(N);
            entries.push((key, value));
            return Some(Node::of(entries));
        }
        // Both halves get new lists, so that neither keeps the memory of a full one.
        let half = N / 2;
        let mut right = Node::of(self.entries.split_off(half));
        #[expect(clippy::drain_collect, reason = "`mem::take` would keep the memory of the full list")]
        let left: Vec<_> = self.entries.drain(..).collect();
        *self = Node::of(left);
        if at <= half {
            self.insert_with_room(at, key, value);
        } else {
            right.insert_with_room(at - half, key, value);
        }
        Some(right)
    }

    fn insert_with_room(&mut self, at: usize, key: Key, value: T) {
        let len = self.len();
        // Doubling would leave a quarter of a store's entries unused.
        if len == self.entries.capacity() {
            self.entries.reserve_exact((len / 4 + 1).min(N - len));
        }
        // Reading the key back from its new place would wait until the store to that memory is complete.
        let head = self.head_of(&key);
        self.entries.insert(at, (key, value));
        self.heads.copy_within(at..len, at + 1);
        self.set_head(at, head);
    }

    pub(super) fn remove(&mut self, at: usize) -> (Key, T) {
        let len = self.len();
        self.heads.copy_within(at + 1..len, at);
        let entry = self.entries.remove(at);
        if self.len() < self.entries.capacity() / 2 {
            self.entries.shrink_to_fit();
        }
        entry
    }

    /// Gives an entry another key, which must keep it at its position.
    pub(super) fn set_key(&mut self, at: usize, key: Key) {
        let head = self.head_of(&key);
        self.entries[at].0 = key;
        self.set_head(at, head);
    }

    /// Takes all entries of the right sibling.
    pub(super) fn append(&mut self, right: Self) {
        assert!(self.len() + right.len() <= N, "the entries of both nodes fit into one");
        self.entries.reserve_exact(right.len());
        self.entries.extend(right.entries);
        self.compute_heads();
    }

    /// The head of a key, unless the key lacks the prefix.
    fn head_of(&self, key: &[u8]) -> Option<u64> {
        key.starts_with(&self.prefix).then(|| key_head(key, self.prefix.len()))
    }

    /// Stores the head of a new key. A key without one shortens the prefix, which changes all heads.
    fn set_head(&mut self, at: usize, head: Option<u64>) {
        match head {
            Some(head) => self.heads[at] = head,
            None => self.compute_heads(),
        }
    }

    fn compute_heads(&mut self) {
        // The keys ascend, so what the first and the last have in common begins them all.
        let (first, _) = &self.entries[0];
        let (last, _) = &self.entries[self.len() - 1];
        let prefix_bytes = common_prefix_bytes(first, last);
        self.prefix = Key::from(&first[..prefix_bytes]);
        for (head, (key, _)) in self.heads.iter_mut().zip(&self.entries) {
            *head = key_head(key, prefix_bytes);
        }
    }
}
