//! The calls to the event loop, and the tasks that wait for the host's replies.
//!
//! The reads of one turn share a ticket, so the host's work does not grow with their number. That is safe because all
//! of them began before the host got the request.

use std::collections::BTreeMap;

use crate::handoff::{Responder, Wakeup, Wakeups};
use crate::host::{Input, Outcome, Request, Ticket};
use crate::node::runtime::Home;
use crate::node::status::Status;

/// What a [`Client`](super::Client) sends to the event loop.
pub(crate) enum Call {
    Request(Request, Waiter),
    Status(Responder<Status>),
    /// Something that needs no answer.
    Input(Input),
}

/// A task that waits for the outcome of its request.
pub(crate) struct Waiter {
    responder: Responder<Outcome>,
    home: Home,
}

impl Waiter {
    /// The current task.
    pub(crate) fn new(responder: Responder<Outcome>) -> Waiter {
        Waiter { responder, home: Home::current() }
    }

    pub(crate) fn answer(self, outcome: Outcome) -> Wakeup {
        self.home.share(self.responder.answer_quietly(outcome))
    }
}

/// The first waiter of each ticket, and those that share it.
#[derive(Default)]
pub(crate) struct Waiters {
    by_ticket: BTreeMap<Ticket, (Waiter, Vec<Waiter>)>,
    last_ticket: Ticket,
}

impl Waiters {
    pub(crate) fn add(&mut self, first: Waiter, others: Vec<Waiter>) -> Ticket {
        self.last_ticket += 1;
        self.by_ticket.insert(self.last_ticket, (first, others));
        self.last_ticket
    }

    /// Answers the waiters of a ticket, and returns their number.
    pub(crate) fn answer(&mut self, ticket: Ticket, outcome: Outcome, wakeups: &mut Wakeups) -> u64 {
        let Some((first, others)) = self.by_ticket.remove(&ticket) else { return 0 };
        let count = 1 + others.len() as u64;
        others.into_iter().for_each(|waiter| wakeups.add(waiter.answer(outcome.clone())));
        wakeups.add(first.answer(outcome));
        count
    }

    /// Forgets a ticket if all its clients have gone. Returns whether no client waits for it.
    pub(crate) fn forget_if_abandoned(&mut self, ticket: Ticket) -> bool {
        let is_abandoned = self.by_ticket.get(&ticket).is_none_or(|(first, others)| {
            others.iter().chain([first]).all(|waiter| waiter.responder.is_abandoned())
        });
        if is_abandoned {
            self.by_ticket.remove(&ticket);
        }
        is_abandoned
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::{answer, block_on};
    use crate::replica::Failure;

    #[test]
    fn a_shared_ticket_outlives_the_client_that_began_it() {
        let ((first, gone), (second, waiting), mut waiters) = (answer(), answer(), Waiters::default());
        let ticket = waiters.add(Waiter::new(first), vec![Waiter::new(second)]);
        drop(gone);
        assert!(!waiters.forget_if_abandoned(ticket));
        assert_eq!(waiters.answer(ticket, Err(Failure::Lost), &mut Wakeups::default()), 2);
        assert_eq!(block_on(waiting), Ok(Err(Failure::Lost)));

        let ticket = waiters.add(Waiter::new(answer().0), vec![Waiter::new(answer().0)]);
        assert!(waiters.forget_if_abandoned(ticket) && waiters.by_ticket.is_empty());
    }
}
