//! Measures dkv beside etcd on slow disks and on a thin link.
//!
//! ```sh
//! cargo bench --profile dev --bench slow -- DKV disks link
//! cargo bench --profile dev --bench slow -- DKV link --runs 30
//! ```
//!
//! Each measurement starts three members on loopback. The benchmark runs in a network namespace of its own. It needs
//! root, and `etcd`, `etcdctl`, `strace`, `ip` and `tc` on the PATH. docs/internals/performance.md has the figures.

mod cluster;
mod disks;
mod link;
#[path = "../members.rs"]
mod members;

/// The HTTP client of the tests.
#[path = "../../it/kit"]
mod kit {
    #[expect(dead_code, reason = "the benchmark sends only one kind of request")]
    pub(crate) mod http;

    mod wait {
        /// How long a client waits for a response.
        pub(super) const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
    }
}

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use clap::{Parser, ValueEnum};

use self::cluster::{Cluster, in_parallel, run};
use self::link::Outcome;
use self::members::{LARGE_QUOTA, Result};

/// This variable is set once the benchmark runs in its own network namespace.
const OWN_NETWORK: &str = "SLOW_BENCH_OWN_NETWORK";

const SYNC_TIMES: [Duration; 3] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

/// Measures dkv beside etcd on slow disks and on a thin link.
#[derive(Parser)]
struct Options {
    /// A release build.
    dkv: String,
    #[arg(required = true)]
    parts: Vec<Part>,
    /// The length of a run on slow disks or the thin link.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How often dkv runs on the thin link. etcd runs once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// How many of those runs go at once. Each has its own link, but they share the processors and the disk.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    jobs: u16,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    Disks,
    Link,
    /// One run of dkv for `link`, which prints its result as JSON.
    #[value(hide = true)]
    LinkRun,
}

impl Options {
    /// Starts a cluster of etcd if `system` is "etcd", and else of dkv.
    fn start(&self, system: &str) -> Result<Cluster> {
        match system {
            "etcd" => Cluster::start("etcd", LARGE_QUOTA),
            _ => Cluster::start(&self.dkv, "serve"),
        }
    }

    /// Runs dkv on the thin link in another process, which has its own network namespace.
    fn run_on_link(&self, number: u16) -> Result<Outcome> {
        let mut child = Command::new(env::current_exe()?);
        child.args([&self.dkv, "link-run", "--seconds", &self.seconds.to_string()]);
        let output = child.env_remove(OWN_NETWORK).stderr(Stdio::inherit()).output()?;
        if !output.status.success() {
            return Err(format!("run {number} has ended with {}", output.status).into());
        }
        let outcome = serde_json::from_slice(&output.stdout)?;
        println!("40 Mbit/s, dkv, run {number}: {outcome}");
        Ok(outcome)
    }

    fn repeat_on_link(&self) -> Result<Vec<Outcome>> {
        let jobs = in_parallel(self.jobs, |job| {
            let numbers = (job + 1..=self.runs).step_by(self.jobs.into());
            Vec::from_iter(numbers.map(|number| self.run_on_link(number)))
        });
        jobs.into_iter().flatten().collect()
    }

    fn measure(&self, part: Part) -> Result<()> {
        let length = Duration::from_secs(self.seconds);
        match part {
            Part::Disks => {
                for sync_time in SYNC_TIMES {
                    for system in ["dkv", "etcd"] {
                        let result = disks::measure(self.start(system)?, sync_time, length)?;
                        println!("syncs of {} s, {system}: {result}", sync_time.as_secs_f64());
                    }
                }
            }
            Part::Link => {
                let runs = self.repeat_on_link()?;
                println!("40 Mbit/s, dkv, {} runs: {}", runs.len(), link::summary(&runs));
                println!("40 Mbit/s, etcd: {}", link::measure(self.start("etcd")?, length)?);
            }
            Part::LinkRun => {
                let outcome = link::measure(self.start("dkv")?, length)?;
                println!("{}", serde_json::to_string(&outcome)?);
            }
        }
        Ok(())
    }
}

/// Replaces this process with one in a new network namespace, so that the thin link slows no other program.
fn enter_own_network() -> Result<()> {
    let mut unshare = Command::new("unshare");
    unshare.arg("--net").arg(env::current_exe()?).args(env::args_os().skip(1));
    unshare.env(OWN_NETWORK, "1");
    // Cargo sets this for the checkers. The members would inherit it, and large pages would raise their memory use.
    unshare.env_remove("MIMALLOC_ALLOW_LARGE_OS_PAGES");
    Err(format!("cannot run unshare: {}", unshare.exec()).into())
}

fn measure_all(options: &Options) -> Result<()> {
    if env::var_os(OWN_NETWORK).is_none() {
        return enter_own_network();
    }
    run("ip", "link set lo up mtu 1500")?;
    options.parts.iter().try_for_each(|&part| options.measure(part))
}

fn main() -> ExitCode {
    // Cargo adds the flag `--bench`.
    let options = Options::parse_from(env::args().filter(|argument| argument != "--bench"));
    match measure_all(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}
