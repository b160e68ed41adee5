//! What an executor decides in one turn of its event loop: which requests share a ticket, and which effects it omits.
//!
//! The reads of one turn share a ticket, so the host's work does not grow with their number. That is safe because all
//! of them began before the host got the request.
//!
//! One sync at a follower often releases many acknowledgements, and the leader would commit and apply once for each. To
//! the protocol, an omitted one is a lost packet.
//!
//! A *ticket* names a request between its caller and the host.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter;
use core::mem::take;

use super::Packet;
use super::effects::{Effect, Input, Outcome, Request, Ticket};
use crate::raft::{Index, Message, NodeId, Term};

/// The clients that wait for one host's replies. `W` is the executor's handle of a client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiters<W> {
    /// The first waiter of each ticket, and those that share it.
    by_ticket: BTreeMap<Ticket, (W, Vec<W>)>,
    last_ticket: Ticket,
    /// The requests of this turn, without its reads.
    requests: Vec<(Ticket, Request)>,
    /// The waiters for the reads of this turn.
    readers: Vec<W>,
}

impl<W> Default for Waiters<W> {
    fn default() -> Waiters<W> {
        Waiters { by_ticket: BTreeMap::new(), last_ticket: 0, requests: Vec::new(), readers: Vec::new() }
    }
}

impl<W> Waiters<W> {
    /// Adds a request to the batch of this turn.
    pub(crate) fn add(&mut self, request: Request, waiter: W) {
        match request {
            Request::Read => self.readers.push(waiter),
            request => self.issue_ticket(request, waiter, Vec::new()),
        }
    }

    /// Ends the turn, and returns its requests as the host's next input. The reads are one request, which comes last.
    pub(crate) fn take_batch(&mut self) -> Option<Input> {
        if let Some(reader) = self.readers.pop() {
            let others = take(&mut self.readers);
            self.issue_ticket(Request::Read, reader, others);
        }
        (!self.requests.is_empty()).then(|| Input::Requests(take(&mut self.requests)))
    }

    fn issue_ticket(&mut self, request: Request, first: W, others: Vec<W>) {
        self.last_ticket += 1;
        self.by_ticket.insert(self.last_ticket, (first, others));
        self.requests.push((self.last_ticket, request));
    }

    /// Passes the outcome of an [`Effect::Reply`] to each waiter of its ticket, and returns their number.
    pub(crate) fn answer(
        &mut self,
        ticket: Ticket,
        outcome: Outcome,
        mut deliver: impl FnMut(W, Outcome),
    ) -> u64 {
        // A ticket is forgotten once all its clients have gone.
        let Some((first, others)) = self.by_ticket.remove(&ticket) else { return 0 };
        let count = 1 + others.len() as u64;
        for waiter in others {
            deliver(waiter, outcome.clone());
        }
        deliver(first, outcome);
        count
    }

    /// Forgets a ticket if all its clients have gone. Returns whether no client waits for it.
    pub(crate) fn forget_if_abandoned(&mut self, ticket: Ticket, has_gone: impl Fn(&W) -> bool) -> bool {
        let is_abandoned = self
            .by_ticket
            .get(&ticket)
            .is_none_or(|(first, others)| others.iter().chain([first]).all(has_gone));
        if is_abandoned {
            self.by_ticket.remove(&ticket);
        }
        is_abandoned
    }
}

/// Drains the effects of a turn in order, and omits each acknowledgement that the next effect implies.
pub(crate) fn drain_effects(effects: &mut Vec<Effect>) -> impl Iterator<Item = Effect> {
    let mut remaining = effects.drain(..);
    iter::from_fn(move || {
        while matches!(remaining.as_slice(), [effect, next, ..] if is_superseded(effect, next)) {
            remaining.next();
        }
        remaining.next()
    })
}

/// Whether `effect` is an acknowledgement that `next` implies.
fn is_superseded(effect: &Effect, next: &Effect) -> bool {
    let Some((leader, matched)) = acknowledgement(effect) else { return false };
    let Some((next_leader, next_matched)) = acknowledgement(next) else { return false };
    // An acknowledgement covers all earlier entries, but only for the leader and the term that it names.
    leader == next_leader && matched <= next_matched
}

/// If an effect acknowledges entries: its receiver and term, and the last of those entries.
fn acknowledgement(effect: &Effect) -> Option<((NodeId, Term), Index)> {
    let Effect::Send(Packet::Raft { envelope, .. }) = effect else { return None };
    let Message::AppendAccepted { matched } = envelope.message else { return None };
    Some(((envelope.to, envelope.term), matched))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::raft::Envelope;
    use crate::replica::Failure;

    #[test]
    fn only_the_reads_of_one_turn_share_a_ticket() {
        let mut waiters = Waiters::default();
        let write = || Request::Propose("w".into());
        for (request, waiter) in [(Request::Read, 'a'), (write(), 'b'), (Request::Read, 'c')] {
            waiters.add(request, waiter);
        }
        let batch = waiters.take_batch();
        assert!(matches!(batch, Some(Input::Requests(batch)) if batch == [(1, write()), (2, Request::Read)]));
        assert!(waiters.take_batch().is_none());
        waiters.add(Request::Read, 'd');
        assert!(
            matches!(waiters.take_batch(), Some(Input::Requests(batch)) if batch == [(3, Request::Read)])
        );
        let mut answered = Vec::new();
        waiters.answer(2, Err(Failure::Lost), |waiter, _| answered.push(waiter));
        assert_eq!(answered, ['a', 'c']);
    }

    #[test]
    fn a_shared_ticket_outlives_the_client_that_began_it() {
        let mut waiters = Waiters::default();
        for turn in [[true, false], [true, true]] {
            turn.into_iter().for_each(|has_gone| waiters.add(Request::Read, has_gone));
            waiters.take_batch();
        }
        assert!(!waiters.forget_if_abandoned(1, |has_gone| *has_gone));
        assert_eq!(
            waiters.answer(1, Err(Failure::Lost), |_, outcome| assert_eq!(outcome, Err(Failure::Lost))),
            2
        );
        assert!(waiters.forget_if_abandoned(2, |has_gone| *has_gone) && waiters.by_ticket.is_empty());
    }

    #[test]
    fn only_a_later_acknowledgement_to_the_same_leader_supersedes_one() {
        let send = |to, term, message| {
            let envelope = Envelope { from: NodeId(0), to: NodeId(to), term: Term(term), message };
            Effect::Send(Packet::Raft { envelope, chunk: None })
        };
        let accepted = |to, term, index| send(to, term, Message::AppendAccepted { matched: Index(index) });
        let mut effects = vec![accepted(1, 1, 5), accepted(1, 1, 6), accepted(1, 1, 7)];
        let sent: Vec<_> = drain_effects(&mut effects).map(|effect| acknowledgement(&effect)).collect();
        assert_eq!(sent, [acknowledgement(&accepted(1, 1, 7))]);
        let heartbeat = send(1, 1, Message::HeartbeatResponse { round: 9 });
        for next in [accepted(1, 1, 4), accepted(2, 1, 6), accepted(1, 2, 6), heartbeat] {
            assert!(!is_superseded(&accepted(1, 1, 5), &next), "{next:?}");
        }
    }
}
