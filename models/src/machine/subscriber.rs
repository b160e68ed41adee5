//! One watch of a client. It resumes as etcd's Go client does, and checks each message against the reference. The root
//! package's tests use this file too.

use dkv::kv::Revision;
use dkv::machine::watch::{Body, Create, Message};
use dkv::machine::{Event, Meta};

use super::reference::{Change, Reference};

/// The name of a broken property, and what happened.
pub(crate) type Violation = (&'static str, String);

/// Returns a [`Violation`] of the property unless the condition holds.
macro_rules! require {
    ($property:ident, $condition:expr, $($detail:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err((stringify!($property), format!($($detail)+)));
        }
    };
}
pub(crate) use require;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    /// The client has not sent the request on its current stream.
    Unsent,
    Requested,
    Active,
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Subscriber {
    /// Its start is where the client would resume.
    request: Create,
    /// The first revision that the current stream has not covered.
    pub(crate) next: Revision,
    /// Whether `next` is still the start that the request on the current stream has named.
    is_at_start: bool,
    pub(crate) phase: Phase,
    is_cancelling: bool,
}

fn name(change: &Change) -> String {
    let Change { revision, key, .. } = change;
    format!("the event of {key:?} at {revision:?}")
}

impl Subscriber {
    pub(crate) fn new(request: Create) -> Subscriber {
        Subscriber {
            request,
            next: Revision(0),
            is_at_start: false,
            phase: Phase::Unsent,
            is_cancelling: false,
        }
    }

    /// The request to send to a member that has reported revisions up to `now`.
    pub(crate) fn request(&mut self, now: Revision) -> Create {
        self.phase = Phase::Requested;
        self.next = self.request.start.unwrap_or(now.next());
        self.is_at_start = self.request.start.is_some();
        self.request.clone()
    }

    /// The client has asked the member to end the watch.
    pub(crate) fn cancel(&mut self) {
        self.is_cancelling = true;
    }

    /// The stream has broken. The client resumes the watch on its next stream, unless the watch has ended or it has
    /// cancelled it.
    pub(crate) fn disconnect(&mut self) {
        let has_ended = self.is_cancelling || self.phase == Phase::Ended;
        self.phase = if has_ended { Phase::Ended } else { Phase::Unsent };
        self.next = Revision(0);
        self.is_at_start = false;
    }

    /// The current stream has covered all revisions up to `revision`.
    fn cover(&mut self, revision: Revision) {
        self.is_at_start &= self.next == revision.next();
        self.next = revision.next();
    }

    /// The events that the client still needs, up to revision `last`.
    fn wanted<'a>(&self, log: &'a Reference, last: Revision) -> Vec<&'a Change> {
        let selector = &self.request.selector;
        let is_wanted = |Change { revision, key, record, .. }: &&Change| {
            let is_filtered = if record.is_some() { selector.no_put } else { selector.no_delete };
            (self.next..=last).contains(revision) && selector.keys.contains(key) && !is_filtered
        };
        log.events.iter().filter(is_wanted).collect()
    }

    /// Takes a message for this watch, or for all watches of its stream. `meta` is the sender's state at the
    /// sending or later.
    pub(crate) fn receive(
        &mut self,
        message: &Message,
        log: &Reference,
        meta: &Meta,
    ) -> Result<(), Violation> {
        let revision = message.revision;
        let body = &message.body;
        // Progress for the whole stream does not concern a watch that is not running.
        if message.watch.is_none() && *body == Body::Progress && self.phase != Phase::Active {
            return Ok(());
        }

        // `Created` comes first and only once, and nothing follows the end.
        let phase = if *body == Body::Created { Phase::Requested } else { Phase::Active };
        require!(ordered, self.phase == phase, "a watch that is {:?} gets {body:?}", self.phase);

        match body {
            Body::Created => self.receive_created(revision),
            Body::Events { events, prev_kv, fragment } => {
                let has_same_flags =
                    *prev_kv == self.request.selector.prev_kv && *fragment == self.request.fragment;
                require!(events_are_correct, has_same_flags, "the flags differ from the request's");
                let events: Vec<&Event> = events.iter().map(|event| &**event).collect();
                self.receive_events(&events, revision, log, meta)
            }
            Body::Progress => {
                let was_asked = message.watch.is_none() || self.request.progress_notify;
                require!(events_are_correct, was_asked, "the watch did not ask for progress");
                self.receive_progress(revision, log)
            }
            Body::Compacted(first) => {
                // The watch must really need something that the member has compacted: an earlier revision, or a record
                // that this one has replaced.
                let next = self.next;
                let needs_previous = self.request.selector.prev_kv
                    && Some(*first) <= meta.compacted
                    && self
                        .wanted(log, *first)
                        .iter()
                        .any(|change| change.record.is_none() || change.previous.is_some());
                let is_true =
                    (next.max(Revision::FIRST) < *first || needs_previous) && *first <= meta.first_event;
                require!(
                    ends_only_with_reason,
                    is_true,
                    "a watch that needs {next:?} is compacted at {first:?}"
                );
                self.phase = Phase::Ended;
                Ok(())
            }
            _ => {
                require!(ends_only_with_reason, self.is_cancelling && *body == Body::Cancelled, "{body:?}");
                self.phase = Phase::Ended;
                Ok(())
            }
        }
    }

    /// A watch without a start learns from the header where it has begun, so that it can resume there.
    fn receive_created(&mut self, revision: Revision) -> Result<(), Violation> {
        self.phase = Phase::Active;
        if self.request.start.is_none() {
            let next = self.next;
            require!(resumable, revision.next() == next, "a watch from {next:?} is created at {revision:?}");
            // The Go client resumes at this revision, not after it.
            self.request.start = Some(revision);
        }
        Ok(())
    }

    /// Takes the events of a message whose header has `revision`.
    fn receive_events(
        &mut self,
        events: &[&Event],
        revision: Revision,
        log: &Reference,
        meta: &Meta,
    ) -> Result<(), Violation> {
        let last = self.check_events(events, log, meta)?;
        // A client may resume after the header's revision, so no wanted event up to that one may be missing.
        let is_covered = last <= revision && self.wanted(log, revision).len() == events.len();
        require!(resumable, is_covered, "the events end at {last:?}, and their header has {revision:?}");

        self.cover(revision);
        self.request.start = Some(last.next());
        Ok(())
    }

    /// The client resumes after a reported revision. A report that goes back would make it repeat events, and one that
    /// overtakes an event would make it lose that event.
    fn receive_progress(&mut self, revision: Revision, log: &Reference) -> Result<(), Violation> {
        let next = self.next;
        require!(
            progress_never_goes_back,
            revision.next() >= next,
            "a watch that needs {next:?} is told {revision:?}"
        );
        if let Some(missed) = self.wanted(log, revision).first() {
            return Err(("progress_follows_events", format!("{revision:?} overtakes {}", name(missed))));
        }

        self.cover(revision);
        self.request.start = Some(revision.next());
        Ok(())
    }

    /// The events must be exactly the next ones that the client needs, in order, and in whole revisions. Returns the
    /// revision of the last one.
    fn check_events(&self, events: &[&Event], log: &Reference, meta: &Meta) -> Result<Revision, Violation> {
        let is_ordered = !events.is_empty() && events.is_sorted_by_key(|event| event.revision);
        require!(ordered, is_ordered, "a message has the events {events:?}");
        let first = events[0].revision;
        let last = events[events.len() - 1].revision;
        require!(no_duplicates, first >= self.next, "a watch that needs {:?} gets {first:?}", self.next);
        let wanted = self.wanted(log, last);
        for (at, change @ Change { revision, key, record, previous }) in wanted.iter().copied().enumerate() {
            let Some(event) = events.get(at).filter(|event| (event.revision, &event.key) == (*revision, key))
            else {
                let is_split = events.iter().any(|event| event.revision == *revision);
                return Err((
                    if is_split { "atomic" } else { "no_gap" },
                    format!("{} is missing", name(change)),
                ));
            };

            // The previous record is optional if the client did not ask for it, or if it starts at the compaction.
            let is_compacted_start =
                self.is_at_start && *revision == self.next && Some(*revision) <= meta.compacted;
            let may_lack_previous = !self.request.selector.prev_kv || is_compacted_start;
            let has_previous = event.previous == *previous || (may_lack_previous && event.previous.is_none());
            require!(
                events_are_correct,
                event.record == *record && has_previous,
                "{event:?} is not {change:?}"
            );
        }
        require!(
            events_are_correct,
            events.len() == wanted.len(),
            "{:?} was not asked for",
            events[wanted.len()]
        );
        Ok(last)
    }

    /// Checks the watch when its member is at `revision` and has nothing more to send.
    pub(crate) fn check_complete(&self, log: &Reference, revision: Revision) -> Result<(), Violation> {
        let awaits_creation = self.phase == Phase::Requested;
        let awaits_cancellation = self.phase == Phase::Active && self.is_cancelling;
        require!(
            everything_is_delivered,
            !awaits_creation && !awaits_cancellation,
            "a request has no answer"
        );
        match self.wanted(log, revision).first() {
            Some(missed) if self.phase == Phase::Active => {
                Err(("everything_is_delivered", format!("{} never arrives", name(missed))))
            }
            _ => Ok(()),
        }
    }
}
