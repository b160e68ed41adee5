//! The live keys and the `Past` table of a layer, in one map.
//!
//! A put replaces a key's live row and adds the old one to `Past`. The entry of a key holds both, so the put has one key
//! to find. A row of `Past` is named by its key and its change, and the rows of a key are a small map of their own.

use std::hint::black_box;
use std::mem;
use std::ops::Bound;

use super::map::{ALL_MARKS, Bounds, Map, Marked, Place};
use crate::core::kv::Key;
use crate::core::machine::{IndexRow, Value, join_past_key, split_past_key};

/// What a layer has under a key: a row, `Some(None)` for a delete that hides the store's row, or nothing.
pub(super) type Slot = Option<Option<IndexRow>>;

/// The marks of a key's entry.
const LIVE: u8 = 1;
const PAST: u8 = 2;

/// Most keys have few old rows, so these leaves are small.
type History = Map<Slot, 8>;

/// The rows of one key.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions {
    pub(super) live: Slot,
    /// By change.
    past: History,
}

impl Marked for Versions {
    fn marks(&self) -> u8 {
        let live = if self.live.is_some() { LIVE } else { 0 };
        let past = if self.past.is_empty() { 0 } else { PAST };
        live | past
    }
}

pub(super) type Index = Map<Versions>;

impl Index {
    /// Replaces the live row of the key at `place`, and returns the old one.
    pub(super) fn replace_live(&mut self, place: Place, key: &Key, mut slot: Slot) -> Slot {
        self.edit(place, || key.clone(), |versions| mem::swap(&mut versions.live, &mut slot));
        slot
    }

    /// Replaces a row of `Past` whose key is at `place`, and returns the old one.
    pub(super) fn replace_past(&mut self, place: Place, row_key: &[u8], mut slot: Slot) -> Slot {
        let (key, change) = split_past_key(row_key);
        debug_assert_eq!(*join_past_key(&key, change), *row_key, "a scan must return the same key");
        let replace = |versions: &mut Versions| {
            let place = versions.past.place_near_end(change);
            versions.past.edit(place, || change.into(), |old| mem::swap(old, &mut slot));
        };
        self.edit(place, || Key::from(&*key), replace);
        slot
    }

    /// Loads what a put of each key will read and change.
    pub(super) fn prefetch_puts<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        /// It sorts after the id of every change.
        const LATEST: &[u8] = &[u8::MAX; 16];
        let entries = Index::prefetch(keys.map(|key| (self, key)));
        for (key, versions) in &entries {
            black_box((key.first().copied(), first_byte(&versions.live)));
        }
        for (change, _) in History::prefetch(entries.iter().map(|(_, versions)| (&versions.past, LATEST))) {
            black_box(change.len());
        }
    }

    pub(super) fn past_row(&self, row_key: &[u8]) -> Option<&Option<IndexRow>> {
        let (key, change) = split_past_key(row_key);
        let (_, versions) = self.get(&key)?;
        let (_, slot) = versions.past.get(change)?;
        slot.as_ref()
    }

    pub(super) fn live_rows<'a>(
        &'a self,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (Key, Option<IndexRow>)> + use<'a> {
        self.scan(bounds, LIVE).filter_map(|(key, versions)| Some((key.clone(), versions.live.clone()?)))
    }

    /// The rows of `Past` in a range. Its bounds need not be the keys of rows.
    pub(super) fn past_rows<'a>(
        &'a self,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (Key, Option<IndexRow>)> + use<'a> {
        let (start, end) = bounds;
        let start = PastBound::of(start);
        let end = PastBound::of(end);
        self.scan((start.of_keys(), end.of_keys()), PAST).flat_map(move |(key, versions)| {
            let rows = versions.past.scan((start.of_changes(key), end.of_changes(key)), ALL_MARKS);
            rows.filter_map(move |(change, slot)| Some((join_past_key(key, change), slot.clone()?)))
        })
    }
}

/// The first byte of a row's value. The value's reference count is close to it.
fn first_byte(slot: &Slot) -> Option<u8> {
    let Some(Some(IndexRow { value: Value::Inline(bytes), .. })) = slot else { return None };
    bytes.first().copied()
}

/// One end of a range of `Past`, as a key and a bound on that key's changes.
struct PastBound {
    /// `None` if the range is unbounded.
    key: Option<Key>,
    change: Bound<Key>,
}

impl PastBound {
    fn of(bound: Bound<&[u8]>) -> PastBound {
        let (Bound::Included(row_key) | Bound::Excluded(row_key)) = bound else {
            return PastBound { key: None, change: Bound::Unbounded };
        };
        let (key, change) = split_past_key(row_key);
        PastBound { key: Some(Key::from(&*key)), change: bound.map(|_| change.into()) }
    }

    fn of_keys(&self) -> Bound<&[u8]> {
        self.key.as_deref().map_or(Bound::Unbounded, Bound::Included)
    }

    /// All changes of the other keys in the range are within it.
    fn of_changes(&self, key: &Key) -> Bound<&[u8]> {
        if self.key.as_ref() == Some(key) {
            self.change.as_ref().map(Key::as_slice)
        } else {
            Bound::Unbounded
        }
    }
}
