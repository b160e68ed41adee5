//! Checks that a replica answers every request exactly once (`exactly_once`).
//!
//! Pending requests plus new ones must equal answered requests plus those still pending. A leader keeps each
//! read index request until it answers it, and a non-leader refuses it. A leader keeps its own clients' reads
//! after it steps down, because no other member knows of them. A read index request that waits for the disk
//! is never dropped.
//!
//! Each leader numbers its read rounds from 1, so a follower may confirm a round only in the term of the
//! heartbeat that carried it (`linearizable`).

use super::*;

/// Who waited at a replica, and who comes or goes with the input.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    /// How many wait, and came with the input.
    waiting: usize,
    /// A request of another replica that has come before, or may have: then nobody more waits.
    may_be_copy: bool,
    /// While it leads: [how many reads](Replica::reads_elsewhere) it does not answer itself.
    reads_elsewhere: usize,
    /// With a read that the input asks for.
    owed: Owed,
    /// The client's request that is given up.
    given_up: Option<RequestId>,
    /// The client's request that a leader refuses, and why.
    refused: Option<(RequestId, Failure)>,
    /// The input is a heartbeat: its term and its round.
    round: Option<(Term, u64)>,
}

/// What a node has yet to send.
#[derive(Clone, Copy, Debug, Default)]
struct Owed {
    /// Messages that wait for its disk.
    held: usize,
    /// Those of one term.
    of_term: usize,
    /// Of all terms, those that ask a leader for a read.
    questions: usize,
    /// Answers to such questions, which wait for its disk or for a round.
    answers: usize,
}

impl Owed {
    #[inline(always)]
    fn of<C: Command, R: Rules>(node: &Node<C, R>, term: Term) -> Owed {
        let mut owed = Owed::default();
        if node.is_leader() {
            owed.answers = node.waiting_reads().filter(|(from, _)| *from != node.id()).count();
        }
        if node.outstanding_writes() > 0 {
            owed.count_held(node, term);
        }
        owed
    }

    fn count_held<C: Command, R: Rules>(&mut self, node: &Node<C, R>, term: Term) {
        node.held_messages().for_each(|held| self.count(&held.message, held.term == term));
    }

    fn count<C>(&mut self, message: &Message<C>, is_of_term: bool) {
        self.held += 1;
        self.of_term += usize::from(is_of_term);
        self.questions += usize::from(matches!(message, Message::ReadIndex { .. }));
        self.answers += usize::from(matches!(message, Message::ReadIndexResponse { .. }));
    }
}

impl Requests {
    pub(super) fn of<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        replica: &Replica<C, A, R>,
        input: &Input<C, A>,
    ) -> Requests {
        let node = replica.node();
        let mut before = Requests {
            waiting: replica.waiting_requests(),
            reads_elsewhere: if node.is_leader() { replica.reads_elsewhere() } else { 0 },
            owed: Owed::of(node, node.term()),
            ..Requests::default()
        };
        match input {
            Input::Request(Request::Propose(commands)) => before.waiting += commands.len(),
            Input::Request(_) => before.waiting += 1,
            Input::Cancel(request) => before.given_up = Some(*request),
            Input::Packet(Packet::Raft { envelope, .. }) => match envelope.message {
                Message::ReadIndex { .. } => before.owed.answers += 1,
                Message::Heartbeat { round, .. } => before.round = Some((envelope.term, round)),
                _ => {}
            },
            Input::Packet(Packet::Forward { from, forward, .. }) => match forward {
                Forward::Propose { request, term, .. } => {
                    before.waiting += 1;
                    // Only who leads the term in which it was sent remembers whom it has answered.
                    before.may_be_copy = (node.is_leader() && node.term() == *term)
                        || replica.waiting().any(|waiting| waiting == (*from, *request));
                }
                Forward::Answer { request, outcome } => {
                    before.refused = outcome.as_ref().err().map(|failure| (*request, *failure));
                }
            },
            _ => {}
        }
        before
    }

    fn judge_answers<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        &self,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
    ) -> Verdict {
        let id = replica.node().id();
        let is_silent = effects.answers.is_empty() && effects.forwards.is_empty();
        let answered = if is_silent { 0 } else { answered_once(replica, effects)? };
        if let Some(request) = self.given_up {
            ensure(
                replica.waiting().all(|waiting| waiting != (id, request)),
                Invariant::ExactlyOnce,
                || format!("{id} still holds cancelled request {request:?}"),
            )?;
        }
        if let Some((request, failure)) = self.refused {
            let is_true = |answer: &Answer<A>| answer.request != request || answer.outcome == Err(failure);
            ensure(effects.answers.iter().all(is_true), Invariant::ExactlyOnce, || {
                format!("{id} did not pass the leader's error for {request:?} to its client")
            })?;
        }
        let remembered = replica.remembered_forwards();
        let most = replica.node().limits().remembered_forwards_max as usize;
        ensure(remembered <= most, Invariant::LimitsHold, || {
            format!("{id} remembers {remembered} forwarded requests, over the limit")
        })?;
        let waited = self.waiting;
        let waiting = replica.waiting_requests();
        let is_copy = self.may_be_copy && waiting + answered + 1 == waited;
        ensure(is_copy || waiting + answered == waited, Invariant::ExactlyOnce, || {
            format!("{id} had {waited} pending requests and answered {answered}, but {waiting} remain")
        })
    }
}

/// How many requests a step answers, of clients and of other replicas, if it answers each once and for good.
#[inline(never)] // most steps answer nobody
fn answered_once<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
    replica: &Replica<C, A, R>,
    effects: &Effects<C, A>,
) -> Result<usize, Violation> {
    let id = replica.node().id();
    let of_others = effects.forwards.iter().filter_map(|(origin, forward)| match forward {
        Forward::Answer { request, .. } => Some((*origin, *request)),
        Forward::Propose { .. } => None,
    });
    let mut once = BTreeSet::new();
    for answered in effects.answers.iter().map(|answer| (id, answer.request)).chain(of_others) {
        let is_over = once.insert(answered) && !replica.waiting().any(|waiting| waiting == answered);
        ensure(is_over, Invariant::ExactlyOnce, || {
            let (origin, request) = answered;
            format!("{id} answered {request:?} from {origin} twice, or kept it pending")
        })?;
    }
    Ok(once.len())
}

impl Before {
    pub(super) fn judge_requests<C: Command, A: Clone + Eq + Ord, R: replica::Rules>(
        &self,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
    ) -> Verdict {
        let node = replica.node();
        let Requests { reads_elsewhere, owed, .. } = &self.requests;
        let id = node.id();
        let term = self.vitals.hard_state.term;
        self.requests.judge_answers(replica, effects)?;
        let forgets = self.vitals.leads.is_some() && replica.reads_elsewhere() > *reads_elsewhere;
        ensure(!forgets, Invariant::ExactlyOnce, || format!("leader {id} lost a client's read"))?;
        // What has left counts as what is still owed.
        let mut kept = Owed::of(node, term);
        effects.messages.iter().for_each(|sent| kept.count(&sent.message, true));
        ensure(kept.answers == owed.answers, Invariant::ExactlyOnce, || {
            let asked = owed.answers;
            let kept = kept.answers;
            format!("{id} received {asked} read index requests, but kept or answered {kept}")
        })?;
        ensure(kept.questions >= owed.questions, Invariant::ExactlyOnce, || {
            format!("{id} dropped a read index request before sending it")
        })?;
        ensure(node.term() > term || kept.of_term >= owed.of_term, Invariant::ExactlyOnce, || {
            let held = owed.of_term;
            let kept = kept.of_term;
            format!("{id} held {held} messages for a sync, but only {kept} are still held or were sent")
        })?;
        if let Some(asked) = self.requests.round {
            let is_asked = |sent: &Envelope<C>| match sent.message {
                Message::HeartbeatResponse { round: round @ 1.. } => (sent.term, round) == asked,
                _ => true,
            };
            let mut new = effects.messages.iter().chain(node.held_messages().skip(owed.held));
            ensure(new.all(is_asked), Invariant::Linearizable, || {
                format!("{id} confirmed a read round that was not requested in term {}", node.term())
            })?;
        }
        let is_late = node.is_leader() && node.is_round_confirmed();
        ensure(!is_late, Invariant::ExactlyOnce, || format!("{id} did not answer its confirmed reads"))
    }
}
