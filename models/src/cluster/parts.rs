//! The large parts of a state: members, link queues and the ledger.
//!
//! When steps are cached, every part is interned. There are far fewer distinct parts than states, and a step
//! replaces two or three of them. A state is then a row of pointers that is cheap to copy and free to drop.
//! When steps are computed, as in random walks, a state owns its parts and changes them in place.

use dkv::cluster::invariants::Ledger;

use crate::cluster::links::{Link, LinkSet, Queue};
use crate::cluster::member::{Member, Subject};
use crate::cluster::topology::{LINKS_MAX, MEMBERS_MAX};
use crate::inputs::commands::Command;
use crate::support::interned::{Interned, Shared, content_hash, placed_hash};

/// The members, link queues and ledger of a state. Interned parts never equal owned ones.
#[derive(PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // searches copy the large variant, which must not allocate
pub(crate) enum Parts<P: Subject> {
    Interned(Row<P>),
    Owned(Box<Owned<P>>),
}

/// Interned parts. In a cluster smaller than the maximum, the arrays end with empty slots.
#[derive(PartialEq, Eq)]
pub(crate) struct Row<P: Subject> {
    /// The sum of the parts' hashes, each weighted by its position. Replacing a part updates the sum incrementally
    /// (Zobrist, 1970).
    sum: u64,
    busy: LinkSet,
    context: CheckContext,
    members: [Option<Interned<Member<P>>>; MEMBERS_MAX],
    links: [Link; LINKS_MAX],
}

/// The context in which a step is checked: the ledger, and the [summaries](crate::cluster::member::MemberSummary) of
/// all members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct CheckContext {
    /// Identifies the ledger and the summaries together. It is the hash of an interned value, so it is exact.
    pub(crate) hash: u64,
    pub(crate) ledger: Interned<Ledger<Command>>,
}

/// Parts that belong to a single state.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Owned<P: Subject> {
    pub(crate) members: Vec<Member<P>>,
    pub(crate) ledger: Ledger<Command>,
    busy: LinkSet,
    /// An idle link has an empty queue, which keeps its capacity.
    queues: [Queue; LINKS_MAX],
}

impl<P: Subject> Copy for Row<P> {}

impl<P: Subject> Clone for Row<P> {
    #[inline]
    fn clone(&self) -> Row<P> {
        *self
    }
}

impl<P: Subject> Clone for Parts<P> {
    #[inline]
    fn clone(&self) -> Parts<P> {
        match self {
            Parts::Interned(row) => Parts::Interned(*row),
            Parts::Owned(parts) => Parts::Owned(parts.clone()),
        }
    }

    /// Copies in place, because the search recycles a state for every step.
    #[inline(always)]
    fn clone_from(&mut self, source: &Parts<P>) {
        match (self, source) {
            (Parts::Interned(row), Parts::Interned(source)) => row.copy_from(source),
            (parts, source) => parts.replace_by(source),
        }
    }
}

/// The positions of the parts in [`Row::sum`].
const CONTEXT: usize = 0;
const FIRST_MEMBER: usize = CONTEXT + 1;
const FIRST_LINK: usize = FIRST_MEMBER + MEMBERS_MAX;

impl<P: Subject> Row<P> {
    /// Creates a row with no packets in flight.
    pub(crate) fn new(members: &[Interned<Member<P>>], context: CheckContext) -> Row<P> {
        let sum = placed_hash(CONTEXT, context.hash);
        let links = [Link::default(); LINKS_MAX];
        let mut row = Row { sum, busy: LinkSet::NONE, context, members: [None; MEMBERS_MAX], links };
        for (id, member) in members.iter().enumerate() {
            row.place(id, *member);
        }
        row
    }

    /// Copies another row. The links beyond the first six are skipped if they are idle in both rows. The rest is short
    /// enough to be copied without a call to `memcpy`.
    #[inline(always)]
    fn copy_from(&mut self, source: &Row<P>) {
        const OF_THREE: usize = 3 * 2;
        let Row { sum, busy, context, members, links } = source;
        if (self.busy.0 | busy.0) >> OF_THREE != 0 {
            self.links[OF_THREE..].copy_from_slice(&links[OF_THREE..]);
        }
        self.links[..OF_THREE].copy_from_slice(&links[..OF_THREE]);
        self.sum = *sum;
        self.busy = *busy;
        self.context = *context;
        self.members = *members;
    }

    /// Updates the sum for a part whose hash changes from `old` to `new`.
    #[inline]
    fn exchange(&mut self, place: usize, old: u64, new: u64) {
        self.sum = self.sum.wrapping_add(placed_hash(place, new.wrapping_sub(old)));
    }

    /// The members, in the order of their ids.
    pub(crate) fn members(&self) -> impl Iterator<Item = Interned<Member<P>>> {
        self.members.iter().flatten().copied()
    }

    #[inline]
    pub(crate) fn member(&self, id: usize) -> Interned<Member<P>> {
        self.members[id].expect("members are numbered from 0")
    }

    /// Replaces a member. If its summary changes, the caller must also [enter](Row::enter) the new context.
    #[inline]
    pub(crate) fn place(&mut self, id: usize, member: Interned<Member<P>>) {
        let old = self.members[id].replace(member).map_or(0, Interned::content_hash);
        self.exchange(FIRST_MEMBER + id, old, member.content_hash());
    }

    #[inline]
    pub(crate) fn link(&self, at: usize) -> Link {
        self.links[at]
    }

    /// Replaces the queue of a link.
    #[inline(always)]
    pub(crate) fn put(&mut self, at: usize, link: Link) {
        let old = std::mem::replace(&mut self.links[at], link).content_hash();
        self.exchange(FIRST_LINK + at, old, link.content_hash());
        self.busy.set(at, link.0.is_some());
    }

    #[inline]
    pub(crate) fn context(&self) -> CheckContext {
        self.context
    }

    /// Sets the context in which the next step is checked.
    #[inline]
    pub(crate) fn enter(&mut self, context: CheckContext) {
        let old = std::mem::replace(&mut self.context, context);
        self.exchange(CONTEXT, old.hash, context.hash);
    }

    /// Hashes the image of this row under the renaming with index `renaming`. `members` and `links` give the new
    /// position of each member and each link.
    #[inline]
    pub(crate) fn image_hash(&self, renaming: usize, members: &[usize], links: &[usize]) -> u64 {
        let mut sum = placed_hash(CONTEXT, self.context.ledger.image_hash(renaming));
        for (id, new) in members.iter().enumerate() {
            sum = sum.wrapping_add(placed_hash(FIRST_MEMBER + new, self.member(id).image_hash(renaming)));
        }
        for at in self.busy.iter() {
            let image = self.links[at].0.map_or(0, |queue| queue.image_hash(renaming));
            sum = sum.wrapping_add(placed_hash(FIRST_LINK + links[at], image));
        }
        sum
    }

    /// Copies all parts.
    #[cold]
    fn owned(&self) -> Box<Owned<P>> {
        Box::new(Owned {
            members: self.members().map(|member| Member::clone(&member)).collect(),
            ledger: Ledger::clone(&self.context.ledger),
            busy: self.busy,
            queues: self.links.map(|link| link.queue().cloned().unwrap_or_default()),
        })
    }
}

impl<P: Subject> Owned<P> {
    /// Creates parts with no packets in flight.
    pub(crate) fn new(members: Vec<Member<P>>, ledger: Ledger<Command>) -> Owned<P> {
        Owned { members, ledger, busy: LinkSet::NONE, queues: Default::default() }
    }

    #[cold] // exhaustive searches intern their parts
    fn content_hash(&self) -> u64 {
        content_hash(self)
    }

    /// Changes the queue of a link, and updates the set of busy links.
    #[inline]
    pub(crate) fn on_link<T>(&mut self, at: usize, change: impl FnOnce(&mut Queue) -> T) -> T {
        let result = change(&mut self.queues[at]);
        self.busy.set(at, !self.queues[at].packets.is_empty());
        result
    }
}

/// The panic message for a caller that expects interned parts.
const NOT_INTERNED: &str = "the step cache needs interned parts";

impl<P: Subject> Parts<P> {
    #[cold] // exhaustive searches intern their parts
    #[inline(never)]
    fn replace_by(&mut self, source: &Parts<P>) {
        *self = source.clone();
    }

    /// The hash of all parts.
    #[inline]
    pub(crate) fn content_hash(&self) -> u64 {
        match self {
            Parts::Interned(row) => row.sum,
            Parts::Owned(parts) => parts.content_hash(),
        }
    }

    /// The member `id`.
    ///
    /// # Panics
    /// There is no such member.
    #[inline]
    pub(crate) fn member(&self, id: usize) -> &Member<P> {
        match self {
            Parts::Interned(row) => row.member(id).value(),
            Parts::Owned(parts) => &parts.members[id],
        }
    }

    /// A handle to the member `id` that may outlive the state.
    pub(crate) fn share(&self, id: usize) -> Shared<Member<P>> {
        match self {
            Parts::Interned(row) => row.member(id).into(),
            Parts::Owned(parts) => parts.members[id].clone().into(),
        }
    }

    /// The queue of a link, unless the link is idle.
    #[inline]
    pub(crate) fn queue(&self, link: usize) -> Option<&Queue> {
        match self {
            Parts::Interned(row) => row.links[link].queue(),
            Parts::Owned(parts) => parts.busy.contains(link).then(|| &parts.queues[link]),
        }
    }

    /// The links that have packets in flight.
    #[inline]
    pub(crate) fn busy(&self) -> LinkSet {
        match self {
            Parts::Interned(row) => row.busy,
            Parts::Owned(parts) => parts.busy,
        }
    }

    /// The ledger.
    #[inline]
    pub(crate) fn ledger(&self) -> &Ledger<Command> {
        match self {
            Parts::Interned(row) => row.context.ledger.value(),
            Parts::Owned(parts) => &parts.ledger,
        }
    }

    /// Drops all packets on a link.
    #[inline]
    pub(crate) fn clear(&mut self, link: usize) {
        match self {
            Parts::Interned(row) => row.put(link, Link::default()),
            Parts::Owned(parts) => parts.on_link(link, |queue| *queue = Queue::default()),
        }
    }

    /// The interned parts. Only the step cache and symmetry reduction call this, and they intern every state.
    #[inline]
    pub(crate) fn row(&self) -> &Row<P> {
        let Parts::Interned(row) = self else { panic!("{NOT_INTERNED}") };
        row
    }

    /// Like [`Parts::row`], but mutable.
    #[inline]
    pub(crate) fn row_mut(&mut self) -> &mut Row<P> {
        let Parts::Interned(row) = self else { panic!("{NOT_INTERNED}") };
        row
    }

    /// The parts, for changes in place. Interned parts are copied first.
    #[inline]
    pub(crate) fn owned_mut(&mut self) -> &mut Owned<P> {
        if let Parts::Interned(row) = self {
            *self = Parts::Owned(row.owned());
        }
        let Parts::Owned(parts) = self else { unreachable!("the parts were just copied") };
        parts
    }
}
