//! A node's internal consistency checks. They run after every step, in release builds too, so each is O(1).
//!
//! Checks that scan the log or compare nodes are in [`invariants`](crate::core::raft::invariants).

use super::*;

impl<C: Command, R: Rules> Node<C, R> {
    /// Asserts all of it.
    pub(super) fn check(&self) {
        self.log.check();
        let last = self.log.last().index;
        assert!(self.log.snapshot().last.index <= self.commit, "snapshot is ahead of the commit index");
        assert!(self.commit <= last, "commit {} is beyond the log's end {last}", self.commit);
        assert!(self.handed <= self.commit, "an uncommitted entry was released for applying");
        assert!(self.applied <= self.handed, "applied {} > handed {}", self.applied, self.handed);
        assert!(self.durability.log <= last, "durable index is beyond the log's end");
        assert!(self.durability.hard_state.term <= self.hard_state.term, "durable term exceeds current term");
        assert!(self.log.last().term <= self.hard_state.term, "last entry's term exceeds current term");
        if self.loading.is_none() {
            assert!(self.log.purged().index <= self.applied, "an unapplied entry was purged");
        }
        let is_leader = self.is_leader();
        assert_eq!(self.timers.contains(Timer::Election), !is_leader, "Election timer must match role");
        assert_eq!(
            self.timers.contains(Timer::LeaderFresh),
            self.leader_fresh,
            "LeaderFresh timer must match the leader_fresh flag"
        );
        assert_eq!(self.timers.contains(Timer::CheckQuorum), is_leader, "CheckQuorum timer must match role");
        assert_eq!(
            self.timers.contains(Timer::Transfer),
            self.transferee().is_some(),
            "Transfer timer must be set exactly during a transfer"
        );
        match &self.role {
            Role::Follower => assert_ne!(self.leader, Some(self.id), "a follower cannot follow itself"),
            Role::PreCandidate { votes } => assert!(votes.contains(&self.id) && self.leader.is_none()),
            Role::Candidate { .. } => {
                assert_eq!(self.hard_state.voted_for, Some(self.id), "a candidate must vote for itself");
                assert!(self.leader.is_none(), "a candidate must not have a leader");
            }
            Role::Leader(leader) => {
                assert_eq!(self.leader, Some(self.id), "a leader must record itself as leader");
                assert!(!leader.progress.contains_key(&self.id), "a leader must not track its own progress");
                assert!(self.timers.contains(Timer::Heartbeat), "a leader must have a heartbeat timer");
                let (since, members) = self.log.configuration();
                let count = members.voters.len() + members.learners.len();
                let own = members.contains(self.id);
                let is_settled = since <= self.commit && !members.is_joint();
                let others = count - usize::from(own);
                assert!(!is_settled || leader.progress.len() == others, "progress must match membership");
                // No change of members begins during a transfer, and none is to who leaves.
                let is_voter = |to| self.configuration().voters.contains(&to);
                assert!(leader.transferee.is_none_or(is_voter), "the transfer target must be a voter");
            }
        }
    }
}
