//! One moment of the whole cluster: replicas with their disks, links, the ghost ledger, what is spent.
//!
//! What it consists of is in `src/cluster/parts.rs`, so that copying a state copies addresses.
//!
//! Left out: what to do with it ([`environment`](crate::direct::environment)) and what must hold of it
//! ([`properties`](crate::properties)).

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use dkv::cluster::invariants::Ledger;
use dkv::cluster::{self, Worker};
use dkv::kv::Response;
use dkv::raft::log::Log;
use dkv::raft::{Durable, NodeId, RequestId, Vitals};
use dkv::replica::{self, Replica};

use crate::cluster::diagram::{Drawn, Event, Fate, Flight};
use crate::cluster::links::{LinkSet, Queue};
use crate::cluster::parts::Parts;
use crate::cluster::promises::Promises;
use crate::cluster::shorthand;
use crate::cluster::symmetry;
use crate::configurations::Configuration;
use crate::direct::converge;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::actions::Action;
use crate::inputs::budgets::Counts;
use crate::inputs::commands::{Command, Machine, Node, Subject};
use crate::inputs::requests;
use crate::properties::{Broken, CONVERGENCE, STEPWISE};
use crate::support::interned::{Shared, content_hash, row_hash};

/// The most members of a model.
pub const MEMBERS_MAX: usize = 5;
/// The directions between that many members.
pub(crate) const LINKS_MAX: usize = MEMBERS_MAX * (MEMBERS_MAX - 1);
/// The most reads of a model.
pub const READS_MAX: usize = 4;

/// The directions between so many members, in the order of their links. Every step asks for them.
const DIRECTIONS: [[(u8, u8); LINKS_MAX]; MEMBERS_MAX + 1] = {
    let (mut tables, mut count) = ([[(0, 0); LINKS_MAX]; MEMBERS_MAX + 1], 0);
    while count <= MEMBERS_MAX {
        let (mut link, mut pair) = (0, 0);
        while pair < count * count {
            let (from, to) = (pair / count, pair % count);
            if from != to {
                tables[count][link] = (from as u8, to as u8);
                link += 1;
            }
            pair += 1;
        }
        count += 1;
    }
    tables
};

/// The links that lead to each of so many members, and those that leave it, a bit for each link.
const AROUND: [[(u32, u32); MEMBERS_MAX]; MEMBERS_MAX + 1] = {
    let (mut tables, mut count) = ([[(0, 0); MEMBERS_MAX]; MEMBERS_MAX + 1], 2);
    while count <= MEMBERS_MAX {
        let mut link = 0;
        while link < count * (count - 1) {
            let (from, to) = DIRECTIONS[count][link];
            tables[count][to as usize].0 |= 1 << link;
            tables[count][from as usize].1 |= 1 << link;
            link += 1;
        }
        count += 1;
    }
    tables
};

/// What travels on a link.
pub type Packet = replica::Packet<Command, Response>;
/// The executor that ships for simulations: a replica, its state machine and its disk.
pub type Executor<P> = cluster::Member<Machine<P>, P>;

/// What others are judged against: all of a member that an invariant over several members reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Standing<P: Subject> {
    /// Term, vote, commit index, leadership; nothing of a member that is down.
    pub vitals: Option<Vitals>,
    /// The log in memory; nothing of a member that is down.
    pub log: Option<Arc<Log<Command>>>,
    /// The log on disk.
    pub synced: Arc<Durable<Command>>,
    /// What is applied.
    pub machine: Machine<P>,
}

impl<P: Subject> Standing<P> {
    fn of(executor: &Executor<P>) -> Standing<P> {
        let node = executor.replica().map(Replica::node);
        Standing {
            vitals: node.map(Vitals::of),
            log: node.map(|node| Arc::new(node.log().clone())),
            synced: Arc::new(executor.disk().synced().clone()),
            machine: executor.machine().clone(),
        }
    }

    /// What [`Standing::of`] this would be, unless that is equal. Logs that are still the same are shared.
    fn changed(&self, executor: &Executor<P>, has_written: bool) -> Option<Standing<P>> {
        let (node, disk) = (executor.replica().map(Replica::node), executor.disk().synced());
        let (vitals, machine) = (node.map(Vitals::of), executor.machine());
        let is_logged = self.log.as_deref() == node.map(|node| node.log());
        debug_assert!(has_written || *self.synced == *disk, "a disk changes when it syncs or crashes");
        let is_synced = !has_written || *self.synced == *disk;
        if is_logged && is_synced && self.vitals == vitals && self.machine == *machine {
            return None;
        }
        let log = if is_logged { self.log.clone() } else { node.map(|node| Arc::new(node.log().clone())) };
        let synced = if is_synced { self.synced.clone() } else { Arc::new(disk.clone()) };
        Some(Standing { vitals, log, synced, machine: machine.clone() })
    }
}

/// A member: the shipped replica with its state machine and its disk. Of one that is down only the disk is
/// left, so all that crashed with equal disks are one value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member<P: Subject> {
    /// All of it.
    pub executor: Executor<P>,
    /// What follows from that for others. Many members have the same.
    pub standing: Shared<Standing<P>>,
}

impl<P: Subject> Member<P> {
    /// A member as its executor left it.
    #[must_use]
    pub fn new(executor: Executor<P>) -> Member<P> {
        Member { standing: Standing::of(&executor).into(), executor }
    }

    /// After its executor has changed, so does its standing, unless others notice nothing. Returns the one that it replaces.
    /// `has_written` says that its disk has synced or crashed.
    pub(crate) fn stand(&mut self, has_written: bool) -> Option<Shared<Standing<P>>> {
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

/// One moment of the whole cluster.
#[derive(PartialEq, Eq)]
pub struct State<P: Subject> {
    /// The world that it is a state of, the same in all of a run.
    pub configuration: &'static Configuration,
    /// How many members there are.
    count: u8,
    /// The directions that are cut.
    pub cut: LinkSet,
    /// The members, what is on the links, and the ledger.
    pub(crate) parts: Parts<P>,
    /// What is used of the budgets.
    pub spent: Counts,
    /// Ghost: what clients were promised.
    pub promises: Promises,
    /// The property that the step into this state broke. Such a state has no successors.
    pub violated: Option<Arc<Broken>>,
}

/// All fields are named, so that a new one cannot be forgotten.
impl<P: Subject> Clone for State<P> {
    #[inline]
    fn clone(&self) -> State<P> {
        let State { configuration, count, cut, parts, spent, promises, violated } = self;
        State {
            configuration,
            count: *count,
            cut: *cut,
            parts: parts.clone(),
            spent: *spent,
            promises: *promises,
            violated: violated.clone(),
        }
    }

    /// In place: a search makes a state of another for each step.
    #[inline(always)]
    fn clone_from(&mut self, source: &State<P>) {
        let State { configuration, count, cut, parts, spent, promises, violated } = source;
        self.configuration = configuration;
        self.count = *count;
        self.cut = *cut;
        self.parts.clone_from(parts);
        self.spent = *spent;
        self.promises = *promises;
        self.violated.clone_from(violated);
    }
}

impl<P: Subject> Hash for State<P> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint());
    }
}

impl<P: Subject> State<P> {
    /// So many members that have just been founded: nothing is cut, on its way or spent.
    ///
    /// # Panics
    /// There are more than [`MEMBERS_MAX`].
    pub(crate) fn founded(configuration: &'static Configuration, count: usize, parts: Parts<P>) -> State<P> {
        assert!(count <= MEMBERS_MAX, "a state has room for {MEMBERS_MAX} members");
        let count = u8::try_from(count).expect("members are few");
        let (spent, promises) = (Counts::default(), Promises::default());
        State { configuration, count, cut: LinkSet::NONE, parts, spent, promises, violated: None }
    }

    /// What the state is known by: equal ones have the same, and two others only by an accident.
    #[must_use]
    #[inline(always)]
    pub(crate) fn fingerprint(&self) -> u64 {
        let State { configuration, spent, promises, violated, .. } = self;
        let orbit = || {
            let [s0, s1, s2] = spent.words();
            row_hash(&[symmetry::orbit(self).0, promises.word(), s0, s1, s2, 0])
        };
        match violated {
            None if configuration.symmetry => orbit(),
            None => self.hash_as_if(spent),
            // What is said of it names members.
            Some(broken) if configuration.symmetry => content_hash(broken.property),
            Some(broken) => self.hash_as_if(spent) ^ content_hash(&**broken),
        }
    }

    /// The hash of the state as if this was spent, and without what is broken in it. The parts keep the sum of theirs, so that few
    /// words are left to hash.
    #[must_use]
    #[inline(always)]
    pub(crate) fn hash_as_if(&self, spent: &Counts) -> u64 {
        let [s0, s1, s2] = spent.words();
        row_hash(&[self.parts.content_hash(), u64::from(self.cut.0), self.promises.word(), s0, s1, s2])
    }

    /// How many members there are.
    #[must_use]
    pub fn count(&self) -> usize {
        usize::from(self.count)
    }

    /// The members, in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = &Member<P>> + Clone {
        (0..self.count()).map(|id| self.member(id))
    }

    /// A member.
    ///
    /// # Panics
    /// There is no such member.
    #[must_use]
    pub fn member(&self, id: usize) -> &Member<P> {
        self.parts.member(id)
    }

    /// Ghost: every entry ever committed anywhere, who led. Nothing of the cluster sees it.
    #[must_use]
    pub fn ledger(&self) -> &Ledger<Command> {
        self.parts.ledger()
    }

    /// The nodes of the members that are up.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<P>> + Clone {
        self.members().filter_map(|member| member.node())
    }

    /// The position of a direction among the links and in `cut`.
    #[must_use]
    pub fn link(&self, from: usize, to: usize) -> usize {
        link_between(self.count(), from, to)
    }

    /// From whom to whom the link at a position leads.
    #[inline]
    pub(crate) fn direction(&self, link: usize) -> (usize, usize) {
        let (from, to) = DIRECTIONS[self.count()][link];
        (usize::from(from), usize::from(to))
    }

    /// What is in a direction.
    #[must_use]
    pub fn queue(&self, from: usize, to: usize) -> Option<&Queue> {
        self.parts.queue(self.link(from, to))
    }

    /// Whether a direction is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(self.link(from, to))
    }

    /// Every direction between two members, in the order of their links.
    pub fn directions(&self) -> impl ExactSizeIterator<Item = (usize, usize)> + use<P> {
        let count = self.count();
        let directions = &DIRECTIONS[count][..count * count.saturating_sub(1)];
        directions.iter().map(|(from, to)| (usize::from(*from), usize::from(*to)))
    }

    /// Whether nothing reaches a member.
    #[must_use]
    pub fn is_deaf(&self, id: usize) -> bool {
        let (into, _) = AROUND[self.count()][id];
        into & !self.cut.0 == 0
    }

    /// Whether a member reaches nobody.
    #[must_use]
    pub fn is_mute(&self, id: usize) -> bool {
        let (_, out_of) = AROUND[self.count()][id];
        out_of & !self.cut.0 == 0
    }

    /// Whether a member is cut off from all others, both ways.
    #[must_use]
    pub fn is_isolated(&self, id: usize) -> bool {
        !self.cut.is_empty() && self.is_deaf(id) && self.is_mute(id)
    }

    /// Cuts a direction and loses what is on it.
    pub fn cut(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        self.cut.set(link, true);
        self.parts.clear(link);
    }

    /// Cuts every direction from and to a member.
    pub(crate) fn isolate(&mut self, id: usize) {
        let (into, out_of) = AROUND[self.count()][id];
        self.cut.0 |= into | out_of;
        LinkSet(self.parts.busy().0 & (into | out_of)).iter().for_each(|link| self.parts.clear(link));
    }

    /// Every packet on every link.
    pub fn packets(&self) -> impl Iterator<Item = &Packet> {
        self.parts
            .busy()
            .iter()
            .filter_map(|link| self.parts.queue(link))
            .flat_map(|queue| &queue.packets)
            .map(|packet| &**packet)
    }

    /// Whether all are up, and nothing is cut, on its way, or on its way to a disk.
    #[must_use]
    pub fn is_healed_and_quiet(&self) -> bool {
        self.parts.busy().is_empty()
            && self.cut.is_empty()
            && self
                .members()
                .all(|member| member.node().is_some() && member.pending() == 0 && !member.has_work())
    }
}

/// The position of a direction among the links of so many members.
#[inline]
pub(crate) fn link_between(count: usize, from: usize, to: usize) -> usize {
    from * (count - 1) + to - usize::from(to > from)
}

/// Members are numbered from 0 and sit at that position.
pub(crate) fn index_of(id: NodeId) -> usize {
    usize::try_from(id.0).expect("members are few")
}

/// The id of the member at a position.
pub(crate) fn id_of(index: usize) -> NodeId {
    NodeId(index as u64)
}

/// The Explorer shows this text: what a person wants to see of a state, with the verdicts at this very
/// state.
impl<P: Subject> fmt::Debug for State<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (id, member) in self.members().enumerate() {
            match member.node() {
                Some(node) => write!(f, "{node}")?,
                None => write!(f, "n{id} down, its log ends at {}", member.synced().last())?,
            }
            if member.pending() > 0 {
                write!(f, " | synced {} +{} writes", member.synced().last(), member.pending())?;
            }
            for worker in Worker::ALL.into_iter().filter(|worker| member.executor.has_work(*worker)) {
                write!(f, " | its {} has work", worker.name())?;
            }
            if member.waiting_requests() > 0 {
                write!(f, " | {} clients wait", member.waiting_requests())?;
            }
            writeln!(f)?;
        }
        shorthand::network(
            f,
            &self.flights(),
            self.directions().filter(|(from, to)| self.is_cut(*from, *to)),
        )?;
        writeln!(f, "committed: {}", shorthand::entries(self.ledger().entries()))?;
        writeln!(f, "spent: {}", self.spent)?;
        // The Explorer has no room for long lines.
        let list = |names: &[&str]| {
            let lines: Vec<String> = names.chunks(5).map(|line| line.join(", ")).collect();
            lines.join(",\n  ")
        };
        let all = list(&STEPWISE);
        if let Some(broken) = &self.violated {
            write!(f, "VIOLATED {broken}")?;
            // A step is judged up to the first property that it breaks.
            let others = STEPWISE.into_iter().chain([CONVERGENCE]).filter(|name| *name != broken.property);
            return write!(f, "\nnot judged beyond that:\n  {}", list(&others.collect::<Vec<_>>()));
        }
        match converge::healed(&mut Memo::new(Stepping::Plain), self) {
            Ok(rounds) => {
                write!(
                    f,
                    "every property holds:\n  {all},\n  {CONVERGENCE} (all are equal after {rounds} rounds)"
                )
            }
            Err(broken) if broken.property == CONVERGENCE => {
                write!(f, "VIOLATED {broken}\nevery other property holds:\n  {all}")
            }
            Err(broken) => write!(f, "every property holds here:\n  {all}\nVIOLATED later, {broken}"),
        }
    }
}

impl<P: Subject> Drawn for State<P> {
    type Action = Action;
    type Response = Response;

    fn lifelines(&self) -> usize {
        self.count()
    }

    fn flights(&self) -> Vec<Flight<Response>> {
        let flights = self.directions().flat_map(|(from, to)| {
            let packets = self.queue(from, to).into_iter().flat_map(|queue| &queue.packets);
            packets.map(move |packet| Flight { from, to, packet: Packet::clone(packet) })
        });
        flights.collect()
    }

    fn event(&self, action: &Action) -> Event<Response> {
        let (way, fate) = match *action {
            Action::Deliver(way) => (way, Fate::Delivered),
            Action::Duplicate(way) => (way, Fate::Duplicated),
            Action::Drop(way) => (way, Fate::Dropped),
            _ => return action.member().map_or(Event::Elsewhere, Event::At),
        };
        let mut link =
            self.flights().into_iter().filter(|flight| (flight.from, flight.to) == (way.from, way.to));
        link.nth(way.position.into()).map_or(Event::Elsewhere, |flight| Event::Packet(flight, fate))
    }

    fn broken(&self) -> Option<&'static str> {
        self.violated.as_ref().map(|broken| broken.property)
    }
}
