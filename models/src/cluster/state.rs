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
use crate::properties::PropertyFailure;
use crate::support::interned::{content_hash, row_hash};

/// A state of the whole cluster.
#[derive(PartialEq, Eq)]
pub struct State<P: Subject> {
    /// The configuration, which all states of a run share.
    pub configuration: &'static Configuration,
    /// The number of members.
    count: u8,
    /// The directed links that are cut.
    pub cut: LinkSet,
    /// The members, the link queues and the ledger.
    pub(crate) parts: Parts<P>,
    /// How much of each budget is spent.
    pub spent: Counts,
    /// Ghost state: the guarantees given to clients.
    pub promises: Promises,
    /// The property that the step into this state violated. Such a state has no successors.
    pub violated: Option<Arc<PropertyFailure>>,
}

/// Both methods name every field, so that a new field cannot be forgotten.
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

    /// Copies in place, because the search recycles a state for every step.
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
    /// The state of `count` newly bootstrapped members: no link is cut, no packet is in flight and no budget is spent.
    ///
    /// # Panics
    /// `count` exceeds [`MEMBERS_MAX`].
    pub(crate) fn initial(configuration: &'static Configuration, count: usize, parts: Parts<P>) -> State<P> {
        assert!(count <= MEMBERS_MAX, "a state holds at most {MEMBERS_MAX} members");
        let count = u8::try_from(count).expect("members are few");
        let spent = Counts::default();
        let promises = Promises::default();
        State { configuration, count, cut: LinkSet::NONE, parts, spent, promises, violated: None }
    }

    /// The 64-bit identity of the state. With symmetry reduction, all renamings of a state share it.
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
            None => self.hash_with_spent(spent),
            // The violation's detail names members, so it differs between renamings. Hash only the property.
            Some(broken) if configuration.symmetry => content_hash(broken.property),
            Some(broken) => self.hash_with_spent(spent) ^ content_hash(&**broken),
        }
    }

    /// Hashes the state with `spent` in place of its own counts, and without its violation. Interned parts maintain
    /// their own hash, so only six words are hashed here.
    #[must_use]
    #[inline(always)]
    pub(crate) fn hash_with_spent(&self, spent: &Counts) -> u64 {
        let [s0, s1, s2] = spent.words();
        row_hash(&[self.parts.content_hash(), u64::from(self.cut.0), self.promises.word(), s0, s1, s2])
    }

    /// The number of members.
    #[must_use]
    pub fn count(&self) -> usize {
        usize::from(self.count)
    }

    /// The members, in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = &Member<P>> + Clone {
        (0..self.count()).map(|id| self.member(id))
    }

    /// The member `id`.
    ///
    /// # Panics
    /// There is no such member.
    #[must_use]
    pub fn member(&self, id: usize) -> &Member<P> {
        self.parts.member(id)
    }

    /// Ghost state: every entry that was ever committed, and the leader of each term. No member can see it.
    #[must_use]
    pub fn ledger(&self) -> &Ledger<Command> {
        self.parts.ledger()
    }

    /// The nodes of the members that are up.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<P>> + Clone {
        self.members().filter_map(|member| member.node())
    }

    /// The index of a directed link, as used in [`LinkSet`].
    #[must_use]
    pub fn link(&self, from: usize, to: usize) -> usize {
        link_between(self.count(), from, to)
    }

    /// The sender and the receiver of the link with this index.
    #[inline]
    pub(crate) fn direction(&self, link: usize) -> (usize, usize) {
        let (from, to) = DIRECTIONS[self.count()][link];
        (usize::from(from), usize::from(to))
    }

    /// The packets in flight on a directed link, unless it is idle.
    #[must_use]
    pub fn queue(&self, from: usize, to: usize) -> Option<&Queue> {
        self.parts.queue(self.link(from, to))
    }

    /// Whether a directed link is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(self.link(from, to))
    }

    /// The sender and the receiver of every link, in the order of the link indexes.
    pub fn directions(&self) -> impl ExactSizeIterator<Item = (usize, usize)> + use<P> {
        let count = self.count();
        let directions = &DIRECTIONS[count][..count * count.saturating_sub(1)];
        directions.iter().map(|(from, to)| (usize::from(*from), usize::from(*to)))
    }

    /// Whether all links to a member are cut.
    #[must_use]
    pub fn is_deaf(&self, id: usize) -> bool {
        let (into, _) = AROUND[self.count()][id];
        into & !self.cut.0 == 0
    }

    /// Whether all links from a member are cut.
    #[must_use]
    pub fn is_mute(&self, id: usize) -> bool {
        let (_, out_of) = AROUND[self.count()][id];
        out_of & !self.cut.0 == 0
    }

    /// Whether a member is cut off from all others, in both directions.
    #[must_use]
    pub fn is_isolated(&self, id: usize) -> bool {
        !self.cut.is_empty() && self.is_deaf(id) && self.is_mute(id)
    }

    /// Cuts a directed link and drops its packets.
    pub fn cut(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        self.cut.set(link, true);
        self.parts.clear(link);
    }

    /// Cuts every link from and to a member, and drops their packets.
    pub(crate) fn isolate(&mut self, id: usize) {
        let (into, out_of) = AROUND[self.count()][id];
        self.cut.0 |= into | out_of;
        for link in LinkSet(self.parts.busy().0 & (into | out_of)).iter() {
            self.parts.clear(link);
        }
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

    /// Whether the cluster is healed and quiescent: all members are up, no link is cut, and no packet, write or job is
    /// pending.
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
