//! Cached steps: the inner loop of every exhaustive run.
//!
//! Nearly all lookups are hits. Cold functions compute everything that follows from a key at its first use.
//! Keys and entries are a few words, so the tables stay in the CPU cache.

use super::*;

/// The intern tables for the parts of states, and the caches of queue operations.
pub(super) struct Tables<P: Subject> {
    /// If set, every new value is also computed under these renamings.
    pub(super) renamings: Option<&'static Renamings>,
    pub(super) members: Table<Member<P>>,
    pub(super) summaries: Table<MemberSummary<P>>,
    pub(super) packets: Table<Packet>,
    pub(super) queues: Table<Queue>,
    pub(super) ledgers: Table<Ledger<Command>>,
    /// The hash of a ledger, with the hashes of all member summaries.
    contexts: Table<(u64, [u64; MEMBERS_MAX])>,
    moves: Table<Move<P>>,
    /// The hash of a move that answers a client, with the promises before the move.
    answers: Table<(u64, u64)>,
    pub(super) pushes: Lookup<(u64, u64), Interned<Queue>>,
    pub(super) takes: Lookup<(u64, u8), Link>,
    pub(super) replay: Replay<kv::Shipped>,
}

#[derive(PartialEq, Eq)]
pub(super) struct StepKey {
    member: u64,
    event: u64,
    /// Packs the event's kind and small argument, the member's id and the disk's sync mode.
    packed: u64,
}

impl StepKey {
    #[inline(always)]
    pub(super) fn new<P: Subject>(
        id: usize,
        member: Interned<Member<P>>,
        event: &Event,
        sync: DiskSync,
    ) -> StepKey {
        let (kind, event, small) = event.key();
        let packed = small << 24 | u64::from(kind) << 16 | (id as u64) << 8 | sync as u64;
        StepKey { member: member.content_hash(), event, packed }
    }
}

impl Hash for StepKey {
    #[inline]
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.member ^ placed_hash(0, self.event ^ self.packed << 16).rotate_left(32));
    }
}

/// The cached result of one member's step.
pub(super) struct CachedStep<P: Subject> {
    pub(super) member: Interned<Member<P>>,
    /// The packets sent, each with the index of its link.
    pub(super) sent: Box<[(usize, Interned<Packet>)]>,
    /// `None` if the step changes no summary and answers no client, so that it needs no cluster-wide check.
    pub(super) moved: Option<Interned<Move<P>>>,
    pub(super) broken: Option<Box<PropertyFailure>>,
    pub(super) noted: WitnessSet,
}

/// The part of a step that its cluster-wide verdict depends on.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Move<P: Subject> {
    pub(super) told: Vec<ClientAnswer>,
    id: usize,
    /// The hash of the member's summary after the step.
    summary: u64,
    /// The member in the middle of the step, if the step compacted entries that it had just committed.
    pub(super) midway: Option<Interned<Member<P>>>,
    /// The leader that the member believes in. Only the check of an answer reads it, so it is `None` without answers.
    leader: Option<NodeId>,
}

/// The hash of a context, and the hash of a move with the promises that it depends on. Verdicts are the most numerous
/// entries of the cache, so the key is small.
pub(super) type VerdictKey = (u64, u64);

/// The context after a step, or the step's violation.
pub(super) type StepVerdict = Result<CheckContext, PropertyFailure>;

impl<P: Subject> Default for Tables<P> {
    fn default() -> Tables<P> {
        Tables {
            renamings: None,
            members: Table::default(),
            summaries: Table::default(),
            packets: Table::default(),
            queues: Table::default(),
            ledgers: Table::default(),
            contexts: Table::default(),
            moves: Table::default(),
            answers: Table::default(),
            pushes: Lookup::default(),
            takes: Lookup::default(),
            replay: Replay::default(),
        }
    }
}

impl<P: Subject> Tables<P> {
    pub(super) fn member(&mut self, mut member: Member<P>) -> Interned<Member<P>> {
        member.summary = self.summaries.intern(MemberSummary::clone(&member.summary)).into();
        self.members.intern(member)
    }

    pub(super) fn context(
        &mut self,
        members: impl Iterator<Item = Interned<Member<P>>>,
        ledger: Interned<Ledger<Command>>,
    ) -> CheckContext {
        let mut summaries = [0; MEMBERS_MAX];
        for (hash, member) in summaries.iter_mut().zip(members) {
            *hash = member.summary.content_hash();
        }
        CheckContext { hash: self.contexts.intern((ledger.content_hash(), summaries)).content_hash(), ledger }
    }

    /// Interns the move that turned the member `id` into `after`.
    pub(super) fn moved(
        &mut self,
        id: usize,
        midway: Option<Interned<Member<P>>>,
        after: &Member<P>,
        told: Vec<ClientAnswer>,
    ) -> Interned<Move<P>> {
        let leader = after.node().filter(|_| !told.is_empty()).and_then(|node| node.leader());
        self.moves.intern(Move { told, id, summary: after.summary.content_hash(), midway, leader })
    }

    /// The key of a move's verdict. `state` must still have the context from before the move. The promises are part of
    /// the key only if the move answers a client.
    #[inline(always)]
    fn verdict_key(&mut self, state: &State<P>, moved: Interned<Move<P>>) -> VerdictKey {
        let cause = match moved.told.is_empty() {
            true => moved.content_hash(),
            false => self.answers.intern((moved.content_hash(), state.promises.word())).content_hash(),
        };
        (state.parts.row().context().hash, cause)
    }

    /// Runs the production code for one step, and interns the result.
    pub(super) fn run(
        &mut self,
        configuration: &Configuration,
        sync: DiskSync,
        id: usize,
        before: Interned<Member<P>>,
        event: &Event,
    ) -> (StepKey, CachedStep<P>) {
        let mut member = Member::clone(&before);
        let mut outcome = Outcome::default();
        P::run(configuration, sync, &mut member, event, &mut outcome);
        let Outcome { before: old_summary, midway, sent, told, noted, verdict, .. } = outcome;

        let has_panicked = verdict.as_ref().is_err_and(|broken| broken.property == NO_PANIC);
        let member = if has_panicked { before } else { self.member(member) };
        let midway = midway.map(|midway| self.member(*midway));
        let link = |packet: &Packet| link_between(configuration.replicas.into(), id, index_of(packet.to()));
        let sent =
            sent.iter().map(|packet| (link(packet), self.packets.intern(Packet::clone(packet)))).collect();
        let moved =
            (old_summary.is_some() || !told.is_empty()).then(|| self.moved(id, midway, &member, told));
        let known = CachedStep { member, sent, moved, broken: verdict.err().map(Box::new), noted };
        (StepKey::new(id, before, event, sync), known)
    }

    /// Returns `link` with one more packet.
    #[inline(always)]
    fn push(&mut self, network: Network, link: Link, packet: Interned<Packet>) -> Link {
        let known = self.pushes.get(&(link.content_hash(), packet.content_hash())).copied();
        Link(Some(known.unwrap_or_else(|| self.cache_push(network, link, packet))))
    }

    /// Computes and caches the queue that results from sending `packet` on `link`.
    #[cold]
    fn cache_push(&mut self, network: Network, link: Link, packet: Interned<Packet>) -> Interned<Queue> {
        let mut packets = Vec::new();
        let mut rest = Link::default();
        if let Some(queue) = link.queue() {
            packets.clone_from(&queue.packets);
            if network == Network::Fifo {
                rest = self.push(network, queue.rest, packet);
            }
        }
        packets.push(packet.into());
        let queue = self.queues.intern(Queue::of(network, packets, rest));
        if let Some(renamings) = self.renamings {
            self.relate_queue(network, renamings, queue);
        }
        self.pushes.insert((link.content_hash(), packet.content_hash()), queue);
        queue
    }

    /// Returns an unordered link without the packet at `position`.
    pub(super) fn without(&mut self, queue: Interned<Queue>, position: u8) -> Link {
        let key = (queue.content_hash(), position);
        if let Some(known) = self.takes.get(&key) {
            return *known;
        }
        let others = queue.packets.iter().enumerate().filter(|(at, _)| *at != usize::from(position));
        let rest = others.fold(Link::default(), |rest, (_, packet)| {
            self.push(Network::Unordered, rest, self.packets.named(packet.content_hash()))
        });
        self.takes.insert(key, rest);
        rest
    }

    /// Checks a move against the rest of the cluster. `state` already holds the new member, and `before` is the old
    /// one.
    pub(super) fn check(
        &mut self,
        before: &Member<P>,
        moved: Interned<Move<P>>,
        state: &State<P>,
    ) -> (VerdictKey, StepVerdict) {
        let Move { told, id, midway, .. } = &*moved;
        let mut ledger = state.ledger().clone();
        let before = &before.summary;
        let midway = midway.as_deref();
        let verdict =
            guarded_check(|| check_cluster(before, midway, *id, state, told, &mut ledger, &mut self.replay));

        let verdict = verdict.map(|()| {
            let ledger = self.ledgers.intern(ledger);
            self.context(state.parts.row().members(), ledger)
        });
        (self.verdict_key(state, moved), verdict)
    }
}

impl<P: Subject> Memo<P> {
    /// Takes a step from the cache, and computes it first on a miss. Returns whether the step changed anything.
    #[inline(always)]
    pub(super) fn step_cached(
        &mut self,
        sync: DiskSync,
        state: &mut State<P>,
        id: usize,
        event: &Event,
    ) -> Result<bool, PropertyFailure> {
        let configuration = state.configuration;
        let dropping_links = self.dropping_links(state);
        let row = state.parts.row_mut();
        let before = row.member(id);

        let key = StepKey::new(id, before, event, sync);
        let known = loop {
            match self.steps.get(&key) {
                Some(known) => break known,
                None => self.cache_step(configuration, sync, id, before, event)?,
            }
        };

        self.witnesses.add(known.noted);
        for (link, packet) in &known.sent {
            if !dropping_links.contains(*link) {
                row.put(*link, self.tables.push(configuration.network, row.link(*link), *packet));
            }
        }
        row.place(id, known.member);
        if let Some(broken) = &known.broken {
            return Err(PropertyFailure::clone(broken));
        }

        let Some(moved) = known.moved else {
            return Ok(before.content_hash() != known.member.content_hash() || !known.sent.is_empty());
        };
        let context = match self.verdicts.get(&self.tables.verdict_key(state, moved)) {
            Some(context) => Ok(*context),
            None => self.cache_verdict(before, moved, state),
        };
        let verdict = context.map(|context| state.parts.row_mut().enter(context));
        finish_step(&mut self.answers, state, verdict, &moved.told).map(|()| true)
    }

    /// Runs a member's step and caches the result. Under symmetry it also caches the step's renamed copies.
    #[cold]
    #[inline(never)]
    fn cache_step(
        &mut self,
        configuration: &Configuration,
        sync: DiskSync,
        id: usize,
        before: Interned<Member<P>>,
        event: &Event,
    ) -> Result<(), PropertyFailure> {
        self.steps.extend(with_bug(self.bug, || match self.tables.renamings {
            None => Ok(vec![self.tables.run(configuration, sync, id, before, event)]),
            Some(renamings) => self.tables.run_images(renamings, configuration, sync, id, before, event),
        })?);
        Ok(())
    }

    /// Checks the state after a step and caches a passing verdict. Under symmetry it also caches those of the renamed
    /// copies.
    #[cold]
    #[inline(never)]
    fn cache_verdict(
        &mut self,
        before: Interned<Member<P>>,
        moved: Interned<Move<P>>,
        state: &State<P>,
    ) -> StepVerdict {
        let mut images = with_bug(self.bug, || match self.tables.renamings {
            None => Ok(vec![self.tables.check(&before, moved, state)]),
            Some(renamings) => self.tables.check_images(renamings, before, moved.id, state, &moved.told),
        })?;
        // A violation ends the search, so it is not worth caching.
        self.verdicts
            .extend(images.iter().filter_map(|(key, context)| Some((*key, *context.as_ref().ok()?))));
        images.swap_remove(0).1
    }
}
