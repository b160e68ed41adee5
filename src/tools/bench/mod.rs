//! The benchmarks of `dkv bench`.
//!
//! [`load`] runs clients against any cluster with etcd's API. The others start their own three-member [`cluster`] on this
//! machine. [`watch`], [`keys`] and [`leases`] measure etcd and dkv [`side_by_side`].

pub(crate) mod catch_up;
mod cluster;
pub(crate) mod compare;
pub(crate) mod failover;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod load;
pub(crate) mod side_by_side;
mod usage;
pub(crate) mod watch;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

pub(crate) use self::cluster::MEMBERS;
use self::cluster::System;
use self::load::Failures;
use super::supervisor;
use super::up::NoHome;
use crate::client::{ClientError, EndpointError, call};

/// A workload fails if a server is silent for this long. An overloaded etcd can be silent for many seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Why a benchmark has no valid result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    NoHome(#[from] NoHome),
    #[error(transparent)]
    Supervisor(#[from] supervisor::Error),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("cannot connect to {}", addresses.join(", "))]
    Unreachable { addresses: Vec<String> },
    #[error(transparent)]
    Requests(#[from] Failures),
    #[error("{system}, {load}: {source}")]
    Comparison { system: System, load: &'static str, source: Failures },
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
}

/// Makes one unary call.
async fn request<I, O>(channel: &Channel, method: &'static str, request: I) -> Result<O, Error>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    Ok(timeout(SILENCE_MAX, call(channel.clone(), method, request)).await.map_err(|_| Error::Silence)??)
}

/// Opens a bidirectional stream. etcd accepts it only with its first response, so `requests` must not wait for this call.
async fn bidi_stream<I, O>(
    channel: Channel,
    method: &'static str,
    requests: impl Stream<Item = I> + Send + 'static,
) -> Result<Streaming<O>, Error>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    let mut client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let (request, method) = (Request::new(requests), PathAndQuery::from_static(method));
    Ok(client.streaming(request, method, ProstCodec::default()).await?.into_inner())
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
