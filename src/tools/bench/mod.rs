//! `dkv bench`: a closed loop of clients against any cluster that speaks etcd's API, of dkv or of etcd.
//!
//! Each client asks, waits for the answer, and asks again. Latencies are of the requests that were answered in the
//! measured time; nothing corrects for requests that a slower answer kept from being sent, as is usual for closed loops.

pub(crate) mod catch_up;
mod cluster;
pub(crate) mod compare;
pub(crate) mod failover;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;

use crate::api::messages::{
    Compare, CompareResult, CompareTarget, PutRequest, PutResponse, RangeRequest, RangeResponse, Request,
    RequestOp, TargetUnion, TxnRequest, TxnResponse,
};
use crate::client::{Endpoints, call};
use crate::cluster::random::Random;

/// Before anything is measured.
const WARM_UP: Duration = Duration::from_secs(1);

/// One connection serves this many clients, since a connection is a lock.
const CLIENTS_PER_CONNECTION: usize = 8;

/// Before a client asks again that was refused, or whose member is gone.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// What clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Put,
    Get,
    Sget,
    Txn,
    Mixed,
}

#[derive(clap::Args, Debug)]
pub(crate) struct Loop {
    /// How many clients ask at once
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: u16,
    /// How long it is measured
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The size of values, in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    value_bytes: u32,
    /// How many keys there are
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// A client of the loop.
struct Client {
    channel: Channel,
    load: Load,
    keys: u64,
    value: Vec<u8>,
    random: Random,
}

impl Client {
    fn key(&mut self) -> Vec<u8> {
        format!("bench/{:012}", self.random.below(self.keys)).into_bytes()
    }

    async fn ask(&mut self) -> Result<(), Status> {
        let (key, channel) = (self.key(), self.channel.clone());
        let is_put = self.load == Load::Put || self.load == Load::Mixed && self.random.below(10) == 0;
        let put = PutRequest { key: key.clone(), value: self.value.clone(), ..PutRequest::default() };
        if is_put {
            call::<_, PutResponse>(channel, "/etcdserverpb.KV/Put", put).await.map(drop)
        } else if self.load == Load::Txn {
            let exists = Compare {
                result: CompareResult::Greater.into(),
                target: CompareTarget::Version.into(),
                key,
                target_union: Some(TargetUnion::Version(0)),
                range_end: Vec::new(),
            };
            let put = vec![RequestOp { request: Some(Request::Put(put)) }];
            let txn = TxnRequest { compare: vec![exists], success: put.clone(), failure: put };
            call::<_, TxnResponse>(channel, "/etcdserverpb.KV/Txn", txn).await.map(drop)
        } else {
            let get = RangeRequest { key, serializable: self.load == Load::Sget, ..RangeRequest::default() };
            call::<_, RangeResponse>(channel, "/etcdserverpb.KV/Range", get).await.map(drop)
        }
    }

    /// Asks until told to stop. Returns the latencies in microseconds, and why requests failed.
    async fn run(
        mut self,
        begin: Instant,
        stop: Arc<AtomicBool>,
        answered: Arc<AtomicU64>,
    ) -> (Vec<u32>, Vec<Status>) {
        let (mut latencies, mut failures) = (Vec::new(), Vec::new());
        while !stop.load(Ordering::Relaxed) {
            let asked = Instant::now();
            let outcome = self.ask().await;
            if asked < begin {
                continue;
            }
            match outcome {
                Ok(()) => latencies.push(u32::try_from(asked.elapsed().as_micros()).unwrap_or(u32::MAX)),
                Err(status) => {
                    failures.push(status);
                    sleep(FAILURE_PAUSE).await;
                }
            }
            answered.fetch_add(1, Ordering::Relaxed);
        }
        (latencies, failures)
    }
}

/// What a loop has measured.
pub(crate) struct Measured {
    seconds: f64,
    /// In microseconds, ascending.
    latencies: Vec<u32>,
    failures: Vec<Status>,
}

impl Measured {
    fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.seconds
    }

    /// So many in a thousand were not slower than this.
    fn milliseconds(&self, permille: usize) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let at = (self.latencies.len() * permille / 1000).min(last);
        f64::from(self.latencies.get(at).copied().unwrap_or(0)) / 1e3
    }

    fn object(&self) -> Value {
        json!({
            "seconds": self.seconds, "answered": self.latencies.len(), "failed": self.failures.len(),
            "per_second": self.per_second(), "p50_ms": self.milliseconds(500), "p99_ms": self.milliseconds(990),
            "p999_ms": self.milliseconds(999), "max_ms": self.milliseconds(1000),
        })
    }

    /// Fails if a request did.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.failures.first() {
            Some(first) => {
                Err(format!("{} requests failed, one with: {}", self.failures.len(), first.message()))
            }
            None => Ok(()),
        }
    }
}

/// Clients that ask until they are stopped.
struct Running {
    begin: Instant,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    clients: JoinSet<(Vec<u32>, Vec<Status>)>,
}

impl Running {
    /// Connects them and lets them ask. What is asked before `warm_up` is over is not measured.
    async fn start(load: Load, options: &Loop, warm_up: Duration) -> Result<Running, String> {
        let (clients, members) = (usize::from(options.clients), &options.endpoints);
        let endpoints = &members.endpoints;
        let connections = clients.div_ceil(CLIENTS_PER_CONNECTION).max(endpoints.len().min(clients));
        let (mut channels, mut silent) = (Vec::new(), BTreeSet::new());
        for address in endpoints.iter().cycle().take(connections) {
            match members
                .endpoint(address)
                .map_err(|error| error.to_string())?
                .tcp_nodelay(true)
                .connect()
                .await
            {
                Ok(channel) => channels.push(channel),
                Err(_) => drop(silent.insert(address.as_str())),
            }
        }
        if !silent.is_empty() {
            let nobody = format!("nobody answers at {}", silent.into_iter().collect::<Vec<_>>().join(", "));
            if channels.is_empty() {
                return Err(nobody);
            }
            eprintln!("dkv: {nobody}: the others are asked");
        }
        let (stop, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let begin = Instant::now() + warm_up;
        let mut running = JoinSet::new();
        for (number, channel) in channels.iter().cycle().take(clients).enumerate() {
            let client = Client {
                channel: channel.clone(),
                load,
                keys: options.keys,
                value: vec![b'v'; options.value_bytes as usize],
                random: Random::new(number as u64),
            };
            running.spawn(client.run(begin, Arc::clone(&stop), Arc::clone(&answered)));
        }
        Ok(Running { begin, stop, answered, clients: running })
    }

    /// How many requests have been answered since the beginning.
    fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    async fn stop(mut self) -> Measured {
        let seconds = self.begin.elapsed().as_secs_f64();
        self.stop.store(true, Ordering::Relaxed);
        let (mut latencies, mut failures) = (Vec::new(), Vec::new());
        while let Some(Ok((of_one, failed))) = self.clients.join_next().await {
            latencies.extend(of_one);
            failures.extend(failed);
        }
        latencies.sort_unstable();
        Measured { seconds, latencies, failures }
    }
}

pub(crate) async fn measure(load: Load, options: &Loop) -> Result<Measured, String> {
    let running = Running::start(load, options, WARM_UP).await?;
    let end = running.begin + Duration::from_secs(options.seconds);
    let shows = std::io::stderr().is_terminal();
    while Instant::now() < end {
        tokio::select! {
            () = sleep(Duration::from_secs(1).min(end.saturating_duration_since(Instant::now()))) => {}
            _ = tokio::signal::ctrl_c() => break,
        }
        if shows {
            eprint!("\r{} answered ", running.answered());
        }
    }
    let measured = running.stop().await;
    if shows {
        eprint!("\r");
    }
    Ok(measured)
}

pub(crate) fn report(options: &Loop, measured: &Measured) -> String {
    if options.json {
        let mut object = measured.object();
        object["clients"] = json!(options.clients);
        return format!("{object}\n");
    }
    format!(
        "{:.0} requests per second, {} clients, {:.1} s\nlatency  p50 {:.2} ms  p99 {:.2} ms  p99.9 {:.2} ms  most {:.2} ms\n",
        measured.per_second(),
        options.clients,
        measured.seconds,
        measured.milliseconds(500),
        measured.milliseconds(990),
        measured.milliseconds(999),
        measured.milliseconds(1000),
    )
}
