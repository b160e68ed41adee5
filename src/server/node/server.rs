//! Runs a durable member: opens the data directory, gets admitted by the peers, and runs the Raft group.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::client::Client;
pub use super::error::ServerError;
use super::group::driver::Driver;
use super::group::guard::{CHECK_INTERVAL, Guard};
use super::group::{self, Restored};
use super::membership::admission::{self, AdmissionFiles, Command};
use super::membership::wait_for_removal;
use super::monitor::{event_log, verdict};
use super::process::{Event, Process};
use super::runtime::{next_tick, random};
pub use super::settings::{Extras, Keep, Settings};
use super::storage::disk::{Directory, Disk};
use super::storage::pulse::{Pulse, Pulsing};
use super::storage::{bootstrap, member_file};
use super::transport::{Context, Transport};
use crate::core::codec::kv::note;
use crate::core::host;
use crate::core::host::admission::LogPosition;
use crate::core::host::metadata::Roster;
use crate::core::machine::Level as FeatureLevel;
use crate::core::raft::{Bytes, Node, NodeId, Payload, Raft};
use crate::core::replica::Rules;
use crate::core::shard::served_slots;
use crate::server::handoff::{Receiver, Responder, Sender, answer, queue, watch};

/// How often the positions that peers have acknowledged are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a commit may wait for the next append. Timers fire up to a millisecond late.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// How long a stopping server waits for the error of a worker, and for its last save.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(1);

/// A member that has started and is ready to [`run`](Server::run). Tests replace `R` to inject a bug.
pub struct Server<R = Raft> {
    /// The handle for requests to this server.
    pub client: Client,
    group: Driver<R>,
    /// Without it, the event loop runs in the task of [`run`](Server::run).
    spawn: Option<Spawn<R>>,
    events: Receiver<Event>,
    admission: Sender<Command>,
    guard: Guard,
    withdrawals: Sender<Responder<()>>,
    /// How long a removed member keeps running, so that waiting clients get their replies.
    linger: Duration,
    /// The feature level at which an earlier run has left entries in the directory.
    earlier_level: Option<FeatureLevel>,
    /// A member has one verdict, which its first group keeps.
    has_verdict: bool,
}

/// Starts the task of an event loop. Dropping the set stops it.
type Spawn<R> = fn(Driver<R>) -> JoinSet<()>;

impl Server {
    /// Gives the event loop a task of its own, so that a turn polls nothing else. Other rules need not be `Send`, so they
    /// cannot have one.
    pub(crate) fn with_own_task(self) -> Server {
        Server { spawn: Some(|driver| JoinSet::from_iter([driver.run()])), ..self }
    }

    /// Makes this the replica of a data group, which the member's first group observes.
    pub(crate) fn without_verdict(self) -> Server {
        Server { has_verdict: false, ..self }
    }

    /// Opens or creates the data directory, starts the worker threads, and asks the peers for admission. Call
    /// [`run`](Server::run) next to serve requests.
    ///
    /// # Errors
    /// The directory is locked, corrupt or belongs to another member, or a peer refuses this member. Errors
    /// other than storage errors wrap a [`ServerError`].
    pub async fn start(settings: &Settings, transport: impl Transport) -> io::Result<Server> {
        Server::start_with(settings, &Extras::default(), transport).await
    }

    /// Like [`start`](Server::start), with further settings.
    ///
    /// # Errors
    /// See [`start`](Server::start).
    pub async fn start_with(
        settings: &Settings,
        extras: &Extras,
        transport: impl Transport,
    ) -> io::Result<Server> {
        Server::start_on_with(Directory::take(&settings.directory)?, settings, extras, transport).await
    }
}

impl<R: Rules> Server<R> {
    /// Like [`start`](Server::start), but stores the files on `disk` and ignores [`Settings::directory`].
    ///
    /// # Errors
    /// See [`start`](Server::start).
    pub async fn start_on<D>(disk: D, settings: &Settings, transport: impl Transport) -> io::Result<Server<R>>
    where
        D: Disk<File: Send> + Send + Sync + 'static,
    {
        Server::start_on_with(disk, settings, &Extras::default(), transport).await
    }

    /// Like [`start_on`](Server::start_on), with further settings.
    #[doc(hidden)]
    pub async fn start_on_with<D>(
        disk: D,
        settings: &Settings,
        extras: &Extras,
        transport: impl Transport,
    ) -> io::Result<Server<R>>
    where
        D: Disk<File: Send> + Send + Sync + 'static,
    {
        // Open the directory and begin an incarnation.
        let identity = settings.identity;
        let directory = Arc::new(disk);
        bootstrap::finish(&directory)?;
        let admission_pulse = Arc::<Pulse>::default();
        let watched = Pulsing(Arc::clone(&directory), Arc::clone(&admission_pulse));
        let found = member_file::open(&watched)?;
        // Another member's directory is refused before its log is opened.
        if let Some(found) = &found {
            identity.owns(&found.record)?;
        }
        let (wal, durable) = group::open_log(&directory, settings, found.is_none())?;
        let position = LogPosition::by(&durable);
        let stored_level = found.as_ref().map(|found| found.level);
        let (files, incarnation) = AdmissionFiles::begin(&watched, identity, found, random)?;
        let earlier_level = stored_level.filter(|_| incarnation.generation > 1 && position.last.0 > 0);
        let restored = Restored::<D, R>::new(directory, wal, durable, settings, extras).await?;
        let peers = peer_addresses(restored.node(), restored.roster(), settings, extras)?;

        // Start the threads. The transport needs the admission's thread for its handshakes.
        let (report, events) = queue(usize::MAX);
        let process = Process { events: report, metrics: Arc::default() };
        let (admission, commands) = queue(usize::MAX);
        let (publish_refusals, refusals) = watch(0, BTreeMap::new());
        let (standby, client, queues, guard) =
            restored.spawn(settings, extras, &process, admission.clone(), refusals, admission_pulse)?;
        let roster = client.published.roster.clone();
        let reporter = process.clone();
        process
            .spawn("admission", move || Ok(files.run(commands, &roster, &reporter, publish_refusals)?))?;

        // Ask the peers for admission. The group starts only after that, so a member that is refused here never votes.
        let (withdrawals, asked_withdrawals) = queue(1);
        let context = Context {
            identity,
            incarnation,
            position,
            advertised: settings.note.told.clone(),
            peers,
            connect_timeout: settings.pace.election,
            queues,
            client: client.clone(),
            admission: admission.clone(),
            withdrawals: asked_withdrawals,
            process: process.clone(),
        };
        transport.try_connect(context).await?;
        admission::ask(&admission, Command::Confirm).await.ok_or(ServerError::WorkerEnded)?;

        let config = host_config(settings, extras, &client, incarnation.generation)?;
        let group = standby.start(config, &process);
        client.metrics().health.lock().peer_address.clone_from(&settings.note.told);
        Ok(Server {
            client,
            group,
            spawn: None,
            events,
            admission,
            guard,
            withdrawals,
            linger: settings.pace.election,
            earlier_level,
            has_verdict: true,
        })
    }

    /// Like [`try_run`](Server::try_run), but returns the error as a message, or `None` after a requested
    /// stop.
    pub async fn run(
        self,
        tell: impl Fn(Level, &str),
        is_to_stop: impl Future<Output = ()>,
    ) -> Option<String> {
        self.try_run(tell, is_to_stop).await.err().map(|error| error.to_string())
    }

    /// Serves requests until `shutdown` completes. Passes log messages to `log`.
    ///
    /// # Errors
    /// The server stopped by itself, for example because the disk failed or the member was removed.
    pub async fn try_run(
        self,
        log: impl Fn(Level, &str),
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServerError> {
        let Server {
            client,
            group,
            spawn,
            mut events,
            admission,
            guard,
            withdrawals,
            linger,
            earlier_level,
            has_verdict,
        } = self;
        let (mut task, driver) = match spawn {
            Some(spawn) => (spawn(group), None),
            None => (JoinSet::new(), Some(group)),
        };
        let group = async {
            if let Some(driver) = driver {
                driver.run().await;
            } else if let Some(Err(error)) = task.join_next().await
                && let Ok(panic) = error.try_into_panic()
            {
                resume_unwind(panic);
            }
        };
        let ended = tokio::select! {
            () = shutdown => Ok(()),
            // The worker whose end the group noticed reports why.
            () = group => {
                let error = timeout(SHUTDOWN_WAIT, handle_events(&mut events, &log, linger, &admission)).await;
                Err(error.unwrap_or(ServerError::WorkerEnded))
            }
            error = handle_events(&mut events, &log, linger, &admission) => Err(error),
            never = client.follow_memory_limit() => never,
            never = client.follow_with_cache(&log) => never,
            never = event_log::watch(&client, &log) => never,
            never = verdict::watch(&client, &log), if has_verdict => never,
            never = guard.run(client.poll_interval(CHECK_INTERVAL)) => never,
            never = follow_level(&client, earlier_level, &admission, &log) => never,
            never = client.keep_catching_up() => never,
            never = save_positions(&admission) => never,
            () = wait_for_removal(&client.published.roster, client.raft_status().id) => {
                sleep(linger).await;
                Err(ServerError::Removed)
            }
        };
        task.shutdown().await;
        // The group has stopped, so nothing relies on what peers acknowledge after this.
        drop(timeout(SHUTDOWN_WAIT, admission::ask(&admission, Command::SavePositions)).await);
        if let Err(ServerError::Refused { .. }) = ended {
            let (done, withdrawn) = answer();
            if withdrawals.push(done).is_ok() {
                withdrawn.await.ok();
            }
        }
        ended
    }
}

/// The configuration of the host for this generation of the member.
fn host_config(
    settings: &Settings,
    extras: &Extras,
    client: &Client,
    generation: u64,
) -> io::Result<host::Config> {
    let mut config = host::Config::new(settings.pace, generation, random()?, settings.note.clone());
    config.initial_members = BTreeMap::clone(&client.config.initial_members);
    config.max_level = extras.max_level;
    config.is_on_disk = extras.engine.is_on_disk();
    config.is_spare = extras.is_spare;
    config.is_sharded = extras.is_sharded;
    config.archive_bytes = extras.archive_bytes;
    config.commit_delay = COMMIT_DELAY;
    config.region.clone_from(&extras.region);
    let bounds = client.config.quota.sizing().bounds();
    config.retention = bounds.retention;
    config.capacity = bounds.capacity;
    config.thresholds = bounds.thresholds;
    Ok(config)
}

/// Handles events until one stops the server.
async fn handle_events(
    events: &mut Receiver<Event>,
    log: &impl Fn(Level, &str),
    linger: Duration,
    admission: &Sender<Command>,
) -> ServerError {
    let mut batch = Vec::new();
    while events.take(&mut batch).await.is_ok() {
        for event in batch.drain(..) {
            match event {
                Event::Warning(warning) => log(Level::WARN, &warning),
                Event::OtherCluster(peer, is_there) => {
                    drop(admission.push(Command::OtherCluster(peer, is_there)))
                }
                Event::Stop(error) => {
                    match error {
                        // If the disk fails meanwhile, the member is refused all the same.
                        ServerError::Refused { .. } => _ = admission::ask(admission, Command::Withdraw).await,
                        ServerError::RemovedAtPeer(_) => sleep(linger).await,
                        _ => {}
                    }
                    return error;
                }
            }
        }
    }
    ServerError::WorkerEnded
}

/// Marks the data directory whenever the level rises, and logs it. A sharded cluster begins at level 2, and its data
/// groups follow the meta group.
async fn follow_level<N>(
    client: &Client,
    earlier_level: Option<FeatureLevel>,
    admission: &Sender<Command>,
    log: &impl Fn(Level, &str),
) -> N {
    let at_start = client.level();
    let mut awaited = Some(FeatureLevel::HISTORY);
    while let Some(next) = awaited
        && let Some(level) = client.reached_level(next).await
    {
        awaited = FeatureLevel::new(level.number() + 1);
        drop(admission.push(Command::Raise(level)));
        if level > client.config.max_level && served_slots(&client.view()) == Ok(None) {
            log(
                Level::WARN,
                &format!("--max-level has no effect: the cluster is already at feature level {level}"),
            );
        } else if level > at_start && !client.config.is_sharded {
            let news = match level {
                FeatureLevel::HISTORY => ": history, watches and leases are on",
                // A new member has no release to return to, and a restart only replays the rise.
                _ if earlier_level.is_none_or(|earlier| earlier >= level) => "",
                FeatureLevel::QUEUES => {
                    ": stores on disk keep large values apart, and no member can roll back to release 0.1.1"
                }
                _ => ": no member can roll back to release 0.1.2 or an earlier one",
            };
            log(Level::INFO, &format!("the cluster is at feature level {level}{news}"));
        }
    }
    pending().await
}

async fn save_positions<N>(admission: &Sender<Command>) -> N {
    loop {
        next_tick(SAVE_INTERVAL).await;
        admission::ask(admission, Command::SavePositions).await;
    }
}

/// The addresses of the peers according to the log, committed or not, and to the settings.
///
/// # Errors
/// The log gives this member another name than the settings do.
fn peer_addresses(
    node: &Node<Bytes, impl Rules>,
    roster: &Roster,
    settings: &Settings,
    extras: &Extras,
) -> io::Result<BTreeMap<NodeId, Vec<String>>> {
    let id = node.id();
    let mut known = roster.clone();
    let edits = node.log().entries().filter_map(|entry| match &entry.payload {
        Payload::Command(command) => note(command),
        Payload::Noop | Payload::Configuration(_) => None,
    });
    edits.for_each(|edit| known.members.set(edit.member, edit.note));
    known.configuration = node.configuration().clone();
    // The name of another member shows a mixed-up directory. In a sharded cluster, names tie replicas to their members.
    let is_name_taken = known.list(&BTreeMap::new()).iter().any(|it| it.note.name == settings.note.name);
    let may_rename = extras.allows_new_name && !extras.is_sharded && !is_name_taken;
    let logged_name = known.note(id).map(|own| own.name).filter(|_| !may_rename);
    if let Some(name) = logged_name.filter(|name| !name.is_empty() && *name != settings.note.name) {
        let reason = format!(
            "the data directory belongs to member {name} ({id:x}), not to {}: check --name and \
             --data-dir",
            settings.note.name
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let listed = known.list(&settings.members).into_iter().map(|member| (member.id, member.note));
    let configured = settings.members.iter().map(|(member, metadata)| (*member, metadata.clone()));
    let configured = configured.filter(|(member, _)| !roster.has_lost(*member));
    let mut peers: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    for (member, metadata) in listed.chain(configured).filter(|(member, _)| *member != id) {
        let addresses = peers.entry(member).or_default();
        addresses.extend(settings.addresses.get(&metadata.name).cloned());
        addresses.extend(metadata.peer_urls);
    }
    Ok(peers)
}
