//! The life of a request: queued, attempted, perhaps parked and attempted again, and finally answered.
//!
//! ```text
//! queued ──► in flight ──► answered
//!   ▲            │ failed without effect, because of the leader
//!   └── parked ◄─┘
//! ```
//!
//! A parked request is queued again when the leader changes, and otherwise after a heartbeat interval. Each attempt
//! has a new request id. All attempts share one deadline. A queued write may also wait for room in its
//! [window](super::windows).
//!
//! A forwarded proposal is answered by the leader that took it, which may be gone. Its entry precedes every entry of
//! a later term, or never commits. So once a later term is applied, the proposal fails as unknown, and the client can
//! read whether it took effect. The host first waits one election timeout, in which the old leader may still reply,
//! unless that leader's process has [ended](super::failover). It never sends the proposal to the new leader, because
//! duplicates are detected only within a term.
//!
//! A *ticket* names a request between its caller and the host. A *chore* is work that a leader does by itself, without
//! a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

mod lost;

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use super::chores::Chore;
use super::forwards::Forwards;
use super::oversized::{OVERSIZED, is_oversized};
use super::room::{PerKind, Room};
use super::timers::earliest;
use super::windows::{Claim, Class, Windows};
use super::{Effect, Host, Leadership, Outcome, Output, Repair, ReplicaInput, Rules, Ticket};
use crate::core::machine::is_renewal;
use crate::core::raft::{Bytes, MemberChange, NodeId, Refusal, RequestId, Term};
use crate::core::replica::{self, Failure};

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
    /// A write's part of its window.
    claim: Option<Claim>,
}

/// The proposals that one dispatch passes to the replica together.
struct Batch {
    proposals: Vec<(RequestId, Bytes)>,
    /// How many it may have.
    room: usize,
    /// What the voters' lag leaves for further ones.
    rooms: PerKind<Room>,
    /// Whether clients' writes wait for the first rise of the level.
    holds_writes: bool,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.proposals.len() >= self.room
    }
}

/// The requests that have no outcome yet. A list may hold keys of requests that have ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Requests {
    pending: BTreeMap<Key, Pending>,
    next_key: Key,
    attempts: BTreeMap<RequestId, Key>,
    queued: Vec<Key>,
    parked: Vec<Key>,
    pub(super) forwards: Forwards,
    pub(super) windows: Windows,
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

    pub(super) fn has_leaked(&self) -> bool {
        let Requests { pending, attempts, forwards, windows, .. } = self;
        pending.is_empty() && !(attempts.is_empty() && forwards.in_flight.is_empty() && windows.is_empty())
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        // Deadlines ascend with the keys, so the oldest request times out first.
        let oldest = self.pending.first_key_value().map(|(_, pending)| pending.deadline);
        earliest(&[oldest, self.retry_at, self.grace_until, self.forwards.deadline()])
    }

    /// Whether an entry of `term` is applied.
    pub(super) fn has_applied(&self, term: Term) -> bool {
        self.applied_term >= term
    }

    /// Whether an election timeout has passed since the first entry of `term` was applied.
    pub(super) fn is_established(&self, term: Term) -> bool {
        self.applied_term >= term && self.grace_until.is_none()
    }

    /// How long it takes until the term of the last applied entry is [established](Requests::is_established).
    pub(super) fn grace_left(&self, now: Duration) -> Duration {
        self.grace_until.unwrap_or_default().saturating_sub(now)
    }

    /// The replica sent this attempt to the leader of `term`.
    pub(super) fn forwarded(&mut self, request: RequestId, term: Term) {
        if let Some(pending) = self.attempts.get(&request).and_then(|key| self.pending.get_mut(key)) {
            pending.forwarded_in = Some(term);
            self.forwards.in_flight.insert(request);
        }
    }

    /// Whether an open attempt renews leases.
    pub(super) fn is_renewal(&self, request: RequestId) -> bool {
        let pending = self.attempts.get(&request).and_then(|key| self.pending.get(key));
        matches!(pending, Some(Pending { operation: Operation::Propose(command), .. }) if is_renewal(command))
    }

    /// Forgets an attempt and frees its place among the forwards. Returns its request, unless the attempt has ended
    /// already.
    fn end_attempt(&mut self, request: RequestId) -> Option<Key> {
        self.forwards.in_flight.remove(&request);
        self.forwards.renewed.remove(&request);
        let key = self.attempts.remove(&request);
        debug_assert!(
            self.forwards.in_flight.len() <= self.attempts.len(),
            "each forward in flight is an open attempt"
        );
        key
    }

    /// The clients' requests that wait for an attempt, either parked or for room in a window. They have had no
    /// effect.
    fn parked_tickets(&self) -> impl Iterator<Item = (Key, Ticket)> {
        self.parked.iter().copied().chain(self.windows.waiting()).filter_map(|key| {
            match self.pending.get(&key)?.caller {
                Caller::Client(ticket) => Some((key, ticket)),
                Caller::Procedure(_) | Caller::Chore(_) | Caller::Nobody => None,
            }
        })
    }

    /// Ends these requests without a reply. One that is in flight stays, because it may take effect.
    pub(super) fn cancel_parked(&mut self, mut tickets: Vec<Ticket>) {
        tickets.sort_unstable();
        let cancelled = self.parked_tickets().filter(|(_, ticket)| tickets.binary_search(ticket).is_ok());
        for (key, _) in cancelled.collect::<Vec<_>>() {
            if let Some(Pending { claim: Some(claim), .. }) = self.pending.remove(&key) {
                self.windows.end(key, claim);
            }
        }
    }

    /// Queues all parked requests for another attempt.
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

    /// Queues a request. The next [`dispatch`](Host::dispatch) attempts it, together with the others of this step.
    pub(super) fn submit(&mut self, caller: Caller, operation: Operation) {
        let claim = match &operation {
            Operation::Propose(command) => Some(Claim::new::<H>(caller, command, &self.config.thresholds)),
            _ => None,
        };
        if let Some(claim) = &claim {
            self.requests.windows.begin(claim);
        }
        let pending = Pending {
            caller,
            operation,
            deadline: self.now + self.config.timeouts.patience,
            // If it times out before its first attempt, it certainly has no effect.
            failure: Failure::Refused(Refusal::Busy),
            leadership: self.leadership(),
            attempt: None,
            forwarded_in: None,
            claim,
        };
        let requests = &mut self.requests;
        debug_assert!(
            requests.pending.last_key_value().is_none_or(|(_, last)| last.deadline <= pending.deadline),
            "deadlines ascend with the keys"
        );
        requests.pending.insert(requests.next_key, pending);
        requests.queued.push(requests.next_key);
        requests.next_key += 1;
    }

    /// Queues a client's write, or refuses it at once if the member holds too many.
    pub(super) fn accept_write(&mut self, ticket: Ticket, command: Bytes, out: &mut Output) {
        let caller = Caller::Client(ticket);
        let claim = Claim::new::<H>(caller, &command, &self.config.thresholds);
        if self.requests.windows.is_overloaded(claim.class, &self.config.thresholds) {
            return out.effects.push(Effect::Reply(ticket, Err(Failure::Refused(Refusal::Busy))));
        }
        self.submit(caller, Operation::Propose(command));
    }

    /// Refuses the waiting writes that could not be served in time. The previous sample was `gap` ago.
    pub(super) fn shed_load(&mut self, gap: Duration, out: &mut Output) {
        for key in self.sample_windows(gap) {
            self.finish(key, Err(Failure::Refused(Refusal::Busy)), out);
        }
    }

    /// How many more proposals this member may hand to its replica now.
    fn room_for_proposals(&self) -> usize {
        match self.node().leader() {
            // Each forward is a packet, and the transport drops those that it cannot queue.
            Some(leader) if leader != self.node().id() => {
                self.config.forwards_max.saturating_sub(self.requests.forwards.in_flight.len())
            }
            // Nothing is forwarded: the replica appends or refuses each proposal itself.
            Some(_) | None => usize::MAX,
        }
    }

    /// Begins an attempt for each queued request, as long as there are ids. Returns whether it went through the queue.
    pub(super) fn dispatch(&mut self, out: &mut Output) -> bool {
        // The requests stay queued until the next generation is durable.
        if !self.ids.is_available::<H>() {
            return false;
        }
        let has_queued = !self.requests.queued.is_empty();
        if !has_queued && !self.requests.windows.has_waiting() {
            return false;
        }
        let room = self.room_for_proposals();
        let rooms = self.rooms_for_own_writes();
        let has_waited =
            room > 0 && self.requests.windows.next::<H>(&rooms, &self.config.thresholds).is_some();
        if !has_waited && !has_queued {
            return false;
        }
        let mut batch = Batch { proposals: Vec::new(), room, rooms, holds_writes: self.awaits_first_raise() };

        // The writes that have waited for room go first, so that newer ones cannot starve them.
        while !batch.is_full()
            && self.ids.is_available::<H>()
            && let Some((key, class)) = self.requests.windows.next::<H>(&batch.rooms, &self.config.thresholds)
        {
            self.requests.windows.end_wait(key, class);
            self.attempt(key, &mut batch, out);
        }

        for key in take(&mut self.requests.queued) {
            // The release must be logged first, because a leader refuses proposals during a transfer.
            if let Some(Pending { operation: Operation::Transfer(_), .. }) = self.requests.pending.get(&key) {
                self.release_read_lease(out);
            }

            // The request may have timed out or been cancelled while it waited.
            let Requests { pending, windows, queued, .. } = &mut self.requests;
            let Some(Pending { claim, .. }) = pending.get(&key) else { continue };
            let fits = |claim: &Claim| {
                !batch.is_full() && windows.admits::<H>(claim, &batch.rooms, &self.config.thresholds)
            };
            match claim {
                _ if !self.ids.is_available::<H>() => queued.push(key),
                Some(claim) if !fits(claim) => windows.wait(key, claim),
                _ => self.attempt(key, &mut batch, out),
            }
        }

        // One request for all proposals makes one log write.
        if !batch.proposals.is_empty() {
            self.step_replica(ReplicaInput::Request(replica::Request::Propose(batch.proposals)), out);
        }
        true
    }

    /// Makes one attempt at a pending request.
    fn attempt(&mut self, key: Key, batch: &mut Batch, out: &mut Output) {
        let leadership = self.leadership();
        let pending = self.requests.pending.get_mut(&key).expect("only a pending request is attempted");
        pending.leadership = leadership;
        // From here on the request may take effect, so a timeout must not report it as refused.
        pending.failure = H::failure_in_flight(pending.failure);

        match pending.operation.clone() {
            Operation::Propose(command) => self.propose(key, command, batch, out),
            Operation::Read => {
                if !self.read_under_lease(key) {
                    self.reads.join::<H>(key);
                }
            }
            Operation::Change { changes, is_forwarded } => self.change(key, changes, is_forwarded, out),
            // A repair counts as forwarded, so that it never reaches a leader that has not decided on it.
            Operation::Repair(repair) if self.due_repair() == Some(repair) || !H::rechecks_repair() => {
                self.change(key, repair.changes::<H>(), true, out);
            }
            // The decision no longer holds. For example, the dead member has come back.
            Operation::Repair(_) => self.finish(key, Err(Failure::Lost), out),
            Operation::Transfer(to) => {
                let request = replica::Request::TransferLeadership(self.begin_attempt(key), to);
                self.step_replica(ReplicaInput::Request(request), out);
            }
        }
    }

    /// Makes one attempt at a proposal. It usually joins `batch`, which the caller passes to the replica.
    fn propose(&mut self, key: Key, command: Bytes, batch: &mut Batch, out: &mut Output) {
        let Requests { pending, windows, .. } = &mut self.requests;
        let Some(Pending { caller, claim: Some(claim), .. }) = pending.get_mut(&key) else {
            unreachable!("a pending write has a claim")
        };
        windows.enter_flight(claim, self.now);
        let Claim { class, size_bytes, .. } = *claim;
        let is_urgent = class == Class::Urgent;
        let caller = *caller;

        if is_oversized(&command) {
            return self.finish(key, Err(OVERSIZED), out);
        }
        // An older release stops at any `Raise`, so one that is no longer due must not reach a log.
        let is_raise = caller == Caller::Chore(Chore::Raise);
        if is_raise && !self.may_append_raise(&command) {
            return self.finish(key, Err(Failure::Lost), out);
        }
        // The space that is left on a full disk is for the writes under way.
        if let Some(refusal) = self.refusal_of(&command, is_urgent) {
            return self.finish(key, Err(Failure::Refused(refusal)), out);
        }
        // A new cluster's writes wait for the level that keeps history. A member that has stalled could not answer, and
        // a parked write times out without effect.
        let awaits_raise = batch.holds_writes && matches!(caller, Caller::Client(_));
        let needs_own_store = self.node().is_leader() || !is_renewal(&command);
        if awaits_raise || (self.cannot_apply() && needs_own_store) || self.is_leader_gone() {
            return self.park(key, Failure::Refused(Refusal::NotLeader { hint: None }));
        }

        if let Some(kind) = class.kind() {
            batch.rooms[kind] = batch.rooms[kind].without(size_bytes);
            self.end_turn_of_own_writes(kind);
        }
        let proposal = (self.begin_attempt(key), command);
        if is_raise {
            // It must not wait for the batch, which a configuration change may overtake.
            self.step_replica(ReplicaInput::Request(replica::Request::Propose(vec![proposal])), out);
        } else {
            batch.proposals.push(proposal);
        }
    }

    /// Gives the next attempt of a request its id. The id is new, because a leader never proposes one id twice.
    pub(super) fn begin_attempt(&mut self, key: Key) -> RequestId {
        debug_assert!(self.ids.is_available::<H>(), "an attempt begins only while there are ids");
        let pending = self.requests.pending.get_mut(&key).expect("only a pending request is attempted");
        debug_assert!(pending.attempt.is_none(), "a request has one attempt at a time");

        let request = self.ids.issue();
        pending.attempt = Some(request);
        self.requests.attempts.insert(request, key);
        request
    }

    /// Takes the outcome of an attempt. That of an attempt that was given up is ignored.
    pub(super) fn take_outcome(&mut self, request: RequestId, outcome: Outcome, out: &mut Output) {
        if let Some(key) = self.requests.end_attempt(request) {
            self.conclude(key, outcome, out);
        } else {
            // The id may be that of the ReadIndex, whose outcome holds for all reads of its batch.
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

        // Another party decides whether to repeat these: the caller of a transfer, the steward, or the member that
        // forwarded the change.
        let is_single_attempt = matches!(
            pending.operation,
            Operation::Transfer(_) | Operation::Repair(_) | Operation::Change { is_forwarded: true, .. }
        );
        // Only an attempt that certainly had no effect is repeated. Otherwise a write could be applied twice.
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
        if let Some(claim) = &mut pending.claim {
            requests.windows.leave_flight(claim);
        }

        if leader.is_some() && pending.leadership != leadership {
            requests.queued.push(key);
        } else {
            // Nothing has changed, so an immediate attempt would fail in the same way.
            requests.parked.push(key);
            requests.retry_at.get_or_insert(self.now + self.config.timeouts.heartbeat);
        }
    }

    /// Ends a request and hands its outcome to the caller. A request that has ended already gets no second one.
    fn finish(&mut self, key: Key, outcome: Outcome, out: &mut Output) {
        let Some(Pending { caller, claim, .. }) = self.requests.pending.remove(&key) else { return };
        if let Some(claim) = claim {
            if outcome.is_ok() {
                let pace = self.pace();
                self.requests.windows.measure(&claim, self.now, &pace);
            }
            self.requests.windows.end(key, claim);
        }
        match caller {
            Caller::Client(ticket) => out.effects.push(Effect::Reply(ticket, outcome)),
            Caller::Procedure(number) => self.procedures.resume(number, outcome),
            Caller::Chore(chore) => {
                self.chores.end(chore, outcome.is_ok(), self.now + self.config.timeouts.heartbeat)
            }
            Caller::Nobody => {}
        }
    }

    /// Notices a new leader and a newly applied term.
    pub(super) fn follow_leadership(&mut self, out: &mut Output) {
        let leadership @ (term, leader) = self.leadership();
        let node = self.replica.node();
        let requests = &mut self.requests;

        // An earlier leader may never answer, and its writes must not hold up those to its successor.
        if requests.leadership.0 != term {
            requests.forwards.in_flight.clear();
            let earlier = requests.pending.values_mut().filter(|pending| pending.leadership.0 != term);
            for claim in earlier.filter_map(|pending| pending.claim.as_mut()) {
                requests.windows.leave_flight(claim);
            }
        }
        // A new leader may accept what its predecessor refused.
        if requests.leadership != leadership {
            requests.leadership = leadership;
            if leader.is_some() {
                requests.unpark();
            }
        }

        // The forwards of earlier terms are now applied, or will never commit. Their leaders get one election timeout
        // to say which.
        let applied_term = node.log().term_at(node.applied_index()).unwrap_or_default();
        if applied_term > requests.applied_term {
            requests.applied_term = applied_term;
            requests.grace_until = Some(self.now + self.config.timeouts.election);
            self.give_up_on_gone_leaders(out);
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

        // The leaders of earlier terms have had their time to answer. A client can read whether its write took effect.
        if self.requests.grace_until.take_if(|until| *until <= now).is_some() {
            self.give_up_orphans(|_| true, out);
        }

        // The answers to these forwards were probably lost with a connection, and newer writes need their places.
        if let Some((last, _)) = self.requests.forwards.doubted.take_if(|(_, until)| *until <= now) {
            let Requests { forwards, attempts, .. } = &self.requests;
            let lost = forwards.in_flight.range(..=last).filter_map(|request| attempts.get(request).copied());
            for key in lost.collect::<Vec<_>>() {
                self.give_up(key, out);
            }
        }

        let has_leader = self.node().leader().is_some();
        let requests = &mut self.requests;
        requests.queued.retain(|key| requests.pending.contains_key(key));
        if requests.retry_at.take_if(|at| *at <= now).is_some() {
            requests.parked.retain(|key| requests.pending.contains_key(key));
            if has_leader {
                requests.unpark();
            } else if !requests.parked.is_empty() {
                // Without a leader, another attempt would be refused too.
                requests.retry_at = Some(now + self.config.timeouts.heartbeat);
            }
        }
    }

    /// Fails a request with its latest failure, and cancels its attempt.
    fn give_up(&mut self, key: Key, out: &mut Output) {
        let Some(&Pending { failure, attempt, .. }) = self.requests.pending.get(&key) else { return };
        self.finish(key, Err(failure), out);
        // The attempt ends first, so that the replica's answer to the cancellation is ignored.
        if let Some(request) = attempt {
            self.requests.end_attempt(request);
            self.step_replica(ReplicaInput::Cancel(request), out);
        }
    }
}
