//! Ends the term of a leader whose entries do not get through, although its heartbeats are answered.
//!
//! Heartbeats are small and have a connection of their own. On a path that loses large packets, Raft alone would keep
//! in office a leader that can commit nothing. The transport [reports](super::proof) the peers that get no entries.
//! The leader steps down if it needs them for a quorum, and the other voters are a quorum without it.
//!
//! A transfer would not help, because it waits for a follower that has every entry. So the host fires the quorum check
//! early, and then keeps this member out of the next election.
//!
//! The lost packets may also be the writes that a follower forwards, and the leader then sees nothing. So that follower
//! sends it a small *complaint*. Either of the two may be at fault, so the leader transfers to a third voter. A follower
//! that cannot reach that one either is at fault itself, and complains no more.
//!
//! A member that has given up the leadership declines transfers for a while. It makes an exception for a leader that
//! complains of itself, because its disk is full or hangs.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::requests::{Caller, Operation};
use super::{Delivery, Effect, Host, Output, Packet, ReplicaInput, Rules};
use crate::core::raft::quorum::is_quorum;
use crate::core::raft::{Bytes, Envelope, Message, NodeId, RequestId, Timer};
use crate::core::replica::{self, Failure, Forward};

/// For how many election timeouts a leader that has stepped down does not campaign. It has the longest log, and would
/// win again. The others need two timeouts to begin, and as many again after a split vote.
const ABSTENTION_ELECTIONS: u32 = 5;

/// For how many election timeouts a member that has given up the leadership declines to be handed it. That doubles with
/// each time, up to the factor. A preferred region or a balancer would otherwise undo the change at once.
const DECLINE_ELECTIONS: u32 = 60;
const DECLINE_FACTOR_MAX: u32 = 16;

/// A complaint is the refusal of a forward with this id. No request has it, so an earlier release ignores it.
pub(super) const COMPLAINT: RequestId = RequestId(1);

/// For how many election timeouts a follower that has complained to one leader complains to no other.
const COMPLAINT_MEMORY_ELECTIONS: u32 = 600;

/// How many election timeouts pass between two transfers for a complaint, and between two to the same voter. Writes wait
/// for a transfer that fails.
const TRANSFER_PAUSE_ELECTIONS: u32 = 2;
const SUCCESSOR_PAUSE_ELECTIONS: u32 = 30;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Deliveries {
    /// Each delivery that is not timely, and for how long small packets have come from its peer since it was reported.
    of_peers: BTreeMap<NodeId, (Delivery, Duration)>,
    /// The leader that this member has complained to last, and when.
    complaint: Option<(NodeId, Duration)>,
    /// When this member has recently tried to transfer to each voter because of a complaint.
    successors: BTreeMap<NodeId, Duration>,
    /// Until when this member declines a transfer, and the factor of that time.
    declines: Option<(Duration, u32)>,
}

impl Deliveries {
    pub(super) fn set(&mut self, peer: NodeId, delivery: Delivery) {
        if delivery == Delivery::Timely {
            self.of_peers.remove(&peer);
        } else if delivery != self.of(peer) {
            self.of_peers.insert(peer, (delivery, Duration::ZERO));
        }
    }

    pub(super) fn of(&self, peer: NodeId) -> Delivery {
        self.of_peers.get(&peer).map_or(Delivery::Timely, |(delivery, _)| *delivery)
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether a packet from this peer has arrived within the shortest election timeout.
    pub(super) fn is_answering(&self, peer: NodeId) -> bool {
        self.heard.get(&peer).is_some_and(|at| self.now < *at + self.config.timeouts.election)
    }

    /// The peers that answer, and yet get no entries or forwarded writes from this member.
    pub(crate) fn blocked_peers(&self) -> impl Iterator<Item = NodeId> {
        // After an outage, one connection may return a little sooner than the other.
        let is_lasting = |heard_for: Duration| heard_for >= self.config.timeouts.election;
        let peers = self.deliveries.of_peers.iter();
        let blocked = peers.filter(move |(_, (delivery, heard_for))| {
            *delivery == Delivery::Blocked && is_lasting(*heard_for)
        });
        blocked.map(|(peer, _)| *peer)
    }

    /// Whether the next sample may end a request of this leader: it may exempt a voter for which writes wait, or make
    /// the leader step down.
    pub(crate) fn awaits_sample(&self) -> bool {
        let is_blocked = |(delivery, _): &(Delivery, Duration)| *delivery == Delivery::Blocked;
        self.node().is_leader()
            && (self.holds_writes_for_lag() || self.deliveries.of_peers.values().any(is_blocked))
    }

    /// Follows the peers that get no entries, and steps down if that helps. The previous sample was `gap` ago.
    pub(super) fn sample_deliveries(&mut self, gap: Duration, out: &mut Output) {
        if self.deliveries.of_peers.is_empty() {
            return;
        }
        let mut of_peers = core::mem::take(&mut self.deliveries.of_peers);
        of_peers.retain(|peer, _| !self.roster.has_lost(*peer));
        for (peer, (_, heard_for)) in &mut of_peers {
            let longer = self.config.timeouts.election.min(*heard_for + gap);
            *heard_for = if self.is_answering(*peer) { longer } else { Duration::ZERO };
        }
        self.deliveries.of_peers = of_peers;

        if self.obstructs_quorum() && H::blocked_leader_steps_down() {
            self.step_down(out);
        }
        self.complain(out);
    }

    /// Tells the leader if this member's writes do not get through to it.
    fn complain(&mut self, out: &mut Output) {
        let Some(leader) = self.blocked_peers().find(|peer| Some(*peer) == self.node().leader()) else {
            return;
        };
        let memory = COMPLAINT_MEMORY_ELECTIONS * self.config.timeouts.election;
        let is_at_fault = |(earlier, at): (NodeId, Duration)| earlier != leader && self.now < at + memory;
        if self.deliveries.complaint.is_some_and(is_at_fault) || !H::complains_of_blocked_forwards() {
            return;
        }
        self.deliveries.complaint = Some((leader, self.now));
        self.send_complaint(leader, out);
    }

    /// Precedes a message that this member sends. If that hands over a leadership for which this member is unfit, any
    /// successor is better than none.
    pub(super) fn complain_if_unfit(&self, envelope: &Envelope<Bytes>, out: &mut Output) {
        if matches!(envelope.message, Message::TimeoutNow) && self.is_unfit_to_lead() {
            self.send_complaint(envelope.to, out);
        }
    }

    fn send_complaint(&self, to: NodeId, out: &mut Output) {
        let forward = Forward::Answer { request: COMPLAINT, outcome: Err(Failure::Lost) };
        out.effects.push(Effect::Send(Packet::Forward { from: self.node().id(), to, forward }));
    }

    /// Takes a complaint of this member's leader or of a follower.
    pub(super) fn take_complaint(&mut self, from: NodeId, out: &mut Output) {
        if self.node().leader() == Some(from) {
            self.stop_declining();
        } else if self.node().configuration().is_voter(from) {
            self.transfer_for(from, out);
        }
    }

    /// Transfers the leadership, because the writes of this voter do not get through.
    fn transfer_for(&mut self, from: NodeId, out: &mut Output) {
        let election = self.config.timeouts.election;
        self.deliveries.successors.retain(|_, at| self.now < *at + SUCCESSOR_PAUSE_ELECTIONS * election);
        let tried = &self.deliveries.successors;
        let is_recent = |at: &Duration| self.now < *at + TRANSFER_PAUSE_ELECTIONS * election;
        if tried.values().any(is_recent) || self.node().transferee().is_some() {
            return;
        }

        // Writes wait until the successor has every entry, so it must be one that gets them quickly.
        let node = self.node();
        // In an idle cluster the latest delay may be an old one.
        let has_all = |id: NodeId| {
            let progress = node.progress().and_then(|followers| followers.get(&id));
            progress.is_some_and(|progress| progress.match_index == node.log().last().index)
        };
        let is_quick = |id: NodeId| has_all(id) || self.delay_of(id).is_zero();
        // A voter that has not taken over may have a hung disk, which nothing shows while it lacks no entry.
        let is_candidate = |id: NodeId| id != from && !tried.contains_key(&id) && self.is_answering(id);
        let Some(successor) = self.replica.heir(|id| is_candidate(id) && is_quick(id)) else { return };
        self.deliveries.successors.insert(successor, self.now);
        self.submit(Caller::Nobody, Operation::Transfer(successor));
        self.begin_to_decline();
        out.effects.push(Effect::Complained(from));
    }

    /// Whether this member leads and cannot commit, while the other voters could without it.
    fn obstructs_quorum(&self) -> bool {
        let node = self.node();
        if !node.is_leader() || node.commit_index() == node.log().last().index {
            return false;
        }
        // The report may outlast its cause, so the voter must also be waiting for an entry.
        let is_waiting = |id: NodeId| self.delay_of(id) >= self.config.timeouts.election;
        let is_blocked = |id: NodeId| is_waiting(id) && self.blocked_peers().any(|peer| peer == id);
        // A voter that gets its entries and does not acknowledge them, as with a hung disk, is of use to no leader.
        let takes_entries = |id: NodeId| {
            let is_stuck = self.delay_of(id) >= 2 * self.config.timeouts.election;
            self.is_answering(id) && !is_blocked(id) && !is_stuck
        };
        let own = node.id();
        let has_quorum = is_quorum::<R>(node.configuration(), |id| id == own || takes_entries(id));
        let others_have_quorum =
            is_quorum::<R>(node.configuration(), |id| id != own && (is_blocked(id) || takes_entries(id)));
        !has_quorum && others_have_quorum
    }

    fn step_down(&mut self, out: &mut Output) {
        // The first check forgets who has answered, so the second finds no quorum.
        for _ in 0..2 {
            self.step_replica(ReplicaInput::Timeout(Timer::CheckQuorum), out);
        }
        debug_assert!(!self.node().is_leader(), "a leader that needs other voters fails the second check");
        let abstention = ABSTENTION_ELECTIONS * self.config.timeouts.election + self.election_allowance();
        self.timers.begin_election_at(self.now + abstention);
        self.begin_to_decline();
        out.effects.push(Effect::SteppedDown);
    }

    fn begin_to_decline(&mut self) {
        let factor = self.deliveries.declines.map_or(1, |(_, factor)| DECLINE_FACTOR_MAX.min(2 * factor));
        let until = self.now + factor * DECLINE_ELECTIONS * self.config.timeouts.election;
        self.deliveries.declines = Some((until, factor));
    }

    fn stop_declining(&mut self) {
        if let Some((until, _)) = &mut self.deliveries.declines {
            *until = self.now;
        }
    }

    /// Whether this member has recently given up the leadership for lost packets. An election may still choose it.
    pub(crate) fn declines_transfer(&self) -> bool {
        self.deliveries.declines.is_some_and(|(until, _)| self.now < until)
    }
}
