//! Puts keys of a running cluster back as they were. It is an ordinary client, and the server knows nothing of it.
//!
//! 1. `gather` reads what each key was and what it is now into a [`Plan`], which is on disk.
//! 2. `decision` chooses an [`Action`] for each key, and the command shows those.
//! 3. `write` carries them out in transactions.
//!
//! # Invariants
//!
//! * A key is written only if it still has the revision that the plan saw, or is still missing.
//! * A key that is as it was needs no action. So a second run does what the first has left.
//! * The writes need no history, because they may force its compaction.

mod decision;
pub(crate) mod gather;
mod plan;
mod write;

use std::{fmt, io};

pub(crate) use self::decision::{Action, Policy};
pub(crate) use self::plan::{Plan, PlanFiles};
pub(crate) use self::write::write;
use super::output::escape;
use crate::server::client::ClientError;

/// Is told how far the work is, as often as for each key.
pub(crate) type Progress<'a> = &'a dyn Fn(fmt::Arguments<'_>);

/// The revisions to revert. A key that a later one has changed counts as written again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revisions {
    pub(crate) first: i64,
    pub(crate) last: i64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UndoError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the history no longer has the keys of revision {0}: take them from a backup, with --backup")]
    Compacted(i64),
    #[error("revision {asked} does not exist yet: the latest is {latest}")]
    Future { asked: i64, latest: i64 },
    #[error(
        "each group of a sharded cluster has its own revisions: pass --shard, with the group that `dkv history` shows"
    )]
    NeedsGroup,
    #[error("cannot write {}: {source}", escape::key(key))]
    Denied { key: Vec<u8>, source: ClientError },
    #[error(
        "a backup has none of the revisions of a sharded cluster's groups: pass --backup without --mistake, --to and \
         --shard. --only-missing then leaves existing keys alone"
    )]
    ShardedBackup,
}
