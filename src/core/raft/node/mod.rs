//! The Raft node.
//!
//! [`Node::step`] takes an [`Input`] and returns a [`Ready`]. No other public method changes a node. A step
//! runs a handler from one of the submodules, which records its output in the `Ready`. `finish` then issues
//! the write, holds back the messages that depend on it, and selects the entries to apply. Last, the node
//! asserts its invariants.

mod check;
mod election;
mod follower;
mod membership;
mod read;
mod replication;
mod snapshot;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::marker::PhantomData;

use self::read::Reads;
use self::snapshot::Incoming;
use super::durable::{Durability, Durable, Outstanding};
use super::log::Log;
use super::message::{Envelope, Message};
use super::progress::Progress;
use super::ready::{
    Accepted, Committed, Input, Leadership, Limits, ReadOutcome, Ready, Refusal, Timer, TimerSet,
};
use super::rules::{Raft, Route, Rules};
use super::types::{
    Command, Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, SnapshotMeta, Term,
};

/// A node's role in its current term (§5.1), with the state specific to that role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Responds to leaders and candidates.
    Follower,
    /// Runs a pre-vote to learn whether it could win an election, without disrupting the cluster
    /// (dissertation §9.6).
    PreCandidate {
        /// The nodes that granted the pre-vote, including this one.
        votes: BTreeSet<NodeId>,
    },
    /// Campaigns in the current term (§5.2).
    Candidate {
        /// The nodes that voted for this one. Its own vote is included once it is durable.
        votes: BTreeSet<NodeId>,
    },
    /// Leads the current term.
    Leader(Leader),
}

/// A leader's volatile state (Figure 2), including pending reads and any leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leader {
    pub(super) progress: BTreeMap<NodeId, Progress>,
    pub(super) reads: Reads,
    pub(super) transferee: Option<NodeId>,
    /// The first entry of the leader's own term, once there is one.
    pub(super) first_own: Option<Index>,
    /// Whether `first_own` has been applied and leadership was announced.
    pub(super) began: bool,
}

/// A Raft node: a deterministic value that performs no I/O. The [`raft`](super) module describes the
/// protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node<C, R = Raft> {
    id: NodeId,
    limits: Limits,
    hard_state: HardState,
    log: Log<C>,
    durability: Durability<C>,
    commit: Index,
    /// Handed out for applying up to here.
    handed: Index,
    applied: Index,
    /// A snapshot that was installed in the log and that the state machine has not loaded yet.
    loading: Option<EntryId>,
    role: Role,
    leader: Option<NodeId>,
    leader_fresh: bool,
    timers: TimerSet,
    incoming: Option<Incoming>,
    rules: PhantomData<R>,
}

impl<C: Command, R: Rules> Node<C, R> {
    /// Starts a node from its persistent state, always as a follower. `applied` is the last index that the
    /// state machine already contains, or 0 if it is empty. Entries up to `applied` are not applied again.
    ///
    /// # Panics
    /// If `applied` is before the snapshot: the environment must load the snapshot into the state machine
    /// first. Also if `applied` is beyond the end of the log, or if a limit is zero.
    pub fn restore(id: NodeId, limits: Limits, disk: &Durable<C>, applied: Index) -> (Self, Ready<C>) {
        limits.check();
        let log = Log::restore(disk);
        let snapshot = log.snapshot().last.index;
        assert!(applied >= snapshot, "the state machine must be loaded from the snapshot first");
        assert!(applied <= log.last().index.max(snapshot), "the state machine is ahead of its log");
        let hard_state = R::restore_hard_state(disk.hard_state);
        let mut node = Node {
            id,
            limits,
            hard_state,
            durability: Durability { hard_state, log: log.last().index, outstanding: VecDeque::new() },
            commit: applied,
            handed: applied,
            applied,
            loading: None,
            role: Role::Follower,
            leader: None,
            leader_fresh: false,
            timers: TimerSet::default(),
            incoming: None,
            log,
            rules: PhantomData,
        };
        let mut ready = Ready::default();
        node.set(Timer::Election, &mut ready);
        node.check();
        (node, ready)
    }

    /// Starts an initial member of a new cluster from [`Durable::genesis`]. Every genesis state holds a vote
    /// for the same node, which immediately leads term 1. It needs no no-op, because it cannot lack a
    /// committed entry.
    ///
    /// Call this at most once per disk. A member that has run before must use [`Node::restore`], even if its
    /// log is still empty. Otherwise it could lead the same term twice.
    pub fn bootstrap(id: NodeId, limits: Limits, genesis: &Durable<C>) -> (Self, Ready<C>) {
        assert_eq!(genesis.last(), EntryId::ZERO, "bootstrap requires an empty log");
        assert_eq!(genesis.hard_state.term, Term(1), "bootstrap requires term 1");
        let (mut node, mut ready) = Node::restore(id, limits, genesis, Index::ZERO);
        if genesis.hard_state.voted_for == Some(id) {
            node.become_leader(&mut ready);
        } else {
            node.leader = genesis.hard_state.voted_for;
            node.set_leader_fresh(&mut ready);
        }
        node.check();
        (node, ready)
    }

    /// Processes one input and returns the work for the environment. No other public method changes the node.
    pub fn step(&mut self, input: Input<C>) -> Ready<C> {
        let mut ready = Ready::default();
        let mut released = Vec::new();
        let before = self.hard_state;
        let led = self.is_leader();
        match input {
            Input::Message(envelope) => self.handle_message(envelope, &mut ready),
            Input::Timeout(timer) => self.handle_timeout(timer, &mut ready),
            Input::Persisted(count) => released = self.handle_persisted(count, &mut ready),
            Input::Propose { commands, expected_term } => {
                ready.outcome = Some(self.handle_propose(commands, expected_term, &mut ready));
            }
            Input::Read(request) => self.handle_read(self.id, request, &mut ready),
            Input::ChangeMembers(changes) => {
                ready.outcome = Some(self.handle_change_members(&changes, &mut ready));
            }
            Input::TransferLeadership(to) => ready.outcome = Some(self.handle_transfer(to, &mut ready)),
            Input::Applied(index) => self.handle_applied(index, &mut ready),
            Input::SnapshotTaken { last, size_bytes, checksum, purge_to } => {
                self.handle_snapshot_taken(last, size_bytes, checksum, purge_to, &mut ready);
            }
            Input::SnapshotInstalled(last) => self.handle_snapshot_installed(last, &mut ready),
            Input::SnapshotRejected(last) => self.handle_snapshot_rejected(last, &mut ready),
        }
        if led && !self.is_leader() {
            ready.leadership = Some(Leadership::Ended);
        }
        self.finish(before, released, &mut ready);
        self.check();
        ready
    }

    // --- getters -----------------------------------------------------------------------------

    /// This node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Current term and vote, in memory.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The durable term and vote, as confirmed by receipts.
    #[must_use]
    pub fn durable_hard_state(&self) -> HardState {
        self.durability.hard_state
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The log.
    #[must_use]
    pub fn log(&self) -> &Log<C> {
        &self.log
    }

    /// The index up to which receipts have confirmed that the log is durable.
    #[must_use]
    pub fn durable_index(&self) -> Index {
        self.durability.log
    }

    /// The number of writes that are waiting for a receipt.
    #[must_use]
    pub fn outstanding_writes(&self) -> usize {
        self.durability.outstanding.len()
    }

    /// The messages that are held back until outstanding writes are durable, oldest first.
    pub fn held_messages(&self) -> impl Iterator<Item = &Envelope<C>> {
        self.durability.outstanding.iter().flat_map(|outstanding| &outstanding.messages)
    }

    /// The highest index known to be committed.
    #[must_use]
    pub fn commit_index(&self) -> Index {
        self.commit
    }

    /// The highest index that the node has told the environment to apply.
    #[must_use]
    pub fn handed_index(&self) -> Index {
        self.handed
    }

    /// The highest index that the state machine has applied.
    #[must_use]
    pub fn applied_index(&self) -> Index {
        self.applied
    }

    /// The node's role in its current term.
    #[must_use]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Whether this node is the leader of its current term.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Whether this node has heard from the leader within the minimum election timeout.
    #[must_use]
    pub fn is_leader_fresh(&self) -> bool {
        self.leader_fresh
    }

    /// The configuration in effect: the latest one in the log, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.log.configuration().1
    }

    /// The limits that the node was started with.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The timers that are set.
    #[must_use]
    pub fn timers(&self) -> TimerSet {
        self.timers
    }

    /// The replication progress of each follower, or `None` if this node is not the leader.
    #[must_use]
    pub fn progress(&self) -> Option<&BTreeMap<NodeId, Progress>> {
        match &self.role {
            Role::Leader(leader) => Some(&leader.progress),
            Role::Follower | Role::PreCandidate { .. } | Role::Candidate { .. } => None,
        }
    }

    /// The voter to which leadership is being transferred.
    #[must_use]
    pub fn transferee(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferee,
            Role::Follower | Role::PreCandidate { .. } | Role::Candidate { .. } => None,
        }
    }

    /// The snapshot being received, and the number of bytes staged so far.
    #[must_use]
    pub fn incoming_snapshot(&self) -> Option<(&SnapshotMeta, u64)> {
        self.incoming.as_ref().map(|incoming| (&incoming.snapshot, incoming.staged))
    }

    // --- inputs ------------------------------------------------------------------------------

    fn handle_message(&mut self, envelope: Envelope<C>, ready: &mut Ready<C>) {
        let Envelope { from, to, term, message } = envelope;
        assert_eq!(to, self.id, "a message reached the wrong node");
        assert_ne!(from, self.id, "a node cannot send to itself");
        match message {
            // Pre-votes are about a term that may never begin: neither side adopts one from a request.
            Message::PreVote { last_log } => return self.handle_pre_vote(from, term, last_log, ready),
            Message::RequestVote { transfer, .. }
                if term > self.term() && R::refuses_disruption(self.leader_seems_fresh(), transfer) =>
            {
                return;
            }
            _ => {}
        }
        if term > self.term() {
            let leader = message.is_from_leader().then_some(from);
            self.become_follower(term, leader, ready);
        }
        if !R::is_current(term, self.term()) {
            return self.handle_stale(from, term, &message, ready);
        }
        self.note_heard(from);
        match message {
            Message::PreVote { .. } => unreachable!("handled above"),
            Message::PreVoteResponse { asked_in, granted } => {
                self.handle_pre_vote_response(from, asked_in, granted, ready);
            }
            Message::RequestVote { last_log, transfer } => {
                self.handle_request_vote(from, last_log, transfer, ready);
            }
            Message::RequestVoteResponse { granted } => self.handle_vote(from, granted, ready),
            Message::AppendEntries { prev, entries, leader_commit } => {
                self.follow(from, ready);
                self.handle_append(from, prev, entries, leader_commit, ready);
            }
            Message::AppendAccepted { matched } => self.handle_append_accepted(from, matched, ready),
            Message::AppendRefused { prev, conflict_term, conflict_index } => {
                self.handle_append_refused(from, prev, conflict_term, conflict_index, ready);
            }
            Message::Heartbeat { commit, round } => {
                self.follow(from, ready);
                self.handle_heartbeat(from, commit, round, ready);
            }
            Message::HeartbeatResponse { round } => self.handle_heartbeat_response(from, round, ready),
            Message::InstallSnapshot { snapshot, offset, length } => {
                self.follow(from, ready);
                self.handle_chunk(from, snapshot, offset, length, ready);
            }
            Message::InstallSnapshotResponse { last, next_offset, installed } => {
                self.handle_chunk_response(from, last, next_offset, installed, ready);
            }
            Message::TimeoutNow => {
                self.follow(from, ready);
                self.handle_timeout_now(ready);
            }
            Message::ReadIndex { request } => self.handle_read(from, request, ready),
            Message::ReadIndexResponse { request, index } => {
                self.handle_read_response(request, index, ready);
            }
        }
    }

    /// A message of an older term is void. A leader or candidate behind it learns the current term,
    /// or it could never catch up with a node that is ahead of everyone (dissertation §9.6).
    fn handle_stale(&mut self, from: NodeId, term: Term, message: &Message<C>, ready: &mut Ready<C>) {
        assert!(term < self.term(), "a stale message must have an older term");
        let answers = R::answers_stale(message.kind());
        match message {
            _ if !answers => {}
            Message::AppendEntries { .. } | Message::Heartbeat { .. } | Message::InstallSnapshot { .. } => {
                self.send(from, Message::HeartbeatResponse { round: 0 }, ready);
            }
            Message::RequestVote { .. } => {
                self.send(from, Message::RequestVoteResponse { granted: false }, ready);
            }
            // A pre-vote may have been granted by a voter that is still in an older term.
            Message::PreVoteResponse { asked_in, granted } => {
                self.handle_pre_vote_response(from, *asked_in, *granted, ready);
            }
            // A read is asked for by anyone at any time; the term of the asker does not matter.
            Message::ReadIndex { request } => self.handle_read(from, *request, ready),
            // What an earlier leader confirmed after the read was made stays confirmed.
            Message::ReadIndexResponse { request, index } => {
                self.handle_read_response(*request, *index, ready);
            }
            _ => {}
        }
    }

    fn handle_timeout(&mut self, timer: Timer, ready: &mut Ready<C>) {
        if !self.timers.contains(timer) {
            return;
        }
        self.timers.remove(timer);
        match timer {
            Timer::Election => self.handle_election_timeout(ready),
            Timer::LeaderFresh => self.leader_fresh = false,
            Timer::CheckQuorum => self.handle_check_quorum(ready),
            Timer::Heartbeat => self.handle_heartbeat_timeout(ready),
            Timer::Transfer => self.abort_transfer(ready),
        }
    }

    /// Retires writes and returns the messages that waited for them.
    fn handle_persisted(&mut self, count: u32, ready: &mut Ready<C>) -> Vec<Envelope<C>> {
        assert!(count >= 1, "a receipt must cover at least one write");
        let mut released = Vec::new();
        for _ in 0..count {
            let retired = self.durability.retire::<R>().expect("a receipt without an outstanding write");
            released.extend(retired.messages);
            ready.load = retired.load.or(ready.load.take());
        }
        let current = self.term();
        released.retain(|envelope| R::outlives_sync(envelope.message.kind(), envelope.term, current));
        self.count_own_vote(ready);
        self.advance_commit(ready);
        released
    }

    fn handle_applied(&mut self, index: Index, ready: &mut Ready<C>) {
        assert!(index >= self.applied, "applied index must not decrease");
        assert!(index <= self.handed, "an entry was applied before the node released it");
        self.applied = index;
        if self.loading.is_some_and(|last| last.index <= index) {
            self.loading = None;
        }
        if let Role::Leader(leader) = &mut self.role
            && !leader.began
            && leader.first_own.is_some_and(|first| first <= index)
        {
            leader.began = true;
            ready.leadership = Some(Leadership::Began { term: self.hard_state.term });
        }
    }

    /// Appends entries to the own log as leader, and starts to replicate them.
    fn append_own(
        &mut self,
        payloads: impl IntoIterator<Item = Payload<C>>,
        ready: &mut Ready<C>,
    ) -> EntryId {
        let term = self.term();
        let mut last = self.log.last();
        let first = EntryId::new(term, last.index.next());
        let write = ready.write.get_or_insert_default();
        for payload in payloads {
            last = EntryId::new(term, last.index.next());
            let entry = Entry { id: last, payload };
            write.entries.push(entry.clone());
            self.log.append(entry);
        }
        assert!(last >= first, "append requires at least one entry");
        let Role::Leader(leader) = &mut self.role else { panic!("only a leader may create entries") };
        leader.first_own.get_or_insert(first.index);
        first
    }

    fn handle_propose(
        &mut self,
        commands: Vec<C>,
        expected_term: Option<Term>,
        ready: &mut Ready<C>,
    ) -> Result<Accepted, Refusal> {
        let Role::Leader(leader) = &self.role else {
            return Err(Refusal::NotLeader { hint: self.leader });
        };
        if expected_term.is_some_and(|expected| expected != self.hard_state.term) {
            return Err(Refusal::TermChanged { current: self.hard_state.term });
        }
        if leader.transferee.is_some() {
            return Err(Refusal::Transferring);
        }
        let count = u32::try_from(commands.len()).map_err(|_| Refusal::InvalidProposal)?;
        if count == 0 || u64::from(count) > self.limits.unapplied_entries_max {
            return Err(Refusal::InvalidProposal);
        }
        let unapplied = self.log.last().index.0 - self.applied.0;
        if unapplied + u64::from(count) > self.limits.unapplied_entries_max {
            return Err(Refusal::Busy);
        }
        let first = self.append_own(commands.into_iter().map(Payload::Command), ready);
        self.broadcast_append(ready);
        Ok(Accepted::Proposed { first, count })
    }

    // --- shared by the handlers ---------------------------------------------------------------

    fn send(&self, to: NodeId, message: Message<C>, ready: &mut Ready<C>) {
        assert_ne!(to, self.id, "a node cannot send to itself");
        ready.messages.push(Envelope { from: self.id, to, term: self.hard_state.term, message });
    }

    fn set(&mut self, timer: Timer, ready: &mut Ready<C>) {
        self.timers.insert(timer);
        ready.set.insert(timer);
        ready.cancelled.remove(timer);
    }

    fn cancel(&mut self, timer: Timer, ready: &mut Ready<C>) {
        if self.timers.contains(timer) {
            self.timers.remove(timer);
            ready.cancelled.insert(timer);
        }
        ready.set.remove(timer);
    }

    /// Turns what the handlers noted into the contract of [`Ready`].
    fn finish(&mut self, before: HardState, released: Vec<Envelope<C>>, ready: &mut Ready<C>) {
        if R::writes_hard_state(before, self.hard_state) {
            ready.write.get_or_insert_default().hard_state = Some(self.hard_state);
        }
        if let Some(write) = &ready.write {
            assert!(!write.is_empty(), "a write must not be empty");
            let load = write.snapshot.as_ref().filter(|snapshot| self.loading == Some(snapshot.last));
            self.durability.outstanding.push_back(Outstanding {
                hard_state: self.hard_state,
                written: self.log.last().index,
                load: load.cloned(),
                messages: Vec::new(),
            });
        }
        // An arriving snapshot that the log has overtaken is of no use any more.
        let commit = self.commit;
        self.incoming.take_if(|incoming| incoming.is_overtaken::<R>(commit));
        self.hold_back(ready);
        if !released.is_empty() {
            ready.messages.splice(..0, released);
        }
        let after = self.handed;
        // What was applied is remembered over a crash, which must not take back the term: an older leader may lack it.
        if self.loading.is_none() && R::may_leave(self.hard_state.term, self.durability.hard_state.term) {
            self.handed = R::may_apply(self.commit, self.durability.log).max(after);
        }
        ready.committed = Committed { after, to: self.handed };
    }

    /// Moves the messages that must not leave yet to the newest outstanding write.
    fn hold_back(&mut self, ready: &mut Ready<C>) {
        let durable = self.durability.hard_state.term;
        let Some(newest) = self.durability.outstanding.back_mut() else { return };
        let leaves = |envelope: &Envelope<C>| {
            R::may_leave(envelope.term, durable) && R::route(envelope.message.kind()) == Route::Now
        };
        if ready.messages.iter().all(leaves) {
            return;
        }
        for envelope in core::mem::take(&mut ready.messages) {
            if leaves(&envelope) {
                ready.messages.push(envelope);
            } else {
                newest.messages.push(envelope);
            }
        }
    }
}
