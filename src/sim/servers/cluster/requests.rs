//! Takes the requests of clients to the hosts, as `node::Client` does.

use alloc::vec;
use alloc::vec::Vec;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::auth::{Caller, Summary};
use crate::core::host::{Input, Outcome, Request, Rules, Ticket};
use crate::core::machine::{Command, Level};
use crate::core::raft::NodeId;
use crate::core::replica::Failure;
use crate::core::requests::quota::Verdict;
use crate::core::state_machine::{self, Proposal};
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::Need;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::properties::{Checked, Violation};
use crate::sim::servers::{Call, Situation};

/// A host's ticket has this bit if [`Waiters`](crate::core::host::turn::Waiters) has issued it.
const OF_TURN: Ticket = 1 << 61;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    pub(super) fn call(&mut self, at: NodeId, ticket: Ticket, call: Call) -> Result<bool, Violation> {
        // The check of repairs must know which removals an operator has asked for.
        if let Call::Remove(id) = call
            && self.process(at).is_some()
        {
            self.dismissed.insert(id);
        }
        let Some((request, verdict)) = self.request_of(at, ticket, call) else { return Ok(false) };
        self.admit(at, ticket, request, verdict).map(|()| true)
    }

    /// The request of a call by root, unless the member is down or its API refuses the call.
    fn request_of(&mut self, at: NodeId, ticket: Ticket, call: Call) -> Option<(Request, Verdict)> {
        match call.need(ticket) {
            Need::Request(request) => self.process(at).map(|_| (request, Verdict::Admit)),
            // The API refuses the commands of level 2 until the member has applied that level.
            Need::Command(command)
                if !matches!(command, Command::Store(_)) && self.level_at(at) < Some(Level::HISTORY) =>
            {
                None
            }
            Need::Command(command) => self.encode(at, &command, &root(), 0),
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
        let Some((request, verdict)) = self.encode(at, command, caller, clock) else { return false };
        self.attempt(|cluster| cluster.admit(at, ticket, request, verdict).map(|()| true))
    }

    /// Encodes `command` as the member `at` would propose it. Returns `None` if that member has no store to read.
    fn encode(
        &mut self,
        at: NodeId,
        command: &impl Proposal,
        caller: &Caller,
        clock: u64,
    ) -> Option<(Request, Verdict)> {
        let view = self.view(at)?;
        let entry = command.entry(view, caller, || clock).expect(IN_MEMORY).into();

        // A member that knows of accounts must name the client in the entry. The checker verifies that when it is
        // applied.
        if *caller != Caller::Anonymous && Summary::of(view).expect(IN_MEMORY).version > 0 {
            self.checker.accounts.send(&entry, caller);
        }
        Some((Request::Propose(entry), if command.needs_quota() { self.verdict(at) } else { Verdict::Admit }))
    }

    fn begin(&mut self, at: NodeId, ticket: Ticket, request: &Request) {
        let process = self.process(at).expect("only a running member takes a request");
        let deadline = process.clock + self.settings.timeouts.patience;
        let compacted = meta(process.view()).compacted;
        self.checker.begin(ticket, at, request, deadline, compacted);
    }

    pub(super) fn request(&mut self, at: NodeId, ticket: Ticket, request: Request) -> Checked {
        self.begin(at, ticket, &request);
        self.step(at, Input::Requests(vec![(ticket, request)]))
    }

    /// Passes three calls to a member as one batch, with tickets from `first` on. Returns `false` if there was no batch
    /// to pass.
    pub(super) fn call_in_one_turn(
        &mut self,
        at: NodeId,
        first: Ticket,
        calls: [Call; 3],
    ) -> Result<bool, Violation> {
        for (ticket, call) in (first..).zip(calls) {
            let Some((request, verdict)) = self.request_of(at, ticket, call) else { continue };
            if verdict != Verdict::Admit {
                self.admit(at, ticket, request, verdict)?;
            } else {
                self.begin(at, ticket, &request);
                self.process_mut(at).expect("it runs").waiters.add(request, ticket);
            }
        }
        let Some(Input::Requests(batch)) =
            self.process_mut(at).and_then(|process| process.waiters.take_batch())
        else {
            return Ok(!self.replies.is_empty());
        };
        let batch = batch.into_iter().map(|(ticket, request)| (OF_TURN | ticket, request)).collect();
        self.step(at, Input::Requests(batch)).map(|()| true)
    }

    /// Gives a host's reply to the clients that wait for it.
    pub(super) fn reply(&mut self, at: NodeId, ticket: Ticket, outcome: Outcome) -> Checked {
        let mut replies = Vec::new();
        if ticket & OF_TURN == 0 {
            replies.push((ticket, outcome));
        } else {
            let waiters = &mut self.process_mut(at).expect("it runs").waiters;
            let count =
                waiters.answer(ticket & !OF_TURN, outcome, |ticket, outcome| replies.push((ticket, outcome)));
            if count > 1 {
                self.checker.seen.push(Situation::ReadsShared);
            }
        }
        let process = self.servers[&at].process.as_ref().expect("it runs");
        let view = process.view();
        let has_left = !process.host.replica().node().configuration().contains(at);
        replies
            .iter()
            .try_for_each(|(ticket, outcome)| self.checker.reply(*ticket, outcome, view, has_left))?;
        self.replies.append(&mut replies);
        Ok(())
    }

    /// The client of a request goes away, and so do those of all earlier requests that came in a turn.
    pub(super) fn abandon(&mut self, at: NodeId, ticket: Ticket) -> Result<bool, Violation> {
        let Some(host) = self.host(at) else { return Ok(false) };
        let mut cancelled = Vec::new();
        let mut gone = Vec::new();
        for waiting in host.cancellable().collect::<Vec<_>>() {
            if waiting == ticket {
                cancelled.push(waiting);
                gone.push(waiting);
            } else if waiting & OF_TURN != 0 {
                let waiters = &mut self.process_mut(at).expect("it runs").waiters;

                // Several clients may share this request, and it is cancelled only if all have left. The clone tells
                // which clients those were.
                let mut before = waiters.clone();
                if waiters.forget_if_abandoned(waiting & !OF_TURN, |client| *client <= ticket) {
                    cancelled.push(waiting);
                    before.answer(waiting & !OF_TURN, Err(Failure::Lost), |client, _| gone.push(client));
                }
            }
        }
        // A client that has stayed keeps its request open, and misses its deadline.
        gone.into_iter()
            .filter(|client| *client <= ticket)
            .try_for_each(|client| self.checker.cancel(client))?;
        if cancelled.is_empty() { Ok(false) } else { self.step(at, Input::Cancel(cancelled)).map(|()| true) }
    }

    /// Whether a request still waits for its reply. One that was cancelled, or whose member has stopped, does not.
    pub(in crate::sim::servers) fn is_open(&self, ticket: Ticket) -> bool {
        self.checker.is_open(ticket) || self.awaits_quota(ticket)
    }
}
