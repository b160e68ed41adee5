//! Runs the same loads against three etcd members and three dkv members per engine, on the same machine and disk.
//!
//! Each load gets new clusters, which take turns in rounds. Members and clients share the machine, so the members' CPU
//! time per request says more than the throughput. The fsync latency shows whether the disk really syncs.

mod generator;
mod kubernetes;
mod plan;
mod results;
mod turn;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::sleep;

pub(crate) use self::plan::Name;
use self::plan::Plan;
pub(crate) use self::results::{Comparison, Idle, Row, Spreads, Summary};
use super::cluster::{Cluster, MEMBERS, System, wait_for_history};
use super::progress::Progress;
use super::rounds::{Spread, order};
use super::usage::MIB;
use super::{Error, interrupted, keys};
use crate::cli::up::data_directory;
use crate::server::node::EngineKind;

/// The first member's client port, if it is free.
const FIRST_PORT: u16 = 27_600;

/// etcd keeps all history, and large values would fill its default quota of 2 GiB. dkv compacts before its quota.
const ETCD_QUOTA_BYTES: u64 = 64 << 30;

/// The next round gets new clusters if a store has grown beyond this.
const STORE_BYTES_MAX: i64 = 1 << 30;

/// How long the members get for their background work after the fill.
const FILL_SETTLE_MAX: Duration = Duration::from_secs(30);

/// What is compared.
pub(crate) struct Settings<'a> {
    pub(crate) data: Option<&'a Path>,
    /// Each engine gets its own cluster.
    pub(crate) engines: &'a [EngineKind],
    /// Another dkv program, which gets a cluster for each engine too.
    pub(crate) baseline: Option<&'a Path>,
    pub(crate) loads: &'a [Name],
    pub(crate) rounds: u16,
    /// The duration of each load against each cluster in each round.
    pub(crate) duration: Duration,
    pub(crate) value_bytes: u32,
    pub(crate) keys: u64,
    /// The puts per second of the open loop.
    pub(crate) rate: u32,
    pub(crate) threads: Option<u16>,
}

/// Runs each load against each system. Fails if a request fails.
pub(crate) async fn run(settings: &Settings<'_>) -> Result<Comparison, Error> {
    let interrupted = interrupted()?;
    let mut systems = vec![System::Etcd];
    for &engine in settings.engines {
        if !systems.contains(&System::Dkv(engine)) {
            systems.push(System::Dkv(engine));
            systems.extend(settings.baseline.map(|_| System::Baseline(engine)));
        }
    }
    let data = data_directory(settings.data)?;
    let bench = Bench { settings, systems, data, etcd_version: String::new(), progress: Progress::new() };
    tokio::select! {
        biased;
        () = interrupted => Err(Error::Interrupted),
        result = bench.run() => result,
    }
}

struct Bench<'a> {
    settings: &'a Settings<'a>,
    /// etcd, and then dkv and the baseline on each engine.
    systems: Vec<System>,
    data: PathBuf,
    etcd_version: String,
    progress: Progress,
}

impl Bench<'_> {
    async fn run(mut self) -> Result<Comparison, Error> {
        let Settings { loads: names, rounds, threads, .. } = *self.settings;
        let sync_ms =
            sync_ms(&self.data).map_err(|source| Error::Sync { path: self.data.clone(), source })?;
        let mut loads = Vec::new();
        let mut idle = Vec::new();
        for (number, &name) in (1..).zip(names) {
            let plan = Plan::new(name, self.settings);
            let title = plan.as_ref().map_or("idle", |plan| &plan.title);
            let step = format!("load {number} of {} ({title})", names.len());
            self.progress.show(format_args!("{step}: starting"));
            match plan {
                Some(plan) => loads.extend(self.load(&plan, &step).await?),
                None => idle = self.idle(&step).await?,
            }
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Comparison { etcd_version: self.etcd_version, sync_ms, cores, threads, rounds, loads, idle })
    }

    fn flags(&self, system: System) -> Vec<String> {
        let threads = self.settings.threads.map(|threads| format!("--threads={threads}")).into_iter();
        match system {
            System::Etcd => vec![format!("--quota-backend-bytes={ETCD_QUOTA_BYTES}")],
            System::Floor => {
                threads.chain([format!("--value-bytes={}", self.settings.value_bytes)]).collect()
            }
            _ => threads.collect(),
        }
    }

    /// Starts a cluster of each system, writes the keys of the plan, and waits until all members are idle.
    async fn start(&mut self, systems: &[System], plan: Option<&Plan>) -> Result<Vec<Cluster>, Error> {
        let mut clusters = Vec::new();
        let is_tls = plan.is_some_and(|plan| plan.is_tls);
        for (&system, port) in systems.iter().zip((FIRST_PORT..).step_by(100)) {
            let program = self.settings.baseline.filter(|_| matches!(system, System::Baseline(_)));
            clusters.push(Cluster::start_with(
                system,
                program,
                &self.data,
                port,
                is_tls,
                &self.flags(system),
            )?);
        }
        for cluster in &mut clusters {
            if cluster.system == System::Floor {
                cluster.wait_for_ports().await?;
                continue;
            }
            cluster.wait_for_leader().await?;
            for member in 0..MEMBERS.into() {
                wait_for_history(&cluster.connect(member).await?).await?;
            }
            if let Some(plan) = plan {
                let filled = keys::fill(cluster, plan.filled_keys(), plan.value_bytes).await;
                filled.map_err(failed(cluster.system, plan))?;
            }
        }
        self.etcd_version = clusters[0].status(0).await?.version;
        for cluster in &clusters {
            turn::settle(cluster, FILL_SETTLE_MAX).await?;
        }
        Ok(clusters)
    }

    /// Returns a row for each engine.
    async fn load(&mut self, plan: &Plan, step: &str) -> Result<Vec<Row>, Error> {
        let Settings { rounds, duration, .. } = *self.settings;
        let filled = plan.filled_keys();
        let keys = plan.keys;
        if u64::from(filled) < keys {
            self.progress.suspend(|| eprintln!("dkv: {step} starts with only {filled} of its {keys} keys"));
        }
        let mut systems = self.systems.clone();
        systems.extend(matches!(plan.name, Name::Sget | Name::SgetOwn).then_some(System::Floor));
        let mut results = vec![Vec::new(); systems.len()];
        let mut clusters = Vec::new();
        for round in 1..=rounds {
            if clusters.is_empty() {
                clusters = self.start(&systems, Some(plan)).await?;
            }
            let mut is_reused = round < rounds;
            for position in order(round, systems.len()) {
                let system = systems[position];
                let cluster = &mut clusters[position];
                self.progress.show(format_args!("{step}: round {round} of {rounds}, {system}"));
                let result = turn::run(plan, cluster, round, duration).await.map_err(failed(system, plan))?;
                if !result.settled {
                    // Its background work would slow the next system down.
                    cluster.kill_all().await;
                    is_reused = false;
                } else if system != System::Floor {
                    is_reused &= cluster.status(0).await?.db_size <= STORE_BYTES_MAX;
                }
                results[position].push(result);
            }
            if !is_reused {
                for cluster in clusters.drain(..) {
                    cluster.stop().await;
                }
            }
        }
        let of = |system| systems.iter().position(|other| *other == system).map(|at| results[at].as_slice());
        let rows = systems.iter().zip(&results).filter_map(|(system, dkv)| match system {
            System::Dkv(engine) => Some(Row::new(
                plan,
                *engine,
                dkv,
                &results[0],
                of(System::Floor),
                of(System::Baseline(*engine)),
            )),
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Measures all systems at once, because idle clusters do not compete.
    async fn idle(&mut self, step: &str) -> Result<Vec<Idle>, Error> {
        let Settings { rounds, duration, .. } = *self.settings;
        let clusters = self.start(&self.systems.clone(), None).await?;
        let mut results = vec![(Vec::new(), Vec::new()); clusters.len()];
        for round in 1..=rounds {
            self.progress.show(format_args!("{step}: round {round} of {rounds}"));
            let begin = Instant::now();
            let before = Vec::from_iter(clusters.iter().map(turn::usages));
            sleep(duration).await;
            for ((cluster, before), (memory, cpu)) in clusters.iter().zip(before).zip(&mut results) {
                let after = turn::usages(cluster)?;
                let elapsed = begin.elapsed();
                let times = after.iter().zip(before?).map(|(after, before)| after.cpu - before.cpu);
                cpu.push(100.0 * times.max().unwrap_or_default().div_duration_f64(elapsed));
                memory.push(Spread::of(after.iter().map(|usage| usage.resident_bytes as f64 / MIB)).max);
            }
        }
        let mut rows = Vec::new();
        for (cluster, (memory, cpu)) in clusters.into_iter().zip(results) {
            let system = cluster.system.to_string();
            rows.push(Idle { system, resident_mib: Spread::of(memory), cpu_percent: Spread::of(cpu) });
            cluster.stop().await;
        }
        Ok(rows)
    }
}

fn failed(system: System, plan: &Plan) -> impl FnOnce(Error) -> Error {
    move |error| Error::Comparison { system, load: plan.title.clone(), source: error.into() }
}

/// The median latency of a small write and its fsync.
fn sync_ms(data: &Path) -> io::Result<f64> {
    fs::create_dir_all(data)?;
    let path = data.join(format!("bench-sync-{}", std::process::id()));
    let mut file = File::create_new(&path)?;
    let mut times = Vec::new();
    for _ in 0..101 {
        let begin = Instant::now();
        file.write_all(&[0; 512])?;
        file.sync_data()?;
        times.push(begin.elapsed());
    }
    fs::remove_file(path)?;
    times.sort_unstable();
    Ok(times[times.len() / 2].as_secs_f64() * 1e3)
}
