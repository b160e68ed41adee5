//! Tells whether a new member has taken its place in the data groups, and remembers across restarts that it has not.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Shards;
use crate::core::shard::GroupId;

/// The mark in the data directory. A stored replica proves nothing, because it may still be a learner.
const MARK: &str = ".joining-groups";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the member in `directory` has yet to join. A new one gets the mark now, before its first replica.
pub(super) async fn begin(directory: &Path, is_new: bool) -> bool {
    let directory = directory.to_owned();
    let check = move || {
        let create = || -> io::Result<()> {
            File::create(directory.join(MARK))?;
            File::open(&directory)?.sync_all()
        };
        // A member must start on a full disk.
        if is_new && let Err(error) = create() {
            tracing::warn!(
                "cannot create {MARK}, so this member may be ready too early after a restart: {error}"
            );
        }
        is_new || directory.join(MARK).exists()
    };
    spawn_blocking(check).await.unwrap_or(true)
}

impl Shards {
    /// Whether this member votes wherever it is expected to, or has done so since its start. Until then, a group that
    /// it completes would not outlive the loss of another member. A learner that is not meant to vote completes none.
    pub(crate) fn has_joined(&self) -> bool {
        let has_joined = self.has_joined.load(Ordering::Relaxed) || self.votes_everywhere() == Some(true);
        self.has_joined.fetch_or(has_joined, Ordering::Relaxed) || has_joined
    }

    fn votes_everywhere(&self) -> Option<bool> {
        let status = self.meta.raft_status();
        let own = status.id;
        // A map from before this member was added would have no vacancy for it.
        let listed = self.meta.members_of_view()?.into_iter().find(|listed| listed.id == own)?;
        if listed.is_learner {
            return Some(!listed.note.is_to_vote);
        }
        if !status.is_full_voter() {
            return Some(false);
        }
        let votes =
            |group: GroupId| self.replica(group).is_some_and(|client| client.raft_status().is_full_voter());
        let map = self.reload_map()?;
        Some(match map.groups_at(own).next() {
            Some(_) => map.groups_at(own).all(votes),
            // It is about to get the vacancies.
            None => map.groups.values().all(|placement| placement.vacancies() == 0),
        })
    }

    /// Waits until this member has joined, and removes the mark.
    pub(super) async fn finish_joining(self: Arc<Self>, directory: PathBuf) {
        while !self.has_joined() {
            sleep(POLL_INTERVAL).await;
        }
        // If the mark stays, the next start only checks again.
        drop(spawn_blocking(move || fs::remove_file(directory.join(MARK))).await);
    }
}
