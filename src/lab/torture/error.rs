//! The two kinds of failure in a torture run: a failure of the cluster is a finding, a failure of the harness proves nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use tokio::task::JoinError;
use tonic::Status;

use crate::cli::{certificates, supervisor};
use crate::lab::mesh;

/// Why the nemesis cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Harness(#[from] HarnessError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl From<supervisor::Error> for Error {
    fn from(error: supervisor::Error) -> Error {
        Error::Harness(error.into())
    }
}

/// This machine or this program failed, so the run says nothing about the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HarnessError {
    #[error("cannot start the async runtime: {0}")]
    Runtime(#[source] io::Error),
    #[error(transparent)]
    Supervisor(#[from] supervisor::Error),
    #[error("cannot reserve a loopback port: {0}")]
    Port(#[source] io::Error),
    #[error("cannot issue the peer certificate: {0}")]
    Certificates(#[from] certificates::Error),
    #[error(transparent)]
    Mesh(#[from] mesh::Error),
    #[error("--upgrade-from needs a dkv program, but `{} --version` names no release: {reason}", program.display())]
    OldVersion { program: PathBuf, reason: String },
    #[error("a member of etcd exited on its own ({status}); see {}", log.display())]
    EtcdExited { status: ExitStatus, log: PathBuf },
    #[error("cannot run `dkv takeover`: {0}")]
    Command(#[source] io::Error),
    #[error("cannot set {name}: {reason}")]
    Configure { name: &'static str, reason: String },
    #[error("{name} cannot listen on {address}; its log ends with:\n{log}")]
    Listen { name: String, address: String, log: String },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// A cluster that never ran has violated no guarantee.
    #[error("the cluster does not start: {0}")]
    Bootstrap(#[source] Box<Error>),
    #[error("the clients did not finish within {0:?}")]
    ClientTimeout(Duration),
    #[error("a client failed: {0}")]
    Client(#[source] JoinError),
    #[error("the linearizability check reached its step limit: try fewer --clients or --minutes")]
    Undecided,
}

impl HarnessError {
    pub(super) fn write(path: &Path) -> impl FnOnce(io::Error) -> HarnessError + '_ {
        |source| HarnessError::Write { path: path.to_owned(), source }
    }
}

/// The cluster misbehaved.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("{name} {failure}; its log ends with:\n{log}")]
    Member { name: String, failure: MemberFailure, log: String },
    #[error(
        "{name} was not {change} within {timeout:?}, although no fault was active; the last error was {:?}",
        last.as_ref().map_or("none", |status| status.message())
    )]
    Membership { name: String, change: &'static str, timeout: Duration, last: Option<Box<Status>> },
    #[error("{name} is no longer a member, although it was never down for as long as dead-after")]
    Evicted { name: String },
    #[error("the cluster has {voters} voters instead of {expected_voters}")]
    FewerVoters { voters: usize, expected_voters: usize },
    #[error("a member accepted a watch or a lease before {name} was upgraded")]
    EarlyRaise { name: String },
    #[error("no member accepts a watch or a lease {0:?} after all members were upgraded")]
    NoRaise(Duration),
    #[error(
        "{name} served no write within {timeout:?} while region {region} was lost; the last error was {last:?}"
    )]
    Unavailable { name: String, region: String, timeout: Duration, last: String },
    #[error("no member served a write within {timeout:?} while {fault}; the last error was {last:?}")]
    NoService { fault: String, timeout: Duration, last: String },
    #[error(
        "{majority} can exchange entries, but none served a write within {timeout:?} while {fault}; the last error was \
         {last:?}"
    )]
    NoProgress { majority: String, fault: String, timeout: Duration, last: String },
    #[error(
        "a lease with a TTL of {ttl:?} ended although a renewal was sent every {interval:?}, while {fault}"
    )]
    LeaseLost { fault: String, ttl: Duration, interval: Duration },
    #[error("{name} served a write, although it had a quorum only with the old copy of {stale}")]
    StaleQuorum { name: String, stale: String },
    #[error("after {timeout:?} without a fault, {reason}")]
    TakeoverStuck { timeout: Duration, reason: String },
    #[error("{0}")]
    StoresDiffer(String),
}

impl ClusterError {
    /// The title of the finding.
    pub(super) fn what(&self) -> &'static str {
        match self {
            ClusterError::Member { .. } | ClusterError::Membership { .. } => "a member failed",
            ClusterError::Evicted { .. } => "a living member was evicted",
            ClusterError::FewerVoters { .. } => "the number of voters fell",
            ClusterError::EarlyRaise { .. } => "the feature level rose too early",
            ClusterError::NoRaise(_) => "the feature level does not rise",
            ClusterError::Unavailable { .. } => "the cluster does not survive the loss of a region",
            ClusterError::NoService { .. } => "a slow cluster does not serve",
            ClusterError::NoProgress { .. } => {
                "writes do not commit although a majority can exchange entries"
            }
            ClusterError::LeaseLost { .. } => "a lease that was renewed in time ended",
            ClusterError::StaleQuorum { .. } => "a stale member counted towards a quorum",
            ClusterError::TakeoverStuck { .. } => "the takeover is stuck",
            ClusterError::StoresDiffer(_) => "dkv reports that it differs from etcd",
        }
    }
}

/// What a member's process did wrong.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MemberFailure {
    #[error("exited on its own ({0})")]
    Exited(ExitStatus),
    #[error("exited during startup ({0})")]
    ExitedDuringStartup(ExitStatus),
    #[error("did not start within {0:?}")]
    StartTimeout(Duration),
    #[error("was removed from the cluster, but did not exit within {0:?}")]
    ExitTimeout(Duration),
}

/// Why a directory cannot take the output of a run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutputError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is not empty and holds no earlier run: use another --out", path.display())]
    NotEmpty { path: PathBuf },
}
