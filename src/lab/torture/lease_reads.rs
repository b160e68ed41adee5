//! `--read-lease`: measures how many of the leaders' reads the lease serves.
//!
//! The linearizability check finds stale reads, but it says nothing about a lease that was hardly used. A member's
//! counters restart with its process and include its reads as a follower, so they are sampled throughout the run.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Finding;
use crate::lab::metrics::Scraper;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The linearizable reads at leaders, by how they were served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct LeaderReads {
    lease: u64,
    quorum: u64,
}

/// The metrics of one process at one time.
#[derive(Clone, Copy)]
struct Sample {
    is_leader: bool,
    lease: u64,
    quorum: u64,
}

impl Sample {
    fn parse(metrics: &str) -> Option<Sample> {
        let value = |name: &str| {
            metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<u64>().ok())
        };
        Some(Sample {
            is_leader: value("etcd_server_is_leader")? == 1,
            lease: value("dkv_lease_reads_total")?,
            quorum: value("dkv_quorum_reads_total")?,
        })
    }
}

impl LeaderReads {
    /// Adds the reads between two samples if the member led in either one. Some reads as a follower therefore count
    /// against the lease.
    fn add(&mut self, before: Sample, after: Sample) {
        if before.is_leader || after.is_leader {
            self.lease += after.lease.saturating_sub(before.lease);
            self.quorum += after.quorum.saturating_sub(before.quorum);
        }
    }

    pub(super) fn check_enough(&self) -> Option<Finding> {
        let detail = format!("{self}, but more than half must be");
        (self.lease <= self.quorum).then(|| Finding::new("the lease served too few reads", detail))
    }
}

impl fmt::Display for LeaderReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lease = self.lease;
        let all = self.lease + self.quorum;
        let percent = 100.0 * lease as f64 / all.max(1) as f64;
        write!(f, "{lease} of the leaders' {all} reads ({percent:.1} %) were served from the lease")
    }
}

/// Samples the metrics of all members until it is dropped.
pub(super) struct Sampler {
    reads: watch::Sender<LeaderReads>,
    _tasks: JoinSet<()>,
}

impl Sampler {
    pub(super) fn start(addresses: &[String]) -> Sampler {
        let reads = watch::Sender::default();
        let tasks = addresses.iter().map(|address| sample_slot(address.clone(), reads.clone())).collect();
        Sampler { reads, _tasks: tasks }
    }

    pub(super) fn finish(self) -> LeaderReads {
        *self.reads.borrow()
    }
}

async fn sample_slot(address: String, reads: watch::Sender<LeaderReads>) {
    loop {
        sample_process(&address, &reads).await;
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Samples over one connection until it fails. All samples therefore come from the same process.
async fn sample_process(address: &str, reads: &watch::Sender<LeaderReads>) -> Option<()> {
    let mut scraper = Scraper::connect(address).await.ok()?;
    let mut previous = None;
    loop {
        let metrics = scraper.scrape().await.ok()?;
        let sample = Sample::parse(&metrics)?;
        if let Some(before) = previous.replace(sample) {
            reads.send_modify(|reads| reads.add(before, sample));
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_count_only_around_a_leadership() {
        let samples = [(false, 0, 0), (false, 0, 100), (true, 5, 102), (false, 9, 103), (false, 9, 200)]
            .map(|(is_leader, lease, quorum)| Sample { is_leader, lease, quorum });
        let mut reads = LeaderReads::default();
        samples.windows(2).for_each(|pair| reads.add(pair[0], pair[1]));
        assert_eq!(reads.to_string(), "9 of the leaders' 12 reads (75.0 %) were served from the lease");
    }

    #[test]
    fn the_lease_must_serve_more_than_half() {
        let passes = |lease, quorum| LeaderReads { lease, quorum }.check_enough().is_none();
        assert_eq!([passes(0, 0), passes(5, 5), passes(6, 5)], [false, false, true]);
    }
}
