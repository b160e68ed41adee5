//! One Raft group on this machine: its [event loop](driver) and its worker threads.
//!
//! ```text
//!   Client ──► driver ──► log_writer ──► wal          term, vote and entries
//!               │  ▲           └──► preallocator      the next WAL segment
//!               │  ├──── apply ──► engine             the state machine and its views
//!               │  │       └──► flusher ──► store     for an engine on disk
//!               │  ├──── copier                       a copy of the leader's store
//!               │  └──── snapshot_worker              snapshot files
//!               │           └──► memory                returns freed memory
//!               ├──► recorder                         the replica's inputs, if asked for
//!               └──► transport                        packets to peers
//! ```
//!
//! Everything here exists once per group. What a process has once is in [`Process`].

mod apply;
mod backlog;
mod clock;
mod conversion;
mod copier;
pub(crate) mod driver;
mod flusher;
pub(super) mod guard;
mod log_writer;
mod memory;
mod snapshot_worker;
mod timers;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use self::apply::{Applier, StoreChannels};
use self::driver::{Channels, Driver, SAMPLE_INTERVAL};
use self::flusher::Flusher;
use self::guard::Guard;
use super::client::published::Published;
use super::client::{Client, Config, RaftStatus, StoreHandle};
use super::error::ServerError;
use super::membership::admission::{self, Refusals};
use super::process::Process;
use super::recorder::{Recorder, now_us};
use super::runtime::random;
use super::settings::{Extras, Settings};
use super::storage::applied_hint::{self, AppliedHint};
use super::storage::corruption::REPLACE;
use super::storage::disk::Disk;
use super::storage::disk::any::AnyDisk;
use super::storage::engine::copy::Source;
use super::storage::engine::{
    Monitor, SharedEngine, StoredEngine, Stores, Writer, report_reads_on_this_thread, start,
};
use super::storage::preallocator;
use super::storage::pulse::{Pulse, Pulsing};
use super::storage::snapshots::Snapshots;
use super::storage::wal::{OpenError, Wal};
use super::transport::GroupQueues;
use super::transport::peers::Peers;
use crate::apply::{ApplyLoop, replay};
use crate::codec::recording::format::Start;
use crate::handoff::{Sender, Watch, queue, watch};
use crate::host::admission::LogPosition;
use crate::host::metadata::Roster;
use crate::host::{self, Host, Input, Output, ReplicaEffects, Thread};
use crate::raft::{Bytes, Configuration, Durable, Limits, Node, SnapshotMeta};
use crate::replica::{Replica, Rules};
use crate::state_machine::{Response, StateMachine};

/// How many reads may wait for the event loop, and how many other requests. More are refused.
const WAITING_REQUESTS_MAX: usize = 1 << 14;

/// How many packets may wait for the event loop. The transport then stops reading.
const WAITING_PACKETS_MAX: usize = 1 << 13;

/// The capacity of queues that must lose nothing. The replica's limits bound what is in them.
const UNBOUNDED: usize = usize::MAX;

/// A group as it was read from its directory. Nothing runs yet.
pub(crate) struct Restored<D: Disk, R> {
    directory: Arc<D>,
    wal: Wal<Arc<D>>,
    durable: Durable<Bytes>,
    hint: AppliedHint<D::File>,
    stores: Arc<Stores>,
    store: StateMachine<SharedEngine>,
    writer: Option<Writer>,
    running: Running,
    roster: Roster,
    replica: (Replica<Bytes, Response, R>, ReplicaEffects),
}

/// A group whose workers run. Its host starts once the member is admitted.
pub(crate) struct Standby<R> {
    replica: (Replica<Bytes, Response, R>, ReplicaEffects),
    roster: Roster,
    channels: Channels,
    recorder: Recorder,
}

/// Ends the long work and the waits of the stores when the group is dropped.
struct Running(Arc<Monitor>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Opens the log, or creates it in a new directory.
pub(crate) fn open_log<D: Disk>(
    directory: &Arc<D>,
    settings: &Settings,
    is_new: bool,
) -> io::Result<(Wal<Arc<D>>, Durable<Bytes>)> {
    match Wal::open(Arc::clone(directory), settings.segment_bytes) {
        Ok((wal, durable)) => {
            let applied = applied_hint::Found::read(directory).in_log(wal.id());
            let (file, offset_bytes) = wal.end();
            applied_hint::is_reached(applied, &durable, file, offset_bytes)?;
            Ok((wal, durable))
        }
        Err(OpenError::Missing) if is_new => {
            let voters = settings.members.keys().copied().filter(|_| settings.is_founder);
            let configuration = Arc::new(Configuration::of_voters(voters));
            let snapshot = SnapshotMeta { configuration, ..SnapshotMeta::default() };
            let genesis = Durable { snapshot, ..Durable::empty() };
            Ok((Wal::create(Arc::clone(directory), random()?, &genesis, settings.segment_bytes)?, genesis))
        }
        Err(OpenError::Missing) => {
            Err(io::Error::other(format!("the write-ahead log is missing. {REPLACE}")))
        }
        Err(error) => Err(io::Error::other(error)),
    }
}

impl<D: Disk<File: Send> + Send + Sync + 'static, R: Rules> Restored<D, R> {
    /// Restores the store and the replica from the directory. A conversion takes long, so it has a thread of its own.
    pub(crate) async fn new(
        directory: Arc<D>,
        wal: Wal<Arc<D>>,
        durable: Durable<Bytes>,
        settings: &Settings,
        extras: &Extras,
    ) -> Result<Self, ServerError> {
        let (hint, applied) = AppliedHint::open(&directory, wal.id())?;
        let stores = Arc::new(Stores::new(AnyDisk::new(Arc::clone(&directory)), extras.engine, wal.id())?);
        let running = Running(Arc::clone(&stores.monitor));
        let quota_bytes = settings.quota_bytes;
        let restore = move || {
            let StoredEngine { engine, mut writer, .. } = start::open(&stores, &durable, quota_bytes)?;
            let mut store = StateMachine::open(engine);
            // Only a conversion replays more than fitted into memory before.
            let roster = replay(&mut store, &durable, applied, |engine| match &mut writer {
                Some(writer) if engine.unflushed_bytes() >= 4 * stores.options.unflushed_bytes_max() => {
                    stores
                        .monitor
                        .check_running()
                        .and_then(|()| writer.flush(engine, true))
                        .map_err(ServerError::from)
                }
                _ => Ok(()),
            })?;
            Ok::<_, ServerError>((stores, durable, store, writer, roster))
        };
        let (stores, durable, store, writer, roster) =
            tokio::task::spawn_blocking(restore).await.map_err(|_| ServerError::WorkerEnded)??;
        let id = settings.identity.member;
        let applied = store.applied().index;
        let replica = Replica::restore(id, Limits::default(), settings.snapshots, &durable, applied);
        Ok(Restored { directory, wal, durable, hint, stores, store, writer, running, roster, replica })
    }

    pub(crate) fn node(&self) -> &Node<Bytes, R> {
        self.replica.0.node()
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Starts the worker threads. Returns the group, a client of it, the transport's ends of its queues, and the
    /// guard of its directory.
    pub(crate) fn spawn(
        self,
        settings: &Settings,
        extras: &Extras,
        process: &Process,
        admission: Sender<admission::Command>,
        refusals: Watch<u64, Refusals>,
        admission_pulse: Arc<Pulse>,
    ) -> io::Result<(Standby<R>, Client, GroupQueues, Guard)> {
        let Restored {
            directory,
            mut wal,
            durable,
            hint,
            stores,
            mut store,
            writer,
            running,
            roster,
            replica,
        } = self;
        let node = replica.0.node();
        let applied = store.applied().index;
        let recorder = match &settings.recording {
            Some(recording) => {
                let start = Start::new(
                    now_us(),
                    node.id(),
                    (*node.limits(), settings.snapshots),
                    applied,
                    &host::recorded_effects(replica.1.clone()),
                );
                Recorder::begin(recording, start, durable, process.clone())?
            }
            None => Recorder::default(),
        };
        let archive = wal.open_archive()?;
        let weak_stores = Arc::downgrade(&stores);
        let timers = timers::TimerFile::open(&directory, wal.id());
        let (report, reports) = queue(UNBOUNDED);
        let guard = Guard::spawn(directory.tracker(), report.clone(), process)?;
        let pulses: [Arc<Pulse>; Thread::ALL.len()] = Default::default();
        let [log_pulse, apply_pulse, snapshot_pulse] = pulses.clone();
        let files =
            |pulse: &Arc<Pulse>| Snapshots::new(Arc::new(Pulsing(Arc::clone(&directory), Arc::clone(pulse))));
        let apply_files = files(&apply_pulse);
        let worker_files = files(&snapshot_pulse);
        drop(report.push(Input::StoreSize(store.engine().size_bytes())));
        store.take_report()?.into_iter().for_each(|machine| drop(report.push(Input::Machine(machine))));

        let (want_segment, wanted) = queue(1);
        want_segment.push(()).expect("the queue is empty");
        let (publish_space, has_space) = watch(0, true);
        let disk = Arc::clone(&directory);
        let segment_bytes = settings.segment_bytes;
        process.spawn("preallocator", move || {
            preallocator::run(&disk, segment_bytes, wanted, publish_space);
            Ok(())
        })?;

        let (log, writes) = queue(UNBOUNDED);
        let persisted = report.clone();
        let metrics = Arc::clone(&process.metrics);
        process.spawn("log", move || {
            Ok(log_writer::run(wal, writes, &persisted, &want_segment, &metrics, &log_pulse)?)
        })?;

        let (purged, purges) = queue(1);
        process.spawn("memory", move || {
            memory::run(purges);
            Ok(())
        })?;

        let (snapshots, jobs) = queue(UNBOUNDED);
        let finished = report.clone();
        let is_on_disk = extras.engine.is_on_disk();
        let counted = Arc::clone(&process.metrics);
        process.spawn("snapshots", move || {
            Ok(snapshot_worker::run(worker_files, is_on_disk, jobs, &finished, &purged, &counted.activity)?)
        })?;

        let monitor = Arc::clone(&stores.monitor);
        let source = Arc::<Source>::default();
        let (flushes, flush_jobs) = mpsc::channel();
        let (new_bases, bases) = queue(UNBOUNDED);
        let (defragment, defragments) = queue(WAITING_REQUESTS_MAX);
        if let Some(writer) = writer {
            let stores = Arc::clone(&stores);
            let source = Arc::clone(&source);
            let flusher = Flusher { stores, source, bases: new_bases, defragments };
            process.spawn("flush", move || Ok(flusher.run(writer, &flush_jobs)?))?;
        }

        let (copy, work) = queue(UNBOUNDED);
        let (fetch, fetches) = queue(UNBOUNDED);
        let (accepted, copies) = queue(UNBOUNDED);
        let of_copier = Arc::clone(&stores);
        let channels = copier::Channels { work, fetches: fetch.clone(), accepted, reports: report.clone() };
        process.spawn("copy", move || Ok(copier::run(of_copier, channels)?))?;

        let channels = StoreChannels { flushes, bases, copies, accepted: Vec::new() };
        let (apply, work) = queue(UNBOUNDED);
        let (views, view) = watch(applied, Arc::new(store.engine().clone()));
        let (rosters, latest_roster) = watch(applied, roster.clone());
        let files = apply_files;
        let jobs = snapshots.clone();
        let metrics = Arc::clone(&process.metrics);
        let apply_loop = ApplyLoop::new(store, roster.clone(), stores.options.flush_bytes());
        let applier = Applier {
            stores,
            channels,
            hint,
            files,
            views,
            rosters,
            jobs,
            report,
            pulse: Arc::clone(&apply_pulse),
            metrics,
            lease_count: apply_loop.machine().engine().lease_count(),
            begun: None,
            conversion: Default::default(),
        };
        process.spawn("apply", move || {
            report_reads_on_this_thread(apply_pulse);
            applier.run(apply_loop, work)
        })?;

        let (call, calls) = queue(WAITING_REQUESTS_MAX);
        let (read, reads) = queue(WAITING_REQUESTS_MAX);
        let (status, latest_status) = watch(0, Arc::new(RaftStatus::of(node)));
        let (stalls, latest_stalls) = watch(0, Vec::new());
        let client = Client {
            calls: call,
            reads: read,
            published: Arc::new(Published {
                view,
                roster: latest_roster,
                status: latest_status,
                stalls: latest_stalls,
                has_space: has_space.clone(),
                refusals,
                verdicts: Default::default(),
            }),
            store: Arc::new(StoreHandle { monitor, source, defragment, archive, stores: weak_stores }),
            config: Arc::new(Config {
                initial_members: if settings.is_founder { settings.members.clone() } else { BTreeMap::new() },
                timeouts: settings.pace,
                max_level: extras.max_level,
                is_sharded: extras.is_sharded,
                engine: extras.engine,
                quota: extras.quota(settings.quota_bytes),
            }),
            metrics: Arc::clone(&process.metrics),
        };

        let (incoming, packets) = queue(WAITING_PACKETS_MAX);
        let (peer_levels, named_levels) = queue(UNBOUNDED);
        let (new_queues, outgoing) = queue(UNBOUNDED);
        let (forwarded_changes, changes) = queue(WAITING_REQUESTS_MAX);
        let (position, leader_position) = watch(LogPosition::default(), ());
        let queues = GroupQueues { incoming, peer_levels, outgoing, changes, fetches, leader_position };
        let peers = Peers::new(new_queues);
        let channels = Channels {
            calls,
            reads,
            reports,
            packets,
            named_levels,
            has_space,
            pulses,
            admission_pulse,
            stalls,
            log,
            apply,
            snapshots,
            copy,
            fetches: fetch,
            running,
            admission,
            peers,
            forwarded_changes,
            status,
            position,
            timers,
            sample_slack: SAMPLE_INTERVAL.max(client.poll_interval(SAMPLE_INTERVAL) - SAMPLE_INTERVAL),
            heartbeat: client.config.timeouts.heartbeat,
            verdicts: client.published.verdicts.clone(),
            roster: client.published.roster.clone(),
            process: process.clone(),
        };
        Ok((Standby { replica, roster, channels, recorder }, client, queues, guard))
    }
}

impl<R: Rules> Standby<R> {
    /// Starts the host. From here on the member makes promises to its peers.
    pub(crate) fn start(self, config: host::Config, process: &Process) -> Driver<R> {
        let Standby { replica, roster, channels, recorder } = self;
        let mut output = Output { effects: Vec::new(), journal: recorder.is_on().then(Vec::new) };
        let config = host::Config { timers: channels.timers.saved.clone(), ..config };
        let (replica, effects) = replica;
        let host = Host::start(Duration::ZERO, config, replica, effects, roster, &mut output);
        Driver::new(host, output, channels, recorder, Arc::clone(&process.metrics))
    }
}
