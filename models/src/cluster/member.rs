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
use crate::properties::Broken;
use crate::properties::witnesses::WitnessSet;
use crate::support::interned::Shared;

/// The rules of a whole cluster: consensus, disks, links, store.
pub trait Subject: Policies<Rules: Send + Sync> + Send + Sync + Sized + 'static {
    /// The rules of the store.
    type Store: kv::Rules + Send + Sync;

    /// [`local::run`](super::local::run). Whoever explores runs all of consensus by it, and would compile all of it again if it were generic: so
    /// each subject has it compiled, in this crate.
    #[doc(hidden)]
    fn run(
        world: &Configuration,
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

/// The executor that ships for simulations: a replica, its state machine and its disk.
pub type Executor<P> = cluster::Member<Machine<P>, P>;

/// What others are judged against: all of a member that an invariant over several members reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemberSummary<P: Subject> {
    /// Term, vote, commit index, leadership; nothing of a member that is down.
    pub vitals: Option<Vitals>,
    /// The log in memory; nothing of a member that is down.
    pub log: Option<Arc<Log<Command>>>,
    /// The log on disk.
    pub synced: Arc<Durable<Command>>,
    /// What is applied.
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

    /// What [`MemberSummary::of`] this would be, unless that is equal. Logs that are still the same are shared.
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

/// A member: the shipped replica with its state machine and its disk. Of one that is down only the disk is
/// left, so all that crashed with equal disks are one value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member<P: Subject> {
    /// All of it.
    pub executor: Executor<P>,
    /// What follows from that for others. Many members have the same.
    pub standing: Shared<MemberSummary<P>>,
}

impl<P: Subject> Member<P> {
    /// A member as its executor left it.
    #[must_use]
    pub fn new(executor: Executor<P>) -> Member<P> {
        Member { standing: MemberSummary::of(&executor).into(), executor }
    }

    /// After its executor has changed, so does its standing, unless others notice nothing. Returns the one that it replaces.
    /// `has_written` says that its disk has synced or crashed.
    pub(crate) fn stand(&mut self, has_written: bool) -> Option<Shared<MemberSummary<P>>> {
        let changed = self.standing.changed(&self.executor, has_written)?;
        Some(std::mem::replace(&mut self.standing, changed.into()))
    }

    /// The shipped node inside the replica, if the member is up.
    #[must_use]
    pub fn node(&self) -> Option<&Node<P>> {
        self.executor.replica().map(Replica::node)
    }

    /// The content of its disk.
    #[must_use]
    pub fn synced(&self) -> &Durable<Command> {
        self.executor.disk().synced()
    }

    /// How many writes are on their way to its disk.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.executor.disk().pending()
    }

    /// Whether a worker of its has something to do.
    #[must_use]
    pub fn has_work(&self) -> bool {
        Worker::ALL.into_iter().any(|worker| self.executor.has_work(worker))
    }

    /// Whether it is up and leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node().is_some_and(dkv::raft::Node::is_leader)
    }

    /// How many requests wait at it.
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

    /// How many requests wait at it for nothing that others have to tell.
    #[must_use]
    pub fn waiting_here(&self) -> usize {
        let waiting =
            |replica: &Replica<_, _, _>| replica.waiting_requests() - replica.requests_with_others();
        self.executor.replica().map_or(0, waiting)
    }
}

/// What a replica is given.
pub type Input = replica::Input<Command, Response>;
/// What it asks for.
pub type Effects = replica::Effects<Command, Response>;

/// What happens to a member.
#[derive(Clone, Debug)]
pub enum Event {
    /// A packet arrives. At a member that is down it is lost.
    Packet(Shared<Packet>),
    /// Its disk completes the oldest writes.
    Persisted(u32),
    /// Its worker does the next thing that it was given.
    Work(Worker),
    /// A client asks for this command.
    Propose(RequestId, Command),
    /// A client asks for so many proposals of the configuration at once, from this number on.
    ProposeTogether(u8, u8),
    /// A client reads.
    Read(RequestId),
    /// A client gives up.
    Cancel(RequestId),
    /// A timer fires.
    Timeout(Timer),
    /// An operator asks for this change of the configuration's list.
    Change(RequestId, usize),
    /// An operator asks for a transfer.
    Transfer(RequestId, NodeId),
    /// An operator asks for a snapshot.
    Compact,
    /// The pieces of a snapshot that it has are damaged.
    Damage,
    /// It stops, and so many of its unsynced writes survive.
    Crash(usize),
    /// It starts from its disk, under its id.
    Restart(NodeId),
}

impl Event {
    /// Words that are different for different events. The last is a small number.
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

/// What a client is told, and what its read saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Told {
    /// The answer.
    pub answer: Answer<Response>,
    /// For a read that is served: what was applied, and what it saw of it.
    pub view: Option<(EntryId, View)>,
}

/// What a member said, and what is to be said of its step. One is used for step after step, so that its lists keep their room.
pub struct Outcome<P: Subject> {
    /// Its standing before, if that is another now: then others see a difference.
    pub before: Option<Shared<MemberSummary<P>>>,
    /// The member in the middle, when it had committed something that it then compacted: afterwards nobody can see
    /// what that was.
    pub midway: Option<Box<Member<P>>>,
    /// What it sent, in order.
    pub sent: Vec<Shared<Packet>>,
    /// What it told clients.
    pub told: Vec<Told>,
    /// What this step shows.
    pub noted: WitnessSet,
    /// What it broke by itself.
    pub verdict: Result<(), Broken>,
    /// What its executor has reported and its replica not taken yet.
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
