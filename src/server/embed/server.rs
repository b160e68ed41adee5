//! Assembles a member from its plan, and runs it until it stops.
//!
//! The caller dedicates a thread with a [runtime](crate::server::node::runtime) to this. That thread runs the event loop of
//! each group, serves the peers and accepts clients. The member's tasks end with the runtime, and its other threads
//! end when their queues close.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::client::Pipe;
use super::directory;
use super::error::ServeError;
use super::listen::SocketFile;
use super::plan::{Plan, TRANSFER_ELECTIONS};
use super::sockets::{ClientSocket, bind_clients, bind_peers};
use super::stage::{Stage, answer_with_stage};
use super::urls::ClientUrl;
use crate::core::raft::Raft;
use crate::core::replica::Rules;
use crate::server::api::{self, Api, EtcdSnapshots, Observers, Workers};
use crate::server::node::client::Client;
use crate::server::node::client::removal::Remover;
use crate::server::node::disk::{Directory, Disk};
use crate::server::node::integrity::Checker;
use crate::server::node::monitor::verdict::Reader;
use crate::server::node::server::Server as Group;
use crate::server::node::shards::{Launcher, Shards};
use crate::server::node::storage::engine::forbid_reads_on_this_thread;
use crate::server::node::tcp::{Admitted, Dialers, PeerPort};
use crate::server::proto::dkv::Verdict;
use crate::server::tls::expiry;

const READY_RETRY: Duration = Duration::from_millis(50);

/// How many connections for routed requests may wait to be served.
const WAITING_CALLERS_MAX: usize = 128;

/// How a member is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Transfer leadership and answer open requests first.
    Graceful,
    Immediate,
}

/// A member that accepts clients, and answers them once it [runs](Server::run). Tests replace `R` to inject a bug.
pub(crate) struct Server<R> {
    plan: Plan,
    api: Arc<Api>,
    /// The only Raft group, or the meta group of a sharded cluster.
    first_group: Group<R>,
    shards: Option<Arc<Shards>>,
    port: PeerPort,
    routed_calls: mpsc::Receiver<Admitted>,
    /// The workers outlive the listeners, so that a stopping member can answer its open requests.
    workers: Arc<Workers>,
    _socket_files: Vec<SocketFile>,
    _expiry_watch: std::sync::mpsc::Sender<()>,
}

/// What a supervisor needs to follow a running member from another thread.
#[derive(Clone)]
pub(crate) struct Replicas {
    pub(crate) cluster: u64,
    pub(crate) first: Client,
    pub(crate) shards: Option<Arc<Shards>>,
    /// The peer addresses in the settings, by name.
    pub(crate) addresses: BTreeMap<String, String>,
    pub(crate) verdict: watch::Receiver<Verdict>,
}

impl Server<Raft> {
    /// Gives the event loop a task of its own.
    pub(crate) fn with_own_task(self) -> Server<Raft> {
        Server { first_group: self.first_group.with_own_task(), ..self }
    }
}

impl<R: Rules> Server<R> {
    /// Starts a member. `disk` gets the locked data directory before any other thread does, and may wrap it.
    pub(crate) async fn start<D>(
        mut plan: Plan,
        disk: impl FnOnce(Directory) -> D,
        stage: watch::Sender<Stage>,
    ) -> Result<Server<R>, ServeError>
    where
        D: Disk<File: Send> + Send + Sync + 'static,
    {
        // This comes first, because the replay of the log already needs the memory.
        tracing::info!("{}", plan.describe_memory());
        let expiry_watch =
            expiry::watch(plan.config.credentials.link_files()).map_err(ServeError::Runtime)?;
        let workers = Arc::new(Workers::start(plan.config.api.threads()).map_err(ServeError::Workers)?);
        let peer_listener = bind_peers(&mut plan).await?;
        let sockets = bind_clients(&mut plan).await?;
        stage.send_replace(Stage::first(&plan));
        let starting_ports =
            answer_with_stage(&sockets, stage.subscribe(), &workers).map_err(ServeError::Runtime)?;
        let (directory, tokens) = directory::open(&mut plan, &peer_listener).await?;
        stage.send_replace(Stage::Loading);

        let Plan { settings, extras, links, peers, .. } = &plan;
        let (callers, routed_calls) = mpsc::channel(WAITING_CALLERS_MAX);
        let port = PeerPort::new(peer_listener, links.clone(), extras.is_sharded.then_some(callers))
            .with_seeds(peers.joining.as_ref().map_or(&[], |joining| &joining.seeds))
            .with_tokens(tokens);
        let dialers = &port.dialers;
        let first_group = Group::start_on_with(disk(directory), settings, extras, port.transport())
            .await
            .map_err(|source| ServeError::Open { directory: settings.directory.clone(), source })?;
        let client = &first_group.client;
        let cluster = settings.identity.cluster;
        directory::check_mark(&plan, client)?;
        directory::remember_peers(settings);
        let shards = extras.is_sharded.then(|| Shards::new(client.clone(), cluster, dialers.clone()));
        let shards = shards.transpose().map_err(ServeError::Runtime)?;
        if let Some(shards) = &shards {
            port.remover.set_groups(Arc::downgrade(shards));
        }
        let checks = plan.config.corruption.checks();
        Checker { checks, first: client.clone(), shards: shards.clone(), dialers: dialers.clone(), cluster }
            .start();

        let api = Arc::new(new_api(&plan, client.clone(), shards.clone(), dialers, &workers));
        forbid_reads_on_this_thread();
        api.start_backstop().map_err(ServeError::Runtime)?;
        api.start_backups(&workers);
        drop(starting_ports);
        let socket_files = accept_clients(sockets, &api, &workers);
        Ok(Server {
            plan,
            api,
            first_group,
            shards,
            port,
            routed_calls,
            workers,
            _socket_files: socket_files,
            _expiry_watch: expiry_watch,
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.plan.name()
    }

    /// The middle of the startup line. Supervisors and scripts wait for these words.
    pub(crate) fn describe(&self) -> String {
        let clients = Vec::from_iter(self.plan.clients.listen.iter().map(ClientUrl::short)).join(",");
        format!("serves clients on {clients}, data directory {}", self.plan.settings.directory.display())
    }

    /// Completes when each Raft group on this member has served a linearizable read.
    pub(crate) fn ready(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let client = self.first_group.client.clone();
        let shards = self.shards.clone();
        Box::pin(async move {
            while read_each_group(&client, shards.as_deref()).await.is_none() {
                sleep(READY_RETRY).await;
            }
        })
    }

    pub(crate) fn replicas(&self) -> Replicas {
        Replicas {
            cluster: self.plan.settings.identity.cluster,
            first: self.first_group.client.clone(),
            shards: self.shards.clone(),
            addresses: self.plan.settings.addresses.clone(),
            verdict: self.verdict(),
        }
    }

    /// The verdict as anyone may read it. It changes when its summary does.
    pub(crate) fn verdict(&self) -> watch::Receiver<Verdict> {
        let client = &self.first_group.client;
        // The first observation publishes the first verdict.
        client.verdict(Reader::Anyone);
        client.metrics().health.public.subscribe()
    }

    /// What it takes to list and to remove members.
    pub(crate) fn membership(&self) -> (Client, Remover) {
        (self.first_group.client.clone(), self.port.remover.clone())
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.first_group.client.raft_status().configuration.members().count() > 1
    }

    /// Serves a client within the process too, and returns its end of the connection.
    pub(super) fn open_pipe(&self) -> Pipe {
        Pipe::serve(&self.api, &self.workers)
    }

    /// Has a strong reference for each worker thread that may still hold client connections.
    pub(super) fn running_workers(&self) -> Weak<()> {
        self.workers.running.clone()
    }

    /// Serves until `stop` completes or a group fails. All groups stop together.
    pub(crate) async fn run(self, stop: impl Future<Output = Stop>) -> Result<(), ServeError> {
        let Plan { settings, extras, config, observers, .. } = self.plan;
        let client = self.first_group.client.clone();
        let election = settings.pace.election;
        let _observers = StopObservers(observers);
        let (stopping, mut stopped) = watch::channel(false);
        let requested = async {
            if stop.await == Stop::Graceful {
                transfer_leadership(&client, self.shards.as_deref(), TRANSFER_ELECTIONS * election).await;
                drop(timeout(election, self.api.close()).await);
            }
        };
        let shutdown = async {
            tokio::select! {
                () = requested => {}
                _ = stopped.changed() => {}
            }
        };
        // These two futures are large. Without the boxes, a debug build copies them through every caller's frame, and
        // overflows a thread's stack of 2 MiB.
        let first_group = async {
            let outcome = Box::pin(self.first_group.try_run(log, shutdown)).await;
            stopping.send_replace(true);
            outcome.map_err(ServeError::Stopped)
        };
        let data_groups = async {
            let Some(shards) = self.shards.clone() else { return Ok(()) };
            let initial_groups = config.shards.filter(|_| settings.is_founder);
            let launcher = Launcher {
                settings,
                extras,
                port: self.port,
                initial_groups,
                log,
                stop: stopping.subscribe(),
            };
            let outcome = Box::pin(shards.run(launcher, self.routed_calls)).await;
            stopping.send_replace(true);
            outcome.map_err(ServeError::GroupStopped)
        };
        let (first, others) = tokio::join!(biased; first_group, data_groups);
        first.and(others)
    }
}

/// Flushes the audit log and the spans when the member ends, even if a panic ends it.
struct StopObservers(Arc<Observers>);

impl Drop for StopObservers {
    fn drop(&mut self) {
        self.0.stop();
    }
}

fn new_api(
    plan: &Plan,
    client: Client,
    shards: Option<Arc<Shards>>,
    dialers: &Dialers,
    workers: &Workers,
) -> Api {
    let cache_bytes = plan.extras.memory.plan().cache_bytes() / 2;
    let etcd_snapshots = || Arc::new(EtcdSnapshots::new(plan.settings.directory.clone(), cache_bytes));
    let options = api::Options {
        etcd_snapshots: plan.config.records.sends_etcd_snapshots().then(etcd_snapshots),
        shards,
        links: Some(plan.links.clone()),
        dialers: Some(dialers.clone()),
        credentials: plan.credentials.clone(),
        link_access: plan.link_access.clone(),
        takeover_access: plan.takeover_access.clone(),
        directory: plan.settings.directory.clone(),
        observers: Arc::clone(&plan.observers),
        backups: plan.backups.clone(),
        worker_descriptors: workers.descriptors(),
        checks: plan.config.corruption.checks(),
        progress_interval: plan.config.history.progress_interval(),
        ..plan.config.api.clone().options()
    };
    Api::with_options(client, plan.settings.identity.cluster, options)
}

fn accept_clients(sockets: Vec<ClientSocket>, api: &Arc<Api>, workers: &Arc<Workers>) -> Vec<SocketFile> {
    let mut files = Vec::new();
    for ClientSocket { listener, credentials, service, file } in sockets {
        tokio::spawn(api::serve_on(
            listener,
            credentials,
            service,
            Arc::clone(api),
            Some(Arc::clone(workers)),
        ));
        files.extend(file);
    }
    files
}

async fn read_each_group(first: &Client, shards: Option<&Shards>) -> Option<()> {
    first.catch_up().await.ok()?;
    let Some(shards) = shards else { return Some(()) };
    for group in Vec::from_iter(shards.map()?.groups_at(first.raft_status().id)) {
        shards.replica(group)?.catch_up().await.ok()?;
    }
    Some(())
}

async fn transfer_leadership(first: &Client, shards: Option<&Shards>, within: Duration) {
    match shards {
        Some(shards) => _ = tokio::join!(first.resign(within), shards.resign(within)),
        None => first.resign(within).await,
    }
}

fn log(level: Level, line: &str) {
    match level {
        Level::INFO => tracing::info!("{line}"),
        _ => tracing::warn!("{line}"),
    }
}
