//! Caches the results of a pure function, for the auxiliary models.
//!
//! Stateright calls a model through a shared reference, so the cache has a lock. The direct model has its own
//! cache.
//!
//! Left out: eviction, and detecting hash collisions, which are as unlikely as two states with one
//! fingerprint.

use std::hash::Hash;
use std::sync::{Mutex, MutexGuard};

use crate::support::interned::{Map, content_hash};

/// A cache of results, keyed by the hash of their arguments. The default value caches nothing.
#[derive(Debug)]
pub(crate) struct Cache<V>(Option<Mutex<Map<u64, V>>>);

impl<V> Default for Cache<V> {
    fn default() -> Cache<V> {
        Cache(None)
    }
}

impl<V: Clone> Cache<V> {
    /// Creates a cache that keeps every result.
    pub(crate) fn everything() -> Cache<V> {
        Cache(Some(Mutex::default()))
    }

    /// Returns the cached result for `arguments`, or computes it. Nothing is cached if `compute` panics.
    ///
    /// `compute` must depend only on `arguments`. The active [bug](crate::bugs) is not part of the key, so a cache must
    /// always be used under the same one.
    pub(crate) fn of(&self, arguments: &impl Hash, compute: impl FnOnce() -> V) -> V {
        let Some(results) = &self.0 else { return compute() };
        let key = content_hash(arguments);
        let known = locked(results).get(&key).cloned();
        known.unwrap_or_else(|| {
            let result = compute();
            locked(results).insert(key, result.clone());
            result
        })
    }
}

fn locked<V>(results: &Mutex<Map<u64, V>>) -> MutexGuard<'_, Map<u64, V>> {
    results.lock().expect("nothing is computed under the lock")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::guard::guarded;

    #[test]
    fn the_first_result_of_equal_arguments_stays_if_any_does() {
        let results = |cache: Cache<u8>| {
            assert!(guarded(|| cache.of(&"a", || panic!("no result"))).is_err());
            [("a", 1), ("b", 2), ("a", 3)].map(|(argument, result)| cache.of(&argument, || result))
        };
        assert_eq!(results(Cache::everything()), [1, 2, 1]);
        assert_eq!(results(Cache::default()), [1, 2, 3]);
    }
}
