//! What an executor decides in one turn of its event loop: which requests share a ticket, and which effects it joins or omits.
//!
//! The reads of one turn share a ticket, so the host's work does not grow with their number. That is safe because all
//! of them began before the host got the request.
//!
//! One sync at a follower often releases many acknowledgements, and the leader would commit and apply once for each. To
//! the protocol, an omitted one is a lost packet.
//!
//! A leader steps once for each forwarded proposal, and each step sends every follower an append. Those of one turn are
//! joined, so that a follower steps, writes and acknowledges once. To the protocol, the earlier appends are lost, and the
//! last one repeats their entries.
//!
//! A *ticket* names a request between its caller and the host.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter;
use core::mem::take;

use super::Packet;
use super::effects::{Effect, Input, Outcome, Request, Ticket};
use crate::core::raft::{Bytes, Entry, Envelope, Index, Limits, Message, NodeId, Term};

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

/// Joins each append to the next one for the same follower, if that continues it and the result is within the limits.
fn join_appends(effects: &mut Vec<Effect>, limits: &Limits) {
    // The position and the size of the latest append to each follower.
    let mut latest: BTreeMap<NodeId, (usize, u64)> = BTreeMap::new();
    let mut joined = Vec::new();
    for at in 0..effects.len() {
        let (earlier_effects, rest) = effects.split_at_mut(at);
        let Some((envelope, mut size_bytes)) = append_with_entries(&mut rest[0]) else { continue };
        if let Some(&(earlier_at, earlier_bytes)) = latest.get(&envelope.to)
            && earlier_bytes + size_bytes <= limits.append_bytes_max
            && let Effect::Send(Packet::Raft { envelope: earlier, .. }) = &mut earlier_effects[earlier_at]
            && move_entries(earlier, envelope, limits.append_entries_max)
        {
            size_bytes += earlier_bytes;
            joined.push(earlier_at);
        }
        latest.insert(envelope.to, (at, size_bytes));
    }

    if joined.is_empty() {
        return;
    }
    joined.sort_unstable();
    let mut positions = 0..;
    effects.retain(|_| positions.next().is_some_and(|at| joined.binary_search(&at).is_err()));
}

/// If an effect sends entries: its envelope, and their size.
fn append_with_entries(effect: &mut Effect) -> Option<(&mut Envelope<Bytes>, u64)> {
    let Effect::Send(Packet::Raft { envelope, .. }) = effect else { return None };
    let Message::AppendEntries { entries, .. } = &envelope.message else { return None };
    let size_bytes = entries.iter().map(Entry::size_bytes).sum::<usize>() as u64;
    (!entries.is_empty()).then_some((envelope, size_bytes))
}

/// Moves the entries of an append to the front of a later one that continues it. Returns whether it did.
fn move_entries(earlier: &mut Envelope<Bytes>, later: &mut Envelope<Bytes>, count_max: u32) -> bool {
    let Message::AppendEntries { prev: first_prev, entries: first, .. } = &mut earlier.message else {
        return false;
    };
    let Message::AppendEntries { prev, entries, .. } = &mut later.message else { return false };
    // Within one term a leader's log only grows, so it still held the earlier entries when it sent the later ones.
    let continues = earlier.term == later.term && first.last().is_some_and(|last| last.id == *prev);
    if !continues || first.len() + entries.len() > count_max as usize {
        return false;
    }
    first.append(entries);
    *entries = take(first);
    *prev = *first_prev;
    true
}

/// Drains the effects of a turn in order. Joins appends within the node's `limits`, and omits each acknowledgement that
/// the next effect implies.
pub fn drain_effects<'a>(
    effects: &'a mut Vec<Effect>,
    limits: &Limits,
) -> impl Iterator<Item = Effect> + use<'a> {
    join_appends(effects, limits);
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
    use crate::core::raft::{EntryId, Payload};
    use crate::core::replica::Failure;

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

    /// An append of entries with ten bytes each, all of term 1.
    fn append(to: u64, term: u64, indexes: core::ops::Range<u64>, commit: u64) -> Effect {
        let id = |index| EntryId::new(Term(1), Index(index));
        let entry = |index| Entry { id: id(index), payload: Payload::Command("ten bytes!".into()) };
        let prev = id(indexes.start - 1);
        let entries = indexes.map(entry).collect();
        let message = Message::AppendEntries { prev, entries, leader_commit: Index(commit) };
        let envelope = Envelope { from: NodeId(0), to: NodeId(to), term: Term(term), message };
        Effect::Send(Packet::Raft { envelope, chunk: None })
    }

    fn assert_joined(mut effects: Vec<Effect>, limits: Limits, expected: &[Effect]) {
        join_appends(&mut effects, &limits);
        assert_eq!(alloc::format!("{effects:?}"), alloc::format!("{expected:?}"));
    }

    #[test]
    fn the_appends_to_one_follower_leave_with_the_last_of_them() {
        let other = || Effect::ReserveGeneration(1);
        let turn = vec![
            append(1, 1, 5..6, 3),
            append(2, 1, 5..6, 3),
            other(),
            append(2, 1, 6..8, 3),
            append(1, 1, 6..8, 3),
            append(1, 1, 8..9, 4),
        ];
        assert_joined(turn, Limits::default(), &[other(), append(2, 1, 5..8, 3), append(1, 1, 5..9, 4)]);
    }

    #[test]
    fn only_an_append_that_continues_another_within_the_limits_is_joined() {
        let first = || append(1, 1, 5..7, 3);
        let others =
            [append(1, 1, 8..9, 3), append(1, 1, 6..8, 3), append(1, 2, 7..8, 3), append(1, 1, 7..7, 3)];
        for next in others {
            assert_joined(vec![first(), next.clone()], Limits::default(), &[first(), next]);
        }

        let turn = || Vec::from_iter((5..10).map(|index| append(1, 1, index..index + 1, 3)));
        let expected = [append(1, 1, 5..7, 3), append(1, 1, 7..9, 3), append(1, 1, 9..10, 3)];
        let (_, append_bytes_max) = append_with_entries(&mut first()).expect("it has entries");
        assert_joined(turn(), Limits { append_entries_max: 2, ..Limits::default() }, &expected);
        assert_joined(turn(), Limits { append_bytes_max, ..Limits::default() }, &expected);
    }

    #[test]
    fn only_a_later_acknowledgement_to_the_same_leader_supersedes_one() {
        let send = |to, term, message| {
            let envelope = Envelope { from: NodeId(0), to: NodeId(to), term: Term(term), message };
            Effect::Send(Packet::Raft { envelope, chunk: None })
        };
        let accepted = |to, term, index| send(to, term, Message::AppendAccepted { matched: Index(index) });
        let mut effects = vec![accepted(1, 1, 5), accepted(1, 1, 6), accepted(1, 1, 7)];
        let sent: Vec<_> =
            drain_effects(&mut effects, &Limits::default()).map(|effect| acknowledgement(&effect)).collect();
        assert_eq!(sent, [acknowledgement(&accepted(1, 1, 7))]);
        let heartbeat = send(1, 1, Message::HeartbeatResponse { round: 9 });
        for next in [accepted(1, 1, 4), accepted(2, 1, 6), accepted(1, 2, 6), heartbeat] {
            assert!(!is_superseded(&accepted(1, 1, 5), &next), "{next:?}");
        }
    }
}
