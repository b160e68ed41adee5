//! Runs the replica's timers.
//!
//! An election takes two syncs in a row: the candidate's vote, and then those of the voters. If the election timer
//! ignored that, slow disks would make each round end before its votes arrive. So the timer stands still while this
//! member syncs a term or a vote, and then allows for the syncs of the others.
//!
//! A follower's wait for a silent leader never grows, because a heartbeat needs no disk. After the leader's
//! [crash](super::failover) it is much shorter.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use core::time::Duration;

use super::{Host, Packet, ReplicaEffects, Rules, Timeouts};
use crate::core::raft::{Envelope, Message, Role, Term, Timer};
use crate::core::random::Random;
use crate::core::replica;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Timers {
    /// When each timer fires, in the order of [`Timer::ALL`].
    due: [Option<Duration>; Timer::ALL.len()],
    /// The term of this member's latest campaign, and when it asked for the votes. It ends when a leader is known.
    campaign: Option<(Term, Duration)>,
    /// The time from that request until the latest vote arrived.
    vote_time: Duration,
}

/// The earliest of some deadlines. A server asks twice in each turn, and an iterator's `min` costs several times this.
#[inline]
pub(super) fn earliest<const COUNT: usize>(deadlines: &[Option<Duration>; COUNT]) -> Option<Duration> {
    let mut earliest = None;
    for deadline in deadlines {
        if let Some(at) = *deadline
            && earliest.is_none_or(|earliest| at < earliest)
        {
            earliest = Some(at);
        }
    }
    earliest
}

impl Timers {
    pub(super) fn deadline(&self) -> Option<Duration> {
        earliest(&self.due)
    }

    /// Stops a timer if it is due, and returns whether it was.
    pub(super) fn take_due(&mut self, timer: Timer, now: Duration) -> bool {
        self.due[timer as usize].take_if(|at| *at <= now).is_some()
    }

    pub(super) fn begin_election_at(&mut self, at: Duration) {
        self.due[Timer::Election as usize] = Some(at);
    }

    /// Makes the election timer fire by then, if it runs.
    pub(super) fn hasten_election(&mut self, at: Duration) {
        let due = &mut self.due[Timer::Election as usize];
        *due = due.map(|due| due.min(at));
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Starts and stops the timers after a step of the replica.
    pub(super) fn follow_timers(&mut self, effects: &ReplicaEffects) {
        for envelope in &effects.messages {
            if let Message::RequestVote { .. } = envelope.message {
                self.timers.campaign = Some((envelope.term, self.now));
            }
        }
        if self.node().leader().is_some() {
            self.timers.campaign = None;
            self.timers.vote_time = Duration::ZERO;
        }

        if self.node().is_leader_fresh() || self.node().is_leader() {
            self.failover.election = None;
        }

        for timer in effects.cancelled.iter() {
            self.timers.due[timer as usize] = None;
        }
        for timer in effects.set.iter() {
            self.start_timer(timer);
        }

        let node = self.node();
        let is_stopped = self.timers.due[Timer::Election as usize].is_none();
        // A new round could not even begin, because no message leaves before its term is durable.
        if node.hard_state() != node.durable_hard_state() && H::election_waits_for_own_sync() {
            self.timers.due[Timer::Election as usize] = None;
        } else if is_stopped && node.timers().contains(Timer::Election) {
            self.start_timer(Timer::Election);
        }
    }

    /// Times a vote, even one that comes too late. A member with a fast disk has no other way to learn that the others
    /// are slow.
    pub(super) fn time_vote(&mut self, packet: &Packet) {
        if let Packet::Raft { envelope, .. } = packet
            && let Envelope { term, message: Message::RequestVoteResponse { .. }, .. } = *envelope
            && let Some((campaign_term, asked_at)) = self.timers.campaign
            && term == campaign_term
            && H::learns_from_late_votes()
        {
            self.timers.vote_time = self.significant(self.now - asked_at);
        }
    }

    /// The time that the syncs of other members may add to an election.
    pub(super) fn election_allowance(&self) -> Duration {
        H::election_allowance(self.delays.sync.max(self.timers.vote_time))
    }

    fn start_timer(&mut self, timer: Timer) {
        self.timers.due[timer as usize] = Some(self.now + self.duration(timer));
    }

    /// For how long a timer runs.
    fn duration(&self, timer: Timer) -> Duration {
        let Timeouts { heartbeat, election, patience } = self.config.timeouts;
        let node = self.node();
        match timer {
            Timer::Heartbeat => heartbeat,
            Timer::LeaderFresh | Timer::CheckQuorum => election,
            // The target must sync the last entries, and then its vote. All writes wait meanwhile, so a target that is
            // slower than this leader gets no more time for that, and no transfer outlasts its request.
            Timer::Transfer => {
                let delay = node.transferee().map_or(Duration::ZERO, |to| self.delay_of(to));
                let allowance = H::election_allowance(delay.min(self.delays.sync));
                election + allowance.min(patience.saturating_sub(2 * election))
            }
            Timer::Election => {
                let least = self.fast_election_timeout().unwrap_or(election);
                // Neither a heartbeat nor a pre-vote needs a sync.
                let needs_no_sync =
                    node.leader().is_some() || matches!(node.role(), Role::PreCandidate { .. });
                let allowance = if needs_no_sync { Duration::ZERO } else { self.election_allowance() };
                least + self.jitter(least) + allowance
            }
        }
    }

    /// A random time below `limit`, so that split votes are rare (§5.2).
    fn jitter(&self, limit: Duration) -> Duration {
        // It depends on the time and not on a generator's state, so that models can merge paths.
        let mut random = Random::new(self.config.seed ^ self.now.as_micros() as u64);
        let micros = u64::try_from(limit.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(random.below(micros.max(1)))
    }
}
