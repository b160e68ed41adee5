//! The stream of changes that a watch of the embedded client returns.

use std::fmt;

use tonic::Streaming;

use super::error::{RequestError, RequestErrorKind};
use super::pipe::Pipe;
use crate::core::kv::{Key, Record, Revision};
use crate::server::api::errors;
use crate::server::client::messages;
use crate::server::proto::event::EventType;
use crate::server::proto::{self, WatchResponse};

/// The changes of the watched keys, each once and in the order of their revisions. Dropping it ends the watch.
///
/// A watcher that is not read holds back no write. It falls behind, and fails if a compaction overtakes it.
#[must_use = "dropping a watcher ends the watch"]
pub struct Watcher {
    pipe: Pipe,
    /// The responses to come, or why the watch has ended.
    responses: Result<Streaming<WatchResponse>, RequestError>,
    next_revision: Revision,
}

/// A put or a deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The key that has changed.
    pub key: Key,
    /// The revision of the change.
    pub revision: Revision,
    /// The key's new value and metadata, or `None` if it was deleted.
    pub record: Option<Record>,
}

impl Watcher {
    /// Waits until the member has confirmed the watch, or refused it.
    pub(super) async fn confirm(
        pipe: Pipe,
        responses: Streaming<WatchResponse>,
        start: Option<Revision>,
    ) -> Result<Watcher, RequestError> {
        let mut watcher = Watcher { pipe, responses: Ok(responses), next_revision: Revision::FIRST };
        // No event precedes the confirmation.
        let confirmation = loop {
            let response = watcher.receive().await?;
            if response.created {
                break response;
            }
        };
        let confirmed_at = messages::revision(confirmation.header.as_ref());
        watcher.next_revision = start.unwrap_or(confirmed_at.next());
        Ok(watcher)
    }

    /// Waits for the next changes. The list is never empty, and holds whole revisions. Cancelling the wait loses none.
    ///
    /// # Errors
    /// The watch has ended, and every later call returns the same error. After
    /// [`Unavailable`](RequestErrorKind::Unavailable), [watch again](super::Client::watch_from) from the
    /// [next revision](Watcher::next_revision).
    pub async fn next(&mut self) -> Result<Vec<Event>, RequestError> {
        loop {
            let response = self.receive().await?;
            let events: Vec<Event> = response.events.into_iter().map(event).collect();
            if let Some(last) = events.last() {
                self.next_revision = last.revision.next();
                return Ok(events);
            }
            // A response without events says that the keys have not changed up to its revision. That may still be
            // before the start of the watch.
            let reached = messages::revision(response.header.as_ref());
            self.next_revision = self.next_revision.max(reached.next());
        }
    }

    /// The first revision whose changes [`next`](Watcher::next) has not returned. A new watch from this revision, at
    /// any member, misses no change and repeats none.
    #[must_use]
    pub fn next_revision(&self) -> Revision {
        self.next_revision
    }

    async fn receive(&mut self) -> Result<WatchResponse, RequestError> {
        let responses = self.responses.as_mut().map_err(|error| error.clone())?;
        let error = match responses.message().await {
            Ok(Some(response)) if !response.canceled => return Ok(response),
            Ok(Some(response)) => cancellation(&response),
            Ok(None) => self.pipe.ended_early(),
            Err(status) => self.pipe.error(&status),
        };
        // The stream stays open after a cancellation, so another read would wait for ever.
        self.responses = Err(error.clone());
        Err(error)
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").finish_non_exhaustive()
    }
}

fn event(event: proto::Event) -> Event {
    let is_put = event.r#type() == EventType::Put;
    let pair = messages::key_value(event.kv.expect("every event has its key"));
    Event { key: pair.key, revision: pair.record.mod_revision, record: is_put.then_some(pair.record) }
}

/// Why the member has refused or cancelled a watch.
fn cancellation(response: &WatchResponse) -> RequestError {
    if response.compact_revision > 0 {
        let message = format!("the revisions before {} have been compacted", response.compact_revision);
        return RequestError::new(RequestErrorKind::Compacted, message);
    }
    // etcd's API gives the reason as text. A denial has the form of a gRPC error.
    let reason = response.cancel_reason.as_str();
    if let Some((_code, denial)) = reason.split_once(" desc = ") {
        return RequestError::new(RequestErrorKind::Denied, denial);
    }
    match reason {
        errors::shards::WATCH_SPANS_GROUPS => RequestError::needs_group(),
        _ if reason == errors::too_many().message() => RequestError::new(RequestErrorKind::Exhausted, reason),
        _ => RequestError::new(RequestErrorKind::Invalid, reason),
    }
}
