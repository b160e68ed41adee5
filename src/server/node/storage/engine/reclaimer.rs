//! The disk space that a member can take back: that of old views, of replaced stores, and of an unfinished rewrite.
//!
//! Every reader of a member gets a base that the apply thread has published. So one rule covers all of them, whatever they
//! read and whether or not they are blocked. The rule looks at the files, because neither library tells what a view keeps.
//!
//! # Invariants
//!
//! * The latest published base is never ended. The apply thread and the writer use that one, or a later one.
//! * Only the thread that writes the live store takes space back, between its jobs or while one waits for space.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::base::{Base, Pin};
use super::monitor::Monitor;
use super::store::Store;
use crate::core::kv::EngineError;
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::{Disk, free_bytes};

/// A store is rewritten when its files exceed twice its content, plus this.
pub(super) const SLACK_BYTES: u64 = 32 << 20;

/// A read is never ended within this time after its base was replaced.
const GRACE: Duration = Duration::from_secs(5);

/// While the disk has space, the stores may always grow by this much during a read.
const GROWTH_BYTES: u64 = 256 << 20;

/// Below this much free space, a read may keep no more than is free.
const LOW_FREE_BYTES: u64 = 512 << 20;

/// Ending a read that keeps less than this would not help. It is one segment of the log.
const KEPT_BYTES_MIN: u64 = 16 << 20;

/// A replaced store counts towards the reported size after this time. Most are gone long before.
const REPORTED_AFTER: Duration = Duration::from_secs(1);

const ENDED_READ: &str = "a long read was ended because it kept too much disk space in use";

/// Whether a read failed because the member ended it. The store is then intact.
pub(crate) fn is_ended_read(error: &EngineError) -> bool {
    error.reason.starts_with(ENDED_READ)
}

/// The disk space above which a store is worth a rewrite. Some content takes much space even when it is packed.
pub(super) fn bloated_bytes(content_bytes: u64, packed_percent: u64) -> u64 {
    let percent = (packed_percent * 3 / 2).max(200);
    (content_bytes / 100).saturating_mul(percent).saturating_add(SLACK_BYTES)
}

/// What decides whether the reads of an old base may go on.
#[derive(Clone, Copy)]
struct Footprint {
    /// The disk space of the live store and the replaced ones.
    disk_bytes: u64,
    /// How much they have grown since the base was replaced, beyond the growth of the content.
    growth_bytes: u64,
    /// The disk space of the base's store if that is replaced, or 0.
    retired_bytes: u64,
    /// The result of [`bloated_bytes`], for the larger of the base's content and the latest one.
    bloated_bytes: u64,
    free_bytes: u64,
}

impl Footprint {
    /// Why the reads must end, if they must.
    fn excess(self) -> Option<String> {
        // The store of the base and its successor may each be just short of a rewrite.
        let limit_bytes = self.bloated_bytes.saturating_mul(2).saturating_add(GROWTH_BYTES - 2 * SLACK_BYTES);
        // A store that was too large before the read began is no reason to end it.
        if self.disk_bytes > limit_bytes && self.growth_bytes > GROWTH_BYTES {
            let disk = self.disk_bytes >> 20;
            return Some(format!(
                "the store has grown to {disk} MiB, and the limit is {} MiB",
                limit_bytes >> 20
            ));
        }
        let kept_bytes = if self.retired_bytes > 0 { self.retired_bytes } else { self.growth_bytes };
        if self.free_bytes < LOW_FREE_BYTES && kept_bytes > self.free_bytes.max(KEPT_BYTES_MIN) {
            return Some(format!("it keeps about {} MiB, and the disk is nearly full", kept_bytes >> 20));
        }
        None
    }
}

/// A base that readers may have.
struct Published {
    pin: Weak<Pin>,
    content_bytes: u64,
    replaced: Option<Replaced>,
}

/// When a review first found a base replaced, and the disk space of the stores then.
#[derive(Clone, Copy)]
struct Replaced {
    since: Instant,
    disk_bytes: u64,
}

/// A replaced store, and the time of its replacement.
struct Retired {
    store: Arc<Store>,
    since: Instant,
}

#[derive(Default)]
struct Held {
    live: Weak<Store>,
    /// The new store of a rewrite.
    rewrite: Option<Arc<Store>>,
    /// The replaced stores, until their last view has ended.
    retired: Vec<Retired>,
}

pub(crate) struct Reclaimer {
    disk: AnyDisk,
    monitor: Arc<Monitor>,
    /// The oldest first. The apply thread takes this lock, so no I/O happens under it.
    published: Mutex<Vec<Published>>,
    held: Mutex<Held>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reclaimer {
    pub(super) fn new(disk: AnyDisk, monitor: Arc<Monitor>) -> Reclaimer {
        Reclaimer { disk, monitor, published: Mutex::default(), held: Mutex::default() }
    }

    /// Notes the base that new readers get.
    pub(super) fn publish(&self, base: &Base, content_bytes: u64) {
        // Most batches have the base of the one before, and take no lock.
        if base.0.is_published.load(Ordering::Relaxed) {
            return;
        }
        base.0.is_published.store(true, Ordering::Relaxed);
        lock(&self.published).push(Published { pin: Arc::downgrade(&base.0), content_bytes, replaced: None });
    }

    /// Whether a reader still has a base that an earlier review found replaced.
    pub(super) fn has_old_readers(&self) -> bool {
        lock(&self.published).iter().any(|base| base.replaced.is_some())
    }

    pub(super) fn set_live(&self, store: &Arc<Store>) {
        lock(&self.held).live = Arc::downgrade(store);
    }

    /// Keeps the new store of a rewrite, unless a flush needs its space.
    pub(super) fn begin_rewrite(&self, store: Arc<Store>) -> Weak<Store> {
        Arc::downgrade(lock(&self.held).rewrite.insert(store))
    }

    pub(super) fn take_rewrite(&self) -> Option<Arc<Store>> {
        lock(&self.held).rewrite.take()
    }

    /// Keeps a replaced store until its last view has ended.
    pub(crate) fn retire(&self, store: Arc<Store>) {
        store.role.is_closed.store(true, Ordering::Relaxed);
        lock(&self.held).retired.push(Retired { store, since: Instant::now() });
    }

    /// Removes a store that no view uses.
    pub(super) fn remove(&self, store: Arc<Store>) -> io::Result<()> {
        let name = store.name().to_owned();
        store.role.is_closed.store(true, Ordering::Relaxed);
        drop(store);
        self.disk.remove(&name)
    }

    /// Removes the replaced stores that have no view left. Returns whether there were any.
    pub(crate) fn remove_unread(&self) -> io::Result<bool> {
        // Each view has a reference to its store, so a store with only this list's reference has no view.
        let unread: Vec<_> =
            lock(&self.held).retired.extract_if(.., |old| Arc::strong_count(&old.store) == 1).collect();
        let has_any = !unread.is_empty();
        for Retired { store, .. } in unread {
            self.remove(store)?;
        }
        Ok(has_any)
    }

    /// The disk space of the stores beside the live one.
    pub(super) fn other_bytes(&self) -> io::Result<u64> {
        let held = lock(&self.held);
        let mut other_bytes = 0;
        for Retired { store, since } in &held.retired {
            if since.elapsed() >= REPORTED_AFTER {
                other_bytes += store.tree.disk_bytes()?;
            }
        }
        if let Some(store) = &held.rewrite {
            other_bytes += store.tree.disk_bytes()?;
        }
        Ok(other_bytes)
    }

    /// Frees space for a flush that does not fit, in the order of the least loss. Returns whether it removed a store.
    pub(super) fn make_room(&self) -> io::Result<bool> {
        if self.remove_unread()? {
            return Ok(true);
        }
        if let Some(store) = self.take_rewrite() {
            self.remove(store)?;
            return Ok(true);
        }
        let live = lock(&self.held).live.upgrade();
        let live_bytes = live.map_or(Ok(0), |store| store.tree.disk_bytes())?;
        self.review_at(live_bytes, 0)?;
        self.remove_unread()
    }

    /// Ends the reads that keep too much disk space, given that of the live store.
    pub(super) fn review(&self, live_bytes: u64) -> io::Result<()> {
        let free_bytes = self.disk.path().and_then(|path| free_bytes(&path));
        self.review_at(live_bytes, free_bytes.unwrap_or(u64::MAX))
    }

    fn review_at(&self, live_bytes: u64, free_bytes: u64) -> io::Result<()> {
        let mut retired = BTreeMap::new();
        for Retired { store, .. } in &lock(&self.held).retired {
            retired.insert(store.name().to_owned(), store.tree.disk_bytes()?);
        }
        for (pin, footprint) in self.old_bases(live_bytes, &retired, free_bytes) {
            if !pin.is_ended()
                && !pin.is_protected()
                && let Some(excess) = footprint.excess()
            {
                let remedy = "Repeat it with a faster reader, or when there are fewer writes";
                let reason = format!("{ENDED_READ}: {excess}. {remedy}");
                tracing::warn!("{reason}");
                pin.end(reason);
            }
            // The next review tries again if a read is under way.
            if pin.is_ended() && pin.release() {
                lock(&self.published).retain(|base| base.pin.as_ptr() != Arc::as_ptr(&pin));
            }
        }
        Ok(())
    }

    /// The bases that readers have kept beyond the grace period. `retired` has the size of each replaced store.
    fn old_bases(
        &self,
        live_bytes: u64,
        retired: &BTreeMap<String, u64>,
        free_bytes: u64,
    ) -> Vec<(Arc<Pin>, Footprint)> {
        let disk_bytes = live_bytes + retired.values().sum::<u64>();
        let packed_percent = self.monitor.packed_percent.load(Ordering::Relaxed);
        let mut published = lock(&self.published);
        published.retain(|base| base.pin.strong_count() > 0);
        let Some((latest, replaced)) = published.split_last_mut() else { return Vec::new() };
        let mut old = Vec::new();
        for base in replaced {
            let earlier = *base.replaced.get_or_insert(Replaced { since: Instant::now(), disk_bytes });
            if earlier.since.elapsed() < GRACE {
                continue;
            }
            let Some(pin) = base.pin.upgrade() else { continue };
            let added_bytes = latest.content_bytes.saturating_sub(base.content_bytes);
            let footprint = Footprint {
                disk_bytes,
                growth_bytes: disk_bytes.saturating_sub(earlier.disk_bytes + added_bytes),
                retired_bytes: retired.get(pin.store_name()).copied().unwrap_or(0),
                bloated_bytes: bloated_bytes(base.content_bytes + added_bytes, packed_percent),
                free_bytes,
            };
            old.push((pin, footprint));
        }
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a read of a store with 100 MiB of content is ended. All figures are in MiB.
    fn is_ended(disk: u64, growth: u64, retired: u64, free: u64) -> bool {
        let footprint = Footprint {
            disk_bytes: disk << 20,
            growth_bytes: growth << 20,
            retired_bytes: retired << 20,
            bloated_bytes: bloated_bytes(100 << 20, 0),
            free_bytes: free << 20,
        };
        footprint.excess().is_some()
    }

    #[test]
    fn a_read_ends_at_four_times_the_content_plus_256_mib() {
        assert!(!is_ended(656, 500, 0, 9000));
        assert!(is_ended(657, 500, 0, 9000));
        assert!(!is_ended(5000, 256, 4800, 9000), "the store was that large before");
    }

    #[test]
    fn a_read_keeps_no_more_of_a_nearly_full_disk_than_is_free() {
        assert!(!is_ended(400, 200, 0, 200));
        assert!(is_ended(400, 200, 0, 199));
        assert!(is_ended(400, 0, 300, 299));
        assert!(!is_ended(400, 16, 0, 0), "ending it would not help");
    }
}
