//! The properties of a cluster of servers, and the history that checking them needs.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::Call;
use crate::host::{Outcome, Reply, Ticket};
use crate::machine::{Machine, Response};
use crate::raft::{Bytes, Entry, Index, NodeId, Payload};
use crate::replica::Failure;

/// Something that must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Property {
    /// All members apply the same entries, and their engines give the reference engine's responses.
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
    /// Once faults stop, the cluster converges, and requests succeed at every member.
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
pub(super) struct Checker {
    /// The reference store, which applies each entry when the first member does.
    reference: Machine,
    /// The entries since the last [`trim`](Checker::trim), with the reference responses.
    log: Vec<(Entry<Bytes>, Option<Response>)>,
    /// By command. Each write has a value of its own.
    writes: BTreeMap<Bytes, Fate>,
    open: BTreeMap<Ticket, Open>,
}

impl Checker {
    pub(super) fn applied(&self) -> Index {
        self.reference.applied().index
    }

    pub(super) fn reference(&self) -> &Machine {
        &self.reference
    }

    pub(super) fn open_requests(&self) -> usize {
        self.open.len()
    }

    /// Forgets the history, unless a write still awaits its reply. One may, at a member that was removed.
    pub(super) fn trim(&mut self) {
        if self.open.values().all(|open| open.call != Call::Write) {
            self.log.clear();
            self.writes.clear();
        }
    }

    fn logged(&self, index: Index) -> Option<&(Entry<Bytes>, Option<Response>)> {
        let first = self.log.first()?.0.id.index;
        self.log.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// A member has applied an entry.
    pub(super) fn apply(
        &mut self,
        member: NodeId,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
    ) -> Checked {
        let index = entry.id.index;
        if index == self.applied().next() {
            let expected = self.reference.apply_entry(entry).expect("simulated commands are valid");
            self.log.push((entry.clone(), expected));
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
        if call == Call::Write {
            self.writes.insert(Call::command(ticket), Fate::Possible);
        }
        let deadline = matches!(call, Call::Write | Call::Read).then_some(deadline);
        self.open.insert(ticket, Open { at, call, floor: self.applied(), deadline });
    }

    /// A member replies while its store is at `applied`.
    pub(super) fn reply(&mut self, ticket: Ticket, outcome: &Outcome, applied: Index) -> Checked {
        let Some(Open { at, call, floor, .. }) = self.open.remove(&ticket) else {
            return Err(Property::ExactlyOnce.violated(format!("request {ticket} got a second reply")));
        };
        let describe = || format!("{at} answered {call:?} {ticket} with {outcome:?}");
        match (call, outcome) {
            (Call::Write, Ok(Reply::Applied(id, response))) => {
                let is_own = self.writes.get(&Call::command(ticket)) == Some(&Fate::AppliedAt(id.index));
                let expected = self.logged(id.index).and_then(|(_, expected)| expected.as_ref());
                Property::Linearizable.require(is_own && id.index > floor && expected == Some(response), describe)
            }
            (Call::Write, Ok(_)) => Err(Property::Linearizable.violated(describe())),
            (Call::Write, Err(failure)) if *failure != Failure::Unknown => {
                let before = self.writes.insert(Call::command(ticket), Fate::Refused(*failure));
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
