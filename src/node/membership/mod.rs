//! Membership: the operator's calls, the `member` file, and the thread that admits peers.
//!
//! The steps of each change and the admission rule are in [`host`](crate::host).

#[doc(hidden)]
pub mod admission;
pub(crate) mod liveness;

use std::future::pending;
use std::time::Duration;

use tokio::time::timeout;

use super::client::Client;
pub use super::storage::member_file;
use crate::handoff::Watch;
use crate::host::metadata::{Listed, Metadata, Roster};
pub use crate::host::{MembershipError, MembershipError as Denial};
use crate::host::{Reply, Request};
use crate::kv::View;
use crate::raft::{Index, NodeId};
use crate::replica::Failure;

impl Client {
    /// Lists the members as of the last entry that this member has applied. The list may be stale.
    #[must_use]
    pub fn members(&self) -> Vec<Listed> {
        self.roster.latest().value.list(&self.initial_members)
    }

    /// The members whose own announcement is in this member's store.
    pub(crate) fn announced_members(&self) -> Vec<NodeId> {
        let view = self.latest();
        let is_announcement = |note: &[u8]| Metadata::of(note).is_ok_and(|it| !it.client_urls.is_empty());
        view.members().iter().filter(|(_, note)| is_announcement(note)).map(|(id, _)| id).collect()
    }

    /// Lists the members with a linearizable read.
    ///
    /// # Errors
    /// See [`read`](Client::read).
    pub async fn confirmed_members(&self) -> Result<Vec<Listed>, Failure> {
        self.read().await?;
        Ok(self.members())
    }

    /// Adds a member with these peer URLs and returns its id. The member starts as a learner. Unless
    /// `is_learner` is set, it is promoted automatically once it has caught up.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn add_member(
        &self,
        peer_urls: Vec<String>,
        is_learner: bool,
    ) -> Result<NodeId, MembershipError> {
        match self.change(Request::AddMember { peer_urls, is_learner }).await? {
            Reply::Added(id) => Ok(id),
            other => unreachable!("unexpected reply to adding a member: {other:?}"),
        }
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn promote_member(&self, id: NodeId) -> Result<(), MembershipError> {
        self.change(Request::PromoteMember(id)).await.map(drop)
    }

    /// Removes a member. Its id is never used again.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn remove_member(&self, id: NodeId) -> Result<(), MembershipError> {
        self.change(Request::RemoveMember(id)).await.map(drop)
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn update_member(&self, id: NodeId, peer_urls: Vec<String>) -> Result<(), MembershipError> {
        self.change(Request::UpdateMember(id, peer_urls)).await.map(drop)
    }

    /// Transfers leadership to the voter `to`, and returns once that voter is the leader.
    ///
    /// # Errors
    /// This member is not the leader, the target is not a voter, or the transfer timed out.
    pub async fn move_leader(&self, to: NodeId) -> Result<(), Failure> {
        self.request(Request::Transfer(to)).await.map(drop)
    }

    /// Transfers leadership to another voter if this member is the leader. Call it before a shutdown, so that
    /// the cluster need not wait for an election timeout. Waits for at most `within`.
    pub async fn hand_over(&self, within: Duration) {
        drop(timeout(within, self.request(Request::Resign)).await);
    }

    async fn change(&self, request: Request) -> Result<Reply, MembershipError> {
        match self.request(request).await? {
            Reply::Rejected(error) => Err(error),
            reply => Ok(reply),
        }
    }
}

/// Completes when this server has applied the removal of `member`.
pub(crate) async fn wait_for_removal(roster: &Watch<Index, Roster>, member: NodeId) {
    let mut seen = roster.latest();
    while !seen.value.has_lost(member) {
        seen = match roster.reached(seen.version.next()).await {
            Ok(next) => next,
            // The server is stopping, which says nothing about the member.
            Err(_) => return pending().await,
        };
    }
}
