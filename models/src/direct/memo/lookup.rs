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
    /// None, or a power of two of which at most half are taken.
    places: Vec<Option<(K, V)>>,
    len: usize,
}

impl<K, V> Default for Lookup<K, V> {
    fn default() -> Lookup<K, V> {
        Lookup { places: Vec::new(), len: 0 }
    }
}

impl<K: Hash + Eq, V> Lookup<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn clear(&mut self) {
        *self = Lookup::default();
    }

    /// Where a key is, with its value, or else where it belongs.
    #[inline(always)]
    fn find(&self, key: &K) -> (usize, Option<&V>) {
        let mut hasher = Mixed::default();
        let mask = self.places.len().wrapping_sub(1);
        key.hash(&mut hasher);
        #[allow(clippy::cast_possible_truncation)] // only its low bits are used
        let mut at = hasher.finish() as usize & mask;
        while let Some(Some((other, value))) = self.places.get(at) {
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

    /// A key has this value from now on.
    pub(super) fn insert(&mut self, key: K, value: V) {
        if 2 * self.len >= self.places.len() {
            let old = std::mem::take(self).places;
            self.places.resize_with(2 * old.len().max(1), || None);
            self.extend(old.into_iter().flatten());
        }
        let (at, _) = self.find(&key);
        self.len += usize::from(self.places[at].replace((key, value)).is_none());
    }
}

impl<K: Hash + Eq, V> Extend<(K, V)> for Lookup<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        entries.into_iter().for_each(|(key, value)| self.insert(key, value));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Some keys come again, and many want the last place, after which comes the first.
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
