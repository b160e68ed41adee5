//! Decides when a member may answer from its own state, without asking its leader.
//!
//! A member that replays the log passes through old accounts, and through the time before authentication was on. So a
//! member that has started, has a new leader, or hears its leader again after a silence, first *catches up*: it makes one
//! linearizable read. Until then it shows no state. A member without a leader cannot catch up, and shows the state that it
//! has, unless that state is [known to be too old](Provenance::is_sufficient).

use core::time::Duration;

use crate::core::host::metadata::is_announcement;
use crate::core::kv::View;
use crate::core::raft::{Bytes, Durable, Index, NodeId, Payload};
use crate::core::{auth, takeover};

/// How long a member that has yet to catch up waits for a leader, before it counts as cut off. A leader needs half a
/// second to reconnect.
const SEEK_TIME: Duration = Duration::from_secs(2);

/// A shorter silence of the leader does not count, because an idle event loop may sleep for half as long.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// The longest time in which a member may hear nothing, and still count as caught up.
fn silence_max(election_timeout: Duration) -> Duration {
    election_timeout.max(SILENCE_MIN)
}

/// How a member stands to its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Contact {
    /// It has no leader, and expects one soon.
    Seeking,
    /// It has no leader, or does not hear it.
    CutOff,
    /// It hears its leader, and may lack entries.
    CatchingUp,
    /// The same, but its disk is full, so it may never get them.
    DiskFull,
    /// It has made a linearizable read since it last found its leader.
    CaughtUp,
}

/// What the event loop sees in one turn.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The time since the start.
    pub now: Duration,
    /// The leader that Raft knows.
    pub leader: Option<NodeId>,
    /// Whether this member leads, or has got a packet from its leader.
    pub hears_leader: bool,
    /// Whether the disk is full.
    pub is_disk_full: bool,
    /// Whether the contact is `CaughtUp`.
    pub is_caught_up: bool,
    /// Whether the loop [has not run](is_paused) for a while.
    pub was_paused: bool,
}

/// Finds the moments at which a member may have missed entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tracker {
    /// The contact that was reported last. It is never `CaughtUp`.
    contact: Contact,
    leader: Option<NodeId>,
    heard_at: Duration,
    seeks_until: Duration,
    silence_max: Duration,
}

impl Tracker {
    /// The tracker of a member that has just started.
    #[must_use]
    pub fn new(election_timeout: Duration) -> Tracker {
        Tracker {
            contact: Contact::Seeking,
            leader: None,
            heard_at: Duration::ZERO,
            seeks_until: SEEK_TIME,
            silence_max: silence_max(election_timeout),
        }
    }

    /// Returns the member's contact if it has changed, or if the member must catch up again.
    pub fn observe(&mut self, turn: Turn) -> Option<Contact> {
        let has_new_leader = core::mem::replace(&mut self.leader, turn.leader) != turn.leader;
        // Raft does not report every silence: a learner keeps its leader, and so may a process that was paused.
        let was_silent = turn.now.saturating_sub(self.heard_at) > self.silence_max;
        let is_heard = has_new_leader || turn.hears_leader;
        if is_heard {
            self.heard_at = turn.now;
        }

        let is_in_touch = turn.leader.is_some() && (is_heard || !was_silent);
        // The member is in the middle of a replay. A short loss of its leader must not expose that state.
        if !is_in_touch && self.contact == Contact::CatchingUp && !turn.is_caught_up {
            self.seeks_until = turn.now + SEEK_TIME;
        }
        if turn.is_caught_up {
            self.seeks_until = Duration::ZERO;
        }
        // The leader's packets may wait unread, so the member cannot tell yet that it is cut off.
        if turn.was_paused {
            self.seeks_until = turn.now + SEEK_TIME;
        }
        let contact = match is_in_touch {
            true if turn.is_disk_full => Contact::DiskFull,
            true => Contact::CatchingUp,
            false if turn.now < self.seeks_until => Contact::Seeking,
            false => Contact::CutOff,
        };

        let has_changed = core::mem::replace(&mut self.contact, contact) != contact;
        let may_have_missed = is_in_touch && (has_new_leader || was_silent);
        (has_changed || may_have_missed).then_some(contact)
    }
}

/// Whether the event loop has taken no turn for so long that its latest report no longer counts.
#[must_use]
pub fn is_paused(now: Duration, turned_at: Duration, election_timeout: Duration) -> bool {
    now > turned_at + silence_max(election_timeout)
}

/// What a member knew of its state when it started.
#[derive(Clone, Copy, Debug)]
pub struct Provenance {
    /// The applied index.
    restored: Index,
    /// The last entry that was in the log, was not applied, and may take rights away.
    revocation: Index,
}

impl Provenance {
    /// The provenance of a member that starts with this log, and has applied it up to `restored`.
    #[must_use]
    pub fn new(log: &Durable<Bytes>, restored: Index) -> Provenance {
        let mut unapplied = log.entries.iter().rev().take_while(|entry| entry.id.index > restored);
        let may_revoke = |bytes| auth::may_revoke(bytes) || takeover::may_revoke(bytes);
        let revocation =
            unapplied.find(|entry| matches!(&entry.payload, Payload::Command(bytes) if may_revoke(bytes)));
        Provenance { restored, revocation: revocation.map_or(Index::ZERO, |entry| entry.id.index) }
    }

    /// Whether a view is no step of a new member's replay, and has all revocations that the member knows of.
    pub fn is_sufficient(self, view: &impl View, id: NodeId, is_voter: bool) -> bool {
        let applied = view.position().applied.index;
        // With its own announcement, the member has all that was committed before its first start.
        let is_announced = view.members().get(id).is_some_and(|note| is_announcement(note));
        // An initial member has the state with which its cluster began.
        let is_unused =
            applied == self.restored && !view.members().iter().any(|(_, note)| is_announcement(note));
        // After a power failure, the revocation may be one that this member has enforced already.
        applied >= self.revocation && (is_announced || (is_unused && is_voter))
    }
}

/// The reports of the [`Tracker`], and the reads that have followed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Freshness {
    contact: Contact,
    reports: u64,
    has_caught_up: bool,
}

impl Freshness {
    /// The freshness of a member that has just started.
    pub const INITIAL: Freshness = Freshness { contact: Contact::Seeking, reports: 0, has_caught_up: false };

    /// Whether the member has made a linearizable read since the latest report.
    #[must_use]
    pub fn is_caught_up(self) -> bool {
        self.contact == Contact::CaughtUp
    }

    /// Whether it has made one since its start.
    #[must_use]
    pub fn has_caught_up(self) -> bool {
        self.has_caught_up
    }

    /// Takes a report of the tracker.
    pub fn report(&mut self, contact: Contact) {
        assert_ne!(contact, Contact::CaughtUp, "only a read shows that");
        self.contact = contact;
        self.reports += 1;
    }

    /// Whether the member should make a linearizable read now.
    #[must_use]
    pub fn needs_read(self) -> bool {
        matches!(self.contact, Contact::CatchingUp | Contact::DiskFull)
    }

    /// Takes the success of a read that began when the freshness was `before`.
    pub fn confirm(&mut self, before: Freshness) {
        self.has_caught_up = true;
        // After another report, the read says nothing about the entries that the member has missed since.
        if self.reports == before.reports {
            self.contact = Contact::CaughtUp;
        }
    }

    /// Whether the member may answer from a view. `is_sufficient` is the verdict of the [`Provenance`] on it.
    pub fn may_serve(self, is_sufficient: impl FnOnce() -> bool) -> bool {
        match self.contact {
            Contact::CaughtUp => true,
            Contact::Seeking | Contact::CatchingUp => false,
            Contact::CutOff | Contact::DiskFull => self.has_caught_up || is_sufficient(),
        }
    }

    /// Whether the member has not caught up since its start, and either is doing so now or has no usable state.
    pub fn is_replaying(self, is_sufficient: impl FnOnce() -> bool) -> bool {
        !self.has_caught_up && (self.contact == Contact::CatchingUp || !is_sufficient())
    }
}

#[cfg(test)]
mod tests {
    use super::Contact::*;
    use super::*;

    /// A turn at this many milliseconds, in which a member that has not caught up hears nothing.
    fn silent(millis: u64, leader: Option<u64>) -> Turn {
        Turn {
            now: Duration::from_millis(millis),
            leader: leader.map(NodeId),
            hears_leader: false,
            is_disk_full: false,
            is_caught_up: false,
            was_paused: false,
        }
    }

    /// A turn in which a member that has caught up hears its leader.
    fn steady(millis: u64, leader: u64) -> Turn {
        Turn { hears_leader: true, is_caught_up: true, ..silent(millis, Some(leader)) }
    }

    #[track_caller]
    fn assert_reports(turns: &[(Turn, Option<Contact>)]) {
        let mut tracker = Tracker::new(Duration::from_secs(1));
        for (turn, report) in turns {
            assert_eq!(tracker.observe(*turn), *report, "{turn:?}");
        }
    }

    #[test]
    fn a_member_that_has_not_caught_up_waits_for_a_leader() {
        assert_reports(&[
            (silent(1999, None), None),
            (silent(2000, None), Some(CutOff)),
            (silent(3000, Some(1)), Some(CatchingUp)),
            (silent(3500, None), Some(Seeking)),
            (silent(5499, None), None),
            (silent(5500, None), Some(CutOff)),
        ]);
    }

    #[test]
    fn a_member_that_has_caught_up_is_cut_off_at_once() {
        assert_reports(&[
            (silent(100, Some(1)), Some(CatchingUp)),
            (steady(200, 1), None),
            (Turn { is_caught_up: true, ..silent(300, None) }, Some(CutOff)),
            (silent(400, None), None),
        ]);
    }

    #[test]
    fn a_new_leader_or_a_silence_calls_for_another_read() {
        assert_reports(&[
            (silent(100, Some(1)), Some(CatchingUp)),
            (steady(1000, 1), None),
            (steady(1100, 2), Some(CatchingUp)),
            // The process was paused.
            (steady(5000, 2), Some(CatchingUp)),
            // A learner keeps a leader that it does not hear.
            (Turn { hears_leader: false, ..steady(6001, 2) }, Some(CutOff)),
            (silent(7000, Some(2)), None),
            (Turn { is_caught_up: false, ..steady(8000, 2) }, Some(CatchingUp)),
            (Turn { is_disk_full: true, ..steady(8100, 2) }, Some(DiskFull)),
            (steady(8200, 2), Some(CatchingUp)),
        ]);
    }

    #[test]
    fn a_member_that_resumes_waits_for_its_leader() {
        assert_reports(&[
            (silent(100, Some(1)), Some(CatchingUp)),
            (steady(200, 1), None),
            (Turn { hears_leader: false, was_paused: true, ..steady(5000, 1) }, Some(Seeking)),
            (silent(6999, None), None),
            (silent(7000, None), Some(CutOff)),
        ]);
    }
}
