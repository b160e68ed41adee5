//! The benchmarks of `dkv bench`.
//!
//! [`load`] runs clients against any cluster with etcd's API. [`compare`], [`failover`] and [`catch_up`] start their own
//! three-member [`cluster`] on this machine.

pub(crate) mod catch_up;
mod cluster;
pub(crate) mod compare;
pub(crate) mod failover;
pub(crate) mod load;

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

pub(crate) use self::cluster::MEMBERS;
use self::cluster::System;
use self::load::Failures;
use super::supervisor;
use super::up::NoHome;
use crate::client::{ClientError, EndpointError};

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
}
