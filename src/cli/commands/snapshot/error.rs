//! The errors of `dkv snapshot`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::passwords::PasswordError;
use crate::cli::output::{FAILED, USAGE, warn};
use crate::cli::revision_bump::BumpError;
use crate::core::auth::ACCOUNTS_BYTES_MAX;
use crate::core::kv::EngineError;
use crate::core::shard::ChangeError;
use crate::server::client::ClientError;
use crate::server::embed::initial_cluster::InitialClusterError;
use crate::server::node::backups::lookalike_warning;

/// How long a member may say nothing while it sends a backup.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error("--shards is too large for these members: {0}")]
    Shards(#[from] ChangeError),
    #[error(
        "the backup has {0} leases, which a sharded cluster does not offer: restore it without --shards, or revoke \
         the leases and save another backup"
    )]
    HasLeases(usize),
    #[error(
        "the users and roles take {0} bytes, and a sharded cluster allows {ACCOUNTS_BYTES_MAX}: restore without \
         --shards, or delete some and save another backup"
    )]
    AccountsTooLarge(usize),
    #[error("{} exists and is not a regular file", .0.display())]
    NotAFile(PathBuf),
    #[error("{} is a URL, but this command writes only local files", .0.display())]
    NotLocal(PathBuf),
    #[error("the member sent nothing for {} seconds", SILENCE_MAX.as_secs())]
    Stalled,
    #[error(
        "the backed-up cluster has the same member names and token, so the two clusters could be confused: \
         choose another --initial-cluster-token"
    )]
    SameClusterId,
    #[error("{} is not empty (it contains {found}): move it away, or choose another --data-dir", path.display())]
    DirectoryNotEmpty { path: PathBuf, found: String },
    #[error("the backup does not have revision {revision}: it has the revisions from {oldest} to {latest}")]
    OutsideHistory { revision: u64, oldest: u64, latest: u64 },
    #[error(
        "this is the backup of a sharded cluster. Each of its groups counts its own revisions, so the backup has no \
         history and no common order of writes: {remedy}"
    )]
    Sharded { remedy: &'static str },
    #[error("the export would replace {}, which it reads: choose another output", .0.display())]
    ReplacesInput(PathBuf),
    #[error(transparent)]
    Passwords(#[from] PasswordError),
}

impl SnapshotError {
    pub(super) fn exit_status(&self) -> u8 {
        match self {
            SnapshotError::InitialCluster(_)
            | SnapshotError::SameClusterId
            | SnapshotError::Shards(_)
            | SnapshotError::Bump(_)
            | SnapshotError::OutsideHistory { .. }
            | SnapshotError::ReplacesInput(_) => USAGE,
            _ => FAILED,
        }
    }
}

pub(super) fn io_error(path: &Path) -> impl Fn(io::Error) -> SnapshotError + Copy {
    move |source| SnapshotError::Io { path: path.to_owned(), source }
}

pub(super) fn require_local(output: &Path) -> Result<(), SnapshotError> {
    if output.starts_with("s3:") {
        return Err(SnapshotError::NotLocal(output.to_owned()));
    }
    if let Some(warning) = lookalike_warning("the file", output) {
        warn(&warning);
    }
    Ok(())
}
