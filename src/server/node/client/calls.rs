//! The calls to the event loop, and the tasks that wait for the host's replies.

use crate::core::host::{Input, Outcome, Request};
use crate::server::handoff::{Responder, Wakeup};
use crate::server::node::runtime::Home;
use crate::server::node::status::Status;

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

    /// Whether the task no longer waits.
    pub(crate) fn has_gone(&self) -> bool {
        self.responder.is_abandoned()
    }
}
