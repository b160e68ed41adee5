//! One Raft group on this machine: its [event loop](driver) and its worker threads.
//!
//! ```text
//!   Client ──► driver ──► log_writer ──► wal          term, vote and entries
//!               │  ▲           └──► preallocator      the next WAL segment
//!               │  ├──── apply ──► engine             the state machine and its views
//!               │  │       └──► flusher ──► store     for an engine on disk
//!               │  ├──── copier                       a copy of the leader's store
//!               │  └──── snapshot_worker              snapshot files
//!               ├──► recorder                         the replica's inputs, if asked for
//!               └──► transport                        packets to peers
//! ```
//!
//! Everything here exists once per group. What a process has once is in [`Process`]. [`workers`] starts the threads.
//!
//! The *roster* is the configuration and the members' metadata as of the last applied entry. The *conversion* moves the
//! large values of a store from below feature level 3 out of its index rows, in steps.

mod apply;
mod clock;
mod conversion;
mod copier;
pub(crate) mod driver;
mod flusher;
pub(super) mod guard;
mod log_writer;
mod snapshot_worker;
mod timers;
mod workers;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use self::driver::{Channels, Driver, SAMPLE_INTERVAL};
use self::guard::Guard;
use self::workers::Storage;
use super::client::freshness::Freshness;
use super::client::published::Published;
use super::client::{Client, Config, RaftStatus};
use super::error::ServerError;
use super::membership::admission::{self, Refusals};
use super::process::Process;
use super::quota::Quota;
use super::recorder::{Recorder, now_us};
use super::runtime::random;
use super::settings::{Extras, Settings};
use super::storage::applied_hint::{self, AppliedHint};
use super::storage::corruption::REPLACE_OR_SALVAGE;
use super::storage::disk::Disk;
use super::storage::disk::any::AnyDisk;
use super::storage::engine::{Monitor, Replayed, Stores, replay_log};
use super::storage::pulse::Pulse;
use super::storage::wal::{OpenError, Wal};
use super::transport::GroupQueues;
use super::transport::peers::Peers;
use crate::core::codec::recording::format::Start;
use crate::core::host::admission::LogPosition;
use crate::core::host::metadata::Roster;
use crate::core::host::{self, Host, Output, ReplicaEffects};
use crate::core::raft::{Bytes, Durable, Index, Limits, Node};
use crate::core::replica::{Replica, Rules};
use crate::core::requests::freshness::Tracker;
use crate::core::state_machine::Response;
use crate::core::storage::directory::genesis;
use crate::server::handoff::{Sender, Watch, queue, watch};

/// How many reads may wait for the event loop, and how many other requests. More are refused.
const WAITING_REQUESTS_MAX: usize = 1 << 14;

/// How many packets may wait for the event loop. The transport then stops reading.
const WAITING_PACKETS_MAX: usize = 1 << 13;

/// The capacity of queues that must lose nothing. The replica's limits bound what is in them.
const UNBOUNDED: usize = usize::MAX;

/// A group as it was read from its directory. Nothing runs yet.
pub(crate) struct Restored<D: Disk, R> {
    storage: Storage<D>,
    durable: Durable<Bytes>,
    running: Running,
    roster: Roster,
    replica: Replica<Bytes, Response, R>,
    /// The effects of restoring the replica, which the host carries out when it starts.
    effects: ReplicaEffects,
}

/// A group whose workers run. Its host starts once the member is admitted.
pub(crate) struct Standby<R> {
    replica: Replica<Bytes, Response, R>,
    effects: ReplicaEffects,
    roster: Roster,
    channels: Channels,
    recorder: Recorder,
}

/// Ends the long work and the waits of the stores when the group is dropped.
struct Running {
    monitor: Arc<Monitor>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.monitor.stop();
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
            applied_hint::check_log(directory, &wal, &durable)?;
            Ok((wal, durable))
        }
        Err(OpenError::Missing) => {
            let genesis = genesis(!is_new, settings.is_founder, settings.members.keys().copied())
                .ok_or_else(|| {
                    io::Error::other(format!("the write-ahead log is missing. {REPLACE_OR_SALVAGE}"))
                })?;
            let wal = Wal::create(Arc::clone(directory), random()?, &genesis, settings.segment_bytes)?;
            Ok((wal, genesis))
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
        let running = Running { monitor: Arc::clone(&stores.monitor) };

        let quota_bytes = settings.quota_bytes;
        let restore = move || {
            let Replayed { store, writer, roster } = replay_log(&stores, &durable, applied, quota_bytes)?;
            Ok::<_, ServerError>((stores, durable, store, writer, roster))
        };
        let (stores, durable, store, writer, roster) =
            tokio::task::spawn_blocking(restore).await.map_err(|_| ServerError::WorkerEnded)??;

        let id = settings.identity.member;
        let applied = store.applied().index;
        let (replica, effects) =
            Replica::restore(id, Limits::default(), settings.snapshots, &durable, applied);
        let storage = Storage { directory, wal, hint, stores, store, writer };
        Ok(Restored { storage, durable, running, roster, replica, effects })
    }

    pub(crate) fn node(&self) -> &Node<Bytes, R> {
        self.replica.node()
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
        let Restored { storage, durable, running, roster, replica, effects } = self;
        let applied = storage.store.applied().index;
        let freshness = Arc::new(Freshness::new(&durable, applied, settings.pace.election));
        let recorder = start_recorder(replica.node(), &effects, durable, applied, settings, process)?;
        let workers = workers::start(storage, &roster, settings, extras, process)?;

        // Clients send requests to the event loop, and read what it and the workers publish.
        let (calls_to_driver, calls_from_clients) = queue(WAITING_REQUESTS_MAX);
        let (reads_to_driver, reads_from_clients) = queue(WAITING_REQUESTS_MAX);
        let (publish_status, status) = watch(0, Arc::new(RaftStatus::of(replica.node())));
        let (publish_stalls, stalls) = watch(0, Vec::new());
        let client = Client {
            calls: calls_to_driver,
            reads: reads_to_driver,
            published: Arc::new(Published {
                view: workers.view,
                roster: workers.roster,
                account_versions: workers.account_versions,
                freshness: Arc::clone(&freshness),
                status,
                stalls,
                has_space: workers.has_space.clone(),
                refusals,
                verdicts: Default::default(),
            }),
            store: Arc::new(workers.store),
            config: Arc::new(client_config(settings, extras, &roster)),
            metrics: Arc::clone(&process.metrics),
        };

        // The transport carries everything between the event loop and the peers.
        let (packets_to_driver, packets_from_peers) = queue(WAITING_PACKETS_MAX);
        let (levels_to_driver, levels_from_peers) = queue(UNBOUNDED);
        let (queues_to_transport, queues_from_driver) = queue(UNBOUNDED);
        let (changes_to_transport, changes_from_driver) = queue(WAITING_REQUESTS_MAX);
        let (publish_position, leader_position) = watch(LogPosition::default(), ());
        let queues = GroupQueues {
            incoming: packets_to_driver,
            peer_levels: levels_to_driver,
            outgoing: queues_from_driver,
            changes: changes_from_driver,
            fetches: workers.fetches_from_group,
            leader_position,
        };

        let queue_bytes = extras.memory.plan().shared_among(extras.engine.groups).queue_bytes();

        // The event loop gets the other end of each channel.
        let channels = Channels {
            calls_from_clients,
            reads_from_clients,
            from_workers: workers.from_workers,
            packets_from_peers,
            levels_from_peers,
            has_space: workers.has_space,
            pulses: workers.pulses,
            admission_pulse,
            publish_stalls,
            to_log: workers.to_log,
            to_applier: workers.to_applier,
            to_snapshots: workers.to_snapshots,
            to_copier: workers.to_copier,
            fetches_to_transport: workers.fetches_to_transport,
            running,
            to_admission: admission,
            peers: Peers::new(queues_to_transport, queue_bytes),
            changes_to_transport,
            publish_status,
            publish_position,
            freshness,
            tracker: Tracker::new(settings.pace.election),
            timers: workers.timers,
            sample_slack: SAMPLE_INTERVAL.max(client.poll_interval(SAMPLE_INTERVAL) - SAMPLE_INTERVAL),
            heartbeat: client.config.timeouts.heartbeat,
            verdicts: client.published.verdicts.clone(),
            roster: client.published.roster.clone(),
            quota: Arc::clone(&client.config.quota),
            process: process.clone(),
        };
        Ok((Standby { replica, effects, roster, channels, recorder }, client, queues, workers.guard))
    }
}

/// Starts the thread that records the replica's inputs, if the settings ask for a recording. The recording begins with
/// the state from which the replica was restored, so that a replay can restore it too.
fn start_recorder<R: Rules>(
    node: &Node<Bytes, R>,
    effects: &ReplicaEffects,
    durable: Durable<Bytes>,
    applied: Index,
    settings: &Settings,
    process: &Process,
) -> io::Result<Recorder> {
    let Some(recording) = &settings.recording else { return Ok(Recorder::default()) };
    let limits = (*node.limits(), settings.snapshots);
    let start = Start::new(now_us(), node.id(), limits, applied, &host::recorded_effects(effects.clone()));
    Recorder::begin(recording, start, durable, process.clone())
}

/// The settings that the group's clients need.
fn client_config(settings: &Settings, extras: &Extras, roster: &Roster) -> Config {
    Config {
        initial_members: if settings.is_founder { settings.members.clone() } else { BTreeMap::new() },
        timeouts: settings.pace,
        max_level: extras.max_level,
        is_sharded: extras.is_sharded,
        engine: extras.engine,
        quota: Arc::new(Quota::new(extras.sizing(settings, roster))),
        memory: Arc::clone(&extras.memory),
        has_default_cache: extras.has_default_cache,
        range_deletes: Default::default(),
    }
}

impl<R: Rules> Standby<R> {
    /// Starts the host. From here on the member makes promises to its peers.
    pub(crate) fn start(self, config: host::Config, process: &Process) -> Driver<R> {
        let Standby { replica, effects, roster, channels, recorder } = self;
        let mut output = Output { effects: Vec::new(), journal: recorder.is_on().then(Vec::new) };
        let config = host::Config { timers: channels.timers.saved.clone(), ..config };
        let host = Host::start(Duration::ZERO, config, replica, effects, roster, &mut output);
        Driver::new(host, output, channels, recorder, Arc::clone(&process.metrics))
    }
}
