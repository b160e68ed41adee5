//! The clients that need feature level 2: watchers, lease clients and a compactor.
//!
//! They run from the start, and retry while the cluster refuses them. After the faults every lease must end, and every
//! watcher must reach the store's revision. [`check`] then checks what they observed.

mod check;
mod leases;
mod observed;
#[cfg(test)]
mod tests;
mod watchers;

use std::time::Duration;

use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

pub(crate) use self::check::Checked;
pub(super) use self::check::check;
use self::leases::LeaseClient;
pub(super) use self::observed::Observed;
use self::observed::REFERENCE;
use self::watchers::{PROFILES, Watcher};
use super::checker::Finding;
use super::history::Recorder;
use super::requests::{endpoint, read_all};
use crate::server::client::call_bidirectional;
use crate::server::proto::{LeaseLeasesRequest, LeaseLeasesResponse, method};
use crate::sim::cluster::random::Random;

/// How long a client waits for a member before it tries another.
const TIMEOUT: Duration = Duration::from_millis(2500);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long the leases may take to end, and the watchers to catch up, without any fault.
const FINAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The HTTP/2 window of a stream. It is small, so that a member notices a slow watcher.
const WINDOW_BYTES: u32 = 16 << 10;

/// The etcd from which the cluster takes over. Its members are numbered after the cluster's slots.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) addresses: Vec<String>,
    pub(super) has_switched: watch::Receiver<bool>,
}

/// One client's access to the members and to the history.
struct Cluster {
    /// The client address of each slot.
    addresses: Vec<String>,
    source: Option<Source>,
    recorder: Recorder,
    random: Random,
}

impl Cluster {
    fn fork(&mut self) -> Cluster {
        let random = Random::new(self.random.next_u64());
        Cluster {
            addresses: self.addresses.clone(),
            source: self.source.clone(),
            recorder: self.recorder.clone(),
            random,
        }
    }

    fn observe<T>(&self, access: impl FnOnce(&mut Observed) -> T) -> T {
        self.recorder.observe(access)
    }

    fn end_lease(&self, id: i64) {
        let now = self.recorder.now();
        self.observe(|observed| observed.end_lease(id, now));
    }

    fn between(&mut self, low_ms: u64, high_ms: u64) -> Duration {
        Duration::from_millis(self.random.between(low_ms, high_ms))
    }

    /// Waits for a random time. Returns false as soon as `stop` is set.
    async fn pause(&mut self, low_ms: u64, high_ms: u64, stop: &mut watch::Receiver<bool>) -> bool {
        timeout(self.between(low_ms, high_ms), stop.wait_for(|stop| *stop)).await.is_err()
    }

    async fn connect(&mut self) -> Option<(usize, Channel)> {
        connect_to_any(&self.addresses, &mut self.random).await
    }

    /// Whether a takeover is in progress.
    fn has_source(&self) -> bool {
        self.source.as_ref().is_some_and(|source| !*source.has_switched.borrow())
    }

    async fn connect_to_source(&mut self) -> Option<(usize, Channel)> {
        let (member, channel) = connect_to_any(&self.source.as_ref()?.addresses, &mut self.random).await?;
        Some((self.addresses.len() + member, channel))
    }

    /// Connects to either store during a takeover. Renewals must not use this, because a fenced etcd acknowledges them.
    async fn connect_to_write(&mut self) -> Option<(usize, Channel)> {
        if self.has_source() && self.random.chance(500) {
            self.connect_to_source().await
        } else {
            self.connect().await
        }
    }
}

/// Connects to the first member that is up, from a random one on.
async fn connect_to_any(addresses: &[String], random: &mut Random) -> Option<(usize, Channel)> {
    let first = random.below(addresses.len() as u64) as usize;
    for member in (first..addresses.len()).chain(0..first) {
        if let Ok(channel) = connect(&addresses[member]).await {
            return Some((member, channel));
        }
    }
    None
}

async fn connect(address: &str) -> Result<Channel, Status> {
    let endpoint = endpoint(address).connect_timeout(TIMEOUT).initial_stream_window_size(WINDOW_BYTES);
    endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))
}

async fn within_timeout<T>(request: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    timeout(TIMEOUT, request).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

async fn call<I, O>(channel: Channel, method: &'static str, request: I) -> Result<O, Status>
where
    I: Message + Clone + 'static,
    O: Message + Default + 'static,
{
    within_timeout(crate::server::client::call(channel, method, request)).await
}

/// Opens a bidirectional stream with its first request.
async fn open<I, O>(
    channel: Channel,
    method: &'static str,
    first: I,
) -> Option<(mpsc::UnboundedSender<I>, Streaming<O>)>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    let (requests, receiver) = mpsc::unbounded_channel();
    requests.send(first).ok()?;
    let call = call_bidirectional(channel, method, UnboundedReceiverStream::new(receiver));
    Some((requests, within_timeout(call).await.ok()?))
}

async fn receive<O>(responses: &mut Streaming<O>) -> Option<O> {
    within_timeout(responses.message()).await.ok().flatten()
}

/// Repeats `attempt` until it succeeds. After [`FINAL_TIMEOUT`] its last error is a finding.
async fn eventually<T>(what: &str, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, Finding> {
    let deadline = Instant::now() + FINAL_TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(why) if Instant::now() > deadline => {
                return Err(Finding::new(
                    what,
                    format!("{FINAL_TIMEOUT:?} after all faults were healed, {why}"),
                ));
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

/// The running watchers. Dropping this stops them.
pub(super) struct Streams {
    cluster: Cluster,
    watchers: Vec<AbortHandle>,
    _tasks: JoinSet<()>,
}

impl Streams {
    /// Starts the watchers. Adds the compactor and the lease clients to `clients`, and numbers them after those. These
    /// end when `stop` is set, which is expected at `end`.
    pub(super) fn start(
        addresses: Vec<String>,
        source: Option<Source>,
        recorder: Recorder,
        random: Random,
        clients: &mut JoinSet<()>,
        stop: &watch::Sender<bool>,
        end: Duration,
    ) -> Streams {
        let mut cluster = Cluster { addresses, source, recorder, random };
        let mut tasks = JoinSet::new();
        for number in (clients.len()..).take(leases::CLIENTS) {
            let cluster = cluster.fork();
            let stop = stop.subscribe();
            clients.spawn(LeaseClient { number, cluster, end, stop, keep_alive: None }.run());
        }
        clients.spawn(watchers::compact(cluster.fork(), stop.subscribe()));
        let watchers = (0..PROFILES.len()).map(|number| {
            tasks.spawn(Watcher { number, cluster: cluster.fork(), is_ending: stop.subscribe() }.run())
        });
        Streams { watchers: watchers.collect(), cluster, _tasks: tasks }
    }

    /// Compacts etcd as far as the reference watcher allows. Returns whether the events of `revision` are now gone.
    pub(super) async fn compact_source_past(&mut self, revision: u64) -> bool {
        let position = self.cluster.observe(|observed| observed.positions.get(&REFERENCE).copied());
        let Some(position) = position.filter(|position| *position > revision) else { return false };
        let Some((_, channel)) = self.cluster.connect_to_source().await else { return false };
        watchers::compact_at(&mut self.cluster, channel, position).await
    }

    /// Waits until none of these members has a lease. Returns false if the members have no leases at all and
    /// `may_be_old` allows that.
    pub(super) async fn wait_for_leases(
        &self,
        addresses: &[String],
        may_be_old: bool,
    ) -> Result<bool, Finding> {
        let is_unused = || !self.cluster.observe(|observed| observed.has_history());
        eventually(check::OUTLIVED, async || {
            for address in addresses {
                let method = method::lease::LEASE_LEASES;
                let listed = async { call(connect(address).await?, method, LeaseLeasesRequest {}).await };
                match listed.await {
                    Ok(LeaseLeasesResponse { leases, .. }) if leases.is_empty() => {}
                    Ok(LeaseLeasesResponse { leases, .. }) => {
                        let ids: Vec<_> = leases.iter().map(|lease| lease.id).collect();
                        return Err(format!("{address} has the leases {ids:?}"));
                    }
                    Err(status) if status.code() == Code::Unimplemented && may_be_old && is_unused() => {
                        return Ok(false);
                    }
                    Err(status) => {
                        return Err(format!("{address} does not list its leases: {}", status.message()));
                    }
                }
            }
            Ok(true)
        })
        .await
    }

    /// Waits until every watcher has reached the revision of the member at `address`, and stops it. The reference
    /// watcher is the last, so no other one is ahead of it.
    pub(super) async fn wait_for_watchers(&self, address: &str) -> Result<(), Finding> {
        for (number, task) in self.watchers.iter().enumerate().rev() {
            eventually("a watcher does not catch up", async || {
                let read = within_timeout(async { read_all(connect(address).await?, false).await }).await;
                let (revision, _) =
                    read.map_err(|status| format!("{address} answers: {}", status.message()))?;
                match self.cluster.observe(|observed| observed.positions.get(&number).copied()) {
                    Some(position) if position >= revision => Ok(()),
                    Some(position) => {
                        Err(format!("watcher {number} is at revision {position} of {revision}"))
                    }
                    None => Err(format!("watcher {number} has had no message")),
                }
            })
            .await?;
            task.abort();
        }
        self.cluster.observe(|observed| observed.is_complete = true);
        Ok(())
    }

    /// Stops the watchers and completes the history.
    pub(super) fn finish(self) {
        if !self.cluster.observe(|observed| observed.is_complete) {
            leases::record_unseen_ends(&self.cluster);
        }
    }
}
