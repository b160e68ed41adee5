//! A replica: a Raft node, its pending client requests and its snapshot policy, as one value without I/O.
//!
//! The caller, here called the *executor*, carries out [`Effects`] and reports events as [`Input`]s. The
//! simulated cluster and the models step a replica directly. A server steps it through `host`, which adds the
//! decisions that need a clock.
//!
//! ```text
//!        Packet, Timeout, Persisted, Request, Applied, SnapshotWritten, …
//!                                 │ step
//!                  ┌──────────────▼──────────────┐
//!                  │ Replica: Node + clients +   │
//!                  │          snapshot policy    │
//!                  └──────────────┬──────────────┘
//!        write, messages, forwards, stage/install/load, apply, answers, timers
//! ```
//!
//! # Client requests
//!
//! A replica answers each request that it receives exactly once, unless it crashes. A proposal succeeds when
//! its entry is applied on *this* replica. A follower forwards the proposal to the leader and holds the
//! leader's response until it has applied the entry too, so a client that stays with one replica reads its
//! own writes. If a different entry is applied at the proposal's index, the proposal fails as
//! [`Failure::Lost`]. A request that is cancelled with [`Input::Cancel`] fails as [`Failure::Unknown`].
//!
//! A removed replica receives no more entries, so it resolves the requests that wait for uncommitted ones.
//! Proposals that it accepted as leader fail as `Unknown`, responses from the leader are passed on without
//! waiting for the local state machine, and reads are refused.
//!
//! # Snapshots
//!
//! The replica asks the executor for a snapshot when the [`SnapshotPolicy`] makes one due, and then purges
//! the log. While a snapshot is being sent or received, a new one would restart the transfer. It is therefore
//! postponed, up to [`SnapshotPolicy::OVERDUE_FACTOR`].
//!
//! # Not included
//!
//! Request timeouts (the executor sends `Cancel`), read consistency levels, and batching (though one request
//! may carry several commands).

mod changes;
mod compaction;
mod effects;
mod forwards;
mod machine;
mod rules;
mod store;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

pub use self::changes::Objection;
use self::compaction::Growth;
pub use self::effects::{Answer, Effects, Failure, Forward, Input, Packet, Reply, Request, SnapshotPolicy};
use self::forwards::{Taken, TakenForwards};
pub use self::machine::StateMachine;
pub use self::rules::Rules;
use crate::core::raft::{
    Accepted, Command, Durable, EntryId, Index, Limits, Node, NodeId, Raft, Refusal, RequestId, Term,
};

/// A proposal in the log of this leader, or former leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Waiting {
    origin: NodeId,
    request: RequestId,
}

/// A Raft node with its pending client requests and its snapshot policy. `C` is the command type and `A` is
/// the response type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica<C, A, R = Raft> {
    node: Node<C, R>,
    policy: SnapshotPolicy,
    /// Proposals in the own log, by index. One index may have several, of different terms; a term has one.
    proposals: BTreeMap<(Index, Term), Waiting>,
    /// Requests that another replica was asked to propose.
    forwarded: BTreeSet<RequestId>,
    /// What other replicas had this one propose in the term that it leads.
    taken: TakenForwards,
    /// Their answers that wait until the entry is applied here.
    answered: BTreeMap<(Index, RequestId), (EntryId, A)>,
    /// Reads that asked for a read index.
    asking: BTreeSet<RequestId>,
    /// Reads that wait until their read index is applied here.
    reads: BTreeSet<(Index, RequestId)>,
    /// A change of members under way, by its first entry.
    change: Option<(EntryId, RequestId)>,
    /// A transfer under way: to whom.
    transfer: Option<(NodeId, RequestId)>,
    taking_snapshot: bool,
    compact: bool,
    growth: Growth,
}

impl<C: Command, A: Clone + Eq + Ord, R: Rules> Replica<C, A, R> {
    /// Starts a follower from its persistent state. See [`Node::restore`] for `applied` and for panics.
    pub fn restore(
        id: NodeId,
        limits: Limits,
        policy: SnapshotPolicy,
        disk: &Durable<C>,
        applied: Index,
    ) -> (Self, Effects<C, A>) {
        let (node, ready) = Node::restore(id, limits, disk, applied);
        Self::around(node, policy, ready)
    }

    /// Starts an initial member of a new cluster. See [`Node::bootstrap`].
    pub fn bootstrap(
        id: NodeId,
        limits: Limits,
        policy: SnapshotPolicy,
        genesis: &Durable<C>,
    ) -> (Self, Effects<C, A>) {
        let (node, ready) = Node::bootstrap(id, limits, genesis);
        Self::around(node, policy, ready)
    }

    fn around(
        node: Node<C, R>,
        policy: SnapshotPolicy,
        ready: crate::core::raft::Ready<C>,
    ) -> (Self, Effects<C, A>) {
        let mut replica = Replica {
            node,
            policy,
            proposals: BTreeMap::new(),
            forwarded: BTreeSet::new(),
            taken: TakenForwards::default(),
            answered: BTreeMap::new(),
            asking: BTreeSet::new(),
            reads: BTreeSet::new(),
            change: None,
            transfer: None,
            taking_snapshot: false,
            compact: false,
            growth: Growth::default(),
        };
        let mut effects = Effects::default();
        replica.take_ready(ready, &mut effects);
        (replica, effects)
    }

    /// The Raft node.
    #[must_use]
    pub fn node(&self) -> &Node<C, R> {
        &self.node
    }

    /// The number of pending requests, from local clients and from other replicas.
    #[must_use]
    pub fn waiting_requests(&self) -> usize {
        self.proposals.len()
            + self.forwarded.len()
            + self.answered.len()
            + self.asking.len()
            + self.reads.len()
            + usize::from(self.change.is_some())
            + usize::from(self.transfer.is_some())
    }

    /// All pending requests, each with the replica that received it from the client. Requests from other
    /// replicas are always proposals in this log. Request ids are unique only per replica.
    pub fn waiting(&self) -> impl Iterator<Item = (NodeId, RequestId)> + '_ {
        let at_others = self.forwarded.iter().chain(&self.asking).copied();
        let on_entries = self.answered.keys().chain(&self.reads).map(|(_, request)| *request);
        let changes = self.change.map(|(_, request)| request).into_iter();
        let changes = changes.chain(self.transfer.map(|(_, request)| request));
        let own = at_others.chain(on_entries).chain(changes).map(|request| (self.node.id(), request));
        self.proposals.values().map(|waiting| (waiting.origin, waiting.request)).chain(own)
    }

    /// Local reads that have a read index and wait for it to be applied, each with that index.
    pub fn promised_reads(&self) -> impl Iterator<Item = (Index, RequestId)> + '_ {
        self.reads.iter().copied()
    }

    /// The number of requests that wait for other replicas: forwarded proposals, and reads without a read
    /// index. This includes a leader's own reads, which wait for a heartbeat round ([`Node::waiting_reads`]).
    #[must_use]
    pub fn requests_with_others(&self) -> usize {
        self.forwarded.len() + self.asking.len()
    }

    /// The largest number of forwarded requests remembered for any one replica.
    #[must_use]
    pub fn remembered_forwards(&self) -> usize {
        self.taken.by_origin.values().map(|(taken, _)| taken.len()).max().unwrap_or(0)
    }

    /// The number of local reads that lack a read index and that this node is not confirming as leader.
    #[must_use]
    pub fn reads_elsewhere(&self) -> usize {
        self.asking.iter().filter(|request| !self.node.holds_read(**request)).count()
    }

    /// Whether this read is still waiting for its read index.
    #[must_use]
    pub fn is_asking(&self, request: RequestId) -> bool {
        self.asking.contains(&request)
    }

    /// Processes one input and returns the work for the executor. No other public method changes the replica.
    pub fn step(&mut self, input: Input<C, A>) -> Effects<C, A> {
        use crate::core::raft::Input as NodeInput;
        let mut effects = Effects::default();
        let applied = self.node.applied_index();
        match input {
            Input::Packet(Packet::Raft { envelope, chunk }) => {
                let ready = self.node.step(NodeInput::Message(envelope));
                effects.stage = ready.stage.clone().zip(chunk);
                self.take_ready(ready, &mut effects);
            }
            Input::Packet(Packet::Forward { from, forward, .. }) => match forward {
                Forward::Propose { request, term, command } => {
                    self.take_forward(from, request, term, command, &mut effects);
                }
                Forward::Answer { request, outcome } => self.take_answer(request, outcome, &mut effects),
            },
            Input::Timeout(timer) => self.step_node(NodeInput::Timeout(timer), &mut effects),
            Input::Persisted(count) => self.step_node(NodeInput::Persisted(count), &mut effects),
            Input::Request(request) => self.take_request(request, &mut effects),
            Input::Cancel(request) => self.cancel(request, &mut effects),
            Input::Applied { last, responses } => {
                self.answer_proposals(last, responses, &mut effects);
                self.step_node(NodeInput::Applied(last), &mut effects);
                self.answer_applied(&mut effects);
            }
            Input::Compact => self.compact = true,
            Input::SnapshotWritten { last, size_bytes, checksum } => {
                self.taking_snapshot = false;
                let purge_to = self.purge_to(last.index);
                let taken = NodeInput::SnapshotTaken { last, size_bytes, checksum, purge_to };
                self.step_node(taken, &mut effects);
            }
            Input::SnapshotInstalled(last) => {
                self.step_node(NodeInput::SnapshotInstalled(last), &mut effects);
            }
            Input::SnapshotRejected(last) => {
                self.step_node(NodeInput::SnapshotRejected(last), &mut effects);
            }
        }
        self.settle_changes(&mut effects);
        self.settle_removal(&mut effects);
        effects.take_snapshot = self.wants_snapshot(applied);
        self.taking_snapshot |= effects.take_snapshot;
        effects.wants_responses = !self.proposals.is_empty();
        effects
    }

    fn step_node(&mut self, input: crate::core::raft::Input<C>, effects: &mut Effects<C, A>) {
        let ready = self.node.step(input);
        self.take_ready(ready, effects);
    }

    /// Passes on what the node wants, and looks after reads.
    fn take_ready(&mut self, ready: crate::core::raft::Ready<C>, effects: &mut Effects<C, A>) {
        assert!(effects.write.is_none() && effects.messages.is_empty(), "the node was stepped twice");
        effects.write = ready.write;
        effects.messages = ready.messages;
        effects.install = ready.install;
        effects.load = ready.load;
        effects.apply = ready.committed;
        effects.set = ready.set;
        effects.cancelled = ready.cancelled;
        effects.leadership = ready.leadership;
        effects.confirmed_round = ready.confirmed_round;
        for outcome in ready.reads {
            let Some(request) = R::take_asking(&mut self.asking, outcome.request) else {
                continue; // Cancelled, answered already, or of an earlier incarnation.
            };
            match outcome.index {
                Ok(index) => {
                    self.reads.insert((index, request));
                }
                Err(refusal) => effects.answer(request, Err(Failure::Refused(refusal))),
            }
        }
        if !self.reads.is_empty() {
            self.answer_applied(effects);
        }
    }

    fn take_request(&mut self, request: Request<C>, effects: &mut Effects<C, A>) {
        use crate::core::raft::Input as NodeInput;
        match request {
            Request::Propose(commands) => match self.node.leader() {
                Some(leader) if leader != self.node.id() => {
                    let term = self.node.term();
                    for (request, command) in commands {
                        self.forwarded.insert(request);
                        effects.forwards.push((leader, Forward::Propose { request, term, command }));
                    }
                }
                _ => self.propose(self.node.id(), commands, effects),
            },
            Request::Read(request) => {
                self.asking.insert(request);
                self.step_node(NodeInput::Read(request), effects);
            }
            Request::ChangeMembers(request, changes) => {
                let ready = self.node.step(NodeInput::ChangeMembers(changes));
                match ready.outcome {
                    Some(Ok(Accepted::MembersChanging { entry })) => {
                        if let Some((_, earlier)) = self.change.replace((entry, request)) {
                            effects.answer(earlier, Err(Failure::Unknown));
                        }
                    }
                    outcome => effects.answer(request, Err(refusal_of(outcome))),
                }
                self.take_ready(ready, effects);
            }
            Request::TransferLeadership(request, to) => {
                let ready = self.node.step(NodeInput::TransferLeadership(to));
                match ready.outcome {
                    Some(Ok(Accepted::Transferring)) => {
                        if let Some((_, earlier)) = self.transfer.replace((to, request)) {
                            effects.answer(earlier, Err(Failure::Unknown));
                        }
                    }
                    outcome => effects.answer(request, Err(refusal_of(outcome))),
                }
                self.take_ready(ready, effects);
            }
        }
    }

    // --- proposals -----------------------------------------------------------------------------

    /// Proposes what another replica forwarded, unless it is a copy of what was taken before.
    fn take_forward(
        &mut self,
        from: NodeId,
        request: RequestId,
        term: Term,
        command: C,
        effects: &mut Effects<C, A>,
    ) {
        let leads = self.node.is_leader().then(|| self.node.term());
        let taken = match R::may_judge_forward(term, leads) {
            true => {
                let most = self.node.limits().remembered_forwards_max;
                self.taken.take::<R>(self.node.term(), from, request, most)
            }
            false => Taken::Forgotten,
        };
        match taken {
            Taken::New => self.propose(from, Vec::from([(request, command)]), effects),
            Taken::Before => {}
            // A copy of what still waits here is answered with it.
            Taken::Forgotten if self.waiting().any(|waiting| waiting == (from, request)) => {}
            Taken::Forgotten => self.answer_origin(from, request, Err(Failure::Unknown), effects),
        }
    }

    /// Proposes for clients of `origin`, this replica or another.
    fn propose(&mut self, origin: NodeId, requests: Vec<(RequestId, C)>, effects: &mut Effects<C, A>) {
        let (requests, commands): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let input = crate::core::raft::Input::Propose { commands, expected_term: None };
        let ready = self.node.step(input);
        match ready.outcome {
            Some(Ok(Accepted::Proposed { first, count })) => {
                assert_eq!(count as usize, requests.len(), "proposal was only partly accepted");
                for (offset, request) in requests.into_iter().enumerate() {
                    let place = (first.index.plus(offset as u64), first.term);
                    self.proposals.insert(place, Waiting { origin, request });
                }
            }
            outcome => {
                for request in requests {
                    self.answer_origin(origin, request, Err(refusal_of(outcome)), effects);
                }
            }
        }
        self.take_ready(ready, effects);
    }

    /// Entries up to `last` are applied: whoever waits at one of them learns its fate.
    fn answer_proposals(&mut self, last: Index, responses: Vec<(EntryId, A)>, effects: &mut Effects<C, A>) {
        if self.proposals.is_empty() {
            return;
        }
        let mut responses = responses.into_iter().peekable();
        while let Some(next) = self.proposals.first_entry() {
            let (index, term) = *next.key();
            if index > last {
                break;
            }
            let proposed = EntryId::new(term, index);
            let waiting = next.remove();
            while responses.peek().is_some_and(|(id, _)| id.index < index) {
                responses.next();
            }
            // A snapshot that was loaded instead of the entry tells nothing of it.
            let outcome = match responses.peek() {
                Some((id, response)) if id.index == index && R::is_answered_by(proposed, *id) => {
                    Ok((proposed, response.clone()))
                }
                _ if self.node.log().term_at(index).is_some_and(|now| now != term) => Err(Failure::Lost),
                _ => Err(Failure::Unknown),
            };
            self.answer_origin(waiting.origin, waiting.request, outcome, effects);
        }
        // Terms never fall along the log: nothing of an older term is ever committed behind an entry of
        // a newer one. Otherwise a proposal beyond the end of the new leader's log would wait on.
        let term = self.node.log().term_at(last);
        while let Some(furthest) = self.proposals.last_entry()
            && term.is_some_and(|term| furthest.key().1 < term)
        {
            let waiting = furthest.remove();
            self.answer_origin(waiting.origin, waiting.request, Err(Failure::Lost), effects);
        }
    }

    fn answer_origin(
        &self,
        origin: NodeId,
        request: RequestId,
        outcome: Result<(EntryId, A), Failure>,
        effects: &mut Effects<C, A>,
    ) {
        if origin == self.node.id() {
            effects.answer(request, outcome.map(|(id, response)| Reply::Applied { id, response }));
        } else {
            effects.forwards.push((origin, Forward::Answer { request, outcome }));
        }
    }

    /// The leader answered a forwarded request.
    fn take_answer(
        &mut self,
        request: RequestId,
        outcome: Result<(EntryId, A), Failure>,
        effects: &mut Effects<C, A>,
    ) {
        if !self.forwarded.remove(&request) {
            return; // Cancelled, answered already, or of an earlier incarnation.
        }
        match outcome {
            Ok((id, response)) => {
                self.answered.insert((id.index, request), (id, response));
                self.answer_applied(effects);
            }
            Err(failure) => effects.answer(request, Err(failure)),
        }
    }

    /// Answers what only waited for this replica's state machine.
    fn answer_applied(&mut self, effects: &mut Effects<C, A>) {
        let applied = self.node.applied_index();
        while let Some((index, request)) = self.reads.first().copied()
            && R::may_serve(index, applied)
        {
            self.reads.pop_first();
            effects.answer(request, Ok(Reply::Read { index }));
        }
        while let Some(entry) = self.answered.first_entry()
            && entry.key().0 <= applied
        {
            let ((_, request), (id, response)) = entry.remove_entry();
            effects.answer(request, Ok(Reply::Applied { id, response }));
        }
    }

    fn cancel(&mut self, request: RequestId, effects: &mut Effects<C, A>) {
        let own = self.node.id();
        // Each replica numbers its own clients' requests: another's may have the same number.
        let is_own = |waiting: &Waiting| waiting.request == request && waiting.origin == own;
        // A request is in one place. Requests time out in the order of their entries, so each search ends early.
        let found = self.forwarded.remove(&request)
            || self.asking.remove(&request)
            || self.answered.extract_if(.., |(_, answered), _| *answered == request).next().is_some()
            || self.proposals.extract_if(.., |_, waiting| is_own(waiting)).next().is_some()
            || self.reads.extract_if(.., |(_, read)| *read == request).next().is_some()
            || self.change.take_if(|(_, change)| *change == request).is_some()
            || self.transfer.take_if(|(_, transfer)| *transfer == request).is_some();
        if found {
            effects.answer(request, Err(Failure::Unknown));
        }
    }

    // --- members, leadership, snapshots ----------------------------------------------------------

    /// Answers a change of members or a transfer that is over.
    fn settle_changes(&mut self, effects: &mut Effects<C, A>) {
        if let Some((entry, request)) = self.change
            && let Some(outcome) = self.outcome_of_change(entry)
        {
            effects.answer(request, outcome);
            self.change = None;
        }
        if let Some((to, request)) = self.transfer
            && let Some(outcome) = self.outcome_of_transfer(to)
        {
            effects.answer(request, outcome);
            self.transfer = None;
        }
    }

    /// A replica in no configuration hears of nothing any more, or not soon: whoever waits for what is
    /// beyond its commit index will not learn more from it than now.
    fn settle_removal(&mut self, effects: &mut Effects<C, A>) {
        if self.waiting_requests() == 0 {
            return;
        }
        let (since, configuration) = self.node.log().configuration();
        let commit = self.node.commit_index();
        if since > commit || configuration.contains(self.node.id()) {
            return;
        }
        // It led until it had left, and cannot hand over any more; but the target may have been told to campaign.
        if let Some((_, request)) = self.transfer.take() {
            effects.answer(request, Err(Failure::Unknown));
        }
        // Proposed while it led.
        for waiting in self.proposals.split_off(&(commit.next(), Term(0))).into_values() {
            self.answer_origin(waiting.origin, waiting.request, Err(Failure::Unknown), effects);
        }
        // The leader has told the outcome; only this replica may never apply it.
        for ((_, request), (id, response)) in self.answered.split_off(&(commit.next(), RequestId(0))) {
            effects.answer(request, Ok(Reply::Applied { id, response }));
        }
        for (_, request) in self.reads.split_off(&(commit.next(), RequestId(0))) {
            let refusal = Refusal::NotLeader { hint: self.node.leader() };
            effects.answer(request, Err(Failure::Refused(refusal)));
        }
    }

    fn outcome_of_change(&self, entry: EntryId) -> Option<Result<Reply<A>, Failure>> {
        let log = self.node.log();
        let (index, configuration) = log.configuration();
        let is_settled = !configuration.is_joint() && index <= self.node.commit_index();
        let replaced = log.term_at(entry.index).map(|term| term != entry.term);
        match replaced {
            // Before that, a later leader may have the entry still, and commit it.
            Some(true) if entry.index <= self.node.commit_index() => Some(Err(Failure::Lost)),
            Some(false) if is_settled => Some(Ok(Reply::MembersChanged(configuration.clone()))),
            None if is_settled && self.node.is_leader() => {
                Some(Ok(Reply::MembersChanged(configuration.clone())))
            }
            // The next leader completes the change, or it was never committed.
            _ if !self.node.is_leader() => Some(Err(Failure::Unknown)),
            _ => None,
        }
    }

    fn outcome_of_transfer(&self, to: NodeId) -> Option<Result<Reply<A>, Failure>> {
        match self.node.leader() {
            Some(leader) if leader == to => Some(Ok(Reply::Transferred)),
            // Another leads, or it was given up; but the target may have been told to campaign, and still win.
            Some(_) if self.node.transferee().is_none() => Some(Err(Failure::Unknown)),
            Some(_) | None => None,
        }
    }
}

fn refusal_of(outcome: Option<Result<Accepted, Refusal>>) -> Failure {
    match outcome {
        Some(Err(refusal)) => Failure::Refused(refusal),
        Some(Ok(_)) | None => unreachable!("the node's outcome does not match the request"),
    }
}
