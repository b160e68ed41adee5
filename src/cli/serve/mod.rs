//! `dkv serve`: validates the configuration of one member and runs it.

pub(super) mod help;
mod run;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::ArgAction::Set;
use clap::builder::BoolishValueParser;

use self::run::{ServeError, TRANSFER_ELECTIONS, serve};
use super::service::Signals;
use super::settings::{Program, SettingsError};
use super::{FAILED, USAGE, fail, log, settings};
use crate::api::geo::{LinkTls, UserFile, UserFileError};
use crate::embed::config::api::ApiFlags;
use crate::embed::config::corruption::CorruptionFlags;
use crate::embed::config::engine::{EngineFlags, NoDirectIo};
use crate::embed::config::history::{HistoryFlags, RetentionIsTime};
use crate::embed::config::tls::{MemberTls, TlsFlagsError};
use crate::embed::initial_cluster::{InitialClusterError, Url, alone, id, identity, members};
use crate::embed::join::{JoinFlags, JoinFlagsError, Joining};
use crate::embed::ports::{CLIENT_ADDRESS, Ports};
use crate::embed::urls::{ClientUrl, keep_first_peer_urls};
use crate::machine::{Level, Region};
use crate::node::Pace;
use crate::node::disk::{Directory, Disk};
use crate::node::links::Links;
use crate::node::notes::Note;
use crate::node::quota;
use crate::node::recorder;
use crate::node::runtime;
use crate::node::server::{Extras, Server, Settings};
use crate::node::wal::SEGMENT_BYTES;
use crate::raft::Raft;
use crate::replica::{Rules, SnapshotPolicy};
use crate::shard::{ChangeError, GROUPS_MAX, Map};
use crate::tls::{Credentials, expiry};
use crate::tools::supervisor::Event;
pub(super) use crate::tools::up::DEFAULT_TOKEN;

/// How many entries behind a snapshot stay in the log, for members that lag a little; as many as etcd keeps.
pub(super) const KEEP_ENTRIES: u64 = 5_000;

/// However few they are, so many bytes of entries are followed by a snapshot, and no more stay behind one: all are in memory.
const LOG_BYTES: u64 = 64 << 20;

/// The same for an engine on disk, whose checkpoints are cheap.
const LOG_BYTES_ON_DISK: u64 = 32 << 20;

#[derive(clap::Args, Debug, Clone)]
pub(super) struct Arguments {
    /// Name of this member; with --join, an unnamed one is called member-ID [default: default]
    #[arg(long, value_parser = member_name)]
    name: Option<String>,
    /// Region of this member, such as eu: 1 to 32 characters from a-z, 0-9 and -
    #[arg(long, value_name = "NAME")]
    region: Option<Region>,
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
    /// Bootstrap a sharded cluster with this many data groups; pass the same number to all initial members [default:
    /// not sharded]
    #[arg(long, value_name = "GROUPS", value_parser = clap::value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    shards: Option<u16>,
    #[command(flatten)]
    join: JoinFlags,
    /// Addresses to listen on for clients [default: 127.0.0.1:2379]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    listen_client_urls: Vec<String>,
    /// Addresses that serve clients only over HTTP; --listen-client-urls then serves only gRPC
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    listen_client_http_urls: Vec<String>,
    /// Client addresses to publish in the member list [default: same as --listen-client-urls]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    advertise_client_urls: Vec<String>,
    /// Addresses to listen on for peers [default: this member's address in --initial-cluster]
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',')]
    listen_peer_urls: Vec<String>,
    /// This member's peer address; optional, and must match its entry in --initial-cluster if it has one
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    initial_advertise_peer_urls: Vec<String>,
    /// Transport between members; quic needs peer certificates, and falls back to TCP for a peer without it
    #[arg(long, value_name = "TRANSPORT", default_value = "tcp", value_parser = ["tcp", "quic"])]
    peer_transport: String,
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
    corruption: CorruptionFlags,
    /// File with NAME:PASSWORD of a root user in the linked clusters
    #[arg(long, value_name = "FILE")]
    geo_user_file: Option<PathBuf>,
    #[command(flatten)]
    api: ApiFlags,
    #[command(flatten)]
    log: log::LogOptions,
    /// After quorum is lost, make this the only member of a new cluster; writes that it lacks are lost. Restarts that
    /// keep the flag do not repeat this
    #[arg(long, value_name = "BOOL", action = Set, value_parser = BoolishValueParser::new(), num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    force_new_cluster: bool,
    /// Record this member's consensus inputs for `dkv replay`; if FILE is a directory, write NAME.rec in it
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Stop recording before the file exceeds this size
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30)]
    record_bytes: u64,
    /// etcd's YAML file, or a TOML file whose keys are these flags; flags and environment variables override it
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Exit when standard input closes, and print the startup line on standard output in every log format
    #[arg(long, hide = true)]
    until_input_ends: bool,
}

fn member_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains('=') {
        Err("a name cannot be empty or contain =")
    } else {
        Ok(text.to_owned())
    }
}

/// Why the configuration is invalid. The exit status is [`USAGE`].
#[derive(Debug, thiserror::Error)]
enum ConfigError {
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Tls(#[from] TlsFlagsError),
    #[error(transparent)]
    LinkUser(#[from] UserFileError),
    #[error(transparent)]
    Retention(#[from] RetentionIsTime),
    #[error(transparent)]
    Engine(#[from] NoDirectIo),
    #[error(transparent)]
    Join(#[from] JoinFlagsError),
    #[error(
        "--peer-transport quic needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file: `dkv cert` \
         issues them"
    )]
    QuicNeedsCertificates,
    #[error("--spare needs --join, or --initial-cluster-state existing: the initial members are voters")]
    InitialSpare,
    #[error("--initial-cluster-state existing needs --initial-cluster, with at least one running member")]
    NothingToJoin,
    #[error("--initial-advertise-peer-urls is {advertised}, but --initial-cluster has {listed} for {name}")]
    PeerUrlMismatch { name: String, advertised: String, listed: Url },
    #[error(
        "--election-timeout must be at least five times --heartbeat-interval, but they are {0} ms and {1} ms"
    )]
    ElectionTimeoutTooShort(u64, u64),
    #[error("{0} needs --cert-file and --key-file")]
    MissingCertificate(String),
    #[error("--shards: {0}")]
    Shards(#[from] ChangeError),
    #[error("--shards needs feature level 2: omit --max-level")]
    ShardsNeedHistory,
}

/// The validated configuration of a member.
struct Plan {
    program: Program,
    api: ApiFlags,
    forces_new_cluster: bool,
    name: String,
    settings: Settings,
    extras: Extras,
    /// The number of data groups that a new cluster gets.
    shards: Option<u16>,
    corruption: CorruptionFlags,
    progress_interval: Option<Duration>,
    /// Where it listens for other members.
    peers: Vec<String>,
    /// How it connects with them.
    links: Links,
    uses_quic: bool,
    joining: Option<Joining>,
    ports: Ports,
    /// Where it listens for clients.
    clients: Vec<ClientUrl>,
    http_clients: Vec<ClientUrl>,
    /// Where it listens for those who watch it.
    watchers: Vec<ClientUrl>,
    /// What it needs to speak TLS with clients.
    credentials: Option<Arc<Credentials>>,
    link_tls: Option<LinkTls>,
    link_files: Vec<(PathBuf, expiry::Kind)>,
    link_user: Option<UserFile>,
    /// What its operator should know before it runs.
    warnings: BTreeSet<String>,
    log: log::LogOptions,
    until_input_ends: bool,
    /// Whether the flags name no other member.
    is_alone: bool,
}

/// Runs a member until it is stopped, or until it must not go on.
pub(super) fn run(program: Program, flags: &[OsString]) -> ExitCode {
    serve_as::<Raft, _>(program, flags, |directory| directory, Server::with_consensus_thread)
}

/// Runs a member as `dkv serve` does, and returns its exit status. Tests inject bugs through the rules `R`, and faults
/// through `disk`. The event loop runs on the calling thread.
pub fn serve_by<R: Rules, D>(arguments: Vec<OsString>, disk: impl FnOnce(Directory) -> D) -> ExitCode
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    serve_as::<R, D>(Program::Dkv, &arguments, disk, |server| server)
}

fn serve_as<R: Rules, D>(
    program: Program,
    flags: &[OsString],
    disk: impl FnOnce(Directory) -> D,
    place_consensus: fn(Server<R>) -> Server<R>,
) -> ExitCode
where
    D: Disk<File: Send> + Send + Sync + 'static,
{
    let (arguments, ignored, origins) =
        match settings::complete(program, flags, std::env::vars_os().collect()) {
            Ok(completed) => completed,
            Err(SettingsError::Arguments(error)) => {
                error.print().ok();
                return ExitCode::from(USAGE);
            }
            Err(error) => return fail(USAGE, &error),
        };
    let plan = match plan(program, arguments) {
        Ok(plan) => plan,
        Err(error) => return fail(USAGE, &origins.locate(&error)),
    };
    let logger = match plan.log.install(&plan.name) {
        Ok(logger) => logger,
        Err(error) => {
            return fail(FAILED, &format_args!("cannot start the logger: {}", origins.locate(&error)));
        }
    };
    // A supervisor warns once for all its members.
    if let Some(warning) = super::build_warning()
        && std::env::var_os(Event::VARIABLE).is_none()
    {
        tracing::warn!("{warning}");
    }
    ignored.iter().chain(&plan.warnings).for_each(|warning| tracing::warn!("{warning}"));
    let grace = (TRANSFER_ELECTIONS + 1) * plan.settings.pace.election;
    // This thread serves the peers. Once it does, it must not block on any I/O.
    let outcome = runtime::new().map_err(ServeError::Runtime).and_then(|runtime| {
        let signals =
            Signals::install(plan.until_input_ends, grace, logger.clone()).map_err(ServeError::Runtime)?;
        expiry::watch(plan.link_files.clone()).map_err(ServeError::Runtime)?;
        runtime::run(runtime, serve::<R, D>(plan, &signals, disk, place_consensus))
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            let was_running = matches!(reason, ServeError::Stopped(_) | ServeError::GroupStopped(_));
            tracing::error!("{}", if was_running { reason.to_string() } else { origins.locate(&reason) });
            ExitCode::from(FAILED)
        }
    }
}

fn plan(program: Program, mut arguments: Arguments) -> Result<Plan, ConfigError> {
    let token = arguments.initial_cluster_token;
    let name = arguments.name.clone().unwrap_or_else(|| "default".to_owned());
    // A member that replaces etcd must find etcd's directory and refuse it, and not start empty beside it.
    let extension = if program == Program::Etcd { "etcd" } else { "dkv" };
    let directory = arguments.data_dir.unwrap_or_else(|| format!("{name}.{extension}").into());
    let uses_quic = arguments.peer_transport == "quic";
    let client_urls = [&arguments.listen_client_urls[..], &arguments.advertise_client_urls].concat();
    let tls_warnings = arguments.credentials.prepare(&directory, &client_urls, uses_quic)?;
    let peer_credentials = arguments.credentials.for_members()?;
    let speak_tls = peer_credentials.is_some();
    if uses_quic && !speak_tls {
        return Err(ConfigError::QuicNeedsCertificates);
    }
    let listen = arguments.listen_peer_urls.iter().map(|url| Url::parse_peer_listener(url, speak_tls));
    let listen: Vec<Url> = listen.collect::<Result<_, _>>()?;
    let (has_clients, mut ports) = (!arguments.listen_client_urls.is_empty(), Ports::default());
    let mut advertised = arguments.initial_advertise_peer_urls;
    let unused = keep_first_peer_urls(&name, &mut arguments.initial_cluster, &mut advertised, speak_tls)?;
    let advertised = advertised.pop();
    let addresses = (advertised.as_deref(), listen.first(), has_clients);
    let joining =
        arguments.join.plan((arguments.name.as_deref(), &directory), addresses, speak_tls, &mut ports)?;
    let is_founder = arguments.initial_cluster_state == "new" && joining.is_none();
    let is_alone = arguments.initial_cluster.is_empty() && joining.is_none();
    if is_alone && !is_founder {
        return Err(ConfigError::NothingToJoin);
    } else if is_founder && arguments.join.spare {
        return Err(ConfigError::InitialSpare);
    }
    if !has_clients {
        let chosen = joining.as_ref().and_then(|joining| joining.clients.clone());
        arguments.listen_client_urls.push(chosen.unwrap_or_else(|| CLIENT_ADDRESS.to_string()));
    }
    let list = if let Some(joining) = &joining {
        alone(&name, Some(&joining.own.to_string()))
    } else if is_alone {
        alone(&name, advertised.as_deref())
    } else {
        arguments.initial_cluster
    };
    let members = members(&list, speak_tls, is_founder)?;
    // Initial members that disagree on the number of groups do not accept each other.
    let token = arguments.shards.iter().fold(token, |token, groups| format!("{token}\0{groups} shards"));
    let identity = identity(&name, &members, &token)?;
    let seeds = joining.as_ref().filter(|joining| joining.bootstraps).map(|joining| joining.seeds.len());
    if let Some((groups, count)) = arguments.shards.zip(is_founder.then_some(members.len()).or(seeds)) {
        Map::new(groups, &Vec::from_iter((0..count).map(id)))?;
    }
    let own = &members[&name];
    if let Some(url) = advertised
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
    let clients = ClientUrl::parse_all(&arguments.listen_client_urls, credentials.is_some())?;
    let http_clients = ClientUrl::parse_all(&arguments.listen_client_http_urls, credentials.is_some())?;
    let watchers = ClientUrl::parse_all(&arguments.listen_metrics_urls, false)?;
    if credentials.is_none()
        && let Some(url) = clients.iter().chain(&http_clients).chain(&watchers).find(|url| url.uses_tls)
    {
        return Err(ConfigError::MissingCertificate(url.to_string()));
    }
    let recording = arguments.record.map(|place| recorder::Settings {
        file: if place.is_dir() { place.join(format!("{name}.rec")) } else { place },
        bytes_max: arguments.record_bytes,
    });
    let told = match &arguments.advertise_client_urls[..] {
        [] => clients.clone(),
        urls => ClientUrl::parse_all(urls, credentials.is_some())?,
    };
    let nowhere = told.iter().filter(|url| url.is_wildcard());
    let nowhere = nowhere.map(|url| {
        format!(
            "{name} advertises the wildcard address {url}, which clients on other machines cannot use: set \
             --advertise-client-urls"
        )
    });
    let open = clients
        .iter()
        .chain(&http_clients)
        .filter(|url| !url.uses_tls && arguments.credentials.authenticates_clients());
    let open = open.map(|url| {
        format!(
            "{url} serves clients in plain text and without client certificates: use https:// to require them"
        )
    });
    let mut warnings: BTreeSet<_> = tls_warnings
        .into_iter()
        .chain(nowhere)
        .chain(open)
        .chain(unused)
        .chain(arguments.api.warning())
        .collect();
    let note = |(name, url): (&String, &Url)| Note {
        name: name.clone(),
        peer_urls: vec![url.to_string()],
        told: url.to_string(),
        ..Note::default()
    };
    let extras = arguments
        .engine
        .apply(arguments.history.extras()?, &directory)?
        .spare(arguments.join.spare)
        .region(arguments.region);
    if arguments.shards.is_some() && extras.max_level < Level::HISTORY {
        return Err(ConfigError::ShardsNeedHistory);
    }
    warnings.extend(arguments.engine.warning(&extras));
    let is_on_disk = extras.engine.is_on_disk();
    let founders = members.iter().enumerate().filter(|_| is_founder);
    let peers: Vec<_> =
        listen.iter().chain(listen.is_empty().then_some(own)).map(|url| url.address.clone()).collect();
    peers.iter().for_each(|address| ports.plan(address, "peers"));
    let [clients, http_clients, watchers] = [clients, http_clients, watchers].map(ClientUrl::merge);
    for (urls, purpose) in [(&clients, "clients"), (&http_clients, "HTTP clients"), (&watchers, "metrics")] {
        urls.iter().for_each(|url| ports.plan(&url.address, purpose));
    }
    Ok(Plan {
        program,
        api: arguments.api,
        forces_new_cluster: arguments.force_new_cluster,
        peers,
        links: Links::new(peer_credentials),
        uses_quic,
        joining,
        ports,
        clients,
        http_clients,
        watchers,
        credentials,
        link_user: arguments.geo_user_file.clone().map(UserFile::open).transpose()?,
        link_files: arguments.credentials.link_files(),
        link_tls: arguments.credentials.for_links()?,
        warnings,
        log: arguments.log,
        extras,
        shards: arguments.shards,
        corruption: arguments.corruption,
        progress_interval: arguments.history.progress_interval(),
        settings: Settings {
            // One that joins does not know yet who it is.
            identity,
            members: founders.map(|(at, member)| (id(at), note(member))).collect(),
            is_founder,
            note: Note { client_urls: told.iter().map(ClientUrl::to_string).collect(), ..note((&name, own)) },
            directory,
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
