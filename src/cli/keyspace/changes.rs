//! Reads the changes between two revisions with a watch that ends.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

use super::Keyspace;
use crate::cli::shards::pinned;
use crate::core::machine;
use crate::server::client::{ClientError, call_continued, request_timeout, requiring_leader};
use crate::server::proto::event::EventType;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{
    Event, KeyValue, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, method,
};

/// Only a progress report shows that no more events follow, and one request may come too early for that.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A member sends nothing while it passes over the changes of other keys.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// One change of a key.
pub(crate) struct Change {
    /// The key afterwards. For a delete, it has only its name and the revision.
    pub(crate) kv: KeyValue,
    pub(crate) is_delete: bool,
    pub(crate) previous: Option<KeyValue>,
}

impl Change {
    fn of(event: Event) -> Change {
        Change {
            is_delete: event.r#type() == EventType::Delete,
            kv: event.kv.unwrap_or_default(),
            previous: event.prev_kv,
        }
    }

    pub(crate) fn is_creation(&self) -> bool {
        !self.is_delete && self.kv.version == 1
    }
}

/// Leaves out the previous record.
impl From<machine::Event> for Change {
    fn from(event: machine::Event) -> Change {
        let mut kv = KeyValue {
            key: event.key.to_vec(),
            mod_revision: event.revision.0.cast_signed(),
            ..KeyValue::default()
        };
        if let Some(record) = &event.record {
            kv.value = record.value.to_vec();
            kv.create_revision = record.create_revision.0.cast_signed();
            kv.version = record.version.cast_signed();
            kv.lease = record.lease.0;
        }
        Change { kv, is_delete: event.record.is_none(), previous: None }
    }
}

/// How far the changes have been passed on.
pub(crate) struct Cursor {
    /// The first revision that may be incomplete, and how many of its changes are done.
    revision: i64,
    done: usize,
    /// How many of those the current stream has yet to repeat.
    repeated: usize,
}

impl Cursor {
    pub(crate) fn at(revision: i64) -> Cursor {
        Cursor { revision, done: 0, repeated: 0 }
    }

    /// The first revision that may be incomplete.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Prepares for a new stream, which starts at that revision.
    pub(crate) fn rewind(&mut self) {
        self.repeated = self.done;
    }

    /// Records that all changes up to this revision have been passed.
    pub(crate) fn complete(&mut self, revision: i64) {
        if revision >= self.revision {
            *self = Cursor::at(revision.saturating_add(1));
        }
    }

    /// Moves past a change of this revision. Returns whether it is new.
    pub(crate) fn pass(&mut self, revision: i64) -> bool {
        if revision > self.revision {
            *self = Cursor::at(revision);
        }
        if self.repeated > 0 {
            self.repeated -= 1;
            return false;
        }
        self.done += 1;
        true
    }
}

impl Keyspace<'_> {
    /// Passes each change of these revisions to `take`, once and in order. `options` has the filters and `prev_kv`.
    ///
    /// If it meets a revision that is compacted, it stops and returns the first one that is not.
    pub(crate) async fn changes<E: From<ClientError>>(
        &mut self,
        revisions: RangeInclusive<i64>,
        options: &WatchCreateRequest,
        take: &mut dyn FnMut(Change) -> Result<(), E>,
    ) -> Result<Option<i64>, E> {
        let (first, last) = revisions.into_inner();
        let mut cursor = Cursor::at(first);
        let mut stream = None;
        let mut heard_at = Instant::now();
        while cursor.revision <= last {
            let response = match self.receive(&mut stream, cursor.revision, options).await {
                Ok(response) => response,
                Err(error) => {
                    stream = None;
                    cursor.rewind();
                    self.recover(error, heard_at).await?;
                    continue;
                }
            };
            if response.compact_revision > 0 {
                return Ok(Some(response.compact_revision));
            } else if response.canceled {
                return Err(ClientError::Rejected(Status::cancelled(response.cancel_reason)).into());
            } else if response.created {
                continue;
            }
            heard_at = Instant::now();

            // The header of a catch-up may be ahead of its events.
            let latest = response.events.last().and_then(|event| Some(event.kv.as_ref()?.mod_revision));
            let reached = latest.unwrap_or(response.header.map_or(0, |header| header.revision));
            for change in response.events.into_iter().map(Change::of) {
                if cursor.pass(change.kv.mod_revision) && change.kv.mod_revision <= last {
                    take(change)?;
                }
            }
            if !response.fragment {
                cursor.complete(reached);
            }
        }
        Ok(None)
    }

    /// The next response of a watch, which is opened if necessary.
    async fn receive(
        &mut self,
        stream: &mut Option<Streaming<WatchResponse>>,
        start_revision: i64,
        options: &WatchCreateRequest,
    ) -> Result<WatchResponse, ClientError> {
        let responses = match stream {
            Some(responses) => responses,
            None => stream.insert(self.watch(start_revision, options).await?),
        };
        let message =
            timeout(SILENCE_MAX, responses.message()).await.map_err(|_| self.failover.timed_out())?;
        let response =
            message.and_then(|it| it.ok_or_else(|| Status::unavailable("the member has ended the watch")));
        response.map_err(|status| self.members.failed(status))
    }

    async fn watch(
        &mut self,
        start_revision: i64,
        options: &WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, ClientError> {
        let create = WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision,
            // One revision may be larger than the memory.
            fragment: true,
            ..options.clone()
        };
        let first =
            requiring_leader(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let progress = || {
            let pauses = std::iter::once(Duration::ZERO).chain(std::iter::repeat(PROGRESS_INTERVAL));
            tokio_stream::iter(pauses).then(sleep).map(|()| WatchRequest {
                request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            })
        };
        let call = call_continued(
            self.failover.channel().await?,
            method::watch::WATCH,
            pinned(first, self.group),
            progress,
        );
        let opened = timeout(request_timeout(), call).await.map_err(|_| self.failover.timed_out())?;
        opened.map_err(|status| self.members.failed(status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_stream_repeats_no_change_of_a_half_read_revision() {
        let mut cursor = Cursor::at(2);
        assert_eq!([3, 5, 5].map(|revision| cursor.pass(revision)), [true; 3]);
        cursor.rewind();
        assert_eq!([5, 5, 5, 6].map(|revision| cursor.pass(revision)), [false, false, true, true]);
    }
}
