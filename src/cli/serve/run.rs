//! Starts a member from its validated configuration, and runs it until it stops.

use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::Level;

use super::Plan;
use crate::api::{self, Api, Listener, Service, Workers};
use crate::cli::print;
use crate::cli::service::{self, Signals, Stop};
use crate::cli::settings::Program;
use crate::embed::force;
use crate::embed::join::{self, Joining};
use crate::embed::listen::listen_unix;
use crate::embed::ports::Ports;
use crate::embed::recover::RecoverError;
use crate::embed::urls::ClientUrl;
use crate::kv::{Revision, View};
use crate::node::client::Client;
use crate::node::disk::{Directory, Disk};
use crate::node::founding;
use crate::node::integrity::Checker;
use crate::node::links::Links;
use crate::node::member::Record;
use crate::node::server::{Server, ServerError, Settings};
use crate::node::shards::{GroupError, Launcher, Shards};
use crate::node::storage::engine::forbid_reads_on_this_thread;
use crate::node::storage::layout::GROUPS;
use crate::node::tcp::PeerPort;
use crate::node::transport::rpc::{Introduction, JoinError, introduce};
use crate::replica::Rules;
use crate::shard::read_map;
use crate::tools::supervisor::Event;

/// How many election timeouts a stopping leader spends on transferring leadership.
pub(super) const TRANSFER_ELECTIONS: u32 = 3;

/// How long a stopping member waits for standard output to accept its startup line.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

const READY_RETRY: Duration = Duration::from_millis(50);

/// How many connections for routed requests may wait to be served.
const WAITING_CALLERS_MAX: usize = 128;

/// Why a member cannot start or continue. The exit status is [`FAILED`].
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("cannot start the worker threads: {0}")]
    Workers(io::Error),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error("{}: {source}", directory.display())]
    Open { directory: PathBuf, source: io::Error },
    #[error("{} is not a dkv data directory (it contains {file:?}): set --data-dir to an empty or new \
             directory", directory.display())]
    ForeignDirectory { directory: PathBuf, file: String },
    #[error("{} belongs to a cluster with several members: pass --initial-cluster or --join, as at the first start", .0.display())]
    MissingInitialCluster(PathBuf),
    #[error("{}: {name} cannot join through any member in --initial-cluster: {reasons}", directory.display())]
    Join { directory: PathBuf, name: String, reasons: JoinError },
    #[error("{}: {source}", directory.display())]
    Enter { directory: PathBuf, source: join::JoinError },
    #[error("{}: --force-new-cluster: {source}", directory.display())]
    Force { directory: PathBuf, source: RecoverError },
    #[error("stopping: {0}")]
    Stopped(ServerError),
    #[error("stopping: {0}")]
    GroupStopped(GroupError),
    #[error("{}: the cluster is not sharded, so omit --shards. To shard its keys, restore a backup with \
             `dkv snapshot restore --shards`", .0.display())]
    NotSharded(PathBuf),
    #[error("{} is missing, and with it this member's replicas: put it back, or create it empty and move the \
             replicas to other members", .0.display())]
    MissingGroups(PathBuf),
    #[error("{} marks a sharded cluster, but this member's cluster is not sharded: move it away", .0.display())]
    StrayGroups(PathBuf),
}

/// Determines the member's identity. The data directory decides if it has one. Otherwise the member bootstraps
/// a cluster, or gets its identity from the cluster that it joins. Returns whether that cluster is sharded.
async fn resolve_identity(
    settings: &mut Settings,
    (links, listener): (&Links, &TcpListener),
    disk: &Directory,
    (is_alone, shards, joining): (bool, Option<u16>, Option<&Joining>),
) -> Result<bool, ServeError> {
    let directory = settings.directory.clone();
    let failed = |source| ServeError::Open { directory: directory.clone(), source };
    let record = Record::read(disk).map_err(failed)?;
    if let Some(Record { identity, others, .. }) = record {
        // Without --initial-cluster, this member would advertise the default peer address.
        let has_others = others.keys().any(|other| *other != identity.member);
        if is_alone && has_others && identity != settings.identity {
            return Err(ServeError::MissingInitialCluster(directory));
        }
        // The members that are listed now may be others than those with which it began.
        settings.is_founder &= identity == settings.identity;
        settings.identity = identity;
        if let Some(joining) = joining {
            joining.resume(settings, links, disk).await.map_err(failed)?;
        }
        return Ok(directory.join(GROUPS).is_dir());
    }
    if settings.is_founder {
        return Ok(shards.is_some());
    } else if let Some(joining) = joining {
        let entered = joining.enter(settings, (links, listener), disk, shards).await;
        return entered.map_err(|source| ServeError::Enter { directory, source });
    }
    let (name, own) = (&settings.note.name, &settings.note.told);
    let others = settings.addresses.iter().filter(|(other, _)| *other != name);
    let others: Vec<_> = others.map(|(_, address)| address.clone()).collect();
    let (Introduction { identity, members }, is_sharded) =
        introduce(links, None, own, &others, 2 * settings.pace.patience)
            .await
            .map_err(|reasons| ServeError::Join { directory, name: name.clone(), reasons })?;
    settings.identity = identity;
    settings.members = members;
    Ok(is_sharded)
}

/// Marks a directory as sharded or not, before its member is created. A restart then needs no flag.
fn mark_sharded(disk: &Directory, settings: &Settings, is_sharded: bool) -> io::Result<()> {
    match (is_sharded, settings.directory.join(GROUPS)) {
        (true, groups) if !groups.is_dir() => disk.make_directory(GROUPS),
        (false, groups) if groups.is_dir() => fs::remove_dir(groups).and_then(|()| disk.sync_names()),
        _ => Ok(()),
    }
}

fn log(level: Level, line: &str) {
    match level {
        Level::INFO => tracing::info!("{line}"),
        _ => tracing::warn!("{line}"),
    }
}

/// Listens on `address`, and reports a failure to the supervisor.
async fn listen(
    address: &str,
    configured: &[SocketAddr],
    held: &mut Ports,
) -> Result<Vec<TcpListener>, ServeError> {
    let listeners = match held.take(address) {
        Some(listener) => listener.map(|listener| vec![listener]),
        None => crate::embed::listen::listen(address, configured).await,
    };
    listeners.map_err(|source| {
        Event::ListenFailed { address: address.to_owned() }.report();
        ServeError::Listen { address: address.to_owned(), source: held.explain(address, source) }
    })
}

/// Logs the line that scripts for etcd wait for. As in etcd, it means that the member has reached a quorum.
async fn log_when_ready(client: Client) {
    while client.read().await.is_err() {
        sleep(READY_RETRY).await;
    }
    tracing::info!("ready to serve client requests");
}

pub(super) async fn serve<R: Rules, D>(
    mut plan: Plan,
    signals: &Signals,
    disk: impl FnOnce(Directory) -> D,
    place_consensus: fn(Server<R>) -> Server<R>,
) -> Result<(), ServeError>
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    // With huge pages, memory that the allocator reuses is zeroed 2 MiB at a time (decision 0022). Where
    // the system does not offer this, the server is as correct.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_thp_disable(true).ok();
    let workers = Arc::new(Workers::start(plan.api.threads()).map_err(ServeError::Workers)?);
    let Plan { mut settings, peers, mut links, clients, until_input_ends, credentials, is_alone, .. } = plan;
    let configured: Vec<_> = peers.iter().filter_map(|address| address.parse().ok()).collect();
    let mut peer_listeners = Vec::new();
    for address in &peers {
        // One listener for a name suffices, because a peer tries all its addresses.
        let others = Vec::from_iter(configured.iter().copied().filter(|other| address.parse() != Ok(*other)));
        peer_listeners.push(listen(address, &others, &mut plan.ports).await?.swap_remove(0));
    }
    let peer_listener = peer_listeners.remove(0);
    links = links.with_listeners(peer_listeners);
    if plan.uses_quic {
        let socket = peer_listener.local_addr().and_then(UdpSocket::bind);
        links = socket.and_then(|socket| links.with_quic(socket, &settings.note.told)).map_err(|source| {
            Event::ListenFailed { address: peers[0].clone() }.report();
            ServeError::Listen { address: format!("{} over UDP", peers[0]), source }
        })?;
    }
    let service = if plan.http_clients.is_empty() { Service::All } else { Service::Grpc };
    let lists =
        [(&clients, service), (&plan.http_clients, Service::Http), (&plan.watchers, Service::Watching)];
    let urls = lists.into_iter().flat_map(|(urls, service)| urls.iter().map(move |url| (url, service)));
    let configured: Vec<_> = urls
        .clone()
        .filter(|(url, _)| !url.is_unix)
        .filter_map(|(url, _)| url.address.parse().ok())
        .collect();
    let (mut listeners, mut socket_files) = (Vec::new(), Vec::new());
    for (url, service) in urls {
        let credentials = url.credentials(credentials.as_deref());
        if url.is_unix {
            let failed = |source| ServeError::Listen {
                address: url.to_string(),
                source: plan.ports.explain(&url.address, source),
            };
            let (listener, file) = listen_unix(&url.address).await.map_err(failed)?;
            listeners.push((Listener::Unix(listener), credentials, service));
            socket_files.push(file);
        } else {
            let bound = listen(&url.address, &configured, &mut plan.ports).await?;
            listeners.extend(bound.into_iter().map(|one| (Listener::Tcp(one), credentials.clone(), service)));
        }
    }
    let place = settings.directory.display().to_string();
    let path = settings.directory.clone();
    let failed = |source| ServeError::Open { directory: path.clone(), source };
    while let Ok(there) = Directory::look_at(&settings.directory)
        && let Some(file) = founding::stranger(&there).map_err(failed)?
    {
        // An interrupted first start may have left this directory, empty.
        if file != GROUPS || fs::remove_dir(path.join(GROUPS)).is_err() {
            return Err(ServeError::ForeignDirectory { directory: path, file });
        }
    }
    let directory = Directory::take(&settings.directory).map_err(failed)?;
    founding::finish(&directory).map_err(failed)?;
    force::apply(plan.forces_new_cluster, &directory, &path, &plan.name)
        .map_err(|source| ServeError::Force { directory: path.clone(), source })?;
    let (callers, calls) = mpsc::channel(WAITING_CALLERS_MAX);
    // Others may take their time to answer.
    let begin = async {
        let flags = (is_alone, plan.shards, plan.joining.as_ref());
        let is_sharded = resolve_identity(&mut settings, (&links, &peer_listener), &directory, flags).await?;
        if plan.shards.is_some() && !is_sharded {
            return Err(ServeError::NotSharded(path.clone()));
        }
        plan.extras.is_sharded = is_sharded;
        mark_sharded(&directory, &settings, is_sharded).map_err(failed)?;
        let port = PeerPort::new(peer_listener, links.clone(), is_sharded.then_some(callers))
            .with_seeds(plan.joining.as_ref().map_or(&[], |joining| &joining.seeds));
        let server = Server::<R>::start_on_with(disk(directory), &settings, &plan.extras, port.transport());
        Ok((server.await.map_err(failed)?, is_sharded.then_some(port)))
    };
    let (server, shared_port) = tokio::select! {
        begun = begin => begun?,
        _ = signals.received() => return Ok(()),
    };
    if shared_port.is_none() && read_map(&server.client.view()) != Ok(None) {
        return Err(ServeError::MissingGroups(path.join(GROUPS)));
    } else if shared_port.is_some() && server.client.view().position().revision > Revision::FIRST {
        return Err(ServeError::StrayGroups(path.join(GROUPS)));
    }
    let new_shards = |_| Shards::new(server.client.clone(), settings.identity.cluster, links.clone());
    let shards = shared_port.as_ref().map(new_shards).transpose().map_err(ServeError::Runtime)?;
    let (checks, first, cluster) =
        (plan.corruption.checks(), server.client.clone(), settings.identity.cluster);
    Checker { checks, first, shards: shards.clone(), links: links.clone(), cluster }.start();
    let options = api::Options {
        shards: shards.clone(),
        links: Some(links),
        credentials,
        link_access: api::geo::LinkAccess { tls: plan.link_tls, user: plan.link_user },
        worker_descriptors: workers.descriptors(),
        progress_interval: plan.progress_interval,
        ..plan.api.options()
    };
    let api = Arc::new(Api::with_options(server.client.clone(), cluster, options));
    forbid_reads_on_this_thread();
    for (listener, credentials, service) in listeners {
        tokio::spawn(api::serve_on(
            listener,
            credentials,
            service,
            Arc::clone(&api),
            Some(Arc::clone(&workers)),
        ));
    }
    let clients = clients.iter().map(ClientUrl::short);
    let (clients, process) = (clients.collect::<Vec<_>>().join(","), std::process::id());
    signals.set_serving();
    if plan.program == Program::Etcd {
        tokio::spawn(log_when_ready(server.client.clone()));
    }
    let begins = format!("serves clients on {clients}, data directory {place}, pid {process}");
    let (name, is_json) = (settings.note.name.clone(), plan.log.is_json());
    if is_json {
        tracing::info!("{begins}");
    }
    let announced = tokio::task::spawn_blocking(move || {
        service::notify_ready();
        let is_reported = Event::Serving { message: format!("{name} {begins}") }.report();
        if !is_reported && (!is_json || until_input_ends) {
            print(&(crate::tools::escape::line(format_args!("{name} {begins}")) + "\n")).ok();
        }
    });
    let (client, stop) = (server.client.clone(), watch::Sender::new(false));
    let signalled = async {
        if signals.received().await == Stop::Graceful {
            tracing::info!("received SIGTERM; shutting down");
            let within = TRANSFER_ELECTIONS * settings.pace.election;
            let of_groups = async {
                let Some(shards) = &shards else { return };
                shards.hand_over(within).await;
            };
            tokio::join!(client.hand_over(within), of_groups);
            drop(timeout(settings.pace.election, api.close()).await);
        }
    };
    // The first group and the data groups stop together.
    let first_group = async {
        let mut stopped = stop.subscribe();
        let shutdown = async {
            tokio::select! {
                () = signalled => {}
                _ = stopped.changed() => {}
            }
        };
        let outcome = place_consensus(server).try_run(log, shutdown).await;
        stop.send_replace(true);
        outcome.map_err(ServeError::Stopped)
    };
    let data_groups = async {
        let Some((shards, port)) = shards.clone().zip(shared_port) else { return Ok(()) };
        let (settings, initial_groups) = (settings.clone(), plan.shards.filter(|_| settings.is_founder));
        let launcher =
            Launcher { settings, extras: plan.extras, port, initial_groups, log, stop: stop.subscribe() };
        let outcome = shards.run(launcher, calls).await;
        stop.send_replace(true);
        outcome.map_err(ServeError::GroupStopped)
    };
    let (first, others) = tokio::join!(biased; first_group, data_groups);
    drop(timeout(ANNOUNCE_TIMEOUT, announced).await);
    first.and(others)
}
