//! Why a member does not start, or stops by itself. Programs see a kind and a message, so the causes may change.

use std::io;
use std::path::PathBuf;

use super::config::engine::NoDirectIo;
use super::config::history::RetentionIsTime;
use super::config::records::RecordError;
use super::config::tls::TlsFlagsError;
use super::from_etcd::FromEtcdError;
use super::initial_cluster::{InitialClusterError, Url};
use super::join::{self, JoinFlagsError};
use super::recover::RecoverError;
use crate::core::shard::ChangeError;
use crate::server::client::UserFileError;
use crate::server::node::server::ServerError;
use crate::server::node::shards::GroupError;
use crate::server::node::storage::corruption::device_remedy;
use crate::server::node::storage::disk::access_remedy;
use crate::server::node::transport::rpc::JoinError;
use crate::server::threads::Panic;

/// Why a member did not start, or has stopped by itself. The message names settings by their flags.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`](struct@Error).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting is invalid, contradicts another, or names an unusable file.
    Config,
    /// The member cannot listen on an address.
    Listen,
    /// A running member or tool has locked the data directory.
    Locked,
    /// The disk failed, or the data directory is corrupt or is not this member's.
    Storage,
    /// The cluster to join did not answer, or a cluster refused this member.
    Join,
    /// The member was removed from its cluster.
    Removed,
    /// Any other failure. A later release may give it a kind of its own.
    Other,
    /// A thread or task of the member panicked. That is a bug in dkv. The member can be started again.
    Panicked,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, message: impl ToString) -> Error {
        Error { kind, message: message.to_string() }
    }

    /// The category of this error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

/// Why the configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Tls(#[from] TlsFlagsError),
    #[error(transparent)]
    LinkUser(#[from] UserFileError),
    #[error(transparent)]
    Retention(#[from] RetentionIsTime),
    #[error(transparent)]
    Records(#[from] RecordError),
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
    #[error("--replace needs the address of a running member, in --initial-cluster or --join")]
    NothingToReplace,
    #[error("--initial-advertise-peer-urls is {advertised}, but --initial-cluster has {listed} for {name}")]
    PeerUrlMismatch { name: String, advertised: Url, listed: Url },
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

/// Why a member cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error(transparent)]
    Runtime(io::Error),
    #[error("cannot start the worker threads: {0}")]
    Workers(io::Error),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error("cannot listen on {address} over UDP: {source}")]
    ListenUdp { address: String, source: io::Error },
    #[error("{}: {source}{}{}", directory.display(), access_remedy(source), device_remedy(source))]
    Open { directory: PathBuf, source: io::Error },
    #[error("{} is not a dkv data directory (it contains {file:?}): set --data-dir to an empty or new \
             directory", directory.display())]
    ForeignDirectory { directory: PathBuf, file: String },
    #[error("{} belongs to a cluster with several members: pass --initial-cluster or --join, as at the first start", .0.display())]
    MissingInitialCluster(PathBuf),
    #[error("{} lost its member during the start: start again", .0.display())]
    Emptied(PathBuf),
    #[error(
        "{}: an earlier start began to join a cluster, and these flags would create another. Pass --initial-cluster \
         and --initial-cluster-state=existing again. To create a cluster after all, remove the file .joining there",
        .0.display()
    )]
    UnfinishedJoin(PathBuf),
    #[error(
        "{} has a log, but the file `member` is missing, so the log may belong to another cluster. Put that file \
         back. Otherwise start with an empty directory and --replace. If no other member is left, run \
         `dkv recover --force-new-cluster --salvage`",
        .0.display()
    )]
    UnknownLog(PathBuf),
    #[error("{}: {name} cannot join through any member in --initial-cluster: {reasons}", directory.display())]
    Join { directory: PathBuf, name: String, reasons: JoinError },
    #[error("{}: {source}", directory.display())]
    Enter { directory: PathBuf, source: join::JoinError },
    #[error("{}: cannot join the cluster: {reason}", directory.display())]
    TooSmall { directory: PathBuf, reason: String },
    #[error("{} is not valid for the peer address {address}, so the cluster could not reach this member: set \
             --initial-advertise-peer-urls to an address that the certificate names", file.display())]
    UncertifiedAddress { file: PathBuf, address: String },
    #[error("{}: --force-new-cluster: {source}", directory.display())]
    Force { directory: PathBuf, source: RecoverError },
    #[error("{}: `member` was removed, but dkv keeps its data in the other files there: to wipe the member, empty the \
             whole directory", .0.display())]
    HalfWiped(PathBuf),
    #[error("{}: {source}", directory.display())]
    FromEtcd { directory: PathBuf, source: FromEtcdError },
    #[error(
        "--snapshot-format etcd needs one order of all writes, which a sharded cluster does not have: set it to dkv"
    )]
    ShardedEtcdSnapshots,
    #[error("stopping: {}{}", .0, device_remedy(.0))]
    Stopped(ServerError),
    #[error("stopping: {}{}", .0, device_remedy(.0))]
    GroupStopped(GroupError),
    #[error("stopping: {0}")]
    Panicked(#[from] Panic),
    #[error("{}: the cluster is not sharded, so omit --shards. To shard its keys, restore a backup with \
             `dkv snapshot restore --shards`", .0.display())]
    NotSharded(PathBuf),
    #[error("{} is missing, and with it this member's replicas: put it back, or create it empty and move the \
             replicas to other members", .0.display())]
    MissingGroups(PathBuf),
    #[error("{} marks a sharded cluster, but this member's cluster is not sharded: move it away", .0.display())]
    StrayGroups(PathBuf),
}

impl ServeError {
    pub(crate) fn kind(&self) -> ErrorKind {
        let of_node = |error: &ServerError| match error {
            ServerError::Storage(_) | ServerError::Snapshot { .. } => ErrorKind::Storage,
            ServerError::Refused { .. } | ServerError::ClusterExists(_) => ErrorKind::Join,
            ServerError::Removed | ServerError::RemovedAtPeer(_) => ErrorKind::Removed,
            _ => ErrorKind::Other,
        };
        match self {
            Self::MissingInitialCluster(_) | Self::NotSharded(_) | Self::UncertifiedAddress { .. } => {
                ErrorKind::Config
            }
            Self::ShardedEtcdSnapshots => ErrorKind::Config,
            Self::FromEtcd { source: FromEtcdError::EtcdRuns, .. } => ErrorKind::Locked,
            Self::Listen { .. } | Self::ListenUdp { .. } => ErrorKind::Listen,
            Self::Open { source, .. } if source.kind() == io::ErrorKind::WouldBlock => ErrorKind::Locked,
            Self::Open { source, .. } => {
                source.get_ref().and_then(|cause| cause.downcast_ref()).map_or(ErrorKind::Storage, of_node)
            }
            Self::ForeignDirectory { .. }
            | Self::Emptied(_)
            | Self::UnfinishedJoin(_)
            | Self::UnknownLog(_)
            | Self::Force { .. }
            | Self::FromEtcd { .. }
            | Self::HalfWiped(_)
            | Self::MissingGroups(_)
            | Self::StrayGroups(_)
            | Self::Enter { source: join::JoinError::Disk(_), .. } => ErrorKind::Storage,
            Self::Join { .. } | Self::Enter { .. } | Self::TooSmall { .. } => ErrorKind::Join,
            Self::Stopped(error) => of_node(error),
            Self::GroupStopped(error) => std::error::Error::source(error)
                .and_then(|cause| cause.downcast_ref())
                .map_or(ErrorKind::Other, of_node),
            Self::Panicked(_) => ErrorKind::Panicked,
            Self::Runtime(_) | Self::Workers(_) => ErrorKind::Other,
        }
    }
}
