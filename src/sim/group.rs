//! One simulated Raft group with its faults: a shard, or a region among linked clusters.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Display;

use super::links::SmallBatches;
use crate::apply::{ApplyLoop, Executor};
use crate::auth;
use crate::cluster::{Cluster, Options, Outcome};
use crate::codec::kv::ApplyError;
use crate::host::{ApplyWork, Input, ReplicaInput};
use crate::kv::EngineError;
use crate::machine::{self, Meta, ReferenceEngine, Sizes, Snapshot};
use crate::raft::{
    Bytes, Configuration, Entry, EntryId, Index, NodeId, Payload, Refusal, RequestId, SnapshotMeta,
};
use crate::random::Random;
use crate::replica::{self, Failure, SnapshotPolicy};
use crate::shard::{self, Query, Reply, Request, Rules};
use crate::state_machine::{Response, RuleSet, StateMachine};

pub(super) const REPLICAS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
pub(super) const ELECTION_MS: u64 = 80;
const HEARTBEAT_MS: u64 = 20;

/// How long a replica keeps a request without an outcome.
const REQUEST_MS: u64 = 3 * ELECTION_MS;

pub(super) const IN_MEMORY: &str = "an engine in memory does not fail";

type GroupRules<R> = RuleSet<machine::Shipped, auth::Shipped, SmallBatches, R>;

/// The apply loop of one replica. The cluster takes the place of the host, and asks for snapshots directly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct GroupMachine<R: Rules>(ApplyLoop<ReferenceEngine, GroupRules<R>>);

/// A few keys already take several pages or batches.
pub(super) const SIZES: Sizes =
    Sizes { visits_per_page: 12, keys_per_step: 2, replaced_bytes_per_merge: 4, ..Sizes::PRODUCTION };

impl<R: Rules> Default for GroupMachine<R> {
    fn default() -> Self {
        let mut apply = ApplyLoop::new(StateMachine::default(), Default::default(), u64::MAX);
        *apply.engine_mut() = ReferenceEngine::with_sizes(SIZES);
        GroupMachine(apply)
    }
}

/// The executor of one item of work.
#[derive(Default)]
struct Applier {
    snapshot: Option<ReferenceEngine>,
    response: Option<Response>,
}

impl Executor<ReferenceEngine> for Applier {
    type Error = ApplyError;

    fn load(&mut self, _: &SnapshotMeta) -> Result<ReferenceEngine, ApplyError> {
        Ok(self.snapshot.take().expect("a load comes with its snapshot"))
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), ApplyError> {
        for report in reports {
            if let Input::Report(ReplicaInput::Applied { mut responses, .. }) = report {
                self.response = responses.pop().map(|(_, response)| response);
            }
        }
        Ok(())
    }

    fn write_snapshot(&mut self, _: ReferenceEngine, _: Configuration) -> Result<(), ApplyError> {
        unreachable!("no work of a group asks for a snapshot")
    }
}

impl<R: Rules> GroupMachine<R> {
    /// Applies an entry, and takes a step of the sweep in the same batch.
    fn run(&mut self, entry: Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        self.0.push(ApplyWork::Entries { entries: vec![entry], wants_responses: true, snapshot: None });
        if let Some(compacted) = Meta::of(self.0.machine().engine()).expect(IN_MEMORY).compacted {
            self.0.push(ApplyWork::Sweep(compacted));
        }
        let mut applier = Applier::default();
        self.0.run(&mut applier).map(|_| applier.response)
    }
}

impl<R: Rules> replica::StateMachine for GroupMachine<R> {
    type Command = Bytes;
    type Response = Response;
    type Query = Query;
    type View = Reply;
    type Fault = ApplyError;

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Response, ApplyError> {
        let response = self.run(Entry { id, payload: Payload::Command(command.clone()) })?;
        Ok(response.expect("a command has a response"))
    }

    fn skip(&mut self, id: EntryId) -> Result<(), ApplyError> {
        self.run(Entry { id, payload: Payload::Noop }).map(drop)
    }

    fn applied(&self) -> EntryId {
        self.0.machine().applied()
    }

    fn query(&self, query: &Query) -> Reply {
        shard::answer::<R>(self.0.machine().engine(), query).expect(IN_MEMORY)
    }

    fn snapshot(&self) -> Result<Vec<u8>, ApplyError> {
        self.0.machine().snapshot().map_err(ApplyError::Engine)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), ApplyError> {
        let invalid =
            |error| ApplyError::Engine(EngineError { reason: format!("invalid snapshot: {error:?}") });
        let mut restored: StateMachine = StateMachine::open(ReferenceEngine::with_sizes(SIZES));
        restored.restore(Snapshot::from_bytes(bytes).map_err(invalid)?).expect(IN_MEMORY);
        self.0.push(ApplyWork::Load(SnapshotMeta { last: restored.applied(), ..SnapshotMeta::default() }));
        self.0.run(&mut Applier { snapshot: Some(restored.engine().clone()), response: None }).map(drop)
    }
}

/// One group. `W` identifies the task that waits for a reply.
pub(super) struct Group<R: Rules, W> {
    cluster: Cluster<GroupMachine<R>>,
    /// The replica, the deadline and the waiter of each request.
    pending: BTreeMap<RequestId, (NodeId, u64, W)>,
    /// When the current faults end.
    heal_ms: Option<u64>,
}

pub(super) const NOT_RUNNING: Reply = Reply::Failed(Failure::Refused(Refusal::NotLeader { hint: None }));

impl<R: Rules, W> Group<R, W> {
    pub(super) fn new(random: &mut Random) -> Self {
        let snapshots = SnapshotPolicy {
            every_entries: random.between(20, 100),
            keep_entries: random.below(10),
            ..SnapshotPolicy::default()
        };
        let options = Options {
            seed: random.next_u64(),
            snapshots,
            election_timeout_ms: ELECTION_MS,
            heartbeat_ms: HEARTBEAT_MS,
            keeps_commit: random.chance(500),
            ..Options::default()
        };
        let cluster = Cluster::with_options(REPLICAS.len() as u64, options);
        Group { cluster, pending: BTreeMap::new(), heal_ms: None }
    }

    /// The state of a replica. It may be stale, and it is empty while the replica is down.
    pub(super) fn machine(&self, replica: NodeId) -> &StateMachine<ReferenceEngine, GroupRules<R>> {
        self.cluster.members()[&replica].machine().0.machine()
    }

    /// The leader more often than not, and otherwise any replica.
    fn pick(&self, random: &mut Random) -> NodeId {
        self.cluster.leader().filter(|_| random.chance(600)).unwrap_or_else(|| *random.pick(&REPLICAS))
    }

    pub(super) fn submit(&mut self, request: Request, waiter: W, random: &mut Random) {
        let at = self.pick(random);
        let id = match request {
            Request::Propose(command) => self.cluster.submit(at, command.to_entry().into()),
            Request::Entry(command) => self.cluster.submit(at, command),
            Request::Read(query) | Request::StaleRead(query) => self.cluster.submit_read(at, query),
        };
        self.pending.insert(id, (at, self.cluster.time_ms() + REQUEST_MS, waiter));
    }

    /// A committed entry, until all replicas have durably purged it.
    pub(super) fn committed(&self, index: Index) -> Option<&Entry<Bytes>> {
        self.cluster.ledger().entry(index)
    }

    /// Fires the timers that are due, and lets most disks sync and most packets travel one hop. Returns the new replies.
    pub(super) fn tick(&mut self, now_ms: u64, loss_permille: u64, random: &mut Random) -> Vec<(W, Reply)> {
        self.cluster.advance_to(now_ms);
        if self.heal_ms.take_if(|heal_ms| *heal_ms <= now_ms).is_some() {
            for replica in REPLICAS {
                self.cluster.restart(replica);
                REPLICAS.into_iter().for_each(|other| self.cluster.restore_link(replica, other));
            }
        }
        for replica in REPLICAS {
            let next = self.cluster.members()[&replica].next_deadline_ms();
            if let Some((_, timer)) = next.filter(|(deadline_ms, _)| *deadline_ms <= now_ms) {
                self.cluster.timeout(replica, timer);
            }
            if random.chance(800) {
                self.cluster.sync(replica, usize::MAX);
            }
        }
        for ((from, to), count) in self.cluster.links().loaded() {
            for _ in 0..if random.chance(800) { count } else { 0 } {
                if random.chance(loss_permille) {
                    self.cluster.drop_message(from, to);
                } else {
                    self.cluster.deliver_message(from, to);
                }
            }
        }
        let mut replies = self.take_replies();
        while let Some(oldest) = self.pending.first_entry().filter(|oldest| oldest.get().1 <= now_ms) {
            let (id, (at, _, waiter)) = oldest.remove_entry();
            self.cluster.cancel(at, id);
            replies.push((waiter, Reply::Failed(Failure::Unknown)));
        }
        replies
    }

    fn take_replies(&mut self) -> Vec<(W, Reply)> {
        let mut replies = Vec::new();
        while let Some((id, outcome)) = self.cluster.pop_outcome() {
            let reply = match outcome {
                Outcome::Applied { response: Response::Shard(_, reply), .. } => *reply,
                Outcome::Applied { .. } => Reply::Done,
                Outcome::Read(reply) => reply,
                Outcome::Failed(failure) => Reply::Failed(failure),
                other => unreachable!("no request of a group has the outcome {other:?}"),
            };
            replies.extend(self.pending.remove(&id).map(|(.., waiter)| (waiter, reply)));
        }
        replies
    }

    /// Injects a fault that ends at `heal_ms` or with the current ones. Returns its name.
    pub(super) fn inject_fault(&mut self, heal_ms: u64, random: &mut Random) -> &'static str {
        self.heal_ms.get_or_insert(heal_ms);
        let victim = self.pick(random);
        match random.below(8) {
            0 => {
                REPLICAS.into_iter().for_each(|replica| self.cluster.crash(replica));
                "crashes_of_groups"
            }
            1..4 => {
                self.cluster.crash_keeping(victim, random.below(3) as usize);
                "crashes_of_replicas"
            }
            4 => {
                REPLICAS.into_iter().for_each(|other| self.cluster.cut(other, victim));
                "one_way_partitions"
            }
            _ => {
                self.cluster.partition([victim]);
                "partitions"
            }
        }
    }

    /// Whether no fault is active and no request is open.
    pub(super) fn is_idle(&self) -> bool {
        self.heal_ms.is_none() && self.pending.is_empty()
    }

    pub(super) fn steps(&self) -> u64 {
        self.cluster.trace().steps()
    }

    /// A violated invariant of Raft, or the failure of a state machine.
    pub(super) fn violation(&self, group: impl Display) -> Option<String> {
        let fault = || self.cluster.members().values().find_map(|member| member.fault()).map(String::from);
        let violation = self.cluster.violation().map(|violation| format!("{violation}")).or_else(fault);
        violation.map(|violation| format!("in group {group}: {violation}"))
    }

    /// Checks that all replicas have applied every committed entry, and have equal snapshots.
    pub(super) fn check_convergence(&self) -> Result<(), String> {
        self.cluster.check_convergence().map_err(|violation| violation.detail)
    }
}
