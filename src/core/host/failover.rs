//! Replaces a leader at once if its process has ended.
//!
//! The kernel closes the connections of a dead process, and refuses new ones. A follower whose transport has seen both
//! does not wait for the election timeout. It stops trusting the leader, and begins a pre-vote.
//!
//! This only fires timers early and drops packets, so it cannot harm safety. A false alarm costs little: the other
//! voters ignore the pre-vote while they hear the leader, and the next heartbeat ends it. A successor still waits for
//! the end of a [read lease](super::read_lease).
//!
//! The followers notice the crash at slightly different times, and one that has not noticed ignores a pre-vote. So the
//! election timer runs short at first, and grows with the time since the crash until it is the usual one.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeSet;
use core::time::Duration;

use super::{Host, Output, Packet, ReplicaInput, Rules};
use crate::core::raft::{Bytes, Envelope, Message, NodeId, Role, Timer};
use crate::core::replica;

/// The first pre-votes are repeated this many times in a heartbeat interval.
const PRE_VOTES_PER_HEARTBEAT: u32 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failover {
    /// The peers whose processes have ended, until a packet comes from them.
    pub(super) gone: BTreeSet<NodeId>,
    /// It lasts until this member knows a leader.
    pub(super) election: Option<FastElection>,
}

/// The election after a leader's crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct FastElection {
    since: Duration,
    /// Until when this member leaves the campaign to a voter with a lower id, once it has done so.
    defers_until: Option<Duration>,
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Takes the news that a peer's process has ended.
    pub(super) fn take_gone(&mut self, peer: NodeId, out: &mut Output) {
        if peer == self.node().id() || !H::fails_over_at_once() {
            return;
        }
        self.failover.gone.retain(|known| !self.roster.has_lost(*known));
        self.failover.gone.insert(peer);
        // Other voters may have noticed sooner, and have a leader already.
        self.give_up_on_gone_leaders(out);
        if self.node().leader() != Some(peer) || self.failover.election.is_some() {
            return;
        }

        self.step_replica(ReplicaInput::Timeout(Timer::LeaderFresh), out);
        self.failover.election = Some(FastElection { since: self.now, defers_until: None });
        // The voters take turns, so that the first one usually wins before the second begins.
        let own = self.node().id();
        let rank = self.node().configuration().voters.iter().filter(|id| **id < own && **id != peer).count();
        let turn = 2 * self.config.timeouts.heartbeat / PRE_VOTES_PER_HEARTBEAT;
        self.timers.hasten_election(self.now + turn * rank as u32);
    }

    /// Whether this member's leader has ended, so that a write which it forwarded now would have an unknown outcome.
    pub(super) fn is_leader_gone(&self) -> bool {
        self.node().leader().is_some_and(|leader| self.failover.gone.contains(&leader))
    }

    /// The least time of the election timer after a crash, while that is shorter than the usual one.
    pub(super) fn fast_election_timeout(&self) -> Option<Duration> {
        let elapsed = self.now - self.failover.election.filter(|_| H::repeats_pre_vote_soon())?.since;
        let timeout = match self.node().role() {
            Role::PreCandidate { .. } => {
                (self.config.timeouts.heartbeat / PRE_VOTES_PER_HEARTBEAT).max(elapsed / 2)
            }
            _ => self.time_for_campaign(elapsed),
        };
        (timeout < self.config.timeouts.election).then_some(timeout)
    }

    /// How long a campaign may take on fast disks. The time that has `elapsed` includes the round trip of a pre-vote.
    fn time_for_campaign(&self, elapsed: Duration) -> Duration {
        self.config.timeouts.heartbeat.max(2 * elapsed)
    }

    /// Notes a message that this member sends. Two voters that grant each other's pre-votes would both campaign, and
    /// split the vote. So the one with the higher id waits.
    pub(super) fn note_pre_vote_response(&mut self, to: NodeId, message: &Message<Bytes>) {
        // It waits only once, because the other may be unable to win.
        if let Some(FastElection { since, defers_until: None }) = self.failover.election
            && matches!(message, Message::PreVoteResponse { granted: true, .. })
            && to < self.node().id()
        {
            let time = self.time_for_campaign(self.now - since).min(self.config.timeouts.election);
            self.failover.election = Some(FastElection { since, defers_until: Some(self.now + time) });
        }
    }

    /// Whether a packet would begin a campaign that this member has left to another voter.
    pub(super) fn is_deferred_pre_vote(&self, packet: &Packet) -> bool {
        let Some(FastElection { defers_until: Some(until), .. }) = self.failover.election else {
            return false;
        };
        let Packet::Raft { envelope: Envelope { message, .. }, .. } = packet else { return false };
        self.now < until && matches!(message, Message::PreVoteResponse { granted: true, .. })
    }
}
