//! Layers of changes in memory over an immutable view of a store.
//!
//! ```text
//! active ──freeze──► frozen, frozen, … ──flushed──► base
//! ```
//!
//! A layer maps a key to its new value, or to `None` for a delete. A read takes the newest layer that has the key. An
//! engine in memory is an overlay without a base.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::{self, Peekable};
use core::marker::PhantomData;
use core::mem;

use super::{Rules, Shipped};
use crate::core::raft::EntryId;

/// Names the state of a store after a flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FlushId {
    /// A random number, drawn whenever a store is opened or created.
    pub lineage: u64,
    /// The number of flushes in this lineage.
    pub number: u64,
}

/// The layers `L` over a base `B`. A clone is a view that later changes do not affect, if that holds for `L` and `B`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Overlay<L, B, R = Shipped> {
    active: L,
    /// The layers whose flushes are under way, oldest first, each with its checkpoint if it is one.
    frozen: Arc<Vec<(L, Option<EntryId>)>>,
    base: Option<(B, FlushId)>,
    rules: PhantomData<R>,
}

impl<L: Clone + Default, B, R: Rules> Overlay<L, B, R> {
    /// An overlay without changes.
    pub fn over(base: Option<(B, FlushId)>) -> Self {
        Overlay { active: L::default(), frozen: Arc::default(), base, rules: PhantomData }
    }

    /// The base, unless the engine is in memory.
    pub fn base(&self) -> Option<&B> {
        self.base.as_ref().map(|(base, _)| base)
    }

    /// The layer that takes changes.
    pub fn active(&self) -> &L {
        &self.active
    }

    /// The same layer, to change it.
    pub fn active_mut(&mut self) -> &mut L {
        &mut self.active
    }

    /// The layers whose flushes are under way, newest first.
    pub fn frozen(&self) -> impl Iterator<Item = &L> {
        self.frozen.iter().rev().map(|(layer, _)| layer)
    }

    /// Whether a flush is under way.
    pub fn is_flushing(&self) -> bool {
        !self.frozen.is_empty()
    }

    /// Ends the active layer and returns it, to be flushed. Checkpoints that may be reported go to `durable`.
    pub fn freeze(&mut self, mut checkpoint: Option<EntryId>, durable: &mut Vec<EntryId>) -> L {
        // A reported checkpoint lets the log be purged, so it must wait with its layer until the flush is durable.
        if !R::checkpoint_waits_for_flush() {
            durable.extend(checkpoint.take());
        }
        let layer = mem::take(&mut self.active);
        // Reads need these changes until a base contains them.
        let kept = if R::keeps_frozen_changes() { layer.clone() } else { L::default() };
        Arc::make_mut(&mut self.frozen).push((kept, checkpoint));
        layer
    }

    /// Takes the base after a durable flush, and drops the layers that it contains. A rewritten store repeats its last
    /// id.
    pub fn flushed(&mut self, base: B, id: FlushId, durable: &mut Vec<EntryId>) {
        // A flush of the previous store may end after the switch to a copy.
        let is_own = |known: &FlushId| known.lineage == id.lineage || !R::checks_lineage();
        let Some((_, known)) = self.base.as_ref().filter(|(_, known)| is_own(known)) else { return };

        // Each flush writes one layer, the oldest first.
        let count = self.frozen.len().min(id.number.saturating_sub(known.number) as usize);
        let flushed = Arc::make_mut(&mut self.frozen).drain(..count);
        durable.extend(flushed.filter_map(|(_, checkpoint)| checkpoint));
        self.base = Some((base, id));
    }

    /// Looks up one key.
    pub fn get<V, E>(
        &self,
        in_layer: impl Fn(&L) -> Option<Option<V>>,
        in_base: impl FnOnce(&B) -> Result<Option<V>, E>,
    ) -> Result<Option<V>, E> {
        let found = iter::once(&self.active).chain(self.frozen()).find_map(in_layer);
        // A delete is an answer too: the base may still have the row.
        match found.filter(|value| value.is_some() || R::delete_hides_store()) {
            Some(value) => Ok(value),
            None => self.base().map_or(Ok(None), in_base),
        }
    }

    /// Merges the ascending rows of one range from all layers and the base. The iterator ends after an error.
    pub fn scan<'a, K: Ord, V, E, I, J>(
        &'a self,
        in_layer: impl Fn(&'a L) -> I,
        in_base: impl FnOnce(&'a B) -> J,
    ) -> Scan<I, J, R>
    where
        I: Iterator<Item = (K, Option<V>)>,
        J: Iterator<Item = Result<(K, V), E>>,
    {
        Scan {
            active: in_layer(&self.active).peekable(),
            frozen: self.frozen().map(|layer| in_layer(layer).peekable()).collect(),
            base: self.base().map(|base| in_base(base).peekable()),
            has_failed: false,
            rules: PhantomData,
        }
    }
}

/// The iterator of [`Overlay::scan`].
pub struct Scan<I: Iterator, J: Iterator, R> {
    active: Peekable<I>,
    /// Newest first.
    frozen: Vec<Peekable<I>>,
    base: Option<Peekable<J>>,
    has_failed: bool,
    rules: PhantomData<R>,
}

impl<K: Ord, V, E, I, J, R: Rules> Iterator for Scan<I, J, R>
where
    I: Iterator<Item = (K, Option<V>)>,
    J: Iterator<Item = Result<(K, V), E>>,
{
    type Item = Result<(K, V), E>;

    fn next(&mut self) -> Option<Result<(K, V), E>> {
        // An engine in memory never flushes, so it has only the active layer.
        let Some(base) = &mut self.base else {
            return self.active.find_map(|(key, value)| Some(Ok((key, value?))));
        };
        while !self.has_failed {
            let layers = iter::once(&mut self.active).chain(&mut self.frozen).enumerate();
            // Among equal keys, the newest layer is the minimum.
            let first = layers.filter_map(|(at, layer)| Some((&layer.peek()?.0, at))).min();
            // A layer also wins against the base. An error has no key, and is returned at once.
            let at = match (first, base.peek()) {
                (Some((key, at)), Some(Ok((stored, _)))) if key <= stored => at,
                (Some((_, at)), None) => at,
                _ => return base.next().inspect(|row| self.has_failed = row.is_err()),
            };
            let (key, value) = if at == 0 { self.active.next() } else { self.frozen[at - 1].next() }?;

            // This row hides the same key in the older layers and in the base.
            for older in &mut self.frozen[at..] {
                older.next_if(|(other, _)| *other == key);
            }
            if value.is_some() || R::delete_hides_store() {
                base.next_if(|row| row.as_ref().is_ok_and(|(stored, _)| *stored == key));
            }
            // A delete yields no row, and the scan goes on.
            if let Some(value) = value {
                return Some(Ok((key, value)));
            }
        }
        None
    }
}
