//! Starts the worker threads of a group, and connects them.
//!
//! Nothing tells a thread to stop. It ends when all senders to its queue are gone, and so drops its own senders. A stop
//! thus spreads from the event loop: through the log writer to the preallocator, and through the apply thread to the
//! flusher and the snapshot worker. A sender that is kept anywhere else makes a stop hang.
//!
//! A *pulse* shows the event loop whether a worker thread makes progress.

use std::io;
use std::sync::{Arc, mpsc};

use super::apply::{Applier, FromCopier, StoreChannels};
use super::flusher::{self, Flusher};
use super::guard::Guard;
use super::timers::TimerFile;
use super::{UNBOUNDED, WAITING_REQUESTS_MAX, copier, log_writer, snapshot_worker};
use crate::core::apply::ApplyLoop;
use crate::core::checkpoint::FlushId;
use crate::core::host::metadata::Roster;
use crate::core::host::{ApplyWork, CopyWork, Input, Thread};
use crate::core::raft::Index;
use crate::core::state_machine::StateMachine;
use crate::server::handoff::{Receiver, Responder, Sender, Watch, queue, watch};
use crate::server::node::client::StoreHandle;
use crate::server::node::process::Process;
use crate::server::node::settings::{Extras, Settings};
use crate::server::node::storage::applied_hint::AppliedHint;
use crate::server::node::storage::disk::{Disk, DiskFile};
use crate::server::node::storage::engine::copy::Source;
use crate::server::node::storage::engine::{Base, SharedEngine, Stores, Writer, report_reads_on_this_thread};
use crate::server::node::storage::preallocator;
use crate::server::node::storage::pulse::{Pulse, Pulsing};
use crate::server::node::storage::snapshots::Snapshots;
use crate::server::node::storage::wal::Wal;
use crate::server::node::transport::FetchCall;

/// The open files and the store of a group, which the workers take over.
pub(super) struct Storage<D: Disk> {
    pub(super) directory: Arc<D>,
    pub(super) wal: Wal<Arc<D>>,
    pub(super) hint: AppliedHint<D::File>,
    pub(super) stores: Arc<Stores>,
    pub(super) store: StateMachine<SharedEngine>,
    /// `None` for an engine in memory.
    pub(super) writer: Option<Writer>,
}

/// What the event loop, the clients and the transport get of the running workers.
pub(super) struct Workers {
    pub(super) from_workers: Receiver<Input>,
    pub(super) to_log: Sender<log_writer::Job>,
    pub(super) to_applier: Sender<ApplyWork>,
    pub(super) to_snapshots: Sender<snapshot_worker::Job>,
    pub(super) to_copier: Sender<CopyWork>,
    /// The event loop shares this queue with the copier.
    pub(super) fetches_to_transport: Sender<FetchCall>,
    pub(super) fetches_from_group: Receiver<FetchCall>,
    pub(super) has_space: Watch<u64, bool>,
    pub(super) view: Watch<Index, Arc<SharedEngine>>,
    pub(super) roster: Watch<Index, Roster>,
    pub(super) account_versions: tokio::sync::watch::Receiver<u64>,
    pub(super) pulses: [Arc<Pulse>; Thread::ALL.len()],
    pub(super) store: StoreHandle,
    pub(super) timers: TimerFile,
    pub(super) guard: Guard,
}

/// Starts all workers. After an error, those that have started end by themselves, because their senders are dropped.
pub(super) fn start<D: Disk<File: Send> + Send + Sync + 'static>(
    storage: Storage<D>,
    roster: &Roster,
    settings: &Settings,
    extras: &Extras,
    process: &Process,
) -> io::Result<Workers> {
    let Storage { directory, mut wal, hint, stores, mut store, writer } = storage;
    let archive = wal.open_archive()?;
    let timers = TimerFile::open(&directory, wal.id());
    let pulses: [Arc<Pulse>; Thread::ALL.len()] = Default::default();
    let [log_pulse, apply_pulse, snapshot_pulse] = pulses.clone();
    let apply_files = snapshot_files(&directory, &apply_pulse);
    let worker_files = snapshot_files(&directory, &snapshot_pulse);

    // All workers report to the event loop through one queue. It starts with the state of the restored store, which
    // the host must know before any packet or receipt.
    let (to_driver, from_workers) = queue(UNBOUNDED);
    let guard = Guard::spawn(directory.tracker(), to_driver.clone(), process)?;
    drop(to_driver.push(Input::StoreSize(store.engine().size_bytes())));
    if let Some(report) = store.take_report()? {
        drop(to_driver.push(Input::Machine(report)));
    }

    let (to_preallocator, has_space) = start_preallocator(&directory, settings.segment_bytes, process)?;
    let to_log = start_log_writer(wal, to_driver.clone(), to_preallocator, log_pulse, process)?;

    let to_snapshots = start_snapshot_worker(worker_files, extras, to_driver.clone(), process)?;

    let source = Arc::<Source>::default();
    let flusher = start_flusher(writer, &stores, &source, process)?;
    let (fetches_to_transport, fetches_from_group) = queue(UNBOUNDED);
    let (to_copier, from_copier) =
        start_copier(&stores, fetches_to_transport.clone(), to_driver.clone(), process)?;
    let FlusherChannels { to_flusher, from_flusher, defragment } = flusher;
    let monitor = Arc::clone(&stores.monitor);
    let handle = StoreHandle {
        monitor,
        source: Arc::clone(&source),
        defragment,
        archive,
        stores: Arc::downgrade(&stores),
    };

    let applied = store.applied().index;
    let (publish_view, view) = watch(applied, Arc::new(store.engine().clone()));
    let (publish_roster, latest_roster) = watch(applied, roster.clone());
    let (publish_account_version, account_versions) = tokio::sync::watch::channel(0);
    let apply_loop = ApplyLoop::new(store, roster.clone(), stores.options.flush_bytes());
    let applier = Applier {
        source,
        image: None,
        stores,
        channels: StoreChannels { to_flusher, from_flusher, from_copier, accepted: Vec::new() },
        hint,
        files: apply_files,
        publish_view,
        publish_roster,
        publish_account_version,
        to_snapshots: to_snapshots.clone(),
        to_driver,
        pulse: apply_pulse,
        metrics: Arc::clone(&process.metrics),
        lease_count: apply_loop.machine().engine().lease_count(),
        begun: None,
        conversion: Default::default(),
        has_ended_batch: false,
        memory: Arc::clone(&extras.memory),
        published_bytes: apply_loop.machine().engine().memory_bytes(),
    };
    let to_applier = start_applier(applier, apply_loop, process)?;

    Ok(Workers {
        from_workers,
        to_log,
        to_applier,
        to_snapshots,
        to_copier,
        fetches_to_transport,
        fetches_from_group,
        has_space,
        view,
        roster: latest_roster,
        account_versions,
        pulses,
        store: handle,
        timers,
        guard,
    })
}

/// The snapshot files as one thread sees them. Their operations show on its pulse, which the watchdog samples.
fn snapshot_files<D: Disk>(directory: &Arc<D>, pulse: &Arc<Pulse>) -> Snapshots<Arc<Pulsing<Arc<D>>>> {
    Snapshots::new(Arc::new(Pulsing(Arc::clone(directory), Arc::clone(pulse))))
}

/// Starts the thread that preallocates the next log segment. It publishes whether the disk had space for that.
fn start_preallocator<D: Disk + Send + Sync + 'static>(
    directory: &Arc<D>,
    segment_bytes: usize,
    process: &Process,
) -> io::Result<(Sender<()>, Watch<u64, bool>)> {
    let (to_preallocator, from_log) = queue(1);
    let (publish_space, has_space) = watch(0, true);
    // The log asks only after it has used a segment, so the first request comes from here.
    to_preallocator.push(()).expect("the queue is empty");
    let directory = Arc::clone(directory);
    process.spawn("preallocator", move || {
        preallocator::run(&directory, segment_bytes, from_log, publish_space);
        Ok(())
    })?;
    Ok((to_preallocator, has_space))
}

/// Starts the thread that appends the replica's writes to the log, and reports when they are durable.
fn start_log_writer<D: Disk<File: Send> + Send + Sync + 'static>(
    wal: Wal<Arc<D>>,
    to_driver: Sender<Input>,
    to_preallocator: Sender<()>,
    pulse: Arc<Pulse>,
    process: &Process,
) -> io::Result<Sender<log_writer::Job>> {
    let (to_log, from_driver) = queue(UNBOUNDED);
    let metrics = Arc::clone(&process.metrics);
    process.spawn("log", move || {
        Ok(log_writer::run(wal, from_driver, &to_driver, &to_preallocator, &metrics, &pulse)?)
    })?;
    Ok(to_log)
}

/// Starts the thread that writes, sends, receives and removes snapshot files. Its jobs come from the event loop and
/// from the apply thread.
fn start_snapshot_worker<D: Disk<File: Send> + Send + Sync + 'static>(
    files: Snapshots<Arc<D>>,
    extras: &Extras,
    to_driver: Sender<Input>,
    process: &Process,
) -> io::Result<Sender<snapshot_worker::Job>> {
    let (to_snapshots, jobs) = queue(UNBOUNDED);
    let is_on_disk = extras.engine.is_on_disk();
    let metrics = Arc::clone(&process.metrics);
    process.spawn("snapshots", move || {
        Ok(snapshot_worker::run(files, is_on_disk, jobs, &to_driver, &metrics.activity)?)
    })?;
    Ok(to_snapshots)
}

/// The far ends of the flusher's channels.
struct FlusherChannels {
    to_flusher: mpsc::Sender<flusher::Job>,
    from_flusher: Receiver<(Base, FlushId)>,
    /// Takes the clients' requests for a rewrite.
    defragment: Sender<Responder<bool>>,
}

/// Starts the thread that writes the store on disk. An engine in memory has no writer and gets no thread, so its
/// channels are closed from the start.
fn start_flusher(
    writer: Option<Writer>,
    stores: &Arc<Stores>,
    source: &Arc<Source>,
    process: &Process,
) -> io::Result<FlusherChannels> {
    let (to_flusher, from_applier) = mpsc::channel();
    let (to_applier, from_flusher) = queue(UNBOUNDED);
    let (defragment, from_clients) = queue(WAITING_REQUESTS_MAX);
    if let Some(writer) = writer {
        let flusher =
            Flusher { stores: Arc::clone(stores), source: Arc::clone(source), to_applier, from_clients };
        process.spawn("flush", move || Ok(flusher.run(writer, &from_applier)?))?;
    }
    Ok(FlusherChannels { to_flusher, from_flusher, defragment })
}

/// Starts the thread that copies the leader's store. Returns the queue of its orders, and that of the accepted copies.
fn start_copier(
    stores: &Arc<Stores>,
    to_transport: Sender<FetchCall>,
    to_driver: Sender<Input>,
    process: &Process,
) -> io::Result<(Sender<CopyWork>, FromCopier)> {
    let (to_copier, from_driver) = queue(UNBOUNDED);
    let (to_applier, from_copier) = queue(UNBOUNDED);
    let stores = Arc::clone(stores);
    let channels = copier::Channels { from_driver, to_transport, to_applier, to_driver };
    process.spawn("copy", move || Ok(copier::run(stores, channels)?))?;
    Ok((to_copier, from_copier))
}

/// Starts the thread that applies committed entries to the state machine, and publishes its views.
fn start_applier<D: Disk<File: Send> + Send + Sync + 'static>(
    applier: Applier<D, impl DiskFile + Send + 'static>,
    apply_loop: ApplyLoop<SharedEngine>,
    process: &Process,
) -> io::Result<Sender<ApplyWork>> {
    let (to_applier, from_driver) = queue(UNBOUNDED);
    process.spawn("apply", move || {
        report_reads_on_this_thread(Arc::clone(&applier.pulse));
        applier.run(apply_loop, from_driver)
    })?;
    Ok(to_applier)
}
