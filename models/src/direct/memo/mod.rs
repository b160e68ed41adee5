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

mod cached;
mod converged;
mod images;
mod lookup;
mod uncached;

use std::hash::{Hash, Hasher};

use dkv::cluster::invariants::Ledger;
use dkv::cluster::links::LinkRules;
use dkv::kv;
use dkv::raft::{Configuration as Members, NodeId};
use serde::Serialize;

use self::cached::{CachedStep, StepKey, StepVerdict, Tables, VerdictKey};
use self::converged::ConvergenceCache;
use self::lookup::Lookup;
use crate::bugs::{self, Bug, with_bug};
use crate::cluster::input::MemberInput;
use crate::cluster::invariants::check_cluster;
use crate::cluster::links::{Link, LinkSet, Queue};
use crate::cluster::member::{ClientAnswer, Event, Member, MemberSummary, Outcome, Subject};
use crate::cluster::parts::{CheckContext, Owned, Parts, Row};
use crate::cluster::state::State;
use crate::cluster::symmetry::{Renaming, Renamings, asymmetric};
use crate::cluster::topology::{MEMBERS_MAX, index_of, link_between};
use crate::configurations::{Configuration, DiskSync, Network};
use crate::inputs::commands::{Command, Packet};
use crate::properties::committed::Replay;
use crate::properties::witnesses::WitnessSet;
use crate::properties::{NO_PANIC, PropertyFailure};
use crate::support::guard::guarded;
use crate::support::interned::{Interned, Shared, Table, content_hash, placed_hash};

/// Whether steps and verdicts are cached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stepping {
    /// Every distinct step is computed once.
    #[default]
    Memoised,
    /// Every step is computed each time. A verdict is skipped if it cannot have changed.
    Once,
    /// Every step and every verdict is computed each time.
    Plain,
}

/// Takes the steps of the direct model, and caches their results.
pub struct Memo<P: Subject> {
    stepping: Stepping,
    bug: Option<Bug>,
    /// Whether cut links still carry packets. Only an injected bug sets this.
    cut_links_carry: bool,
    /// The witnesses of all steps so far.
    pub(crate) witnesses: WitnessSet,
    /// If set, collects the answers to clients.
    pub(crate) answers: Option<Vec<ClientAnswer>>,
    /// If set, collects the inputs of the members.
    pub(crate) given: Option<Vec<MemberInput<P>>>,
    /// A placeholder that is swapped with a state's ledger while a check updates that ledger.
    spare_ledger: Ledger<Command>,
    /// The outcome of the last uncached step. Its buffers are reused.
    outcome: Outcome<P>,
    tables: Tables<P>,
    steps: Lookup<StepKey, CachedStep<P>>,
    verdicts: Lookup<VerdictKey, CheckContext>,
    /// The states from which a fair run has converged.
    pub(crate) converged: ConvergenceCache,
}

/// The sizes of a step cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Sizes {
    /// Distinct members.
    pub members: usize,
    /// Distinct member summaries.
    pub standings: usize,
    /// Distinct queues.
    pub queues: usize,
    /// Distinct steps of one member.
    pub steps: usize,
    /// Distinct cluster-wide verdicts.
    pub verdicts: usize,
}

impl Sizes {
    /// The sum of all sizes.
    pub(crate) fn total(self) -> usize {
        self.members + self.standings + self.queues + self.steps + self.verdicts
    }
}

impl<P: Subject> Memo<P> {
    /// Creates an empty cache. If `P` has injected bugs, the members get the active one.
    #[must_use]
    #[inline(never)]
    pub fn new(stepping: Stepping) -> Memo<P> {
        Memo {
            stepping,
            bug: bugs::active(),
            cut_links_carry: P::Links::carries(true),
            witnesses: WitnessSet::default(),
            answers: None,
            given: None,
            spare_ledger: Ledger::new(&Members::default()),
            outcome: Outcome::default(),
            tables: Tables::default(),
            steps: Lookup::default(),
            verdicts: Lookup::default(),
            converged: ConvergenceCache::default(),
        }
    }

    /// Runs `look` as a look-ahead, and returns its result and its witnesses. The search has not reached those states,
    /// so their witnesses are not added to `witnesses`.
    pub(crate) fn look_ahead<T>(&mut self, look: impl FnOnce(&mut Memo<P>) -> T) -> (T, WitnessSet) {
        let witnesses = std::mem::take(&mut self.witnesses);
        let found = look(self);
        (found, std::mem::replace(&mut self.witnesses, witnesses))
    }

    /// The sizes of the cache.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        Sizes {
            members: self.tables.members.len(),
            standings: self.tables.summaries.len(),
            queues: self.tables.queues.len(),
            steps: self.steps.len(),
            verdicts: self.verdicts.len(),
        }
    }

    /// Whether fair runs may be cached. They may not while answers are collected, because a cached run gives none.
    pub(crate) fn caches_fair_runs(&self) -> bool {
        self.stepping == Stepping::Memoised && self.answers.is_none()
    }

    /// The injected bug of the members.
    pub(crate) fn bug(&self) -> Option<Bug> {
        self.bug
    }

    /// Builds an initial state. Its parts are interned if steps are cached.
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
        State::initial(configuration, count, parts)
    }

    /// Sets the renamings under which each new step is computed.
    pub(crate) fn rename_by(&mut self, renamings: Option<&'static Renamings>) {
        if self.tables.renamings.is_none() && renamings.is_none() {
            return;
        }
        // The cached results were computed under other renamings.
        self.steps.clear();
        self.verdicts.clear();
        self.converged = ConvergenceCache::default();
        self.tables.pushes.clear();
        self.tables.takes.clear();
        self.tables.renamings = renamings;
    }

    /// Turns on symmetry reduction, and records the members of `state` as images of each other. Fails if a link is cut
    /// or a packet is in flight.
    pub(crate) fn relate(&mut self, state: &State<P>) -> Result<(), PropertyFailure> {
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

    /// Removes a packet from a link and returns it.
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
        let queue = row.link(at).0.expect("the link has a packet");
        let rest = match network {
            Network::Fifo => queue.rest,
            Network::Unordered => self.tables.without(queue, position),
        };
        row.put(at, rest);
        queue.packets[usize::from(position)].clone()
    }

    /// Runs `event` on the member `id`, executes the effects, and checks the step. Returns whether the step changed
    /// anything. The result is meaningful only for timers and compactions.
    #[inline(always)]
    pub(crate) fn step(
        &mut self,
        sync: DiskSync,
        state: &mut State<P>,
        id: usize,
        event: &Event,
    ) -> Result<bool, PropertyFailure> {
        if let Some(given) = &mut self.given {
            given.push(MemberInput::to(state, id, event, sync));
        }
        match self.stepping {
            Stepping::Memoised => self.step_cached(sync, state, id, event),
            Stepping::Once | Stepping::Plain => self.step_uncached(sync, state, id, event),
        }
    }

    /// The links that drop the packets sent over them.
    fn dropping_links(&self, state: &State<P>) -> LinkSet {
        if self.cut_links_carry { LinkSet::NONE } else { state.cut }
    }
}

/// Runs a check. A panic in the check becomes a violation too.
fn guarded_check(check: impl FnOnce() -> Result<(), PropertyFailure>) -> Result<(), PropertyFailure> {
    guarded(check).unwrap_or_else(|detail| Err(PropertyFailure { property: NO_PANIC, detail }))
}

/// Ends a step: checks the earlier promises to clients, and records those that the step's answers make.
#[inline(always)]
fn finish_step<P: Subject>(
    answers: &mut Option<Vec<ClientAnswer>>,
    state: &mut State<P>,
    verdict: Result<(), PropertyFailure>,
    told: &[ClientAnswer],
) -> Result<(), PropertyFailure> {
    if let Some(answers) = answers {
        answers.extend_from_slice(told);
    }
    verdict?;
    state.promises.check(state.configuration, state.ledger())?;
    for told in told {
        promise(state, told);
    }
    Ok(())
}

#[inline(never)] // most steps answer no client
fn promise<P: Subject>(state: &mut State<P>, told: &ClientAnswer) {
    let mut promises = state.promises;
    promises.answer(told, state.configuration, state.ledger(), state.packets());
    state.promises = promises;
}
