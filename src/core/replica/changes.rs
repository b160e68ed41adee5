//! Availability checks for membership changes, and the choice of a leadership transfer target.
//!
//! Raft accepts any valid change and stays safe. However, a change that adds too many unreachable voters, or
//! removes too many reachable ones, leaves the cluster without the quorum to undo it. A server therefore runs
//! these checks first. Reachability needs a clock, so the executor supplies it. The result of the change
//! itself is [`Reply::MembersChanged`](super::Reply::MembersChanged).

use core::cmp::Reverse;

use super::{Replica, Rules};
use crate::core::raft::progress::Flow;
use crate::core::raft::ready::changed_configuration;
use crate::core::raft::{Command, Configuration, Index, MemberChange, NodeId};

/// A member that lacks no more entries than that is about to have what was just committed.
const IN_SYNC_ENTRIES: u64 = 1_000;

/// The reason to reject a membership change before proposing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The node to remove is not a member.
    NotFound,
    /// The member to promote is already a voter.
    NotLearner,
    /// The learner to promote has not caught up with the leader, or is unreachable.
    NotInSync,
    /// Half or more of the new voters are unreachable, or the change is invalid (for example, it leaves no
    /// voter).
    TooFewStarted,
}

impl<C: Command, A: Clone + Eq + Ord, R: Rules> Replica<C, A, R> {
    /// Checks whether `changes` should be proposed now. `is_there` returns whether this replica has recently
    /// heard from another member.
    ///
    /// Returns `None` if the checks pass. Also returns `None` if this replica is not the leader or its
    /// configuration is joint, because the node then refuses the change itself.
    #[must_use]
    pub fn objection(
        &self,
        changes: &[MemberChange],
        is_there: impl Fn(NodeId) -> bool,
    ) -> Option<Objection> {
        let configuration = self.node.configuration();
        if !self.node.is_leader() || configuration.is_joint() {
            // Which the node refuses for reasons of its own.
            return None;
        }
        let is_in_sync = |id| {
            let commit = self.node.commit_index();
            self.reached(id).is_some_and(|reached| is_there(id) && reached.0 + IN_SYNC_ENTRIES >= commit.0)
        };
        let of_one = changes.iter().find_map(|change| match change {
            MemberChange::Promote(id) if configuration.is_voter(*id) => Some(Objection::NotLearner),
            MemberChange::Promote(id) if !is_in_sync(*id) => Some(Objection::NotInSync),
            MemberChange::Remove(id) if !configuration.contains(*id) => Some(Objection::NotFound),
            _ => None,
        });
        let is_carried = |next: Configuration| {
            let is_there = |voter: &&NodeId| **voter == self.node.id() || is_there(**voter);
            next.voters == configuration.voters
                || 2 * next.voters.iter().filter(is_there).count() > next.voters.len()
        };
        let next = changed_configuration::<R>(configuration, changes);
        of_one.or_else(|| (!next.is_ok_and(is_carried)).then_some(Objection::TooFewStarted))
    }

    /// The best leadership transfer target: the other voter with the highest match index among those that
    /// `is_there` reports as reachable. A departing leader transfers to it to avoid an election timeout.
    /// Voters that need a snapshot or have acknowledged nothing are excluded.
    #[must_use]
    pub fn heir(&self, is_there: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let own = self.node.id();
        let others = self.node.configuration().voters.iter().filter(|voter| **voter != own);
        let reached =
            others.filter(|id| is_there(**id)).filter_map(|id| Some((Reverse(self.reached(*id)?), *id)));
        reached.min().map(|(_, id)| id)
    }

    /// How far a member has come, if it has told this leader and needs no snapshot.
    fn reached(&self, id: NodeId) -> Option<Index> {
        let progress = self.node.progress()?.get(&id)?;
        let takes_entries = !matches!(progress.flow, Flow::Snapshot { .. });
        Some(progress.match_index).filter(|reached| takes_entries && *reached > Index::ZERO)
    }
}
