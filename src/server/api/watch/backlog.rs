//! Counts the memory of the watch replies that a member has encoded and not sent. Shared bytes count once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// How often a task that waits for a full backlog looks whether it has shrunk.
pub(super) const BACKLOG_POLL: Duration = Duration::from_millis(5);

#[derive(Clone)]
pub(super) struct Backlog(Arc<Counters>);

struct Counters {
    /// The hub encodes nothing while the backlog has this size.
    bytes_max: usize,
    bytes: AtomicUsize,
    /// How often bytes were freed while the backlog was full.
    reliefs: AtomicU64,
}

/// Bytes that count until this is dropped.
pub(super) struct Charge {
    backlog: Backlog,
    bytes: usize,
}

impl Backlog {
    pub(super) fn new(bytes_max: usize) -> Backlog {
        Backlog(Arc::new(Counters { bytes_max, bytes: AtomicUsize::new(0), reliefs: AtomicU64::new(0) }))
    }

    /// The most that one revision counts for. It cannot be split, and one client must not hold up the others with it.
    pub(super) fn charge_bytes_max(&self) -> usize {
        self.0.bytes_max / 4
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.bytes.load(Ordering::Relaxed) >= self.0.bytes_max
    }

    /// Returns a function that tells whether the backlog has been full at any time since this call.
    pub(super) fn observe(&self) -> impl Fn() -> bool {
        let before = self.0.reliefs.load(Ordering::Relaxed);
        move || self.is_full() || self.0.reliefs.load(Ordering::Relaxed) != before
    }

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        let bytes = bytes.min(self.charge_bytes_max());
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { backlog: self.clone(), bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let Counters { bytes_max, bytes, reliefs } = &*self.backlog.0;
        if bytes.fetch_sub(self.bytes, Ordering::Relaxed) >= *bytes_max {
            reliefs.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stalled stream could otherwise keep its memory for as long as other streams end just before it looks.
    #[test]
    fn a_full_backlog_is_noticed_after_another_stream_has_relieved_it() {
        let backlog = Backlog::new(400);
        let was_full = backlog.observe();
        let _stalled = [0; 3].map(|_| backlog.charge(100));
        drop(backlog.charge(1));
        assert!(!was_full());
        drop(backlog.charge(100));
        assert!(was_full() && !backlog.observe()());
    }
}
