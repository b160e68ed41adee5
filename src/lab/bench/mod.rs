//! The benchmarks of `dkv bench`.
//!
//! [`load`] runs clients against any cluster with etcd's API. Most others start their own three-member [`cluster`] on this
//! machine. [`watch`], [`keys`] and [`leases`] measure etcd and dkv [`side_by_side`].
//! [`large`] measures one member with much data, and [`engine`] measures the engines without a server.
//! [`shards`] measures what sharding costs, [`transports`] what QUIC costs, and [`regions`] what distance costs.
//! [`auth`] measures what authentication costs.

pub(crate) mod auth;
pub(crate) mod catch_up;
mod cluster;
pub(crate) mod compare;
mod dataset;
pub(crate) mod engine;
pub(crate) mod failover;
pub(crate) mod keys;
pub(crate) mod large;
pub(crate) mod leases;
pub(crate) mod load;
mod progress;
pub(crate) mod regions;
pub(crate) mod rounds;
pub(super) mod scratch;
pub(crate) mod shards;
pub(crate) mod side_by_side;
mod steady;
pub(crate) mod svg;
pub(crate) mod transports;
mod usage;
pub(crate) mod watch;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use prost::Message;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

pub(crate) use self::cluster::{MEMBERS, System};
use self::load::Failures;
use super::mesh;
use crate::cli::up::NoHome;
use crate::cli::{certificates, supervisor};
use crate::core::kv::EngineError;
use crate::server::client::{ClientError, EndpointError, call};
use crate::server::node::EngineKind;

/// A workload fails if a server is silent for this long. An overloaded etcd can be silent for many seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Where a benchmark starts its dkv cluster, and on which engine.
#[derive(Clone, Copy)]
pub(crate) struct Setup<'a> {
    pub(crate) data: Option<&'a Path>,
    pub(crate) engine: EngineKind,
}

/// Why a benchmark has no valid result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    NoHome(#[from] NoHome),
    #[error(transparent)]
    Supervisor(#[from] supervisor::Error),
    #[error(transparent)]
    Certificates(#[from] certificates::Error),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Mesh(#[from] mesh::Error),
    #[error("cannot open a port for the proxy: {0}")]
    Proxy(#[source] io::Error),
    #[error("cannot connect to {}", addresses.join(", "))]
    Unreachable { addresses: Vec<String> },
    #[error(transparent)]
    Requests(#[from] Failures),
    #[error("{system}, {load}: {source}")]
    Comparison { system: System, load: String, source: Box<Error> },
    #[error("cannot measure fsync in {}: {source}", path.display())]
    Sync { path: PathBuf, source: io::Error },
    #[error("{system} member {name} exited ({status})")]
    MemberExited { system: System, name: String, status: ExitStatus },
    #[error("the {system} cluster elected no leader within {timeout:?}")]
    NoLeader { system: System, timeout: Duration },
    #[error("the remaining members committed no put within {timeout:?} after the leader was killed")]
    NoFailover { timeout: Duration },
    #[error("{system}: {source}")]
    Workload { system: System, source: Box<Error> },
    #[error("a request failed: {}", .0.message())]
    Status(#[from] Status),
    #[error("no response within {SILENCE_MAX:?}")]
    Silence,
    #[error("the server ended a stream")]
    StreamEnded,
    #[error("the server canceled a watcher: {reason:?}")]
    WatchCanceled { reason: String },
    #[error("expected {expected} {what}, and got {actual}")]
    Count { what: &'static str, expected: u64, actual: u64 },
    #[error("a lease expired although it was kept alive; use fewer leases or a longer --ttl")]
    LeaseExpired,
    #[error("cannot read the memory and CPU time of member {name} from /proc: {source}")]
    Usage { name: String, source: io::Error },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the disk of {} has {free_mib} MiB free, and the benchmark needs {needed_mib} MiB: use less data or \
             another --directory", path.display())]
    NoSpace { path: PathBuf, free_mib: u128, needed_mib: u128 },
    #[error("member {name} exited ({status}); its log ends with:\n{log}")]
    MemberStopped { name: String, status: ExitStatus, log: String },
    #[error("member {name} used {} MiB of memory, and the limit is {} MiB", peak_bytes.div_ceil(1 << 20), limit_bytes >> 20)]
    Memory { name: String, peak_bytes: u64, limit_bytes: u64 },
    #[error("the phase {phase} failed on {system}: {reason}")]
    Phase { system: System, phase: large::Phase, reason: String },
    #[error("{what} took longer than {timeout:?}")]
    Timeout { what: &'static str, timeout: Duration },
    #[error("the members have the different hashes {hashes:?} at revision {revision}")]
    Hashes { revision: i64, hashes: [u32; 2] },
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("fjall failed: {0}")]
    Fjall(#[from] fjall::Error),
    #[error("cannot handle signals: {0}")]
    Signals(#[source] io::Error),
    #[error("interrupted")]
    Interrupted,
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        match error {
            Error::Status(status) => status,
            error => Status::unknown(error.to_string()),
        }
    }
}

/// Catches SIGINT and SIGTERM from now on. The future waits for either.
fn interrupted() -> Result<impl Future<Output = ()>, Error> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::Signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Error::Signals)?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Makes one unary call.
async fn request<I, O>(channel: &Channel, method: &'static str, request: I) -> Result<O, Error>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    Ok(timeout(SILENCE_MAX, call(channel.clone(), method, request)).await.map_err(|_| Error::Silence)??)
}

/// The next response of a stream that must not end.
async fn next<O>(responses: &mut Streaming<O>) -> Result<O, Error> {
    timeout(SILENCE_MAX, responses.message()).await.map_err(|_| Error::Silence)??.ok_or(Error::StreamEnded)
}

/// Waits for all tasks. The first error cancels the others.
async fn join(mut tasks: JoinSet<Result<(), Error>>) -> Result<(), Error> {
    while let Some(result) = tasks.join_next().await {
        result.expect("a task does not panic")?;
    }
    Ok(())
}
