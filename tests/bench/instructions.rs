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

mod members;

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{env, fs};

use dkv::api::messages::{
    Compare, CompareResult, CompareTarget, PutRequest, RangeRequest, Request, RequestOp, StatusResponse,
    TargetUnion, TxnRequest,
};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use self::members::{Members, Result, call, command, watch};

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

/// Three members under callgrind.
struct Cluster {
    members: Members,
    dumps: usize,
}

impl Cluster {
    fn start(program: &str, engine: &str) -> Result<Cluster> {
        let mut members = Members::new("instructions")?;
        let counts = members.directory().join("%p.counts");
        members.start(3, PORT, || {
            let mut member = command("valgrind", "--quiet --tool=callgrind --fair-sched=yes");
            member.arg(format!("--callgrind-out-file={}", counts.display())).arg(program);
            member.args(["serve", "--until-input-ends", "--log-level=error", "--threads=1"]);
            member.args(["--engine", engine]);
            // Under Valgrind, the default timeouts could cause an election.
            member.args(["--heartbeat-interval=1000", "--election-timeout=5000"]);
            member
        })?;
        Ok(Cluster { members, dumps: 0 })
    }

    /// Waits until a member leads, and connects to it.
    async fn leader(&mut self) -> Result<Channel> {
        loop {
            for port in PORT..PORT + 3 {
                let channel = self.members.connect(port).await?;
                let status: StatusResponse =
                    call(channel.clone(), "/etcdserverpb.Maintenance/Status", ()).await?;
                if status.header.is_some_and(|own| own.member_id == status.leader) {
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
        for member in &self.members.processes {
            let dump = Command::new("vgdb").arg(format!("--pid={}", member.id())).arg("dump").output()?;
            if !dump.status.success() {
                return Err(format!("vgdb has failed: {}", String::from_utf8_lossy(&dump.stderr)).into());
            }
            let file = self.members.directory().join(format!("{}.counts.{}", member.id(), self.dumps));
            let counts = fs::read_to_string(file)?;
            let count = counts.lines().find_map(|line| line.strip_prefix("totals:"));
            total += count.ok_or("callgrind has written no total")?.trim().parse::<u64>()?;
        }
        Ok(total)
    }
}

async fn send(channel: &Channel, load: Load, number: usize) -> Result<()> {
    let key = format!("k{:03}", number % KEYS).into_bytes();
    let put = |bytes| PutRequest { key: key.clone(), value: vec![number as u8; bytes], ..Default::default() };
    let get = RangeRequest { key: key.clone(), ..Default::default() };
    let range = async |request| call(channel.clone(), "/etcdserverpb.KV/Range", request).await;
    match load {
        Load::Put | Load::WatchedPut => call(channel.clone(), "/etcdserverpb.KV/Put", put(256)).await,
        Load::LargePut => call(channel.clone(), "/etcdserverpb.KV/Put", put(16 << 10)).await,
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
            call(channel.clone(), "/etcdserverpb.KV/Txn", txn).await
        }
        Load::Get => range(get).await,
        Load::SerializableGet => range(RangeRequest { serializable: true, ..get }).await,
        Load::List => range(RangeRequest { key: b"k".to_vec(), range_end: b"l".to_vec(), ..get }).await,
    }
}

/// The instructions per request of each load.
async fn measure(program: &str, engine: &str, requests: usize) -> Result<Vec<f64>> {
    let mut cluster = Cluster::start(program, engine)?;
    let leader = cluster.leader().await?;
    // A new cluster refuses watches until it has raised its feature level.
    while watch(leader.clone(), "k", "l").await.is_err() {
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
            watchers.push(watch(leader.clone(), "k", "l").await?);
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
async fn compare(baseline: &str, candidate: &str, requests: usize) -> Result<bool> {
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
    // The baseline runs for minutes, so a wrong path of the candidate must be reported before that.
    for program in [baseline, candidate] {
        fs::metadata(program).map_err(|error| format!("{program}: {error}"))?;
    }
    let requests = requests.map_or(Ok(REQUESTS), |count| count.parse().map(std::num::NonZeroUsize::get))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compare(baseline, candidate, requests))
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
