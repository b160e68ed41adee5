//! Compares how many instructions two builds of dkv need for a request, and fails if one load has become dearer.
//!
//! ```sh
//! cargo bench --profile dev --bench instructions -- BASELINE CANDIDATE [REQUESTS]
//! ```
//!
//! Three members of each build run under Valgrind's callgrind. One client sends the leader a fixed number of requests,
//! one at a time, so the work hardly depends on the machine's speed or load. A count covers all threads of all members,
//! less what they would have used idly in the same time.
//!
//! Left out: the kernel, cache misses, and the gain from batches. `dkv bench compare --baseline` measures those in CPU
//! time, which needs a quiet machine.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, process};

use dkv::api::messages::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, StatusResponse,
    TargetUnion, TxnRequest,
};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic::Streaming;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A load may need this many percent more instructions than on the baseline.
const REGRESSION_PERCENT_MAX: f64 = 5.0;

const REQUESTS: usize = 1000;
const KEYS: usize = 100;
const WATCHERS: usize = 10;
const ENGINES: [&str; 2] = ["memory", "redb"];

/// How long the idle cost of a cluster is measured.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// The first of six ports.
const PORT: u16 = 28_800;

/// How long one cluster may take for all loads.
const TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy, Debug)]
enum Load {
    Put,
    Txn,
    Get,
    SerializableGet,
    List,
    LargePut,
    WatchedPut,
}

const LOADS: [Load; 7] =
    [Load::Put, Load::Txn, Load::Get, Load::SerializableGet, Load::List, Load::LargePut, Load::WatchedPut];

/// Three members under callgrind. Dropping this kills them.
struct Cluster {
    members: Vec<Child>,
    directory: PathBuf,
    dumps: usize,
}

impl Cluster {
    fn start(program: &Path, engine: &str) -> Result<Cluster> {
        let directory = env::temp_dir().join(format!("dkv-instructions-{}", process::id()));
        fs::create_dir(&directory)?;
        let mut cluster = Cluster { members: Vec::new(), directory, dumps: 0 };
        let peers = [0, 1, 2].map(|number| format!("m{number}=127.0.0.1:{}", PORT + 3 + number)).join(",");
        for number in 0..3 {
            let mut member = Command::new("valgrind");
            member.args(["--quiet", "--tool=callgrind", "--fair-sched=yes"]);
            member.arg(format!("--callgrind-out-file=m{number}.counts")).arg(program);
            member.args([
                "serve",
                "--until-input-ends",
                "--log-level=error",
                "--threads=1",
                "--engine",
                engine,
            ]);
            member.args(["--name", &format!("m{number}"), "--initial-cluster", &peers]);
            member.arg(format!("--listen-client-urls=127.0.0.1:{}", PORT + number));
            // Under Valgrind, the default timeouts could cause an election.
            member.args(["--heartbeat-interval=1000", "--election-timeout=5000"]);
            member.current_dir(&cluster.directory).stdin(Stdio::piped()).stdout(Stdio::null());
            cluster.members.push(member.spawn().map_err(|error| format!("cannot run valgrind: {error}"))?);
        }
        Ok(cluster)
    }

    /// Waits until a member leads, and connects to it.
    async fn leader(&mut self) -> Result<Channel> {
        loop {
            for (port, member) in (PORT..).zip(&mut self.members) {
                if let Some(status) = member.try_wait()? {
                    return Err(format!("a member has ended with {status}").into());
                }
                let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.connect_lazy();
                let status: Result<StatusResponse> =
                    call(&channel, "/etcdserverpb.Maintenance/Status", ()).await;
                if status.is_ok_and(|status| status.header.is_some_and(|own| own.member_id == status.leader))
                {
                    return Ok(channel);
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// The instructions of all members since the previous call.
    fn take_count(&mut self) -> Result<u64> {
        self.dumps += 1;
        let mut total = 0;
        for (number, member) in self.members.iter().enumerate() {
            let dump = Command::new("vgdb").arg(format!("--pid={}", member.id())).arg("dump").output()?;
            if !dump.status.success() {
                return Err(format!("vgdb has failed: {}", String::from_utf8_lossy(&dump.stderr)).into());
            }
            let counts = fs::read_to_string(self.directory.join(format!("m{number}.counts.{}", self.dumps)))?;
            let count = counts.lines().find_map(|line| line.strip_prefix("totals:"));
            total += count.ok_or("callgrind has written no total")?.trim().parse::<u64>()?;
        }
        Ok(total)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            drop(member.kill());
            drop(member.wait());
        }
        drop(fs::remove_dir_all(&self.directory));
    }
}

async fn call<I, O>(channel: &Channel, method: &'static str, request: I) -> Result<O>
where
    I: Message + 'static,
    O: Message + Default + 'static,
{
    let mut client = Grpc::new(channel.clone());
    client.ready().await?;
    let path = PathAndQuery::from_static(method);
    Ok(client.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}

/// Watches all keys.
async fn watch(channel: &Channel) -> Result<Streaming<WatchResponse>> {
    let create = WatchCreateRequest { key: b"k".to_vec(), range_end: b"l".to_vec(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tonic::Request::new(tokio_stream::once(request).chain(tokio_stream::pending()));
    let mut client = Grpc::new(channel.clone());
    client.ready().await?;
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let mut events = client.streaming(requests, path, ProstCodec::default()).await?.into_inner();
    let first: Option<WatchResponse> = events.message().await?;
    if first.is_none_or(|first| first.canceled) {
        return Err("the member has refused a watch".into());
    }
    Ok(events)
}

async fn send(channel: &Channel, load: Load, number: usize) -> Result<()> {
    let key = format!("k{:03}", number % KEYS).into_bytes();
    let put = |bytes| PutRequest { key: key.clone(), value: vec![number as u8; bytes], ..Default::default() };
    let get = RangeRequest { key: key.clone(), ..Default::default() };
    let range = async |request| call(channel, "/etcdserverpb.KV/Range", request).await;
    match load {
        Load::Put | Load::WatchedPut => call(channel, "/etcdserverpb.KV/Put", put(256)).await,
        Load::LargePut => call(channel, "/etcdserverpb.KV/Put", put(16 << 10)).await,
        Load::Txn => {
            let exists = Compare {
                result: CompareResult::Greater.into(),
                target: CompareTarget::Version.into(),
                key: key.clone(),
                range_end: Vec::new(),
                target_union: Some(TargetUnion::Version(0)),
            };
            let write = RequestOp { request: Some(Request::Put(put(256))) };
            let txn = TxnRequest { compare: vec![exists], success: vec![write], failure: Vec::new() };
            call(channel, "/etcdserverpb.KV/Txn", txn).await
        }
        Load::Get => range(get).await,
        Load::SerializableGet => range(RangeRequest { serializable: true, ..get }).await,
        Load::List => range(RangeRequest { key: b"k".to_vec(), range_end: b"l".to_vec(), ..get }).await,
    }
}

/// The instructions per request of each load.
async fn measure(program: &Path, engine: &str, requests: usize) -> Result<Vec<f64>> {
    let mut cluster = Cluster::start(program, engine)?;
    let leader = cluster.leader().await?;
    // A new cluster refuses watches until it has raised its feature level.
    while watch(&leader).await.is_err() {
        sleep(Duration::from_millis(200)).await;
    }
    for number in 0..KEYS {
        send(&leader, Load::Put, number).await?;
    }
    // Timers run for as long as a load takes, which is longer on a busy machine.
    cluster.take_count()?;
    let idle_since = Instant::now();
    sleep(IDLE_TIME).await;
    let idle_per_second = cluster.take_count()? as f64 / idle_since.elapsed().as_secs_f64();
    let mut costs = Vec::new();
    for load in LOADS {
        let mut watchers = Vec::new();
        while matches!(load, Load::WatchedPut) && watchers.len() < WATCHERS {
            watchers.push(watch(&leader).await?);
        }
        cluster.take_count()?;
        let begun = Instant::now();
        for number in 0..requests {
            send(&leader, load, number).await?;
            for watcher in &mut watchers {
                watcher.message().await?.ok_or("a watch has ended")?;
            }
        }
        let total = cluster.take_count()? as f64;
        let idle = idle_per_second * begun.elapsed().as_secs_f64();
        costs.push((total - idle) / requests as f64);
    }
    Ok(costs)
}

/// Prints a table, and returns whether every load is within its limit.
async fn compare(baseline: &Path, candidate: &Path, requests: usize) -> Result<bool> {
    let mut holds = true;
    println!("instructions per request   baseline  candidate   change");
    for engine in ENGINES {
        let before = timeout(TIMEOUT, measure(baseline, engine, requests)).await??;
        let after = timeout(TIMEOUT, measure(candidate, engine, requests)).await??;
        for (load, (before, after)) in LOADS.iter().zip(before.iter().zip(after)) {
            let percent = 100.0 * (after / before - 1.0);
            let is_regression = percent > REGRESSION_PERCENT_MAX;
            let verdict = if is_regression { "  REGRESSION" } else { "" };
            println!(
                "{engine:<7}{:<17}{before:>11.0}{after:>11.0}{percent:>+8.1}%{verdict}",
                format!("{load:?}")
            );
            holds &= !is_regression;
        }
    }
    Ok(holds)
}

fn run(baseline: &str, candidate: &str, requests: Option<&String>) -> Result<bool> {
    let find = |path: &str| fs::canonicalize(path).map_err(|error| format!("{path}: {error}"));
    let requests = requests.map_or(Ok(REQUESTS), |count| count.parse().map(std::num::NonZeroUsize::get))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compare(&find(baseline)?, &find(candidate)?, requests))
}

fn main() -> ExitCode {
    // Cargo adds the flag `--bench`.
    let arguments = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let outcome = match arguments.as_slice() {
        [baseline, candidate, requests @ ..] if requests.len() <= 1 => {
            run(baseline, candidate, requests.first())
        }
        _ => {
            Err("usage: cargo bench --profile dev --bench instructions -- BASELINE CANDIDATE [REQUESTS]"
                .into())
        }
    };
    match outcome {
        Ok(holds) => ExitCode::from(u8::from(!holds)),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}
