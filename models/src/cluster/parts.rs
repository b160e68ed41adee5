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

/// The parts of a state. Those of two kinds are never equal.
#[derive(PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // the large one is what searches copy, and must cost no allocation
pub(crate) enum Parts<P: Subject> {
    Interned(Row<P>),
    Owned(Box<Owned<P>>),
}

/// Parts that are interned. What there are fewer of is missing at the end.
#[derive(PartialEq, Eq)]
pub(crate) struct Row<P: Subject> {
    /// The hashes of all parts where they are, added up: whoever replaces a part exchanges what it adds (Zobrist, 1970).
    sum: u64,
    busy: LinkSet,
    context: CheckContext,
    members: [Option<Interned<Member<P>>>; MEMBERS_MAX],
    links: [Link; LINKS_MAX],
}

/// All that a step is judged against: the ledger, and the [standings](crate::cluster::member::MemberSummary) of all members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct CheckContext {
    /// Stands for both, as the hash of an interned value does.
    pub(crate) hash: u64,
    pub(crate) ledger: Interned<Ledger<Command>>,
}

/// Parts that nobody else has.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Owned<P: Subject> {
    pub(crate) members: Vec<Member<P>>,
    pub(crate) ledger: Ledger<Command>,
    busy: LinkSet,
    /// Those of idle links are empty, and keep their room.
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

    /// In place: a search makes a state of another for each step.
    #[inline(always)]
    fn clone_from(&mut self, source: &Parts<P>) {
        match (self, source) {
            (Parts::Interned(row), Parts::Interned(source)) => row.copy_from(source),
            (parts, source) => parts.replace_by(source),
        }
    }
}

/// The places in a sum.
const CONTEXT: usize = 0;
const FIRST_MEMBER: usize = CONTEXT + 1;
const FIRST_LINK: usize = FIRST_MEMBER + MEMBERS_MAX;

impl<P: Subject> Row<P> {
    /// Members without anything on their way.
    pub(crate) fn new(members: &[Interned<Member<P>>], context: CheckContext) -> Row<P> {
        let sum = placed_hash(CONTEXT, context.hash);
        let links = [Link::default(); LINKS_MAX];
        let mut row = Row { sum, busy: LinkSet::NONE, context, members: [None; MEMBERS_MAX], links };
        members.iter().enumerate().for_each(|(id, member)| row.place(id, *member));
        row
    }

    /// Becomes equal to another row. Links that are idle in both need no copy, and the rest of a row of three members is short
    /// enough to be copied without a call.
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

    /// What a place adds to the sum is another hash from now on.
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

    /// Another member takes a place. If its standing is another, the row has yet to [enter](Row::enter) the new context.
    #[inline]
    pub(crate) fn place(&mut self, id: usize, member: Interned<Member<P>>) {
        let old = self.members[id].replace(member).map_or(0, Interned::content_hash);
        self.exchange(FIRST_MEMBER + id, old, member.content_hash());
    }

    #[inline]
    pub(crate) fn link(&self, at: usize) -> Link {
        self.links[at]
    }

    /// Something else is on a link.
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

    /// A step was judged, and the next one is judged against this.
    #[inline]
    pub(crate) fn enter(&mut self, context: CheckContext) {
        let old = std::mem::replace(&mut self.context, context);
        self.exchange(CONTEXT, old.hash, context.hash);
    }

    /// The sum of the images of all parts under the renaming of this number, which takes members and links to these positions.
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

    /// Copies of all parts.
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
    /// Members without anything on their way.
    pub(crate) fn new(members: Vec<Member<P>>, ledger: Ledger<Command>) -> Owned<P> {
        Owned { members, ledger, busy: LinkSet::NONE, queues: Default::default() }
    }

    #[cold] // no search that is to be fast has such parts
    fn content_hash(&self) -> u64 {
        content_hash(self)
    }

    /// Changes what is on a link.
    #[inline]
    pub(crate) fn on_link<T>(&mut self, at: usize, change: impl FnOnce(&mut Queue) -> T) -> T {
        let result = change(&mut self.queues[at]);
        self.busy.set(at, !self.queues[at].packets.is_empty());
        result
    }
}

/// Why nobody else asks for parts that are interned.
const REMEMBERED: &str = "only what is interned is remembered";

impl<P: Subject> Parts<P> {
    #[cold] // no search that is to be fast has parts of its own
    #[inline(never)]
    fn replace_by(&mut self, source: &Parts<P>) {
        *self = source.clone();
    }

    /// The hash of all of them.
    #[inline]
    pub(crate) fn content_hash(&self) -> u64 {
        match self {
            Parts::Interned(row) => row.sum,
            Parts::Owned(parts) => parts.content_hash(),
        }
    }

    /// A member.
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

    /// A member, for whoever keeps it for longer than the state.
    pub(crate) fn share(&self, id: usize) -> Shared<Member<P>> {
        match self {
            Parts::Interned(row) => row.member(id).into(),
            Parts::Owned(parts) => parts.members[id].clone().into(),
        }
    }

    /// What is on a link, unless it is idle.
    #[inline]
    pub(crate) fn queue(&self, link: usize) -> Option<&Queue> {
        match self {
            Parts::Interned(row) => row.links[link].queue(),
            Parts::Owned(parts) => parts.busy.contains(link).then(|| &parts.queues[link]),
        }
    }

    /// The links that are not idle.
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

    /// Nothing is on a link any more.
    #[inline]
    pub(crate) fn clear(&mut self, link: usize) {
        match self {
            Parts::Interned(row) => row.put(link, Link::default()),
            Parts::Owned(parts) => parts.on_link(link, |queue| *queue = Queue::default()),
        }
    }

    /// The parts, where they are interned.
    #[inline]
    pub(crate) fn row(&self) -> &Row<P> {
        let Parts::Interned(row) = self else { panic!("{REMEMBERED}") };
        row
    }

    /// The same, to replace some.
    #[inline]
    pub(crate) fn row_mut(&mut self) -> &mut Row<P> {
        let Parts::Interned(row) = self else { panic!("{REMEMBERED}") };
        row
    }

    /// The parts, where nobody else sees what becomes of them. They are copied if they are interned.
    #[inline]
    pub(crate) fn owned_mut(&mut self) -> &mut Owned<P> {
        if let Parts::Interned(row) = self {
            *self = Parts::Owned(row.owned());
        }
        let Parts::Owned(parts) = self else { unreachable!("they have just been copied") };
        parts
    }
}
