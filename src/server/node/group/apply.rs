//! The thread that feeds the [apply loop](crate::core::apply), and carries out its effects on queues, views and files.
//!
//! Terms:
//!
//! * A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file.
//! * The *sweep* removes the rows of history that a compaction has made obsolete.
//! * The *roster* is the configuration and the members' metadata as of the last applied entry.
//! * A *pulse* shows the event loop whether a worker thread makes progress.
//! * An engine on disk keeps its latest changes in memory, over a *base*: an immutable view of its store. Each *flush*
//!   writes those changes to the store and yields a new base.
//! * The *conversion* moves the large values of a store from below feature level 3 out of its index rows, in steps.

use std::future::poll_fn;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::conversion::Conversion;
use super::flusher;
use super::snapshot_worker::Job;
use crate::core::apply::{ApplyLoop, Executor, Flushable, Wait, convert_keys};
use crate::core::auth::Summary;
use crate::core::checkpoint::FlushId;
use crate::core::checkpoint::copy::Image;
use crate::core::codec::kv::ApplyError;
use crate::core::host::metadata::Roster;
use crate::core::host::{ApplyWork, Input};
use crate::core::kv::{Engine, EngineError, KeyValue, View};
use crate::core::raft::{Bytes, Configuration, Entry, EntryId, Index, Payload, SnapshotMeta};
use crate::core::state_machine::Response;
use crate::core::storage::copier::{Accepted, take_accepted};
use crate::server::handoff::{Publisher, Receiver, Sender, Wakeups, block_on};
use crate::server::node::error::ServerError;
use crate::server::node::metrics::Metrics;
use crate::server::node::metrics::activity::SLOW_APPLY;
use crate::server::node::quota::{Memory, Pressure};
use crate::server::node::storage::applied_hint::AppliedHint;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::engine::copy::Source;
use crate::server::node::storage::engine::{
    Base, Flush, SharedEngine, StoredEngine, Stores, start, sweep_ahead,
};
use crate::server::node::storage::pulse::Pulse;
use crate::server::node::storage::snapshots::Snapshots;
use crate::server::threads;

/// How many changes one step of the sweep removes. Entries wait meanwhile, for a few milliseconds.
const SWEEP_CHANGES: usize = 4096;

/// On disk each change may cost a read. A step there takes this many at a time, until its time is up.
const SWEEP_CHANGES_ON_DISK: usize = 16;
const SWEEP_TIME_ON_DISK: Duration = Duration::from_millis(10);

/// The memory of a changed key beside its bytes: its row, and those of its history.
const CHANGE_BYTES: u64 = 550;

/// How often a pause for lack of memory looks whether that has ended.
const SHORTAGE_POLL: Duration = Duration::from_millis(20);

/// Why the thread ends.
pub(super) enum End {
    Failed(ServerError),
    /// Another thread has ended first, and reports the reason.
    Closed,
}

impl From<ApplyError> for End {
    fn from(error: ApplyError) -> End {
        End::Failed(error.into())
    }
}

/// The queue of accepted copies, each with its last entry.
pub(super) type FromCopier = Receiver<(EntryId, StoredEngine)>;

/// The apply thread's ends of its channels to the [flusher] and the [copier](super::copier).
pub(super) struct StoreChannels {
    pub(super) to_flusher: mpsc::Sender<flusher::Job>,
    pub(super) from_flusher: Receiver<(Base, FlushId)>,
    pub(super) from_copier: FromCopier,
    /// The copies that were taken from their queue.
    pub(super) accepted: Accepted<StoredEngine>,
}

fn entries_of(work: &ApplyWork) -> &[Entry<Bytes>] {
    if let ApplyWork::Entries { entries, .. } = work { entries } else { &[] }
}

/// The memory that the changes of the current batch take.
fn written_bytes(engine: &SharedEngine) -> u64 {
    engine.changed.put_bytes + CHANGE_BYTES * engine.changed.count()
}

/// The executor of a server's apply loop.
pub(super) struct Applier<D: Disk, F> {
    pub(super) stores: Arc<Stores>,
    pub(super) channels: StoreChannels,
    pub(super) hint: AppliedHint<F>,
    pub(super) files: Snapshots<Arc<D>>,
    pub(super) publish_view: Publisher<Index, Arc<SharedEngine>>,
    pub(super) publish_roster: Publisher<Index, Roster>,
    pub(super) publish_account_version: tokio::sync::watch::Sender<u64>,
    pub(super) to_snapshots: Sender<Job>,
    pub(super) to_driver: Sender<Input>,
    pub(super) pulse: Arc<Pulse>,
    pub(super) metrics: Arc<Metrics>,
    /// For the metrics: the number of leases before the next entry.
    pub(super) lease_count: usize,
    /// For the metrics: when the batch began, unless it has loaded a snapshot.
    pub(super) begun: Option<Instant>,
    pub(super) conversion: Conversion,
    pub(super) memory: Arc<Memory>,
    /// The memory of the latest view.
    pub(super) published_bytes: u64,
    /// Whether [`Executor::ends_batch`] has ended the latest batch.
    pub(super) has_ended_batch: bool,
    pub(super) source: Arc<Source>,
    /// The state that `source` serves, if the engine is in memory.
    pub(super) image: Option<Arc<Image<SharedEngine>>>,
}

impl<D: Disk, F: DiskFile> Applier<D, F> {
    /// Passes finished flushes and new work to the apply loop, one batch at a time, until the server stops.
    ///
    /// # Errors
    /// An entry or a snapshot cannot be applied. No member may skip one.
    pub(super) fn run(
        mut self,
        mut apply: ApplyLoop<SharedEngine>,
        mut from_driver: Receiver<ApplyWork>,
    ) -> Result<(), ServerError> {
        self.image = self.source.offer(apply.machine().engine())?;
        let mut batch = Vec::new();
        let mut bases = Vec::new();
        let pulse = Arc::clone(&self.pulse);
        // A conversion that a restart has interrupted goes on at once, even if no entry arrives.
        let mut skips_wait = apply.machine().engine().awaits_conversion();
        loop {
            let is_open = skips_wait || self.wait(&mut from_driver, &mut batch, &mut bases);
            skips_wait = false;

            let _busy = pulse.busy();
            self.begun = Some(Instant::now());
            apply.set_flush_bytes(self.stores.flush_bytes());
            for base in bases.drain(..) {
                apply.flushed(base);
            }
            apply.machine().engine().prefetch(batch.iter().flat_map(entries_of));
            for work in batch.drain(..) {
                apply.push(work);
            }
            if !is_open {
                return Ok(());
            }
            match self.run_batch(&mut apply) {
                Ok(()) => {}
                Err(End::Closed) => return Ok(()),
                Err(End::Failed(error)) => return Err(error),
            }
        }
    }

    /// Waits until the event loop has work or a flush has ended, and fills `batch` and `bases`. Returns false once the
    /// event loop is gone.
    fn wait(
        &mut self,
        from_driver: &mut Receiver<ApplyWork>,
        batch: &mut Vec<ApplyWork>,
        bases: &mut Vec<(Base, FlushId)>,
    ) -> bool {
        block_on(poll_fn(|context| {
            // A closed queue of bases ends nothing: an engine in memory has no flusher.
            let has_bases = self.channels.from_flusher.poll_take(context, bases) == Poll::Ready(Ok(()));
            match from_driver.poll_take(context, batch) {
                Poll::Ready(taken) => Poll::Ready(taken.is_ok()),
                Poll::Pending if has_bases => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            }
        }))
    }

    /// Does all queued work, and waits for the running flush whenever the apply loop cannot go on without it.
    fn run_batch(&mut self, apply: &mut ApplyLoop<SharedEngine>) -> Result<(), End> {
        while let Some(wait) = apply.run(self)? {
            if std::mem::take(&mut self.has_ended_batch) {
                self.finish(apply, true)?;
                self.begun = Some(Instant::now());
                continue;
            }
            assert!(
                apply.machine().engine().is_flushing(),
                "the apply loop waits only for a flush that runs"
            );
            // A full backlog has ended the batch.
            if wait == Wait::Backlog {
                self.stores.monitor.waits.add(1);
                self.follow(apply);
                self.begun = Some(Instant::now());
            }

            // Any new base runs the loop again. That of a rewrite must be published, because the flush may need the
            // space of the old store.
            let mut bases = Vec::new();
            // A slow flush is no stall of this thread. The store has a pulse of its own.
            let taken = self.pulse.while_waiting(|| block_on(self.channels.from_flusher.take(&mut bases)));
            taken.map_err(|_| End::Closed)?;
            for base in bases {
                apply.flushed(base);
            }
        }

        self.finish(apply, self.memory.latest().pressure > Pressure::None)
    }

    /// Frees what a batch has left behind. If it `was_costly`, that includes compacted history.
    fn finish(&mut self, apply: &mut ApplyLoop<SharedEngine>, was_costly: bool) -> Result<(), End> {
        let changed = apply.machine().engine().changed.clone();
        self.follow(apply);
        // The published view shares the engine's in-memory trees, so each further change would copy tree nodes. The
        // engine therefore switches to a second set of trees. It returns that set instead if it has diverged too far.
        if let Some(unused) = apply.engine_mut().switch_maps() {
            // Freeing the trees would delay the next entries, so another thread does it. If no thread can start, the
            // closure is dropped and this thread frees them after all.
            drop(threads::spawn("free", move || drop(unused)));
        }
        if was_costly {
            sweep_ahead(apply.machine_mut(), changed.count()).map_err(ApplyError::Engine)?;
        }
        // The member cannot refuse what others have taken. A pause lets a snapshot end, which frees the log.
        if self.memory.is_short() {
            let pause = self.memory.latest().pause_after(changed.put_bytes, self.memory.plan().limit_bytes());
            self.pulse.while_waiting(|| self.sleep_while_short(pause));
        }
        Ok(())
    }

    fn sleep_while_short(&self, pause: Duration) {
        let begun = Instant::now();
        while self.memory.is_short() && begun.elapsed() < pause {
            std::thread::sleep(pause.saturating_sub(begun.elapsed()).min(SHORTAGE_POLL));
        }
    }

    /// Shows the state of the conversion after a batch, and forgets the changes that are counted.
    fn follow(&mut self, apply: &mut ApplyLoop<SharedEngine>) {
        self.conversion.follow(apply.machine().engine(), &self.stores);
        // `count_batch` has added these counts to the metrics.
        apply.engine_mut().changed = Default::default();
    }

    /// Counts what the earlier views now keep for themselves, at most. Returns the member's total.
    fn count_turnover(&mut self, engine: &SharedEngine) -> u64 {
        let before_bytes = std::mem::replace(&mut self.published_bytes, engine.memory_bytes());
        self.memory.add_turnover(written_bytes(engine) + before_bytes.saturating_sub(self.published_bytes))
    }

    /// Adds the changes and the duration of a batch to the metrics.
    fn count_batch(&self, engine: &SharedEngine) {
        let activity = &self.metrics.activity;
        activity.puts.add(engine.changed.puts);
        activity.put_bytes.add(engine.changed.put_bytes);
        activity.deletes.add(engine.changed.deletes);
        if let Some(time) = self.begun.map(|begun| begun.elapsed()) {
            activity.slow_applies.add(u64::from(time > SLOW_APPLY));
            self.metrics.applies.add(time);
        }
    }

    /// Takes the copy of the leader's store if the snapshot is a checkpoint, and removes the copies that it overtakes.
    fn take_copy(&mut self, snapshot: &SnapshotMeta) -> Result<Option<StoredEngine>, End> {
        let StoreChannels { from_copier, accepted, .. } = &mut self.channels;
        let mut arrived = Vec::new();
        if from_copier.poll_take(&mut Context::from_waker(Waker::noop()), &mut arrived).is_ready() {
            accepted.append(&mut arrived);
        }
        let wait = || {
            block_on(from_copier.take(&mut arrived)).map_err(|_| End::Closed)?;
            Ok(std::mem::take(&mut arrived))
        };
        take_accepted(snapshot, accepted, wait, |copy| {
            copy.discard().map_err(|error| End::Failed(ServerError::Storage(error)))
        })
    }
}

impl<D: Disk, F: DiskFile> Executor<SharedEngine> for Applier<D, F> {
    type Error = End;

    /// Shows the watchdog that an entry was applied, and counts its effect on leases for the metrics.
    fn observe(
        &mut self,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
        engine: &SharedEngine,
        _: &Configuration,
    ) -> Result<(), End> {
        self.pulse.beat();
        if let (Payload::Command(command), Some(Response::Machine(response))) = (&entry.payload, response) {
            self.metrics.leases.add(command, &response.outcome, self.lease_count, engine.lease_count());
        }
        self.lease_count = engine.lease_count();
        Ok(())
    }

    /// On disk, the limit on unflushed changes ends a batch.
    fn ends_batch(&mut self, engine: &SharedEngine) -> bool {
        // The history of a delete has copies of its keys, which only the size of the store shows.
        let grown_bytes = engine.size_bytes().saturating_sub(self.published_bytes);
        let batch_bytes = written_bytes(engine).max(grown_bytes);
        let batch_bytes_max = self.memory.plan().batch_bytes(self.memory.is_short());
        self.has_ended_batch = !engine.is_on_disk() && batch_bytes >= batch_bytes_max;
        self.has_ended_batch
    }

    /// Takes one step of the sweep, short enough for entries to wait. Returns whether the sweep is complete.
    fn pace_sweep(
        &mut self,
        mut sweep: impl FnMut(usize) -> Result<bool, EngineError>,
    ) -> Result<bool, EngineError> {
        let begun = Instant::now();
        let is_on_disk = self.stores.options.is_on_disk();
        loop {
            let is_complete = sweep(if is_on_disk { SWEEP_CHANGES_ON_DISK } else { SWEEP_CHANGES })?;
            // In memory, the count of changes bounds the step. On disk their cost varies, so the time does.
            if is_complete || !is_on_disk || begun.elapsed() >= SWEEP_TIME_ON_DISK {
                self.metrics.activity.sweep_steps.add(begun.elapsed());
                return Ok(is_complete);
            }
        }
    }

    /// Whether the disk has space for the next step of the conversion.
    fn may_convert(&mut self, engine: &SharedEngine) -> bool {
        self.conversion.has_space(engine, &self.stores)
    }

    fn convert_keys(&mut self, engine: &mut SharedEngine, keys: Vec<KeyValue>) -> Result<(), EngineError> {
        let changed = engine.changed.clone();
        convert_keys(engine, keys)?;
        engine.changed = changed;
        Ok(())
    }

    fn flush(&mut self, flush: Flush) -> Result<(), End> {
        self.channels.to_flusher.send(flusher::Job::Flush(flush)).map_err(|_| End::Closed)
    }

    /// Opens an engine with the state of a snapshot, and directs later flushes to its store.
    fn load(&mut self, snapshot: &SnapshotMeta) -> Result<SharedEngine, End> {
        self.metrics.activity.loads_begun.add(1);
        // A checkpoint has no file. Its state is a copy of the leader's store.
        let StoredEngine { engine, writer, .. } = match self.take_copy(snapshot)? {
            Some(copy) => copy,
            None => start::load(&self.stores, &self.files, snapshot).map_err(End::Failed)?,
        };
        // Later flushes belong to the new store, so the flusher must switch before it gets one.
        if let Some(writer) = writer {
            self.channels.to_flusher.send(flusher::Job::Switch(writer)).map_err(|_| End::Closed)?;
        }

        self.image = self.source.offer(&engine).map_err(|error| End::Failed(error.into()))?;
        self.metrics.activity.loads_ended.add(1);
        // The new engine shares nothing with the views of the old one.
        self.memory.add_turnover(std::mem::take(&mut self.published_bytes));
        self.begun = None;
        self.lease_count = engine.lease_count();
        Ok(engine)
    }

    fn publish(&mut self, roster: Option<&Roster>, engine: &SharedEngine) {
        let applied = engine.position().applied;
        self.image.take_if(|image| image.is_obsolete(applied.index));
        // The hint precedes the view, so that a restarted member replays all that clients have seen.
        self.hint.set(applied);
        if let Some(roster) = roster {
            self.publish_roster.publish(applied.index, roster.clone());
        }
        let mut view = engine.view();
        view.turnover_bytes = self.count_turnover(engine);
        self.publish_view.publish(applied.index, Arc::new(view));
        engine.mark_published(&self.stores.reclaimer);
        let version = Summary::of(engine).expect("the Meta table is in memory").version;
        self.publish_account_version.send_if_modified(|known| std::mem::replace(known, version) != version);
        self.count_batch(engine);
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), End> {
        // The event loop wakes once, when all reports are queued.
        let mut wakeups = Wakeups::default();
        for report in reports {
            wakeups.add(self.to_driver.push_quietly(report).map_err(|_| End::Closed)?);
        }
        Ok(())
    }

    fn write_snapshot(&mut self, view: SharedEngine, configuration: Configuration) -> Result<(), End> {
        drop(self.to_snapshots.push(Job::Write(Box::new(view), configuration)));
        Ok(())
    }
}
