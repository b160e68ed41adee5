//! Reports the [conversion](crate::checkpoint::values) of an old store, and pauses it while the disk is short of space.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::apply::Flushable;
use crate::node::storage::disk::{Disk, require_space};
use crate::node::storage::engine::{SharedEngine, Stores};

/// A conversion leaves this much space free, or twice the store's size plus `RESERVE_BYTES_MIN` if that is less.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
const RESERVE_BYTES_MIN: u64 = 64 << 20;

/// The time between two messages. A shorter conversion logs none.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Conversion {
    /// When the conversion began, or last logged its progress.
    since: Option<Instant>,
    is_logged: bool,
    is_paused: bool,
}

impl Conversion {
    /// Whether the next step leaves enough space for the clients' writes.
    pub(super) fn has_space(&mut self, engine: &SharedEngine, stores: &Stores) -> bool {
        let needed_bytes = RESERVE_BYTES_MAX.min(2 * engine.size_bytes() + RESERVE_BYTES_MIN);
        let shortage = stores.disk.path().and_then(|path| require_space(&path, needed_bytes).err());
        let was_paused = mem::replace(&mut self.is_paused, shortage.is_some());
        if let Some(error) = shortage.filter(|_| !was_paused) {
            self.is_logged = true;
            tracing::warn!("the store keeps its old layout until the disk has more space: {error}");
        }
        !self.is_paused
    }

    /// Takes the engine after a batch.
    pub(super) fn follow(&mut self, engine: &SharedEngine, stores: &Stores) {
        let is_converting = engine.awaits_conversion();
        stores.monitor.is_converting.store(is_converting, Ordering::Relaxed);
        if !is_converting {
            if mem::take(self).is_logged {
                tracing::info!("the store has its large values apart from its index now");
            }
        } else if self.since.get_or_insert_with(Instant::now).elapsed() >= PROGRESS_INTERVAL
            && !self.is_paused
        {
            (self.since, self.is_logged) = (None, true);
            match engine.unconverted_keys() {
                Ok(0) => tracing::info!("moving large values apart from the index: the history is left"),
                Ok(left) => tracing::info!(
                    "moving large values apart from the index: {left} of {} keys and the history are left",
                    engine.key_count()
                ),
                // The flush thread reports a store that cannot be read.
                Err(_) => {}
            }
        }
    }
}
