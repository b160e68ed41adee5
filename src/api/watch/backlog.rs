//! Counts the memory of the watch replies that a member has encoded and not sent. Shared bytes count once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The hub encodes nothing while the backlog has this size.
const BYTES_MAX: usize = 256 << 20;

/// A revision cannot be split, and may be of any size. It counts at most this much, so that one client cannot hold up
/// the others.
const CHARGE_BYTES_MAX: usize = BYTES_MAX / 4;

#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<AtomicUsize>);

/// Bytes that count until this is dropped.
pub(super) struct Charge {
    backlog: Backlog,
    bytes: usize,
}

impl Backlog {
    pub(super) fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= BYTES_MAX
    }

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        let bytes = bytes.min(CHARGE_BYTES_MAX);
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Charge { backlog: self.clone(), bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.backlog.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
