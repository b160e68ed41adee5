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
    pub(crate) phase: Phase,
    is_cancelling: bool,
}

fn name((revision, key, ..): &Change) -> String {
    format!("the event of {key:?} at {revision:?}")
}

impl Subscriber {
    pub(crate) fn new(request: Create) -> Subscriber {
        Subscriber { request, next: Revision(0), phase: Phase::Unsent, is_cancelling: false }
    }

    /// The request to send to a member that has reported revisions up to `now`.
    pub(crate) fn request(&mut self, now: Revision) -> Create {
        (self.phase, self.next) = (Phase::Requested, self.request.start.unwrap_or(now.next()));
        self.request.clone()
    }

    /// The client has asked the member to end the watch.
    pub(crate) fn cancel(&mut self) {
        self.is_cancelling = true;
    }

    /// The stream has broken.
    pub(crate) fn disconnect(&mut self) {
        let has_ended = self.is_cancelling || self.phase == Phase::Ended;
        self.phase = if has_ended { Phase::Ended } else { Phase::Unsent };
        self.next = Revision(0);
    }

    /// The events that the client still needs, up to revision `last`.
    fn wanted<'a>(&self, log: &'a Reference, last: Revision) -> Vec<&'a Change> {
        let selector = &self.request.selector;
        let is_wanted = |(revision, key, record, _): &&Change| {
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
        let next = self.next;
        if message.watch.is_none() && *body == Body::Progress && self.phase != Phase::Active {
            return Ok(());
        }
        let phase = if *body == Body::Created { Phase::Requested } else { Phase::Active };
        require!(ordered, self.phase == phase, "a watch that is {:?} gets {body:?}", self.phase);
        match body {
            Body::Created => {
                self.phase = Phase::Active;
                if self.request.start.is_none() {
                    require!(
                        resumable,
                        revision.next() == next,
                        "a watch from {next:?} is created at {revision:?}"
                    );
                    // The Go client resumes at this revision, not after it.
                    self.request.start = Some(revision);
                }
            }
            Body::Events { events, prev_kv, fragment } => {
                let flags = (self.request.selector.prev_kv, self.request.fragment);
                require!(
                    events_are_correct,
                    (*prev_kv, *fragment) == flags,
                    "the flags differ from the request's"
                );
                let events: Vec<&Event> = events.iter().map(|event| &**event).collect();
                let last = self.check_events(&events, log, meta)?;
                let is_covered = last <= revision && self.wanted(log, revision).len() == events.len();
                require!(
                    resumable,
                    is_covered,
                    "the events end at {last:?}, and their header has {revision:?}"
                );
                self.next = revision.next();
                self.request.start = Some(last.next());
            }
            Body::Progress => {
                let was_asked = message.watch.is_none() || self.request.progress_notify;
                require!(events_are_correct, was_asked, "the watch did not ask for progress");
                let is_ahead = revision.next() >= next;
                require!(
                    progress_never_goes_back,
                    is_ahead,
                    "a watch that needs {next:?} is told {revision:?}"
                );
                if let Some(missed) = self.wanted(log, revision).first() {
                    return Err((
                        "progress_follows_events",
                        format!("{revision:?} overtakes {}", name(missed)),
                    ));
                }
                self.next = revision.next();
                self.request.start = Some(revision.next());
            }
            Body::Compacted(first) => {
                let is_true = next.max(Revision::FIRST) < *first && *first <= meta.first_event;
                require!(
                    ends_only_with_reason,
                    is_true,
                    "a watch that needs {next:?} is compacted at {first:?}"
                );
                self.phase = Phase::Ended;
            }
            _ => {
                require!(ends_only_with_reason, self.is_cancelling && *body == Body::Cancelled, "{body:?}");
                self.phase = Phase::Ended;
            }
        }
        Ok(())
    }

    /// Returns the revision of the last event.
    fn check_events(&self, events: &[&Event], log: &Reference, meta: &Meta) -> Result<Revision, Violation> {
        let is_ordered = !events.is_empty() && events.is_sorted_by_key(|event| event.revision);
        require!(ordered, is_ordered, "a message has the events {events:?}");
        let first = events[0].revision;
        let last = events[events.len() - 1].revision;
        require!(no_duplicates, first >= self.next, "a watch that needs {:?} gets {first:?}", self.next);
        let wanted = self.wanted(log, last);
        for (at, change @ (revision, key, record, previous)) in wanted.iter().copied().enumerate() {
            let Some(event) = events.get(at).filter(|event| (event.revision, &event.key) == (*revision, key))
            else {
                let is_split = events.iter().any(|event| event.revision == *revision);
                return Err((
                    if is_split { "atomic" } else { "no_gap" },
                    format!("{} is missing", name(change)),
                ));
            };
            let may_lack_previous = !self.request.selector.prev_kv || Some(*revision) <= meta.compacted;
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
        let is_waiting =
            self.phase == Phase::Requested || (self.phase == Phase::Active && self.is_cancelling);
        require!(everything_is_delivered, !is_waiting, "a request has no answer");
        match self.wanted(log, revision).first() {
            Some(missed) if self.phase == Phase::Active => {
                Err(("everything_is_delivered", format!("{} never arrives", name(missed))))
            }
            _ => Ok(()),
        }
    }
}
