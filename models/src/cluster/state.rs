//! The state of the whole cluster: replicas with their disks, links, the ghost ledger and the spent budgets.
//!
//! The large parts are in `parts.rs`, so copying a state copies pointers.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use dkv::cluster::invariants::Ledger;

use crate::cluster::links::{LinkSet, Queue};
use crate::cluster::member::{Member, Node, Subject};
use crate::cluster::parts::Parts;
use crate::cluster::promises::Promises;
use crate::cluster::symmetry;
use crate::cluster::topology::{AROUND, DIRECTIONS, MEMBERS_MAX, link_between};
use crate::configurations::Configuration;
use crate::inputs::budgets::Counts;
use crate::inputs::commands::{Command, Packet};
use crate::properties::Broken;
use crate::support::interned::{content_hash, row_hash};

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
        assert!(count <= MEMBERS_MAX, "a state holds at most {MEMBERS_MAX} members");
        let count = u8::try_from(count).expect("members are few");
        let spent = Counts::default();
        let promises = Promises::default();
        State { configuration, count, cut: LinkSet::NONE, parts, spent, promises, violated: None }
    }

    /// What the state is known by: equal ones have the same, and two others only by an accident.
    #[must_use]
    #[inline(always)]
    pub(crate) fn fingerprint(&self) -> u64 {
        let State { configuration, spent, promises, violated, .. } = self;
        let of_orbit = || {
            let [s0, s1, s2] = spent.words();
            row_hash(&[orbit(self).0, promises.word(), s0, s1, s2, 0])
        };
        match violated {
            None if configuration.symmetry => of_orbit(),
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

/// The hash that a state shares with all its renamings, and the number of distinct states among them.
#[must_use]
#[inline]
pub fn orbit<P: Subject>(state: &State<P>) -> (u64, usize) {
    symmetry::orbit_of(state.parts.row(), state.count(), state.cut)
}
