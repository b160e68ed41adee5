//! The file that a command reads, and what the commands say about its store.

use std::path::{Path, PathBuf};

use super::error::{SnapshotError, io_error};
use crate::cli::snapshot_file::{EtcdOptions, SnapshotFile};
use crate::core::auth::Accounts;
use crate::core::kv::View;
use crate::core::machine::{Level, Meta};
use crate::server::embed::config::engine::cache_size;
use crate::server::node::SharedEngine;
use crate::server::node::backup::Summary;

#[derive(clap::Args, Clone, Debug)]
pub(super) struct Input {
    /// A backup of dkv, or a snapshot of etcd, as a path or an s3:// URL. A snapshot of etcd is converted in a temporary store on disk
    pub(super) file: PathBuf,
    /// Do not check the SHA-256 of an etcd snapshot; a copy of etcd's member/snap/db has none
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) skip_hash_check: Option<bool>,
    /// Existing directory for temporary stores [default: the data directory for restore, the directory of the
    /// output for export, and otherwise the directory of the file]
    #[arg(long, value_name = "DIRECTORY")]
    scratch_dir: Option<PathBuf>,
    /// Size of the cache of each temporary store
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = cache_size)]
    cache_bytes: u64,
}

impl Input {
    /// `scratch_parent` is the default of `--scratch-dir`.
    pub(super) fn open(&self, scratch_parent: &Path) -> Result<(SnapshotFile, Summary), SnapshotError> {
        SnapshotFile::open(&self.file, &self.options(scratch_parent)).map_err(io_error(&self.file))
    }

    pub(super) fn options<'a>(&'a self, scratch_parent: &'a Path) -> EtcdOptions<'a> {
        EtcdOptions {
            skips_hash: self.skip_hash_check == Some(true),
            cache_bytes: self.cache_bytes,
            scratch_parent: self.scratch_dir.as_deref().unwrap_or(scratch_parent),
            may_fall_back: self.scratch_dir.is_none(),
        }
    }
}

/// `path` if it is a directory, and otherwise its nearest parent that exists.
pub(super) fn nearest_directory(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."))
}

/// Whether a file is the backup of a sharded cluster.
///
/// Such a backup has no flag. It is a store that no cluster has run: it is in term 1 with one entry for each revision,
/// and has no history, leases or member metadata. The members of a cluster with history have all published theirs.
pub(super) fn is_sharded(
    file: &SnapshotFile,
    Summary { head, leases, .. }: &Summary,
) -> Result<bool, SnapshotError> {
    let position = head.position();
    let meta = Meta::of(head)?;
    Ok(matches!(file, SnapshotFile::Backup(..))
        && meta.level >= Level::HISTORY
        && meta.first_event > position.revision
        && (position.applied.term.0, position.applied.index.0) == (1, position.revision.0)
        && *leases == 0
        && head.members().is_empty())
}

/// Refuses the backup of a sharded cluster.
pub(super) fn refuse_sharded(
    file: &SnapshotFile,
    summary: &Summary,
    remedy: &'static str,
) -> Result<(), SnapshotError> {
    if is_sharded(file, summary)? { Err(SnapshotError::Sharded { remedy }) } else { Ok(()) }
}

pub(super) fn describe_size(store: &SharedEngine) -> String {
    format!("the store takes {} MiB of --quota-backend-bytes", store.size_bytes().div_ceil(1 << 20))
}

pub(super) fn describe_accounts(Accounts { summary, roles, users }: &Accounts) -> Option<String> {
    let state = if summary.is_enabled { "on" } else { "off" };
    (summary.version > 0)
        .then(|| format!("{} users and {} roles, with authentication {state}", users.len(), roles.len()))
}
