//! etcd's `Watch` service: a shell around [`Watchers`](crate::core::machine::watch::Watchers), which decides what to send.
//!
//! | file | job |
//! |---|---|
//! | this one | the task of a stream: it passes requests to the hub |
//! | `delivery` | passes a stream's batches of replies to HTTP/2 |
//! | `hub` | the thread that owns all watchers, follows the store and fills the batches |
//! | `encode` | turns messages into bytes |
//! | `replays` | decides which messages keep several revisions in one response |
//! | `fetcher` | brings the hub the events of the groups of a sharded cluster |
//! | `places` | limits the watchers of the member, and of one connection |
//! | `backlog` | counts the memory of unsent batches |
//! | `buffers` | keeps one copy of equal events in those batches |
//!
//! # A client that does not read
//!
//! Its stream runs out of credit, so its watchers fall behind and later continue from the history. Its requests are
//! no longer read once [`UNANSWERED_MAX`] replies are unsent. If all unsent batches together fill the backlog, the
//! stalled streams end, and their clients resume from the last revision that they received. A stalled stream also ends
//! if it keeps a view of the store, for previous values that it has yet to send.

mod backlog;
mod buffers;
mod delivery;
mod encode;
mod fetcher;
mod hub;
mod places;
mod replays;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

use self::delivery::Delivery;
use self::fetcher::Source;
use self::hub::{Hub, Request, Sink, Subscription};
use super::backend::{Backend, GroupEvents, Routing};
use super::errors;
use super::grpc::budget::acquire;
use super::grpc::stream::{Reader, Writer};
use super::grpc::throttle::pace_watcher;
use super::grpc::trace::Trace;
use super::member::Member;
use crate::core::kv::{KeyRange, Revision};
use crate::core::machine::Event;
use crate::core::machine::watch::Create;
use crate::server::proto::watch_create_request::FilterType;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{WatchCreateRequest, WatchRequest};

/// etcd's default interval between periodic progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// The shortest interval between periodic progress reports, as in etcd.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The requests of a stream whose replies may be unsent.
const UNANSWERED_MAX: usize = 256;

/// The counters of a member's watches. Waiting locks and elections use watchers too.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchStats {
    /// The open streams.
    pub(super) streams: u64,
    /// The watchers of all streams.
    pub(super) watchers: u64,
    /// The watchers that read from the history.
    pub(super) slow_watchers: u64,
    /// The events that were queued for clients, counted once for each watcher.
    pub(super) events_total: u64,
}

pub(crate) struct WatchService {
    member: Arc<Member>,
    backend: Backend,
    hub: Hub,
}

impl WatchService {
    pub(super) fn new(
        member: Arc<Member>,
        backend: Backend,
        progress_interval: Option<Duration>,
    ) -> WatchService {
        let interval = progress_interval.unwrap_or(PROGRESS_INTERVAL).max(PROGRESS_INTERVAL_MIN);
        WatchService { backend, hub: Hub::new(Arc::clone(&member), interval), member }
    }

    pub(super) fn stats(&self) -> WatchStats {
        self.hub.stats()
    }

    /// Serves one stream.
    pub(super) async fn serve(
        self: Arc<Self>,
        routing: Routing,
        reader: Reader<WatchRequest>,
        writer: Writer,
    ) -> Result<(), Status> {
        let groups = self.backend.open_watch(&routing).await?.map(Arc::new);
        let (sink, batches) = mpsc::unbounded_channel();
        // The share lives as long as the stream, so no other connection has its address meanwhile.
        let connection = Arc::as_ptr(writer.share()).addr();
        let source = groups.clone().map(Source::new);
        let subscription = self.hub.subscribe(Sink::Client(sink), source, connection).await?;
        tokio::select! {
            outcome = self.pass_requests(reader, groups.as_deref(), &subscription, &writer.trace) => outcome,
            outcome = Delivery::new(batches, &writer, &self.hub.backlog).run(&subscription) => outcome,
            error = self.member.out_of_service() => Err(error),
        }
    }

    /// Waits for the first event of any of these watchers. Returns `None` if a compaction has ended one.
    pub(super) async fn first_event(&self, watchers: Vec<Create>) -> Result<Option<Arc<Event>>, Status> {
        let (sink, event) = tokio::sync::oneshot::channel();
        let _subscription = self.hub.subscribe(Sink::Once(watchers, sink), None, 0).await?;
        tokio::select! {
            event = event => event.map_err(|_| errors::stopped())?,
            error = self.member.out_of_service() => Err(error),
        }
    }

    async fn pass_requests(
        &self,
        mut reader: Reader<WatchRequest>,
        groups: Option<&GroupEvents>,
        subscription: &Subscription,
        trace: &Trace,
    ) -> Result<(), Status> {
        let turns = Arc::new(Semaphore::new(UNANSWERED_MAX));
        loop {
            let turn = acquire(&turns, 1).await;
            // A client that has closed its side still gets its events.
            let Some(WatchRequest { request_union }) = reader.next().await? else { return pending().await };
            let Some(mut request) = request_union.map(request) else { continue };
            if matches!(request, Request::Create(..)) {
                Box::pin(pace_watcher(trace, &reader.window)).await?;
            }
            if let (Request::Create(create, latest), Some(groups)) = (&mut request, groups) {
                *latest = Some(Box::pin(groups.latest(&create.selector)).await?);
            }
            subscription.request(request, turn, reader.take_memory());
        }
    }
}

fn request(request: RequestUnion) -> Request {
    match request {
        RequestUnion::CreateRequest(request) => create(&request),
        RequestUnion::CancelRequest(request) => Request::Cancel(request.watch_id),
        RequestUnion::ProgressRequest(_) => Request::Progress,
    }
}

fn create(request: &WatchCreateRequest) -> Request {
    let Ok(start) = u64::try_from(request.start_revision) else { return Request::NegativeStart };
    // No key is empty, so etcd takes the smallest key instead.
    let key = if request.key.is_empty() { &[0][..] } else { &request.key };
    let mut create = Create::new(KeyRange::of_pair(key.into(), request.range_end.as_slice().into()));
    create.id = Some(request.watch_id).filter(|id| *id != 0);
    create.start = (start > 0).then_some(Revision(start));
    create.progress_notify = request.progress_notify;
    create.fragment = request.fragment;
    create.selector.prev_kv = request.prev_kv;
    create.selector.no_put = request.filters.contains(&FilterType::Noput.into());
    create.selector.no_delete = request.filters.contains(&FilterType::Nodelete.into());
    Request::Create(create, None)
}
