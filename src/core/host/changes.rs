//! Decides whether and where a configuration change begins.
//!
//! A follower forwards the change to the leader. The leader rejects a change after which it could not reach a quorum
//! ([`Replica::objection`](crate::core::replica::Replica::objection)), and transfers leadership before it removes itself.
//!
//! A voter whose disk hangs or is full still answers heartbeats. It counts towards the new quorum only if it has space
//! and acknowledges what was committed when the change arrived.
//!
//! The *roster* is the configuration and the members' metadata as of the last applied entry.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;
use core::time::Duration;

use super::requests::{Caller, Key, Operation};
use super::{Effect, Host, MembershipError, Output, ReplicaInput, Reply, Rules};
use crate::core::raft::{MemberChange, NodeId, Refusal};
use crate::core::replica::{self, Failure, Objection, Request};

impl From<Objection> for MembershipError {
    fn from(objection: Objection) -> MembershipError {
        match objection {
            Objection::NotFound => MembershipError::NotFound,
            Objection::NotLearner => MembershipError::NotLearner,
            Objection::NotInSync => MembershipError::NotInSync,
            Objection::TooFewStarted => MembershipError::TooFewStarted,
        }
    }
}

impl From<Failure> for MembershipError {
    fn from(failure: Failure) -> MembershipError {
        MembershipError::Failed(failure)
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Makes one attempt at a change.
    pub(super) fn change(
        &mut self,
        key: Key,
        changes: Vec<MemberChange>,
        is_forwarded: bool,
        out: &mut Output,
    ) {
        let own = self.node().id();
        let term = self.node().term();

        // Only the leader knows which members keep up, so the checks below run there.
        if let Some(leader) = self.node().leader().filter(|leader| *leader != own) {
            // A change takes one hop. Members that disagree about the leader would otherwise pass it to and fro.
            if is_forwarded {
                let refusal = Refusal::NotLeader { hint: Some(leader) };
                return self.conclude(key, Err(Failure::Refused(refusal)), out);
            }
            let request = self.begin_attempt(key);
            return out.effects.push(Effect::ForwardChange { request, leader, changes });
        }

        let adds_duplicate =
            |change: &MemberChange| matches!(change, MemberChange::AddLearner(id) if self.is_duplicate(*id));
        if changes.iter().any(adds_duplicate) {
            return self.conclude(key, Ok(Reply::Rejected(MembershipError::UrlExists)), out);
        }

        // A voter that runs out of memory would put the quorum at risk.
        let promotes_too_small =
            |change: &MemberChange| matches!(change, MemberChange::Promote(id) if self.is_too_small(*id));
        if changes.iter().any(promotes_too_small) {
            return self.conclude(key, Ok(Reply::Rejected(MembershipError::NotInSync)), out);
        }

        // Without a reachable quorum of the new voters, the cluster could not even undo the change.
        if let Some(objection) = self.replica.objection(&changes, |peer| self.is_reachable(peer)) {
            // Followers hear only the leader. So a new leader needs time to learn which peers are up.
            let may_pass = matches!(objection, Objection::NotInSync | Objection::TooFewStarted);
            if may_pass && !self.requests.is_established(term) {
                return self.park(key, Failure::Refused(Refusal::ChangeInProgress));
            }
            return self.conclude(key, Ok(Reply::Rejected(objection.into())), out);
        }

        // A reachable voter may still be unable to append. The change waits a while for it to show that it can.
        if let Some((objection, until)) = self.objection_of_lagging_voters(&changes) {
            if self.now < until {
                return self.park(key, Failure::Refused(Refusal::ChangeInProgress));
            }
            return self.conclude(key, Ok(Reply::Rejected(objection.into())), out);
        }

        // A leader that removes itself leaves the cluster without one for an election timeout. So it transfers
        // leadership first, and the change is tried again under its successor.
        if changes.contains(&MemberChange::Remove(own))
            && self.resigned_until <= self.now
            && let Some(successor) = self.replica.heir(|peer| self.is_reachable(peer))
        {
            // One transfer per request. It may fail, and two members that both leave would pass leadership to and fro.
            self.resigned_until = self.now + self.config.timeouts.patience;
            self.submit(Caller::Nobody, Operation::Transfer(successor));
            return self.conclude(key, Err(Failure::Refused(Refusal::Transferring)), out);
        }

        let request = Request::ChangeMembers(self.begin_attempt(key), changes);
        self.step_replica(ReplicaInput::Request(request), out);
    }

    /// The objection to a change if only the voters count that can append entries, and until when it may pass.
    fn objection_of_lagging_voters(&mut self, changes: &[MemberChange]) -> Option<(Objection, Duration)> {
        let election = self.config.timeouts.election;
        // The goal stays fixed while the change waits, because under load a healthy voter is always a little behind.
        let earlier = self.awaited.take().filter(|(_, until)| self.now < *until + election);
        // The voters get the longest election timeout to reach it, as long as a silent peer counts as reachable.
        let (goal, until) = earlier.unwrap_or((self.node().commit_index(), self.now + 2 * election));

        // If writes are refused already, replacing the full members is the way out.
        let ignores_space = self.quorum_is_full();
        let can_append = |peer| {
            let progress = self.node().progress().and_then(|followers| followers.get(&peer));
            let keeps_up = progress.is_some_and(|progress| progress.match_index >= goal);
            let has_space = ignores_space || !self.has_full_disk(peer);
            H::is_reachable(self.is_reachable(peer) && keeps_up && has_space)
        };

        let objection = self.replica.objection(changes, can_append)?;
        self.awaited = Some((goal, until));
        Some((objection, until))
    }

    /// Whether a member to be added is in the configuration already, by its id or a peer URL. Concurrent requests pass
    /// the check at their own members, so the leader repeats it.
    fn is_duplicate(&self, id: NodeId) -> bool {
        let urls = self.roster.note(id).map(|metadata| metadata.peer_urls).unwrap_or_default();
        let configuration = self.node().configuration();
        self.node().is_leader()
            && (configuration.contains(id) || self.is_url_taken(configuration, None, &urls))
    }

    /// Whether a packet from this peer has arrived within the longest election timeout.
    pub(super) fn is_reachable(&self, peer: NodeId) -> bool {
        let is_recent = |at: &Duration| self.now < *at + 2 * self.config.timeouts.election;
        H::is_reachable(self.heard.get(&peer).is_some_and(is_recent))
    }
}
