//! Submits the clients' operations and retries, and records their outcomes in the history.
//!
//! A client has one operation at a time. Each request that it sends for that operation is an *attempt*. The *history*
//! lists the reads and writes for the linearizability check. The *oracle* is a reference store that applies the
//! committed log, and so knows the right response to each write.

use alloc::vec::Vec;

use super::action::ClientNumber;
use super::client::{self, Client, Current, RequestKind, Session};
use super::coverage::CoveragePoint;
use super::system::{StoreOf, System};
use crate::core::codec::to_bytes;
use crate::core::kv::{self, Command, Op};
use crate::core::raft::invariants::Verdict;
use crate::core::raft::{Bytes, NodeId, RequestId};
use crate::core::replica::Failure;
use crate::sim::cluster::{Outcome, Policies};
use crate::sim::history::{Call, Operation};

/// An outstanding attempt of an operation.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    client: ClientNumber,
    /// The operation's number, which shows whether the operation is still pending at its client.
    operation: u64,
    /// The encoded command and its session tag, or `None` for a read.
    command: Option<(Bytes, Option<kv::SessionTag>)>,
    /// Whether the member that received the request was a leader at the time.
    at_leader: bool,
}

impl<P: Policies, K: kv::Rules> System<P, K> {
    /// Advances the logical clock of the history, and returns the new time.
    fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    /// Lets a client ask the member `at` for a session. Returns `false`, and does nothing, if the client is unknown or
    /// busy, or already has or awaits a session.
    pub(super) fn open_session(&mut self, number: ClientNumber, at: NodeId) -> bool {
        let Some(client) = self.clients.get_mut(usize::from(number)) else { return false };
        if client.current.is_some() || client.session != Session::None {
            return false;
        }
        client.session = Session::Opening;
        let command = Bytes::from(to_bytes(&Command::new(Op::OpenSession)));
        // This request has no session tag, so it is not retried after an unknown outcome.
        let kind = RequestKind::Write { command, tag: None };
        self.begin(number, at, None, kind);
        true
    }

    /// Lets a client start a read or a write at the member `at`, and records the call in the history. Returns `false`,
    /// and does nothing, if the client is unknown or busy.
    pub(super) fn call(&mut self, number: ClientNumber, at: NodeId, call: &Call) -> bool {
        let Some(client) = self.clients.get_mut(usize::from(number)) else { return false };
        if client.current.is_some() {
            return false;
        }
        let kind = match call {
            Call::Read(keys) => RequestKind::Read(keys.clone()),
            Call::Write { compares, then, otherwise } => {
                let op = client::operation(compares, then, otherwise);
                // Within a session a write carries a sequence number, so that a retry cannot take effect twice.
                let tag = match client.session {
                    Session::Open(client_id) => {
                        client.sequence += 1;
                        Some(kv::SessionTag { client: client_id, sequence: client.sequence })
                    }
                    Session::None | Session::Opening => None,
                };
                RequestKind::Write { command: Bytes::from(to_bytes(&Command { session: tag, op })), tag }
            }
        };

        let invoked = self.tick();
        self.history.push(Operation { call: call.clone(), invoked, returned: None });
        self.work.operations += 1;
        self.begin(number, at, Some(self.history.len() - 1), kind);
        true
    }

    /// Numbers a new operation and makes its first attempt. Opening a session has no place in the history.
    fn begin(&mut self, number: ClientNumber, at: NodeId, history_index: Option<usize>, kind: RequestKind) {
        self.last_operation += 1;
        let current = Current {
            number: self.last_operation,
            history_index,
            kind,
            attempts: Vec::new(),
            may_take_effect: false,
        };
        self.clients[usize::from(number)].current = Some(current);
        self.attempt(number, at);
    }

    /// Sends the client's pending operation to the member `at`, as a new request.
    fn attempt(&mut self, number: ClientNumber, at: NodeId) {
        let Some(current) = &mut self.clients[usize::from(number)].current else { return };
        let at_leader = self.cluster.replica(at).is_some_and(|replica| replica.node().is_leader());
        let (request, command) = match &current.kind {
            RequestKind::Read(keys) => (self.cluster.submit_read(at, client::range(keys)), None),
            RequestKind::Write { command, tag } => {
                self.oracle.submitted(command, tag.is_some());
                (self.cluster.submit(at, command.clone()), Some((command.clone(), *tag)))
            }
        };
        current.attempts.push((request, at));
        let attempt = Attempt { client: number, operation: current.number, command, at_leader };
        self.attempts.insert(request, attempt);
    }

    /// Makes another attempt at the member `at`. Returns `false`, and does nothing, if the client has no pending
    /// operation, or if another attempt could make a write take effect twice.
    pub(super) fn retry(&mut self, number: ClientNumber, at: NodeId) -> bool {
        let Some(client) = self.clients.get(usize::from(number)) else { return false };
        let may_retry = client.current.as_ref().is_some_and(Current::may_retry);
        if may_retry {
            self.attempt(number, at);
        }
        may_retry
    }

    /// Cancels all of a client's outstanding attempts, as a timeout does. Returns whether there were any.
    pub(super) fn give_up(&mut self, number: ClientNumber) -> bool {
        let Some(client) = self.clients.get_mut(usize::from(number)) else { return false };
        let mut attempts = core::mem::take(&mut client.stale_attempts);
        attempts.extend(client.current.iter().flat_map(|current| &current.attempts));
        for (request, at) in &attempts {
            self.cluster.cancel(*at, *request);
        }
        !attempts.is_empty()
    }

    /// Replaces a client with a new one that has no session, as if its process had exited. Returns whether the old one
    /// had outstanding attempts.
    pub(super) fn replace(&mut self, number: ClientNumber) -> bool {
        let had_attempts = self.give_up(number);
        let Some(client) = self.clients.get_mut(usize::from(number)) else { return false };
        *client = Client::new();
        self.idle_clients.push(number);
        had_attempts
    }

    /// Checks the outcome of a request against the oracle, and passes it to the client that is waiting for it.
    pub(super) fn take_outcome(&mut self, request: RequestId, outcome: Outcome<StoreOf<K>>) -> Verdict {
        let Some(attempt) = self.attempts.remove(&request) else {
            // Not a client's attempt, so an operator made the request.
            self.operator_requests.retain(|(other, _)| *other != request);
            if outcome == Outcome::Transferred {
                self.coverage.point(CoveragePoint::TransferCompleted);
            }
            return Ok(());
        };

        match (&attempt.command, &outcome) {
            (Some((command, tag)), Outcome::Applied { id, response }) => {
                self.oracle.answered(command, *id, response)?;
                if let Some(tag) = tag
                    && !matches!(response.outcome, kv::Outcome::Refused(_))
                {
                    self.oracle.took_effect(*tag, response.revision)?;
                }
            }
            (Some((command, _)), Outcome::Failed(Failure::Refused(_) | Failure::Lost)) => {
                self.oracle.failed(command)?;
                if outcome == Outcome::Failed(Failure::Lost) {
                    self.coverage.point(CoveragePoint::WriteLost);
                }
            }
            (None, Outcome::Failed(Failure::Refused(_))) if attempt.at_leader => {
                self.coverage.point(CoveragePoint::StaleReadRefused);
            }
            _ => {}
        }

        let client = &mut self.clients[usize::from(attempt.client)];
        client.stale_attempts.retain(|(other, _)| *other != request);
        if client.current.as_ref().is_some_and(|current| current.number == attempt.operation) {
            self.notify_client(attempt.client, request, outcome);
        }
        Ok(())
    }

    /// Passes the outcome of an attempt to its client, which still has the operation pending.
    fn notify_client(&mut self, number: ClientNumber, request: RequestId, outcome: Outcome<StoreOf<K>>) {
        let returned = self.tick();
        self.idle_clients.push(number);
        let client = &mut self.clients[usize::from(number)];
        let Some(mut current) = client.current.take() else { return };
        current.attempts.retain(|(other, _)| *other != request);

        let answer = match (outcome, &current.kind) {
            (Outcome::Applied { response, .. }, RequestKind::Write { .. }) => {
                match response.outcome {
                    kv::Outcome::SessionOpened { client: id } => {
                        client.session = Session::Open(id);
                        client.sequence = 0;
                    }
                    // An earlier attempt may have taken effect, so the outcome stays unknown in the history.
                    kv::Outcome::Refused(refusal) => {
                        client.session = Session::None;
                        if refusal == kv::Refusal::SessionExpired {
                            self.coverage.point(CoveragePoint::SessionExpired);
                        }
                    }
                    _ => {}
                }
                let call = current.history_index.map(|history_index| &self.history[history_index].call);
                call.and_then(|call| client::write_return(call, &response))
            }
            (Outcome::Read(Ok(range)), RequestKind::Read(keys)) => Some(client::read_return(keys, &range)),
            (Outcome::Failed(failure), _) => {
                current.may_take_effect |= failure == Failure::Unknown;
                let is_over = !current.may_retry() && current.attempts.is_empty();
                if !is_over {
                    client.current = Some(current);
                } else if current.history_index.is_none() {
                    client.session = Session::None;
                }
                return;
            }
            _ => None,
        };

        client.stale_attempts.extend(current.attempts);
        if let (Some(history_index), Some(answer)) = (current.history_index, answer) {
            self.work.answered += 1;
            self.work.reads += u64::from(answer.revision.is_none());
            self.history[history_index].returned = Some((returned, answer));
        }
    }
}
