//! `dkv serve`: validates the configuration of one member and runs it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::Level;

use super::credentials::{MemberTls, TlsFlagsError};
use super::engine_flags::{EngineFlags, NoDirectIo};
use super::history_flags::{HistoryFlags, RetentionIsTime};
use super::initial_cluster::{InitialClusterError, Url, alone, id, identity, members};
use super::service::{self, Signals, Stop};
use super::settings::SettingsError;
use super::{FAILED, USAGE, fail, log, print, settings};
use crate::api::{self, Api, Port};
use crate::node::Pace;
use crate::node::disk::{Directory, Disk};
use crate::node::founding;
use crate::node::links::Links;
use crate::node::member::Record;
use crate::node::notes::Note;
use crate::node::quota;
use crate::node::recorder;
use crate::node::server::{Extras, Server, ServerError, Settings};
use crate::node::storage::engine::forbid_reads_on_this_thread;
use crate::node::tcp::Tcp;
use crate::node::transport::rpc::{Introduction, JoinError, try_join};
use crate::node::wal::SEGMENT_BYTES;
use crate::raft::Raft;
use crate::replica::{Rules, SnapshotPolicy};
use crate::tls::Credentials;
use crate::tools::doctor;
use crate::tools::supervisor::Event;
pub(super) use crate::tools::up::DEFAULT_TOKEN;

/// How many entries behind a snapshot stay in the log, for members that lag a little; as many as etcd keeps.
pub(super) const KEEP_ENTRIES: u64 = 5_000;

/// However few they are, so many bytes of entries are followed by a snapshot, and no more stay behind one: all are in memory.
const LOG_BYTES: u64 = 64 << 20;

/// The same for an engine on disk, whose checkpoints are cheap.
const LOG_BYTES_ON_DISK: u64 = 32 << 20;

/// How many election timeouts a stopping leader spends on transferring leadership.
const TRANSFER_ELECTIONS: u32 = 3;

/// How long a stopping member waits for standard output to accept its startup line.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The stack of the thread that serves clients. Nested transactions need as much as a main thread has.
const CLIENT_STACK_BYTES: usize = 8 << 20;

#[derive(clap::Args, Debug, Clone)]
pub(super) struct Arguments {
    /// Name of this member in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,
    /// Data directory [default: NAME.dkv]
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Names and peer addresses of all members; pass the same list to every member of a new cluster [default:
    /// only this member]
    #[arg(long, value_name = "NAME=ADDRESS,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Token from which a new cluster's id is derived; use a different one for each cluster
    #[arg(long, value_name = "TOKEN", default_value = DEFAULT_TOKEN)]
    initial_cluster_token: String,
    /// Bootstrap a cluster (new), or join a running one after `dkv member add` (existing)
    #[arg(long, value_name = "STATE", default_value = "new", value_parser = ["new", "existing"])]
    initial_cluster_state: String,
    /// Addresses to listen on for clients
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    listen_client_urls: Vec<String>,
    /// Client addresses to publish in the member list [default: same as --listen-client-urls]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    advertise_client_urls: Vec<String>,
    /// Address to listen on for peers [default: this member's address in --initial-cluster]
    #[arg(long, value_name = "ADDRESS")]
    listen_peer_urls: Option<String>,
    /// This member's peer address; optional, and must match its entry in --initial-cluster
    #[arg(long, value_name = "ADDRESS")]
    initial_advertise_peer_urls: Option<String>,
    /// Time between the leader's heartbeats, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    heartbeat_interval: u64,
    /// Election timeout, in milliseconds; at least five times --heartbeat-interval
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(5..=600_000))]
    election_timeout: u64,
    /// Take a snapshot after this many log entries or 64 MiB of them, once they are as large as the previous
    /// snapshot; on disk, take a checkpoint after this many or 32 MiB
    #[arg(long, value_name = "ENTRIES", default_value_t = 100_000)]
    snapshot_count: u64,
    /// Reject puts when keys and values take more than this; -1 means no limit, and 0 a third of the memory that the
    /// process may use, or no limit for an engine on disk
    #[arg(long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true)]
    quota_backend_bytes: i128,
    /// Additional addresses that serve only metrics, health checks and the status page; plain HTTP unless the
    /// scheme is https
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    listen_metrics_urls: Vec<String>,
    #[command(flatten)]
    engine: EngineFlags,
    #[command(flatten)]
    history: HistoryFlags,
    #[command(flatten)]
    credentials: MemberTls,
    #[command(flatten)]
    log: log::LogOptions,
    /// Record this member's consensus inputs for `dkv replay`; if FILE is a directory, write NAME.rec in it
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Stop recording before the file exceeds this size
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30)]
    record_bytes: u64,
    /// TOML file whose keys are these flags, such as name = "a"; flags and environment variables override it
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Exit when standard input closes, and print the startup line on standard output in every log format
    #[arg(long, hide = true)]
    until_input_ends: bool,
}

/// Why the configuration is invalid. The exit status is [`USAGE`].
#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Tls(#[from] TlsFlagsError),
    #[error(transparent)]
    Retention(#[from] RetentionIsTime),
    #[error(transparent)]
    Engine(#[from] NoDirectIo),
    #[error("--initial-cluster-state existing needs --initial-cluster, with at least one running member")]
    NothingToJoin,
    #[error("--initial-advertise-peer-urls is {advertised}, but --initial-cluster has {listed} for {name}")]
    PeerUrlMismatch { name: String, advertised: String, listed: Url },
    #[error(
        "--election-timeout must be at least five times --heartbeat-interval, but they are {0} ms and {1} ms"
    )]
    ElectionTimeoutTooShort(u64, u64),
    #[error("{0} needs --cert-file and --key-file")]
    MissingCertificate(Url),
    #[error("{0}: Unix sockets are not supported: use a TCP address such as http://127.0.0.1:2379")]
    UnixSocket(String),
}

/// Why a member cannot start or continue. The exit status is [`FAILED`].
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error("{}: {source}", directory.display())]
    Open { directory: PathBuf, source: io::Error },
    #[error("{} is not a dkv data directory (it contains {file:?}): set --data-dir to an empty or new \
             directory", directory.display())]
    ForeignDirectory { directory: PathBuf, file: String },
    #[error("{} belongs to a cluster with several members: pass --initial-cluster, as at the first start", .0.display())]
    MissingInitialCluster(PathBuf),
    #[error("{}: {name} cannot join through any member in --initial-cluster: {reasons}", directory.display())]
    Join { directory: PathBuf, name: String, reasons: JoinError },
    #[error("stopping: {0}")]
    Stopped(ServerError),
}

/// The validated configuration of a member.
struct Plan {
    name: String,
    settings: Settings,
    extras: Extras,
    progress_interval: Option<Duration>,
    /// Where it listens for other members.
    peers: String,
    /// How it connects with them.
    links: Links,
    /// Where it listens for clients.
    clients: Vec<Url>,
    /// Where it listens for those who watch it.
    watchers: Vec<Url>,
    /// What it needs to speak TLS with clients.
    credentials: Option<Arc<Credentials>>,
    /// What its operator should know before it runs.
    warnings: BTreeSet<String>,
    log: log::LogOptions,
    until_input_ends: bool,
    /// Nobody has named other members.
    is_alone: bool,
}

/// Runs a member until it is stopped, or until it must not go on.
pub(super) fn run() -> ExitCode {
    // The first two are the program and this command.
    serve_by::<Raft, _>(std::env::args_os().skip(2).collect(), |directory| directory)
}

/// Runs a member as `dkv serve` does with these arguments, but by rules of one's own, and with whatever `disk` puts in
/// front of its directory: so that it can be seen what a mistake there leads to. Prints and complains as the command does,
/// and returns its status.
pub fn serve_by<R: Rules, D>(arguments: Vec<OsString>, disk: impl FnOnce(Directory) -> D) -> ExitCode
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    let planned = settings::complete(arguments, std::env::vars_os().collect()).map_err(ConfigError::from);
    let (plan, ignored) = match planned.and_then(|(arguments, ignored)| Ok((plan(arguments)?, ignored))) {
        Ok(planned) => planned,
        Err(error) => return fail(USAGE, &error),
    };
    let logger = match plan.log.install(&plan.name) {
        Ok(logger) => logger,
        Err(error) => return fail(FAILED, &format_args!("cannot start the logger: {error}")),
    };
    ignored.iter().chain(&plan.warnings).for_each(|warning| tracing::warn!("{warning}"));
    let grace = (TRANSFER_ELECTIONS + 1) * plan.settings.pace.election;
    // One thread serves peers and consensus. Once it serves, it must not block on any I/O.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = runtime.map_err(ServeError::Runtime).and_then(|runtime| {
        let signals = Signals::install(plan.until_input_ends, grace, logger.clone());
        let outcome = runtime.block_on(serve::<R, D>(plan, &signals.map_err(ServeError::Runtime)?, disk));
        // A name lookup or a write to standard output may still be blocked.
        runtime.shutdown_background();
        outcome
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            tracing::error!("{reason}");
            ExitCode::from(FAILED)
        }
    }
}

impl Arguments {
    /// The first address that names a Unix socket, which etcd accepts.
    fn unix_socket(&self) -> Option<&String> {
        let clients = self.listen_client_urls.iter().chain(&self.advertise_client_urls);
        let peers = self.listen_peer_urls.iter().chain(&self.initial_advertise_peer_urls);
        let mut urls = clients.chain(&self.listen_metrics_urls).chain(peers).chain(&self.initial_cluster);
        urls.find(|url| url.contains("unix://") || url.contains("unixs://"))
    }
}

fn plan(mut arguments: Arguments) -> Result<Plan, ConfigError> {
    if let Some(url) = arguments.unix_socket() {
        return Err(ConfigError::UnixSocket(url.clone()));
    }
    // As in etcd, `--listen-metrics-urls=` is an empty list.
    arguments.listen_metrics_urls.retain(|url| !url.is_empty());
    let Arguments { name, initial_cluster_token: token, .. } = arguments;
    let peer_credentials = arguments.credentials.for_members()?;
    let speak_tls = peer_credentials.is_some();
    let is_founder = arguments.initial_cluster_state == "new";
    let is_alone = arguments.initial_cluster.is_empty();
    if is_alone && !is_founder {
        return Err(ConfigError::NothingToJoin);
    }
    let list = if is_alone {
        alone(&name, arguments.initial_advertise_peer_urls.as_deref())
    } else {
        arguments.initial_cluster
    };
    let members = members(&list, speak_tls, is_founder)?;
    let identity = identity(&name, &members, &token)?;
    let own = &members[&name];
    if let Some(url) = arguments.initial_advertise_peer_urls
        && Url::parse(&url, speak_tls)? != *own
    {
        return Err(ConfigError::PeerUrlMismatch { name, advertised: url, listed: own.clone() });
    }
    if arguments.election_timeout < 5 * arguments.heartbeat_interval {
        return Err(ConfigError::ElectionTimeoutTooShort(
            arguments.election_timeout,
            arguments.heartbeat_interval,
        ));
    }
    let credentials = arguments.credentials.for_clients()?.map(Arc::new);
    let clients = Url::parse_all(&arguments.listen_client_urls, credentials.is_some())?;
    let watchers = Url::parse_all(&arguments.listen_metrics_urls, false)?;
    if credentials.is_none()
        && let Some(url) = clients.iter().chain(&watchers).find(|url| url.uses_tls)
    {
        return Err(ConfigError::MissingCertificate(url.clone()));
    }
    let recording = arguments.record.map(|place| recorder::Settings {
        file: if place.is_dir() { place.join(format!("{name}.rec")) } else { place },
        bytes_max: arguments.record_bytes,
    });
    let told = match &arguments.advertise_client_urls[..] {
        [] => clients.clone(),
        urls => Url::parse_all(urls, credentials.is_some())?,
    };
    let nowhere = told.iter().filter(|url| url.parsed().is_wildcard());
    let nowhere = nowhere.map(|url| {
        format!(
            "{name} advertises the wildcard address {url}, which clients on other machines cannot use: set \
             --advertise-client-urls"
        )
    });
    let certificates =
        arguments.credentials.certificates().flat_map(|path| doctor::certificate_warnings(path));
    let open = clients.iter().filter(|url| !url.uses_tls && arguments.credentials.authenticates_clients());
    let open = open.map(|url| {
        format!(
            "{url} serves clients in plain text and without client certificates: use https:// to require them"
        )
    });
    let warnings = certificates.chain(nowhere).chain(open).collect();
    let note = |(name, url): (&String, &Url)| Note {
        name: name.clone(),
        peer_urls: vec![url.to_string()],
        told: url.to_string(),
        ..Note::default()
    };
    let extras = arguments.engine.apply(arguments.history.extras()?)?;
    let is_on_disk = extras.engine.is_on_disk();
    let founders = members.iter().enumerate().filter(|_| is_founder);
    Ok(Plan {
        peers: arguments
            .listen_peer_urls
            .map_or_else(|| Ok(own.clone()), |url| Url::parse_peer_listener(&url, speak_tls))?
            .address,
        links: Links::new(peer_credentials),
        clients,
        watchers,
        credentials,
        warnings,
        log: arguments.log,
        extras,
        progress_interval: arguments.history.progress_interval(),
        settings: Settings {
            // One that joins does not know yet who it is.
            identity,
            members: founders.map(|(at, member)| (id(at), note(member))).collect(),
            is_founder,
            note: Note { client_urls: told.iter().map(Url::to_string).collect(), ..note((&name, own)) },
            directory: arguments.data_dir.unwrap_or_else(|| format!("{name}.dkv").into()),
            pace: Pace::new(
                Duration::from_millis(arguments.heartbeat_interval),
                Duration::from_millis(arguments.election_timeout),
            ),
            snapshots: SnapshotPolicy {
                every_entries: arguments.snapshot_count,
                // A member that misses the log copies the whole store, which costs much more on disk.
                keep_entries: if is_on_disk {
                    arguments.snapshot_count.max(KEEP_ENTRIES)
                } else {
                    KEEP_ENTRIES
                },
                by_size: true,
                log_bytes: if is_on_disk { LOG_BYTES_ON_DISK } else { LOG_BYTES },
            },
            segment_bytes: SEGMENT_BYTES,
            quota_bytes: match arguments.quota_backend_bytes {
                0 if !is_on_disk => quota::default_bytes(),
                // As in etcd, a negative quota is none. The API reports sizes as signed numbers.
                bytes => {
                    i64::try_from(bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(i64::MAX).unsigned_abs()
                }
            },
            recording,
            addresses: members.iter().map(|(name, url)| (name.clone(), url.address.clone())).collect(),
        },
        until_input_ends: arguments.until_input_ends,
        is_alone,
        name,
    })
}

/// Determines the member's identity. The data directory decides if it has one. Otherwise the member bootstraps
/// a cluster, or gets its identity from the cluster that it joins.
async fn resolve_identity(
    settings: &mut Settings,
    links: &Links,
    disk: &Directory,
    is_alone: bool,
) -> Result<(), ServeError> {
    let directory = settings.directory.clone();
    let record =
        Record::read(disk).map_err(|source| ServeError::Open { directory: directory.clone(), source })?;
    if let Some(Record { identity, others, .. }) = record {
        // It would tell the others that it is where nobody said that it should be.
        let has_others = others.keys().any(|other| *other != identity.member);
        if is_alone && has_others && identity != settings.identity {
            return Err(ServeError::MissingInitialCluster(directory));
        }
        // The members that are listed now may be others than those with which it began.
        settings.is_founder &= identity == settings.identity;
        settings.identity = identity;
        return Ok(());
    }
    if settings.is_founder {
        return Ok(());
    }
    let (name, own) = (&settings.note.name, &settings.note.told);
    let others = settings.addresses.iter().filter(|(other, _)| *other != name);
    let others: Vec<_> = others.map(|(_, address)| address.clone()).collect();
    let Introduction { identity, members } = try_join(links, own, &others, 2 * settings.pace.patience)
        .await
        .map_err(|reasons| ServeError::Join { directory, name: name.clone(), reasons })?;
    settings.identity = identity;
    settings.members = members;
    Ok(())
}

/// Listens on `address`, and reports a failure to the supervisor.
async fn listen(address: &str, configured: &[SocketAddr]) -> Result<Vec<TcpListener>, ServeError> {
    super::listen::listen(address, configured).await.map_err(|source| {
        Event::ListenFailed { address: address.to_owned() }.report();
        ServeError::Listen { address: address.to_owned(), source }
    })
}

/// Serves clients on this thread, or on another if their reads may block on the disk. That thread ends with the result.
fn serve_clients(
    listeners: Vec<(TcpListener, Port)>,
    api: &Arc<Api>,
    is_on_disk: bool,
) -> io::Result<Option<oneshot::Sender<()>>> {
    if !is_on_disk {
        listeners
            .into_iter()
            .for_each(|(listener, port)| drop(tokio::spawn(api::serve(listener, port, Arc::clone(api)))));
        return Ok(None);
    }
    forbid_reads_on_this_thread();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (handle, (running, stopped)) = (runtime.handle().clone(), oneshot::channel());
    std::thread::Builder::new()
        .name("clients".to_owned())
        .stack_size(CLIENT_STACK_BYTES)
        .spawn(move || runtime.block_on(stopped))?;
    let _context = handle.enter();
    for (listener, port) in listeners {
        handle.spawn(api::serve(TcpListener::from_std(listener.into_std()?)?, port, Arc::clone(api)));
    }
    Ok(Some(running))
}

async fn serve<R: Rules, D>(
    plan: Plan,
    signals: &Signals,
    disk: impl FnOnce(Directory) -> D,
) -> Result<(), ServeError>
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    // With huge pages, memory that the allocator reuses is zeroed 2 MiB at a time (decision 0022). Where
    // the system does not offer this, the server is as correct.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_thp_disable(true).ok();
    let Plan { name, mut settings, peers, links, clients, until_input_ends, credentials, is_alone, .. } =
        plan;
    // The transport takes one listener. That suffices, because a peer tries every address of a name.
    let transport = Tcp::new(listen(&peers, &[]).await?.swap_remove(0), links.clone());
    let configured: Vec<_> =
        clients.iter().chain(&plan.watchers).filter_map(|url| url.address.parse().ok()).collect();
    let mut listeners = Vec::new();
    let watchers = plan.watchers.iter().map(|url| (url, true));
    for (url, is_for_watching) in clients.iter().map(|url| (url, false)).chain(watchers) {
        let credentials = credentials.clone().filter(|_| url.uses_tls);
        let port = Port { credentials, is_for_watching };
        listeners.extend(listen(&url.address, &configured).await?.into_iter().map(|one| (one, port.clone())));
    }
    let place = settings.directory.display().to_string();
    let path = settings.directory.clone();
    let failed = |source| ServeError::Open { directory: path.clone(), source };
    if let Ok(there) = Directory::look_at(&settings.directory)
        && let Some(file) = founding::stranger(&there).map_err(failed)?
    {
        return Err(ServeError::ForeignDirectory { directory: path, file });
    }
    let directory = Directory::take(&settings.directory).map_err(failed)?;
    founding::finish(&directory).map_err(failed)?;
    // Others may take their time to answer.
    let begin = async {
        resolve_identity(&mut settings, &links, &directory, is_alone).await?;
        Server::<R>::start_on_with(disk(directory), &settings, &plan.extras, transport).await.map_err(failed)
    };
    let server = tokio::select! {
        server = begin => server?,
        _ = signals.received() => return Ok(()),
    };
    let api = Api::new(server.client.clone(), settings.identity.cluster)
        .with_credentials(credentials)
        .with_links(links);
    let api = Arc::new(match plan.progress_interval {
        Some(interval) => api.with_progress_interval(interval),
        None => api,
    });
    let _client_thread =
        serve_clients(listeners, &api, plan.extras.engine.is_on_disk()).map_err(ServeError::Runtime)?;
    let clients = clients.iter().map(|url| if url.uses_tls { url.to_string() } else { url.address.clone() });
    let (clients, process) = (clients.collect::<Vec<_>>().join(","), std::process::id());
    signals.set_serving();
    let begins = format!("serves clients on {clients}, data directory {place}, pid {process}");
    let is_json = plan.log.is_json();
    if is_json {
        tracing::info!("{begins}");
    }
    let announced = tokio::task::spawn_blocking(move || {
        service::notify_ready();
        let is_reported = Event::Serving { message: format!("{name} {begins}") }.report();
        if !is_reported && (!is_json || until_input_ends) {
            print(&format!("{name} {begins}\n")).ok();
        }
    });
    let client = server.client.clone();
    let stops = async {
        if signals.received().await == Stop::Graceful {
            tracing::info!("received SIGTERM; shutting down");
            client.hand_over(TRANSFER_ELECTIONS * settings.pace.election).await;
            drop(timeout(settings.pace.election, api.close()).await);
        }
    };
    let tell = |level, line: &str| match level {
        Level::INFO => tracing::info!("{line}"),
        _ => tracing::warn!("{line}"),
    };
    let outcome = server.try_run(tell, stops).await;
    drop(timeout(ANNOUNCE_TIMEOUT, announced).await);
    outcome.map_err(ServeError::Stopped)
}
