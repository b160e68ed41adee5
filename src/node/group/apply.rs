//! The thread that applies committed entries, and publishes views of the store and the roster.

use std::future::poll_fn;
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::{Duration, Instant};
use std::{io, thread};

use super::flusher;
use super::snapshot_worker::Job;
use crate::auth;
use crate::checkpoint::{FlushId, is_checkpoint};
use crate::codec::kv::ApplyError;
use crate::handoff::{Publisher, Receiver, Sender, Wakeups, block_on};
use crate::host::metadata::Roster;
use crate::host::{ApplyWork, Input, ReplicaInput};
use crate::kv::{Engine, EngineError, Revision, View};
use crate::machine::{Level, Machine, Meta, Response};
use crate::node::error::ServerError;
use crate::node::metrics::Metrics;
use crate::node::metrics::activity::SLOW_APPLY;
use crate::node::storage::applied_hint::AppliedHint;
use crate::node::storage::disk::{Disk, DiskFile};
use crate::node::storage::engine::{Base, SharedEngine, StoredEngine, Stores, start};
use crate::node::storage::pulse::Pulse;
use crate::node::storage::snapshots::Snapshots;
use crate::raft::{Bytes, Configuration, Durable, Entry, EntryId, Index, Payload, SnapshotMeta};

/// The host learns of the store's size whenever that crosses a multiple of this.
const SIZE_STEP_BYTES: u64 = 1 << 20;

/// How many changes one step of the sweep removes. Entries wait meanwhile, for a few milliseconds.
const SWEEP_CHANGES: usize = 4096;

/// On disk each change may cost a read. A step there takes this many at a time, until its time is up.
const SWEEP_CHANGES_ON_DISK: usize = 16;
const SWEEP_TIME_ON_DISK: Duration = Duration::from_millis(10);

/// The state machine of a server.
pub(crate) type ServerStore = Machine<SharedEngine>;

/// Applies an entry of any kind of group.
pub(crate) fn apply_entry(
    store: &mut ServerStore,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    auth::apply_entry::<auth::Shipped, _, _>(store, entry)
}

/// Applies the entries up to `committed` that a store lacks, and calls `after_each`. Returns the store's configuration.
///
/// # Errors
/// An entry cannot be applied, or `after_each` failed.
pub(crate) fn replay(
    store: &mut ServerStore,
    log: &Durable<Bytes>,
    committed: EntryId,
    mut after_each: impl FnMut(&mut SharedEngine) -> io::Result<()>,
) -> Result<Configuration, ServerError> {
    let stored = store.applied();
    for entry in log.committed_up_to(committed).filter(|entry| entry.id.index > stored.index) {
        apply_entry(store, entry)?;
        after_each(store.engine_mut())?;
    }
    Ok(log.configuration_after(store.applied()).clone())
}

/// Why the thread ends. `None` means that another thread has ended first, and reports the reason.
type End = Option<ServerError>;

/// The apply thread's ends of its channels to the [flusher] and the [copier](super::copier).
pub(super) struct StoreChannels {
    pub(super) flushes: mpsc::Sender<flusher::Job>,
    pub(super) bases: Receiver<(Base, FlushId)>,
    pub(super) copies: Receiver<StoredEngine>,
    /// The copies that were taken from their queue.
    pub(super) accepted: Vec<StoredEngine>,
}

/// The state of the apply thread.
pub(super) struct Applier<D: Disk, F> {
    pub(super) store: ServerStore,
    pub(super) stores: Arc<Stores>,
    pub(super) channels: StoreChannels,
    pub(super) hint: AppliedHint<F>,
    pub(super) roster: Roster,
    pub(super) files: Snapshots<Arc<D>>,
    pub(super) views: Publisher<Index, Arc<SharedEngine>>,
    pub(super) rosters: Publisher<Index, Roster>,
    pub(super) jobs: Sender<Job>,
    pub(super) report: Sender<Input>,
    pub(super) metrics: Arc<Metrics>,
}

/// What one batch of work has to tell, once its view is published.
#[derive(Default)]
struct Outcomes {
    reports: Vec<Input>,
    snapshots: Vec<Job>,
    /// The checkpoints that have become durable.
    checkpoints: Vec<EntryId>,
    configuration: Option<Arc<Configuration>>,
}

impl<D: Disk, F: DiskFile> Applier<D, F> {
    /// Runs until the server stops.
    ///
    /// # Errors
    /// An entry or a snapshot cannot be applied. No member may skip one.
    pub(super) fn run(mut self, mut work: Receiver<ApplyWork>, pulse: &Pulse) -> Result<(), ServerError> {
        let (mut batch, mut bases) = (Vec::new(), Vec::new());
        loop {
            let is_open = block_on(poll_fn(|context| {
                let has_bases = self.channels.bases.poll_take(context, &mut bases) == Poll::Ready(Ok(()));
                match work.poll_take(context, &mut batch) {
                    Poll::Pending if has_bases => Poll::Ready(true),
                    taken => taken.map(|taken| taken.is_ok()),
                }
            }));
            let _busy = pulse.busy();
            if let Err(end) = if is_open { self.work(&mut batch, &mut bases, pulse) } else { Err(None) } {
                return end.map_or(Ok(()), Err);
            }
        }
    }

    fn work(
        &mut self,
        batch: &mut Vec<ApplyWork>,
        bases: &mut Vec<(Base, FlushId)>,
        pulse: &Pulse,
    ) -> Result<(), End> {
        let (size_before, mut out) = (self.store.engine().size_bytes(), Outcomes::default());
        let begun = batch.iter().all(|work| !matches!(work, ApplyWork::Load(_))).then(Instant::now);
        bases.drain(..).for_each(|base| self.store.engine_mut().flushed(base, &mut out.checkpoints));
        self.flush_if_due(&mut out, pulse)?;
        for work in batch.drain(..) {
            match work {
                ApplyWork::Load(snapshot) => {
                    self.metrics.activity.loads_begun.add(1);
                    self.load(&snapshot, &mut out, pulse)?;
                    self.metrics.activity.loads_ended.add(1);
                    out.configuration = Some(snapshot.configuration.clone());
                    let last = snapshot.last.index;
                    out.reports.push(Input::Report(ReplicaInput::Applied { last, responses: Vec::new() }));
                }
                ApplyWork::Sweep(compacted) => {
                    let begun = Instant::now();
                    let is_complete = self.sweep(compacted).map_err(engine_failed)?;
                    self.metrics.activity.sweep_steps.add(begun.elapsed());
                    out.reports.push(Input::Swept { is_complete });
                    // A defragment rewrites only what is flushed, and the last checkpoint may predate the sweep.
                    let engine = self.store.engine();
                    if is_complete && engine.is_on_disk() && engine.unflushed_bytes() > 0 {
                        self.flush(false, &mut out)?;
                    }
                    self.flush_if_due(&mut out, pulse)?;
                }
                ApplyWork::Entries { entries, wants_responses, snapshot } => {
                    let mut responses = Vec::new();
                    for entry in &entries {
                        pulse.beat();
                        let response =
                            self.apply(entry).map_err(ServerError::Apply)?.filter(|_| wants_responses);
                        responses.extend(response.map(|response| (entry.id, response)));
                        if let Payload::Configuration(next) = &entry.payload {
                            out.configuration = Some(next.clone());
                        }
                        self.flush_if_due(&mut out, pulse)?;
                    }
                    let last = entries.last().map(|last| last.id.index);
                    out.reports
                        .extend(last.map(|last| Input::Report(ReplicaInput::Applied { last, responses })));
                    snapshot.map_or(Ok(()), |configuration| self.take_snapshot(configuration, &mut out))?;
                }
            }
        }
        let size_bytes = self.store.engine().size_bytes();
        if size_bytes / SIZE_STEP_BYTES != size_before / SIZE_STEP_BYTES {
            drop(self.report.push(Input::StoreSize(size_bytes)));
        }
        self.publish(out.configuration);
        if let Some(begun) = begun {
            self.count_batch(begun.elapsed());
        }
        let machine = self.store.take_report().map_err(engine_failed)?.map(Input::Machine);
        // The replica must learn that entries are applied before it learns of a snapshot that holds them.
        let written =
            |last| Input::Report(ReplicaInput::SnapshotWritten { last, size_bytes: 0, checksum: 0 });
        let mut wakeups = Wakeups::default();
        for report in machine.into_iter().chain(out.reports).chain(out.checkpoints.into_iter().map(written)) {
            wakeups.add(self.report.push_quietly(report).map_err(|_| None)?);
        }
        drop(wakeups);
        out.snapshots.into_iter().for_each(|snapshot| drop(self.jobs.push(snapshot)));
        if let Some(unused) = self.store.engine_mut().switch_maps() {
            // Entries would wait while its nodes are freed. If no thread can start, they do.
            drop(thread::Builder::new().name("free".to_owned()).spawn(move || drop(unused)));
        }
        Ok(())
    }

    fn count_batch(&mut self, time: Duration) {
        let (changed, activity) =
            (std::mem::take(&mut self.store.engine_mut().changed), &self.metrics.activity);
        activity.puts.add(changed.puts);
        activity.put_bytes.add(changed.put_bytes);
        activity.deletes.add(changed.deletes);
        activity.slow_applies.add(u64::from(time > SLOW_APPLY));
        self.metrics.applies.add(time);
    }

    /// Takes one step of the sweep. Returns whether the sweep is complete.
    fn sweep(&mut self, compacted: Revision) -> Result<bool, EngineError> {
        if !self.store.engine().is_on_disk() {
            return self.store.sweep(compacted, SWEEP_CHANGES);
        }
        let begun = Instant::now();
        while !self.store.sweep(compacted, SWEEP_CHANGES_ON_DISK)? {
            if begun.elapsed() >= SWEEP_TIME_ON_DISK {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Begins a checkpoint or a snapshot file. At level 1 the peers need a file, and so does a rollback.
    fn take_snapshot(&mut self, configuration: Configuration, out: &mut Outcomes) -> Result<(), End> {
        let engine = self.store.engine();
        let is_on_disk = engine.is_on_disk();
        let is_checkpoint = is_on_disk && Meta::of(engine).map_err(engine_failed)?.level >= Level::HISTORY;
        if !is_checkpoint {
            out.snapshots.push(Job::Write(Box::new(engine.view()), configuration));
        }
        if is_on_disk { self.flush(is_checkpoint, out) } else { Ok(()) }
    }

    fn flush(&mut self, is_checkpoint: bool, out: &mut Outcomes) -> Result<(), End> {
        let flush = self.store.engine_mut().freeze(is_checkpoint, &mut out.checkpoints);
        self.channels.flushes.send(flusher::Job::Flush(flush)).map_err(|_| None)
    }

    /// Begins a flush if enough has changed. While one is under way the changes collect, up to a limit.
    fn flush_if_due(&mut self, out: &mut Outcomes, pulse: &Pulse) -> Result<(), End> {
        let (unflushed_bytes, options) = (self.store.engine().unflushed_bytes(), self.stores.options);
        if unflushed_bytes >= options.unflushed_bytes_max() && self.store.engine().is_flushing() {
            self.stores.monitor.waits.add(1);
            self.await_flushes(out, pulse)?;
        }
        if unflushed_bytes >= options.flush_bytes() && !self.store.engine().is_flushing() {
            self.flush(false, out)?;
        }
        Ok(())
    }

    fn await_flushes(&mut self, out: &mut Outcomes, pulse: &Pulse) -> Result<(), End> {
        while self.store.engine().is_flushing() {
            let mut bases = Vec::new();
            pulse.while_waiting(|| block_on(self.channels.bases.take(&mut bases))).map_err(|_| None)?;
            bases.into_iter().for_each(|base| self.store.engine_mut().flushed(base, &mut out.checkpoints));
        }
        Ok(())
    }

    /// Replaces the store by a snapshot that the durable log names. After an error the store is unchanged.
    fn load(&mut self, snapshot: &SnapshotMeta, out: &mut Outcomes, pulse: &Pulse) -> Result<(), End> {
        self.await_flushes(out, pulse)?;
        let StoredEngine { engine, writer, .. } = if is_checkpoint(snapshot) {
            self.take_copy(snapshot.last)?
        } else {
            start::load(&self.stores, &self.files, snapshot)?
        };
        self.store = Machine::open(engine);
        writer.map_or(Ok(()), |writer| {
            self.channels.flushes.send(flusher::Job::Switch(writer)).map_err(|_| None)
        })
    }

    /// Takes the copy at this entry. An earlier one was overtaken before it was loaded.
    fn take_copy(&mut self, last: EntryId) -> Result<StoredEngine, End> {
        loop {
            if self.channels.accepted.is_empty() {
                block_on(self.channels.copies.take(&mut self.channels.accepted)).map_err(|_| None)?;
            }
            let copy = self.channels.accepted.remove(0);
            if copy.position().applied == last {
                return Ok(copy);
            }
            copy.discard().map_err(ServerError::Storage)?;
        }
    }

    /// Applies an entry, and counts what it does to leases.
    fn apply(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        let before = self.store.engine().lease_count();
        let response = apply_entry(&mut self.store, entry)?;
        if let (Payload::Command(command), Some(response)) = (&entry.payload, &response) {
            self.metrics.leases.add(command, &response.outcome, before, self.store.engine().lease_count());
        }
        Ok(response)
    }

    /// Publishes the roster, then the view. A client that is told of an applied entry finds it in both.
    fn publish(&mut self, configuration: Option<Arc<Configuration>>) {
        let applied = self.store.applied();
        self.hint.set(applied);
        if self.roster.update(configuration.as_deref(), self.store.engine().members()) {
            self.rosters.publish(applied.index, self.roster.clone());
            drop(self.report.push(Input::Roster(self.roster.clone())));
        }
        self.views.publish(applied.index, Arc::new(self.store.engine().view()));
    }
}

fn engine_failed(error: EngineError) -> End {
    Some(ApplyError::Engine(error).into())
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::handoff::{queue, watch};
    use crate::kv::SESSION_TTL_ENTRIES;
    use crate::node::storage::disk::any::AnyDisk;
    use crate::node::storage::disk::simulated::SimulatedDisk;
    use crate::node::storage::engine::{EngineKind, Options};
    use crate::raft::Term;

    fn count<T>(mut queue: Receiver<T>) -> usize {
        let mut all = Vec::new();
        let _ = queue.poll_take(&mut Context::from_waker(Waker::noop()), &mut all);
        all.len()
    }

    /// Does this work as one batch. Returns whether it succeeded, the number of reports, and the number of snapshots.
    fn outcome(work: Vec<ApplyWork>) -> (bool, usize, usize) {
        let disk = Arc::new(SimulatedDisk::new());
        let store: ServerStore = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        let ((apply, batch), (jobs, snapshots), (report, reports)) = (queue(9), queue(9), queue(9));
        work.into_iter().for_each(|work| assert!(apply.push(work).is_ok()));
        drop(apply);
        let (views, rosters) =
            (watch(Index::ZERO, Arc::new(store.engine().clone())).0, watch(Index::ZERO, Roster::default()).0);
        let (hint, _) = AppliedHint::open(&disk, 1).expect("the disk works");
        let stores = Stores::new(AnyDisk::new(Arc::clone(&disk)), Options::new(EngineKind::Memory), 1);
        let stores = Arc::new(stores.expect("the disk works"));
        let channels = StoreChannels {
            flushes: mpsc::channel().0,
            bases: queue(1).1,
            copies: queue(1).1,
            accepted: Vec::new(),
        };
        let (files, roster) = (Snapshots::new(disk), Roster::default());
        let ended = Applier {
            store,
            stores,
            channels,
            hint,
            roster,
            files,
            views,
            rosters,
            jobs,
            report,
            metrics: Arc::default(),
        }
        .run(batch, &Pulse::default());
        (ended.is_ok(), count(reports), count(snapshots))
    }

    /// Otherwise the replica could learn of the snapshot while later work of the batch is still being done.
    #[test]
    fn a_snapshot_is_written_when_its_entries_are_reported() {
        let first = EntryId::new(Term(1), Index(1));
        let with_snapshot = || ApplyWork::Entries {
            entries: vec![Entry { id: first, payload: Payload::Noop }],
            wants_responses: false,
            snapshot: Some(Configuration::default()),
        };
        assert_eq!(outcome(vec![with_snapshot()]), (true, 1, 1));
        let missing = ApplyWork::Load(SnapshotMeta { last: first, size_bytes: 1, ..SnapshotMeta::default() });
        assert_eq!(
            outcome(vec![with_snapshot(), missing]),
            (false, 0, 0),
            "what is not reported is not written"
        );
    }
}
