//! The disk of a simulated member: synced state, unsynced writes and snapshot files.
//!
//! A crash keeps the synced state and any prefix of the unsynced writes. The real log gives the same
//! guarantee: each write is one atomic record, and records are written in order. Snapshot files are stored
//! apart from the log, because a file is durable before the log records it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::Hash;

use crate::core::codec::crc32c;
use crate::core::raft::ready::Stage;
use crate::core::raft::{Bytes, Command, Durable, EntryId, Index, SnapshotMeta, Write};

/// The guarantees of a disk. The default methods are the ones that the protocol needs. A checker overrides
/// one to inject a bug.
pub trait DiskRules: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    /// Appends a write to the unsynced writes, as one atomic record.
    fn enqueue<C>(pending: &mut VecDeque<Write<C>>, write: Write<C>) {
        pending.push_back(write);
    }

    /// Makes the whole write durable. The write is acknowledged only afterwards.
    fn persist<C: Command>(synced: &mut Durable<C>, write: Write<C>) {
        synced.apply(write);
    }

    /// Returns how many of the `pending` unsynced writes survive a crash that asks to keep `wanted`.
    fn survivors(pending: usize, wanted: usize) -> usize {
        wanted.min(pending)
    }

    /// Returns whether a member may start from a data directory of generation `found`, if its latest start
    /// had generation `known`.
    ///
    /// An empty directory has generation 0, and a copy from before the latest start has a lower generation
    /// than `known`. A member that lost its durable state may return only under a new id.
    fn admits(known: u64, found: u64) -> bool {
        found == known
    }

    /// Applies what a crash leaves of the first lost write. Records are atomic, so the default applies
    /// nothing.
    fn tear<C: Command>(_left: &mut Durable<C>, _write: Write<C>) {}

    /// Returns the synced state after a crash. The default keeps all of it.
    fn keeps_synced<C: Clone>(synced: &Durable<C>) -> Durable<C> {
        synced.clone()
    }
}

/// A correct disk, which uses the default [`DiskRules`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaithfulDisk;

impl DiskRules for FaithfulDisk {}

/// A snapshot and its bytes.
pub(crate) type SnapshotFile = (EntryId, Bytes);

/// The simulated disk of one member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk<C> {
    synced: Durable<C>,
    pending: VecDeque<Write<C>>,
    snapshots: BTreeMap<EntryId, Bytes>,
    /// The snapshot that is arriving, and its bytes so far.
    staging: Option<(SnapshotMeta, Vec<u8>)>,
    /// How often a member started from it.
    generation: u64,
}

impl<C: Command> Disk<C> {
    /// Creates a disk whose synced state is `content`.
    #[must_use]
    pub fn new(content: Durable<C>) -> Disk<C> {
        Disk {
            synced: content,
            pending: VecDeque::new(),
            snapshots: BTreeMap::new(),
            staging: None,
            generation: 0,
        }
    }

    /// Returns how many times a member has started from this disk. The count is durable before the member
    /// does anything else.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn begin_generation(&mut self) {
        self.generation += 1;
    }

    /// A copy of what is synced.
    pub(crate) fn backed_up(&self) -> Disk<C> {
        Disk { pending: VecDeque::new(), staging: None, ..self.clone() }
    }

    /// Returns the synced state, which survives any crash.
    #[must_use]
    pub fn synced(&self) -> &Durable<C> {
        &self.synced
    }

    /// Returns the number of unsynced writes.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns the unsynced writes, oldest first.
    pub fn unsynced(&self) -> impl Iterator<Item = &Write<C>> {
        self.pending.iter()
    }

    pub(crate) fn write<D: DiskRules>(&mut self, write: Write<C>) {
        D::enqueue(&mut self.pending, write);
    }

    /// Syncs the `count` oldest writes. Returns how many there were.
    pub(crate) fn sync<D: DiskRules>(&mut self, count: usize) -> usize {
        let count = count.min(self.pending.len());
        for write in self.pending.drain(..count) {
            D::persist(&mut self.synced, write);
        }
        count
    }

    /// Loses all but the `keep` oldest unsynced writes, and what was being staged.
    pub(crate) fn crash<D: DiskRules>(&mut self, keep: usize) {
        let mut after = D::keeps_synced(&self.synced);
        let keep = D::survivors(self.pending.len(), keep);
        let mut pending = self.pending.drain(..);
        for write in pending.by_ref().take(keep) {
            after.apply(write);
        }
        if let Some(torn) = pending.next() {
            D::tear(&mut after, torn);
        }
        drop(pending);
        self.synced = after;
        self.staging = None;
    }

    // --- snapshot files ------------------------------------------------------------------------

    pub(crate) fn stage(&mut self, stage: &Stage, chunk: &[u8]) {
        if self.staging.as_ref().is_none_or(|(snapshot, _)| *snapshot != stage.snapshot) {
            self.staging = Some((stage.snapshot.clone(), Vec::new()));
        }
        let Some((_, bytes)) = &mut self.staging else { return };
        // A chunk that does not fit is left out; the checksum will tell.
        if bytes.len() as u64 == stage.offset && chunk.len() == stage.length as usize {
            bytes.extend_from_slice(chunk);
        }
    }

    /// Returns whether the disk holds chunks of a snapshot that is still being received.
    #[must_use]
    pub fn is_staging(&self) -> bool {
        self.staging.is_some()
    }

    pub(super) fn lose_staged(&mut self) {
        self.staging = None;
    }

    /// Takes the staged bytes, if they are what `snapshot` says.
    pub(crate) fn verify(&mut self, snapshot: &SnapshotMeta) -> Option<SnapshotFile> {
        let staged = match self.staging.take() {
            Some((staging, bytes)) if staging == *snapshot => bytes,
            _ => Vec::new(),
        };
        let is_intact = staged.len() as u64 == snapshot.size_bytes && crc32c(&staged) == snapshot.checksum;
        is_intact.then(|| (snapshot.last, Bytes::from(staged)))
    }

    /// Removes what is of no use any more: snapshots before the latest one, unless the state machine has `applied` less
    /// and may still have to load one of them.
    pub(super) fn remove_snapshots(&mut self, applied: EntryId) {
        self.remove_snapshots_before(self.synced.snapshot.last.min(applied));
    }

    pub(crate) fn remove_snapshots_before(&mut self, needed: EntryId) {
        self.snapshots.retain(|last, _| *last >= needed);
    }

    pub(crate) fn remove_snapshots_after(&mut self, index: Index) {
        self.snapshots.retain(|last, _| last.index <= index);
    }

    /// The last entry of the oldest snapshot file.
    pub(crate) fn oldest_snapshot(&self) -> Option<EntryId> {
        self.snapshots.keys().next().copied()
    }

    pub(crate) fn keep_snapshot(&mut self, file: SnapshotFile) {
        let (last, bytes) = file;
        self.snapshots.insert(last, bytes);
    }

    /// Returns the file of the snapshot that ends at `last`, if the disk has it.
    #[must_use]
    pub fn snapshot(&self, last: EntryId) -> Option<&Bytes> {
        self.snapshots.get(&last)
    }
}
