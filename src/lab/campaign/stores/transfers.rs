//! The state that a member gets from its leader: a snapshot file, or a copy of the leader's store.

use std::io;
use std::sync::Arc;

use super::history::{committed_id, last_committed};
use super::member::{Context, Member};
use super::{Property, Stop};
use crate::core::apply::{Flushable, replay};
use crate::core::checkpoint::Shipped;
use crate::core::checkpoint::copy::{Image, Recipient};
use crate::core::codec::crc32c;
use crate::core::codec::packet::snapshot_file;
use crate::core::machine::Level;
use crate::core::raft::ready::Stage;
use crate::core::raft::{Durable, EntryId, Index, NodeId, Purge, SnapshotMeta, Write};
use crate::core::random::Random;
use crate::core::state_machine::StateMachine;
use crate::server::node::server::ServerError;
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::is_full;
use crate::server::node::storage::disk::simulated::SimulatedDisk;
use crate::server::node::storage::engine::copy::{Fetch, Piece, Source};
use crate::server::node::storage::engine::{EngineKind, SharedEngine, StoredEngine, Stores, Writer, start};

/// How far the leader is ahead of the member's log when a transfer begins, at most.
const LEAD_ENTRIES_MAX: u64 = 30;

/// The most pieces that one step copies.
const PIECES_MAX: u64 = 20;

/// A leader whose disk never fails.
struct Donor {
    machine: StateMachine<SharedEngine>,
    writer: Option<Writer>,
    source: Source,
    /// The source serves the image of an engine in memory only while it is kept.
    _image: Option<Arc<Image<SharedEngine>>>,
}

/// A copy that is under way.
pub(super) struct Copying {
    donor: Donor,
    recipient: Recipient<Vec<u8>, Shipped>,
    copy: Option<StoredEngine>,
}

impl Donor {
    fn new(kind: EngineKind, last: Index, context: &mut Context<'_>) -> Result<Donor, Stop> {
        let stores =
            Arc::new(Stores::new(AnyDisk::new(SimulatedDisk::new()), context.sizes.options(kind), 0)?);
        let StoredEngine { engine, writer, .. } = StoredEngine::create(&stores)?;
        let source = Source::new(context.sizes.piece_bytes);
        let mut donor = Donor { machine: StateMachine::open(engine), writer, source, _image: None };
        donor.apply_up_to(last, context)?;
        match &mut donor.writer {
            Some(writer) => {
                writer.flush(donor.machine.engine_mut(), true)?;
                donor.source.follow(writer, None);
            }
            None => donor._image = donor.source.offer(donor.machine.engine())?,
        }
        Ok(donor)
    }

    fn apply_up_to(&mut self, last: Index, context: &mut Context<'_>) -> Result<(), Stop> {
        let log = Durable { entries: context.history.entries(1..=last.0).into(), ..Durable::empty() };
        replay(&mut self.machine, &log, committed_id(last), |_| Ok::<(), ServerError>(()))?;
        Ok(())
    }

    /// Applies and flushes so many entries, if the donor is on disk. The copy must then follow their changes.
    fn advance(&mut self, count: u64, context: &mut Context<'_>) -> Result<(), Stop> {
        if self.writer.is_none() {
            return Ok(());
        }
        self.apply_up_to(Index(self.machine.applied().index.0 + count), context)?;
        let writer = self.writer.as_mut().expect("the donor is on disk");
        let engine = self.machine.engine_mut();
        let batch = writer.write(engine.freeze(false, &mut Vec::new()), true)?;
        engine.flushed(writer.base(), &mut Vec::new());
        self.source.follow(writer, Some(batch));
        context.situations.count("flushes_of_a_donor_during_a_copy");
        Ok(())
    }
}

impl Copying {
    /// Copies up to so many pieces, and secures the copy if it is complete then. Returns whether it is.
    fn fetch(&mut self, pieces: u64, stores: &Arc<Stores>) -> io::Result<bool> {
        for _ in 0..pieces {
            let cursor = match self.recipient.next(self.donor.machine.applied().index) {
                Some(Fetch::After(cursor)) => cursor,
                Some(Fetch::Checkpoint(_)) => unreachable!("a copy is never ahead of its donor"),
                None => {
                    self.copy.as_mut().expect("a complete copy has had a piece").secure()?;
                    return Ok(true);
                }
            };
            let bytes = self.donor.source.piece(NodeId(1), cursor)?;
            let piece = Piece::decode(&bytes)?.expect("the donor has all that the copy lacks");
            if self.recipient.advance(piece.cursor.clone(), piece.is_start()) {
                self.discard_copy()?;
                self.copy = Some(StoredEngine::create(stores)?);
            }
            let copy = self.copy.as_mut().expect("the first piece has created the copy");
            piece.add_to(copy)?;
            copy.make_room("copying the leader's store")?;
        }
        Ok(false)
    }

    pub(super) fn discard_copy(&mut self) -> io::Result<()> {
        self.copy.take().map_or(Ok(()), StoredEngine::discard)
    }
}

/// An entry that the member's log does not reach.
fn entry_ahead(random: &mut Random, context: &Context<'_>) -> EntryId {
    let lead = random.between(1, LEAD_ENTRIES_MAX);
    committed_id(Index(last_committed(&context.promises.log).index.0 + lead))
}

impl Member {
    /// Begins or continues a copy of the leader's store, and installs it when it is complete.
    pub(super) fn copy(&mut self, random: &mut Random, context: &mut Context<'_>) -> Result<(), Stop> {
        let mut copying = match self.copying.take() {
            Some(copying) => copying,
            None => {
                let last = entry_ahead(random, context).index;
                // Below this level a leader sends only snapshot files.
                if context.history.level(last) < Level::HISTORY {
                    return Ok(());
                }
                let kind = *random.pick(&[EngineKind::Memory, EngineKind::Redb, EngineKind::Redb]);
                Copying {
                    donor: Donor::new(kind, last, context)?,
                    recipient: Recipient::default(),
                    copy: None,
                }
            }
        };
        if random.chance(700) {
            copying.donor.advance(random.between(1, LEAD_ENTRIES_MAX), context)?;
        }
        let images_before = self.images()?;
        match copying.fetch(random.between(1, PIECES_MAX), &self.stores) {
            Ok(true) => {}
            Ok(false) => {
                self.copying = Some(copying);
                return Ok(());
            }
            Err(error) if is_full(&error) => {
                context.situations.count("copies_without_space");
                self.discarded_copies.push(copying.donor.machine.applied());
                copying.discard_copy()?;
                return self.check_no_new_image(&images_before);
            }
            Err(error) => return Err(error.into()),
        }

        let last = copying.donor.machine.applied();
        if last <= last_committed(&context.promises.log) {
            context.situations.count("copies_that_the_log_overtook");
            return Ok(copying.discard_copy()?);
        }
        let checkpoint =
            SnapshotMeta { last, size_bytes: 0, checksum: 0, ..context.promises.log.snapshot.clone() };
        self.replace_log(checkpoint, context)?;
        context.situations.count("copies");
        self.switch_to(copying.copy.expect("the copy is complete"), context)
    }

    /// Receives a snapshot file in pieces, and installs it.
    pub(super) fn receive_snapshot(
        &mut self,
        random: &mut Random,
        context: &mut Context<'_>,
    ) -> Result<(), Stop> {
        let last = entry_ahead(random, context);
        let configuration = Arc::clone(&context.promises.log.snapshot.configuration);
        let file = snapshot_file(last, &configuration, &context.history.snapshot(last.index));
        let snapshot =
            SnapshotMeta { last, configuration, size_bytes: file.len() as u64, checksum: crc32c(&file) };

        let Ok(is_intact) = self.receive_file(&snapshot, &file, context.sizes.piece_bytes as usize) else {
            // The leader sends the snapshot again later.
            self.snapshots.discard_received(last);
            return Ok(());
        };
        Property::EqualsReference.require(is_intact, || format!("snapshot {last} has not arrived intact"))?;
        self.snapshots.sync_names()?;
        self.replace_log(snapshot.clone(), context)?;
        context.situations.count("received_snapshots");
        let loaded = start::load(&self.stores, &self.snapshots, &snapshot)?;
        self.switch_to(loaded, context)
    }

    fn receive_file(&mut self, snapshot: &SnapshotMeta, file: &[u8], piece_bytes: usize) -> io::Result<bool> {
        for (number, piece) in file.chunks(piece_bytes).enumerate() {
            let offset = (number * piece_bytes) as u64;
            let stage = Stage { snapshot: snapshot.clone(), offset, length: piece.len() as u32 };
            self.snapshots.stage(&stage, piece)?;
        }
        self.snapshots.install_file(snapshot)
    }

    /// Records a snapshot of the leader in place of all entries.
    fn replace_log(&mut self, snapshot: SnapshotMeta, context: &mut Context<'_>) -> Result<(), Stop> {
        let purge = Some(Purge { to: snapshot.last, keep_suffix: false });
        self.write_log(Write { snapshot: Some(snapshot), purge, ..Write::default() }, context)
    }

    /// Goes on with the engine that the log has just recorded.
    fn switch_to(&mut self, new: StoredEngine, context: &mut Context<'_>) -> Result<(), Stop> {
        let StoredEngine { engine, writer, .. } = new;
        self.machine = StateMachine::open(engine);
        if let Some(old) = std::mem::replace(&mut self.writer, writer) {
            self.stores.reclaimer.retire(old.into_store());
        }
        if let Some(writer) = &mut self.writer {
            writer.go_live();
        }
        self.publish();
        context.history.check("the state from the leader", self.machine.engine())?;
        self.remove_snapshots_before(self.machine.applied())
    }
}
