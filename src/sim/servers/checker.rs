//! The properties of a cluster of servers, and the history that checking them needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::events::{Events, live_keys};
use super::leases::Leases;
use super::server::{Store, content, level_2_command, meta};
use super::{Call, Situation};
use crate::codec::crc32c;
use crate::host::metadata::advertised_level;
use crate::host::{Outcome, Reply, Ticket};
use crate::kv::{Members, Revision, View};
use crate::machine::{Command, Level, ReferenceEngine, Rules};
use crate::raft::{Bytes, Configuration, Entry, Index, NodeId, Payload};
use crate::replica::Failure;
use crate::state_machine::Response;

/// Something that must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Property {
    /// All members apply the same entries, and their engines give the reference engine's responses and snapshots.
    StateMachineSafety,
    /// A write takes effect at most once, and gets at most one reply.
    ExactlyOnce,
    /// A write that failed with anything but "unknown" never takes effect.
    RefusedHasNoEffect,
    /// A reply names the write's own entry, and a request sees every entry that was applied before it began.
    Linearizable,
    /// A write or read is answered within the request timeout.
    AnsweredInTime,
    /// A leader with a full disk appends no proposal.
    FullDiskRefuses,
    /// A snapshot file exists for as long as it is needed, and no longer.
    SnapshotFiles,
    /// Time passes between the attempts to write a snapshot that keep failing.
    RetriesBackOff,
    /// A leader's new snapshot does not restart a transfer that is advancing.
    TransferCompletes,
    /// A leader changes the voters only if it has recently heard from a quorum of the new ones.
    QuorumReachable,
    /// A stale directory is refused if a reachable peer has seen something newer.
    StaleDirectoryRefused,
    /// A member's own directory is never refused.
    OwnDirectoryAdmitted,
    /// A member of another cluster is never admitted, and stops no member that can have a quorum.
    StrangerHarmless,
    /// A member at level 1 meets no entry or snapshot of level 2, unless it joined after the leader decided to raise the
    /// level, or had advertised level 2 and was not yet connected to that leader after its rollback.
    OldMemberSpared,
    /// The level rises only in an entry at which every member's metadata advertises it.
    LevelAdvertised,
    /// A lease that is not revoked lasts for its time to live from the sending of its last acknowledged renewal.
    LeaseLastsItsTtl,
    /// The same holds if the pauses of processes do not count, beyond one election timeout each.
    PauseSparesLeases,
    /// An expiry takes effect only if the leader of its entry's term decided it.
    ExpiryByLeader,
    /// Neither a change of leader nor a restart gives a lease its whole time to live back.
    LeaseKeepsItsAge,
    /// A watch gets the reference's events once, in order and in whole revisions. Progress never overtakes an event.
    WatchHistory,
    /// A leader treats a member as dead, or removes it unasked, only with auto-replace on. Gossip must have reported the
    /// member for `dead-after` up to that moment, while this leader led, ran, and got no packet from it.
    DeathConfirmed,
    /// Only an operator lowers the number of voters.
    VotersKept,
    /// The learner that replaces a voter is a spare, and has what was committed before that voter fell silent.
    SpareCaughtUp,
    /// A leader replaces at most one voter per `dead-after`.
    OneReplacementAtATime,
    /// A leader of a sharded cluster removes a dead member only after its replicas have moved.
    ReplicasMovedFirst,
    /// After a replacement the cluster survives the loss of every region whose loss it survived before.
    PlacementKept,
    /// A leader moves leadership only to a voter in the preferred region that has what was committed when it began to look.
    LeaderMoveTarget,
    /// A process makes at most one such move in ten election timeouts.
    LeaderMovesApart,
    /// Two clusters that start from the same seeds share no directory and no id, and the second starts only when no
    /// directory of the first is left. Only the model of the bootstrap checks this.
    OneCluster,
    /// Once faults stop, the cluster converges, and requests succeed at every member. The level rises if all members are
    /// upgraded, leases expire, watches catch up, compacted history is swept, and a lost member is replaced.
    Progress,
}

impl Property {
    /// Its name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Property::StateMachineSafety => "state_machine_safety",
            Property::ExactlyOnce => "exactly_once",
            Property::RefusedHasNoEffect => "refused_has_no_effect",
            Property::Linearizable => "linearizable",
            Property::AnsweredInTime => "answered_in_time",
            Property::FullDiskRefuses => "full_disk_refuses",
            Property::SnapshotFiles => "snapshot_files",
            Property::RetriesBackOff => "retries_back_off",
            Property::TransferCompletes => "transfer_completes",
            Property::QuorumReachable => "quorum_reachable",
            Property::StaleDirectoryRefused => "stale_directory_refused",
            Property::OwnDirectoryAdmitted => "own_directory_admitted",
            Property::StrangerHarmless => "stranger_harmless",
            Property::OldMemberSpared => "old_member_spared",
            Property::LevelAdvertised => "level_advertised",
            Property::LeaseLastsItsTtl => "lease_lasts_its_ttl",
            Property::PauseSparesLeases => "pause_spares_leases",
            Property::ExpiryByLeader => "expiry_by_leader",
            Property::LeaseKeepsItsAge => "lease_keeps_its_age",
            Property::WatchHistory => "watch_history",
            Property::DeathConfirmed => "death_confirmed",
            Property::VotersKept => "voters_kept",
            Property::SpareCaughtUp => "spare_caught_up",
            Property::OneReplacementAtATime => "one_replacement_at_a_time",
            Property::ReplicasMovedFirst => "replicas_moved_first",
            Property::PlacementKept => "placement_kept",
            Property::LeaderMoveTarget => "leader_move_target",
            Property::LeaderMovesApart => "leader_moves_apart",
            Property::OneCluster => "one_cluster",
            Property::Progress => "progress",
        }
    }

    pub(super) fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Checked {
        if holds { Ok(()) } else { Err(self.violated(detail())) }
    }

    pub(super) fn violated(self, detail: String) -> Violation {
        Violation { property: self, detail }
    }
}

/// A property that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Violation {
    /// The property.
    pub property: Property,
    /// What happened.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated: {}", self.property.name(), self.detail)
    }
}

impl core::error::Error for Violation {}

pub(super) type Checked = Result<(), Violation>;

/// A request without a reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Open {
    at: NodeId,
    call: Call,
    /// The last entry that any member had applied when the request began.
    floor: Index,
    /// By the member's clock. Procedures have none.
    deadline: Option<Duration>,
}

/// What is known of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fate {
    Possible,
    AppliedAt(Index),
    Refused(Failure),
}

/// Everything that was applied, and everything that clients asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Checker<M: Rules> {
    /// The reference store, which applies each entry when the first member does.
    reference: Store<ReferenceEngine, M>,
    /// The entries since the last [`trim`](Checker::trim), with the reference responses.
    log: Vec<(Entry<Bytes>, Option<Response>)>,
    /// By command. Each write has a value of its own.
    writes: BTreeMap<Bytes, Fate>,
    open: BTreeMap<Ticket, Open>,
    /// The checksum of the first snapshot of level 2 that was taken at each entry.
    snapshots: BTreeMap<Index, u32>,
    /// The members that were not ready for a `Raise` when it was appended, and have not been upgraded since.
    pub(super) unready: BTreeSet<NodeId>,
    pub(super) leases: Leases,
    pub(super) events: Events,
    /// The situations that have not been reported yet.
    pub(super) seen: Vec<Situation>,
}

impl<M: Rules> Checker<M> {
    pub(super) fn applied(&self) -> Index {
        self.reference.applied().index
    }

    pub(super) fn reference(&self) -> &Store<ReferenceEngine, M> {
        &self.reference
    }

    pub(super) fn open_requests(&self) -> usize {
        self.open.len()
    }

    /// Forgets the history, unless a write still awaits its reply. One may, at a member that was removed.
    /// `watched` is the oldest revision that a watch needs.
    pub(super) fn trim(&mut self, watched: Option<Revision>) {
        if self.open.values().all(|open| !open.call.is_write()) {
            self.log.clear();
            self.writes.clear();
            self.leases.trim();
        }
        self.snapshots.clear();
        let bounds = meta(&self.reference);
        self.events.forget_before(watched.map_or(bounds.first_event, |next| next.min(bounds.first_event)));
        if let Some(compacted) = bounds.compacted.filter(|_| bounds.level > Level::FIRST) {
            self.reference.sweep(compacted, usize::MAX).expect("the engine is in memory");
        }
    }

    fn logged(&self, index: Index) -> Option<&(Entry<Bytes>, Option<Response>)> {
        let first = self.log.first()?.0.id.index;
        self.log.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Applies the next entry to the reference, and checks its effects.
    fn advance(&mut self, entry: &Entry<Bytes>, configuration: &Configuration) -> Checked {
        let (before, revision) = (meta(&self.reference), self.reference.engine().position().revision);
        let keys = (before.level > Level::FIRST).then(|| live_keys(self.reference.engine()));
        let expected = self.reference.apply(entry).expect("simulated commands are valid");
        self.log.push((entry.clone(), expected));
        let (command, view) = (level_2_command(entry), self.reference.engine());
        if let Some(keys) = keys {
            self.events.record(revision.next(), command.as_ref(), (keys, live_keys(view)));
        }
        let Some(command) = command else { return Ok(()) };
        let after = meta(&self.reference);
        match command {
            Command::Raise { .. } if after.level == before.level => self.seen.push(Situation::RaiseIgnored),
            Command::Raise { .. } => {
                check_advertised(after.level, configuration, view.members())?;
                self.seen.push(Situation::LevelRaised);
            }
            Command::Compact(_) if after != before => self.seen.push(Situation::Compaction),
            _ => {}
        }
        self.leases.follow((entry, &command), (before, view), &mut self.seen)
    }

    /// A member at level 1 has come to an entry or snapshot of level 2.
    pub(super) fn meet_level_2(&self, member: NodeId) -> Checked {
        Property::OldMemberSpared.require(!self.unready.contains(&member), || {
            format!("{member} meets level 2, although the leader could know that it was not ready")
        })
    }

    /// A member has taken a snapshot of level 2. It must equal any other of that entry, however far each has swept.
    pub(super) fn compare_snapshot(&mut self, member: NodeId, last: Index, bytes: &[u8]) -> Checked {
        let of_reference = || (last == self.applied()).then(|| crc32c(&content(&self.reference)));
        let (expected, checksum) = (self.snapshots.get(&last).copied().or_else(of_reference), crc32c(bytes));
        self.snapshots.insert(last, checksum);
        self.seen.extend(expected.map(|_| Situation::SnapshotCompared));
        Property::StateMachineSafety.require(expected.is_none_or(|expected| expected == checksum), || {
            format!("the snapshot of {member} at entry {last} differs from another of that entry")
        })
    }

    /// A member has applied an entry under a configuration.
    pub(super) fn apply(
        &mut self,
        member: NodeId,
        (entry, configuration): (&Entry<Bytes>, &Configuration),
        response: Option<&Response>,
    ) -> Checked {
        let index = entry.id.index;
        if index == self.applied().next() {
            self.advance(entry, configuration)?;
            if let Payload::Command(command) = &entry.payload
                && let Some(fate) = self.writes.get_mut(command)
            {
                match core::mem::replace(fate, Fate::AppliedAt(index)) {
                    Fate::Possible => {}
                    Fate::AppliedAt(first) => {
                        return Err(Property::ExactlyOnce.violated(format!(
                            "one write was applied twice, at entries {first} and {index}"
                        )));
                    }
                    Fate::Refused(failure) => {
                        let detail = format!("entry {index} is a write that failed with {failure:?}");
                        return Err(Property::RefusedHasNoEffect.violated(detail));
                    }
                }
            }
        }
        let agrees = self
            .logged(index)
            .is_none_or(|(first, expected)| first == entry && expected.as_ref() == response);
        Property::StateMachineSafety.require(agrees && index <= self.applied(), || {
            format!("{member} applied {} with response {response:?}, unlike the reference store", entry.id)
        })
    }

    pub(super) fn begin(&mut self, ticket: Ticket, at: NodeId, call: Call, deadline: Duration) {
        if call.is_write() {
            self.writes.insert(call.command(ticket), Fate::Possible);
        }
        if matches!(call, Call::Grant(_) | Call::Renew(_)) {
            self.leases.send(call.command(ticket));
        }
        let deadline = (call.is_write() || call == Call::Read).then_some(deadline);
        self.open.insert(ticket, Open { at, call, floor: self.applied(), deadline });
    }

    /// A member replies while its store is at `applied`.
    pub(super) fn reply(&mut self, ticket: Ticket, outcome: &Outcome, applied: Index) -> Checked {
        let Some(Open { at, call, floor, .. }) = self.open.remove(&ticket) else {
            return Err(Property::ExactlyOnce.violated(format!("request {ticket} got a second reply")));
        };
        let describe = || format!("{at} answered {call:?} {ticket} with {outcome:?}");
        match (call, outcome) {
            (_, Ok(Reply::Applied(id, response))) if call.is_write() => {
                let is_own = self.writes.get(&call.command(ticket)) == Some(&Fate::AppliedAt(id.index));
                let expected = self.logged(id.index).and_then(|(_, expected)| expected.as_ref());
                Property::Linearizable.require(is_own && id.index > floor && expected == Some(response), describe)
            }
            (_, Ok(_)) if call.is_write() => Err(Property::Linearizable.violated(describe())),
            (_, Err(failure)) if call.is_write() && *failure != Failure::Unknown => {
                let before = self.writes.insert(call.command(ticket), Fate::Refused(*failure));
                Property::RefusedHasNoEffect.require(before == Some(Fate::Possible), describe)
            }
            (Call::Read, Ok(_)) => Property::Linearizable.require(applied >= floor, || {
                format!("{at} served read {ticket} at entry {applied}, but {floor} was applied before the read began")
            }),
            _ => Ok(()),
        }
    }

    /// The host has agreed to cancel a request, which promises that it has no effect and gets no reply.
    pub(super) fn cancel(&mut self, ticket: Ticket) -> Checked {
        self.reply(ticket, &Err(Failure::Lost), Index::ZERO)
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

fn check_advertised(level: Level, configuration: &Configuration, members: &Members) -> Checked {
    let silent =
        configuration.members().find(|id| members.get(*id).is_none_or(|note| advertised_level(note) < level));
    silent.map_or(Ok(()), |id| {
        Err(Property::LevelAdvertised
            .violated(format!("the level rises to {level}, which {id} does not advertise")))
    })
}
