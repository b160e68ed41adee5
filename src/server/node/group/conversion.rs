//! Reports the [conversion](crate::core::checkpoint::values) of an old store, and pauses it while the disk is short of space.
//!
//! The *conversion* moves the large values of a store from below feature level 3 out of its index rows, in steps. A
//! *rewrite* copies a store that takes too much space into a new one.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::core::apply::Flushable;
use crate::core::storage::conversion::{self, Tree};
use crate::server::node::storage::disk::{Disk, free_bytes};
use crate::server::node::storage::engine::{EngineKind, SharedEngine, Stores};

/// The time between two messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The conversion of a smaller store is not worth a message.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

/// The state of a conversion between two batches.
#[derive(Default)]
pub(super) struct Conversion {
    space: conversion::Conversion,
    /// When the progress was last logged.
    logged_at: Option<Instant>,
}

impl Conversion {
    /// Whether the next step may be taken.
    pub(super) fn has_space(&mut self, engine: &SharedEngine, stores: &Stores) -> bool {
        let tree = if stores.options.kind == EngineKind::Fjall { Tree::Lsm } else { Tree::BTree };
        let free_bytes = stores.disk.path().and_then(|path| free_bytes(&path)).unwrap_or(u64::MAX);
        let admitted = self.space.admit_step(tree, engine.size_bytes(), free_bytes);

        // The monitor shows what a paused conversion needs. Only the start of a pause is logged.
        let needed_bytes = admitted.err().unwrap_or(0);
        let was_paused = stores.monitor.conversion_needs_bytes.swap(needed_bytes, Ordering::Relaxed) != 0;
        if admitted.is_err() && !was_paused {
            tracing::warn!(
                "the store keeps its old layout for now: its conversion needs {} MiB of free disk space, and {} MiB are free",
                needed_bytes.div_ceil(1 << 20),
                free_bytes >> 20
            );
        }
        admitted.is_ok()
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

        if self.space.is_running()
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
