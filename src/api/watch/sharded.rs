//! The `Watch` service of a sharded cluster. Each watcher is a task that polls a replica of its group for events.
//!
//! A watcher of one key or one tag follows its slot. History does not move, so it ends as compacted when the slot does. A
//! stream that is [pinned](crate::api::backend::sharded::PINNED_GROUP) to a group gets the writes that this group applies.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::WatchService;
use super::backlog::Backlog;
use super::encode::{Encoder, is_cured_by_login};
use super::hub::Request;
use crate::api::errors;
use crate::api::errors::shards::{WATCH_SPANS_GROUPS, no_map, no_such_group};
use crate::api::grpc::stream::{Reader, Writer};
use crate::api::member::caller;
use crate::api::proto::watch_request::RequestUnion;
use crate::api::proto::{WatchRequest, WatchResponse};
use crate::auth::{AuthError, Caller};
use crate::kv::{KeyRange, Revision};
use crate::machine::watch::{Body, Create, Message, Rejection, WatchId};
use crate::machine::{Event, Refusal};
use crate::node::shards::Shards;
use crate::shard::{self, GroupId, Pause, Query, Reply, slot_of_range};

/// How many watchers a member of a sharded cluster serves.
pub(in crate::api) const WATCHERS_MAX: usize = 4096;

/// How often a watcher with `progress_notify` is told of a new revision. A move compacts its source, and a client that
/// resumes from an older revision would fail.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The batches of a stream that may wait for its client.
const UNSENT_MAX: usize = 4;

/// Where a watcher's events come from.
#[derive(Clone, Copy)]
enum Origin {
    Group(GroupId),
    Slot(u16),
}

/// A message, and the number of the watcher that sends it. Clients may use an id again.
type Sent = Result<(u64, Message), Status>;

struct Watcher {
    shards: Arc<Shards>,
    caller: Arc<Caller>,
    create: Create,
    origin: Origin,
}

/// What a poll found.
enum Polled {
    Events(Vec<Event>, Revision),
    Compacted(Revision),
    Denied(AuthError),
}

fn message(watch: Option<WatchId>, revision: Revision, body: Body) -> Message {
    Message { stream: 0, watch, revision, body, cost: 0 }
}

impl Watcher {
    /// Asks for the events from a revision on, until a replica answers or `limit` has passed.
    async fn poll(&self, from: Option<Revision>, limit: Duration) -> Result<Polled, Status> {
        let (begun, selector) = (Instant::now(), &self.create.selector);
        for pauses in 0.. {
            let (group, slot) = match self.origin {
                Origin::Group(group) => (group, None),
                Origin::Slot(slot) => {
                    (self.shards.await_map().await.ok_or_else(no_map)?.owner(slot), Some(slot))
                }
            };
            let query = Query::Changes { keys: selector.keys.clone(), slot, from, prev_kv: selector.prev_kv };
            let request =
                if from.is_some() { shard::Request::StaleRead(query) } else { shard::Request::Read(query) };
            let pause = match self.shards.call_as(group, &request, Some(&self.caller)).await {
                Reply::Refused(Refusal::Auth(error)) => return Ok(Polled::Denied(error)),
                Reply::Events { events, next } => return Ok(Polled::Events(events, next)),
                Reply::Compacted(first) => return Ok(Polled::Compacted(first)),
                Reply::Removed if slot.is_none() => return Err(no_such_group(group)),
                Reply::Failed(_) => Pause::Unavailable,
                _ => Pause::Moved,
            };
            if begun.elapsed() >= limit {
                break;
            }
            self.shards.pause(pause, pauses).await;
        }
        Err(errors::no_leader())
    }

    /// Sends the events from `from` on. A change of `progress` asks for a report.
    async fn run(
        &self,
        (id, number): (WatchId, u64),
        mut from: Revision,
        (mut progress, interval): (watch::Receiver<()>, Duration),
        out: &mpsc::Sender<Sent>,
    ) -> Result<(), Status> {
        let (Create { selector, fragment, progress_notify, .. }, mut sent_at) =
            (&self.create, Instant::now());
        let (mut turn, mut is_asked, mut reported) = (None, false, from);
        progress.mark_unchanged();
        loop {
            is_asked |= progress.has_changed().unwrap_or_default();
            progress.mark_unchanged();
            let (body, next) = match self.poll(Some(from), Duration::MAX).await? {
                Polled::Compacted(first) => (Some(Body::Compacted(first)), from),
                Polled::Denied(error) => (Some(Body::Denied(error)), from),
                Polled::Events(mut events, next) => {
                    events.retain(|event| {
                        if event.record.is_some() { !selector.no_put } else { !selector.no_delete }
                    });
                    let interval = if next > reported { interval.min(REPORT_INTERVAL) } else { interval };
                    let body = if events.is_empty() {
                        (is_asked || *progress_notify && sent_at.elapsed() >= interval)
                            .then_some(Body::Progress)
                    } else {
                        let events = events.into_iter().map(Arc::new).collect();
                        Some(Body::Events { events, prev_kv: selector.prev_kv, fragment: *fragment })
                    };
                    (body, next)
                }
            };
            let held = turn.take();
            if let Some(body) = body {
                // A watcher holds no events while its client does not read. It reads them again when its turn comes.
                let Some(permit) = held.or_else(|| out.try_reserve().ok()) else {
                    drop(body);
                    turn = Some(out.reserve().await.map_err(|_| errors::stopped())?);
                    continue;
                };
                let has_ended = matches!(body, Body::Compacted(_) | Body::Denied(_));
                (is_asked, sent_at, reported) = (is_asked && body != Body::Progress, Instant::now(), next);
                permit.send(Ok((number, message(Some(id), Revision(next.0 - 1), body))));
                if has_ended {
                    return Ok(());
                }
            }
            from = next;
        }
    }
}

/// One stream.
struct Stream {
    api: Arc<WatchService>,
    shards: Arc<Shards>,
    pinned: Option<GroupId>,
    writer: Writer,
    watchers: HashMap<WatchId, (u64, AbortHandle, OwnedSemaphorePermit)>,
    tasks: JoinSet<()>,
    created: u64,
    next_id: WatchId,
    progress: watch::Sender<()>,
    out: mpsc::Sender<Sent>,
    /// When the stream ends, because its token was revoked. The other watchers first get time to report their progress.
    ends_at: Option<Instant>,
}

impl Stream {
    async fn send(&self, message: &Message) -> Result<(), Status> {
        let (backlog, mut parts) = (Backlog::default(), Vec::new());
        Encoder::new(self.api.member.header(Revision(0)), &backlog).message(message, &mut parts)?;
        self.writer.send_and_flush(parts, 1).await
    }

    async fn reject(&self, rejection: Rejection) -> Result<(), Status> {
        self.send(&message(None, Revision(0), Body::Rejected(rejection))).await
    }

    async fn create(&mut self, create: Create) -> Result<(), Status> {
        let keys = &create.selector.keys;
        if matches!(keys, KeyRange::Between(from, until) if from >= until) {
            return self.reject(Rejection::EmptyRange).await;
        } else if create.id.is_some_and(|id| self.watchers.contains_key(&id)) {
            return self.reject(Rejection::DuplicateId).await;
        }
        let Some(origin) = self.pinned.map(Origin::Group).or(slot_of_range(keys).map(Origin::Slot)) else {
            let (header, cancel_reason) =
                (Some(self.api.member.header(Revision(0))), WATCH_SPANS_GROUPS.to_owned());
            let refusal = WatchResponse { header, watch_id: -1, cancel_reason, ..WatchResponse::default() };
            return self.writer.send(&WatchResponse { created: true, canceled: true, ..refusal }).await;
        };
        let Ok(permit) = Arc::clone(&self.api.sharded_watchers).try_acquire_owned() else {
            return self.reject(Rejection::TooMany).await;
        };
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = create.id.unwrap_or(self.next_id);
        self.next_id += WatchId::from(create.id.is_none());
        let watcher = Watcher { shards: Arc::clone(&self.shards), caller: caller::current(), create, origin };
        let next = match watcher.poll(None, self.shards.retry_time()).await? {
            Polled::Events(_, next) | Polled::Compacted(next) => next,
            Polled::Denied(error) if is_cured_by_login(error) && self.created > 0 => {
                return Err(errors::login_outdated());
            }
            Polled::Denied(error) => return self.reject(Rejection::Denied(error)).await,
        };
        self.send(&message(Some(id), Revision(next.0 - 1), Body::Created)).await?;
        self.created += 1;
        let (number, from, out) = (self.created, watcher.create.start.unwrap_or(next), self.out.clone());
        let progress = (self.progress.subscribe(), self.api.hub.progress_interval);
        let task = self.tasks.spawn(async move {
            if let Err(status) = watcher.run((id, number), from, progress, &out).await {
                drop(out.send(Err(status)).await);
            }
        });
        self.watchers.insert(id, (number, task, permit));
        Ok(())
    }

    async fn take_request(&mut self, request: RequestUnion) -> Result<(), Status> {
        while self.tasks.try_join_next().is_some() {}
        match super::request(request) {
            Request::Create(create) => self.create(create).await,
            Request::NegativeStart => self.reject(Rejection::NegativeStart).await,
            Request::Cancel(id) => {
                let Some((_, task, _)) = self.watchers.remove(&id) else { return Ok(()) };
                task.abort();
                self.send(&message(Some(id), Revision(0), Body::Cancelled)).await
            }
            // No revision holds for the whole stream, so each watcher reports its own.
            Request::Progress => {
                self.progress.send_replace(());
                Ok(())
            }
        }
    }

    async fn pass(&mut self, (number, message): (u64, Message)) -> Result<(), Status> {
        let id = message.watch.expect("a watcher names itself");
        if self.watchers.get(&id).is_none_or(|(current, ..)| *current != number) {
            return Ok(());
        } else if matches!(message.body, Body::Compacted(_) | Body::Denied(_)) {
            self.watchers.remove(&id);
        }
        if matches!(message.body, Body::Denied(error) if is_cured_by_login(error)) {
            let wait = if self.watchers.is_empty() { Duration::ZERO } else { REPORT_INTERVAL };
            self.ends_at = Some(Instant::now() + wait);
        }
        self.send(&message).await
    }
}

impl WatchService {
    pub(in crate::api) async fn sharded_watch(
        self: Arc<WatchService>,
        pinned: Option<GroupId>,
        shards: Arc<Shards>,
        mut reader: Reader<WatchRequest>,
        writer: Writer,
    ) -> Result<(), Status> {
        let (out, mut unsent) = mpsc::channel(UNSENT_MAX);
        let mut stream = Stream {
            api: self,
            shards,
            pinned,
            writer,
            watchers: HashMap::new(),
            tasks: JoinSet::new(),
            created: 0,
            next_id: 0,
            progress: watch::Sender::new(()),
            out,
            ends_at: None,
        };
        // A client that has closed its side still gets its events.
        let mut is_open = true;
        loop {
            tokio::select! {
                request = reader.next(), if is_open => match request? {
                    Some(WatchRequest { request_union: Some(request) }) => stream.take_request(request).await?,
                    request => is_open = request.is_some(),
                },
                Some(sent) = unsent.recv() => stream.pass(sent?).await?,
                () = sleep_until(stream.ends_at.unwrap_or_else(Instant::now)), if stream.ends_at.is_some() => {
                    return Err(errors::login_outdated());
                }
            }
        }
    }
}
