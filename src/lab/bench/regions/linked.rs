//! A cluster of three members in each region, all linked: their lag under load, and their recovery from a partition.

use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::Streaming;
use tonic::transport::Channel;

use super::latency::put;
use super::{Lab, PREFIX, REGIONS, Report, Summary, TIMEOUT, Target, millis};
use crate::lab::bench::cluster::{Cluster, MEMBERS};
use crate::lab::bench::{Error, join, next};
use crate::lab::mesh::{Mesh, Region};
use crate::server::client::{call_bidirectional, prefix_range};
use crate::server::proto::watch_request::RequestUnion;
use crate::server::proto::{WatchCreateRequest, WatchRequest, WatchResponse, method};

/// With this many puts in flight, the load falls below its rate.
const IN_FLIGHT_MAX: usize = 512;

/// A target is missed if the load reached less than this share of its rate.
const RATE_SHARE_MIN: f64 = 0.95;

/// By how much the lag may exceed the round trip.
const LAG_MARGIN_MS: f64 = 100.0;

const RECOVERY_LIMIT_MS: f64 = 5000.0;

pub(super) struct Linked {
    clusters: Vec<Cluster>,
    /// A connection to the leader of each region.
    pub(super) clients: Vec<Channel>,
    mesh: Mesh,
}

impl Linked {
    /// Returns when a write from each region has reached the others.
    pub(super) async fn start(lab: &Lab<'_>) -> Result<Linked, Error> {
        lab.progress.show(format_args!("linking three clusters"));
        let mut clusters = Vec::new();
        let mut regions = Vec::new();
        let mut clients = Vec::new();
        for (number, name) in (0..).zip(REGIONS) {
            let (mut cluster, ports) = lab.cluster(number, MEMBERS)?;
            for member in &ports {
                cluster.add(member, &ports, &["--initial-cluster-token", name])?;
            }
            regions.push(Region { name: name.to_owned(), addresses: cluster.endpoints().endpoints });
            clusters.push(cluster);
        }
        for cluster in &mut clusters {
            let leader = cluster.wait_for_leader().await?;
            clients.push(cluster.connect(leader).await?);
        }
        let mesh = Mesh::start(regions, &|a, b| lab.round_trip(a, b)).await?;
        mesh.link(&[PREFIX.to_owned()], TIMEOUT).await?;
        for (client, name) in clients.iter().zip(REGIONS) {
            put(client.clone(), format!("{PREFIX}{name}").into_bytes(), Vec::new()).await?;
        }
        mesh.converge(TIMEOUT).await?;
        Ok(Linked { clusters, clients, mesh })
    }

    pub(super) async fn stop(self) {
        for cluster in self.clusters {
            cluster.stop().await;
        }
    }
}

/// Puts at a fixed rate, which go to the regions in turn. Each value begins with the number of its put.
#[derive(Clone, Copy)]
struct Schedule {
    start: Instant,
    rate: u32,
    puts: u32,
}

impl Schedule {
    fn new(rate: u32, duration: Duration) -> Schedule {
        Schedule { start: Instant::now(), rate, puts: rate * duration.as_secs() as u32 }
    }

    fn due(self, number: u32) -> Instant {
        self.start + Duration::from_secs(number.into()) / self.rate
    }

    fn region(number: u32) -> usize {
        number as usize % REGIONS.len()
    }

    /// Makes the puts to this many keys, and returns the rate that it reached.
    async fn write(self, lab: &Lab<'_>, clients: &[Channel], keys: u32, part: &str) -> Result<f64, Error> {
        let mut puts = JoinSet::new();
        for number in 0..self.puts {
            if number % self.rate == 0 {
                lab.progress.show(format_args!("{part}: {number} of {} puts", self.puts));
            }
            if puts.len() == IN_FLIGHT_MAX
                && let Some(put) = puts.join_next().await
            {
                put.expect("a put does not panic")?;
            }
            sleep_until(self.due(number)).await;
            let key = format!("{PREFIX}{:08}", number % keys).into_bytes();
            puts.spawn(put(clients[Schedule::region(number)].clone(), key, number.to_le_bytes().to_vec()));
        }
        join(puts).await?;
        sleep_until(self.due(self.puts)).await;
        Ok(f64::from(self.puts) / self.start.elapsed().as_secs_f64())
    }

    /// Waits for the event of every put. Returns the times since the puts were due, by the region that made them.
    async fn observe(self, mut events: Streaming<WatchResponse>) -> Result<[Vec<Duration>; 3], Error> {
        let mut lags = REGIONS.map(|_| Vec::new());
        while lags.iter().map(Vec::len).sum::<usize>() < self.puts as usize {
            let response = next(&mut events).await?;
            if response.canceled {
                return Err(Error::WatchCanceled { reason: response.cancel_reason });
            }
            let values = response.events.iter().filter_map(|event| event.kv.as_ref()?.value.first_chunk());
            for number in values.copied().map(u32::from_le_bytes) {
                lags[Schedule::region(number)].push(self.due(number).elapsed());
            }
        }
        Ok(lags)
    }

    /// A target that also requires the load to have kept its rate.
    fn qualify(self, target: Target, per_second: f64) -> Target {
        let detail = format!("{}; {per_second:.0} of {} puts/s", target.detail, self.rate);
        Target { met: target.met && per_second >= RATE_SHARE_MIN * f64::from(self.rate), detail, ..target }
    }
}

/// Watches the prefix, and waits until the watcher exists.
async fn watch(client: &Channel) -> Result<Streaming<WatchResponse>, Error> {
    let (key, range_end) = prefix_range(PREFIX.as_bytes());
    let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let request =
        tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut events = call_bidirectional(client.clone(), method::watch::WATCH, request).await?;
    next(&mut events).await?;
    Ok(events)
}

#[derive(Serialize)]
pub(super) struct Lag {
    puts_per_second: f64,
    links: Vec<LinkLag>,
}

#[derive(Serialize)]
struct LinkLag {
    from: &'static str,
    to: &'static str,
    #[serde(flatten)]
    lag: Summary,
}

/// The lag runs from the time at which a put is due to its event in another region, so it includes both commits.
pub(super) async fn lag(lab: &Lab<'_>, report: &mut Report) -> Result<(), Error> {
    let linked = Linked::start(lab).await?;
    let clients = &linked.clients;
    let eu = watch(&clients[0]).await?;
    let us = watch(&clients[1]).await?;
    let ap = watch(&clients[2]).await?;
    let load = Schedule::new(lab.settings.rate, lab.settings.duration);
    // A link skips a value that was overwritten, so each put has its own key.
    let write = load.write(lab, clients, load.puts, "lag");
    let (puts_per_second, eu, us, ap) =
        tokio::try_join!(write, load.observe(eu), load.observe(us), load.observe(ap))?;
    linked.stop().await;
    let mut links = Vec::new();
    for (to, lags) in [eu, us, ap].into_iter().enumerate() {
        for (from, times) in lags.into_iter().enumerate().filter(|(from, _)| *from != to) {
            let limit_ms = millis(lab.round_trip(from, to)) + LAG_MARGIN_MS;
            let from = REGIONS[from];
            let to = REGIONS[to];
            let lag = Summary::of(times);
            let detail = format!("median {:.0} ms", lag.p50_ms);
            let target = Target::new(format!("lag from {from} to {to}, p99"), lag.p99_ms, limit_ms, detail);
            report.targets.push(load.qualify(target, puts_per_second));
            links.push(LinkLag { from, to, lag });
        }
    }
    report.lag = Some(Lag { puts_per_second, links });
    Ok(())
}

#[derive(Serialize)]
pub(super) struct Partition {
    seconds: f64,
    keys: u32,
    puts_per_second: f64,
    equal_hashes_ms: f64,
}

/// Cuts all links while all regions write. The clock runs from the end of the cut and of the puts.
pub(super) async fn partition(lab: &Lab<'_>, report: &mut Report) -> Result<(), Error> {
    let linked = Linked::start(lab).await?;
    (0..REGIONS.len()).for_each(|region| linked.mesh.isolate(region));
    let load = Schedule::new(lab.settings.rate, lab.settings.partition);
    let keys = lab.settings.keys.min(load.puts);
    let puts_per_second = load.write(lab, &linked.clients, keys, "partition").await?;
    let mut hashes = linked.mesh.hashes().await?;
    hashes.dedup();
    if hashes.len() < REGIONS.len() {
        let expected = REGIONS.len() as u64;
        let actual = hashes.len() as u64;
        return Err(Error::Count { what: "different hashes during the partition", expected, actual });
    }
    let seconds = load.start.elapsed().as_secs_f64();
    lab.progress.show(format_args!("partition: waiting for equal hashes"));
    linked.mesh.heal();
    let equal_hashes_ms = millis(linked.mesh.converge(TIMEOUT).await?);
    linked.stop().await;
    let detail = format!("after a partition of {seconds:.0} s, {keys} keys");
    let target = Target::new("equal hashes", equal_hashes_ms, RECOVERY_LIMIT_MS, detail);
    report.targets.push(load.qualify(target, puts_per_second));
    report.partition = Some(Partition { seconds, keys, puts_per_second, equal_hashes_ms });
    Ok(())
}
