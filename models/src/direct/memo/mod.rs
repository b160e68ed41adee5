//! The step cache: each distinct step is computed once.
//!
//! In the largest configuration, millions of states consist of a few thousand distinct members. The cache
//! stores:
//!
//! | result | key |
//! |---|---|
//! | a member's step, with its packets, answers and local checks | the member, the event, when its disk syncs |
//! | the cluster-wide verdict and the next check context | the context (the ledger and all member summaries); the move (who steps, its new summary, its answers, the leader it believes in); the guarantees given to clients |
//! | a queue with one more packet | the queue, the packet |
//!
//! A step that leaves the member's summary unchanged and answers no client needs no new verdict.
//!
//! **Keys of hashes are exact.** Every part of a key is interned, and a table stops the run when two values
//! have one hash. Equal keys therefore mean equal content.
//!
//! **Bugs.** A cache keeps the bug that was active when it was created, and activates it whenever it
//! computes. A result computed under one bug is never used under another.
//!
//! **Without the cache.** [`Stepping::Plain`] runs the same code without any table, and tests compare the
//! cache with it. [`Stepping::Once`] also skips the verdicts that cannot have changed. It suits walks that
//! rarely repeat a step. Both change a state's parts in place.
//!
//! **Symmetry.** In a symmetric configuration each new step is computed under every renaming of the members.
//! The results are compared and all of them are cached.
//!
//! Left out: eviction, and sharing between models, whose bugs, limits or policies may differ.

mod computed;
mod followed;
mod images;
mod lookup;
mod recalled;

use std::hash::{Hash, Hasher};

use dkv::cluster::invariants::Ledger;
use dkv::cluster::links::LinkRules;
use dkv::kv;
use dkv::raft::{Configuration as Members, NodeId};
use serde::Serialize;

use self::followed::Followed;
use self::lookup::Lookup;
use self::recalled::{Known, Learned, StepKey, Tables, VerdictKey};
use crate::bugs::{self, Bug, with_bug};
use crate::cluster::input::MemberInput;
use crate::cluster::invariants::check_cluster;
use crate::cluster::links::{Link, LinkSet, Queue};
use crate::cluster::member::{Event, Member, MemberSummary, Outcome, Subject, Told};
use crate::cluster::parts::{CheckContext, Owned, Parts, Row};
use crate::cluster::state::State;
use crate::cluster::symmetry::{Renaming, Renamings, asymmetric};
use crate::cluster::topology::{MEMBERS_MAX, index_of, link_between};
use crate::configurations::{Configuration, DiskSync, Network};
use crate::inputs::commands::{Command, Packet};
use crate::properties::committed::Replay;
use crate::properties::witnesses::WitnessSet;
use crate::properties::{Broken, NO_PANIC};
use crate::support::guard::guarded;
use crate::support::interned::{Interned, Shared, Table, content_hash, placed_hash};

/// Whether steps are remembered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stepping {
    /// Every distinct step is computed once.
    #[default]
    Memoised,
    /// Every step is computed when it is taken, and forgotten.
    Once,
    /// So is every verdict, whether it can differ from the last or not.
    Plain,
}

/// What a model has computed so far.
pub struct Memo<P: Subject> {
    stepping: Stepping,
    bug: Option<Bug>,
    /// Whether a cut link carries what is sent over it, as only a bug lets it.
    cut_links_carry: bool,
    /// What the steps so far have shown.
    pub(crate) noted: WitnessSet,
    /// What clients were told so far, if somebody listens.
    pub(crate) heard: Option<Vec<Told>>,
    /// What members were given so far, if somebody explains it.
    pub(crate) given: Option<Vec<MemberInput<P>>>,
    /// Stands in for the ledger of a state while that learns.
    no_ledger: Ledger<Command>,
    /// Of the last step that was computed.
    outcome: Outcome<P>,
    tables: Tables<P>,
    steps: Lookup<StepKey, Known<P>>,
    verdicts: Lookup<VerdictKey, CheckContext>,
    /// From where healed clusters were followed until all were equal.
    pub(crate) followed: Followed,
}

/// How much a memo holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Sizes {
    /// Distinct members.
    pub members: usize,
    /// Distinct standings of members.
    pub standings: usize,
    /// Distinct queues.
    pub queues: usize,
    /// Distinct steps of one member.
    pub steps: usize,
    /// Distinct verdicts over the cluster.
    pub verdicts: usize,
}

impl Sizes {
    /// All of it.
    pub(crate) fn total(self) -> usize {
        self.members + self.standings + self.queues + self.steps + self.verdicts
    }
}

impl<P: Subject> Memo<P> {
    /// Nothing is computed yet. Members have the bug that is active now, if `R` has bugs.
    #[must_use]
    #[inline(never)]
    pub fn new(stepping: Stepping) -> Memo<P> {
        Memo {
            stepping,
            bug: bugs::active(),
            cut_links_carry: P::Links::carries(true),
            noted: WitnessSet::default(),
            heard: None,
            given: None,
            no_ledger: Ledger::new(&Members::default()),
            outcome: Outcome::default(),
            tables: Tables::default(),
            steps: Lookup::default(),
            verdicts: Lookup::default(),
            followed: Followed::default(),
        }
    }

    /// What somebody finds who only looks ahead, and what that has shown: nobody has come there, and nothing of it is noted.
    pub(crate) fn ahead<T>(&mut self, look: impl FnOnce(&mut Memo<P>) -> T) -> (T, WitnessSet) {
        let noted = std::mem::take(&mut self.noted);
        let found = look(self);
        (found, std::mem::replace(&mut self.noted, noted))
    }

    /// How much it holds.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        Sizes {
            members: self.tables.members.len(),
            standings: self.tables.standings.len(),
            queues: self.tables.queues.len(),
            steps: self.steps.len(),
            verdicts: self.verdicts.len(),
        }
    }

    /// Whether what becomes of a healed cluster is remembered, and nobody wants to hear it again.
    pub(crate) fn remembers(&self) -> bool {
        self.stepping == Stepping::Memoised && self.heard.is_none()
    }

    /// The bug that its members have.
    pub(crate) fn bug(&self) -> Option<Bug> {
        self.bug
    }

    /// Puts a state together, interned if its steps are remembered.
    pub(crate) fn compose(
        &mut self,
        configuration: &'static Configuration,
        members: Vec<Member<P>>,
        ledger: Ledger<Command>,
    ) -> State<P> {
        let count = members.len();
        let parts = if self.stepping == Stepping::Memoised {
            let members: Vec<_> = members.into_iter().map(|member| self.tables.member(member)).collect();
            let ledger = self.tables.ledgers.intern(ledger);
            Parts::Interned(Row::new(&members, self.tables.context(members.iter().copied(), ledger)))
        } else {
            Parts::Owned(Box::new(Owned::new(members, ledger)))
        };
        State::founded(configuration, count, parts)
    }

    /// Sets under which renamings everything new is computed.
    pub(crate) fn rename_by(&mut self, renamings: Option<&'static Renamings>) {
        if self.tables.renamings.is_none() && renamings.is_none() {
            return;
        }
        // What is known was computed under others.
        self.steps.clear();
        self.verdicts.clear();
        self.followed = Followed::default();
        self.tables.pushes.clear();
        self.tables.takes.clear();
        self.tables.renamings = renamings;
    }

    /// From here on everything new is computed under every renaming of the members. Those of this state, in which
    /// nothing is on its way, become each other's images.
    pub(crate) fn relate(&mut self, state: &State<P>) -> Result<(), Broken> {
        assert!(self.stepping == Stepping::Memoised, "symmetry reduction needs the step cache");
        if !state.cut.is_empty() || state.packets().next().is_some() {
            return Err(asymmetric("a link is cut or a message is in flight in the initial state"));
        }
        let renamings = Renamings::of(state.count());
        self.rename_by(Some(renamings));
        for id in 0..state.count() {
            let image = |(_, renaming): (usize, &Renaming)| state.parts.row().member(renaming.position(id));
            renamings.relate(&renamings.iter().map(image).collect::<Vec<_>>())?;
        }
        let ledgers: Vec<_> = renamings.iter().map(|_| state.parts.row().context().ledger).collect();
        renamings.relate(&ledgers)
    }

    /// Takes a packet off a link.
    #[inline(always)]
    pub(crate) fn take(
        &mut self,
        state: &mut State<P>,
        from: usize,
        to: usize,
        position: u8,
    ) -> Shared<Packet> {
        let network = state.configuration.network;
        let at = state.link(from, to);
        if self.stepping != Stepping::Memoised {
            return state.parts.owned_mut().on_link(at, |queue| queue.take(position));
        }
        let row = state.parts.row_mut();
        let queue = row.link(at).0.expect("only what is on a link is taken");
        let rest = match network {
            Network::Fifo => queue.rest,
            Network::Unordered => self.tables.without(queue, position),
        };
        row.put(at, rest);
        queue.packets[usize::from(position)].clone()
    }

    /// Gives the member `id` an event, does what it asks for, and judges it. Returns whether that made any
    /// difference, which only timers and compactions do not always.
    #[inline(always)]
    pub(crate) fn step(
        &mut self,
        sync: DiskSync,
        state: &mut State<P>,
        id: usize,
        event: &Event,
    ) -> Result<bool, Broken> {
        if let Some(given) = &mut self.given {
            given.push(MemberInput::to(state, id, event, sync));
        }
        match self.stepping {
            Stepping::Memoised => self.recall(sync, state, id, event),
            Stepping::Once | Stepping::Plain => self.compute(sync, state, id, event),
        }
    }

    /// The links that lose what is sent over them.
    fn losing(&self, state: &State<P>) -> LinkSet {
        if self.cut_links_carry { LinkSet::NONE } else { state.cut }
    }
}

/// A panic of the judge is a verdict too.
fn guarded_check(check: impl FnOnce() -> Result<(), Broken>) -> Result<(), Broken> {
    guarded(check).unwrap_or_else(|detail| Err(Broken { property: NO_PANIC, detail }))
}

/// What clients were told becomes part of the state.
#[inline(always)]
fn conclude<P: Subject>(
    heard: &mut Option<Vec<Told>>,
    state: &mut State<P>,
    verdict: Result<(), Broken>,
    told: &[Told],
) -> Result<(), Broken> {
    if let Some(heard) = heard {
        heard.extend_from_slice(told);
    }
    verdict?;
    state.promises.check(state.configuration, state.ledger())?;
    told.iter().for_each(|told| promise(state, told));
    Ok(())
}

#[inline(never)] // most steps tell nobody anything
fn promise<P: Subject>(state: &mut State<P>, told: &Told) {
    let mut promises = state.promises;
    promises.answer(told, state.configuration, state.ledger(), state.packets());
    state.promises = promises;
}
