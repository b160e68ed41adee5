//! The host's batching of reads per ReadIndex, with [`Rules`] that the loom tests can replace.

use alloc::vec::Vec;
use core::marker::PhantomData;

use super::rules::{Rules, Strict};
use crate::core::host::ReadBatches;

/// The readers of the ReadIndex round in flight, and those that wait for the next round (dissertation §6.4).
pub struct Rounds<T, R: Rules = Strict> {
    batches: ReadBatches<T>,
    rules: PhantomData<R>,
}

impl<T, R: Rules> Default for Rounds<T, R> {
    fn default() -> Rounds<T, R> {
        Rounds { batches: ReadBatches::default(), rules: PhantomData }
    }
}

impl<T, R: Rules> Rounds<T, R> {
    /// Adds a reader to the next round.
    pub fn join(&mut self, reader: T) {
        self.batches.join(reader, R::joins_round());
    }

    /// Begins the next round, if readers wait and no round is open. Returns whether to ask for a confirmation.
    pub fn begin(&mut self) -> bool {
        self.batches.begin()
    }

    /// Ends the open round and returns its readers. Call [`begin`](Rounds::begin) again afterwards.
    pub fn end(&mut self) -> Vec<T> {
        self.batches.end()
    }
}
