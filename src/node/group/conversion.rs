//! Reports the [conversion](crate::checkpoint::values) of an old store, and pauses it while the disk is short of space.
//!
//! The *conversion* moves the large values of a store from below feature level 3 out of its index rows, in steps. A
//! *rewrite* copies a store that takes too much space into a new one.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::apply::Flushable;
use crate::node::storage::disk::{Disk, free_bytes};
use crate::node::storage::engine::{EngineKind, SharedEngine, Stores};

/// The time between two messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The conversion of a smaller store is not worth a message.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

/// The state of a conversion between two batches.
#[derive(Default)]
pub(super) struct Conversion {
    is_running: bool,
    /// When the progress was last logged.
    logged_at: Option<Instant>,
}

/// How much a store of this size grows at most while it converts, and the space that must stay free for other writes.
fn space(kind: EngineKind, size_bytes: u64) -> (u64, u64) {
    const MIB: u64 = 1 << 20;
    // fjall keeps the old values until a rewrite, and the input of each compaction for a while.
    let (growth, copies) = match kind {
        EngineKind::Fjall => (size_bytes + (3 * size_bytes).min(512 * MIB), 3),
        _ => ((2 * size_bytes).min(256 * MIB), 1),
    };
    (growth, (copies * size_bytes + 32 * MIB).min(1024 * MIB))
}

impl Conversion {
    /// Whether the next step may be taken. A conversion begins or resumes only with enough space to end.
    pub(super) fn has_space(&mut self, engine: &SharedEngine, stores: &Stores) -> bool {
        let (growth_bytes, reserve_bytes) = space(stores.options.kind, engine.size_bytes());
        let wanted_bytes = growth_bytes + reserve_bytes;
        let free_bytes = stores.disk.path().and_then(|path| free_bytes(&path)).unwrap_or(u64::MAX);
        // A running conversion has already taken some of its growth, so it only has to leave the reserve.
        let required_bytes = if self.is_running { reserve_bytes } else { wanted_bytes };
        self.is_running = free_bytes >= required_bytes;

        // The monitor shows what a paused conversion needs. Only the start of a pause is logged.
        let needed_bytes = if self.is_running { 0 } else { wanted_bytes };
        let was_paused = stores.monitor.conversion_needs_bytes.swap(needed_bytes, Ordering::Relaxed) != 0;
        if !self.is_running && !was_paused {
            tracing::warn!(
                "the store keeps its old layout for now: its conversion needs {} MiB of free disk space, and {} MiB are free",
                needed_bytes.div_ceil(1 << 20),
                free_bytes >> 20
            );
        }
        self.is_running
    }

    /// Shows the state of the conversion after a batch, and logs its progress from time to time.
    pub(super) fn follow(&mut self, engine: &SharedEngine, stores: &Stores) {
        let is_converting = engine.awaits_conversion();
        stores.monitor.is_converting.store(is_converting, Ordering::Relaxed);
        if !is_converting {
            stores.monitor.conversion_needs_bytes.store(0, Ordering::Relaxed);
            // The end is logged only if the progress was.
            let ended = mem::take(self);
            if ended.logged_at.is_some() {
                tracing::info!("converted the store: its large values are apart from its index");
            }
            return;
        }

        if self.is_running
            && engine.size_bytes() >= LOGGED_BYTES_MIN
            && self.logged_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL)
            // The flush thread reports a store that cannot be read.
            && let Ok(left) = engine.unconverted_keys()
        {
            self.logged_at = Some(Instant::now());
            let all = engine.key_count() as u64;
            let what = "moving large values apart from the index";
            match left {
                0 => tracing::info!("{what}: all live keys are done, and their history follows"),
                _ => tracing::info!("{what}: {} of {all} live keys are done", all - left),
            }
        }
    }
}
