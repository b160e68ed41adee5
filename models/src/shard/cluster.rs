//! The meta group and two data groups, their invariants, and the fair run that ends all open work.

use std::collections::{BTreeMap, BTreeSet};

use dkv::codec::to_bytes;
use dkv::kv::{Key, KeyRange, KeyValue, Revision, View};
use dkv::machine::{self, Level, ReferenceEngine, Sizes, Snapshot, Table, Tables, Txn, members_digest};
use dkv::raft::{Entry, EntryId, Index, NodeId, Payload, Term};
use dkv::shard::{
    self, Call, Change, Command, Coordinator, GroupId, Map, Mover, Next, Procedure, Recovery, Reply, Request,
    Slots, TxnId, Vote, slot_of,
};
use dkv::state_machine::{Proposal, RuleSet, StateMachine};
use dkv::{auth, geo};

use super::bugs::Injected;
use super::history::{IN_MEMORY, clear_revisions};
use crate::machine::script;
use crate::properties::PropertyFailure;
use crate::support::cache::Cache;
use crate::support::hashed::Hashed;

pub(super) const DATA_GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

/// A procedure that runs alone and without faults takes fewer steps than this.
const FAIR_STEPS_MAX: usize = 50;

/// How often the fair run looks for open work. Each pass completes one move.
const FAIR_PASSES: usize = 3;

/// One group. Only `machine` affects its replies. The other fields describe it and its past.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Group {
    machine: StateMachine<ReferenceEngine, RuleSet<Injected, auth::Shipped, geo::Shipped, Injected>>,
    pub(super) served: Slots,
    /// All keys, including the hidden ones of other slots.
    pub(super) keys: Vec<KeyValue>,
    /// The transactions that have a lock or a record.
    pub(super) open: Vec<TxnId>,
    /// The entry that took each lock that is held.
    pub(super) locks: BTreeMap<TxnId, Index>,
    /// The entries whose lock an abort has released.
    pub(super) aborted: BTreeSet<Index>,
    /// Every record that the group has written.
    pub(super) decisions: Vec<(TxnId, Vec<Vote>)>,
    /// Every version of the map, oldest first.
    maps: Vec<Hashed<Map>>,
}

impl Group {
    fn new(sizes: Sizes) -> Group {
        Group { machine: StateMachine::open(ReferenceEngine::with_sizes(sizes)), ..Group::default() }
    }

    pub(super) fn engine(&self) -> &ReferenceEngine {
        self.machine.engine()
    }

    pub(super) fn revision(&self) -> Revision {
        self.machine.engine().position().revision
    }

    pub(super) fn serves(&self, kv: &KeyValue) -> bool {
        self.served.contains(slot_of(&kv.key))
    }

    /// Updates the descriptive fields from the store.
    fn observe(&mut self) {
        let engine = self.machine.engine();
        self.served = shard::served_slots(engine).expect(IN_MEMORY).unwrap_or_default();
        self.keys = engine.range(&KeyRange::all()).collect::<Result<_, _>>().expect(IN_MEMORY);
        self.open = shard::open_transactions(engine).expect(IN_MEMORY);
        self.locks.retain(|txn, _| self.open.contains(txn));
        let map = shard::read_map(engine).expect(IN_MEMORY).map(Hashed::from);
        if let Some(map) = map
            && self.maps.last() != Some(&map)
        {
            self.maps.push(map);
        }
    }

    /// Whether the stores differ in more than the last applied entry. The history changes only with the revision.
    fn differs_from(&self, other: &Group) -> bool {
        let [rows, others] = [self, other].map(|it| it.machine.engine().rows(Table::Meta, Key::from("")));
        self.revision() != other.revision() || self.keys != other.keys || !rows.flatten().eq(others.flatten())
    }

    /// Returns the reply, and the next state. A command that changes nothing takes no log index, so that its
    /// repetitions lead to no new states.
    fn applied(&self, command: &Command) -> (Reply, Option<Group>) {
        let mut next = self.clone();
        let id = EntryId::new(Term(1), self.machine.applied().index.next());
        let entry = Entry { id, payload: Payload::Command(command.to_entry().into()) };
        let response = next.machine.apply(&entry).expect(IN_MEMORY);
        let reply = response.and_then(Command::reply).expect("a group replies to its commands");

        // The store forgets aborts and decisions, but `check_decisions` needs all of them.
        match (command, &reply) {
            (Command::Prepare { txn, .. } | Command::Enqueue { txn, .. }, Reply::Prepared { index, .. }) => {
                next.locks.insert(*txn, *index);
            }
            (Command::Abort(txn), Reply::Done) => next.aborted.extend(next.locks.remove(txn)),
            (Command::Decide { txn, record }, Reply::Finished { .. } | Reply::Committed(_)) => {
                next.locks.remove(txn);
                next.decisions.push((*txn, record.clone()));
            }
            _ => {}
        }
        next.observe();
        (reply, next.differs_from(self).then_some(next))
    }

    /// The group with a store that is loaded from its own snapshot.
    fn restarted(&self) -> Group {
        let snapshot = Snapshot::from_bytes(&self.machine.snapshot().expect(IN_MEMORY));
        let mut next = Group { machine: Group::new(self.machine.engine().sizes()).machine, ..self.clone() };
        next.machine.restore(snapshot.expect("a snapshot is valid")).expect(IN_MEMORY);
        next.observe();
        next
    }
}

/// The results of the groups' steps. Many states share each of them.
pub(super) struct Steps {
    calls: Cache<(Hashed<Reply>, Option<Hashed<Group>>)>,
    restarts: Cache<Hashed<Group>>,
}

impl Steps {
    pub(super) fn new() -> Steps {
        Steps { calls: Cache::everything(), restarts: Cache::everything() }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    groups: [Hashed<Group>; 3],
    /// For each key, the record with the highest revision that any group has served.
    newest: Hashed<BTreeMap<Key, KeyValue>>,
}

impl Cluster {
    /// Creates the meta group and both data groups, and runs the transactions of `prefix`.
    pub(super) fn new(prefix: &[Txn], sizes: Sizes, steps: &Steps) -> Cluster {
        let groups = [(); 3].map(|()| Group::new(sizes).into());
        let mut cluster = Cluster { groups, newest: BTreeMap::new().into() };
        let found = Change::Found { groups: DATA_GROUPS.len() as u16, members: vec![NodeId(1)] };
        cluster.propose(GroupId::META, Command::Map(found), steps);
        for group in DATA_GROUPS {
            cluster.propose(group, Command::Found(cluster.map().initial_slots(group)), steps);
        }
        for txn in prefix {
            cluster.run(&mut Coordinator::<Injected>::new(txn.clone(), 0), steps);
        }
        cluster
    }

    pub(super) fn group(&self, group: GroupId) -> &Group {
        &self.groups[usize::from(group.0)]
    }

    pub(super) fn data_groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        DATA_GROUPS.into_iter().map(|id| (id, self.group(id)))
    }

    /// Every version of the map, oldest first.
    pub(super) fn maps(&self) -> &[Hashed<Map>] {
        &self.group(GroupId::META).maps
    }

    pub(super) fn map(&self) -> &Hashed<Map> {
        self.maps().last().expect("the cluster is founded")
    }

    pub(super) fn open_transactions(&self) -> impl Iterator<Item = (TxnId, GroupId)> {
        self.data_groups().flat_map(|(id, group)| group.open.iter().map(move |txn| (*txn, id)))
    }

    /// Executes a call in its group, and returns the reply. It also keeps `newest` up to date.
    pub(super) fn call(&mut self, call: &Hashed<Call>, steps: &Steps) -> Hashed<Reply> {
        let (id, request) = &**call;
        let group = &mut self.groups[usize::from(id.0)];
        let (reply, next) = steps.calls.of(&(&*group, call), || {
            let (reply, next) = match request {
                Request::Propose(command) => group.applied(command),
                Request::Read(query) | Request::StaleRead(query) => {
                    (shard::answer::<Injected>(group.machine.engine(), query).expect(IN_MEMORY), None)
                }
                request => unreachable!("no target is full, so no task sends {request:?}"),
            };
            (reply.into(), next.map(Hashed::from))
        });
        if let Some(next) = next {
            *group = next;
            for kv in group.keys.iter().filter(|kv| group.serves(kv)) {
                if self.newest.get(&kv.key).is_none_or(|it| it.record.mod_revision < kv.record.mod_revision) {
                    self.newest = self.newest.changed(|newest| _ = newest.insert(kv.key.clone(), kv.clone()));
                }
            }
        }
        reply
    }

    pub(super) fn propose(&mut self, group: GroupId, command: Command, steps: &Steps) {
        self.call(&(group, Request::Propose(command)).into(), steps);
    }

    /// Records a move of these keys' slots in the map.
    pub(super) fn begin_move(&mut self, keys: &[&str], to: GroupId, steps: &Steps) {
        let slots = keys.iter().map(|key| Slots::one(slot_of(key.as_bytes())));
        let slots = slots.fold(Slots::default(), |all, slot| all.union(&slot));
        self.propose(GroupId::META, Command::Map(Change::MoveSlots { slots, to }), steps);
    }

    /// Raises the meta group to level 3. With `drops_old_maps`, no task can start from a map of the level before.
    pub(super) fn raise(&mut self, drops_old_maps: bool) {
        self.groups[0] = self.groups[0].changed(|meta| {
            let raise = machine::Command::Raise {
                level: Level::QUEUES,
                digest: members_digest(meta.engine().members()),
            };
            meta.machine
                .apply(&script::entry_after(meta.machine.applied(), &to_bytes(&raise)))
                .expect(IN_MEMORY);
            if drops_old_maps {
                meta.maps.clear();
            }
            meta.observe();
        });
    }

    /// Replaces a group's store with what its snapshot holds.
    pub(super) fn restart(&mut self, group: GroupId, steps: &Steps) {
        let group = &mut self.groups[usize::from(group.0)];
        *group = steps.restarts.of(&*group, || group.restarted().into());
    }

    /// Runs a procedure alone and without faults.
    fn run<T>(&mut self, procedure: &mut dyn Procedure<Output = T>, steps: &Steps) {
        let mut replies = Vec::new();
        for _ in 0..FAIR_STEPS_MAX {
            let step = procedure.step(self.map(), std::mem::take(&mut replies));
            let mut send = |call: Call| Reply::clone(&self.call(&call.into(), steps));
            for call in step.background {
                send(call);
            }
            match step.next {
                Next::Round(calls) => replies.extend(calls.into_iter().map(send)),
                Next::Done(_) => return,
                _ => {}
            }
        }
    }

    /// The cluster after a fair run: every procedure crashes, every request in flight is lost, and new procedures end
    /// the open transactions and moves.
    pub(super) fn settled(mut self, steps: &Steps) -> Cluster {
        for _ in 0..FAIR_PASSES {
            for (txn, group) in self.open_transactions().collect::<Vec<_>>() {
                self.run(&mut Recovery::<Injected>::new(txn, group), steps);
            }
            if let Some(intent) = self.map().moves.first() {
                self.run(&mut Mover::new(intent.clone()), steps);
            }
        }

        // The target of a cancelled move still has its partial copy, and deletes it in steps.
        let cancelled =
            self.maps().iter().flat_map(|map| map.moves.first().filter(|it| map.is_cancelled(it.epoch)));
        for (to, epoch) in BTreeSet::from_iter(cancelled.map(|intent| (intent.to, intent.epoch))) {
            let mut command = Command::Discard(epoch);
            while *self.call(&(to, Request::Propose(command)).into(), steps) == Reply::Purging {
                command = Command::Purge;
            }
        }
        self
    }

    /// The keys that the groups serve, without their revisions.
    pub(super) fn content(&self) -> Vec<KeyValue> {
        let served =
            self.data_groups().flat_map(|(_, group)| group.keys.iter().filter(|kv| group.serves(kv)));
        let mut content: Vec<KeyValue> = served.cloned().collect();
        content.sort_by(|a, b| a.key.cmp(&b.key));
        clear_revisions(&mut content);
        content
    }

    /// After a fair run no move, lock, record or hidden key is left, and the groups agree with the map.
    pub(super) fn check_clean(&self) -> Result<(), PropertyFailure> {
        let left = |what| {
            Err(PropertyFailure {
                property: "fair_run_ends_clean",
                detail: format!("a fair run leaves {what}"),
            })
        };
        if let Some(intent) = self.map().moves.first() {
            return left(format!("the move of epoch {}", intent.epoch));
        }
        for (id, group) in self.data_groups() {
            if let Some(txn) = group.open.first() {
                return left(format!("a lock or a record of {txn:?} in {id:?}"));
            } else if group.served != self.map().groups[&id].slots {
                return left(format!("{id:?} with other slots than the map gives it"));
            } else if let Some(kv) = group.keys.iter().find(|kv| !group.serves(kv)) {
                return left(format!("a hidden copy of {:?} in {id:?}", kv.key));
            }
        }
        Ok(())
    }

    /// No slot is served by both groups. Otherwise each could accept a write that the other never sees.
    pub(super) fn check_owners(&self) -> Result<(), PropertyFailure> {
        let [first, second] = DATA_GROUPS.map(|id| &self.group(id).served);
        if first.intersects(second) {
            let detail = format!("both groups serve the slots {}", first.intersection(second));
            return Err(PropertyFailure { property: "one_owner", detail });
        }
        Ok(())
    }

    /// No group holds more locks than its limit allows.
    pub(super) fn check_locks(&self) -> Result<(), PropertyFailure> {
        match self.data_groups().find(|(_, group)| group.locks.len() > group.engine().sizes().locks_max) {
            Some((id, _)) => Err(PropertyFailure {
                property: "locks_are_limited",
                detail: format!("{id:?} has too many locks"),
            }),
            None => Ok(()),
        }
    }

    /// No transactions wait for each other in a cycle.
    pub(super) fn check_deadlocks(&self) -> Result<(), PropertyFailure> {
        let mut waits: Vec<(TxnId, TxnId)> = Vec::new();
        for (txn, group) in self.open_transactions() {
            let blockers = shard::blockers(self.group(group).engine(), txn).expect(IN_MEMORY);
            waits.extend(blockers.into_iter().map(|blocker| (txn, blocker)));
        }

        // A wait for a transaction that does not wait itself will end. Only a cycle survives the removal of all
        // those.
        while let Some(at) = waits.iter().position(|(_, blocker)| waits.iter().all(|(txn, _)| txn != blocker))
        {
            waits.swap_remove(at);
        }
        if waits.is_empty() {
            Ok(())
        } else {
            Err(PropertyFailure { property: "no_deadlock", detail: format!("{waits:?} wait") })
        }
    }

    /// A transaction commits at most once, and no abort releases a lock that its record names.
    pub(super) fn check_decisions(&self) -> Result<(), PropertyFailure> {
        let mut committed = BTreeSet::new();
        for (txn, record) in self.data_groups().flat_map(|(_, group)| &group.decisions) {
            let detail = match record.iter().find(|it| self.group(it.group).aborted.contains(&it.prepared)) {
                Some(vote) => format!("{txn:?} has committed, and {:?} has aborted it", vote.group),
                None if committed.insert(txn) => continue,
                None => format!("{txn:?} has committed twice"),
            };
            return Err(PropertyFailure { property: "one_decision", detail });
        }
        Ok(())
    }

    /// A key's record changes only to one with a higher revision.
    pub(super) fn check_revisions(&self) -> Result<(), PropertyFailure> {
        for (id, group) in self.data_groups() {
            if let Some(kv) = group.keys.iter().find(|kv| group.serves(kv) && self.newest[&kv.key] != **kv) {
                let [now, before] = [kv, &self.newest[&kv.key]].map(|kv| kv.record.mod_revision.0);
                let detail = format!("{id:?} serves {:?} at revision {now} after revision {before}", kv.key);
                return Err(PropertyFailure { property: "revisions_grow", detail });
            }
        }
        Ok(())
    }
}
