//! The apply loop, which carries out a [host](crate::core::host)'s [`ApplyWork`] on the [`StateMachine`].
//!
//! An [`ApplyLoop`] applies entries, installs snapshots, sweeps compacted history and converts an old store.
//! It decides when an engine on disk
//! flushes, whether a snapshot is a file or a [checkpoint](crate::core::checkpoint), and in which order the results become
//! known. It has no clock, thread or file. Its effects go to an [`Executor`], which is a server's `apply` thread, a
//! simulated server or a model.
//!
//! ```text
//! push(work), flushed(base) ──► run ──► flushes and loads, as they fall due
//!                                 └───► at the end of the batch: roster, view, reports, snapshot files
//! ```
//!
//! All queued work forms one *batch*, which costs one view and one wake-up of the host. If the work must wait for a
//! flush, [`run`](ApplyLoop::run) returns, and the next call resumes it. A full backlog also ends the batch, because the
//! published view keeps the disk space of all that later flushes replace.
//!
//! # Invariants
//!
//! * The roster and the view are published before their entries are reported. A client that is told of an applied entry
//!   therefore finds it in both.
//! * The host learns of the roster and of the state machine's report before it learns of the work that changed them.
//! * The host learns that entries are applied before it learns of a snapshot or checkpoint that holds them.
//! * A batch that fails publishes and reports nothing.
//! * No entry is applied while the changes behind a running flush exceed [`BACKLOG_FLUSHES`] times the size of a flush.
//!   During a conversion, flushes have half their size, and the limit is one of those.
//! * An entry that would load too many values of an unconverted store waits for the conversion of those, and no others.
//! * While entries wait for a flush, the published view is the latest state.
//! * A snapshot never takes the state back, and never replaces an engine that is still flushing.

mod executor;
mod replaced;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

pub use self::executor::{Executor, Flushable};
pub(crate) use self::replaced::convert_keys;
use self::replaced::{Replaced, keys_to_convert};
use crate::core::codec::kv::ApplyError;
use crate::core::host::metadata::Roster;
use crate::core::host::{ApplyWork, Input, ReplicaInput, Thresholds};
use crate::core::kv::Revision;
use crate::core::machine::{Level, Meta};
use crate::core::raft::{Bytes, Configuration, Durable, Entry, EntryId, Index, Payload, SnapshotMeta};
use crate::core::state_machine::{Response, Rules, Shipped, StateMachine};

/// While a flush is under way, changes may collect up to this multiple of the size at which a flush begins.
pub const BACKLOG_FLUSHES: u64 = 4;

/// A step of a conversion reads this fraction of a flush. Entries wait meanwhile.
const CONVERSION_STEPS: u64 = 4;

/// Why the work cannot go on until the flushes that are under way have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wait {
    /// Too many changes have collected in memory. If the executor has [ended the batch](Executor::ends_batch), it need
    /// not wait for a flush.
    Backlog,
    /// A snapshot is about to replace the engine.
    Load,
}

/// A state machine with its queue of work. It must not be used after an error.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ApplyLoop<E, R: Rules = Shipped> {
    machine: StateMachine<E, R>,
    roster: Roster,
    flush_bytes: u64,
    /// The host learns of the store's size whenever that crosses a multiple of this.
    size_step_bytes: u64,
    /// The size of the store after the previous batch, in those steps.
    size_steps: u64,
    queue: VecDeque<ApplyWork>,
    /// How many entries of the first item in the queue are applied, and their responses.
    applied_count: usize,
    responses: Vec<(EntryId, Response)>,
    /// The rows of the next entry, while they are being converted.
    replaced: Option<Replaced>,
    /// The remaining fields hold the results of the batch until its view is published.
    has_new_configuration: bool,
    finished: Vec<Finished>,
    checkpoints: Vec<EntryId>,
    snapshots: Vec<(E, Configuration)>,
}

/// An item of work that is done and not reported yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Finished {
    Applied { last: Index, responses: Vec<(EntryId, Response)> },
    Swept { is_complete: bool },
}

/// Applies the entries up to `committed` that a restored state machine lacks, and returns its roster.
/// `after_each` follows each entry, and each step of a conversion.
///
/// # Errors
/// An entry cannot be applied, or `after_each` failed.
pub fn replay<E: Flushable, R: Rules, Error: From<ApplyError>>(
    machine: &mut StateMachine<E, R>,
    log: &Durable<Bytes>,
    committed: EntryId,
    mut after_each: impl FnMut(&mut StateMachine<E, R>) -> Result<(), Error>,
) -> Result<Roster, Error> {
    let stored = machine.applied();
    for entry in log.committed_up_to(committed).filter(|entry| entry.id.index > stored.index) {
        let mut replaced = None;
        while let Some(keys) = keys_to_convert(machine, entry, &mut replaced).map_err(ApplyError::Engine)? {
            convert_keys(machine.engine_mut(), keys).map_err(ApplyError::Engine)?;
            after_each(machine)?;
        }
        machine.apply(entry)?;
        after_each(machine)?;
    }
    let configuration = log.configuration_after(machine.applied()).clone();
    Ok(Roster { configuration, members: machine.engine().members().clone() })
}

impl<E: Flushable, R: Rules> ApplyLoop<E, R> {
    /// Changes the size of the changes at which a flush begins.
    #[cfg(feature = "server")]
    pub(crate) fn set_flush_bytes(&mut self, flush_bytes: u64) {
        self.flush_bytes = flush_bytes;
    }

    /// A loop without work. An engine on disk begins a flush when its changes reach `flush_bytes`.
    #[must_use]
    pub fn new(machine: StateMachine<E, R>, roster: Roster, flush_bytes: u64) -> Self {
        ApplyLoop::with_size_step(machine, roster, flush_bytes, Thresholds::default().size_step_bytes)
    }

    pub(crate) fn with_size_step(
        machine: StateMachine<E, R>,
        roster: Roster,
        flush_bytes: u64,
        size_step_bytes: u64,
    ) -> Self {
        ApplyLoop {
            size_step_bytes,
            size_steps: machine.engine().usage().total_bytes() / size_step_bytes,
            machine,
            roster,
            flush_bytes,
            queue: VecDeque::new(),
            applied_count: 0,
            responses: Vec::new(),
            replaced: None,
            has_new_configuration: false,
            finished: Vec::new(),
            checkpoints: Vec::new(),
            snapshots: Vec::new(),
        }
    }

    /// The state machine. While a load waits, it is ahead of the published view.
    #[must_use]
    pub fn machine(&self) -> &StateMachine<E, R> {
        &self.machine
    }

    /// The engine, for work that changes none of its content.
    pub fn engine_mut(&mut self) -> &mut E {
        self.machine.engine_mut()
    }

    /// The state machine, for work that changes nothing that a read can see.
    #[cfg(feature = "server")]
    pub(crate) fn machine_mut(&mut self) -> &mut StateMachine<E, R> {
        &mut self.machine
    }

    /// The members, as far as their changes are applied.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Adds work to the batch.
    pub fn push(&mut self, work: ApplyWork) {
        self.queue.push_back(work);
    }

    /// Takes the store after a durable flush. The batch reports the checkpoints that this completes.
    pub fn flushed(&mut self, base: E::Base) {
        self.machine.engine_mut().flushed(base, &mut self.checkpoints);
    }

    /// Does all queued work, and then publishes and reports it. After a [`Wait`], the executor must pass in a
    /// [flush](Self::flushed) and call this again.
    ///
    /// # Errors
    /// An entry or a snapshot cannot be applied, or the executor failed.
    /// The member must stop, since it may skip neither.
    pub fn run<X: Executor<E>>(&mut self, executor: &mut X) -> Result<Option<Wait>, X::Error> {
        while self.make_room(executor)? {
            // An empty queue ends the batch.
            let Some(work) = self.queue.pop_front() else {
                self.convert_beside_entries(executor)?;
                return self.finish_batch(executor).map(|()| None);
            };
            let wait = match &work {
                ApplyWork::Entries { entries, wants_responses, snapshot } => {
                    self.apply(entries, *wants_responses, snapshot.as_ref(), executor)?
                }
                ApplyWork::Load(snapshot) => self.load(snapshot, executor)?,
                ApplyWork::Sweep(compacted) => self.sweep(*compacted, executor).map(|()| None)?,
                ApplyWork::WriteFile(configuration) => {
                    self.snapshots.push((self.machine.engine().clone(), configuration.clone()));
                    None
                }
            };
            let Some(wait) = wait else { continue };
            // The next call resumes this item.
            self.queue.push_front(work);
            match wait {
                Wait::Backlog => break,
                Wait::Load => return Ok(Some(wait)),
            }
        }

        // One batch may need any number of flushes. Its old view would keep the store from reusing any space meanwhile.
        if let Some(ApplyWork::Entries { entries, .. }) = self.queue.front_mut() {
            let last = entries.drain(..self.applied_count).next_back();
            self.finish_entries(last.map(|last| last.id));
        }
        self.finish_batch(executor)?;
        Ok(Some(Wait::Backlog))
    }

    /// Applies the entries, and then begins a snapshot if the host has asked for one.
    fn apply<X: Executor<E>>(
        &mut self,
        entries: &[Entry<Bytes>],
        wants_responses: bool,
        snapshot: Option<&Configuration>,
        executor: &mut X,
    ) -> Result<Option<Wait>, X::Error> {
        assert_eq!(self.applied_count, 0, "a wait removes the applied entries from their item");
        for entry in entries {
            // These steps do not ask for disk space. The entry cannot be skipped, and would write the same values.
            while let Some(keys) =
                keys_to_convert(&self.machine, entry, &mut self.replaced).map_err(ApplyError::Engine)?
            {
                executor.convert_keys(self.machine.engine_mut(), keys).map_err(ApplyError::Engine)?;
                if !self.make_room(executor)? {
                    return Ok(Some(Wait::Backlog));
                }
            }

            let response = self.machine.apply(entry)?;
            executor.observe(entry, response.as_ref(), self.machine.engine(), &self.roster.configuration)?;
            self.applied_count += 1;
            if wants_responses && let Some(response) = response {
                self.responses.push((entry.id, response));
            }
            if let Payload::Configuration(next) = &entry.payload {
                self.set_configuration(next);
            }

            // One item may hold many entries, so the backlog is checked after each.
            if !self.make_room(executor)? || executor.ends_batch(self.machine.engine()) {
                return Ok(Some(Wait::Backlog));
            }
        }

        self.finish_entries(entries.last().map(|last| last.id));
        if let Some(configuration) = snapshot {
            self.take_snapshot(configuration, executor)?;
        }
        Ok(None)
    }

    /// Adds the applied entries of the current item to the results of the batch. They end at `last`, if there are any.
    fn finish_entries(&mut self, last: Option<EntryId>) {
        self.applied_count = 0;
        let Some(last) = last else { return };
        assert_eq!(last, self.machine.applied(), "only applied entries are reported");
        let responses = mem::take(&mut self.responses);
        self.finished.push(Finished::Applied { last: last.index, responses });
    }

    /// Replaces the state machine by a snapshot that the durable log names.
    fn load<X: Executor<E>>(
        &mut self,
        snapshot: &SnapshotMeta,
        executor: &mut X,
    ) -> Result<Option<Wait>, X::Error> {
        assert_eq!(self.applied_count, 0, "a snapshot is loaded between two items of work");
        let last = snapshot.last;
        let applied = self.machine.applied();
        assert!(
            last.index >= applied.index,
            "cannot load a snapshot at {last}: {applied} is already applied"
        );
        // The end of that flush would hand the old store to the new engine.
        if self.machine.engine().is_flushing() {
            return Ok(Some(Wait::Load));
        }
        self.machine = StateMachine::open(executor.load(snapshot)?);
        self.set_configuration(&snapshot.configuration);
        self.finished.push(Finished::Applied { last: last.index, responses: Vec::new() });
        Ok(None)
    }

    fn set_configuration(&mut self, configuration: &Configuration) {
        self.roster.configuration.clone_from(configuration);
        self.has_new_configuration = true;
    }

    /// Frees as much of the history before `compacted` as the executor allows at a time.
    fn sweep<X: Executor<E>>(&mut self, compacted: Revision, executor: &mut X) -> Result<(), X::Error> {
        let swept = executor.pace_sweep(|changes| self.machine.sweep(compacted, changes));
        let is_complete = swept.map_err(ApplyError::Engine)?;
        self.finished.push(Finished::Swept { is_complete });
        // A defragment rewrites only what is flushed, and the last checkpoint may predate the sweep.
        if is_complete && self.machine.engine().backlog_bytes().is_some_and(|bytes| bytes > 0) {
            self.flush(false, executor)?;
        }
        Ok(())
    }

    /// Takes one step of a conversion and flushes it.
    /// The end of that flush starts the next batch, and so the next step.
    fn convert_beside_entries<X: Executor<E>>(&mut self, executor: &mut X) -> Result<(), X::Error> {
        let engine = self.machine.engine();
        if engine.awaits_conversion() && !engine.is_flushing() && executor.may_convert(engine) {
            let step_bytes = self.flush_bytes / CONVERSION_STEPS;
            self.machine.engine_mut().convert(step_bytes).map_err(ApplyError::Engine)?;
            self.flush(false, executor)?;
        }
        Ok(())
    }

    /// Begins a checkpoint or a snapshot file. At level 1 the peers need a file, and so does a rollback.
    fn take_snapshot<X: Executor<E>>(
        &mut self,
        configuration: &Configuration,
        executor: &mut X,
    ) -> Result<(), X::Error> {
        let engine = self.machine.engine();
        let is_on_disk = engine.backlog_bytes().is_some();
        let is_checkpoint =
            is_on_disk && Meta::of(engine).map_err(ApplyError::Engine)?.level >= Level::HISTORY;
        // The file is begun at the end of the batch, after the host has learned that its entries are applied.
        if !is_checkpoint {
            self.snapshots.push((engine.clone(), configuration.clone()));
        }
        if is_on_disk { self.flush(is_checkpoint, executor) } else { Ok(()) }
    }

    fn flush<X: Executor<E>>(&mut self, is_checkpoint: bool, executor: &mut X) -> Result<(), X::Error> {
        executor.flush(self.machine.engine_mut().freeze(is_checkpoint, &mut self.checkpoints))
    }

    /// Begins a flush if enough has changed and none is under way. Returns whether further changes may collect.
    fn make_room<X: Executor<E>>(&mut self, executor: &mut X) -> Result<bool, X::Error> {
        let engine = self.machine.engine();
        let Some(bytes) = engine.backlog_bytes() else { return Ok(true) };
        // During a conversion entries move old values, whose space the store reuses only several flushes later. So the
        // size of the flushes decides how much the store grows.
        let is_converting = engine.awaits_conversion();
        let due_bytes = if is_converting { self.flush_bytes.div_ceil(2) } else { self.flush_bytes };
        if engine.is_flushing() {
            // A disk that is slower than the writes must slow them down, or the changes would fill the memory.
            let flushes_max = if is_converting { 1 } else { BACKLOG_FLUSHES };
            return Ok(bytes / flushes_max < due_bytes);
        }
        if bytes >= due_bytes {
            self.flush(false, executor)?;
        }
        Ok(true)
    }

    /// Makes the results of the batch known, in the order that the invariants demand.
    fn finish_batch<X: Executor<E>>(&mut self, executor: &mut X) -> Result<(), X::Error> {
        assert!(
            self.applied_count == 0 && self.responses.is_empty(),
            "a batch reports all entries that it has applied"
        );
        let report = self.machine.take_report().map_err(ApplyError::Engine)?;
        let engine = self.machine.engine();
        let size_bytes = report.as_ref().map_or_else(|| engine.usage(), |report| report.usage).total_bytes();
        let size_steps = size_bytes / self.size_step_bytes;
        let has_new_size = size_steps != self.size_steps;
        self.size_steps = size_steps;

        let has_new_roster = self.has_new_configuration || self.roster.members != *engine.members();
        self.has_new_configuration = false;
        self.roster.members.clone_from(engine.members());

        // The view comes first, so a client that is told of an applied entry finds it there.
        executor.publish(has_new_roster.then_some(&self.roster), engine);

        // The host learns of the new state before the work that led to it, and of entries before their checkpoint.
        let state = [
            has_new_size.then_some(Input::StoreSize(size_bytes)),
            has_new_roster.then(|| Input::Roster(self.roster.clone())),
            report.map(Input::Machine),
        ];
        let work = self.finished.drain(..).map(|finished| match finished {
            Finished::Applied { last, responses } => Input::Report(ReplicaInput::Applied { last, responses }),
            Finished::Swept { is_complete } => Input::Swept { is_complete },
        });
        let written =
            |last| Input::Report(ReplicaInput::SnapshotWritten { last, size_bytes: 0, checksum: 0 });
        let checkpoints = self.checkpoints.drain(..).map(written);
        executor.report(state.into_iter().flatten().chain(work).chain(checkpoints))?;

        self.snapshots
            .drain(..)
            .try_for_each(|(view, configuration)| executor.write_snapshot(view, configuration))
    }
}
