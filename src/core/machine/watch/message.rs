//! What a client asks of the watchers, and what they send back.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::core::kv::{KeyRange, Record, Revision};
use crate::core::machine::{AuthError, Event};

/// Names a stream. The caller chooses it, and never uses it twice.
pub type StreamId = u64;

/// Names a watcher within its stream.
pub type WatchId = i64;

/// The credit that a message or an event costs beyond its keys and values.
const OVERHEAD_BYTES: usize = 64;

/// Which events a watcher gets, and in what form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Selector {
    /// The watched keys.
    pub keys: KeyRange,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletes.
    pub no_delete: bool,
    /// Send the previous record with each event.
    pub prev_kv: bool,
}

/// A request for a new watcher.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Create {
    /// The watcher's id. Without one, it gets the next free number from 0 up.
    pub id: Option<WatchId>,
    /// The events to send.
    pub selector: Selector,
    /// The first revision to send. Without one, the watcher starts after the current revision.
    pub start: Option<Revision>,
    /// Report progress periodically while there are no events.
    pub progress_notify: bool,
    /// The client can join a message that arrives in fragments.
    pub fragment: bool,
}

impl Create {
    /// A watcher of all future events of `keys`.
    #[must_use]
    pub fn new(keys: KeyRange) -> Create {
        let selector = Selector { keys, no_put: false, no_delete: false, prev_kv: false };
        Create { id: None, selector, start: None, progress_notify: false, fragment: false }
    }
}

/// Why a watcher was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Rejection {
    /// The stream has a watcher with this id.
    DuplicateId,
    /// The range can hold no key.
    EmptyRange,
    /// The member has reached its limit on watchers or on the size of their keys.
    TooMany,
    /// The start revision is negative.
    NegativeStart,
    /// The caller may not read the range.
    Denied(AuthError),
    /// The range lies in several groups of a sharded cluster.
    SpansGroups,
}

/// A message on a stream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Message {
    /// The stream.
    pub stream: StreamId,
    /// The watcher. `None` in a rejection, and in a progress report for all watchers of the stream.
    pub watch: Option<WatchId>,
    /// The revision for the header. With events or progress, the watcher has now had every event up to it.
    pub revision: Revision,
    /// The content.
    pub body: Body,
    /// The credit that the message has used. Return it once the message has left the process.
    pub cost: usize,
    /// Whether the caller must still read previous values, from the view for which the message was made.
    pub(crate) needs_view: bool,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Body {
    /// The watcher exists. This is its first message.
    Created,
    /// No watcher was created.
    Rejected(Rejection),
    /// The events of one or more whole revisions.
    Events {
        /// The events in order. Consecutive messages for equal selectors share this list, so it is encoded once.
        events: Arc<[Arc<Event>]>,
        /// [`Selector::prev_kv`].
        prev_kv: bool,
        /// [`Create::fragment`].
        fragment: bool,
    },
    /// There were no further events.
    Progress,
    /// The watcher has ended at the client's request.
    Cancelled,
    /// The watcher has ended, because its caller may no longer read its range.
    Denied(AuthError),
    /// The watcher has ended, because the events that it needs, or their previous records, are compacted. A new one can
    /// start at this revision.
    Compacted(Revision),
}

/// A fed watcher's request for its next events.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// The stream.
    pub stream: StreamId,
    /// The watcher.
    pub watch: WatchId,
    /// The events to read. The group may ignore the filters.
    pub selector: Selector,
    /// The first revision to read.
    pub from: Revision,
    /// Unique within the stream, whereas a client may use a watcher's id again.
    pub(super) ticket: u64,
}

/// A group's answer to a [`Fetch`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Page {
    /// A run of whole revisions, which may be empty.
    Events {
        /// All events of the watched keys in that run, in order.
        events: Vec<Event>,
        /// The first revision after the run. It is at least [`Fetch::from`], even if the replica lags.
        next: Revision,
    },
    /// The group has the events of these keys only from this revision on.
    Compacted(Revision),
    /// The client may not read the keys.
    Denied(AuthError),
}

impl Page {
    /// Roughly the memory that the page takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let Page::Events { events, .. } = self else { return 0 };
        events.iter().map(|event| event_cost(event, true)).sum()
    }
}

/// Whether a denial is about the stream's token, and not about the rights of its user.
#[must_use]
pub fn is_cured_by_login(error: AuthError) -> bool {
    matches!(error, AuthError::InvalidToken | AuthError::NoUserName)
}

impl Message {
    pub(super) fn new(stream: StreamId, watch: Option<WatchId>, revision: Revision, body: Body) -> Message {
        Message { stream, watch, revision, body, cost: OVERHEAD_BYTES, needs_view: false }
    }
}

/// The credit that an event costs. Its previous record counts only for a watcher that gets it.
pub(super) fn event_cost(event: &Event, prev_kv: bool) -> usize {
    let cost = |value_bytes: usize| OVERHEAD_BYTES + event.key.len() + value_bytes;
    let value_bytes = |record: &Record| record.value.len();
    let unread_bytes = event.unread.as_ref().map(|row| row.value_bytes());
    let previous_bytes = event.previous.as_ref().map(value_bytes).or(unread_bytes).filter(|_| prev_kv);
    cost(event.record.as_ref().map_or(0, value_bytes)) + previous_bytes.map_or(0, cost)
}
