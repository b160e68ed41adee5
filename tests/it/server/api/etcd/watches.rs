//! A watch stream whose responses can be compared, although servers batch and interleave them differently.
//!
//! A second stream watches all keys. Its events tell how many events each watcher must wait for. They decide nothing
//! else: the test compares what the two servers have sent.

use std::collections::BTreeMap;
use std::{fmt, mem};

use dkv::api::messages::KeyValue;
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{Event, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc::UnboundedSender;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::answers::anonymize;
use super::requests::Revisions;
use crate::kit::grpc::{next, open, responses};

const PATH: &str = "/etcdserverpb.Watch/Watch";

/// The watch id of a progress response and of a refusal.
const NO_ID: i64 = -1;

/// The responses of a stream, without their batching.
#[derive(Debug, Default)]
pub(super) struct Received {
    /// The responses without events, in order.
    replies: Vec<WatchResponse>,
    pub(super) events: BTreeMap<i64, Vec<Event>>,
}

#[derive(Debug)]
struct Watcher {
    request: WatchCreateRequest,
    /// The first revision of interest.
    start: i64,
    events: usize,
    last_revision: i64,
}

impl Watcher {
    fn wants(&self, event: &Event) -> bool {
        let WatchCreateRequest { key, range_end, filters, .. } = &self.request;
        let first = if key.is_empty() { &[0] } else { &key[..] };
        let kv = kv(event);
        let is_in_range = match &range_end[..] {
            [] => kv.key == first,
            [0] => &kv.key[..] >= first,
            end => (first..end).contains(&&kv.key[..]),
        };
        // A filter has the number of the event type that it removes.
        is_in_range && kv.mod_revision >= self.start && !filters.contains(&event.r#type)
    }

    fn is_waiting(&self, log: &[Event]) -> bool {
        self.events < log.iter().filter(|event| self.wants(event)).count()
    }
}

pub(super) fn kv(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("an event has a key")
}

fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

fn all_keys(start_revision: i64) -> WatchRequest {
    create(WatchCreateRequest { key: vec![0], range_end: vec![0], start_revision, ..Default::default() })
}

/// A request that is refused and changes nothing. Its reply shows that the server has handled the earlier requests.
fn fence() -> WatchRequest {
    create(WatchCreateRequest { key: b"b".to_vec(), range_end: b"a".to_vec(), ..Default::default() })
}

pub(super) struct Watches {
    channel: Channel,
    requests: UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    watchers: BTreeMap<i64, Watcher>,
    received: Received,
    /// Whether a watcher may still be reading from history.
    has_past_start: bool,
    all_keys: Streaming<WatchResponse>,
    /// The events of all keys since the stream was opened.
    log: Vec<Event>,
    logged_revision: i64,
}

impl fmt::Debug for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Watches { watchers, received, logged_revision, .. } = self;
        write!(f, "watchers: {watchers:?}\n\n{received:?}\n\nlogged up to revision {logged_revision}")
    }
}

impl Watches {
    pub(super) async fn open(channel: &Channel) -> Result<Watches, Status> {
        let mut all_keys = responses(channel, PATH, all_keys(0)).await?;
        let created: WatchResponse = next(&mut all_keys).await?;
        let (requests, mut responses) = open(channel, PATH, fence()).await?;
        next(&mut responses).await?;
        Ok(Watches {
            channel: channel.clone(),
            requests,
            responses,
            watchers: BTreeMap::new(),
            received: Received::default(),
            has_past_start: false,
            all_keys,
            log: Vec::new(),
            logged_revision: created.header.unwrap_or_default().revision,
        })
    }

    /// Extends the log to the current revision.
    async fn read_log(&mut self, revisions: Revisions) -> Result<(), Status> {
        while self.logged_revision < revisions.current {
            self.log.extend(next(&mut self.all_keys).await?.events);
            self.logged_revision =
                self.log.last().map_or(self.logged_revision, |event| kv(event).mod_revision);
        }
        Ok(())
    }

    /// The events of all keys at one revision.
    pub(super) async fn events_at(
        &mut self,
        revision: i64,
        revisions: Revisions,
    ) -> Result<Vec<&Event>, Status> {
        self.read_log(revisions).await?;
        Ok(self.log.iter().filter(|event| kv(event).mod_revision == revision).collect())
    }

    /// Whether the stream has watchers, and all of them can reach the current revision.
    pub(super) fn can_report_progress(&self, revisions: Revisions) -> bool {
        let can_report = |watcher: &Watcher| watcher.request.start_revision <= revisions.current;
        !self.watchers.is_empty() && self.watchers.values().all(can_report)
    }

    /// Returns the responses since the last call.
    pub(super) fn take(&mut self) -> Received {
        mem::take(&mut self.received)
    }

    /// Reads one response. Returns it if it has no events.
    async fn receive(&mut self) -> Result<Option<WatchResponse>, Status> {
        let mut response = next(&mut self.responses).await?;
        let revision = anonymize(&mut response.header);
        let (Some(first), Some(last)) = (response.events.first(), response.events.last()) else {
            return Ok(Some(response));
        };
        let watcher = self.watchers.get_mut(&response.watch_id);
        let watcher = watcher.unwrap_or_else(|| panic!("events for no watcher: {response:?}"));
        assert!(kv(first).mod_revision > watcher.last_revision, "a revision is split: {response:?}");
        assert!(kv(last).mod_revision <= revision, "the header is behind the events: {response:?}");
        watcher.last_revision = kv(last).mod_revision - i64::from(response.fragment);
        watcher.events += response.events.len();
        self.received.events.entry(response.watch_id).or_default().append(&mut response.events);
        Ok(None)
    }

    async fn reply(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(reply) = self.receive().await? {
                return Ok(reply);
            }
        }
    }

    fn send(&self, request: WatchRequest) -> Result<(), Status> {
        self.requests.send(request).map_err(|_| Status::aborted("the stream ended"))
    }

    /// Creates a watcher. Returns the reply and, if the start is compacted, the response that ends the watcher.
    pub(super) async fn create(
        &mut self,
        request: WatchCreateRequest,
        revisions: Revisions,
    ) -> Result<Vec<WatchResponse>, Status> {
        self.send(create(request.clone()))?;
        let reply = self.reply().await?;
        let start = if request.start_revision == 0 { revisions.current + 1 } else { request.start_revision };
        if reply.canceled {
            return Ok(vec![reply]);
        }
        if start < revisions.compacted {
            let end = self.reply().await?;
            // etcd reserves the id until the client cancels the ended watcher, and replies to that. dkv does neither.
            self.exchange(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: reply.watch_id })))
                .await?;
            return Ok(vec![reply, end]);
        }
        self.has_past_start |= start <= revisions.current;
        self.watchers.insert(reply.watch_id, Watcher { request, start, events: 0, last_revision: 0 });
        Ok(vec![reply])
    }

    /// Sends a request that may have no reply, and returns its replies.
    async fn exchange(&mut self, request_union: Option<RequestUnion>) -> Result<Vec<WatchResponse>, Status> {
        self.send(WatchRequest { request_union })?;
        self.send(fence())?;
        let mut replies = Vec::new();
        loop {
            match self.reply().await? {
                reply if reply.created && reply.watch_id == NO_ID => return Ok(replies),
                reply => replies.push(reply),
            }
        }
    }

    /// Sends a cancellation or an empty request.
    pub(super) async fn request(&mut self, request: Option<RequestUnion>) -> Result<(), Status> {
        for reply in self.exchange(request).await? {
            self.watchers.retain(|id, _| !(reply.canceled && reply.watch_id == *id));
            self.received.replies.push(reply);
        }
        Ok(())
    }

    /// Requests a progress response, and waits for it.
    pub(super) async fn progress(&mut self) -> Result<(), Status> {
        self.send(WatchRequest { request_union: Some(RequestUnion::ProgressRequest(Default::default())) })?;
        let reply = self.reply().await?;
        self.received.replies.push(reply);
        Ok(())
    }

    /// Waits until every watcher has caught up with the current revision.
    pub(super) async fn settle(&mut self, revisions: Revisions) -> Result<(), Status> {
        self.read_log(revisions).await?;
        // etcd serves all watchers with a past start together, every 100 ms. One that has no events shows nothing of
        // that, so a new watcher shows it.
        if mem::take(&mut self.has_past_start) {
            let mut probe = responses::<_, WatchResponse>(&self.channel, PATH, all_keys(1)).await?;
            next(&mut probe).await?;
            next(&mut probe).await?;
        }
        while self.watchers.values().any(|watcher| watcher.is_waiting(&self.log)) {
            let reply = self.receive().await?;
            self.received.replies.extend(reply);
        }
        Ok(())
    }
}
