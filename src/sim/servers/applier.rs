//! The executor of a simulated server's apply loop. This is the counterpart of `node::group::apply`.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;

use super::commands::needs_level_2;
use super::engine::{Content, Engine, Flush, IN_MEMORY, content, meta};
use super::properties::{Property, Violation};
use super::stores::{Flusher, Stores};
use super::{Audit, Release, Situation};
use crate::core::apply::{BACKLOG_FLUSHES, Executor, Flushable};
use crate::core::checkpoint::copy::Image;
use crate::core::codec::kv::ApplyError;
use crate::core::codec::packet::{open_snapshot_file, snapshot_file};
use crate::core::host::metadata::Roster;
use crate::core::host::{Input, SnapshotWork};
use crate::core::kv::View;
use crate::core::machine::{Level, Snapshot, Tables};
use crate::core::raft::{Bytes, Configuration, Entry, EntryId, NodeId, SnapshotMeta};
use crate::core::state_machine::{Response, Rules, StateMachine};
use crate::core::storage::conversion::{Conversion, Tree};
use crate::core::storage::copier::{Accepted, take_accepted};
use crate::core::storage::flusher::Job;
use crate::sim::cluster::disk::Disk;

/// Work for the snapshot worker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum SnapshotJob {
    Write(EntryId, Bytes),
    Host(SnapshotWork),
}

/// A copy of an empty engine, filled with the snapshot file that ends at `last`.
pub(super) fn load_file<E: Flushable, M: Rules>(
    empty: &E,
    disk: &Disk<Bytes>,
    id: NodeId,
    last: EntryId,
) -> Result<E, Violation> {
    let Some(file) = disk.snapshot(last) else {
        return Err(Property::SnapshotFiles.violated(format!("{id} needs snapshot {last}, which is gone")));
    };
    let (_, _, state) = open_snapshot_file(file).expect("simulated files are intact");
    let mut store = StateMachine::<E, M>::open(empty.clone());
    store.restore(Snapshot::from_bytes(state).expect("simulated files are intact")).expect(IN_MEMORY);
    Ok(store.engine().clone())
}

/// The parts of a server that the effects of its apply loop reach.
pub(super) struct Applier<'a, E, M, A> {
    pub(super) id: NodeId,
    pub(super) release: Release,
    pub(super) empty: &'a Engine<E>,
    pub(super) disk: &'a Disk<Bytes>,
    pub(super) stores: &'a mut Stores,
    pub(super) applied: &'a mut EntryId,
    pub(super) flusher: &'a mut Option<Flusher>,
    pub(super) image: &'a mut Option<Image<Content>>,
    pub(super) copies: &'a mut Accepted<(u64, Arc<Content>)>,
    pub(super) conversion: &'a mut Conversion,
    pub(super) is_disk_full: bool,
    pub(super) published: &'a mut Option<Engine<E>>,
    pub(super) snapshots: &'a mut VecDeque<SnapshotJob>,
    pub(super) reports: &'a mut Vec<Input>,
    /// The size of the changes at which a flush must begin.
    pub(super) flush_bytes: u64,
    /// Whether the previous entry of this run has left so many changes that the next one needs a flush first.
    pub(super) needs_flush: bool,
    pub(super) audit: &'a mut A,
    pub(super) rules: PhantomData<M>,
}

/// Why an apply loop ends.
pub(super) enum End {
    Violated(Violation),
    /// The server's release cannot read the entry or the snapshot.
    Unreadable,
}

impl From<Violation> for End {
    fn from(violation: Violation) -> End {
        End::Violated(violation)
    }
}

impl From<ApplyError> for End {
    fn from(error: ApplyError) -> End {
        End::Violated(Property::StateMachineSafety.violated(format!("a state machine failed: {error}")))
    }
}

impl<E: Flushable, M: Rules, A: Audit> Applier<'_, E, M, A> {
    /// A member that has not agreed to level 2 meets an entry or a snapshot of it. Only an old release cannot read
    /// that.
    fn meet_level_2(&mut self) -> Result<(), End> {
        self.audit.meet_level_2(self.id)?;
        if self.release == Release::Old {
            self.audit.see(Situation::OldReleaseStopped);
            return Err(End::Unreadable);
        }
        Ok(())
    }

    /// Opens the accepted copy if the snapshot is a checkpoint, and removes the copies that it overtakes.
    fn load_copy(&mut self, snapshot: &SnapshotMeta) -> Result<Option<Engine<E>>, Violation> {
        let id = self.id;
        let last = snapshot.last;
        let wait = || Err(Property::StoreSurvives.violated(format!("{id} has no copy at checkpoint {last}")));
        let taken = take_accepted(snapshot, self.copies, wait, |(lineage, _)| {
            self.stores.discard(lineage);
            Ok(())
        })?;
        let Some((lineage, copy)) = taken else { return Ok(None) };
        let engine = match self.flusher {
            Some(flusher) => {
                flusher.queue.push_back(Job::Switch(lineage));
                Engine::on_disk(self.empty, copy, lineage)
            }
            None => {
                let engine = Engine::of_image(self.empty, Arc::unwrap_or_clone(copy));
                *self.image = Some(Image::new(Content::of(&engine), last.index, lineage));
                engine
            }
        };
        self.audit.see(Situation::CopyInstalled);
        self.audit.snapshot(id, last.index, &content::<M>(&engine)).map(|()| Some(engine))
    }
}

impl<E: Flushable, M: Rules, A: Audit> Executor<Engine<E>> for Applier<'_, E, M, A> {
    type Error = End;

    fn observe(
        &mut self,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
        engine: &Engine<E>,
        configuration: &Configuration,
    ) -> Result<(), End> {
        Property::WorkIsBounded
            .require(!self.needs_flush, || format!("{} applies {} without a flush", self.id, entry.id))?;

        // While a flush runs, the changes may grow to several flushes before the loop must wait.
        let flushes = if engine.is_flushing() { BACKLOG_FLUSHES } else { 1 };
        self.needs_flush = engine.backlog_bytes().is_some_and(|bytes| bytes >= flushes * self.flush_bytes);
        if matches!(self.release, Release::Old | Release::Held) && needs_level_2(entry) {
            self.meet_level_2()?;
        }
        Ok(self.audit.apply(self.id, entry, configuration, response)?)
    }

    fn may_convert(&mut self, engine: &Engine<E>) -> bool {
        let free_bytes = if self.is_disk_full { 0 } else { u64::MAX };
        self.conversion.admit_step(Tree::BTree, engine.usage().total_bytes(), free_bytes).is_ok()
    }

    fn flush(&mut self, flush: Flush) -> Result<(), End> {
        self.flusher.as_mut().expect("only a member on disk flushes").queue.push_back(Job::Flush(flush));
        self.needs_flush = false;
        Ok(())
    }

    fn load(&mut self, snapshot: &SnapshotMeta) -> Result<Engine<E>, End> {
        let engine = if let Some(copy) = self.load_copy(snapshot)? {
            copy
        } else {
            let loaded = load_file::<_, M>(self.empty, self.disk, self.id, snapshot.last)?;
            match self.flusher {
                Some(flusher) => {
                    let content = Arc::new(Content::of(&loaded));
                    let lineage = self.stores.add(self.id, Arc::clone(&content), false);
                    flusher.queue.push_back(Job::Switch(lineage));
                    Engine::on_disk(self.empty, content, lineage)
                }
                None => loaded,
            }
        };
        if meta(&engine).level > self.release.max_level() {
            self.meet_level_2()?;
        }
        Ok(engine)
    }

    fn publish(&mut self, _: Option<&Roster>, engine: &Engine<E>) {
        *self.applied = engine.position().applied;
        self.image.take_if(|image| image.is_obsolete(self.applied.index));
        if let Some(view) = self.published {
            view.clone_from(engine);
        }
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), End> {
        self.reports.extend(reports);
        if self.reports.iter().any(|report| matches!(report, Input::Swept { is_complete: true })) {
            self.audit.see(Situation::Sweep);
        }
        Ok(())
    }

    fn write_snapshot(&mut self, view: Engine<E>, configuration: Configuration) -> Result<(), End> {
        let last = view.position().applied;
        let state = content::<M>(&view);
        if meta(&view).level > Level::FIRST {
            self.audit.snapshot(self.id, last.index, &state)?;
        }
        self.snapshots
            .push_back(SnapshotJob::Write(last, snapshot_file(last, &configuration, &state).into()));
        Ok(())
    }
}
