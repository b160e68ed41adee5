//! Decides when a member may answer from its own state, without asking its leader.
//!
//! A member that replays the log passes through old accounts, and through the time before authentication was on. So a
//! member that has started, has a new leader, or hears its leader again after a silence, first *catches up*: it makes one
//! linearizable read. Until then it shows no state. A member without a leader cannot catch up, and shows the state that it
//! has, unless that state is [known to be too old](Provenance::is_sufficient).
//!
//! The event loop feeds a [`Tracker`], and [`Client::keep_catching_up`] makes the reads. A process that resumes from a
//! pause may serve a call before that loop runs. So a report counts only while the loop keeps taking turns.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::{Client, since_boot};
use crate::auth;
use crate::host::Request;
use crate::host::metadata::is_announcement;
use crate::kv::View;
use crate::node::storage::engine::SharedEngine;
use crate::raft::{Bytes, Durable, Index, NodeId, Payload};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Contact {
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
pub(in crate::node) struct Turn {
    /// The time since the start.
    pub(in crate::node) now: Duration,
    pub(in crate::node) leader: Option<NodeId>,
    /// Whether this member leads, or has got a packet from its leader.
    pub(in crate::node) hears_leader: bool,
    pub(in crate::node) is_disk_full: bool,
    pub(in crate::node) is_caught_up: bool,
    /// Whether the loop [has not run](Freshness::is_paused) for a while.
    pub(in crate::node) was_paused: bool,
}

/// Finds the moments at which a member may have missed entries.
#[derive(Debug)]
pub(in crate::node) struct Tracker {
    /// The contact that was reported last. It is never `CaughtUp`.
    contact: Contact,
    leader: Option<NodeId>,
    heard_at: Duration,
    seeks_until: Duration,
    silence_max: Duration,
}

impl Tracker {
    pub(in crate::node) fn new(election_timeout: Duration) -> Tracker {
        Tracker {
            contact: Contact::Seeking,
            leader: None,
            heard_at: Duration::ZERO,
            seeks_until: SEEK_TIME,
            silence_max: silence_max(election_timeout),
        }
    }

    /// Returns the member's contact if it has changed, or if the member must catch up again.
    pub(in crate::node) fn observe(&mut self, turn: Turn) -> Option<Contact> {
        let has_new_leader = std::mem::replace(&mut self.leader, turn.leader) != turn.leader;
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

        let has_changed = std::mem::replace(&mut self.contact, contact) != contact;
        let may_have_missed = is_in_touch && (has_new_leader || was_silent);
        (has_changed || may_have_missed).then_some(contact)
    }
}

/// What a member that cannot catch up knows about its state.
#[derive(Clone, Copy, Debug, Default)]
struct Provenance {
    /// It has caught up at some time since its start.
    has_caught_up: bool,
    /// The state has the member's own announcement, and so all that was committed before its first start.
    is_announced: bool,
    /// It is an initial member, and has the state with which its cluster began.
    is_initial: bool,
    /// It has started with a revocation in its log, and has not applied that entry.
    lacks_revocation: bool,
}

impl Provenance {
    /// Whether the state is no step of a new member's replay, and has all revocations that the member knows of.
    fn is_sufficient(self) -> bool {
        // After a power failure, the revocation may be one that this member has enforced already.
        self.has_caught_up || (!self.lacks_revocation && (self.is_announced || self.is_initial))
    }
}

/// The contact of a member, for its clients.
pub(crate) struct Freshness {
    /// The contact, and how often the tracker has reported one.
    state: watch::Sender<(Contact, u64)>,
    /// Whether the contact is `CaughtUp`. Every read asks, so this needs no lock.
    is_caught_up: AtomicBool,
    has_caught_up: AtomicBool,
    /// When the event loop last consulted the tracker, in milliseconds [since the boot](since_boot).
    turned_at_millis: AtomicU64,
    silence_max: Duration,
    /// The applied index at the start.
    restored: Index,
    /// The last entry that was in the log at the start, was not applied, and may take rights away.
    revocation: Index,
}

impl Freshness {
    /// The freshness of a member that starts with this log, and has applied it up to `restored`.
    pub(in crate::node) fn new(
        durable: &Durable<Bytes>,
        restored: Index,
        election_timeout: Duration,
    ) -> Freshness {
        let mut unapplied = durable.entries.iter().rev().take_while(|entry| entry.id.index > restored);
        let revocation = unapplied
            .find(|entry| matches!(&entry.payload, Payload::Command(bytes) if auth::may_revoke(bytes)));
        Freshness {
            state: watch::Sender::new((Contact::Seeking, 0)),
            is_caught_up: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            turned_at_millis: AtomicU64::new(since_boot().as_millis() as u64),
            silence_max: silence_max(election_timeout),
            restored,
            revocation: revocation.map_or(Index::ZERO, |entry| entry.id.index),
        }
    }

    pub(in crate::node) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Acquire)
    }

    /// Whether the last turn of the event loop was too long before `now`, a time [since the boot](since_boot).
    pub(in crate::node) fn is_paused(&self, now: Duration) -> bool {
        let turned_at = Duration::from_millis(self.turned_at_millis.load(Ordering::Acquire));
        now > turned_at + self.silence_max
    }

    /// Notes a turn of the event loop. This must follow the report of that turn.
    pub(in crate::node) fn turned(&self, now: Duration) {
        self.turned_at_millis.store(now.as_millis() as u64, Ordering::Release);
    }

    /// Takes a report of the [`Tracker`].
    pub(in crate::node) fn report(&self, contact: Contact) {
        assert_ne!(contact, Contact::CaughtUp, "only a read shows that");
        self.state.send_modify(|(current, reports)| {
            self.is_caught_up.store(false, Ordering::Release);
            *current = contact;
            *reports += 1;
        });
    }

    /// Takes the success of a read that began after this many reports.
    fn confirm(&self, reports_before: u64) {
        self.state.send_modify(|(contact, reports)| {
            self.has_caught_up.store(true, Ordering::Release);
            // After another report, the read says nothing about the entries that the member has missed since.
            if *reports == reports_before {
                self.is_caught_up.store(true, Ordering::Release);
                *contact = Contact::CaughtUp;
            }
        });
    }

    fn contact(&self) -> Contact {
        self.state.borrow().0
    }
}

impl Client {
    /// The latest view, if this member may answer from it without asking its leader.
    pub(crate) fn servable_view(&self) -> Option<Arc<SharedEngine>> {
        let freshness = &self.published.freshness;
        if freshness.is_paused(since_boot()) {
            return None;
        }
        // The view is taken second, so that it has all that the member has caught up with.
        if freshness.is_caught_up() {
            return Some(self.latest());
        }
        // Here it is taken first, so that it has nothing from a replay that begins meanwhile.
        let view = self.latest();
        match freshness.contact() {
            Contact::CaughtUp => Some(self.latest()),
            Contact::Seeking | Contact::CatchingUp => None,
            Contact::CutOff | Contact::DiskFull => self.provenance(&view).is_sufficient().then_some(view),
        }
    }

    /// Waits for a [servable view](Client::servable_view). Returns `None` if the server stops.
    pub(crate) async fn await_servable_view(&self) -> Option<Arc<SharedEngine>> {
        if let Some(view) = self.servable_view() {
            return Some(view);
        }
        let mut reports = self.published.freshness.state.subscribe();
        loop {
            if let Some(view) = self.servable_view() {
                return Some(view);
            }
            tokio::select! {
                _ = reports.changed() => {}
                // The end of a pause need not change the contact.
                () = sleep(self.timeouts().heartbeat) => {}
                () = self.stopped() => return None,
            }
        }
    }

    /// A receiver that wakes when this member gets a new leader, loses its leader, or has caught up.
    pub(in crate::node) fn contact_changes(&self) -> watch::Receiver<(Contact, u64)> {
        self.published.freshness.state.subscribe()
    }

    /// Whether this member has not caught up since its start, and either is doing so now or has no usable state.
    pub(crate) fn is_replaying(&self) -> bool {
        let freshness = &self.published.freshness;
        !freshness.has_caught_up.load(Ordering::Acquire)
            && (freshness.contact() == Contact::CatchingUp
                || !self.provenance(&self.latest()).is_sufficient())
    }

    fn provenance(&self, view: &SharedEngine) -> Provenance {
        let freshness = &self.published.freshness;
        let status = self.raft_status();
        let applied = view.position().applied.index;
        let is_unused =
            applied == freshness.restored && !view.members().iter().any(|(_, note)| is_announcement(note));
        Provenance {
            has_caught_up: freshness.has_caught_up.load(Ordering::Acquire),
            is_announced: view.members().get(status.id).is_some_and(|note| is_announcement(note)),
            is_initial: is_unused && status.configuration.is_voter(status.id),
            lacks_revocation: applied < freshness.revocation,
        }
    }

    /// Makes a linearizable read whenever this member has to catch up. Runs until it is dropped.
    pub(in crate::node) async fn keep_catching_up<N>(&self) -> N {
        let freshness = &self.published.freshness;
        let mut changes = freshness.state.subscribe();
        loop {
            let (contact, reports) = *changes.borrow_and_update();
            if !matches!(contact, Contact::CatchingUp | Contact::DiskFull) {
                changes.changed().await.expect("this client keeps the sender");
                continue;
            }
            tokio::select! {
                outcome = self.request(Request::Read) => match outcome {
                    Ok(_) => freshness.confirm(reports),
                    Err(_) => sleep(self.timeouts().heartbeat).await,
                },
                _ = changes.changed() => {}
            }
        }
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

    #[test]
    fn a_read_from_before_a_report_confirms_nothing() {
        let freshness = Freshness::new(&Durable::empty(), Index::ZERO, SILENCE_MIN);
        freshness.report(CatchingUp);
        freshness.report(CatchingUp);
        freshness.confirm(1);
        assert!(!freshness.is_caught_up());
        freshness.confirm(2);
        assert!(freshness.is_caught_up());
    }

    #[test]
    fn neither_half_a_replay_nor_a_missed_revocation_is_served() {
        let announced = Provenance { is_announced: true, ..Provenance::default() };
        assert!(announced.is_sufficient());
        assert!(!Provenance::default().is_sufficient());
        assert!(!Provenance { lacks_revocation: true, ..announced }.is_sufficient());
    }
}
