//! Checks what servers apply and answer against a reference store, and keeps the history that this needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::accounts::Accounts;
use super::commands::{level_2_command, read_command};
use super::engine::{IN_MEMORY, awaits_sweep, content, meta};
use super::events::{Events, live_keys};
use super::leases::Leases;
use super::limits::{check_page, check_purge};
use super::properties::{Checked, Property};
use super::recount::check_leases;
use super::responses::{check_quota, check_response};
use super::{Audit, Situation};
use crate::core::codec::crc32c;
use crate::core::host::metadata::{advertised_level, is_newcomer};
use crate::core::host::{Outcome, Reply, Request, Ticket};
use crate::core::kv::{Members, Revision, View};
use crate::core::machine::{
    self, Command, Lease, Level, Meta, QuotaState, ReferenceEngine, Sizes, TableEngine, Tables,
};
use crate::core::raft::{Bytes, Configuration, Entry, Index, NodeId, Payload, Term};
use crate::core::replica::Failure;
use crate::core::shard::{self, Slots};
use crate::core::state_machine::{self, Response, Rules, StateMachine};
use crate::sim::permissions::decision_of;
use crate::sim::quotas;

/// A request without a reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Open {
    at: NodeId,
    request: Request,
    /// The last entry that any member had applied when the request began.
    floor: Index,
    /// By the member's clock. Only writes and reads have one.
    deadline: Option<Duration>,
    /// For a sweep: the member's latest compaction when the request began.
    compacted: Option<Revision>,
}

/// What is known of the proposals of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Proposals {
    proposed: usize,
    refused: Vec<Failure>,
    applied: Vec<Index>,
}

impl Proposals {
    /// Each proposal is applied at most once, and not at all if it was refused. Equal commands cannot be told apart, so
    /// the check compares counts.
    fn check(&self) -> Checked {
        let Proposals { proposed, refused, applied } = self;
        Property::ExactlyOnce.require(applied.len() <= *proposed, || {
            format!("a command was proposed {proposed} times, and applied at the entries {applied:?}")
        })?;
        Property::RefusedHasNoEffect.require(applied.len() + refused.len() <= *proposed, || {
            format!(
                "{proposed} proposals of a command failed with {refused:?}, and were applied at {applied:?}"
            )
        })
    }
}

/// Everything that was applied, and everything that clients asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Checker<M: Rules> {
    /// The reference store, which applies each entry when the first member does.
    reference: StateMachine<ReferenceEngine, M>,
    /// The entries since the last [`trim`](Checker::trim), with the reference responses.
    log: Vec<(Entry<Bytes>, Option<Response>)>,
    /// By the bytes of the entry.
    writes: BTreeMap<Bytes, Proposals>,
    open: BTreeMap<Ticket, Open>,
    /// The checksum of the first snapshot of level 2 that was taken at each entry.
    snapshots: BTreeMap<Index, u32>,
    /// The members that were not ready for a `Raise` when it was appended, and have not been upgraded since.
    pub(super) unready: BTreeSet<NodeId>,
    /// The members that have run, and only ever with the old release.
    pub(super) always_old: BTreeSet<NodeId>,
    /// Whether any member was rolled back.
    pub(super) has_rolled_back: bool,
    /// Whether any leader has appended a `Raise`.
    pub(super) has_appended_raise: bool,
    /// The entry that ended level 1.
    pub(super) raised_at: Option<Index>,
    /// The term of the latest read lease.
    pub(super) read_lease: Option<Term>,
    /// The slots that a move waits for, because they have locks.
    draining: Option<Slots>,
    pub(super) accounts: Accounts,
    pub(super) leases: Leases,
    pub(super) events: Events,
    /// The situations that have not been reported yet.
    pub(super) seen: Vec<Situation>,
}

impl<M: Rules> Checker<M> {
    pub(super) fn new(sizes: Sizes) -> Self {
        Checker { reference: StateMachine::open(ReferenceEngine::with_sizes(sizes)), ..Checker::default() }
    }

    pub(super) fn applied(&self) -> Index {
        self.reference.applied().index
    }

    pub(super) fn reference(&self) -> &StateMachine<ReferenceEngine, M> {
        &self.reference
    }

    pub(super) fn open_requests(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_open(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }

    /// Forgets the history, unless a write still awaits its reply. One may, at a member that was removed.
    ///
    /// The events stay, even compacted ones. A member that replays an old log serves them to its watchers again.
    pub(super) fn trim(&mut self) {
        if !self.open.values().any(|open| matches!(open.request, Request::Propose(_))) {
            self.log.clear();
            self.writes.clear();
            self.leases.trim();
            self.accounts.trim();
        }
        self.snapshots.clear();

        let bounds = meta(self.reference.engine());
        if let Some(compacted) = bounds.compacted.filter(|_| bounds.level > Level::FIRST) {
            self.reference.sweep(compacted, usize::MAX).expect(IN_MEMORY);
        }
    }

    pub(super) fn logged(&self, index: Index) -> Option<&(Entry<Bytes>, Option<Response>)> {
        let first = self.log.first()?.0.id.index;
        self.log.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Applies the next entry to the reference, and checks its effects.
    fn advance(&mut self, entry: &Entry<Bytes>, configuration: &Configuration) -> Checked {
        // Several checks compare the states before and after the entry.
        let view = self.reference.engine();
        let before = meta(view);
        let revision = view.position().revision;
        let keys_before = (before.level > Level::FIRST && may_have_events(entry)).then(|| live_keys(view));
        let bytes = if let Payload::Command(bytes) = &entry.payload { Some(bytes) } else { None };
        let decided = bytes.map(|bytes| self.accounts.expect(view, bytes));
        let of_shard = shard_command(entry);
        let unpurged = (of_shard == Some(shard::Command::Purge)).then(|| view.clone());
        let command = level_2_command(entry);
        let has_quotas =
            matches!(command, Some(Command::Limit(_))) || QuotaState::all(view) != Ok(Vec::new());
        let uncharged = has_quotas.then(|| view.clone());

        let expected = self.reference.apply(entry).expect("simulated commands are valid");
        let is_denied = expected.as_ref().is_some_and(|response| decision_of(response).is_err());
        if let Some(unpurged) = &unpurged {
            check_purge(unpurged, self.reference.engine(), &unpurged.sizes())?;
        }
        if let Some(uncharged) = &uncharged {
            self.follow_quotas(uncharged, entry, expected.as_ref())?;
        }
        if let (Some(decided), Some(bytes), Some(response)) = (decided, bytes, expected.as_ref()) {
            let view = self.reference.engine();
            let has_written = view.position().revision > revision;
            let has_changed = self.accounts.follow(decided, bytes, response, view, has_written)?;
            if has_changed {
                self.seen.push(Situation::AccountsChanged);
            }
        }
        if matches!(entry.payload, Payload::Configuration(_)) {
            self.seen.push(Situation::MembersChanged);
        }
        if let Some(response) = &expected {
            check_response(response)?;
        }
        if let Some(Response::Shard(_, reply)) = &expected {
            self.follow_move(entry, of_shard, reply)?;
        }
        self.log.push((entry.clone(), expected));

        if let Some(keys_before) = keys_before {
            let keys_after = live_keys(self.reference.engine());
            read_command(entry, |command| Some(check_quota(command, &keys_before, &keys_after)))
                .transpose()?;
            self.events.record(revision.next(), command.as_ref(), keys_before, keys_after);
        }

        // A denied command has changed neither the level nor a lease.
        if is_denied {
            self.seen.push(Situation::RequestDenied);
            return Ok(());
        }
        let Some(command) = command else { return Ok(()) };
        check_leases(self.reference.engine())?;
        self.follow_level_2(entry, &command, configuration, before)
    }

    /// Checks an entry that has led from `before` to the reference's state, in a store with quotas.
    fn follow_quotas(
        &mut self,
        before: &ReferenceEngine,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
    ) -> Checked {
        let after = self.reference.engine();
        if let Some(Response::Machine(machine::Response {
            outcome: machine::Outcome::OverQuota(_), ..
        })) = response
        {
            self.seen.push(Situation::OverPrefixQuota);
        } else if before.position().revision < after.position().revision
            && QuotaState::all(before) != QuotaState::all(after)
        {
            self.seen.push(Situation::QuotaCharged);
        }
        quotas::check_entry::<M>(before, entry, response, after)
            .map_err(|found| Property::CountsMatch.violated(format!("{}: {}", found.name, found.witness)))
    }

    /// Checks what a command of level 2 has done to the level and to the leases.
    fn follow_level_2(
        &mut self,
        entry: &Entry<Bytes>,
        command: &Command,
        configuration: &Configuration,
        before: Meta,
    ) -> Checked {
        let view = self.reference.engine();
        let after = meta(view);
        match *command {
            Command::Raise { .. } if after.level == before.level => self.seen.push(Situation::RaiseIgnored),
            Command::Raise { .. } => {
                check_advertised(after.level, configuration, view.members())?;
                self.seen.push(Situation::LevelRaised);
                self.raised_at.get_or_insert(entry.id.index);
                if configuration.members().any(|id| is_newcomer(view.members(), id)) {
                    self.seen.push(Situation::RaisedWithoutMember);
                }
            }
            Command::ReadLease { term, .. } => self.read_lease = Some(term),
            Command::Compact(_) if after != before => self.seen.push(Situation::Compaction),
            _ => {}
        }
        self.leases.follow(entry, command, before, view, &mut self.seen)
    }

    /// A move that waits for locks must keep new ones out, or steady traffic would starve it.
    fn follow_move(
        &mut self,
        entry: &Entry<Bytes>,
        command: Option<shard::Command>,
        reply: &shard::Reply,
    ) -> Checked {
        match (command, reply) {
            (Some(shard::Command::Import { page, .. }), _) => {
                check_page(&page, &self.reference.engine().sizes())?
            }
            (
                Some(shard::Command::Freeze { slots, .. } | shard::Command::Suspend { slots, .. }),
                shard::Reply::Conflict,
            ) => self.draining = Some(slots),
            (
                Some(shard::Command::Release(_) | shard::Command::Resume(_) | shard::Command::Cancel { .. }),
                _,
            ) => self.draining = None,
            (
                Some(shard::Command::Prepare { part, .. } | shard::Command::Enqueue { part, .. }),
                shard::Reply::Prepared { index, .. },
            ) if *index == entry.id.index => {
                let is_draining =
                    self.draining.as_ref().is_some_and(|slots| slots.intersects(&part.scope.slots));
                Property::Progress
                    .require(!is_draining, || format!("entry {index} locks slots that a move waits for"))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// A member takes a request. `compacted` is its latest compaction.
    pub(super) fn begin(
        &mut self,
        ticket: Ticket,
        at: NodeId,
        request: &Request,
        deadline: Duration,
        compacted: Option<Revision>,
    ) {
        if let Request::Propose(entry) = request {
            self.writes.entry(entry.clone()).or_default().proposed += 1;
            self.leases.send(entry);
        }
        let deadline = matches!(request, Request::Propose(_) | Request::Read).then_some(deadline);
        let compacted = compacted.filter(|_| *request == Request::Sweep);
        let request = request.clone();
        let floor = self.applied();
        self.open.insert(ticket, Open { at, request, floor, deadline, compacted });
    }

    /// A member replies while its readers see `view`. `has_left` says that it is outside its configuration.
    pub(super) fn reply<E: TableEngine + Clone>(
        &mut self,
        ticket: Ticket,
        outcome: &Outcome,
        view: &E,
        has_left: bool,
    ) -> Checked {
        let Some(Open { at, request, floor, compacted, .. }) = self.open.remove(&ticket) else {
            return Err(Property::ExactlyOnce.violated(format!("request {ticket} got a second reply")));
        };
        let describe = || format!("{at} answered request {ticket} with {outcome:?}");
        let applied = view.position().applied.index;
        let has_leases = meta(view).level >= Level::HISTORY;
        match (request, outcome) {
            (Request::Propose(command), Ok(Reply::Applied(id, response))) => {
                // The reply must name an entry with this command that was applied after the request began, and carry
                // the reference's response. The member's readers must see the write, unless it has left and may never
                // apply it. A renewal changes nothing that they read.
                let is_own =
                    self.writes.get(&command).is_some_and(|proposals| proposals.applied.contains(&id.index));
                let expected = self.logged(id.index).and_then(|(_, expected)| expected.as_ref());
                let is_visible = id.index <= applied || has_left || machine::is_renewal(&command);
                let is_right = is_own && id.index > floor && is_visible && expected == Some(response);
                Property::Linearizable.require(is_right, describe)
            }
            (Request::Propose(_), Ok(_)) => Err(Property::Linearizable.violated(describe())),
            // Any failure but `Unknown` promises that the write has no effect.
            (Request::Propose(command), Err(failure)) if *failure != Failure::Unknown => {
                let proposals = self.writes.entry(command).or_default();
                proposals.refused.push(*failure);
                proposals.check()
            }
            (Request::Read, Ok(_)) => check_read(at, ticket, applied, floor),
            (Request::Sweep, Ok(_)) => {
                Property::RepliesMatchStore.require(!awaits_sweep::<E, M>(view, compacted), describe)
            }
            (Request::TimeToLive(id), Ok(Reply::Remaining(remaining))) if has_leases => {
                let ttl = Lease::get(view, id)
                    .expect(IN_MEMORY)
                    .map(|lease| Duration::from_secs(lease.ttl_seconds));
                Property::RepliesMatchStore
                    .require(remaining.is_some() == ttl.is_some() && *remaining <= ttl, describe)
            }
            (Request::ListLeases, Ok(Reply::Leases(listed))) if has_leases => {
                let stored: BTreeSet<_> = Lease::all(view).map(|lease| lease.expect(IN_MEMORY).id).collect();
                let agrees = listed.len() == stored.len() && listed.iter().all(|id| stored.contains(id));
                Property::RepliesMatchStore.require(agrees, describe)
            }
            _ => Ok(()),
        }
    }

    /// The host has agreed to cancel a request, which promises that it has no effect and gets no reply.
    pub(super) fn cancel(&mut self, ticket: Ticket) -> Checked {
        self.reply(ticket, &Err(Failure::Lost), &ReferenceEngine::default(), false)
    }

    /// A member's clock has reached `now`, and the member has had its tick.
    pub(super) fn check_deadlines(&self, member: NodeId, now: Duration) -> Checked {
        let is_late =
            |open: &Open| open.at == member && open.deadline.is_some_and(|deadline| deadline <= now);
        let late = self.open.iter().find(|(_, open)| is_late(open));
        Property::AnsweredInTime
            .require(late.is_none(), || format!("{member} did not answer {late:?} by its deadline"))
    }

    /// A member has stopped, so its clients get no reply.
    pub(super) fn abandon(&mut self, member: NodeId) {
        self.open.retain(|_, open| open.at != member);
    }
}

impl<M: Rules> Audit for Checker<M> {
    fn apply(
        &mut self,
        member: NodeId,
        entry: &Entry<Bytes>,
        configuration: &Configuration,
        response: Option<&Response>,
    ) -> Checked {
        let index = entry.id.index;

        // The first member to apply an entry drives the reference.
        if index == self.applied().next() {
            self.advance(entry, configuration)?;
            if let Payload::Command(command) = &entry.payload
                && let Some(proposals) = self.writes.get_mut(command)
            {
                proposals.applied.push(index);
                proposals.check()?;
            }
        }

        // An entry from before the last trim is no longer known, and passes.
        let agrees = self
            .logged(index)
            .is_none_or(|(first, expected)| first == entry && expected.as_ref() == response);
        Property::StateMachineSafety.require(agrees && index <= self.applied(), || {
            format!("{member} applied {} with response {response:?}, unlike the reference store", entry.id)
        })
    }

    /// All snapshots of one entry must be equal, however far each member has swept.
    fn snapshot(&mut self, member: NodeId, last: Index, bytes: &[u8]) -> Checked {
        let of_reference =
            || (last == self.applied()).then(|| crc32c(&content::<M>(self.reference.engine())));
        let expected = self.snapshots.get(&last).copied().or_else(of_reference);
        let checksum = crc32c(bytes);
        self.snapshots.insert(last, checksum);
        if expected.is_some() {
            self.seen.push(Situation::SnapshotCompared);
        }
        Property::StateMachineSafety.require(expected.is_none_or(|expected| expected == checksum), || {
            format!("the snapshot of {member} at entry {last} differs from another of that entry")
        })
    }

    fn meet_level_2(&self, member: NodeId) -> Checked {
        Property::OldMemberSpared.require(!self.unready.contains(&member), || {
            format!("{member} meets level 2, although the leader could know that it was not ready")
        })
    }

    fn see(&mut self, situation: Situation) {
        self.seen.push(situation);
    }
}

/// A read must see every entry that any member had applied when it began.
fn check_read(at: NodeId, ticket: Ticket, applied: Index, floor: Index) -> Checked {
    Property::Linearizable.require(applied >= floor, || {
        format!("{at} served read {ticket} at entry {applied}, but {floor} was applied before the read began")
    })
}

fn shard_command(entry: &Entry<Bytes>) -> Option<shard::Command> {
    read_command(
        entry,
        |command| if let state_machine::Command::Shard(it) = command { Some(it) } else { None },
    )
}

/// A move of slots adds and removes keys without events.
fn may_have_events(entry: &Entry<Bytes>) -> bool {
    use shard::Command::{Import, Purge};
    read_command(entry, |command| {
        Some(!matches!(command, state_machine::Command::Shard(Import { .. } | Purge)))
    })
    .unwrap_or(false)
}

/// The level may rise only if every member has advertised it. A member that has not might stop at the next entry of
/// that level. A newcomer is exempt, because it gets no entry that it cannot read.
fn check_advertised(level: Level, configuration: &Configuration, members: &Members) -> Checked {
    let mut counted = configuration.members().filter(|id| !is_newcomer(members, *id));
    let silent = counted.find(|id| members.get(*id).is_none_or(|note| advertised_level(note) < level));
    silent.map_or(Ok(()), |id| {
        Err(Property::LevelAdvertised
            .violated(format!("the level rises to {level}, which {id} does not advertise")))
    })
}
