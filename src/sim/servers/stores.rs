//! The stores in a simulated directory: the I/O under the shipped [choice of a store](store) and the [flusher].

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;

use super::applier::load_file;
use super::engine::{Content, Engine, Flush};
use super::properties::{Checked, Property, Violation};
use crate::core::apply::Flushable;
use crate::core::checkpoint::FlushId;
use crate::core::checkpoint::copy::Donor;
use crate::core::machine::Tables;
use crate::core::raft::{Bytes, EntryId, Index, NodeId, SnapshotMeta};
use crate::core::state_machine::Rules;
use crate::core::storage::flusher::{self, Job};
use crate::core::storage::store::{self, Header, Listed, Opened};
use crate::sim::cluster::disk::Disk;

/// A complete store, or the image in which a member in memory keeps a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Store {
    pub(super) content: Arc<Content>,
    is_image: bool,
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
        self.insert(member, Store { content, is_image, was_live: false })
    }

    /// Gives a store the lineage of a new process.
    pub(super) fn reopen(&mut self, member: NodeId, lineage: u64) -> u64 {
        let store = self.all.remove(&lineage).expect("a start keeps the store that it has chosen");
        self.insert(member, store)
    }

    fn insert(&mut self, member: NodeId, store: Store) -> u64 {
        self.opened += 1;
        let lineage = member.0 << 32 | self.opened;
        self.all.insert(lineage, store);
        lineage
    }

    pub(super) fn get(&mut self, lineage: u64) -> &mut Store {
        self.all.get_mut(&lineage).expect("a store in use exists")
    }

    /// Removes a store that a running member does not need. An image stays until the snapshot files go.
    pub(super) fn discard(&mut self, lineage: u64) {
        self.all.retain(|other, store| *other != lineage || store.is_image);
    }

    /// Images are removed with the snapshot files.
    pub(super) fn remove_images_before(&mut self, last: EntryId) {
        self.all
            .retain(|_, store| !store.is_image || store.content.head.position.applied.index >= last.index);
    }

    /// The number of stores, without the images.
    pub(super) fn count(&self) -> usize {
        self.all.values().filter(|store| !store.is_image).count()
    }
}

/// The state that a member starts from.
pub(super) enum State<E> {
    /// The store or image with this lineage.
    Stored(u64),
    /// An engine in memory, from a snapshot file.
    Loaded(E),
}

/// The files that a start reads and changes.
pub(super) struct Files<'a, E, M> {
    pub(super) id: NodeId,
    pub(super) is_on_disk: bool,
    pub(super) empty: &'a Engine<E>,
    pub(super) disk: &'a mut Disk<Bytes>,
    pub(super) stores: &'a mut Stores,
    pub(super) has_converted: bool,
    pub(super) rules: PhantomData<M>,
}

impl<E: Flushable, M: Rules> store::Stores for Files<'_, E, M> {
    type Name = u64;
    type Store = State<Engine<E>>;
    type Error = Violation;

    fn list(&self) -> Result<Vec<Listed<u64>>, Violation> {
        let listed = self.stores.all.iter().map(|(lineage, store)| Listed {
            name: *lineage,
            is_configured: store.is_image != self.is_on_disk,
            image_end: store.is_image.then_some(store.content.head.position.applied),
        });
        Ok(listed.collect())
    }

    fn open(&self, lineage: &u64) -> Opened<Self::Store, Violation> {
        let Store { content, was_live, .. } = self.stores.all[lineage].clone();
        let applied = content.head.position.applied;
        let size_bytes = Engine::on_disk(self.empty, content, 0).usage().total_bytes();
        Opened::Complete(
            State::Stored(*lineage),
            Header { applied, was_live, is_of_this_log: true, size_bytes },
        )
    }
}

impl<E: Flushable, M: Rules> store::StoresMut for Files<'_, E, M> {
    fn name_of(&self, state: &Self::Store) -> Option<u64> {
        if let State::Stored(lineage) = state { Some(*lineage) } else { None }
    }

    fn convert(&mut self, lineage: &u64, _: Self::Store) -> Result<Self::Store, Violation> {
        self.has_converted = true;
        let content = Arc::clone(&self.stores.get(*lineage).content);
        Ok(State::Stored(self.stores.add(self.id, content, !self.is_on_disk)))
    }

    fn build(&mut self, snapshot: Option<&SnapshotMeta>) -> Result<Self::Store, Violation> {
        let engine = match snapshot {
            Some(snapshot) => load_file::<_, M>(self.empty, self.disk, self.id, snapshot.last)?,
            None => self.empty.clone(),
        };
        if !self.is_on_disk {
            return Ok(State::Loaded(engine));
        }
        Ok(State::Stored(self.stores.add(self.id, Arc::new(Content::of(&engine)), false)))
    }

    fn verify(&mut self, snapshot: &SnapshotMeta) -> Checked {
        let exists = self.disk.snapshot(snapshot.last).is_some();
        Property::SnapshotFiles.require(exists, || format!("{} lacks snapshot {}", self.id, snapshot.last))
    }

    /// A simulated directory holds only complete stores, and its member is always told its engine.
    fn record_engine(&mut self) -> Checked {
        Ok(())
    }

    fn remove(&mut self, lineage: &u64) -> Checked {
        self.stores.all.remove(lineage);
        Ok(())
    }

    fn remove_snapshots_after(&mut self, index: Index) -> Checked {
        self.disk.remove_snapshots_after(index);
        Ok(())
    }
}

/// The flush worker of a member on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Flusher {
    /// A switch names its store by the lineage.
    pub(super) queue: VecDeque<Job<Flush, u64>>,
    /// The bases that the apply loop has not taken yet.
    pub(super) bases: VecDeque<(Arc<Content>, FlushId)>,
    pub(super) donor: Donor<Arc<Flush>>,
    /// The latest flush of the live store.
    latest: FlushId,
    is_live: bool,
    kept_rows_max: u64,
}

impl Flusher {
    pub(super) fn new(lineage: u64, kept_rows_max: u64, stores: &mut Stores) -> Flusher {
        let latest = FlushId { lineage, number: 0 };
        let mut flusher = Flusher {
            queue: VecDeque::new(),
            bases: VecDeque::new(),
            donor: Donor::new(FlushId::default(), kept_rows_max),
            latest,
            is_live: false,
            kept_rows_max,
        };
        flusher::adopt(&mut Writer { flusher: &mut flusher, stores });
        flusher
    }

    pub(super) fn renew_base(&mut self, stores: &mut Stores) {
        flusher::Writer::publish(&mut Writer { flusher: self, stores });
    }

    /// Does the oldest job. Returns the store's content if that job is a checkpoint.
    pub(super) fn work(&mut self, stores: &mut Stores) -> Result<Option<Arc<Content>>, Violation> {
        let job = self.queue.pop_front().expect("it has work");
        let is_checkpoint = matches!(&job, Job::Flush(flush) if flush.is_checkpoint);
        job.run(&mut Writer { flusher: self, stores })?;
        Ok(is_checkpoint.then(|| Arc::clone(&stores.get(self.latest.lineage).content)))
    }
}

struct Writer<'a> {
    flusher: &'a mut Flusher,
    stores: &'a mut Stores,
}

impl flusher::Writer<Flush, u64> for Writer<'_> {
    type Batch = Flush;
    type Old = u64;
    type Error = Violation;

    fn write(&mut self, flush: Flush) -> Result<Flush, Violation> {
        let store = self.stores.get(self.flusher.latest.lineage);
        store.was_live |= self.flusher.is_live;
        Arc::make_mut(&mut store.content).write(&flush.layer, &flush.head);
        self.flusher.latest.number += 1;

        // A member that has lost its log would discard an unmarked store as an unused copy.
        Property::StoreSurvives.require(store.was_live, || "a store in use is not marked as live".into())?;
        let wrong = store.content.check_values();
        Property::StoreSurvives.require(wrong.is_none(), || wrong.unwrap_or_default())?;
        Ok(flush)
    }

    fn publish(&mut self) {
        let id = self.flusher.latest;
        self.flusher.bases.push_back((Arc::clone(&self.stores.get(id.lineage).content), id));
    }

    fn donate(&mut self, batch: Option<Flush>) {
        let Flusher { donor, latest, kept_rows_max, .. } = self.flusher;
        if donor.latest().lineage != latest.lineage {
            *donor = Donor::new(*latest, *kept_rows_max);
        }
        if let Some(flush) = batch {
            let rows = flush.layer.len() as u64;
            donor.flushed(Arc::new(flush), rows);
        }
    }

    /// A sorted map wastes no space, so it is never rewritten.
    fn repeat(&mut self, _: &Flush) -> Checked {
        Ok(())
    }

    fn switch(&mut self, lineage: u64) -> u64 {
        self.flusher.is_live = false;
        core::mem::replace(&mut self.flusher.latest, FlushId { lineage, number: 0 }).lineage
    }

    fn go_live(&mut self) {
        self.flusher.is_live = true;
    }

    fn retire(&mut self, lineage: u64) {
        self.stores.discard(lineage);
    }
}
