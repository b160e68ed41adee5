//! Requests whose answer a client waits for, as `node::Client` offers them to the API.

use alloc::vec::Vec;
use core::fmt::Debug;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::host::{Outcome, Reply, Rules, Ticket};
use crate::core::machine::{self, Command};
use crate::core::raft::{EntryId, NodeId, Refusal};
use crate::core::random::Random;
use crate::core::replica::Failure;
use crate::core::state_machine::{self, Proposal, Response};
use crate::sim::servers::{Action, Call, Engine};

/// The request did not reach a running member.
const NOT_RUNNING: Failure = Failure::Refused(Refusal::NotLeader { hint: None });

/// How a request ended.
#[derive(Clone)]
pub(in crate::sim::servers::run) enum Answer<E> {
    Applied(EntryId, Response),
    /// The member's view at the end of a read.
    View(Engine<E>),
    Failed(Failure),
}

impl<E> Answer<E> {
    /// The response to a [`Command`].
    pub(super) fn into_response(self) -> Result<machine::Response, Failure> {
        match self {
            Answer::Applied(_, response) => {
                Command::reply(response).map(|(response, _)| response).ok_or(Failure::Unknown)
            }
            Answer::View(_) => unreachable!("only a read gets a view"),
            Answer::Failed(failure) => Err(failure),
        }
    }
}

/// A member and one of its runs. The state of a client's call ends with that process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim::servers::run) struct Home {
    pub(in crate::sim::servers::run) id: NodeId,
    run: u64,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// The process of a member, if it runs.
    pub(in crate::sim::servers::run) fn home(&self, id: NodeId) -> Option<Home> {
        self.cluster.run_of(id).map(|run| Home { id, run })
    }

    /// The view of a process, unless it has ended.
    pub(in crate::sim::servers::run) fn view_at(&self, home: Home) -> Option<&Engine<E>> {
        self.cluster.view(home.id).filter(|_| self.home(home.id) == Some(home))
    }

    /// The members that may get a request.
    pub(in crate::sim::servers::run) fn holders(&self) -> Vec<NodeId> {
        // A member that was removed, or never joined, would keep a request until its timeout.
        if self.is_fault_phase {
            self.cluster.members().collect()
        } else {
            self.cluster.configured().collect()
        }
    }

    /// The leader more often than not, and otherwise any member.
    pub(in crate::sim::servers::run) fn pick_member(&self, random: &mut Random) -> NodeId {
        let members = self.holders();
        let any =
            members.get(random.below(members.len().max(1) as u64) as usize).copied().unwrap_or(NodeId(1));
        self.cluster.leader().filter(|_| random.chance(600)).unwrap_or(any)
    }

    /// Proposes a command, and does not wait for its answer.
    pub(in crate::sim::servers::run) fn send(
        &mut self,
        at: NodeId,
        command: &(impl Proposal + Debug),
        caller: &Caller,
    ) -> bool {
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        let clock = self.now_micros;
        self.verdicts.begin_write(&self.cluster, at, ticket);
        let line = format_args!("request {ticket} at {at} by {caller:?}: {command:?}");
        self.step(line, |cluster| cluster.submit(at, ticket, command, caller, clock))
    }

    /// Proposes a command. [`take_answer`](Group::take_answer) has its answer under the returned ticket.
    pub(in crate::sim::servers::run) fn submit(
        &mut self,
        at: NodeId,
        command: &(impl Proposal + Debug),
        caller: &Caller,
    ) -> Ticket {
        self.await_next(at, |group| _ = group.send(at, command, caller))
    }

    /// Reads linearizably.
    pub(in crate::sim::servers::run) fn read(&mut self, at: NodeId) -> Ticket {
        self.await_next(at, |group| {
            group.next_ticket += 1;
            group.perform(Action::Call(at, group.next_ticket, Call::Read));
        })
    }

    /// Reads a member's view as it is.
    pub(in crate::sim::servers::run) fn read_stale(&mut self, at: NodeId) -> Ticket {
        self.next_ticket += 1;
        let view = self.cluster.view(at).cloned();
        self.answers.insert(self.next_ticket, view.map_or(Answer::Failed(NOT_RUNNING), Answer::View));
        self.next_ticket
    }

    /// Makes a request with the next ticket.
    fn await_next(&mut self, at: NodeId, request: impl FnOnce(&mut Self)) -> Ticket {
        let ticket = self.next_ticket + 1;
        if self.cluster.host(at).is_some() {
            self.awaited.insert(ticket, at);
        } else {
            self.answers.insert(ticket, Answer::Failed(NOT_RUNNING));
        }
        request(self);
        ticket
    }

    pub(super) fn keep_answer(&mut self, at: NodeId, ticket: Ticket, outcome: Outcome) {
        let answer = match (outcome, self.cluster.view(at)) {
            (Ok(Reply::Applied(id, response)), _) => Answer::Applied(id, response),
            (Ok(_), Some(view)) => Answer::View(view.clone()),
            (Ok(_), None) => Answer::Failed(Failure::Unknown),
            (Err(failure), _) => Answer::Failed(failure),
        };
        self.answers.insert(ticket, answer);
    }

    /// The answer to a request, once it has ended. Its outcome is unknown if its member has stopped or its client has
    /// left.
    pub(in crate::sim::servers::run) fn take_answer(&mut self, ticket: Ticket) -> Option<Answer<E>> {
        if self.cluster.is_open(ticket) {
            return None;
        }
        self.awaited.remove(&ticket);
        Some(self.answers.remove(&ticket).unwrap_or(Answer::Failed(Failure::Unknown)))
    }

    /// Drops the answers that no client has taken, at the end of a round.
    pub(super) fn forget_answers(&mut self) {
        self.answers.clear();
        self.awaited.retain(|ticket, _| self.cluster.is_open(*ticket));
    }
}
