//! Measures the CPU time that a cluster spends on leases that are kept alive.
//!
//! Each lease is renewed three times per TTL, as etcd's client does. The renewals are spread evenly over time, and over
//! streams to all members.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

use super::cluster::{Cluster, MEMBERS};
use super::side_by_side::{self, SideBySide};
use super::{Error, Setup, join, request};
use crate::server::client::call_bidirectional;
use crate::server::proto::counting::Skipped;
use crate::server::proto::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, method};

/// The leases to keep alive.
#[derive(Clone, Copy)]
pub(crate) struct Leases {
    pub(crate) leases: u32,
    pub(crate) streams: u16,
    pub(crate) ttl_seconds: u16,
    pub(crate) duration: Duration,
}

#[derive(Serialize)]
pub(crate) struct Upkeep {
    pub(crate) renewals_per_second: f64,
    /// The CPU time of all members, in percent of one core.
    pub(crate) cpu_percent: f64,
}

#[derive(Default)]
struct Counters {
    granted: AtomicU64,
    renewed: AtomicU64,
}

/// Grants the leases of one stream in a first round, and renews them in all later rounds. Ends only with an error.
async fn keep_alive(
    channel: Channel,
    load: Leases,
    stream: u32,
    counters: Arc<Counters>,
) -> Result<(), Error> {
    let ids: Vec<i64> = (stream + 1..=load.leases).step_by(load.streams.into()).map(i64::from).collect();
    let round = Duration::from_secs(load.ttl_seconds.into()) / 3;
    let mut ticks = interval_at(Instant::now() + round * stream / load.leases, round / ids.len() as u32);
    let (requests, queued) = unbounded_channel();
    let send = async {
        for &id in &ids {
            ticks.tick().await;
            let grant = LeaseGrantRequest { id, ttl: load.ttl_seconds.into() };
            request::<_, Skipped>(&channel, method::lease::LEASE_GRANT, grant).await?;
            counters.granted.fetch_add(1, Ordering::Relaxed);
        }
        for &id in ids.iter().cycle() {
            ticks.tick().await;
            // If the stream has ended, `receive` reports why.
            requests.send(LeaseKeepAliveRequest { id }).ok();
        }
        Ok(())
    };
    let receive = async {
        let method = method::lease::LEASE_KEEP_ALIVE;
        let queued = UnboundedReceiverStream::new(queued);
        let mut responses = call_bidirectional(channel.clone(), method, queued).await?;
        while let Some(LeaseKeepAliveResponse { ttl, .. }) = responses.message().await? {
            if ttl <= 0 {
                return Err(Error::LeaseExpired);
            }
            counters.renewed.fetch_add(1, Ordering::Relaxed);
        }
        Err(Error::StreamEnded)
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

async fn measure(cluster: &Cluster, load: Leases, counters: &Counters) -> Result<Upkeep, Error> {
    while counters.granted.load(Ordering::Relaxed) < load.leases.into() {
        sleep(Duration::from_millis(100)).await;
    }
    // Slow grants delay the first renewals, which then come in a burst.
    sleep(Duration::from_secs(1)).await;
    let cpu =
        || (0..MEMBERS.into()).map(|member| Ok(cluster.usage(member)?.cpu)).sum::<Result<Duration, Error>>();
    let start = Instant::now();
    let cpu_before = cpu()?;
    let renewed_before = counters.renewed.load(Ordering::Relaxed);
    sleep(load.duration).await;
    let seconds = start.elapsed().as_secs_f64();
    Ok(Upkeep {
        renewals_per_second: (counters.renewed.load(Ordering::Relaxed) - renewed_before) as f64 / seconds,
        cpu_percent: 100.0 * cpu()?.saturating_sub(cpu_before).as_secs_f64() / seconds,
    })
}

/// Fails if a lease expires.
pub(crate) async fn run(setup: Setup<'_>, load: Leases) -> Result<SideBySide<Upkeep>, Error> {
    side_by_side::run(setup, async |cluster| {
        let counters = Arc::new(Counters::default());
        let mut streams = JoinSet::new();
        for stream in 0..load.leases.min(load.streams.into()) {
            let channel = cluster.connect(stream as usize % usize::from(MEMBERS)).await?;
            streams.spawn(keep_alive(channel, load, stream, Arc::clone(&counters)));
        }
        tokio::select! {
            upkeep = measure(cluster, load, &counters) => upkeep,
            Err(error) = join(streams) => Err(error),
        }
    })
    .await
}
