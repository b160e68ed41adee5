//! Writes flushes to a store, and rewrites a store that takes too much space.
//!
//! Neither library can shrink its files while it serves reads and writes. So the writer copies the rows to a new store,
//! piece by piece, between flushes. Each flush also goes to the part that is already copied. The head arrives with the
//! last piece, which makes the new store complete, and the writer goes on with that one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::head::{Head, Origin};
use super::shared::{Flush, SharedEngine};
use super::store::{Base, Store, Write, writes_before};
use super::stores::Stores;
use crate::engine::FlushId;
use crate::machine::Counts;
use crate::node::group::random;
use crate::node::storage::disk::Disk;

/// A store is rewritten when its files exceed twice its content, plus this.
const SLACK_BYTES: u64 = 32 << 20;

/// The only writer of a store.
pub(crate) struct Writer {
    stores: Arc<Stores>,
    store: Arc<Store>,
    pub(super) base: Base,
    pub(super) id: FlushId,
    origin: Origin,
    /// The head that the store has, unless the store is incomplete.
    pub(super) head: Option<Head>,
    /// The new store of a rewrite, and the first key that it lacks.
    rewrite: Option<(Arc<Store>, Vec<u8>)>,
}

impl Writer {
    /// The writer of a store that is empty, or has this head.
    pub(super) fn new(
        stores: &Arc<Stores>,
        store: Arc<Store>,
        found: Option<(Head, Origin)>,
    ) -> io::Result<Writer> {
        let (head, origin) = found.unzip();
        let origin = origin.unwrap_or(Origin { log: stores.log, was_live: false, packed_percent: 0 });
        let (base, id) = (store.base()?, FlushId { lineage: random()?, number: 0 });
        Ok(Writer { stores: Arc::clone(stores), store, base, id, origin, head, rewrite: None })
    }

    pub(crate) fn name(&self) -> &str {
        self.store.name()
    }

    /// The latest base.
    pub(crate) fn base(&self) -> (Base, FlushId) {
        (self.base.clone(), self.id)
    }

    /// The member runs on this store from now on.
    pub(crate) fn go_live(&mut self) {
        self.origin.was_live = true;
        self.store.role.is_live.store(true, Ordering::Relaxed);
    }

    /// Writes a flush atomically and durably, and returns its batch. Without `completes`, an incomplete store stays so.
    pub(crate) fn write(&mut self, Flush { layer, head }: Flush, completes: bool) -> io::Result<Vec<Write>> {
        let mut batch: Vec<Write> = layer.writes().collect();
        if completes || self.head.is_some() {
            let stored: Option<&Counts> = self.head.as_ref().map(|stored| &stored.counts);
            head.write(self.origin, stored, &mut batch);
            self.head = Some(head);
        }
        self.store.write(&batch)?;
        // Writes to an open file succeed after it was deleted, and the log is about to rely on this one.
        if !self.stores.disk.names()?.iter().any(|name| name == self.name()) {
            return Err(io::Error::other(format!(
                "{} was deleted or moved while it was in use",
                self.name()
            )));
        }
        (self.base, self.id.number) = (self.store.base()?, self.id.number + 1);
        Ok(batch)
    }

    /// Flushes an engine on this thread.
    pub(crate) fn flush(&mut self, engine: &mut SharedEngine, completes: bool) -> io::Result<()> {
        self.write(engine.freeze(false, &mut Vec::new()), completes)?;
        engine.flushed(self.base(), &mut Vec::new());
        Ok(())
    }

    /// Updates the monitor's figures, and returns the disk space of the store.
    pub(crate) fn measure(&self) -> io::Result<u64> {
        let (monitor, disk_bytes) = (&self.stores.monitor, self.store.tree.disk_bytes()?);
        monitor.disk_bytes.store(disk_bytes, Ordering::Relaxed);
        for (figure, count) in monitor.cache_reads.iter().zip(self.store.tree.cache_reads()) {
            figure.store(count, Ordering::Relaxed);
        }
        Ok(disk_bytes)
    }

    fn content_bytes(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.usage.total_bytes())
    }

    /// Whether a store of this size is worth a rewrite. Some content takes much space even when it is packed.
    pub(crate) fn is_bloated(&self, disk_bytes: u64) -> bool {
        let percent = (self.origin.packed_percent * 3 / 2).max(200);
        disk_bytes > (self.content_bytes() / 100).saturating_mul(percent).saturating_add(SLACK_BYTES)
    }

    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// Repeats the batch of a flush in the new store of a rewrite.
    pub(crate) fn follow(&self, batch: &[Write]) -> io::Result<()> {
        self.rewrite.as_ref().map_or(Ok(()), |(new, rest)| new.write(writes_before(batch, Some(rest))))
    }

    /// Begins or continues a rewrite. When it is complete, returns the old store, which views may still use.
    pub(crate) fn rewrite(&mut self) -> io::Result<Option<Arc<Store>>> {
        let (new, from) = match &mut self.rewrite {
            Some(rewrite) => rewrite,
            none => none.insert((self.stores.create()?, Vec::new())),
        };
        let (piece, rest) = self.base.piece(from.clone(), None, self.stores.options.flush_bytes())?;
        new.write(&piece)?;
        if let Some(rest) = rest {
            *from = rest;
            return Ok(None);
        }
        let new = Arc::clone(new);
        let (base, disk_bytes) = (new.base()?, new.tree.disk_bytes()?);
        (self.base, self.rewrite) = (base, None);
        // A small store is mostly overhead, which says nothing about a large one.
        self.origin.packed_percent = disk_bytes * 100 / self.content_bytes().max(SLACK_BYTES);
        new.role.is_live.store(self.store.role.is_live(), Ordering::Relaxed);
        Ok(Some(std::mem::replace(&mut self.store, new)))
    }

    /// Gives up a rewrite, and removes its store.
    pub(crate) fn cancel_rewrite(&mut self) -> io::Result<()> {
        self.rewrite.take().map_or(Ok(()), |(new, _)| self.stores.remove(new))
    }

    /// Ends the writer, and returns its store.
    pub(crate) fn into_store(self) -> Arc<Store> {
        Arc::clone(&self.store)
    }
}

impl Drop for Writer {
    /// Views keep the store open, and redb would write to it when the last of them ends.
    fn drop(&mut self) {
        drop(self.cancel_rewrite());
        self.store.role.is_closed.store(true, Ordering::Relaxed);
    }
}
