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

/// Directions between two replicas.
pub type Links = BTreeSet<(usize, usize)>;
/// Who must agree: a majority of each of these sets.
pub type Electorate = Vec<BTreeSet<usize>>;
type Verdict = Result<(), &'static str>;

/// A replica's log: so much of the committed sequence, then a tail that is not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica<V> {
    /// How much of the committed sequence the log begins with.
    pub prefix: usize,
    /// The rest of the log.
    pub tail: Vec<V>,
    /// How much of the prefix the replica knows to be committed.
    pub known: usize,
}

/// What a replica is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order<V> {
    /// This is its log.
    Take(Replica<V>),
    /// After so many values, these are committed.
    Committed(usize, Vec<V>),
}

/// The behaviour of every replica.
#[derive(Clone, Copy, Debug)]
pub struct Obey<V>(pub PhantomData<V>);

impl<V: Clone + Debug + Ord + Hash> Actor for Obey<V> {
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

/// What may happen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<V> {
    /// As this electorate holds them, so many values of a tail are committed; new ones are appended to it.
    Lead(usize, Electorate, usize, Vec<V>),
    /// A replica takes another log, or learns that more of its log is committed.
    Follow(usize, Replica<V>),
    /// A replica starts again with what its disk holds.
    Crash(usize, Replica<V>),
    /// Directions fail: a partition.
    Cut(Links),
    /// Directions work again. If all do, the cluster is healed.
    Restore(Links),
    /// A replica with nothing joins.
    Join(usize),
    /// A replica leaves for good.
    Leave(usize),
}

/// The abstract cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cluster<V> {
    /// Everything ever committed, in order.
    pub committed: Vec<V>,
    /// Everything ever proposed that is not committed.
    pub open: BTreeSet<V>,
    /// The directions that carry nothing.
    pub cuts: Links,
    /// The replicas.
    pub replicas: BTreeMap<usize, Replica<V>>,
    /// Who agreed to the last commit.
    pub electorate: Electorate,
}

fn ensure(holds: bool, refusal: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(refusal) }
}

impl<V: Clone + Debug + Ord + Hash> Cluster<V> {
    /// A cluster of replicas that hold nothing.
    pub fn new(count: usize) -> Cluster<V> {
        let committed = vec![];
        let open = BTreeSet::new();
        let cuts = Links::new();
        let electorate = vec![(0..count).collect()];
        let start = |id: usize| (id, Obey(PhantomData).on_start(id.into(), &None, &mut Out::new()));
        Cluster { committed, open, cuts, replicas: (0..count).map(start).collect(), electorate }
    }

    /// Whether a majority holds everything committed.
    pub fn is_safe(&self) -> bool {
        let len = self.committed.len();
        len == 0 || self.agrees(&self.electorate, |replica| replica.prefix == len)
    }

    fn agrees(&self, electorate: &Electorate, holds: impl Fn(&Replica<V>) -> bool) -> bool {
        let agrees = |id: &&usize| self.replicas.get(id).is_some_and(&holds);
        electorate.iter().all(|set| set.iter().filter(agrees).count() * 2 > set.len())
    }

    fn tell(&mut self, id: usize, order: Order<V>) {
        let mut state = Cow::Borrowed(&self.replicas[&id]);
        Obey(PhantomData).on_msg(id.into(), &mut state, id.into(), order, &mut Out::new());
        let state = state.into_owned();
        self.replicas.insert(id, state);
    }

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

    /// Carries out an action, or says why it is impossible; the cluster then means nothing any more.
    pub fn step(&mut self, action: Action<V>) -> Verdict {
        let len = self.committed.len();
        let replica = |id: usize| self.replicas.get(&id).ok_or("does not exist");
        match action {
            Action::Lead(at, electorate, commits, proposes) => {
                let mut log = replica(at)?.clone();
                if commits > 0 {
                    ensure(
                        log.prefix == len && log.tail.len() >= commits,
                        "commits a value that it does not hold",
                    )?;
                    let values = log.tail[..commits].to_vec();
                    let holds = |other: &Replica<V>| other.prefix == len && other.tail.starts_with(&values);
                    ensure(self.agrees(&electorate, holds), "commits a value that no majority holds")?;
                    self.open.retain(|value| !values.contains(value));
                    self.committed.extend(values.iter().cloned());
                    self.electorate = electorate;
                    let ids: Vec<usize> = self.replicas.keys().copied().collect();
                    ids.iter().for_each(|id| self.tell(*id, Order::Committed(len, values.clone())));
                    log = Replica { known: len + commits, ..self.replicas[&at].clone() };
                }
                let new = |value: &V| !self.open.contains(value) && !self.committed.contains(value);
                ensure(proposes.iter().all(new), "proposes a value twice")?;
                self.open.extend(proposes.iter().cloned());
                log.tail.extend(proposes);
                self.tell(at, Order::Take(log));
            }
            Action::Follow(at, log) => {
                let now = replica(at)?;
                let reached = self.replicas.keys().any(|id| *id != at && !self.cuts.contains(&(*id, at)));
                ensure(
                    reached || (now.prefix, &now.tail) == (log.prefix, &log.tail),
                    "changes its log while unreachable",
                )?;
                ensure(log.known >= now.known, "lowers its commit index")?;
                self.take(at, log)?;
            }
            Action::Crash(at, log) => {
                ensure(log.known <= replica(at)?.known, "raises its commit index in a crash")?;
                self.take(at, log)?;
            }
            Action::Cut(links) => self.cuts.extend(links),
            Action::Restore(links) => self.cuts.retain(|link| !links.contains(link)),
            Action::Join(id) => {
                let start = Obey(PhantomData).on_start(id.into(), &None, &mut Out::new());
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
}
