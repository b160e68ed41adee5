//! Measures watchers: the rate at which many of them receive the same events, and the memory that idle ones take.

use std::collections::BTreeMap;

use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::cluster::{Cluster, MEMBERS};
use super::keys::{self, PREFIX};
use super::side_by_side::{self, SideBySide};
use super::usage::MIB;
use super::{Error, Setup, join, next};
use crate::server::client::{call_bidirectional, prefix_range};
use crate::server::proto::counting::CountedEvents;
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{WatchCreateRequest, WatchRequest, method};

/// A watch stream with its own connection.
struct Stream {
    watchers: u32,
    responses: Streaming<CountedEvents>,
}

impl Stream {
    /// Creates the watchers, and waits until they exist.
    async fn open(channel: Channel, creates: Vec<WatchCreateRequest>) -> Result<Stream, Error> {
        let watchers = creates.len() as u32;
        let requests = creates
            .into_iter()
            .map(|create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let responses =
            call_bidirectional(channel, method::watch::WATCH, tokio_stream::iter(requests)).await?;
        let mut stream = Stream { watchers, responses };
        let mut created = 0;
        while created < watchers {
            created += u32::from(stream.next().await?.created);
        }
        Ok(stream)
    }

    async fn next(&mut self) -> Result<CountedEvents, Error> {
        let response = next(&mut self.responses).await?;
        if response.canceled {
            Err(Error::WatchCanceled { reason: response.cancel_reason })
        } else {
            Ok(response)
        }
    }

    /// Publishes the number of events that every watcher of the stream has received, until the stream fails.
    async fn count(mut self, received: watch::Sender<Result<i64, Status>>) {
        let mut counts = BTreeMap::new();
        let mut published = 0;
        let error = loop {
            match self.next().await {
                Ok(response) => *counts.entry(response.watch_id).or_insert(0) += response.events.len() as i64,
                Err(error) => break error,
            }
            if counts.len() == self.watchers as usize && counts.values().all(|count| *count > published) {
                published = counts.values().copied().min().unwrap_or(published);
                received.send_modify(|received| *received = Ok(published));
            }
        };
        received.send_modify(|received| *received = Err(error.into()));
    }

    /// Waits for `expected` events.
    async fn receive(&mut self, expected: u64) -> Result<(), Error> {
        let mut actual = 0;
        while actual < expected {
            actual += self.next().await?.events.len() as u64;
        }
        if actual == expected { Ok(()) } else { Err(Error::Count { what: "events", expected, actual }) }
    }
}

/// Deals `watchers` out to `streams`, and the streams to the first `members` of the cluster.
async fn open_streams(
    cluster: &Cluster,
    members: u16,
    watchers: u32,
    streams: u16,
    create: impl Fn(u32) -> WatchCreateRequest,
) -> Result<Vec<Stream>, Error> {
    let mut opened = Vec::new();
    for first in 0..watchers.min(streams.into()) {
        let channel = cluster.connect(first as usize % usize::from(members)).await?;
        opened.push(
            Stream::open(channel, (first..watchers).step_by(streams.into()).map(&create).collect()).await?,
        );
    }
    Ok(opened)
}

fn prefix_watcher(prefix: &[u8]) -> WatchCreateRequest {
    let (key, range_end) = prefix_range(prefix);
    WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
}

/// Watchers of all keys, which receive in the background until they are dropped. Each revision must have one event.
#[derive(Default)]
pub(super) struct Watchers {
    /// The revision before the first event.
    base: i64,
    received: Vec<watch::Receiver<Result<i64, Status>>>,
    tasks: JoinSet<()>,
}

impl Watchers {
    /// Spreads the watchers over all members.
    pub(super) async fn start(
        cluster: &Cluster,
        watchers: u32,
        streams: u16,
        prev_kv: bool,
    ) -> Result<Watchers, Error> {
        let base = keys::revision(&cluster.connect(0).await?).await?;
        let create = |_| WatchCreateRequest { start_revision: base + 1, prev_kv, ..prefix_watcher(PREFIX) };
        Ok(Watchers::of_streams(base, open_streams(cluster, MEMBERS, watchers, streams, create).await?))
    }

    /// One watcher of a prefix, with `prev_kv`.
    pub(super) async fn one(channel: Channel, prefix: &[u8]) -> Result<Watchers, Error> {
        let base = keys::revision(&channel).await?;
        let create = WatchCreateRequest { start_revision: base + 1, prev_kv: true, ..prefix_watcher(prefix) };
        Ok(Watchers::of_streams(base, vec![Stream::open(channel, vec![create]).await?]))
    }

    fn of_streams(base: i64, streams: Vec<Stream>) -> Watchers {
        let mut watchers = Watchers { base, ..Watchers::default() };
        for stream in streams {
            let (sender, receiver) = watch::channel(Ok(0));
            watchers.tasks.spawn(stream.count(sender));
            watchers.received.push(receiver);
        }
        watchers
    }

    /// Waits until every watcher has received the event of this revision.
    pub(super) async fn wait_for(&self, revision: i64) -> Result<(), Status> {
        for mut received in self.received.iter().cloned() {
            while self.base + received.borrow_and_update().clone()? < revision {
                received.changed().await.map_err(|_| Error::StreamEnded)?;
            }
        }
        Ok(())
    }
}

/// Watchers of one prefix, and the puts that change it.
#[derive(Clone, Copy)]
pub(crate) struct FanOut {
    pub(crate) watchers: u32,
    pub(crate) streams: u16,
    pub(crate) puts: u32,
    pub(crate) value_bytes: u32,
}

#[derive(Serialize)]
pub(crate) struct Delivery {
    events: u64,
    /// From the first put until every watcher has every event.
    pub(crate) seconds: f64,
    pub(crate) events_per_second: f64,
}

/// Spreads the watchers over all members, and measures how long they take to receive the events of all puts.
pub(crate) async fn fan_out(setup: Setup<'_>, load: FanOut) -> Result<SideBySide<Delivery>, Error> {
    let FanOut { watchers, streams, puts, value_bytes } = load;
    side_by_side::run(setup, async |cluster| {
        let streams = open_streams(cluster, MEMBERS, watchers, streams, |_| prefix_watcher(PREFIX)).await?;
        let mut receivers = JoinSet::new();
        for mut stream in streams {
            receivers
                .spawn(async move { stream.receive(u64::from(stream.watchers) * u64::from(puts)).await });
        }
        let start = Instant::now();
        tokio::try_join!(keys::put(cluster, puts, 1, value_bytes), join(receivers))?;
        let events = u64::from(watchers) * u64::from(puts);
        let seconds = start.elapsed().as_secs_f64();
        Ok(Delivery { events, seconds, events_per_second: events as f64 / seconds })
    })
    .await
}

/// The resident memory of the member that has the watchers.
#[derive(Serialize)]
pub(crate) struct Memory {
    pub(crate) before_mib: f64,
    pub(crate) resident_mib: f64,
    pub(crate) bytes_per_watcher: f64,
}

/// Creates all watchers at one member, each for its own key, and measures that member's memory.
pub(crate) async fn memory(
    setup: Setup<'_>,
    watchers: u32,
    streams: u16,
) -> Result<SideBySide<Memory>, Error> {
    side_by_side::run(setup, async |cluster| {
        let before = cluster.usage(0)?.resident_bytes as f64;
        let mut streams = open_streams(cluster, 1, watchers, streams, |number| WatchCreateRequest {
            key: keys::key(number),
            ..WatchCreateRequest::default()
        })
        .await?;
        // Each stream watches one of the first keys. Its event shows that the watchers are alive.
        keys::put(cluster, streams.len() as u32, 1, 0).await?;
        for stream in &mut streams {
            stream.receive(1).await?;
        }
        let after = cluster.usage(0)?.resident_bytes as f64;
        let bytes_per_watcher = (after - before) / f64::from(watchers);
        Ok(Memory { before_mib: before / MIB, resident_mib: after / MIB, bytes_per_watcher })
    })
    .await
}
