//! The life of a request: queued, attempted, perhaps parked and attempted again, and finally answered.
//!
//! ```text
//! queued ──► in flight ──► answered
//!   ▲            │ failed without effect, because of the leader
//!   └── parked ◄─┘
//! ```
//!
//! A parked request is queued again when the leader changes, and otherwise after a heartbeat interval. Each attempt
//! has a new request id. All attempts share one deadline. On a follower, a queued write may also wait for
//! [room to be forwarded](super::forwards).
//!
//! A forwarded proposal is answered by the leader that took it, which may be gone. Its entry precedes every entry of
//! a later term, or never commits. So once a later term is applied, the proposal fails as unknown, and the client can
//! read whether it took effect. The host first waits one election timeout, in which the old leader may still reply.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use super::chores::Chore;
use super::forwards::Forwards;
use super::{Effect, Host, Leadership, Outcome, Output, Packet, Repair, ReplicaInput, Rules, Ticket};
use crate::machine::Level;
use crate::raft::{Bytes, MemberChange, NodeId, Refusal, RequestId, Term};
use crate::replica::{self, Failure, Forward};

/// Names a request in the table. Keys ascend, and so do the deadlines of their requests.
pub(super) type Key = u64;

/// Who gets the outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Caller {
    Client(Ticket),
    Procedure(u64),
    Chore(Chore),
    Nobody,
}

/// Something that takes one request to the replica per attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Operation {
    Propose(Bytes),
    Read,
    /// A forwarded change is neither forwarded nor retried here: the member that forwarded it does that.
    Change {
        changes: Vec<MemberChange>,
        is_forwarded: bool,
    },
    Transfer(NodeId),
    /// A change that the steward decided on. It is attempted only while it is due.
    Repair(Repair),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pending {
    caller: Caller,
    operation: Operation,
    deadline: Duration,
    /// What the request fails with if it times out now.
    failure: Failure,
    /// The leadership under which the latest attempt began.
    leadership: Leadership,
    /// The id of the attempt in flight. Reads share one, which `Reads` holds.
    attempt: Option<RequestId>,
    /// The term whose leader got the attempt in flight, if it is a forwarded proposal.
    forwarded_in: Option<Term>,
}

/// The requests that have no outcome yet. A list may hold keys of requests that have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Requests {
    pending: BTreeMap<Key, Pending>,
    next_key: Key,
    attempts: BTreeMap<RequestId, Key>,
    queued: Vec<Key>,
    parked: Vec<Key>,
    forwards: Forwards,
    /// When the parked requests are looked at again.
    retry_at: Option<Duration>,
    /// The leadership after the previous input.
    leadership: Leadership,
    /// The term of the last applied entry.
    applied_term: Term,
    /// Until when the leaders of earlier terms may answer.
    grace_until: Option<Duration>,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        let oldest = self.pending.first_key_value().map(|(_, pending)| pending.deadline);
        [oldest, self.retry_at, self.grace_until, self.forwards.doubted.map(|(_, until)| until)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether an entry of `term` is applied.
    pub(super) fn has_applied(&self, term: Term) -> bool {
        self.applied_term >= term
    }

    /// Whether an election timeout has passed since the first entry of `term` was applied.
    pub(super) fn is_established(&self, term: Term) -> bool {
        self.applied_term >= term && self.grace_until.is_none()
    }

    /// The replica sent this attempt to the leader of `term`.
    pub(super) fn forwarded(&mut self, request: RequestId, term: Term) {
        if let Some(pending) = self.attempts.get(&request).and_then(|key| self.pending.get_mut(key)) {
            pending.forwarded_in = Some(term);
            self.forwards.in_flight.insert(request);
        }
    }

    fn end_attempt(&mut self, request: RequestId) -> Option<Key> {
        self.forwards.in_flight.remove(&request);
        self.attempts.remove(&request)
    }

    fn parked_tickets(&self) -> impl Iterator<Item = (Key, Ticket)> {
        self.parked.iter().chain(&self.forwards.waiting).filter_map(|key| {
            match self.pending.get(key)?.caller {
                Caller::Client(ticket) => Some((*key, ticket)),
                Caller::Procedure(_) | Caller::Chore(_) | Caller::Nobody => None,
            }
        })
    }

    pub(super) fn cancel_parked(&mut self, mut tickets: Vec<Ticket>) {
        tickets.sort_unstable();
        let cancelled = self.parked_tickets().filter(|(_, ticket)| tickets.binary_search(ticket).is_ok());
        for (key, _) in cancelled.collect::<Vec<_>>() {
            self.pending.remove(&key);
        }
        self.forwards.waiting.retain(|key| self.pending.contains_key(key));
    }

    pub(super) fn unpark(&mut self) {
        self.queued.append(&mut self.parked);
        self.retry_at = None;
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The requests that have had no effect so far, and would go on without their callers.
    pub fn cancellable(&self) -> impl Iterator<Item = Ticket> {
        self.requests.parked_tickets().map(|(_, ticket)| ticket).chain(self.procedures.cancellable())
    }

    pub(super) fn submit(&mut self, caller: Caller, operation: Operation) {
        let pending = Pending {
            caller,
            operation,
            deadline: self.now + self.config.timeouts.patience,
            failure: Failure::Refused(Refusal::Busy),
            leadership: self.leadership(),
            attempt: None,
            forwarded_in: None,
        };
        let requests = &mut self.requests;
        requests.pending.insert(requests.next_key, pending);
        requests.queued.push(requests.next_key);
        requests.next_key += 1;
    }

    /// How many more proposals this member may hand to its replica now.
    fn room_for_proposals(&self) -> usize {
        match self.node().leader() {
            Some(leader) if leader != self.node().id() => {
                self.config.forwards_max.saturating_sub(self.requests.forwards.in_flight.len())
            }
            Some(_) | None => usize::MAX,
        }
    }

    /// Begins an attempt for each queued request, as long as there are ids. Returns whether it began any.
    pub(super) fn dispatch(&mut self, out: &mut Output) -> bool {
        if !self.ids.is_available::<H>() {
            return false;
        }
        let room = self.room_for_proposals();
        self.requests.queued.splice(..0, self.requests.forwards.release(room));
        if self.requests.queued.is_empty() {
            return false;
        }
        let mut proposals = Vec::new();
        let holds_writes = self.awaits_first_raise();
        for key in take(&mut self.requests.queued) {
            if let Some(Pending { operation: Operation::Transfer(_), .. }) = self.requests.pending.get(&key) {
                self.release_read_lease(out);
            }
            let leadership = self.leadership();
            let Some(pending) = self.requests.pending.get_mut(&key) else { continue };
            if !self.ids.is_available::<H>() {
                self.requests.queued.push(key);
                continue;
            }
            if proposals.len() >= room && matches!(pending.operation, Operation::Propose(_)) {
                self.requests.forwards.waiting.push_back(key);
                continue;
            }
            pending.leadership = leadership;
            pending.failure = H::failure_in_flight(pending.failure);
            let is_held = holds_writes && matches!(pending.caller, Caller::Client(_));
            let is_raise = pending.caller == Caller::Chore(Chore::Raise);
            match pending.operation.clone() {
                Operation::Propose(command) if is_raise && !self.may_append_raise(&command) => {
                    self.finish(key, Err(Failure::Lost), out);
                }
                Operation::Propose(command) if self.lacks_space_for(&command) => {
                    self.finish(key, Err(Failure::Refused(Refusal::NoRoom)), out);
                }
                Operation::Propose(_) if is_held || self.cannot_apply() => {
                    self.park(key, Failure::Refused(Refusal::NotLeader { hint: None }));
                }
                // It must not wait for the batch, which a configuration change may overtake.
                Operation::Propose(command) if is_raise => {
                    let request = replica::Request::Propose(vec![(self.begin_attempt(key), command)]);
                    self.step_replica(ReplicaInput::Request(request), out);
                }
                Operation::Propose(command) => proposals.push((self.begin_attempt(key), command)),
                Operation::Read => {
                    if !self.read_under_lease(key) {
                        self.reads.join::<H>(key);
                    }
                }
                Operation::Change { changes, is_forwarded } => self.change(key, changes, is_forwarded, out),
                Operation::Repair(repair) if self.due_repair() == Some(repair) || !H::rechecks_repair() => {
                    self.change(key, repair.changes::<H>(), true, out);
                }
                Operation::Repair(_) => self.finish(key, Err(Failure::Lost), out),
                Operation::Transfer(to) => {
                    let request = replica::Request::TransferLeadership(self.begin_attempt(key), to);
                    self.step_replica(ReplicaInput::Request(request), out);
                }
            }
        }
        if !proposals.is_empty() {
            self.step_replica(ReplicaInput::Request(replica::Request::Propose(proposals)), out);
        }
        true
    }

    pub(super) fn begin_attempt(&mut self, key: Key) -> RequestId {
        let request = self.ids.issue();
        self.requests.attempts.insert(request, key);
        self.requests.pending.get_mut(&key).expect("only a pending request is attempted").attempt =
            Some(request);
        request
    }

    /// Takes the outcome of an attempt. That of an attempt that was given up is ignored.
    pub(super) fn take_outcome(&mut self, request: RequestId, outcome: Outcome, out: &mut Output) {
        if let Some(key) = self.requests.end_attempt(request) {
            self.conclude(key, outcome, out);
        } else {
            for key in self.reads.end(request) {
                self.conclude_read(key, outcome.clone(), false, out);
            }
        }
    }

    /// Ends an attempt to read, and counts a client's read that succeeds.
    pub(super) fn conclude_read(&mut self, key: Key, outcome: Outcome, by_lease: bool, out: &mut Output) {
        if outcome.is_ok()
            && let Some(Pending { caller: Caller::Client(_), .. }) = self.requests.pending.get(&key)
        {
            out.effects.push(Effect::ReadServed { by_lease });
        }
        self.conclude(key, outcome, out);
    }

    /// Ends an attempt. The request is either answered or tried again.
    pub(super) fn conclude(&mut self, key: Key, outcome: Outcome, out: &mut Output) {
        let Err(failure) = outcome else { return self.finish(key, outcome, out) };
        let Some(pending) = self.requests.pending.get(&key) else { return };
        let is_single_attempt = matches!(
            pending.operation,
            Operation::Transfer(_) | Operation::Repair(_) | Operation::Change { is_forwarded: true, .. }
        );
        if H::may_retry(failure) && !is_single_attempt {
            self.park(key, failure);
        } else {
            self.finish(key, outcome, out);
        }
    }

    /// Sets a request aside for another attempt. If the leader has changed meanwhile, it need not wait.
    pub(super) fn park(&mut self, key: Key, failure: Failure) {
        let leadership @ (_, leader) = self.leadership();
        let requests = &mut self.requests;
        let Some(pending) = requests.pending.get_mut(&key) else { return };
        pending.failure = failure;
        pending.attempt = None;
        pending.forwarded_in = None;
        if leader.is_some() && pending.leadership != leadership {
            requests.queued.push(key);
        } else {
            requests.parked.push(key);
            requests.retry_at.get_or_insert(self.now + self.config.timeouts.heartbeat);
        }
    }

    fn finish(&mut self, key: Key, outcome: Outcome, out: &mut Output) {
        match self.requests.pending.remove(&key).map(|pending| pending.caller) {
            Some(Caller::Client(ticket)) => out.effects.push(Effect::Reply(ticket, outcome)),
            Some(Caller::Procedure(number)) => self.procedures.resume(number, outcome),
            Some(Caller::Chore(chore)) => self.chores.end(chore, self.now + self.config.timeouts.heartbeat),
            Some(Caller::Nobody) | None => {}
        }
    }

    /// Notices a new leader and a newly applied term.
    pub(super) fn follow_leadership(&mut self) {
        let leadership @ (term, leader) = self.leadership();
        let node = self.replica.node();
        let requests = &mut self.requests;
        // An earlier leader may never answer, and its forwards must not hold up those to its successor.
        if requests.leadership.0 != term {
            requests.forwards.in_flight.clear();
        }
        if requests.leadership != leadership {
            requests.leadership = leadership;
            if leader.is_some() {
                requests.unpark();
            }
        }
        let applied_term = node.log().term_at(node.applied_index()).unwrap_or_default();
        if applied_term > requests.applied_term {
            requests.applied_term = applied_term;
            requests.grace_until = Some(self.now + self.config.timeouts.election);
        }
    }

    /// Recovers the [forwards](super::forwards) that a broken connection with `peer` may have lost.
    pub(super) fn repeat_forwards(&mut self, peer: NodeId, out: &mut Output) {
        let leader = self.node().leader();
        let from = self.node().id();
        let Requests { forwards, attempts, pending, .. } = &mut self.requests;
        let Some(&last) = forwards.in_flight.last().filter(|_| leader == Some(peer)) else { return };
        forwards.doubted = Some((last, self.now + self.config.timeouts.election));
        // With a full disk, release 0.1.0 refuses the copy of a forward that it has accepted.
        if self.levels.of_peers.get(&peer).is_none_or(|level| *level == Level::FIRST) {
            return;
        }
        for &request in &forwards.in_flight {
            if let Some(Pending {
                operation: Operation::Propose(command), forwarded_in: Some(term), ..
            }) = attempts.get(&request).and_then(|key| pending.get(key))
            {
                let forward = Forward::Propose { request, term: *term, command: command.clone() };
                out.effects.push(Effect::Send(Packet::Forward { from, to: peer, forward }));
            }
        }
    }

    /// Gives up on requests that have waited too long, and retries the parked ones when it is time.
    pub(super) fn expire_requests(&mut self, out: &mut Output) {
        let now = self.now;
        while let Some((key, pending)) = self.requests.pending.first_key_value()
            && pending.deadline <= now
        {
            self.give_up(*key, out);
        }
        if self.requests.grace_until.take_if(|until| *until <= now).is_some() {
            let Requests { pending, applied_term, .. } = &self.requests;
            let is_orphan = |pending: &Pending| pending.forwarded_in.is_some_and(|term| term < *applied_term);
            let orphans = pending.iter().filter(|(_, pending)| is_orphan(pending)).map(|(key, _)| *key);
            orphans.collect::<Vec<_>>().into_iter().for_each(|key| self.give_up(key, out));
        }
        if let Some((last, _)) = self.requests.forwards.doubted.take_if(|(_, until)| *until <= now) {
            let Requests { forwards, attempts, .. } = &self.requests;
            let lost = forwards.in_flight.range(..=last).filter_map(|request| attempts.get(request).copied());
            lost.collect::<Vec<_>>().into_iter().for_each(|key| self.give_up(key, out));
        }
        let has_leader = self.node().leader().is_some();
        let requests = &mut self.requests;
        requests.queued.retain(|key| requests.pending.contains_key(key));
        if requests.retry_at.take_if(|at| *at <= now).is_some() {
            requests.parked.retain(|key| requests.pending.contains_key(key));
            if has_leader {
                requests.unpark();
            } else if !requests.parked.is_empty() {
                requests.retry_at = Some(now + self.config.timeouts.heartbeat);
            }
        }
    }

    fn give_up(&mut self, key: Key, out: &mut Output) {
        let Some(&Pending { failure, attempt, .. }) = self.requests.pending.get(&key) else { return };
        self.finish(key, Err(failure), out);
        if let Some(request) = attempt {
            self.requests.end_attempt(request);
            self.step_replica(ReplicaInput::Cancel(request), out);
        }
    }
}
