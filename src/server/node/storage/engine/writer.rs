//! Writes flushes to a store, and rewrites a store that takes too much space.
//!
//! Neither library can shrink its files while it serves reads and writes. So the writer copies the rows to a new store,
//! piece by piece, between flushes. Each flush also goes to the part that is already copied. The head arrives with the
//! last piece, which makes the new store complete, and the writer goes on with that one.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::base::Base;
use super::head::{Head, Origin};
use super::layer::batch_bytes;
use super::options::Options;
use super::reclaimer::{SLACK_BYTES, bloated_bytes};
use super::shared::{Flush, SharedEngine};
use super::store::{Store, Write, writes_before};
use super::stores::Stores;
use crate::core::apply::Flushable;
use crate::core::checkpoint::FlushId;
use crate::core::machine::Counts;
use crate::server::node::runtime::random;
use crate::server::node::storage::disk::{Disk, require_space};

/// A step of a rewrite leaves this much free for the log and the flushes, or the size of the content if that is less.
const RESERVE_BYTES: u64 = 64 << 20;

/// fjall drops tombstones only in compactions, which only writes start. So an idle store is rewritten when it has this
/// many tombstones, and one for each `BYTES_PER_TOMBSTONE` of content. The latter bounds the cost of a delete.
const TOMBSTONES_MIN: u64 = 10_000;
const BYTES_PER_TOMBSTONE: u64 = 1 << 10;

/// The only writer of a store.
pub(crate) struct Writer {
    stores: Arc<Stores>,
    store: Arc<Store>,
    pub(super) base: Base,
    pub(super) id: FlushId,
    origin: Origin,
    /// The head that the store has, unless the store is incomplete.
    pub(super) head: Option<Head>,
    rewrite: Option<Rewrite>,
    /// The most content that the store has had during that rewrite.
    rewritten_bytes: u64,
    /// What flushes have written to the part that is not yet copied, since the last step of that rewrite.
    added_bytes: u64,
}

/// A rewrite that is under way.
struct Rewrite {
    /// The new store. The reclaimer owns it.
    store: Weak<Store>,
    /// The first key that the new store lacks.
    rest: Vec<u8>,
}

impl Rewrite {
    /// The new store. Fails as a full disk does if a flush has taken its space.
    fn store(&self) -> io::Result<Arc<Store>> {
        self.store.upgrade().ok_or_else(|| io::ErrorKind::StorageFull.into())
    }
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
        let base = Base::of(&store)?;
        let id = FlushId { lineage: random()?, number: 0 };
        Ok(Writer {
            stores: Arc::clone(stores),
            store,
            base,
            id,
            origin,
            head,
            rewrite: None,
            rewritten_bytes: 0,
            added_bytes: 0,
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.store.name()
    }

    pub(super) fn options(&self) -> &Options {
        &self.stores.options
    }

    /// The latest base.
    pub(crate) fn base(&self) -> (Base, FlushId) {
        (self.base.clone(), self.id)
    }

    /// The member runs on this store from now on.
    pub(crate) fn go_live(&mut self) {
        assert!(self.head.is_some(), "a member runs only on a complete store");
        self.origin.was_live = true;
        self.store.role.is_live.store(true, Ordering::Relaxed);
        self.stores.reclaimer.set_live(&self.store);
    }

    /// Returns the error of the first read of this store that failed. The server stops for it. A replaced
    /// store is not checked, because the member no longer depends on it.
    pub(crate) fn check_reads(&self) -> io::Result<()> {
        match self.store.role.failure.get() {
            Some(reason) => Err(io::Error::other(reason.as_str())),
            None => Ok(()),
        }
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
        self.base = Base::of(&self.store)?;
        self.id.number += 1;
        Ok(batch)
    }

    /// Flushes an engine on this thread.
    pub(crate) fn flush(&mut self, engine: &mut SharedEngine, completes: bool) -> io::Result<()> {
        self.write(engine.freeze(false, &mut Vec::new()), completes)?;
        engine.flushed(self.base(), &mut Vec::new());
        Ok(())
    }

    /// Updates the monitor's figures, and ends the reads that keep too much space. Returns the disk space of the store.
    pub(crate) fn measure(&self) -> io::Result<u64> {
        let monitor = &self.stores.monitor;
        let disk_bytes = self.store.tree.disk_bytes()?;
        monitor.disk_bytes.store(disk_bytes + self.stores.reclaimer.other_bytes()?, Ordering::Relaxed);
        monitor.packed_percent.store(self.origin.packed_percent, Ordering::Relaxed);
        monitor.resident_bytes.store(self.resident_bytes(), Ordering::Relaxed);
        for (figure, count) in monitor.cache_reads.iter().zip(self.store.tree.cache_reads()) {
            figure.store(count, Ordering::Relaxed);
        }
        self.stores.reclaimer.review(disk_bytes)?;
        Ok(disk_bytes)
    }

    /// The memory that the tree and the counts of its keys always take.
    fn resident_bytes(&self) -> u64 {
        let buckets = self.head.iter().flat_map(|head| head.counts.buckets());
        let counts_bytes: usize =
            buckets.map(|(start, size)| size_of_val(start) + start.len() + size_of_val(&size)).sum();
        self.store.tree.resident_bytes() + counts_bytes as u64
    }

    fn content_bytes(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.usage.total_bytes())
    }

    /// Whether the store is worth a rewrite.
    pub(crate) fn is_bloated(&self, is_idle: bool) -> io::Result<bool> {
        let tombstones_limit = TOMBSTONES_MIN.max(self.content_bytes() / BYTES_PER_TOMBSTONE);
        if is_idle && self.store.tree.tombstones() >= tombstones_limit {
            return Ok(true);
        }
        if self.store.tree.compacts_values() && self.is_worth_renewing() {
            return Ok(true);
        }
        // A rewrite would not free the files that a reader keeps.
        let is_settled = is_idle && !self.stores.reclaimer.has_old_readers();
        let disk_bytes =
            if is_settled { self.store.tree.disk_bytes() } else { self.store.tree.lasting_bytes() }?;
        Ok(disk_bytes > bloated_bytes(self.content_bytes(), self.origin.packed_percent))
    }

    /// Whether the store is converted and has values apart, and the disk can hold it twice more.
    fn is_worth_renewing(&self) -> bool {
        let Some(head) = &self.head else { return false };
        if head.values.next == 0 || head.values.unconverted.is_some() {
            return false;
        }
        let Some(path) = self.stores.disk.path() else { return false };
        require_space(&path, 2 * self.content_bytes() + SLACK_BYTES).is_ok()
    }

    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// Repeats the batch of a flush in the new store of a rewrite.
    pub(crate) fn follow(&mut self, batch: &[Write]) -> io::Result<()> {
        let Some(rewrite) = &self.rewrite else { return Ok(()) };
        let copied = writes_before(batch, Some(&rewrite.rest));
        rewrite.store()?.write(copied)?;
        self.added_bytes += batch_bytes(&batch[copied.len()..]);
        Ok(())
    }

    /// Begins or continues a rewrite. When it is complete, returns the old store, which views may still use.
    pub(crate) fn rewrite(&mut self) -> io::Result<Option<Arc<Store>>> {
        let earlier_bytes = if self.is_rewriting() { self.rewritten_bytes } else { 0 };
        self.rewritten_bytes = self.content_bytes().max(earlier_bytes);
        if self.rewrite.is_none() {
            let store = self.stores.reclaimer.begin_rewrite(self.stores.create()?);
            self.rewrite = Some(Rewrite { store, rest: Vec::new() });
        }
        let rewrite = self.rewrite.as_mut().expect("the rewrite has begun");
        let new = rewrite.store()?;
        // A step copies more than the flushes before it have added. Otherwise steady writes would outrun the rewrite.
        let step_bytes = self.stores.options.flush_bytes() + std::mem::take(&mut self.added_bytes);
        let (piece, rest) = self.base.piece(rewrite.rest.clone(), None, step_bytes)?;
        // A rewrite that cannot fit gives up before clients notice a full disk.
        if let Some(path) = self.stores.disk.path() {
            require_space(&path, 2 * batch_bytes(&piece) + self.rewritten_bytes.min(RESERVE_BYTES))?;
        }
        new.write(&piece)?;
        if let Some(rest) = rest {
            rewrite.rest = rest;
            return Ok(None);
        }
        self.finish_rewrite(new).map(Some)
    }

    /// Goes on with the new store, which has all rows. Returns the old one.
    fn finish_rewrite(&mut self, new: Arc<Store>) -> io::Result<Arc<Store>> {
        // The writer stays with the old store after an error, so all that can fail comes first.
        let base = Base::of(&new)?;
        let disk_bytes = new.tree.lasting_bytes()?;
        self.base = base;
        self.rewrite = None;
        self.stores.reclaimer.take_rewrite();
        self.stores.reclaimer.set_live(&new);
        // A small store is mostly overhead, which says nothing about a large one.
        self.origin.packed_percent = disk_bytes * 100 / self.rewritten_bytes.max(SLACK_BYTES);
        new.role.is_live.store(self.store.role.is_live(), Ordering::Relaxed);
        Ok(std::mem::replace(&mut self.store, new))
    }

    /// Gives up a rewrite, and removes its store.
    pub(crate) fn cancel_rewrite(&mut self) -> io::Result<()> {
        if self.rewrite.take().is_none() {
            return Ok(());
        }
        // A flush that needed the space may have removed the store already.
        let Some(new) = self.stores.reclaimer.take_rewrite() else { return Ok(()) };
        self.stores.reclaimer.remove(new)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::codec::to_bytes;
    use crate::core::kv::{Command, Delete, KeyRange, Op, Put, SESSION_TTL_ENTRIES, View};
    use crate::core::machine::Machine;
    use crate::core::raft::{Durable, Entry, EntryId, Index, Payload, SnapshotMeta, Term};
    use crate::core::random::Random;
    use crate::server::node::storage::disk::any::AnyDisk;
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};
    use crate::server::node::storage::engine::{EngineKind, Options, StoredEngine, start};

    /// The entries before the rewrite.
    const FIRST_ENTRIES: u64 = 20;

    fn id(index: u64) -> EntryId {
        EntryId::new(Term(1), Index(index))
    }

    /// The keys jump about, so that flushes change rows that are copied and rows that are not.
    fn apply_next(machine: &mut Machine<SharedEngine>) -> io::Result<()> {
        let index = machine.applied().index.0 + 1;
        let key = vec![(index * 7 % 16) as u8];
        let op = match index % 3 {
            0 => Op::Del(Delete::new(KeyRange::One(key.into()))),
            _ => Op::Put(Put::new(key, vec![index as u8; 400])),
        };
        machine.apply(id(index), &to_bytes(&Command::new(op)).into()).map(drop).map_err(io::Error::other)
    }

    fn open(disk: &SimulatedDisk, log: &Durable<crate::core::raft::Bytes>) -> (Arc<Stores>, StoredEngine) {
        let options = Options { cache_bytes: 16 << 10, ..Options::new(EngineKind::Redb) };
        let stores = Arc::new(Stores::new(AnyDisk::new(disk.clone()), options, 1).expect("the disk works"));
        let opened = start::open(&stores, log, u64::MAX).expect("a store has every flush");
        (stores, opened)
    }

    /// Alternates flushes with the steps of a rewrite, as the flusher does. Sets `durable` after each flush.
    fn rewrite(disk: &SimulatedDisk, operation: u64, fault: Fault, durable: &mut u64) -> io::Result<()> {
        let (stores, StoredEngine { engine, writer, .. }) = open(disk, &Durable::empty());
        let mut machine = Machine::open(engine);
        let mut writer = writer.expect("it is on disk");
        writer.go_live();
        (0..FIRST_ENTRIES).try_for_each(|_| apply_next(&mut machine))?;
        writer.flush(machine.engine_mut(), true)?;
        *durable = FIRST_ENTRIES;
        disk.fail_at(disk.operations() + operation, fault);
        let mut old = None;
        loop {
            apply_next(&mut machine)?;
            let batch = writer.write(machine.engine_mut().freeze(false, &mut Vec::new()), true)?;
            *durable += 1;
            machine.engine_mut().flushed(writer.base(), &mut Vec::new());
            writer.follow(&batch)?;
            match old {
                Some(old) => return stores.reclaimer.remove(old),
                None => old = writer.rewrite()?,
            }
        }
    }

    #[test]
    fn damage_that_is_found_before_a_store_is_live_is_reported() {
        let disk = SimulatedDisk::new();
        let (_stores, StoredEngine { engine, writer, .. }) = open(&disk, &Durable::empty());
        let mut machine = Machine::<SharedEngine>::open(engine);
        let mut writer = writer.expect("it is on disk");
        for index in 1..=100 {
            let put = Command::new(Op::Put(Put::new(vec![index as u8], vec![0; 2000])));
            machine.apply(id(index), &to_bytes(&put).into()).expect("the disk works");
        }
        writer.flush(machine.engine_mut(), true).expect("the disk works");
        writer.check_reads().expect("no read has failed");
        disk.damage(writer.name(), |bytes| bytes.fill(1));
        let found = machine.snapshot().expect_err("the cache is smaller than the store");
        writer.go_live();
        assert_eq!(writer.check_reads().expect_err("a read has failed").to_string(), found.reason);
    }

    #[test]
    fn a_rewrite_ends_although_each_flush_appends_more_than_a_step() {
        let (stores, StoredEngine { engine, writer, .. }) = open(&SimulatedDisk::new(), &Durable::empty());
        let mut machine = Machine::<SharedEngine>::open(engine);
        let mut writer = writer.expect("it is on disk");
        let value = vec![0; stores.options.flush_bytes() as usize];
        let mut append_and_step = |_| {
            for _ in 0..4 {
                let index = machine.applied().index.0 + 1;
                let put = Command::new(Op::Put(Put::new(index.to_be_bytes().to_vec(), value.clone())));
                machine.apply(id(index), &to_bytes(&put).into()).expect("the disk works");
            }
            let flush = machine.engine_mut().freeze(false, &mut Vec::new());
            let batch = writer.write(flush, true).expect("the disk works");
            machine.engine_mut().flushed(writer.base(), &mut Vec::new());
            writer.follow(&batch).expect("the disk works");
            writer.rewrite().expect("the disk works")
        };
        assert!((0..20).find_map(&mut append_and_step).is_some());
    }

    #[test]
    fn a_flush_on_a_full_disk_takes_the_space_of_a_rewrite() {
        let disk = SimulatedDisk::new();
        let (stores, StoredEngine { engine, writer, .. }) = open(&disk, &Durable::empty());
        let mut machine = Machine::open(engine);
        let mut writer = writer.expect("it is on disk");
        writer.go_live();
        (0..FIRST_ENTRIES).try_for_each(|_| apply_next(&mut machine)).expect("the disk works");
        writer.flush(machine.engine_mut(), true).expect("the disk works");
        assert!(writer.rewrite().expect("the disk works").is_none(), "the rewrite has several steps");

        // A write that had to wait would fail now.
        stores.monitor.stop();
        let write = || -> io::Result<()> {
            if disk.names()?.len() > 1 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        writer.store.role.with_space(write).expect("the rewrite gives way");
        assert_eq!(writer.follow(&[]).map_err(|error| error.kind()), Err(io::ErrorKind::StorageFull));
        writer.cancel_rewrite().expect("the disk works");
        assert_eq!(disk.names().expect("the disk works"), [writer.name()]);
    }

    #[test]
    fn a_rewrite_loses_no_flush_after_any_fault() {
        let mut random = Random::new(0);
        for fault in [Fault::PowerLoss, Fault::Broken] {
            for operation in 1.. {
                let disk = SimulatedDisk::new();
                let mut durable = 0;
                let outcome = rewrite(&disk, operation, fault, &mut durable);
                disk.crash(&mut random);
                let log = Durable {
                    snapshot: SnapshotMeta { last: id(durable), ..SnapshotMeta::default() },
                    purged: id(durable),
                    entries: [Entry { id: id(durable + 1), payload: Payload::Noop }].into(),
                    ..Durable::empty()
                };
                let found = open(&disk, &log).1.engine;
                let mut expected = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
                while expected.applied() != found.position().applied {
                    apply_next(&mut expected).expect("it is in memory");
                }
                assert_eq!(found.size_bytes(), expected.engine().size_bytes());
                assert_eq!(
                    Machine::<_>::open(found).snapshot(),
                    expected.snapshot(),
                    "{fault:?} at {operation}"
                );
                assert_eq!(disk.names().expect("the disk works").len(), 1, "the other store is removed");
                if outcome.is_ok() {
                    assert!(durable > FIRST_ENTRIES + 3, "the rewrite has several steps");
                    break;
                }
            }
        }
    }
}
