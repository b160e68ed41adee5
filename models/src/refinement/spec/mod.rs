//! The abstract cluster: a replicated log as its users think of it, without any production code.
//!
//! There is one committed sequence. A replica holds a prefix of it, knows part of that prefix to be
//! committed, and has an unacknowledged tail. Replicas are passive stateright [`Actor`]s, and [`Cluster`]
//! holds the guards. Any replica that holds all committed values may lead. Any log of proposed values may
//! reach a connected replica, if it keeps what that replica knows to be committed and a majority keeps all
//! committed values.
//!
//! Left out: terms, messages, disks and elections. After a crash a replica may come back with any log.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::marker::PhantomData;

use stateright::actor::{Actor, Id, Out};

pub mod explore;

/// Directed links, as pairs of replica ids.
pub type Links = BTreeSet<(usize, usize)>;
/// The voter sets of a configuration. A commit needs a majority of each, so a joint configuration has two.
pub type Electorate = Vec<BTreeSet<usize>>;
type Verdict = Result<(), &'static str>;

/// A replica's log: a prefix of the committed sequence, followed by an unacknowledged tail.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica<V> {
    /// The length of the log's common prefix with the committed sequence.
    pub prefix: usize,
    /// The rest of the log.
    pub tail: Vec<V>,
    /// The commit index: how much of the prefix the replica knows to be committed.
    pub known: usize,
}

/// A message from the abstract cluster to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order<V> {
    /// Replace the log with this one.
    Take(Replica<V>),
    /// These values were committed, after a committed sequence of this length.
    Committed(usize, Vec<V>),
}

/// The actor of an abstract replica. It only applies the orders that it receives.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaActor<V>(pub PhantomData<V>);

impl<V: Clone + Debug + Ord + Hash> Actor for ReplicaActor<V> {
    type Msg = Order<V>;
    type State = Replica<V>;
    type Timer = ();
    type Storage = ();
    type Random = ();

    fn on_start(&self, _: Id, _: &Option<()>, _: &mut Out<Self>) -> Replica<V> {
        Replica { prefix: 0, tail: Vec::new(), known: 0 }
    }

    fn on_msg(&self, _: Id, state: &mut Cow<Replica<V>>, _: Id, order: Order<V>, _: &mut Out<Self>) {
        match order {
            Order::Take(log) => *state = Cow::Owned(log),
            Order::Committed(after, values) if state.prefix == after => {
                let held = state.tail.iter().zip(&values).take_while(|(own, value)| own == value).count();
                state.to_mut().tail.drain(..held);
                state.to_mut().prefix += held;
            }
            Order::Committed(..) => {}
        }
    }
}

/// A step of the abstract cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<V> {
    /// `Lead(at, electorate, commits, proposes)`: the replica `at` commits the first `commits` values of its tail,
    /// which a quorum of `electorate` must hold. It then appends `proposes`.
    Lead(usize, Electorate, usize, Vec<V>),
    /// A replica adopts another log, or learns that more of its log is committed.
    Follow(usize, Replica<V>),
    /// A replica crashes, and keeps only the log on its disk.
    Crash(usize, Replica<V>),
    /// These links are cut.
    Cut(Links),
    /// These links are restored.
    Restore(Links),
    /// An empty replica joins.
    Join(usize),
    /// A replica leaves permanently.
    Leave(usize),
}

/// The abstract cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cluster<V> {
    /// All committed values, in order.
    pub committed: Vec<V>,
    /// The values that were proposed and are not committed.
    pub open: BTreeSet<V>,
    /// The links that are cut.
    pub cuts: Links,
    /// The replicas.
    pub replicas: BTreeMap<usize, Replica<V>>,
    /// The electorate of the last commit.
    pub electorate: Electorate,
}

fn ensure(holds: bool, refusal: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(refusal) }
}

impl<V: Clone + Debug + Ord + Hash> Cluster<V> {
    /// Creates a cluster of empty replicas.
    pub fn new(count: usize) -> Cluster<V> {
        let committed = vec![];
        let open = BTreeSet::new();
        let cuts = Links::new();
        let electorate = vec![(0..count).collect()];
        let start = |id: usize| (id, ReplicaActor(PhantomData).on_start(id.into(), &None, &mut Out::new()));
        Cluster { committed, open, cuts, replicas: (0..count).map(start).collect(), electorate }
    }

    /// Whether a quorum of the last electorate holds all committed values.
    pub fn is_safe(&self) -> bool {
        let len = self.committed.len();
        len == 0 || self.agrees(&self.electorate, |replica| replica.prefix == len)
    }

    /// Whether `holds` is true for a majority of each set of `electorate`.
    fn agrees(&self, electorate: &Electorate, holds: impl Fn(&Replica<V>) -> bool) -> bool {
        let agrees = |id: &&usize| self.replicas.get(id).is_some_and(&holds);
        electorate.iter().all(|set| set.iter().filter(agrees).count() * 2 > set.len())
    }

    fn tell(&mut self, id: usize, order: Order<V>) {
        let mut state = Cow::Borrowed(&self.replicas[&id]);
        ReplicaActor(PhantomData).on_msg(id.into(), &mut state, id.into(), order, &mut Out::new());
        let state = state.into_owned();
        self.replicas.insert(id, state);
    }

    /// Replaces a replica's log, if the log is valid and no committed value loses its quorum.
    fn take(&mut self, id: usize, log: Replica<V>) -> Verdict {
        ensure(
            log.known <= log.prefix && log.prefix <= self.committed.len(),
            "treats an uncommitted value as committed",
        )?;
        let distinct = log.tail.iter().filter(|value| self.open.contains(value)).collect::<BTreeSet<_>>();
        ensure(distinct.len() == log.tail.len(), "holds an unproposed or duplicate value")?;
        self.tell(id, Order::Take(log));
        ensure(self.is_safe(), "loses a committed value")
    }

    /// Applies an action, or returns the guard that forbids it. After an error the cluster is invalid.
    pub fn step(&mut self, action: Action<V>) -> Verdict {
        match action {
            Action::Lead(at, electorate, commits, proposes) => {
                self.lead(at, electorate, commits, proposes)?
            }
            Action::Follow(at, log) => self.follow(at, log)?,
            Action::Crash(at, log) => {
                ensure(log.known <= self.replica(at)?.known, "raises its commit index in a crash")?;
                self.take(at, log)?;
            }
            Action::Cut(links) => self.cuts.extend(links),
            Action::Restore(links) => self.cuts.retain(|link| !links.contains(link)),
            Action::Join(id) => {
                let start = ReplicaActor(PhantomData).on_start(id.into(), &None, &mut Out::new());
                ensure(self.replicas.insert(id, start).is_none(), "joins twice")?;
            }
            Action::Leave(id) => {
                self.cuts.retain(|(from, to)| *from != id && *to != id);
                ensure(
                    self.replicas.remove(&id).is_some() && self.is_safe(),
                    "leaves a committed value without a majority",
                )?;
            }
        }
        Ok(())
    }

    fn replica(&self, id: usize) -> Result<&Replica<V>, &'static str> {
        self.replicas.get(&id).ok_or("does not exist")
    }

    /// Takes the step [`Action::Lead`], or returns the guard that forbids it.
    fn lead(&mut self, at: usize, electorate: Electorate, commits: usize, proposes: Vec<V>) -> Verdict {
        let len = self.committed.len();
        let mut log = self.replica(at)?.clone();
        if commits > 0 {
            // Only a replica with the whole committed sequence may extend it. This is leader completeness.
            ensure(log.prefix == len && log.tail.len() >= commits, "commits a value that it does not hold")?;
            self.commit(electorate, &log.tail[..commits])?;
            log = Replica { known: len + commits, ..self.replicas[&at].clone() };
        }

        let is_new = |value: &V| !self.open.contains(value) && !self.committed.contains(value);
        ensure(proposes.iter().all(is_new), "proposes a value twice")?;
        self.open.extend(proposes.iter().cloned());
        log.tail.extend(proposes);
        self.tell(at, Order::Take(log));
        Ok(())
    }

    /// Appends `values` to the committed sequence, if a quorum of `electorate` holds them.
    fn commit(&mut self, electorate: Electorate, values: &[V]) -> Verdict {
        let len = self.committed.len();
        let holds = |other: &Replica<V>| other.prefix == len && other.tail.starts_with(values);
        ensure(self.agrees(&electorate, holds), "commits a value that no majority holds")?;

        self.open.retain(|value| !values.contains(value));
        self.committed.extend(values.iter().cloned());
        self.electorate = electorate;

        // The values move from each holder's tail to its prefix. No log changes, so this ignores the cuts.
        let ids: Vec<usize> = self.replicas.keys().copied().collect();
        for id in ids {
            self.tell(id, Order::Committed(len, values.to_vec()));
        }
        Ok(())
    }

    fn follow(&mut self, at: usize, log: Replica<V>) -> Verdict {
        let now = self.replica(at)?;

        // A follower gets its entries from another replica, so some link to it must work.
        let is_reachable = self.replicas.keys().any(|id| *id != at && !self.cuts.contains(&(*id, at)));
        let is_same_log = now.prefix == log.prefix && now.tail == log.tail;
        ensure(is_reachable || is_same_log, "changes its log while unreachable")?;
        ensure(log.known >= now.known, "lowers its commit index")?;
        self.take(at, log)
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::ReplicaActor as Obey;
