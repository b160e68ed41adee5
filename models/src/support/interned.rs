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

/// A value that a [`Table`] has.
pub struct Interned<T: 'static>(&'static Known<T>);

/// The hash is in front, since it is what most ask for.
#[repr(C)]
struct Known<T> {
    /// Of the content.
    hash: u64,
    value: T,
    /// The hashes of its images under all renamings, where [`symmetry`](crate::cluster::symmetry) asks for them. They
    /// follow from the value and are no part of it.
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

    /// The hash of the content, or 0 of nothing. It takes no branch, where nobody could guess which.
    #[inline]
    pub(crate) fn hash_or_zero(value: Option<Interned<T>>) -> u64 {
        let hash = value.map(|value| &value.0.hash);
        *std::hint::select_unpredictable(hash.is_some(), hash, Some(&0)).unwrap_or(&0)
    }

    /// The value, for as long as the process lives.
    #[must_use]
    #[inline]
    pub(crate) fn value(self) -> &'static T {
        &self.0.value
    }

    /// Notes the hashes of its images. Returns whether they are those that were noted before.
    pub(crate) fn has_orbit(self, hashes: impl Iterator<Item = u64>) -> bool {
        let hashes: Box<[u64]> = hashes.collect();
        let least = hashes.iter().copied().min().expect("a value is an image of itself");
        let known = self.0.orbit.get_or_init(|| Orbit { hashes: hashes.clone(), least });
        known.hashes == hashes
    }

    /// Whether its images are known.
    pub(crate) fn is_related(self) -> bool {
        self.0.orbit.get().is_some()
    }

    fn orbit(self) -> &'static Orbit {
        self.0.orbit.get().expect("images are noted when a value is first made")
    }

    /// The hash of its image under the renaming of this number.
    pub(crate) fn image_hash(self, renaming: usize) -> u64 {
        self.orbit().hashes[renaming]
    }

    /// The least hash of all its images, which is that of each of them.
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

/// Part of something that may be interned or not. Either way it hashes and compares as its content does.
pub enum Shared<T: 'static> {
    /// A table has it.
    Interned(Interned<T>),
    /// It lives as long as somebody has it.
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

/// A map whose keys are content hashes, alone or with small numbers: what they hash to has no pattern as it is.
pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mixed>>;

/// Hashes few words that have no pattern: it only puts them together.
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

/// Every value of a kind, once.
pub struct Table<T: 'static>(Map<u64, Interned<T>>);

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table(Map::default())
    }
}

impl<T: Hash + Eq> Table<T> {
    /// The one value of this content.
    ///
    /// # Panics
    /// Another content has the same hash, or it is the hash that stands for nothing: from here on states
    /// would be mistaken for each other.
    pub fn intern(&mut self, value: T) -> Interned<T> {
        let hash = content_hash(&value);
        assert!(hash != 0, "0 is the hash of what is not there");
        match self.0.entry(hash) {
            Entry::Occupied(known) => {
                assert!(
                    **known.get() == value,
                    "hash collision between two interned values: the results of this run are invalid"
                );
                *known.get()
            }
            Entry::Vacant(free) => {
                let known = Known { hash, orbit: OnceLock::new(), value };
                *free.insert(Interned(Box::leak(Box::new(known))))
            }
        }
    }

    /// The value of a hash.
    ///
    /// # Panics
    /// There is none.
    pub(crate) fn named(&self, hash: u64) -> Interned<T> {
        self.0[&hash]
    }

    /// How many values there are.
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

/// The hash of a short row of words, of which the processor works on several at once: every two are multiplied, under keys
/// of their own, and the products are added. This is the NH of UMAC (Black, Halevi, Krawczyk, Krovetz and Rogaway, 1999): two
/// rows of one length have one sum with probability 2⁻⁶⁴ over the keys, which are fixed here. The sum is folded once.
#[must_use]
#[inline]
pub(crate) fn row_hash<const WORDS: usize>(words: &[u64; WORDS]) -> u64 {
    const { assert!(WORDS <= ROW_MAX && WORDS.is_multiple_of(2), "every two words have keys") };
    let (pairs, _) = words.as_chunks::<2>();
    let product = |([one, other], keys): (&[u64; 2], &[u64; 2])| {
        u128::from(one.wrapping_add(keys[0])) * u128::from(other.wrapping_add(keys[1]))
    };
    let sum = pairs.iter().zip(&ROW_KEYS).map(product).fold(0, u128::wrapping_add);
    #[allow(clippy::cast_possible_truncation)] // both halves are used
    let (low, high) = (sum as u64, (sum >> 64) as u64);
    Folding::fold(low ^ 0xa076_1d64_78bd_642f, high ^ 0xe703_7ed1_a0b4_28db)
}

/// What the hash of a part adds to that of a whole which has it at this place. Hashes have no pattern, so neither have
/// sums of odd multiples of them; and a part is exchanged by the multiple of a difference.
#[must_use]
#[inline]
pub(crate) fn placed_hash(place: usize, hash: u64) -> u64 {
    hash.wrapping_mul(ROW_KEYS.as_flattened()[place] | 1)
}

/// The most words of a row, and the most places of a whole.
pub(crate) const ROW_MAX: usize = 32;

/// Keys without a pattern, two by two: the first numbers of SplitMix64.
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

/// Multiplies into 128 bits and folds the halves together, one word at a time.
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
        #[allow(clippy::cast_possible_truncation)] // both halves are used
        let (low, high) = (product as u64, (product >> 64) as u64);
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
