//! The errors of `dkv up`.

use std::io;
use std::path::{Path, PathBuf};

use super::bootstrap::NAMES_MAX;
use crate::cli::certificates;
use crate::cli::supervisor::{self, WrongEngineCount};
use crate::core::shard::ChangeError;
use crate::lab::mesh;

/// Why the cluster cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    NoHome(#[from] NoHome),
    #[error(transparent)]
    Engines(#[from] WrongEngineCount),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} does not describe a cluster: {source}", path.display())]
    InvalidClusterFile { path: PathBuf, source: serde_json::Error },
    #[error(
        "{} holds a cluster of {nodes} member{}: omit --nodes to restart it, or use another --data for a new cluster. \
         `dkv member add` prints how to run one more member",
        path.display(),
        if *nodes == 1 { "" } else { "s" }
    )]
    WrongSize { path: PathBuf, nodes: u16 },
    #[error("{} holds {}: omit --shards to restart it, or use another --data for a new cluster", path.display(), match shards {
        Some(count) => format!("a cluster that was created with --shards {count}, whose groups `dkv shard` can change"),
        None => "an unsharded cluster, which only `dkv snapshot restore --shards` can divide".to_owned(),
    })]
    WrongShards { path: PathBuf, shards: Option<u16> },
    #[error("--shards is too large for these members: {0}")]
    Shards(#[from] ChangeError),
    #[error("the cluster in {} is sharded, which --demo does not support: use another --data", path.display())]
    DemoWithShards { path: PathBuf },
    #[error("the cluster in {} uses TLS, which --demo does not support: use another --data", path.display())]
    DemoWithTls { path: PathBuf },
    #[error("{} has had {NAMES_MAX} members, which is the limit: omit --spares, or use another --data", path.display())]
    TooManyMembers { path: PathBuf },
    #[error("member {name} needs port {port}: use another --demo-port")]
    DemoPortTaken { name: String, port: u16 },
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(getrandom::Error),
    #[error("cannot start the async runtime: {0}")]
    Runtime(#[source] io::Error),
    #[error(transparent)]
    Certificates(#[from] certificates::Error),
    #[error(transparent)]
    Supervisor(#[from] supervisor::Error),
    #[error("{} holds the regions {}: list them all in --regions, or use another --data", path.display(), regions.join(","))]
    RegionOmitted { path: PathBuf, regions: Vec<String> },
    #[error(transparent)]
    Mesh(#[from] mesh::Error),
    #[error("{} has the data of no member, so --replace has no cluster to join: check --data, or restore a backup", path.display())]
    NothingToJoin { path: PathBuf },
    #[error("no member is left running")]
    NoMemberLeft,
}

impl Error {
    pub(super) fn io(path: &Path) -> impl FnOnce(io::Error) -> Error + '_ {
        |source| Error::Io { path: path.to_owned(), source }
    }
}

/// There is no default data directory.
#[derive(Debug, thiserror::Error)]
#[error("there is no home directory: choose a data directory with --data")]
pub(crate) struct NoHome;
