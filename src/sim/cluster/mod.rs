//! A deterministic cluster in one value: replicas, state machines, disks, links and virtual time.
//!
//! ```text
//!   propose, read, partition, crash, …      Cluster                    outcome, violation, trace
//!            ──────────────►  ┌───────────────────────────────┐  ──────────────►
//!                             │ Member  Member  Member …      │
//!                             │ replica, machine, disk        │      Ledger: committed entries
//!                             │    └──── Links ────┘          │      and the leader of each term
//!                             └───────────────────────────────┘
//! ```
//!
//! A [`Cluster`] runs production replicas and carries out their effects on simulated disks and links. Members
//! interact only through messages, which by default are encoded and decoded on the way.
//!
//! # Driving a cluster
//!
//! Nothing happens until the caller asks for it:
//!
//! - [`deliver`](Cluster::deliver) delivers messages and syncs disks until the cluster is idle.
//! - [`stabilize`](Cluster::stabilize) also fires heartbeats, until they change nothing.
//! - [`elapse`](Cluster::elapse) advances time, so that timers fire and elections happen.
//! - [`deliver_message`](Cluster::deliver_message), [`sync`](Cluster::sync) and [`timeout`](Cluster::timeout)
//!   take single steps, for tests that choose their own order.
//!
//! [`propose`](Cluster::propose) and [`heal`](Cluster::heal) never advance time. An isolated leader therefore
//! stays leader until a timer fires or a message from a later term reaches it.
//!
//! # Determinism and checks
//!
//! The seed in [`Options`] is the only source of randomness. Every step extends the hash of the [`Trace`], so
//! one number compares two runs.
//!
//! After every step the cluster checks [`raft::invariants`](crate::core::raft::invariants) and [`invariants`].
//! [`Cluster::violation`] returns the first violation.
//!
//! The cluster injects no random faults or latency, and records no client history. `dkv sim` adds those.
//! [`scenario`] is a scripting language for cluster tests.

mod backlog;
pub mod disk;
pub mod exams;
mod faults;
mod given;
pub mod invariants;
pub mod links;
mod member;
mod run;
pub mod scenario;
pub mod trace;
pub mod workload;

/// The seeded random number generator.
pub mod random {
    pub use crate::core::random::Random;
}

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::hash::Hash;

pub use self::backlog::Worker;
use self::disk::{Disk, DiskRules, FaithfulDisk};
pub use self::given::Given;
use self::invariants::Ledger;
use self::links::{FaithfulLinks, LinkRules, Links};
pub use self::member::{Member, MemberError, ReplicaOf};
use self::trace::Trace;
use crate::core::raft::Violation;
use crate::core::raft::invariants::{Invariant, ensure};
use crate::core::raft::{
    Configuration, Durable, EntryId, Index, Limits, MemberChange, NodeId, Raft, Refusal, RequestId,
};
use crate::core::random::Random;
use crate::core::replica::{
    self, Failure, Input, Packet as ReplicaPacket, Request, SnapshotPolicy, StateMachine,
};

/// The packet type of a cluster with state machine `M`.
pub type Packet<M> = ReplicaPacket<<M as StateMachine>::Command, <M as StateMachine>::Response>;

/// The rules that nodes, disks and links follow. [`Shipped`] selects the production rules. A checker
/// substitutes a type to inject a bug.
pub trait Policies: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    /// The rules for consensus and client requests.
    type Rules: replica::Rules;
    /// The rules for disks.
    type Disk: DiskRules;
    /// The rules for links.
    type Links: LinkRules;
}

/// The production rules, with correct disks and links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shipped;

impl Policies for Shipped {
    type Rules = Raft;
    type Disk = FaithfulDisk;
    type Links = FaithfulLinks;
}

/// The settings of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Options {
    /// The seed of the randomised election timeouts.
    pub seed: u64,
    /// The limits on each node's messages and queues.
    pub limits: Limits,
    /// When replicas take snapshots. By default they do so only on [`Cluster::compact`].
    pub snapshots: SnapshotPolicy,
    /// The minimum election timeout, T.
    pub election_timeout_ms: u64,
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// Queues applying entries and loading and writing snapshots until [`Cluster::work`] runs them, like a
    /// server's background threads. Otherwise they complete within the step that requests them.
    pub late_work: bool,
    /// Keeps each member's applied index across a crash, as servers do, and reapplies the log up to it at
    /// restart. Otherwise a member restarts from its latest snapshot.
    pub keeps_commit: bool,
    /// Encodes and decodes every packet that is sent.
    pub codec: bool,
    /// Checks the invariants after every step.
    pub checks: bool,
    /// Keeps every committed entry in the ledger, even after all members have compacted it.
    pub whole_ledger: bool,
    /// Records a line of text for every step, for [`Cluster::take_trace`].
    pub trace_lines: bool,
    /// Records the members' inputs, for [`Cluster::take_given`].
    pub keep_given: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            seed: 0,
            limits: Limits::default(),
            snapshots: SnapshotPolicy::default(),
            election_timeout_ms: ELECTION_TIMEOUT_MS,
            heartbeat_ms: HEARTBEAT_MS,
            late_work: false,
            keeps_commit: false,
            codec: true,
            checks: true,
            whole_ledger: false,
            trace_lines: false,
            keep_given: false,
        }
    }
}

const ELECTION_TIMEOUT_MS: u64 = 1000;
const HEARTBEAT_MS: u64 = 100;
const _: () =
    assert!(HEARTBEAT_MS * 3 < ELECTION_TIMEOUT_MS, "the election timeout must exceed three heartbeats");

/// Requests of which a second answer is noticed.
const ANSWERED_MAX: usize = 4096;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome<M: StateMachine> {
    /// The command was committed, and applied on the member that received the request.
    Applied {
        /// The command's log entry.
        id: EntryId,
        /// The state machine's response.
        response: M::Response,
    },
    /// The read succeeded with this result.
    Read(M::View),
    /// The membership change succeeded with this configuration.
    MembersChanged(Configuration),
    /// The leadership transfer succeeded.
    Transferred,
    /// The request failed.
    Failed(Failure),
}

/// Converts a cluster-wide request id to the id that `member` uses for the request.
///
/// Real servers number their requests independently, so ids can collide between members. This mapping
/// produces such collisions.
#[must_use]
pub fn known_to(member: NodeId, request: RequestId) -> RequestId {
    RequestId(request.0 + member.0)
}

/// Converts a member's request id to the cluster-wide id. This is the inverse of [`known_to`].
#[must_use]
pub fn known_as(member: NodeId, number: RequestId) -> RequestId {
    RequestId(number.0 - member.0)
}

/// A request that has no outcome yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Pending<Q> {
    /// The member that was asked, and how often it had started: it answers once, unless it crashes.
    at: (NodeId, u64),
    /// What was committed when the client asked: it must not see less.
    floor: Index,
    query: Option<Q>,
}

/// A deterministic cluster: replicas, their disks and state machines, and the links between them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cluster<M: StateMachine, P: Policies = Shipped> {
    options: Options,
    members: BTreeMap<NodeId, Member<M, P>>,
    links: Links<Packet<M>>,
    random: Random,
    time_ms: u64,
    next_request: u64,
    pending: BTreeMap<RequestId, Pending<M::Query>>,
    /// The latest requests that were answered or given up.
    answered: BTreeSet<RequestId>,
    outcomes: BTreeMap<RequestId, Outcome<M>>,
    ledger: Ledger<M::Command>,
    trace: Trace,
    given: Vec<(NodeId, Given<M>)>,
    violation: Option<Violation>,
    buffer: Vec<u8>,
}

impl<M: StateMachine> Cluster<M> {
    /// Creates a cluster of `count` voters with the default options. Member 0 leads term 1.
    ///
    /// # Panics
    /// If `count` is 0.
    #[must_use]
    pub fn new(count: u64) -> Self {
        Cluster::with_options(count, Options::default())
    }
}

impl<M: StateMachine, P: Policies> Cluster<M, P> {
    /// Creates a cluster of `count` voters with ids from 0. Member 0 leads term 1.
    ///
    /// # Panics
    /// If `count` is 0, or the election timeout is not more than three heartbeat intervals.
    #[must_use]
    pub fn with_options(count: u64, options: Options) -> Self {
        assert!(count >= 1, "a cluster needs at least one member");
        assert!(
            options.heartbeat_ms * 3 < options.election_timeout_ms,
            "the election timeout must exceed three heartbeats"
        );
        let founding = Configuration::of_voters((0..count).map(NodeId));
        let genesis = Durable::genesis(NodeId(0), founding.clone());
        let mut cluster = Cluster {
            random: Random::new(options.seed),
            trace: Trace::new(options.trace_lines),
            given: Vec::new(),
            members: BTreeMap::new(),
            links: Links::default(),
            time_ms: 0,
            next_request: 0,
            pending: BTreeMap::new(),
            answered: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            ledger: Ledger::new(&founding),
            violation: None,
            buffer: Vec::new(),
            options,
        };
        for id in founding.voters {
            let mut member = cluster.new_member(genesis.clone());
            member.disk.begin_generation();
            let limits = cluster.options.limits;
            let snapshots = cluster.options.snapshots;
            let effects = member.found(id, limits, snapshots);
            cluster.members.insert(id, member);
            cluster.started(id, effects);
        }
        cluster
    }

    // --- looking -------------------------------------------------------------------------------

    /// Returns all members, including those that are down.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<NodeId, Member<M, P>> {
        &self.members
    }

    /// Returns the replica of a running member.
    #[must_use]
    pub fn replica(&self, id: NodeId) -> Option<&ReplicaOf<M, P>> {
        self.members.get(&id)?.replica.as_ref()
    }

    /// Returns the Raft nodes of the running members.
    pub fn nodes(&self) -> impl Iterator<Item = &crate::core::raft::Node<M::Command, P::Rules>> + Clone {
        self.members.values().filter_map(|member| member.replica.as_ref().map(replica::Replica::node))
    }

    /// Returns the running leader with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leaders = self.nodes().filter(|node| node.is_leader());
        leaders.max_by_key(|node| node.term()).map(crate::core::raft::Node::id)
    }

    /// Returns the network.
    #[must_use]
    pub fn links(&self) -> &Links<Packet<M>> {
        &self.links
    }

    /// Returns the history of committed entries and leaders.
    #[must_use]
    pub fn ledger(&self) -> &Ledger<M::Command> {
        &self.ledger
    }

    /// Returns the virtual time.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the trace, which has the hash and the number of steps.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Takes the trace lines since the last call. There are none unless [`Options::trace_lines`] is set.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.trace.take_lines()
    }

    /// Returns the first invariant violation. The cluster's behaviour after it is meaningless.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Returns whether member `id` is running and holds `request` as pending. `origin` is the member that
    /// received the request from the client.
    #[must_use]
    pub fn is_waiting(&self, id: NodeId, origin: NodeId, request: RequestId) -> bool {
        let asked = (origin, known_to(origin, request));
        self.replica(id).is_some_and(|replica| replica.waiting().any(|waiting| waiting == asked))
    }

    /// Returns the outcome of a request, or `None` if it is pending or its outcome was taken.
    #[must_use]
    pub fn outcome(&self, request: RequestId) -> Option<&Outcome<M>> {
        self.outcomes.get(&request)
    }

    /// Removes and returns the outcome of a request.
    pub fn take_outcome(&mut self, request: RequestId) -> Option<Outcome<M>> {
        self.outcomes.remove(&request)
    }

    /// Removes and returns the outcome with the lowest request id.
    pub fn pop_outcome(&mut self) -> Option<(RequestId, Outcome<M>)> {
        self.outcomes.pop_first()
    }

    /// Returns whether `id` is cut off from the majority. It is if the members that it reaches in both
    /// directions, including itself, are at most half of all members.
    #[must_use]
    pub fn is_partitioned(&self, id: NodeId) -> bool {
        let reaches = |other: &NodeId| !self.links.is_cut((id, *other)) && !self.links.is_cut((*other, id));
        let reached = self.members.keys().filter(|other| **other == id || reaches(other)).count();
        reached * 2 <= self.members.len()
    }

    // --- clients -------------------------------------------------------------------------------

    /// Proposes a command at the leader and calls [`deliver`](Cluster::deliver). If the command can commit,
    /// its [`outcome`](Cluster::outcome) is then available.
    ///
    /// Without a leader, the first running member receives the command.
    pub fn propose(&mut self, command: M::Command) -> RequestId {
        let at = self.leader().or_else(|| self.nodes().next().map(crate::core::raft::Node::id));
        let request = self.submit(at.unwrap_or(NodeId(0)), command);
        self.deliver();
        request
    }

    /// Proposes a command at member `at` without delivering messages. A follower forwards it to the leader.
    pub fn submit(&mut self, at: NodeId, command: M::Command) -> RequestId {
        let request = self.new_request(at, None);
        self.request(at, request, |number| Request::Propose(Vec::from([(number, command)])));
        request
    }

    /// Starts a linearizable read at the leader and calls [`deliver`](Cluster::deliver).
    ///
    /// Without a leader, the first running member receives the read.
    pub fn read(&mut self, query: M::Query) -> RequestId {
        let at = self.leader().or_else(|| self.nodes().next().map(crate::core::raft::Node::id));
        let request = self.submit_read(at.unwrap_or(NodeId(0)), query);
        self.deliver();
        request
    }

    /// Starts a linearizable read at member `at` without delivering messages.
    pub fn submit_read(&mut self, at: NodeId, query: M::Query) -> RequestId {
        let request = self.new_request(at, Some(query));
        self.request(at, request, Request::Read);
        request
    }

    /// Cancels a request that was submitted at member `at`. If it has no outcome yet, it fails with
    /// [`Failure::Unknown`].
    pub fn cancel(&mut self, at: NodeId, request: RequestId) {
        self.step(at, Input::Cancel(known_to(at, request)));
        if let Some(pending) = self.pending.remove(&request)
            && self.options.checks
            && self.replica(at).is_some()
            && pending.at == self.incarnation(at)
        {
            let verdict =
                ensure(false, Invariant::ExactlyOnce, || format!("{at} lost pending request {request:?}"));
            self.judge(verdict);
        }
        self.note_answered(request);
        self.outcomes.entry(request).or_insert(Outcome::Failed(Failure::Unknown));
    }

    fn incarnation(&self, id: NodeId) -> (NodeId, u64) {
        (id, self.members.get(&id).map_or(0, |member| member.disk.generation()))
    }

    /// Remembers for a while that nobody waits for this request any more.
    fn note_answered(&mut self, request: RequestId) {
        self.answered.insert(request);
        if self.answered.len() > ANSWERED_MAX {
            self.answered.pop_first();
        }
    }

    fn new_request(&mut self, at: NodeId, query: Option<M::Query>) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        let pending = Pending { at: self.incarnation(at), floor: self.ledger.last().index, query };
        self.pending.insert(request, pending);
        request
    }

    fn request(
        &mut self,
        at: NodeId,
        request: RequestId,
        asks: impl FnOnce(RequestId) -> Request<M::Command>,
    ) {
        if self.replica(at).is_some() {
            self.step(at, Input::Request(asks(known_to(at, request))));
        } else {
            self.pending.remove(&request);
            self.outcomes
                .insert(request, Outcome::Failed(Failure::Refused(Refusal::NotLeader { hint: None })));
        }
    }

    // --- membership, leadership, compaction ------------------------------------------------------

    /// Starts a new member with an empty disk, without adding it to the configuration. Does nothing if `id`
    /// exists.
    pub fn join(&mut self, id: NodeId) {
        if !self.members.contains_key(&id) {
            self.members.insert(id, self.new_member(Durable::empty()));
            self.restart(id);
        }
    }

    /// A member that is down, with this disk.
    fn new_member(&self, content: Durable<M::Command>) -> Member<M, P> {
        let Options { late_work, keeps_commit, .. } = self.options;
        Member::new(Disk::new(content), late_work).remembering(keeps_commit)
    }

    /// Starts a new member with an empty disk, and asks the leader to add it as a learner.
    pub fn add_learner(&mut self, id: NodeId) -> RequestId {
        self.join(id);
        self.change_members(Vec::from([MemberChange::AddLearner(id)]))
    }

    /// Asks the leader to promote a learner to voter.
    pub fn promote(&mut self, id: NodeId) -> RequestId {
        self.change_members(Vec::from([MemberChange::Promote(id)]))
    }

    /// Asks the leader to remove a member, which may be the leader. The member keeps running until the caller
    /// crashes it.
    pub fn remove(&mut self, id: NodeId) -> RequestId {
        self.change_members(Vec::from([MemberChange::Remove(id)]))
    }

    /// Asks the leader to make several membership changes at once, and calls [`deliver`](Cluster::deliver).
    ///
    /// Retries once after [`Refusal::ChangeInProgress`], which a leader also returns before its first commit
    /// in a term.
    pub fn change_members(&mut self, changes: Vec<MemberChange>) -> RequestId {
        // The same member both times: whoever asked knows where, and can cancel there.
        let at = self.leader().unwrap_or(NodeId(0));
        let request = self.try_change(at, changes.clone());
        let is_early = Outcome::Failed(Failure::Refused(Refusal::ChangeInProgress));
        if self.outcome(request) == Some(&is_early) {
            return self.try_change(at, changes);
        }
        request
    }

    fn try_change(&mut self, at: NodeId, changes: Vec<MemberChange>) -> RequestId {
        let request = self.submit_change(at, changes);
        self.deliver();
        request
    }

    /// Requests a membership change at member `at` without delivering messages.
    pub fn submit_change(&mut self, at: NodeId, changes: Vec<MemberChange>) -> RequestId {
        let request = self.new_request(at, None);
        self.request(at, request, |number| Request::ChangeMembers(number, changes));
        request
    }

    /// Asks the leader to transfer leadership to `to`, and calls [`deliver`](Cluster::deliver).
    pub fn transfer(&mut self, to: NodeId) -> RequestId {
        let request = self.submit_transfer(self.leader().unwrap_or(NodeId(0)), to);
        self.deliver();
        request
    }

    /// Asks member `at` to transfer leadership to `to`, without delivering messages.
    pub fn submit_transfer(&mut self, at: NodeId, to: NodeId) -> RequestId {
        let request = self.new_request(at, None);
        self.request(at, request, |number| Request::TransferLeadership(number, to));
        request
    }

    /// Asks a member to take a snapshot and purge its log.
    pub fn compact(&mut self, id: NodeId) {
        self.step(id, Input::Compact);
    }
}
