//! Copies the meta group's users and roles into the data groups, which check requests by themselves.
//!
//! The member that changes the accounts waits for all groups. If it dies, each group's leader finds that its copy is old.
//! A new group gets its copy before its first slots.

use std::sync::Arc;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Shards;
use crate::core::auth::{Accounts, Command};
use crate::core::shard::{GroupId, Pause, Reply, Request};

impl Shards {
    /// Returns once a group enforces the accounts as this member knows them now, or has been removed.
    pub(super) async fn copy_accounts(&self, group: GroupId) {
        let accounts = Accounts::of(&self.meta.view()).expect("the Meta table is in memory");
        if accounts.summary.version == 0 {
            return;
        }
        let copy = Request::Entry(Command::Copy(accounts).to_entry().into());
        let mut pauses = 0u32;
        while !matches!(self.call(group, &copy).await, Reply::Done | Reply::Removed) {
            self.pause(Pause::Unavailable, pauses).await;
            pauses = pauses.saturating_add(1);
        }
    }

    /// Returns whether all data groups have confirmed their copies within the request timeout.
    pub(crate) async fn copy_accounts_to_all(self: &Arc<Self>) -> bool {
        let Some(map) = self.await_map().await.and_then(|_| self.reload_map()) else { return false };
        let copy = |&group: &GroupId| {
            let shards = Arc::clone(self);
            async move { shards.copy_accounts(group).await }
        };
        let copies: JoinSet<()> = map.groups.keys().map(copy).collect();
        timeout(self.meta.timeouts().patience, copies.join_all()).await.is_ok()
    }
}
