//! Measures what quotas and rate limits cost, and how well a rate limit shields other clients.
//!
//! ```sh
//! cargo bench --profile dev --bench limits -- DKV [OTHER_DKV]
//! ```
//!
//! Each cluster has three members in memory, with their logs on disk. The compared loads take turns in short rounds, so
//! that a change in the machine's speed affects all alike. `OTHER_DKV` adds a cluster of another build, without rules.

mod members;

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{interval, sleep};
use tonic::transport::{Channel, Endpoint};

use self::members::{LARGE_QUOTA, Members, Result, call, command, put, report};

const PUT: &str = "/etcdserverpb.KV/Put";
const FIRST_PORT: u16 = 28_840;

const RULES: usize = 1000;
const CLIENTS: usize = 64;
const PUTS_PER_CLIENT: usize = 50;
const CPU_ROUNDS: usize = 100;

/// The writes per second that the limit allows, that a flood tries to send, and that the client beside it sends.
const LIMITED_RATE: u32 = 80;
const FLOOD_RATE: u32 = 10_000;
const NEIGHBOUR_RATE: u32 = 197;
const LATENCY_ROUNDS: usize = 10;
const ROUND_SECONDS: u32 = 2;

struct Cluster {
    members: Members,
    program: String,
    port: u16,
    channels: Vec<Channel>,
}

impl Cluster {
    async fn start(program: &str, number: u16) -> Result<Cluster> {
        let port = FIRST_PORT + 10 * number;
        let mut members = Members::new(&format!("limits-{number}"))?;
        members.start(3, port, || command(program, &format!("serve {LARGE_QUOTA}")))?;
        let mut channels = Vec::new();
        for client in 0..CLIENTS as u16 {
            channels.push(members.connect(port + client % 3).await?);
        }
        let cluster = Cluster { members, program: program.to_owned(), port, channels };
        cluster.dkv("move-leader m0")?;
        Ok(cluster)
    }

    fn dkv(&self, line: &str) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(line.split(' ')).arg(format!("--endpoints=127.0.0.1:{}", self.port));
        if command.stdout(Stdio::null()).status()?.success() { Ok(()) } else { Err(line.into()) }
    }

    /// The CPU time of all threads of all members.
    fn cpu(&self) -> Result<Duration> {
        let mut nanos = 0;
        for process in &self.members.processes {
            for thread in fs::read_dir(format!("/proc/{}/task", process.id()))? {
                let text = fs::read_to_string(thread?.path().join("schedstat")).unwrap_or_default();
                nanos += text.split(' ').next().and_then(|field| field.parse().ok()).unwrap_or(0);
            }
        }
        Ok(Duration::from_nanos(nanos))
    }

    /// The microseconds of CPU for one put. Each put adds a key, so each changes the usage of a quota.
    async fn cpu_per_put(&self, round: usize) -> Result<f64> {
        let before = self.cpu()?;
        let mut clients = JoinSet::new();
        for (client, channel) in self.channels.iter().cloned().enumerate() {
            clients.spawn(async move {
                for number in client * PUTS_PER_CLIENT..(client + 1) * PUTS_PER_CLIENT {
                    let key = format!("/tenant/{:04}/{round}/{number}", number * 7 % RULES);
                    call::<()>(channel.clone(), PUT, put(key, 256)).await?;
                }
                Ok(())
            });
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(self.cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / (CLIENTS * PUTS_PER_CLIENT) as f64)
    }
}

fn quartiles(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| values[values.len() * quarter / 4])
}

async fn measure_cpu(program: &str, other: Option<&String>) -> Result<()> {
    let with_quotas = Cluster::start(program, 1).await?;
    let with_rates = Cluster::start(program, 2).await?;
    for rule in 0..RULES {
        with_quotas.dkv(&format!("quota set /tenant/{rule:04}/ --keys 1000000 --bytes 1GiB"))?;
        let address = format!("127.0.{}.{}", rule / 250, rule % 250);
        with_rates.dkv(&format!("limit set address {address} --writes 1000000 --bytes 1GiB"))?;
    }
    let plain = Cluster::start(program, 0).await?;
    let mut clusters = vec![("no rules", plain), ("quotas", with_quotas), ("rate limits", with_rates)];
    if let Some(other) = other {
        clusters.push(("the other build", Cluster::start(other, 3).await?));
    }

    let mut costs = vec![Vec::new(); clusters.len()];
    for round in 0..CPU_ROUNDS {
        eprint!("round {round} of {CPU_ROUNDS}\r");
        for ((_, cluster), costs) in clusters.iter().zip(&mut costs) {
            costs.push(cluster.cpu_per_put(round).await?);
        }
    }
    for ((name, _), own) in clusters.iter().zip(&costs) {
        let [_, micros, _] = quartiles(own.iter().copied());
        let [low, ratio, high] = quartiles(own.iter().zip(&costs[0]).map(|(own, plain)| own / plain));
        println!(
            "{name}: {micros:.1} µs of CPU per put, ratio {ratio:.3} (quartiles {low:.3} and {high:.3})"
        );
    }
    Ok(())
}

/// What one client has measured.
#[derive(Default)]
struct Measured {
    /// The latency of each put that succeeded.
    latencies: Vec<Duration>,
    /// The time until the last reply. A client that lacks CPU falls behind its rate.
    elapsed: Duration,
}

impl Measured {
    fn add(&mut self, round: Measured) {
        self.latencies.extend(round.latencies);
        self.elapsed += round.elapsed;
    }
}

/// Puts from the address `127.0.0.HOST` at a fixed rate, without waiting for replies. Each client has a runtime of its
/// own, so that one does not queue behind the other.
#[tokio::main(flavor = "current_thread")]
async fn load(host: u8, rate: u32) -> Result<Measured> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{FIRST_PORT}"))?;
    let channel = endpoint.local_address(Some([127, 0, 0, host].into())).connect().await?;
    let start = Instant::now();
    let mut ticks = interval(Duration::from_secs(1) / rate);
    let mut puts = JoinSet::new();
    for number in 0..rate * ROUND_SECONDS {
        ticks.tick().await;
        let sent = Instant::now();
        let reply = call::<()>(channel.clone(), PUT, put(format!("/{host}/{number}"), 256));
        puts.spawn(async move { reply.await.ok().map(|()| sent.elapsed()) });
    }
    let latencies = puts.join_all().await.into_iter().flatten().collect();
    Ok(Measured { latencies, elapsed: start.elapsed() })
}

async fn measure_latency(program: &str) -> Result<()> {
    let cluster = Cluster::start(program, 0).await?;
    cluster.dkv(&format!("limit set address 127.0.0.2 --writes {LIMITED_RATE}"))?;
    let cases = [
        ("a client within its limit", 2, LIMITED_RATE),
        ("a flood with a limit", 2, FLOOD_RATE),
        ("a flood without a limit", 3, FLOOD_RATE),
    ];
    let mut results = cases.map(|_| (Measured::default(), Measured::default()));
    for round in 0..LATENCY_ROUNDS {
        eprint!("round {round} of {LATENCY_ROUNDS}\r");
        for ((_, host, rate), (noisy, neighbour)) in cases.into_iter().zip(&mut results) {
            let noise = spawn_blocking(move || load(host, rate));
            neighbour.add(spawn_blocking(|| load(1, NEIGHBOUR_RATE)).await??);
            noisy.add(noise.await??);
            sleep(Duration::from_millis(500)).await;
        }
    }
    let puts_at = |rate: u32| (rate * ROUND_SECONDS) as usize * LATENCY_ROUNDS;
    for ((name, _, rate), (noisy, neighbour)) in cases.into_iter().zip(results) {
        assert_eq!(neighbour.latencies.len(), puts_at(NEIGHBOUR_RATE), "a put has failed");
        let sent = puts_at(rate) as f64 / noisy.elapsed.as_secs_f64();
        let admitted = noisy.latencies.len() as f64 / noisy.elapsed.as_secs_f64();
        let title = format!("beside {name} ({sent:.0} puts/s sent, {admitted:.0} admitted)");
        report(&title, neighbour.latencies.into_iter());
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // cargo adds `--bench`.
    let arguments = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let program = arguments.first().ok_or("usage: limits DKV [OTHER_DKV]")?;
    // The latency comes first, because a disk may still be slow after the many writes of the other part.
    measure_latency(program).await?;
    measure_cpu(program, arguments.get(1)).await
}
