//! A closed loop of clients: each sends a request, waits for the response and sends the next.
//!
//! Latencies are those of the requests that succeeded after the warm-up. They are not corrected for coordinated omission.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::rounds::Spread;
use super::{Error, SILENCE_MAX, dataset};
use crate::server::client::{Connection, Endpoints, call, request_timeout};
use crate::server::proto::counting::Skipped;
use crate::server::proto::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, TargetUnion,
    TxnRequest, method,
};
use crate::sim::cluster::random::Random;

const WARM_UP: Duration = Duration::from_secs(1);

/// The streams of an HTTP/2 connection share a lock, so more clients would contend for it.
const CLIENTS_PER_CONNECTION: usize = 8;

/// A client's pause after a failed request.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// Tags that a new cluster with several groups keeps apart.
const DISTANT_TAGS: [&[u8]; 2] = [b"{one}", b"{right}"];

/// The requests that clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get,
    SerializableGet,
    Txn,
    /// One put in ten requests; the rest are linearizable reads.
    Mixed,
    /// A transaction that puts two keys of different groups.
    TwoGroups,
}

/// How clients reach the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Connections {
    /// Eight clients share a connection to one member
    Shared,
    /// Each client has a connection to every member, and uses them in turn
    Own,
}

impl Connections {
    /// How many connections the clients need. They are dealt out to the members in turn.
    pub(super) fn total(self, clients: usize, members: usize) -> usize {
        match self {
            Connections::Shared => clients.div_ceil(CLIENTS_PER_CONNECTION).max(members.min(clients)),
            Connections::Own => clients * members,
        }
    }

    /// How many of those each client takes.
    pub(super) fn per_client(self, members: usize) -> usize {
        if self == Connections::Own { members } else { 1 }
    }
}

/// What the clients do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) clients: u16,
    pub(crate) connections: Connections,
    pub(crate) value_bytes: u32,
    pub(crate) keys: u64,
}

/// The result of a load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) seconds: f64,
    pub(super) answered: usize,
    pub(crate) failed: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) max_ms: f64,
    #[serde(skip)]
    a_failure: Option<Status>,
}

/// Requests failed, so the measurement is not valid.
#[derive(Debug, thiserror::Error)]
#[error("{count} requests failed, for example with: {}", example.message())]
pub(crate) struct Failures {
    count: usize,
    #[source]
    example: Status,
}

impl Measurement {
    pub(super) fn new(seconds: f64, Samples { mut latencies, failures }: Samples) -> Measurement {
        latencies.sort_unstable();
        let percentile_ms = |permille| percentile_ms(&latencies, permille);
        Measurement {
            seconds,
            answered: latencies.len(),
            failed: failures.len(),
            per_second: latencies.len() as f64 / seconds,
            p50_ms: percentile_ms(500),
            p99_ms: percentile_ms(990),
            p999_ms: percentile_ms(999),
            max_ms: percentile_ms(1000),
            a_failure: failures.into_iter().next(),
        }
    }

    /// The median of each figure over rounds without failures.
    pub(super) fn median(rounds: &[&Measurement]) -> Measurement {
        let median = |of: fn(&Measurement) -> f64| Spread::of(rounds.iter().copied().map(of)).median;
        Measurement {
            answered: median(|round| round.answered as f64) as usize,
            seconds: median(|round| round.seconds),
            per_second: median(|round| round.per_second),
            p50_ms: median(|round| round.p50_ms),
            p99_ms: median(|round| round.p99_ms),
            p999_ms: median(|round| round.p999_ms),
            max_ms: median(|round| round.max_ms),
            failed: 0,
            a_failure: None,
        }
    }

    /// Fails if any request failed.
    pub(crate) fn check(&self) -> Result<(), Failures> {
        self.a_failure.clone().map_or(Ok(()), |example| Err(Failures { count: self.failed, example }))
    }
}

/// A percentile, in milliseconds, of sorted latencies in microseconds. 0 if there are none.
pub(in crate::lab) fn percentile_ms(sorted: &[u32], permille: usize) -> f64 {
    let at = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(at).map_or(0.0, |micros| f64::from(*micros) / 1e3)
}

/// What clients observed after the warm-up.
#[derive(Default)]
pub(super) struct Samples {
    /// In microseconds.
    latencies: Vec<u32>,
    pub(super) failures: Vec<Status>,
}

impl Samples {
    pub(super) fn push(&mut self, latency: Duration) {
        self.latencies.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }
}

/// The state that all clients share.
struct Shared {
    /// The end of the warm-up.
    begin: Instant,
    stop: AtomicBool,
    completed: AtomicU64,
}

/// One client of a closed loop.
pub(super) trait Requester: Send + 'static {
    /// Sends the next request, and waits until it is complete.
    fn request(&mut self) -> impl Future<Output = Result<(), Status>> + Send;
}

/// Sends the requests of a [`Load`] for random keys.
pub(super) struct Client {
    /// The connection for the next request comes first.
    channels: Vec<Connection>,
    load: Load,
    random: Random,
}

impl Client {
    pub(super) fn new(mut channels: Vec<Connection>, load: Load, seed: u64) -> Client {
        // Otherwise all clients would visit the same member at once.
        let first = seed % channels.len() as u64;
        channels.rotate_left(first as usize);
        Client { channels, load, random: Random::new(seed) }
    }
}

impl Requester for Client {
    async fn request(&mut self) -> Result<(), Status> {
        let Load { operation, keys, value_bytes, .. } = self.load;
        let key = dataset::key(self.random.below(keys));
        let channel = self.channels[0].clone();
        self.channels.rotate_left(1);
        let is_put =
            operation == Operation::Put || (operation == Operation::Mixed && self.random.below(10) == 0);
        let put = |key| PutRequest { key, value: vec![b'v'; value_bytes as usize], ..PutRequest::default() };
        if is_put {
            call::<_, Skipped>(channel, method::kv::PUT, put(key)).await.map(drop)
        } else if operation == Operation::TwoGroups {
            let tagged = |tag: &[u8]| put([tag, &key].concat());
            let success =
                DISTANT_TAGS.map(|tag| RequestOp { request: Some(Request::Put(tagged(tag))) }).into();
            let txn = TxnRequest { success, ..TxnRequest::default() };
            call::<_, Skipped>(channel, method::kv::TXN, txn).await.map(drop)
        } else if operation == Operation::Txn {
            let exists = Compare {
                result: CompareResult::Greater.into(),
                target: CompareTarget::Version.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::Version(0)),
                range_end: Vec::new(),
            };
            let put = vec![RequestOp { request: Some(Request::Put(put(key))) }];
            let txn = TxnRequest { compare: vec![exists], success: put.clone(), failure: put };
            call::<_, Skipped>(channel, method::kv::TXN, txn).await.map(drop)
        } else {
            let serializable = operation == Operation::SerializableGet;
            let get = RangeRequest { key, serializable, ..RangeRequest::default() };
            call::<_, Skipped>(channel, method::kv::RANGE, get).await.map(drop)
        }
    }
}

async fn repeat(mut client: impl Requester, shared: Arc<Shared>) -> Samples {
    let mut samples = Samples::default();
    while !shared.stop.load(Ordering::Relaxed) {
        let sent = Instant::now();
        let result = client.request().await;
        if sent < shared.begin {
            continue;
        }
        match result {
            Ok(()) => samples.push(sent.elapsed()),
            Err(status) => {
                samples.failures.push(status);
                sleep(FAILURE_PAUSE).await;
            }
        }
        shared.completed.fetch_add(1, Ordering::Relaxed);
    }
    samples
}

/// Clients that send requests until they are stopped.
pub(super) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<Samples>,
}

impl Clients {
    /// Connects the clients and starts them. Skips unreachable members with a warning.
    pub(super) async fn start(load: Load, members: &Endpoints, warm_up: Duration) -> Result<Clients, Error> {
        let clients = usize::from(load.clients);
        let addresses = &members.endpoints;
        let mut channels = Vec::new();
        let mut unreachable = BTreeSet::new();
        for address in addresses.iter().cycle().take(load.connections.total(clients, addresses.len())) {
            let endpoint = members.endpoint(address)?;
            if unreachable.contains(address) {
                continue;
            }
            match timeout(request_timeout(), endpoint.connect()).await {
                Ok(Ok(channel)) => channels.push(members.login.over(address, channel)),
                Ok(Err(_)) | Err(_) => drop(unreachable.insert(address.clone())),
            }
        }
        let per_client = load.connections.per_client(addresses.len() - unreachable.len()).max(1);
        if !unreachable.is_empty() {
            let error = Error::Unreachable { addresses: unreachable.into_iter().collect() };
            if channels.is_empty() {
                return Err(error);
            }
            eprintln!("dkv: {}; using the other endpoints", crate::cli::output::escape::line(error));
        }
        for channel in &channels {
            timeout(request_timeout(), channel.log_in())
                .await
                .map_err(|_| Error::Timeout { what: "the login", timeout: request_timeout() })??;
        }
        let mut channels = channels.iter().cycle().cloned();
        let client = |seed| Client::new(channels.by_ref().take(per_client).collect(), load, seed);
        Ok(Clients::spawn((0..load.clients.into()).map(client), warm_up))
    }

    fn spawn(clients: impl Iterator<Item = impl Requester>, warm_up: Duration) -> Clients {
        let begin = Instant::now() + warm_up;
        let shared = Arc::new(Shared { begin, stop: AtomicBool::new(false), completed: AtomicU64::new(0) });
        let tasks = clients.map(|client| repeat(client, Arc::clone(&shared))).collect();
        Clients { shared, tasks }
    }

    /// Runs `count` clients for `duration`, without a warm-up. The measured time ends with the last response.
    pub(super) async fn run<R: Requester>(
        count: u16,
        duration: Duration,
        client: impl FnMut() -> R,
    ) -> Result<Measurement, Error> {
        let clients = Clients::spawn(std::iter::repeat_with(client).take(count.into()), Duration::ZERO);
        let begin = clients.shared.begin;
        sleep(duration).await;
        let samples = timeout(SILENCE_MAX, clients.drain()).await.map_err(|_| Error::Silence)?;
        Ok(Measurement::new(begin.elapsed().as_secs_f64(), samples))
    }

    /// The number of requests that have completed since the warm-up.
    pub(super) fn completed(&self) -> u64 {
        self.shared.completed.load(Ordering::Relaxed)
    }

    pub(super) async fn stop(self) -> Measurement {
        let seconds = self.shared.begin.elapsed().as_secs_f64();
        Measurement::new(seconds, self.drain().await)
    }

    async fn drain(self) -> Samples {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Samples::default();
        for samples in self.tasks.join_all().await {
            all.latencies.extend(samples.latencies);
            all.failures.extend(samples.failures);
        }
        all
    }
}

/// Runs a load for `duration` after a warm-up, or until Ctrl-C. Shows progress if standard error is a terminal.
pub(crate) async fn measure(
    load: Load,
    members: &Endpoints,
    duration: Duration,
) -> Result<Measurement, Error> {
    let clients = Clients::start(load, members, WARM_UP).await?;
    let end = clients.shared.begin + duration;
    let shows_progress = std::io::stderr().is_terminal();
    // A listener that is made anew would miss a signal that arrives with a tick.
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    while Instant::now() < end {
        tokio::select! {
            () = sleep(Duration::from_secs(1).min(end.saturating_duration_since(Instant::now()))) => {}
            _ = &mut interrupted => break,
        }
        if shows_progress {
            eprint!("\r{} requests completed ", clients.completed());
        }
    }
    let measurement = clients.stop().await;
    if shows_progress {
        eprint!("\r");
    }
    Ok(measurement)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::shard::{SLOTS, slot_of};

    #[test]
    fn the_distant_tags_are_in_different_groups() {
        let [first, second] = DISTANT_TAGS.map(slot_of);
        assert!(first.abs_diff(second) >= SLOTS / 2);
    }
}
