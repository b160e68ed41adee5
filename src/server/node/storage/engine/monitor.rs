//! What the stores of a member and its server tell each other.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::server::node::instruments::{Counter, Histogram};
use crate::server::node::storage::pulse::Pulse;

/// The shared state and the counters of a member's engine.
#[derive(Debug)]
pub(crate) struct Monitor {
    /// Shows the watchdog whether writes to a store make progress.
    pub(crate) pulse: Arc<Pulse>,
    /// Whether a flush waits for disk space.
    pub(super) is_full: AtomicBool,
    is_stopping: AtomicBool,
    /// Whether the store has large values in its index that it may store apart.
    pub(crate) is_converting: AtomicBool,
    /// The free disk space that the conversion waits for, or 0.
    pub(crate) conversion_needs_bytes: AtomicU64,
    /// The disk space of the live store.
    pub(crate) disk_bytes: AtomicU64,
    /// Its disk space after its last rewrite, in percent of its content.
    pub(crate) packed_percent: AtomicU64,
    /// The size of the cache of the next store that is opened.
    pub(crate) cache_bytes: AtomicU64,
    /// The memory that the live store takes beside its cache, as far as that grows with its keys.
    pub(crate) resident_bytes: AtomicU64,
    /// The hits and misses of the live store's cache.
    pub(crate) cache_reads: [AtomicU64; 2],
    pub(crate) flushes: Histogram,
    /// How often entries waited for a flush.
    pub(crate) waits: Counter,
    pub(crate) rewrites: Counter,
    /// The bytes that this member has copied from leaders.
    pub(crate) copied_bytes: Counter,
}

impl Default for Monitor {
    fn default() -> Monitor {
        Monitor {
            pulse: Arc::default(),
            is_full: false.into(),
            is_stopping: false.into(),
            is_converting: false.into(),
            conversion_needs_bytes: 0.into(),
            disk_bytes: 0.into(),
            packed_percent: 0.into(),
            cache_bytes: 0.into(),
            resident_bytes: 0.into(),
            cache_reads: Default::default(),
            flushes: Histogram::new(Duration::from_millis(1), 14),
            waits: Counter::default(),
            rewrites: Counter::default(),
            copied_bytes: Counter::default(),
        }
    }
}

impl Monitor {
    /// Whether a flush waits for disk space.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// The free disk space that the conversion of the store waits for, if it does.
    pub(crate) fn conversion_needs_bytes(&self) -> Option<u64> {
        Some(self.conversion_needs_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Makes long work and waits give up.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Fails if the server is stopping.
    pub(crate) fn check_running(&self) -> io::Result<()> {
        if self.is_stopping.load(Ordering::Relaxed) {
            Err(io::Error::other("the member is stopping"))
        } else {
            Ok(())
        }
    }
}
