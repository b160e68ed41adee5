//! Runs actions on a cluster, and compares the cluster with the reference model after each.

use std::collections::{BTreeMap, BTreeSet};

use dkv::cluster::random::Random;
use dkv::cluster::{Cluster, Policies};
use dkv::codec::to_bytes;
use dkv::kv::{
    BTreeEngine, ClientId, Command, Compare, Delete, KeyRange, Op, Put, Range, Relation, Response, Revision,
    SessionTag, SimpleOp, Store, Target, Txn,
};
use dkv::raft::{Bytes, Index, MemberChange, NodeId, RequestId, Timer};

use super::actions::{Action, Case, Member, Write};
use super::model::Reference;

/// How many members may join; a case starts with up to seven.
const NEW_MEMBERS_MAX: u64 = 2;

/// The store under the rules `K`.
pub(crate) type StoreOf<K> = Store<BTreeEngine, K>;

/// A request without an outcome.
#[derive(Clone, Debug)]
pub(crate) struct Waiting {
    pub(crate) at: NodeId,
    /// The last committed index when the request was submitted.
    pub(crate) floor: Index,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Write { bytes: Bytes, client: Option<u8> },
    Read(Range),
    Administration,
}

/// A client with a session: one request at a time, repeated until it is answered.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(crate) opening: Option<RequestId>,
    /// The session, and the request that opened it.
    pub(crate) session: Option<(ClientId, RequestId)>,
    sequence: u64,
    /// The latest request, and the answer that it got.
    pub(crate) current: Option<(Bytes, Option<Response>)>,
}

/// How often one command was submitted, known to have no effect, and committed.
#[derive(Clone, Debug)]
pub(crate) struct Submissions {
    pub(crate) command: Command,
    pub(crate) submitted: u64,
    pub(crate) without_effect: u64,
    pub(crate) committed: u64,
}

/// A cluster, its reference model, and the requests of its clients.
pub(crate) struct Harness<P: Policies, K: dkv::kv::Rules> {
    pub(crate) cluster: Cluster<StoreOf<K>, P>,
    pub(crate) reference: Reference,
    pub(crate) submissions: BTreeMap<Bytes, Submissions>,
    pub(crate) waiting: BTreeMap<RequestId, Waiting>,
    pub(crate) clients: BTreeMap<u8, Client>,
    values: u64,
    members_max: u64,
    held: BTreeSet<NodeId>,
    /// The actions so far, in the scenario language.
    script: Vec<String>,
    pub(crate) stats: Stats,
    /// For each response in a session, the revision at which its request took effect.
    pub(crate) effects: Vec<(SessionTag, Revision)>,
}

/// How much a run did, to show that cases are not idle.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stats {
    pub(crate) committed: u64,
    pub(crate) acknowledged: u64,
    pub(crate) reads: u64,
    pub(crate) terms: u64,
    pub(crate) refused: u64,
    pub(crate) lost: u64,
    pub(crate) configurations: u64,
}

impl<P: Policies, K: dkv::kv::Rules> Harness<P, K> {
    pub(crate) fn new(case: &Case) -> Self {
        let mut options = case.options.clone();
        options.whole_ledger = true;
        Harness {
            cluster: Cluster::with_options(case.members, options),
            reference: Reference::default(),
            submissions: BTreeMap::new(),
            waiting: BTreeMap::new(),
            clients: BTreeMap::new(),
            values: 0,
            members_max: case.members + NEW_MEMBERS_MAX,
            held: BTreeSet::new(),
            script: vec![super::script::opening(case)],
            stats: Stats::default(),
            effects: Vec::new(),
        }
    }

    /// Runs a case to its end.
    ///
    /// # Errors
    /// The cluster differs from the reference, or does not recover.
    pub(crate) fn run(&mut self, actions: &[Action]) -> Result<Stats, String> {
        for action in actions {
            self.act(*action);
            self.check().map_err(|error| format!("after {action:?}: {error}"))?;
        }
        self.settle().map_err(|error| format!("at the end: {error}"))?;
        self.stats.committed = self.reference.last().0;
        self.stats.terms = self.cluster.ledger().leaders().len() as u64;
        Ok(self.stats)
    }

    /// The actions so far, as a scenario.
    pub(crate) fn script(&self) -> String {
        let mut text = self.script.join("\n");
        text.push('\n');
        text
    }

    /// The hash of the cluster's trace.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.cluster.trace().hash()
    }

    // --- acting --------------------------------------------------------------------------------

    fn record(&mut self, line: String) {
        self.script.push(line);
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.cluster.members().keys().copied().collect()
    }

    fn resolve(&self, member: Member) -> NodeId {
        match member {
            Member::Leader => self.cluster.leader().unwrap_or(NodeId(0)),
            Member::Nth(position) => self.nth(position),
        }
    }

    fn nth(&self, position: u8) -> NodeId {
        let ids = self.ids();
        ids[usize::from(position) % ids.len()]
    }

    pub(crate) fn act(&mut self, action: Action) {
        match action {
            Action::Submit(member, write) => {
                let command = Command::new(self.operation(write));
                self.submit(self.resolve(member), command, None);
            }
            Action::Session { client, at, write, again } => {
                self.use_session(client, self.resolve(at), write, again)
            }
            Action::Read(member) => self.read(self.resolve(member)),
            Action::Cancel(position) => self.cancel(usize::from(position)),
            Action::Partition(bits) => self.partition(bits),
            Action::Cut(from, to) => self.cut(self.nth(from), self.nth(to)),
            Action::RestoreLink(from, to) => self.restore_link(self.nth(from), self.nth(to)),
            Action::Heal => {
                self.record("heal".into());
                self.cluster.heal();
            }
            Action::RestoreLinks => {
                let cuts: Vec<_> = self.cluster.links().cuts().collect();
                cuts.into_iter().for_each(|(from, to)| self.restore_link(from, to));
            }
            Action::Crash { member, keep } => self.crash(self.resolve(member), usize::from(keep)),
            Action::Restart(position) => self.restart_nth(position),
            Action::HoldDisk(member) => self.hold(self.resolve(member), true),
            Action::ReleaseDisk(member) => self.hold(self.resolve(member), false),
            Action::Sync { member, count } => self.sync(self.resolve(member), usize::from(count)),
            Action::Compact(member) => self.compact(self.resolve(member)),
            Action::Deliver => {
                self.record("deliver".into());
                self.cluster.deliver();
            }
            Action::RandomSteps { count, seed } => self.random_steps(count, seed),
            Action::DeliverOn { link, count } => {
                if let Some((from, to)) = self.link(link) {
                    let queued = self.cluster.links().on((from, to)).count();
                    self.deliver_on(from, to, queued.min(usize::from(count)));
                }
            }
            Action::Drop(link) => {
                self.disturb(link, "drop", |cluster, from, to| _ = cluster.drop_message(from, to))
            }
            Action::Duplicate(link) => {
                self.disturb(link, "duplicate", |cluster, from, to| _ = cluster.duplicate_message(from, to))
            }
            Action::Delay(link) => {
                self.disturb(link, "delay", |cluster, from, to| _ = cluster.delay_message(from, to))
            }
            Action::Elapse { ms } => self.elapse(u64::from(ms)),
            Action::Timeout(member, timer) => self.timeout(self.resolve(member), timer),
            Action::Campaign(position) => {
                self.ids().into_iter().for_each(|id| self.timeout(id, Timer::LeaderFresh));
                self.timeout(self.nth(position), Timer::Election);
            }
            Action::Transfer(member) => self.transfer(self.nth(member)),
            Action::AddLearner { new, member, deliver } => {
                let ids = self.ids();
                let has_room = (ids.len() as u64) < self.members_max;
                let id = if new && has_room { NodeId(ids.len() as u64) } else { self.nth(member) };
                self.change(MemberChange::AddLearner(id), deliver);
            }
            Action::Promote { member, deliver } => {
                self.change(MemberChange::Promote(self.nth(member)), deliver)
            }
            Action::Remove { member, deliver } => {
                self.change(MemberChange::Remove(self.resolve(member)), deliver)
            }
        }
    }

    pub(crate) fn operation(&mut self, write: Write) -> Op {
        let name = |key: u8| Bytes::from(["a", "b", "c", "d"][usize::from(key) % 4]);
        let one = |key: u8| KeyRange::One(name(key));
        self.values += 1;
        let value = |number: u64| Bytes::from(format!("v{number}").as_bytes());
        let put = |key: u8| Put::new(name(key), value(self.values));
        match write {
            Write::Put { key } => Op::Put(put(key)),
            Write::Delete { key } => Op::Del(Delete::new(one(key))),
            Write::IfVersion { key, version } => {
                let target = Target::Version(i64::from(version));
                Op::Txn(Txn {
                    compares: vec![Compare { keys: one(key), target, relation: Relation::Equal }],
                    then: vec![
                        SimpleOp::Put(put(key)).into(),
                        SimpleOp::Range(Range::new(one(key + 1))).into(),
                    ],
                    otherwise: vec![SimpleOp::Delete(Delete::new(one(key + 1))).into()],
                })
            }
            Write::IfNot { key, value: number } => {
                let target = Target::Value(value(u64::from(number)));
                Op::Txn(Txn {
                    compares: vec![Compare { keys: one(key), target, relation: Relation::NotEqual }],
                    then: vec![
                        SimpleOp::Delete(Delete::new(one(key))).into(),
                        SimpleOp::Put(put(key + 1)).into(),
                    ],
                    otherwise: Vec::new(),
                })
            }
        }
    }

    pub(crate) fn submit(&mut self, at: NodeId, command: Command, client: Option<u8>) -> RequestId {
        let bytes = Bytes::from(to_bytes(&command));
        let floor = self.reference.last();
        let request = self.cluster.submit(at, bytes.clone());
        let session = client.and_then(|number| self.clients.get(&number)?.session);
        let session = session.map(|(_, opened_by)| opened_by);
        self.record(super::script::submit(at, request, &command, session));
        let known = Submissions { command, submitted: 0, without_effect: 0, committed: 0 };
        self.submissions.entry(bytes.clone()).or_insert(known).submitted += 1;
        self.waiting.insert(request, Waiting { at, floor, kind: Kind::Write { bytes, client } });
        request
    }

    /// Opens a client's session if it has none. Otherwise repeats its latest request, or sends the next one.
    fn use_session(&mut self, number: u8, at: NodeId, write: Write, again: bool) {
        let client = self.clients.entry(number).or_default().clone();
        let Some((session, _)) = client.session else {
            if client.opening.is_none() {
                let opening = self.submit(at, Command::new(Op::OpenSession), Some(number));
                self.clients.entry(number).or_default().opening = Some(opening);
            }
            return;
        };
        let repeated = match &client.current {
            Some((bytes, None)) => Some(bytes.clone()),
            Some((bytes, Some(_))) if again => Some(bytes.clone()),
            _ => None,
        };
        let command = match repeated {
            Some(bytes) => self.submissions[&bytes].command.clone(),
            None => Command::tagged(session, client.sequence + 1, self.operation(write)),
        };
        let bytes = Bytes::from(to_bytes(&command));
        let sequence = command.session.map_or(0, |tag| tag.sequence);
        self.submit(at, command, Some(number));
        let client = self.clients.entry(number).or_default();
        if sequence > client.sequence {
            client.sequence = sequence;
            client.current = Some((bytes, None));
        }
    }

    fn read(&mut self, at: NodeId) {
        let range = Range::new(KeyRange::all());
        let floor = self.reference.last();
        let request = self.cluster.submit_read(at, range.clone());
        self.record(format!("submit read a at={} as=r{}", at.0, request.0));
        self.waiting.insert(request, Waiting { at, floor, kind: Kind::Read(range) });
    }

    pub(crate) fn cancel(&mut self, position: usize) {
        if self.waiting.is_empty() {
            return;
        }
        let (request, waiting) =
            self.waiting.iter().nth(position % self.waiting.len()).expect("counted modulo the length");
        let request = *request;
        let at = waiting.at;
        self.record(format!("cancel r{}", request.0));
        self.cluster.cancel(at, request);
    }

    fn partition(&mut self, bits: u8) {
        let ids = self.ids();
        let inside: Vec<NodeId> = ids.into_iter().filter(|id| bits >> (id.0 % 8) & 1 == 1).collect();
        let names: Vec<String> = inside.iter().map(|id| id.0.to_string()).collect();
        if !inside.is_empty() && inside.len() < self.cluster.members().len() {
            self.record(format!("partition {}", names.join(" ")));
            self.cluster.partition(inside);
        }
    }

    fn cut(&mut self, from: NodeId, to: NodeId) {
        if from != to {
            self.record(format!("cut {} {}", from.0, to.0));
            self.cluster.cut(from, to);
        }
    }

    fn restore_link(&mut self, from: NodeId, to: NodeId) {
        if self.cluster.links().is_cut((from, to)) {
            self.record(format!("restore {} {}", from.0, to.0));
            self.cluster.restore_link(from, to);
        }
    }

    fn crash(&mut self, id: NodeId, keep: usize) {
        if self.cluster.replica(id).is_some() {
            self.record(format!("crash {} keep={keep}", id.0));
            self.cluster.crash_keeping(id, keep);
        }
    }

    pub(crate) fn restart(&mut self, id: NodeId) {
        if self.cluster.replica(id).is_none() {
            self.record(format!("restart {}", id.0));
            self.cluster.restart(id);
        }
    }

    /// Restarts one of the members that are down, if there is one.
    fn restart_nth(&mut self, position: u8) {
        let down: Vec<NodeId> =
            self.ids().into_iter().filter(|id| self.cluster.replica(*id).is_none()).collect();
        if !down.is_empty() {
            self.restart(down[usize::from(position) % down.len()]);
        }
    }

    fn compact(&mut self, id: NodeId) {
        if self.cluster.replica(id).is_some() {
            self.record(format!("compact {}", id.0));
            self.cluster.compact(id);
        }
    }

    /// Applies a fault to one of the links that carry messages. `verb` is its name in the scenario language.
    fn disturb(&mut self, link: u8, verb: &str, fault: fn(&mut Cluster<StoreOf<K>, P>, NodeId, NodeId)) {
        if let Some((from, to)) = self.link(link) {
            self.record(format!("{verb} {} {}", from.0, to.0));
            fault(&mut self.cluster, from, to);
        }
    }

    /// Holds back a member's syncs, or releases them.
    pub(crate) fn hold(&mut self, id: NodeId, hold: bool) {
        if self.held.contains(&id) != hold {
            self.record(format!("{} {}", if hold { "hold-disk" } else { "release-disk" }, id.0));
            self.cluster.hold_disk(id, hold);
            if hold {
                self.held.insert(id)
            } else {
                self.held.remove(&id)
            };
        }
    }

    fn sync(&mut self, id: NodeId, count: usize) {
        let member = &self.cluster.members()[&id];
        if member.replica().is_some() && member.disk().pending() > 0 {
            let count = count.min(member.disk().pending());
            self.record(format!("sync {} {count}", id.0));
            self.cluster.sync(id, count);
        }
    }

    fn link(&self, position: u8) -> Option<(NodeId, NodeId)> {
        let loaded = self.cluster.links().loaded();
        let (link, _) = loaded.get(usize::from(position).checked_rem(loaded.len())?)?;
        Some(*link)
    }

    fn deliver_on(&mut self, from: NodeId, to: NodeId, count: usize) {
        self.record(format!("deliver {} {} {count}", from.0, to.0));
        for _ in 0..count {
            self.cluster.deliver_message(from, to);
        }
    }

    /// Takes random steps. Each delivers one message or syncs one write.
    fn random_steps(&mut self, count: u8, seed: u16) {
        let mut random = Random::new(u64::from(seed));
        for _ in 0..count {
            let loaded = self.cluster.links().loaded();
            let is_waiting = |id: &NodeId| {
                let member = &self.cluster.members()[id];
                member.replica().is_some() && member.disk().pending() > 0
            };
            let unsynced: Vec<NodeId> = self.ids().into_iter().filter(is_waiting).collect();
            let choices = (loaded.len() + unsynced.len()) as u64;
            if choices == 0 {
                return;
            }
            let choice = usize::try_from(random.below(choices)).expect("a small number");
            match loaded.get(choice) {
                Some(((from, to), _)) => self.deliver_on(*from, *to, 1),
                None => self.sync(unsynced[choice - loaded.len()], 1),
            }
        }
    }

    pub(crate) fn elapse(&mut self, ms: u64) {
        self.record(format!("elapse {ms}ms"));
        self.cluster.elapse(ms);
    }

    fn timeout(&mut self, id: NodeId, timer: Timer) {
        let is_set = self.cluster.replica(id).is_some_and(|replica| replica.node().timers().contains(timer));
        if is_set {
            self.record(format!("timeout {} {}", id.0, super::script::timer(timer)));
            self.cluster.timeout(id, timer);
        }
    }

    fn change(&mut self, change: MemberChange, deliver: bool) {
        let (name, id) = match change {
            MemberChange::AddLearner(id) => ("add-learner", id),
            MemberChange::Promote(id) => ("promote", id),
            MemberChange::Remove(id) => ("remove", id),
        };
        if let MemberChange::AddLearner(id) = change {
            self.cluster.join(id);
        }
        let at = self.resolve(Member::Leader);
        let floor = self.reference.last();
        if deliver {
            let request = self.cluster.change_members(vec![change]);
            self.record(format!("{name} {} as=r{}", id.0, request.0));
            self.waiting.insert(request, Waiting { at, floor, kind: Kind::Administration });
        } else {
            let request = self.cluster.submit_change(at, vec![change]);
            self.record(format!("submit {name} {} at={} as=r{}", id.0, at.0, request.0));
            self.waiting.insert(request, Waiting { at, floor, kind: Kind::Administration });
        }
    }

    fn transfer(&mut self, to: NodeId) {
        let at = self.resolve(Member::Leader);
        let floor = self.reference.last();
        let request = self.cluster.submit_transfer(at, to);
        self.record(format!("submit transfer {} at={} as=r{}", to.0, at.0, request.0));
        self.waiting.insert(request, Waiting { at, floor, kind: Kind::Administration });
    }
}
