//! The thread that owns the watchers of a member.
//!
//! In each round it takes commands from the streams and pages from the fetcher, lets the watchers advance on the latest
//! view, gives each stream one batch of encoded messages, and starts the fetches that are due. A round may be long, because
//! a revision may have any number of events, so it does not run on a thread that serves connections. The thread starts
//! with the first stream, and ends with the API or the server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::{JoinError, yield_now};
use tokio::time::sleep;
use tonic::Status;

use super::WatchStats;
use super::backlog::{BACKLOG_POLL, Backlog, Charge};
use super::buffers::Buffers;
use super::encode::{Encoder, Part};
use super::fetcher::{Fetched, Fetcher, Source};
use super::places::{Places, Taken};
use super::replays::Replays;
use crate::core::auth::{AuthError, Caller, WatchGuard};
use crate::core::kv::{EngineError, Revision, View};
use crate::core::machine::Event;
use crate::core::machine::watch::{
    Body, Create, Message, Rejection, StreamId, WatchId, Watchers, is_cured_by_login,
};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Held;
use crate::server::api::member::{Member, caller};
use crate::server::node::SharedEngine;
use crate::server::threads;

/// A stream starts with this credit. Each create request adds as much, up to [`CREDIT_BYTES_MAX`], so that the
/// watchers of a stream can share one reading of their events.
pub(super) const CREDIT_BYTES: usize = 64 << 10;
const CREDIT_BYTES_MAX: usize = 4 << 20;

const COMMANDS_PER_ROUND: usize = 1024;

/// Roughly what a part of a batch costs, without shared events.
const PART_BYTES: usize = 96;

/// A request of a client.
pub(super) enum Request {
    /// On a fed stream, a create request comes with the revision of its group, or the reason why it has none.
    Create(Create, Option<Result<Revision, Rejection>>),
    /// A create request that is refused. Clients match the answers to their create requests by order.
    NegativeStart,
    Cancel(WatchId),
    Progress,
}

/// Where the messages of a stream go.
pub(super) enum Sink {
    /// To a client. An error is the last item.
    Client(mpsc::UnboundedSender<Result<Batch, Status>>),
    /// To a task that waits for the first event of these watchers.
    Once(Vec<Create>, oneshot::Sender<Result<Option<Arc<Event>>, Status>>),
}

/// Whole gRPC messages for one stream. The stream drops the batch when it has sent them.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) parts: Vec<Part>,
    pub(super) messages: u64,
    /// The credit that the messages have used.
    pub(super) cost: usize,
    /// Why a watcher was denied, for the logs.
    pub(super) denial: Option<AuthError>,
    /// The turns of the requests that the batch answers.
    turns: Vec<OwnedSemaphorePermit>,
    charges: Vec<Charge>,
}

impl Batch {
    /// Whether the batch keeps a view of the store.
    pub(super) fn holds_view(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Deferred(_)))
    }

    pub(super) fn append(&mut self, next: Batch) {
        self.parts.extend(next.parts);
        self.cost += next.cost;
        self.denial = self.denial.or(next.denial);
        self.messages += next.messages;
        self.turns.extend(next.turns);
        self.charges.extend(next.charges);
    }
}

enum Command {
    Open(Sink, Arc<Caller>, Option<Source>, ConnectionId),
    Request { request: Request, turn: OwnedSemaphorePermit, _memory: Option<Held> },
    Credit(usize),
    Close,
}

/// Tells the open connections of clients apart. The watchers of locks and elections count as those of connection 0.
pub(super) type ConnectionId = usize;

type Commands = mpsc::UnboundedSender<(StreamId, Command)>;

#[derive(Default)]
struct Counters {
    streams: AtomicU64,
    watchers: AtomicU64,
    slow_watchers: AtomicU64,
    events_total: AtomicU64,
}

/// The handle of the hub.
pub(super) struct Hub {
    member: Arc<Member>,
    progress_interval: Duration,
    commands: OnceCell<Commands>,
    next_stream: AtomicU64,
    counters: Arc<Counters>,
    pub(super) backlog: Backlog,
}

impl Hub {
    pub(super) fn new(member: Arc<Member>, progress_interval: Duration) -> Hub {
        Hub {
            backlog: Backlog::new(member.client.memory().reply_bytes()),
            member,
            progress_interval,
            commands: OnceCell::new(),
            next_stream: AtomicU64::new(0),
            counters: Arc::default(),
        }
    }

    pub(super) fn stats(&self) -> WatchStats {
        let Counters { streams, watchers, slow_watchers, events_total } = &*self.counters;
        WatchStats {
            streams: streams.load(Ordering::Relaxed),
            watchers: watchers.load(Ordering::Relaxed),
            slow_watchers: slow_watchers.load(Ordering::Relaxed),
            events_total: events_total.load(Ordering::Relaxed),
        }
    }

    /// Opens a stream for the current caller, which is fed if it has a source. If the hub has ended, the sink is dropped.
    pub(super) async fn subscribe(
        &self,
        sink: Sink,
        source: Option<Source>,
        connection: ConnectionId,
    ) -> Result<Subscription, Status> {
        let commands = self.commands.get_or_try_init(|| self.start()).await;
        let commands = commands
            .map_err(|error| Status::unavailable(format!("cannot start the watch thread: {error}")))?;
        let stream = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let subscription = Subscription { commands: commands.clone(), stream };
        subscription.send(Command::Open(sink, caller::current(), source, connection));
        Ok(subscription)
    }

    async fn start(&self) -> io::Result<Commands> {
        let (commands, inbox) = mpsc::unbounded_channel();
        let worker = Worker {
            member: Arc::clone(&self.member),
            counters: Arc::clone(&self.counters),
            backlog: self.backlog.clone(),
            watchers: Watchers::leaving_values_unread(),
            guard: WatchGuard::default(),
            streams: BTreeMap::new(),
            connections: BTreeSet::new(),
            unencoded: Vec::new(),
            filled: Vec::new(),
            ending: BTreeMap::new(),
            fetcher: Fetcher::new(self.member.client.memory().reply_bytes()),
            started: Instant::now(),
        };
        let work = worker.run(inbox, self.progress_interval);
        threads::spawn("watch", move || {
            let mut builder = runtime::Builder::new_current_thread();
            let runtime = builder.enable_time().on_thread_start(threads::inheritance()).build();
            runtime.expect("a runtime without I/O needs no resources").block_on(work);
        })?;
        Ok(commands)
    }
}

/// A stream's link to the hub. Dropping it ends the stream's watchers.
pub(super) struct Subscription {
    commands: Commands,
    stream: StreamId,
}

impl Subscription {
    /// Passes a request on. `turn` is held until the reply is sent, and `memory` until the hub has taken the request.
    pub(super) fn request(&self, request: Request, turn: OwnedSemaphorePermit, memory: Option<Held>) {
        self.send(Command::Request { request, turn, _memory: memory });
    }

    pub(super) fn add_credit(&self, bytes: usize) {
        self.send(Command::Credit(bytes));
    }

    fn send(&self, command: Command) {
        drop(self.commands.send((self.stream, command)));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.send(Command::Close);
    }
}

struct Stream {
    sink: Sink,
    source: Option<Source>,
    connection: ConnectionId,
    /// The credit that the stream has when all its messages are sent.
    credit_max: usize,
    /// What the stream gets at the end of this round.
    batch: Option<Batch>,
    /// Whether its client has been allowed a watcher.
    was_admitted: bool,
    replays: Replays,
}

struct Worker {
    member: Arc<Member>,
    counters: Arc<Counters>,
    backlog: Backlog,
    watchers: Watchers,
    guard: WatchGuard,
    streams: BTreeMap<StreamId, Stream>,
    /// The streams of each connection.
    connections: BTreeSet<(ConnectionId, StreamId)>,
    /// The output of the watchers.
    unencoded: Vec<Message>,
    /// The streams that have a batch.
    filled: Vec<StreamId>,
    /// The streams that fail after the messages of this round.
    ending: BTreeMap<StreamId, Status>,
    fetcher: Fetcher,
    started: Instant,
}

impl Worker {
    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<(StreamId, Command)>, interval: Duration) {
        let mut commands = Vec::new();
        let mut buffers = Buffers::default();
        let mut progress_timer = pin!(sleep(interval));
        let mut revision = Revision(0);
        let mut has_more = false;
        loop {
            let has_watchers = self.watchers.count() > 0;
            let mut is_progress_due = false;
            let has_news =
                |view: &SharedEngine| view.position().revision > revision || self.guard.is_review_due(view);
            tokio::select! {
                biased;
                () = &mut progress_timer, if has_watchers => is_progress_due = true,
                count = inbox.recv_many(&mut commands, COMMANDS_PER_ROUND) => if count == 0 { return },
                Some(fetched) = self.fetcher.tasks.join_next() => self.feed(fetched),
                () = yield_now(), if has_more => {}
                view = self.member.client.view_where(has_news), if has_watchers => {
                    if view.is_none() {
                        return;
                    }
                }
            }
            if is_progress_due || !has_watchers {
                progress_timer.set(sleep(interval));
            }
            while let Some(fetched) = self.fetcher.tasks.try_join_next() {
                self.feed(fetched);
            }
            // Watchers get no event of a replay before the accounts at its end have allowed them.
            let Some(view) = self.member.client.await_servable_view().await else { return };
            let view = Arc::unwrap_or_clone(view);
            // A round does bounded work, and its failure would end all streams.
            let protection = view.protect();
            let executed =
                commands.drain(..).try_for_each(|(stream, command)| self.execute(stream, command, &view));
            // A store that cannot be read stops the server, which logs the reason. All streams end here.
            let Ok(is_unfinished) =
                executed.and_then(|()| self.guard.advance(&mut self.watchers, &view, &mut self.unencoded))
            else {
                return;
            };
            has_more = is_unfinished;
            revision = view.position().revision;
            drop(protection);
            // An old view would keep replaced values alive, so it stays only if those are still to be sent.
            let view = self.unencoded.iter().any(|message| message.needs_view).then_some(view);
            if is_progress_due {
                self.watchers.notify_progress(&mut self.unencoded);
            }
            self.publish_counters();
            self.encode_within_backlog(view, &mut buffers).await;
            self.deliver();
            while let Some(fetch) = self.watchers.next_fetch() {
                let source = self.streams.get_mut(&fetch.stream).and_then(|stream| stream.source.as_mut());
                self.fetcher.start(fetch, source.expect("a fed stream has a source"));
            }
        }
    }

    fn feed(&mut self, fetched: Result<Fetched, JoinError>) {
        match fetched {
            Ok(Fetched { fetch, page: Ok(page), .. }) => {
                self.watchers.feed(fetch, page, self.started.elapsed(), &mut self.unencoded)
            }
            Ok(Fetched { fetch, page: Err(status), .. }) => _ = self.ending.insert(fetch.stream, status),
            Err(error) => assert!(error.is_cancelled(), "a fetch has panicked"),
        }
    }

    fn execute(&mut self, id: StreamId, command: Command, view: &SharedEngine) -> Result<(), EngineError> {
        match command {
            Command::Open(mut sink, caller, source, connection) => {
                self.guard.open(id, Arc::unwrap_or_clone(caller));
                match source {
                    Some(_) => self.watchers.open_fed(id, CREDIT_BYTES),
                    None => self.watchers.open(id, CREDIT_BYTES),
                }
                if let Sink::Once(watchers, _) = &mut sink {
                    watchers.drain(..).try_for_each(|create| self.create(id, create, view))?;
                }
                let stream = Stream {
                    sink,
                    source,
                    connection,
                    credit_max: CREDIT_BYTES,
                    batch: None,
                    was_admitted: false,
                    replays: Replays::default(),
                };
                self.streams.insert(id, stream);
                self.connections.insert((connection, id));
            }
            Command::Request { request, turn, .. } => {
                let lacks_place =
                    matches!(&request, Request::Create(create, _) if !self.has_place(id, create));
                let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
                match request {
                    Request::Create(..) if lacks_place => {
                        self.member.client.metrics().activity.refused_watchers.add(1);
                        self.watchers.reject(id, Rejection::TooMany, view, &mut self.unencoded)
                    }
                    Request::Create(create, latest) => {
                        if stream.credit_max < CREDIT_BYTES_MAX {
                            stream.credit_max += CREDIT_BYTES;
                            self.watchers.add_credit(id, CREDIT_BYTES);
                        }
                        match latest {
                            Some(latest) => self.watchers.create_fed(id, create, latest, &mut self.unencoded),
                            None => self.create(id, create, view)?,
                        }
                    }
                    Request::NegativeStart => {
                        self.watchers.reject(id, Rejection::NegativeStart, view, &mut self.unencoded)
                    }
                    Request::Cancel(watch) => self.watchers.cancel(id, watch, view, &mut self.unencoded),
                    Request::Progress => self.watchers.request_progress(id, view),
                }
                if let Some(batch) = self.batch(id) {
                    batch.turns.push(turn);
                }
            }
            Command::Credit(bytes) => self.watchers.add_credit(id, bytes),
            Command::Close => drop(self.close(id)),
        }
        Ok(())
    }

    /// Whether the connection of a stream may have this watcher too.
    fn has_place(&self, id: StreamId, create: &Create) -> bool {
        let Some(Stream { source, connection, .. }) = self.streams.get(&id) else { return false };
        let taken = Taken { watchers: self.watchers.count(), key_bytes: self.watchers.key_bytes() };
        let streams = self.connections.range((*connection, 0)..=(*connection, StreamId::MAX));
        let held = || streams.map(|(_, stream)| self.watchers.count_of(*stream)).sum();
        Places::new(self.member.client.memory(), source.is_some()).admits(taken, &create.selector.keys, held)
    }

    fn create(&mut self, id: StreamId, create: Create, view: &SharedEngine) -> Result<(), EngineError> {
        self.guard.create(&mut self.watchers, id, create, view, &mut self.unencoded)
    }

    fn close(&mut self, id: StreamId) -> Option<Sink> {
        self.watchers.close(id);
        self.guard.close(id);
        let stream = self.streams.remove(&id)?;
        self.connections.remove(&(stream.connection, id));
        Some(stream.sink)
    }

    /// The batch of a client's stream in this round.
    fn batch(&mut self, id: StreamId) -> Option<&mut Batch> {
        let stream = self.streams.get_mut(&id).filter(|stream| matches!(stream.sink, Sink::Client(_)))?;
        Some(stream.batch.get_or_insert_with(|| {
            self.filled.push(id);
            Batch::default()
        }))
    }

    /// Encodes the output of the watchers. While the backlog is full, it waits for the streams to send or to end.
    async fn encode_within_backlog(&mut self, view: Option<SharedEngine>, buffers: &mut Buffers) {
        let backlog = self.backlog.clone();
        let mut encoder = Encoder::new(self.member.header(Revision(0)), &backlog, buffers, view);
        for message in std::mem::take(&mut self.unencoded) {
            while backlog.is_full() {
                self.deliver();
                sleep(BACKLOG_POLL).await;
            }
            let mut stream = self.streams.get_mut(&message.stream);
            let is_replay = stream.as_mut().is_some_and(|stream| stream.replays.observe(&message));
            match (&message.body, stream) {
                (Body::Created, Some(stream)) => stream.was_admitted = matches!(stream.sink, Sink::Client(_)),
                (Body::Denied(error), _) if is_cured_by_login(*error) => {
                    self.ending.entry(message.stream).or_insert_with(errors::login_outdated);
                }
                (
                    Body::Cancelled | Body::Compacted(_) | Body::Denied(_),
                    Some(Stream { source: Some(source), .. }),
                ) => source.stop(message.watch.expect("a watcher has ended")),
                // A rejected watcher is lost for good, but one without an answer is created again on the next stream.
                (Body::Rejected(Rejection::Denied(error)), Some(stream))
                    if is_cured_by_login(*error) && stream.was_admitted =>
                {
                    self.ending.insert(message.stream, errors::login_outdated());
                    continue;
                }
                _ => {}
            }
            self.route(&message, is_replay, &mut encoder);
        }
        std::mem::take(&mut self.ending).into_iter().for_each(|(stream, status)| self.fail(stream, status));
    }

    /// Ends a client's stream after its batch.
    fn fail(&mut self, id: StreamId, status: Status) {
        self.deliver();
        if let Some(Sink::Client(sink)) = self.close(id) {
            drop(sink.send(Err(status)));
        }
    }

    fn route(&mut self, message: &Message, is_replay: bool, encoder: &mut Encoder<'_>) {
        let Some(batch) = self.batch(message.stream) else { return self.wake(message) };
        batch.cost += message.cost;
        if let Body::Denied(error) | Body::Rejected(Rejection::Denied(error)) = message.body {
            batch.denial = Some(error);
        }
        match encoder.message(message, is_replay, &mut batch.parts) {
            Ok(count) => batch.messages += count as u64,
            Err(status) => return self.fail(message.stream, status),
        }
        if let Body::Events { events, .. } = &message.body {
            self.counters.events_total.fetch_add(events.len() as u64, Ordering::Relaxed);
        }
    }

    /// Answers a task that waits for one event.
    fn wake(&mut self, message: &Message) {
        let outcome = match &message.body {
            Body::Events { events, .. } => Ok(events.first().cloned()),
            Body::Compacted(_) => Ok(None),
            Body::Denied(error) | Body::Rejected(Rejection::Denied(error)) => Err((*error).into()),
            Body::Rejected(_) => Err(errors::too_many()),
            Body::Created | Body::Progress | Body::Cancelled => return,
        };
        if let Some(Sink::Once(_, sink)) = self.close(message.stream) {
            drop(sink.send(outcome));
        }
    }

    /// Gives each stream its batch.
    fn deliver(&mut self) {
        for id in self.filled.drain(..) {
            if let Some(Stream { sink: Sink::Client(sink), batch, .. }) = self.streams.get_mut(&id)
                && let Some(mut batch) = batch.take()
            {
                batch.charges.push(self.backlog.charge(batch.parts.len() * PART_BYTES));
                drop(sink.send(Ok(batch)));
            }
        }
    }

    fn publish_counters(&self) {
        let Counters { streams, watchers, slow_watchers, .. } = &*self.counters;
        streams.store(self.streams.len() as u64, Ordering::Relaxed);
        watchers.store(self.watchers.count() as u64, Ordering::Relaxed);
        slow_watchers.store(self.watchers.count_behind() as u64, Ordering::Relaxed);
    }
}
