//! Takes the requests of clients to the hosts, as `node::Client` does.

use alloc::vec;

use super::Cluster;
use crate::apply::Flushable;
use crate::auth::Caller;
use crate::host::{Input, Request, Rules, Ticket};
use crate::machine::{Command, Level};
use crate::raft::NodeId;
use crate::sim::servers::Call;
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::Need;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::properties::Violation;
use crate::state_machine::{self, Proposal};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    pub(super) fn call(&mut self, at: NodeId, ticket: Ticket, call: Call) -> Result<bool, Violation> {
        if let Call::Remove(id) = call
            && self.process(at).is_some()
        {
            self.dismissed.insert(id);
        }
        match call.need(ticket) {
            Need::Request(request) => self.request(at, ticket, request),
            Need::Command(Command::Store(command)) => {
                self.propose(at, ticket, &Command::Store(command), &root(), 0)
            }
            // The API refuses any other command at level 1.
            Need::Command(_) if self.level_at(at) < Some(Level::HISTORY) => Ok(false),
            Need::Command(command) => self.propose(at, ticket, &command, &root(), 0),
        }
    }

    /// Proposes a command at a member, which encodes it by its own view. `clock` is that member's time in microseconds
    /// since 1970. Returns whether the member runs.
    pub fn submit(
        &mut self,
        at: NodeId,
        ticket: Ticket,
        command: &impl Proposal,
        caller: &Caller,
        clock: u64,
    ) -> bool {
        self.attempt(|cluster| cluster.propose(at, ticket, command, caller, clock))
    }

    fn propose(
        &mut self,
        at: NodeId,
        ticket: Ticket,
        command: &impl Proposal,
        caller: &Caller,
        clock: u64,
    ) -> Result<bool, Violation> {
        let Some(view) = self.view(at) else { return Ok(false) };
        let entry = command.entry(view, caller, || clock).expect(IN_MEMORY);
        self.request(at, ticket, Request::Propose(entry.into()))
    }

    fn request(&mut self, at: NodeId, ticket: Ticket, request: Request) -> Result<bool, Violation> {
        let Some(process) = self.process(at) else { return Ok(false) };
        let (deadline, compacted) =
            (process.clock + self.settings.timeouts.patience, meta(process.view()).compacted);
        self.checker.begin(ticket, at, &request, deadline, compacted);
        self.step(at, Input::Requests(vec![(ticket, request)])).map(|()| true)
    }

    /// Whether a request still waits for its reply. One that was cancelled, or whose member has stopped, does not.
    pub(in crate::sim::servers) fn is_open(&self, ticket: Ticket) -> bool {
        self.checker.is_open(ticket)
    }
}
