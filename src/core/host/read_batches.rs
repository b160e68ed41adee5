//! Assigns readers to batches, each of which shares one ReadIndex.
//!
//! `proofs/loom` compiles this file too, so it must use no other module.

use alloc::vec::Vec;
use core::mem::take;

/// The readers that wait for the ReadIndex under way, and those that came later.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReadBatches<T> {
    open: Option<Vec<T>>,
    next: Vec<T>,
}

impl<T> Default for ReadBatches<T> {
    fn default() -> ReadBatches<T> {
        ReadBatches { open: None, next: Vec::new() }
    }
}

impl<T> ReadBatches<T> {
    /// Adds a reader. Only an injected bug sets `joins_open`.
    pub(crate) fn join(&mut self, reader: T, joins_open: bool) {
        match &mut self.open {
            Some(open) if joins_open => open.push(reader),
            // The open ReadIndex began before this reader came, and may miss a write that the reader must see.
            Some(_) | None => self.next.push(reader),
        }
    }

    /// Opens the next batch if readers wait and none is open. Returns whether it did.
    pub(crate) fn begin(&mut self) -> bool {
        let begins = self.open.is_none() && !self.next.is_empty();
        if begins {
            self.open = Some(take(&mut self.next));
        }
        begins
    }

    /// Closes the open batch and returns its readers.
    pub(crate) fn end(&mut self) -> Vec<T> {
        self.open.take().unwrap_or_default()
    }
}
