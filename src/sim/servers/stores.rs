//! The stores in a simulated directory, and the worker that flushes to the live one. This is the counterpart of
//! `node::storage::engine` and `node::group::flusher`.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use core::cmp::Reverse;

use super::engine::{Content, Engine, Flush};
use super::properties::{Property, Violation};
use crate::checkpoint::copy::Donor;
use crate::checkpoint::{Fitness, FlushId, Shipped, fitness, is_checkpoint};
use crate::machine::TableEngine;
use crate::raft::{Bytes, Durable, EntryId, NodeId};

/// A complete store, or the image in which a member in memory keeps a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Store {
    pub(super) content: Arc<Content>,
    pub(super) is_image: bool,
    /// Whether the member has applied entries of its own log to it.
    was_live: bool,
}

/// The stores of one directory, by the lineage under which each was last opened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stores {
    all: BTreeMap<u64, Store>,
    opened: u64,
}

impl Stores {
    /// Adds a durable store. Returns its lineage, which no other store of any member has had.
    pub(super) fn add(&mut self, member: NodeId, content: Arc<Content>, is_image: bool) -> u64 {
        self.opened += 1;
        let lineage = member.0 << 32 | self.opened;
        self.all.insert(lineage, Store { content, is_image, was_live: false });
        lineage
    }

    pub(super) fn get(&self, lineage: u64) -> Option<&Store> {
        self.all.get(&lineage)
    }

    pub(super) fn remove(&mut self, lineage: u64) {
        self.all.remove(&lineage);
    }

    /// Images are removed with the snapshot files.
    pub(super) fn remove_images_before(&mut self, last: EntryId) {
        self.all
            .retain(|_, store| !store.is_image || store.content.head.position.applied.index >= last.index);
    }

    /// Takes the store that a member starts from, and removes all others. Without one, the log must name no checkpoint.
    pub(super) fn choose(
        &mut self,
        log: &Durable<Bytes>,
        is_on_disk: bool,
    ) -> Result<Option<Store>, Violation> {
        let needs_store = is_checkpoint(&log.snapshot);

        // A member in memory starts from its snapshot file, unless the log names a checkpoint.
        let stores = core::mem::take(&mut self.all).into_iter().filter(|_| needs_store || is_on_disk);
        let rated = stores.map(|(lineage, store)| {
            (fitness::<Shipped, _>(store.content.head.position.applied, store.was_live, log), lineage, store)
        });

        // Prefer a store of the configured kind, which needs no conversion, and then the one that was opened last.
        let first = rated
            .filter(|(fitness, ..)| matches!(fitness, Fitness::Usable | Fitness::LogIsShort))
            .min_by_key(|(_, lineage, store)| (store.is_image == is_on_disk, Reverse(*lineage)));
        let found = first.as_ref().map(|(fitness, _, store)| (*fitness, store.content.head.position.applied));
        Property::StoreSurvives.require(
            found.map_or(!needs_store, |(fitness, _)| fitness == Fitness::Usable),
            || {
                format!(
                    "a start with a log from {} to {} finds the store {found:?}",
                    log.snapshot.last,
                    log.last()
                )
            },
        )?;
        if let Some((.., Store { content, was_live: true, .. })) = &first {
            // A member that has lost its log must refuse to start, instead of discarding the store as an unused copy.
            let applied = content.head.position.applied;
            let empty = Durable::<Bytes>::empty();
            let is_noticed = applied == EntryId::ZERO
                || fitness::<Shipped, _>(applied, true, &empty) == Fitness::LogIsShort;
            Property::StoreSurvives
                .require(is_noticed, || format!("a start would miss the loss of the log up to {applied}"))?;
        }
        Ok(first.map(|(.., store)| store))
    }
}

/// The flush worker of a member on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Flusher {
    pub(super) queue: VecDeque<Flush>,
    /// The bases that the apply loop has not taken yet.
    pub(super) bases: VecDeque<(Arc<Content>, FlushId)>,
    pub(super) donor: Donor<Arc<Flush>>,
    kept_rows_max: u64,
}

impl Flusher {
    pub(super) fn new(lineage: u64, kept_rows_max: u64) -> Flusher {
        let donor = Donor::new(FlushId { lineage, number: 0 }, kept_rows_max);
        Flusher { queue: VecDeque::new(), bases: VecDeque::new(), donor, kept_rows_max }
    }

    pub(super) fn lineage(&self) -> u64 {
        self.donor.latest().lineage
    }

    /// Removes the live store, and returns an engine over the store with this lineage.
    pub(super) fn switch<E: TableEngine + Clone>(
        &mut self,
        stores: &mut Stores,
        lineage: u64,
        empty: &Engine<E>,
    ) -> Engine<E> {
        assert!(self.queue.is_empty(), "a load waits for all flushes");
        stores.remove(self.lineage());
        *self = Flusher::new(lineage, self.kept_rows_max);
        Engine::on_disk(empty, Arc::clone(&stores.all[&lineage].content), lineage)
    }

    /// Makes the oldest flush durable. Returns the store's content if that flush is a checkpoint.
    pub(super) fn write(&mut self, stores: &mut Stores) -> Result<Option<Arc<Content>>, Violation> {
        let flush = Arc::new(self.queue.pop_front().expect("it has work"));
        let store = stores.all.get_mut(&self.lineage()).expect("the live store exists");
        store.was_live = true;
        Arc::make_mut(&mut store.content).write(&flush.layer, &flush.head);
        self.donor.flushed(Arc::clone(&flush), flush.layer.len() as u64);
        self.bases.push_back((Arc::clone(&store.content), self.donor.latest()));
        let wrong = store.content.check_values();
        Property::StoreSurvives.require(wrong.is_none(), || wrong.unwrap_or_default())?;
        Ok(flush.is_checkpoint.then(|| Arc::clone(&store.content)))
    }
}
