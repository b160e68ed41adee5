//! Finds the watchers of a key.
//!
//! Watchers with equal selectors form a group. A group is filed under an *anchor*: its single key, or the common prefix
//! of the two ends of its range. Every key in a range starts with that prefix. So a lookup tries the key itself, and
//! its prefixes of those lengths that some anchor has.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::message::{Selector, StreamId, WatchId};
use crate::core::kv::{Key, KeyRange};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Group {
    pub(crate) selector: Selector,
    pub(crate) watchers: BTreeSet<(StreamId, WatchId)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Index {
    /// The groups of each anchor, sorted by selector.
    groups: BTreeMap<Key, Vec<Group>>,
    /// How many watchers of ranges have an anchor of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    len: usize,
}

/// The anchor of a range, and whether it is a prefix.
fn anchor(keys: &KeyRange) -> (&[u8], bool) {
    match keys {
        KeyRange::One(key) => (key, false),
        KeyRange::Between(from, until) => {
            let common_bytes = from.iter().zip(until.iter()).take_while(|(a, b)| a == b).count();
            (&from[..common_bytes], true)
        }
        KeyRange::From(_) => (&[], true),
    }
}

impl Index {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The number of watchers.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a watcher to the group of its selector.
    pub(crate) fn insert(&mut self, selector: &Selector, stream: StreamId, id: WatchId) {
        self.len += 1;
        let (anchor, is_prefix) = anchor(&selector.keys);
        if is_prefix {
            *self.prefix_lengths.entry(anchor.len()).or_default() += 1;
        }
        let groups = self.groups.entry(anchor.into()).or_insert_with(|| Vec::with_capacity(1));
        match groups.binary_search_by(|group| group.selector.cmp(selector)) {
            Ok(at) => _ = groups[at].watchers.insert((stream, id)),
            Err(at) => {
                groups.insert(at, Group { selector: selector.clone(), watchers: [(stream, id)].into() })
            }
        }
    }

    /// Removes a watcher, and with it any group, anchor or prefix length that no other watcher uses.
    pub(crate) fn remove(&mut self, selector: &Selector, stream: StreamId, id: WatchId) {
        const FILED: &str = "the watcher is in this index";
        self.len -= 1;
        let (anchor, is_prefix) = anchor(&selector.keys);
        if is_prefix {
            let count = self.prefix_lengths.get_mut(&anchor.len()).expect(FILED);
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&anchor.len());
            }
        }

        let groups = self.groups.get_mut(anchor).expect(FILED);
        let at = groups.binary_search_by(|group| group.selector.cmp(selector)).expect(FILED);
        groups[at].watchers.remove(&(stream, id));
        if groups[at].watchers.is_empty() {
            groups.remove(at);
        }
        if groups.is_empty() {
            self.groups.remove(anchor);
        }
        debug_assert!(self.len > 0 || *self == Index::default(), "the last watcher leaves nothing behind");
    }

    /// The groups that may watch `key`.
    pub(crate) fn candidates<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Group> {
        let lengths = self.prefix_lengths.range(..key.len()).map(|(length, _)| *length).chain([key.len()]);
        lengths.filter_map(|length| self.groups.get(&key[..length])).flatten()
    }

    pub(super) fn watchers(&self) -> impl Iterator<Item = (StreamId, WatchId)> {
        self.groups.values().flatten().flat_map(|group| group.watchers.iter().copied())
    }
}
