//! The calls that list and change the members, and that move leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::Client;
use crate::core::host::metadata::{Listed, Roster, advertised_level, is_newcomer};
use crate::core::host::{Input, MembershipError, Reply, Request};
use crate::core::machine::Level;
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::server::node::membership::admission::Refusals;
use crate::server::node::membership::label;
use crate::server::node::membership::liveness::Liveness;

impl Client {
    /// Lists the members as of the last entry that this member has applied. The list may be stale.
    #[must_use]
    pub fn members(&self) -> Vec<Listed> {
        self.published.roster.latest().value.list(&self.config.initial_members)
    }

    /// The name and the id of a member, for the log.
    pub(crate) fn label(&self, member: NodeId) -> String {
        label(&self.published.roster.latest().value, member)
    }

    /// Like [`members`](Client::members), but returns `None` in the moment in which the list is newer than the view.
    pub(crate) fn members_of_view(&self) -> Option<Vec<Listed>> {
        let roster = self.published.roster.latest();
        let is_in_view = roster.version <= self.published.view.latest().version;
        is_in_view.then(|| roster.value.list(&self.config.initial_members))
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

    /// Whether this member leads, and a voter has not answered it for a while.
    pub(crate) async fn is_silent_voter(&self, id: NodeId) -> bool {
        let is_silent =
            self.metrics.traffic().get(&id).is_some_and(|peer| peer.is_silent.load(Ordering::Relaxed));
        if !is_silent || !self.raft_status().configuration.is_voter(id) {
            return false;
        }
        // That verdict is from the latest poll, and the voter may have returned since.
        let followers = self.status().await.map(|status| status.followers).unwrap_or_default();
        followers.get(&id).is_some_and(|follower| !follower.heard)
    }

    /// Transfers leadership to another voter if this member is the leader. Call it before a shutdown, so that
    /// the cluster need not wait for an election timeout. Waits for at most `within`.
    pub async fn resign(&self, within: Duration) {
        drop(timeout(within, self.request(Request::Resign)).await);
    }

    async fn change(&self, request: Request) -> Result<Reply, MembershipError> {
        match self.request(request).await? {
            Reply::Rejected(error) => Err(error),
            reply => Ok(reply),
        }
    }

    /// The highest feature level that each current member has advertised. Omits those that have never started.
    pub(crate) fn advertised_levels(&self) -> BTreeMap<NodeId, Level> {
        let Roster { configuration, members } = self.published.roster.latest().value;
        let level = |id| members.get(id).map_or(Level::FIRST, |note| advertised_level(note));
        configuration.members().filter(|id| !is_newcomer(&members, *id)).map(|id| (id, level(id))).collect()
    }

    /// The region that a member has announced.
    pub(crate) fn region(&self, id: NodeId) -> Option<String> {
        self.published.roster.latest().value.region(id)
    }

    /// The peers that this member refused at their last attempt, or at whose address it found another cluster.
    pub(crate) fn refusals(&self) -> Refusals {
        let mut refusals = self.published.refusals.latest().value;
        let roster = self.published.roster.latest().value;
        refusals.retain(|member, _| !roster.has_lost(*member));
        refusals
    }

    /// The peers that this member does not accept, each with the reason. Either the peer's latest handshake
    /// was refused, or a member of another cluster runs at its address.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        self.refusals().into_iter().map(|(member, refusal)| (member, refusal.to_string())).collect()
    }

    /// What gossip says of each current member.
    pub(crate) fn liveness(&self) -> BTreeMap<NodeId, Liveness> {
        let configuration = self.published.roster.latest().value.configuration;
        let verdicts = self.published.verdicts.lock();
        let of = |id| verdicts.of_gossip.get(&id).copied().unwrap_or(Liveness::Unknown);
        configuration.members().map(|id| (id, of(id))).collect()
    }

    /// The members that this leader is about to replace or evict, and the spares that would replace them.
    pub(crate) fn dead_members(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let verdicts = self.published.verdicts.lock();
        (verdicts.of_steward.clone(), verdicts.successors.clone())
    }

    pub(crate) fn is_spare(&self, id: NodeId) -> bool {
        self.published.roster.latest().value.is_spare(id)
    }

    /// Takes the verdicts of gossip, and tells the host if the dead have changed. An overloaded host is told next time.
    pub(crate) fn report_liveness(&self, liveness: BTreeMap<NodeId, Liveness>) {
        let dead = liveness.iter().filter(|(_, state)| **state == Liveness::Dead);
        let dead: BTreeSet<NodeId> = dead.map(|(id, _)| *id).collect();
        let mut verdicts = self.published.verdicts.lock();
        verdicts.of_gossip = liveness;
        if dead != verdicts.hinted && self.notify(Input::Hints(dead.clone())) {
            verdicts.hinted = dead;
        }
    }

    /// Tells the host which members hold no replica of a data group. Returns whether it will get that.
    pub(crate) fn release(&self, members: BTreeSet<NodeId>) -> bool {
        self.notify(Input::Released(members))
    }
}
