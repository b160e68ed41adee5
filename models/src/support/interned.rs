//! Interned values: each distinct value is stored once per run, together with the hash of its content.
//!
//! A model state consists of a few interned values. Copying the state copies pointers, and its hash follows
//! from theirs. Equality and hash depend only on content, so they agree across threads and runs.
//!
//! A [`Table`] compares each new value with the one stored under the same hash, and stops the run if they
//! differ. Within one table a hash therefore identifies a value. The step cache builds its keys from such
//! hashes.
//!
//! **Values are never freed.** States are copied and dropped a hundred million times a minute, and reference
//! counts would take a fifth of that time. A run has a few hundred thousand values. Random walks keep meeting
//! new values, so they intern up to a limit or not at all.
//!
//! Left out: one table for all runs of a process, which would make the runs wait for each other.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A reference to a value in a [`Table`].
pub struct Interned<T: 'static>(&'static Stored<T>);

/// The hash comes first, because most accesses read only the hash.
#[repr(C)]
struct Stored<T> {
    /// The hash of `value`.
    hash: u64,
    value: T,
    /// The hashes of the value's images under all renamings, for [`symmetry`](crate::cluster::symmetry) reduction. They
    /// are derived data, which neither equality nor the hash reads.
    orbit: OnceLock<Orbit>,
}

struct Orbit {
    hashes: Box<[u64]>,
    least: u64,
}

impl<T> Interned<T> {
    /// The hash of the content.
    #[must_use]
    #[inline]
    pub fn content_hash(self) -> u64 {
        self.0.hash
    }

    /// The hash of the content, or 0 for `None`. It avoids a branch that the processor could not predict.
    #[inline]
    pub(crate) fn hash_or_zero(value: Option<Interned<T>>) -> u64 {
        let hash = value.map(|value| &value.0.hash);
        *std::hint::select_unpredictable(hash.is_some(), hash, Some(&0)).unwrap_or(&0)
    }

    /// The value. It lives until the process ends.
    #[must_use]
    #[inline]
    pub(crate) fn value(self) -> &'static T {
        &self.0.value
    }

    /// Records the hashes of the value's images. Returns `false` if different ones were recorded before.
    pub(crate) fn has_orbit(self, hashes: impl Iterator<Item = u64>) -> bool {
        let hashes: Box<[u64]> = hashes.collect();
        let least = hashes.iter().copied().min().expect("a value is an image of itself");
        let known = self.0.orbit.get_or_init(|| Orbit { hashes: hashes.clone(), least });
        known.hashes == hashes
    }

    /// Whether the value's images are recorded.
    pub(crate) fn is_related(self) -> bool {
        self.0.orbit.get().is_some()
    }

    fn orbit(self) -> &'static Orbit {
        self.0.orbit.get().expect("images are recorded when a value is interned")
    }

    /// The hash of the value's image under the renaming with this index.
    pub(crate) fn image_hash(self, renaming: usize) -> u64 {
        self.orbit().hashes[renaming]
    }

    /// The least hash of the value's images. All its images have the same rank.
    pub(crate) fn rank(self) -> u64 {
        self.orbit().least
    }
}

impl<T> Copy for Interned<T> {}

impl<T> Clone for Interned<T> {
    #[inline]
    fn clone(&self) -> Interned<T> {
        *self
    }
}

impl<T> Deref for Interned<T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T: PartialEq> PartialEq for Interned<T> {
    fn eq(&self, other: &Interned<T>) -> bool {
        std::ptr::eq(self.0, other.0) || self.0.value == other.0.value
    }
}

impl<T: Eq> Eq for Interned<T> {}

impl<T> Hash for Interned<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.content_hash());
    }
}

impl<T: fmt::Debug> fmt::Debug for Interned<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.value.fmt(f)
    }
}

/// A shared value that may be interned. Both variants hash and compare by content.
pub enum Shared<T: 'static> {
    /// A value in a [`Table`].
    Interned(Interned<T>),
    /// A reference-counted value.
    Counted(Arc<T>),
}

impl<T: Hash> Shared<T> {
    /// The hash of the content.
    #[must_use]
    #[inline]
    pub fn content_hash(&self) -> u64 {
        match self {
            Shared::Interned(value) => value.content_hash(),
            Shared::Counted(value) => content_hash(&**value),
        }
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Shared<T> {
        Shared::Counted(Arc::new(value))
    }
}

impl<T> From<Interned<T>> for Shared<T> {
    fn from(value: Interned<T>) -> Shared<T> {
        Shared::Interned(value)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        match self {
            Shared::Interned(value) => Shared::Interned(*value),
            Shared::Counted(value) => Shared::Counted(Arc::clone(value)),
        }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;
    fn deref(&self) -> &T {
        match self {
            Shared::Interned(value) => value,
            Shared::Counted(value) => value,
        }
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Shared<T>) -> bool {
        std::ptr::eq(&raw const **self, &raw const **other) || **self == **other
    }
}

impl<T: Eq> Eq for Shared<T> {}

impl<T: Hash> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.content_hash());
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

/// A map whose keys are content hashes, possibly with small numbers. Such keys are already uniformly distributed.
pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mixed>>;

/// A hasher for keys that are already hashes. It combines their words without mixing them further.
#[derive(Default)]
pub struct Mixed(u64);

impl Hasher for Mixed {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    #[inline]
    fn write_u8(&mut self, value: u8) {
        self.write_u64(u64::from(value));
    }

    #[inline]
    fn write_u64(&mut self, value: u64) {
        self.0 = self.0.rotate_left(23) ^ value;
    }
}

/// An intern table, which stores each distinct value once.
pub struct Table<T: 'static>(Map<u64, Interned<T>>);

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table(Map::default())
    }
}

impl<T: Hash + Eq> Table<T> {
    /// Returns the interned value that equals `value`, and stores it first if it is new.
    ///
    /// # Panics
    /// A different value has the same hash, or the hash is 0, which marks an absent value. Either would make distinct
    /// states look equal.
    pub fn intern(&mut self, value: T) -> Interned<T> {
        let hash = content_hash(&value);
        assert!(hash != 0, "the hash 0 is reserved for an absent value");
        match self.0.entry(hash) {
            Entry::Occupied(known) => {
                assert!(
                    **known.get() == value,
                    "hash collision between two interned values: the results of this run are invalid"
                );
                *known.get()
            }
            Entry::Vacant(free) => {
                let known = Stored { hash, orbit: OnceLock::new(), value };
                *free.insert(Interned(Box::leak(Box::new(known))))
            }
        }
    }

    /// The value with this hash.
    ///
    /// # Panics
    /// There is no such value.
    pub(crate) fn named(&self, hash: u64) -> Interned<T> {
        self.0[&hash]
    }

    /// The number of values.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// The hash of a value's content, the same on every machine and in every run.
#[must_use]
pub fn content_hash<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = Folding::default();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Hashes a short array of words. Each pair of words is added to its keys and multiplied, and the products are summed,
/// so the processor can work on several pairs at once.
///
/// This is the NH hash of UMAC (Black, Halevi, Krawczyk, Krovetz and Rogaway, 1999). Two arrays of one length have the
/// same sum with probability 2⁻⁶⁴ over the keys, which are fixed here. The sum is then folded to 64 bits.
#[must_use]
#[inline]
pub(crate) fn row_hash<const WORDS: usize>(words: &[u64; WORDS]) -> u64 {
    const { assert!(WORDS <= ROW_MAX && WORDS.is_multiple_of(2), "every pair of words has keys") };
    let (pairs, _) = words.as_chunks::<2>();
    let product = |([one, other], keys): (&[u64; 2], &[u64; 2])| {
        u128::from(one.wrapping_add(keys[0])) * u128::from(other.wrapping_add(keys[1]))
    };
    let sum = pairs.iter().zip(&ROW_KEYS).map(product).fold(0, u128::wrapping_add);
    let (low, high) = halves(sum);
    Folding::fold(low ^ 0xa076_1d64_78bd_642f, high ^ 0xe703_7ed1_a0b4_28db)
}

/// The low and the high 64 bits of `value`.
#[inline(always)]
#[allow(clippy::cast_possible_truncation)] // both halves are returned
fn halves(value: u128) -> (u64, u64) {
    (value as u64, (value >> 64) as u64)
}

/// The term that a part at position `place` adds to the hash of a whole: its hash times an odd constant. The function
/// is linear, so replacing a part adds the term for the difference of the two hashes.
#[must_use]
#[inline]
pub(crate) fn placed_hash(place: usize, hash: u64) -> u64 {
    hash.wrapping_mul(ROW_KEYS.as_flattened()[place] | 1)
}

/// The maximum number of words for [`row_hash`], and of positions for [`placed_hash`].
pub(crate) const ROW_MAX: usize = 32;

/// Pseudorandom keys in pairs: the first outputs of SplitMix64.
const ROW_KEYS: [[u64; 2]; ROW_MAX / 2] = {
    let mut keys = [[0; 2]; ROW_MAX / 2];
    let mut state = 0_u64;
    let mut at = 0;
    while at < ROW_MAX {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        keys[at / 2][at % 2] = mixed ^ mixed >> 31;
        at += 1;
    }
    keys
};

/// A folded-multiply hasher. For each word it multiplies into 128 bits, and XORs the two halves.
pub struct Folding(u64);

impl Default for Folding {
    fn default() -> Folding {
        Folding(0x9e37_79b9_7f4a_7c15)
    }
}

impl Folding {
    #[inline]
    fn fold(left: u64, right: u64) -> u64 {
        let product = u128::from(left) * u128::from(right);
        let (low, high) = halves(product);
        low ^ high
    }
}

impl Hasher for Folding {
    #[inline]
    fn finish(&self) -> u64 {
        Folding::fold(self.0 ^ 0xd6e8_feb8_6659_fd93, 0xa076_1d64_78bd_642f)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
        self.write_u64(bytes.len() as u64);
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(u64::from(value));
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(u64::from(value));
    }

    #[inline]
    fn write_u64(&mut self, value: u64) {
        self.0 = Folding::fold(self.0.rotate_left(23) ^ value, 0xe703_7ed1_a0b4_28db);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn write_isize(&mut self, value: isize) {
        self.write_i64(value as i64);
    }
}
