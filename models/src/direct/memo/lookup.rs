//! A hash map whose lookups take one cache miss.
//!
//! The standard map keeps a control byte apart from each entry. That helps with absent keys, but a hit takes
//! two misses. Here nearly every lookup is a hit, and the visited set has evicted both lines. So each entry
//! is stored in the slot that its hash names, or shortly after it.
//!
//! Left out: removal, and keys that are not uniformly distributed.

use std::hash::{Hash, Hasher};

use crate::support::interned::Mixed;

/// A map whose keys are made of content hashes.
pub(super) struct Lookup<K, V> {
    /// Empty, or a power of two of slots, of which at most half are occupied.
    slots: Vec<Option<(K, V)>>,
    len: usize,
}

impl<K, V> Default for Lookup<K, V> {
    fn default() -> Lookup<K, V> {
        Lookup { slots: Vec::new(), len: 0 }
    }
}

impl<K: Hash + Eq, V> Lookup<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn clear(&mut self) {
        *self = Lookup::default();
    }

    /// Returns the slot of a key and its value, or else the free slot where the key belongs.
    #[inline(always)]
    fn find(&self, key: &K) -> (usize, Option<&V>) {
        let mut hasher = Mixed::default();
        let mask = self.slots.len().wrapping_sub(1);
        key.hash(&mut hasher);
        #[allow(clippy::cast_possible_truncation)] // only its low bits are used
        let mut at = hasher.finish() as usize & mask;
        while let Some(Some((other, value))) = self.slots.get(at) {
            if other == key {
                return (at, Some(value));
            }
            at = (at + 1) & mask;
        }
        (at, None)
    }

    #[inline(always)]
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.find(key).1
    }

    /// Inserts a value, or replaces the existing one.
    pub(super) fn insert(&mut self, key: K, value: V) {
        if 2 * self.len >= self.slots.len() {
            let old = std::mem::take(self).slots;
            self.slots.resize_with(2 * old.len().max(1), || None);
            self.extend(old.into_iter().flatten());
        }
        let (at, _) = self.find(&key);
        self.len += usize::from(self.slots[at].replace((key, value)).is_none());
    }
}

impl<K: Hash + Eq, V> Extend<(K, V)> for Lookup<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The keys include duplicates, and many that hash to the last slot, so that probes wrap around.
        #[test]
        fn it_is_a_map(keys in prop::collection::vec(prop_oneof![0_u64..40, (0_u64..40).prop_map(|key| !(key << 32))], 0..200)) {
            let mut lookup = Lookup::default();
            let mut map = HashMap::new();
            for (value, key) in keys.into_iter().enumerate() {
                prop_assert_eq!(lookup.get(&key), map.get(&key));
                lookup.insert(key, value);
                map.insert(key, value);
                prop_assert_eq!(lookup.len(), map.len());
            }
            prop_assert!(map.iter().all(|(key, value)| lookup.get(key) == Some(value)));
        }
    }
}
