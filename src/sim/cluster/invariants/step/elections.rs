//! Checks `leader_stability` for followers, candidates and timers.
//!
//! A member that hears its leader treats it as fresh and supports no election. A member campaigns only after
//! an election timeout, a pre-vote granted for its current term, or a leadership transfer. Only a transfer
//! sets the transfer flag of a vote request. A member that votes for another stops being a candidate.
//!
//! The executor learns of timers only from effects, so a step must report each timer that it starts or
//! cancels. Hearing a leader, voting and campaigning restart the election timer (§5.2). Other inputs must
//! not, because a timer that is always postponed never fires.

use super::*;

/// What an input means for elections, and where the member stood.
#[derive(Clone, Debug, Default)]
pub(super) struct Elections {
    /// The input calls for an election, and a leader is heard.
    call: Option<Call>,
    /// Why the input may make it campaign, if it may.
    occasion: Option<Occasion>,
    /// The input is from the leader of this term or a later one.
    heard: Option<NodeId>,
    /// Who asks for its vote.
    candidate: Option<NodeId>,
    /// It campaigns or leads.
    stands: bool,
    timers: TimerSet,
}

/// What a campaign may begin with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    /// Its leader asks a member to take over.
    Transfer,
    /// No leader was heard in time, or one more voter promises to vote in the next term (dissertation §9.6).
    PreVote,
}

/// Whether a node campaigns or leads.
fn stands<C: Command, R: Rules>(node: &Node<C, R>) -> bool {
    !matches!(node.role(), Role::Follower)
}

/// This timer if the condition holds, and none otherwise.
fn timer_if(condition: bool, timer: Timer) -> TimerSet {
    condition.then_some(timer).into()
}

impl Elections {
    pub(super) fn of<C: Command, A, R: Rules>(node: &Node<C, R>, input: &Input<C, A>) -> Elections {
        let mut before = Elections { stands: stands(node), timers: node.timers(), ..Elections::default() };
        let Some(envelope) = envelope_of(input) else {
            before.occasion = matches!(input, Input::Timeout(Timer::Election)).then_some(Occasion::PreVote);
            return before;
        };
        let is_current = envelope.term >= node.term();
        before.call = Call::reaching(node, envelope);
        match &envelope.message {
            // Whoever is told to campaign follows nobody.
            Message::TimeoutNow => before.occasion = is_current.then_some(Occasion::Transfer),
            Message::PreVoteResponse { asked_in, granted: true } if *asked_in == node.term() => {
                before.occasion = Some(Occasion::PreVote);
            }
            Message::RequestVote { .. } => before.candidate = Some(envelope.from),
            message => before.heard = (is_current && message.is_from_leader()).then_some(envelope.from),
        }
        before
    }
}

impl Before {
    pub(super) fn judge_elections<C: Command, R: Rules>(
        &self,
        node: &Node<C, R>,
        sent: &[Envelope<C>],
    ) -> Verdict {
        let id = node.id();
        let term = node.term();
        let Elections { call, occasion, heard, .. } = &self.elections;
        let before = self.vitals.hard_state;
        let after = node.hard_state();
        if let Some(call) = call {
            leader_stability(*call, before, node, sent)?;
        }
        if let Some(leader) = *heard {
            let is_fresh = node.leader() == Some(leader) && node.is_leader_fresh();
            ensure(is_fresh, Invariant::LeaderStability, || {
                format!("{id} heard from leader {leader} but does not treat it as fresh")
            })?;
        }
        let is_called = *occasion == Some(Occasion::Transfer);
        let stays = is_called && !stands(node) && node.configuration().is_voter(id);
        ensure(!stays, Invariant::LeaderStability, || {
            format!("{id} received TimeoutNow but did not campaign")
        })?;
        let Some(candidate) = after.voted_for.filter(|_| after != before) else { return Ok(()) };
        ensure(candidate == id || !stands(node), Invariant::LeaderStability, || {
            format!("{id} voted for another member in term {term} but is still a candidate")
        })?;
        if term == before.term || candidate != id {
            return Ok(());
        }
        ensure(occasion.is_some(), Invariant::LeaderStability, || {
            format!("{id} campaigned in term {term} without a timeout, pre-vote or transfer")
        })?;
        let says_why = |envelope: &Envelope<C>| match envelope.message {
            Message::RequestVote { transfer, .. } if envelope.term == term => transfer == is_called,
            _ => true,
        };
        ensure(sent.iter().chain(node.held_messages()).all(says_why), Invariant::LeaderStability, || {
            format!("{id} requested votes in term {term} with the wrong transfer flag")
        })
    }

    pub(super) fn judge_timers<C: Command, R: Rules>(
        &self,
        node: &Node<C, R>,
        started: TimerSet,
        cancelled: TimerSet,
    ) -> Verdict {
        let id = node.id();
        let before = self.vitals.hard_state;
        let after = node.hard_state();
        let Elections { occasion, heard, candidate, stands: stood, timers, .. } = self.elections;
        let of_contact = |is_made| timer_if(is_made, Timer::Election) | timer_if(is_made, Timer::LeaderFresh);
        let has_voted = after != before && after.voted_for.is_some();
        let must_restart = of_contact(heard.is_some()) | timer_if(has_voted, Timer::Election);
        // Whom its leader calls hears it. And whoever gave its vote away may do so once more.
        let gives_again = candidate.is_some() && after.voted_for == candidate;
        let may_wait = after != before || gives_again || (stood && !stands(node));
        let may_restart = must_restart
            | of_contact(occasion == Some(Occasion::Transfer))
            | timer_if(may_wait, Timer::Election);
        let running = timers - self.fired.into();
        let postponed = (running & started) - may_restart;
        ensure(postponed.is_empty(), Invariant::LeaderStability, || {
            format!("{id} restarted its timers {postponed:?} without cause, so they might never fire")
        })?;
        let not_started = node.timers() - started - (running - must_restart);
        let untold = not_started | (running - node.timers() - cancelled);
        ensure(untold.is_empty(), Invariant::LeaderStability, || {
            format!("{id} did not report starting or cancelling its timers {untold:?}")
        })
    }
}
