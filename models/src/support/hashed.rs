//! A value that is hashed once, when it is created, and shared instead of copied.
//!
//! Stateright copies and hashes a whole state for each transition, although a step changes little of it.
//! Unlike an [interned](super::interned) value, this one is in no table and is freed with the last state that
//! holds it.
//!
//! Left out: detecting hash collisions. They are as unlikely as two states with one fingerprint.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use crate::support::interned::content_hash;

/// An immutable value with its hash. It compares, orders and prints like the value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hashed<T> {
    value: Arc<T>,
    hash: u64,
}

impl<T: Hash> From<T> for Hashed<T> {
    fn from(value: T) -> Hashed<T> {
        Hashed { hash: content_hash(&value), value: Arc::new(value) }
    }
}

impl<T: Clone + Hash> Hashed<T> {
    /// Returns a copy with `change` applied. The copy is changed on the heap, so it is never moved.
    #[must_use]
    pub fn changed(&self, change: impl FnOnce(&mut T)) -> Hashed<T> {
        let mut value = Arc::clone(&self.value);
        change(Arc::make_mut(&mut value));
        Hashed { hash: content_hash(&value), value }
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

impl<T: fmt::Debug> fmt::Debug for Hashed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}
