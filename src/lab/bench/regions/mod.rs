//! Measures dkv over three regions, whose distance is a delay in a proxy.
//!
//! [`stretched`] is one cluster over the regions, and [`linked`] is a cluster in each. [`latency`] compares them as
//! clients see them. [`lease`] measures what a read lease gains and costs. Each part checks its figures against
//! [`Target`]s.

pub(crate) mod latency;
mod lease;
mod linked;
mod stretched;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::cluster::{Cluster, System};
use super::progress::Progress;
use super::scratch::Scratch;
use super::{Error, Setup, interrupted};
use crate::cli::supervisor::ports::{self, MemberPorts};
use crate::lab::mesh::RoundTrips;

/// The leader of a stretched cluster is in the first region.
pub(crate) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// All keys have this prefix, which linked clusters replicate.
const PREFIX: &str = "/global/";

const VALUE_BYTES: usize = 256;

/// The first client port of the first cluster, if it is free, and the distance to that of the next cluster.
const FIRST_PORT: u16 = 25_079;
const CLUSTER_PORTS: u16 = 200;

/// How long clusters may take to reach a state that the benchmark waits for.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Latency with three voters in eu
    #[value(name = "3+0+0")]
    OneRegion,
    /// Latency with a voter in each region
    #[value(name = "1+1+1")]
    ThreeVoters,
    /// Latency with two voters in eu, two in us and one in ap
    #[value(name = "2+2+1")]
    FiveVoters,
    /// Latency with a linked cluster in each region
    Linked,
    /// A steady stream of lease reads at the leader of 1+1+1
    Lease,
    /// The time from killing the leader of 1+1+1 to the next commit, with and without a read lease
    Failover,
    /// The time from a put to its event in the other linked clusters
    Lag,
    /// The time until linked clusters have equal hashes after a partition
    Partition,
}

/// The sizes of a run.
pub(crate) struct Settings<'a> {
    pub(crate) setup: Setup<'a>,
    pub(crate) round_trips: &'a RoundTrips,
    /// The requests behind each median latency.
    pub(crate) samples: u16,
    /// The leaders to kill with a lease, and without one.
    pub(crate) rounds: u16,
    /// The puts per second in all linked clusters together.
    pub(crate) rate: u32,
    /// How long lease reads and lag are measured.
    pub(crate) duration: Duration,
    pub(crate) partition: Duration,
    /// The keys that are written during the partition.
    pub(crate) keys: u32,
}

/// The results of the parts that ran.
#[derive(Default, Serialize)]
pub(crate) struct Report {
    rtt_ms: BTreeMap<String, u64>,
    pub(crate) latency: Vec<latency::Row>,
    lease: Option<Summary>,
    failover: Option<lease::Failover>,
    lag: Option<linked::Lag>,
    partition: Option<linked::Partition>,
    pub(crate) targets: Vec<Target>,
}

/// A figure and its expected bound. The field names are released JSON keys.
#[derive(Serialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) measured_ms: f64,
    pub(crate) limit_ms: f64,
    pub(crate) met: bool,
    /// The conditions and related figures, for people.
    pub(crate) detail: String,
}

impl Target {
    fn new(name: impl Into<String>, measured_ms: f64, limit_ms: f64, detail: String) -> Target {
        Target { name: name.into(), measured_ms, limit_ms, met: measured_ms <= limit_ms, detail }
    }
}

/// The distribution of some times.
#[derive(Clone, Copy, Serialize)]
struct Summary {
    count: usize,
    p50_ms: f64,
    p99_ms: f64,
    mean_ms: f64,
    /// The standard error of the mean.
    error_ms: f64,
}

impl Summary {
    /// There must be at least one time.
    fn of(mut times: Vec<Duration>) -> Summary {
        times.sort();
        let count = times.len();
        let n = times.len() as f64;
        let [p50_ms, p99_ms] = [50, 99].map(|percent| millis(times[count * percent / 100]));
        let mean_ms = millis(times.iter().sum()) / n;
        let squares: f64 = times.iter().map(|time| (millis(*time) - mean_ms).powi(2)).sum();
        Summary { count, p50_ms, p99_ms, mean_ms, error_ms: (squares / (n - 1.0).max(1.0) / n).sqrt() }
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// What all parts share.
struct Lab<'a> {
    settings: &'a Settings<'a>,
    scratch: Scratch,
    progress: Progress,
}

impl Lab<'_> {
    fn round_trip(&self, a: usize, b: usize) -> Duration {
        self.settings.round_trips.between(a, b)
    }

    /// A cluster without members, and ports for them. Clusters that run together need different numbers.
    fn cluster(&self, number: u16, members: u16) -> Result<(Cluster, Vec<MemberPorts>), Error> {
        let directory = self.scratch.path.join(number.to_string());
        let ports = ports::assign(members, &[], FIRST_PORT + number * CLUSTER_PORTS)?;
        Ok((Cluster::empty(System::Dkv(self.settings.setup.engine), directory), ports))
    }

    async fn run(&self, parts: &[Part]) -> Result<Report, Error> {
        let mut report = Report { rtt_ms: self.settings.round_trips.all().collect(), ..Report::default() };
        for part in parts {
            match part {
                Part::OneRegion => latency::stretched(self, [3, 0, 0], &mut report).await?,
                Part::ThreeVoters => latency::stretched(self, [1, 1, 1], &mut report).await?,
                Part::FiveVoters => latency::stretched(self, [2, 2, 1], &mut report).await?,
                Part::Linked => latency::linked(self, &mut report).await?,
                Part::Lease => lease::reads(self, &mut report).await?,
                Part::Failover => lease::failover(self, &mut report).await?,
                Part::Lag => linked::lag(self, &mut report).await?,
                Part::Partition => linked::partition(self, &mut report).await?,
            }
        }
        Ok(report)
    }
}

/// Runs the parts in order, each on new clusters.
pub(crate) async fn run(settings: &Settings<'_>, parts: &[Part]) -> Result<Report, Error> {
    let interrupted = interrupted()?;
    let lab = Lab { settings, scratch: Scratch::create(settings.setup.data, 0)?, progress: Progress::new() };
    tokio::select! {
        // Ctrl-C reaches the members too, and their exits need no report.
        biased;
        () = interrupted => Err(Error::Interrupted),
        report = Box::pin(lab.run(parts)) => report,
    }
}
