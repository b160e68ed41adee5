//! Counts the keys of a range without walking it.
//!
//! The live keys are divided into buckets of neighbours, and each bucket has a count. The number of keys before any key
//! is a sum of buckets plus a walk through part of one. The buckets are derived from the keys: they are local to a
//! member and appear in no snapshot.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::marker::PhantomData;

use super::rules::{Rules, Shipped};
use crate::core::kv::{Key, KeyRange};

/// The bucket counts of one ordered map. Clones share them until one changes.
///
/// A bucket is split when it exceeds `MAX` keys, and joins its predecessor below a quarter of that. Each method takes
/// `keys_from`, which iterates over the map's current keys from a given key on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Counts<R = Shipped, const MAX: u32 = 512> {
    /// The lower bound of each bucket. The first is the empty key.
    starts: Arc<Vec<Key>>,
    /// Kept apart from `starts`, because it changes far more often and is cheap to copy.
    sizes: Arc<Vec<u32>>,
    rules: PhantomData<R>,
}

impl<R: Rules, const MAX: u32> Counts<R, MAX> {
    /// The counts of a map with these ascending keys.
    pub fn of<'a>(keys: impl Iterator<Item = &'a Key>) -> Self {
        let starts = Arc::new(vec![Key::from("")]);
        let sizes = Arc::new(vec![0]);
        let mut counts = Counts { starts, sizes, rules: PhantomData };
        for key in keys {
            counts.push(key);
        }
        counts
    }

    /// The counts with these [`buckets`](Counts::buckets), unless the first one is missing.
    pub fn from_buckets(buckets: Vec<(Key, u32)>) -> Option<Self> {
        let (starts, sizes): (Vec<Key>, Vec<u32>) = buckets.into_iter().unzip();
        starts.first()?.is_empty().then(|| Counts {
            starts: Arc::new(starts),
            sizes: Arc::new(sizes),
            rules: PhantomData,
        })
    }

    /// The lower bound and the size of each bucket, in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = (&Key, u32)> {
        self.starts.iter().zip(self.sizes.iter().copied())
    }

    /// The map has gained a key that is greater than all that it ever had.
    pub fn push(&mut self, key: &Key) {
        let sizes = Arc::make_mut(&mut self.sizes);
        match sizes.last_mut() {
            // Buckets start half full, so that the next inserts do not split them.
            Some(size) if *size < MAX / 2 => *size += 1,
            _ => {
                sizes.push(1);
                Arc::make_mut(&mut self.starts).push(key.clone());
            }
        }
    }

    /// The map has gained `key`.
    pub fn insert<I: Iterator<Item: Borrow<Key>>>(&mut self, key: &[u8], keys_from: impl Fn(&[u8]) -> I) {
        let at = self.bucket(key);
        Arc::make_mut(&mut self.sizes)[at] += 1;
        self.split_if_full(at, keys_from);
    }

    /// The map has lost `key`.
    pub fn remove<I: Iterator<Item: Borrow<Key>>>(&mut self, key: &[u8], keys_from: impl Fn(&[u8]) -> I) {
        let at = self.bucket(key);
        let sizes = Arc::make_mut(&mut self.sizes);
        sizes[at] -= u32::from(R::bucket_counts_delete());
        // Small buckets are merged, so that their number follows that of the keys. The first has no predecessor.
        if at > 0 && sizes[at] < MAX / 4 {
            sizes[at - 1] += sizes.remove(at);
            Arc::make_mut(&mut self.starts).remove(at);
            self.split_if_full(at - 1, keys_from);
        }
    }

    /// The number of keys in a range.
    pub fn count<I: Iterator<Item: Borrow<Key>>>(
        &self,
        keys: &KeyRange,
        keys_from: impl Fn(&[u8]) -> I,
    ) -> u64 {
        let (from, until) = match keys {
            KeyRange::Between(from, until) if self.bucket(from) < self.bucket(until) => (from, Some(until)),
            KeyRange::From(from) => (from, None),
            // The range lies within one bucket, so walking it is cheap.
            KeyRange::One(from) | KeyRange::Between(from, _) => {
                return keys_from(from).take_while(|key| keys.contains(key.borrow())).count() as u64;
            }
        };
        // The bucket of a key, and how many of that bucket's keys precede the key.
        let locate = |key: &[u8]| {
            let at = self.bucket(key);
            let preceding = keys_from(&self.starts[at]).take_while(|found| found.borrow().as_slice() < key);
            (at, preceding.count() as u64)
        };
        let (first, before) = locate(from);
        let (last, within) = until.map_or((self.sizes.len(), 0), |until| locate(until));
        self.sizes[first..last].iter().map(|size| u64::from(*size)).sum::<u64>() + within - before
    }

    /// The bucket of a key. There always is one, because the first starts at the empty key.
    fn bucket(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| start.as_slice() <= key) - 1
    }

    /// Splits a bucket at its middle key if it exceeds `MAX`, which bounds the walk of a count.
    fn split_if_full<I: Iterator<Item: Borrow<Key>>>(&mut self, at: usize, keys_from: impl Fn(&[u8]) -> I) {
        let size = self.sizes[at];
        let half = size / 2;
        if size > MAX
            && let Some(middle) = keys_from(&self.starts[at]).nth(half as usize)
        {
            Arc::make_mut(&mut self.starts).insert(at + 1, middle.borrow().clone());
            Arc::make_mut(&mut self.sizes).splice(at..=at, [half, size - half]);
        }
    }
}
