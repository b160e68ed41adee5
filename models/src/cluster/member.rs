//! One member of a modelled cluster: its state, the events that it takes, and the outcome of a step.
//!
//! [`Subject`] selects the rules that a member runs: the production rules or those with an injected bug.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use dkv::cluster::{self, Policies, Worker};
use dkv::kv::{self, Response};
use dkv::raft::log::Log;
use dkv::raft::{Durable, EntryId, NodeId, RequestId, Timer, Vitals};
use dkv::replica::{self, Answer, Replica};

use crate::configurations::{Configuration, DiskSync};
use crate::inputs::commands::{Command, Letters, Packet, View};
use crate::inputs::requests;
use crate::properties::PropertyFailure;
use crate::properties::witnesses::WitnessSet;
use crate::support::interned::Shared;

/// The code under test: the rules for consensus, disks, links and the store.
pub trait Subject: Policies<Rules: Send + Sync> + Send + Sync + Sized + 'static {
    /// The rules of the store.
    type Store: kv::Rules + Send + Sync;

    /// Calls [`local::run`](super::local::run). That function is generic over all of consensus. Calling it through this
    /// method compiles it once per subject in this crate, instead of again in every crate that explores.
    #[doc(hidden)]
    fn run(
        configuration: &Configuration,
        sync: DiskSync,
        member: &mut Member<Self>,
        event: &Event,
        outcome: &mut Outcome<Self>,
    );
}

/// The state machine under a subject's rules.
pub type Machine<P> = Letters<<P as Subject>::Store>;
/// The node under a subject's rules.
pub type Node<P> = dkv::raft::Node<Command, <P as Policies>::Rules>;

/// The simulator's member: a replica, its state machine and its disk.
pub type Executor<P> = cluster::Member<Machine<P>, P>;

/// The part of a member that the cluster-wide invariants read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberSummary<P: Subject> {
    /// The term, vote, commit index and leadership, or `None` if the member is down.
    pub vitals: Option<Vitals>,
    /// The log in memory, or `None` if the member is down.
    pub log: Option<Arc<Log<Command>>>,
    /// The log on disk.
    pub synced: Arc<Durable<Command>>,
    /// The state machine.
    pub machine: Machine<P>,
}

impl<P: Subject> MemberSummary<P> {
    fn of(executor: &Executor<P>) -> MemberSummary<P> {
        let node = executor.replica().map(Replica::node);
        MemberSummary {
            vitals: node.map(Vitals::of),
            log: node.map(|node| Arc::new(node.log().clone())),
            synced: Arc::new(executor.disk().synced().clone()),
            machine: executor.machine().clone(),
        }
    }

    /// Returns the summary of `executor` if it differs from this one. Unchanged logs are shared, not copied.
    fn changed(&self, executor: &Executor<P>, has_written: bool) -> Option<MemberSummary<P>> {
        let node = executor.replica().map(Replica::node);
        let disk = executor.disk().synced();
        let vitals = node.map(Vitals::of);
        let machine = executor.machine();
        let is_logged = self.log.as_deref() == node.map(|node| node.log());
        debug_assert!(has_written || *self.synced == *disk, "a disk changes when it syncs or crashes");
        let is_synced = !has_written || *self.synced == *disk;
        if is_logged && is_synced && self.vitals == vitals && self.machine == *machine {
            return None;
        }
        let log = if is_logged { self.log.clone() } else { node.map(|node| Arc::new(node.log().clone())) };
        let synced = if is_synced { self.synced.clone() } else { Arc::new(disk.clone()) };
        Some(MemberSummary { vitals, log, synced, machine: machine.clone() })
    }
}

/// A member: the production replica with its state machine and its disk.
///
/// A member that is down consists of its disk alone, so crashes that leave equal disks lead to one state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member<P: Subject> {
    /// The replica, the state machine and the disk.
    pub executor: Executor<P>,
    /// The summary of `executor`. Many distinct members share one summary.
    pub summary: Shared<MemberSummary<P>>,
}

impl<P: Subject> Member<P> {
    /// Wraps an executor and computes its summary.
    #[must_use]
    pub fn new(executor: Executor<P>) -> Member<P> {
        Member { summary: MemberSummary::of(&executor).into(), executor }
    }

    /// Updates the summary after the executor has changed. Returns the old summary if the new one differs.
    /// `has_written` says whether the disk has synced or crashed.
    pub(crate) fn update_summary(&mut self, has_written: bool) -> Option<Shared<MemberSummary<P>>> {
        let changed = self.summary.changed(&self.executor, has_written)?;
        Some(std::mem::replace(&mut self.summary, changed.into()))
    }

    /// The Raft node, if the member is up.
    #[must_use]
    pub fn node(&self) -> Option<&Node<P>> {
        self.executor.replica().map(Replica::node)
    }

    /// The durable contents of the disk.
    #[must_use]
    pub fn synced(&self) -> &Durable<Command> {
        self.executor.disk().synced()
    }

    /// The number of unsynced writes.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.executor.disk().pending()
    }

    /// Whether any worker has a pending job.
    #[must_use]
    pub fn has_work(&self) -> bool {
        Worker::ALL.into_iter().any(|worker| self.executor.has_work(worker))
    }

    /// Whether the member is up and is a leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node().is_some_and(dkv::raft::Node::is_leader)
    }

    /// The number of pending requests.
    #[must_use]
    pub fn waiting_requests(&self) -> usize {
        self.executor.replica().map_or(0, Replica::waiting_requests)
    }

    /// Whether a client of this member waits for the answer to this request.
    #[must_use]
    pub fn is_waiting(&self, request: RequestId) -> bool {
        self.executor.replica().is_some_and(|replica| {
            let own = replica.node().id();
            replica.waiting().any(|waiting| waiting == (own, requests::known_to(own, request)))
        })
    }

    /// The number of pending requests whose answer needs no message from another member.
    #[must_use]
    pub fn waiting_here(&self) -> usize {
        let waiting =
            |replica: &Replica<_, _, _>| replica.waiting_requests() - replica.requests_with_others();
        self.executor.replica().map_or(0, waiting)
    }
}

/// An input of a replica.
pub type Input = replica::Input<Command, Response>;
/// The effects that a replica requests.
pub type Effects = replica::Effects<Command, Response>;

/// The event that starts a member's step.
#[derive(Clone, Debug)]
pub enum Event {
    /// A packet arrives. A member that is down loses it.
    Packet(Shared<Packet>),
    /// The disk syncs this many of the oldest writes.
    Persisted(u32),
    /// A worker runs its next job.
    Work(Worker),
    /// A client proposes this command.
    Propose(RequestId, Command),
    /// A client sends a batch of the configuration's proposals: the number of the first, and the count.
    ProposeTogether(u8, u8),
    /// A client reads.
    Read(RequestId),
    /// A client cancels its request.
    Cancel(RequestId),
    /// A timer fires.
    Timeout(Timer),
    /// An operator requests the membership change at this index in the configuration's list.
    Change(RequestId, usize),
    /// An operator requests a leadership transfer.
    Transfer(RequestId, NodeId),
    /// An operator requests a snapshot.
    Compact,
    /// The staged chunks of an incoming snapshot are corrupted.
    Damage,
    /// The member crashes, and this many of its unsynced writes survive.
    Crash(usize),
    /// The member restarts from its disk, with this id.
    Restart(NodeId),
}

impl Event {
    /// Identifies the event in the step cache: its kind, one word, and one small number.
    #[inline]
    pub fn key(&self) -> (u8, u64, u64) {
        match self {
            Event::Packet(packet) => (0, packet.content_hash(), 0),
            Event::Persisted(count) => (1, u64::from(*count), 0),
            Event::Propose(request, command) => (2, request.0, u64::from(*command)),
            Event::Read(request) => (3, request.0, 0),
            Event::Timeout(timer) => (4, *timer as u64, 0),
            Event::Change(request, number) => (5, request.0, *number as u64),
            Event::Transfer(request, to) => (6, request.0, to.0),
            Event::Compact => (7, 0, 0),
            Event::Crash(keep) => (8, *keep as u64, 0),
            Event::Restart(id) => (9, id.0, 0),
            Event::ProposeTogether(first, count) => (10, u64::from(*first), u64::from(*count)),
            Event::Cancel(request) => (11, request.0, 0),
            Event::Work(worker) => (12, *worker as u64, 0),
            Event::Damage => (13, 0, 0),
        }
    }
}

/// An answer to a client, with the data that a read saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientAnswer {
    /// The answer.
    pub answer: Answer<Response>,
    /// For a served read: the last applied entry, and the contents of the store.
    pub view: Option<(EntryId, View)>,
}

/// The output and the local verdict of one step. Callers reuse one value for many steps, to avoid allocations.
pub struct Outcome<P: Subject> {
    /// The member's previous summary, if the step changed it.
    pub before: Option<Shared<MemberSummary<P>>>,
    /// The member in the middle of the step, if the step committed entries and then compacted them. The final state no
    /// longer shows those entries.
    pub midway: Option<Box<Member<P>>>,
    /// The packets sent, in order.
    pub sent: Vec<Shared<Packet>>,
    /// The answers to clients.
    pub told: Vec<ClientAnswer>,
    /// The witnesses that the step shows.
    pub noted: WitnessSet,
    /// The result of the local checks.
    pub verdict: Result<(), PropertyFailure>,
    /// The executor's reports that the replica has yet to receive.
    pub(super) inputs: VecDeque<Input>,
}

impl<P: Subject> Default for Outcome<P> {
    fn default() -> Outcome<P> {
        Outcome {
            before: None,
            midway: None,
            sent: Vec::new(),
            told: Vec::new(),
            noted: WitnessSet::default(),
            verdict: Ok(()),
            inputs: VecDeque::new(),
        }
    }
}
