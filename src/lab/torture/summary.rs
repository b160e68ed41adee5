//! The result of a run in figures. Its serialization is the output of `dkv torture --json`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::lease_reads::LeaderReads;
use super::linked::LinkActivity;
use super::shards::ShardActivity;
use super::stores::StoreActivity;
use super::streams::Checked;
use super::takeover::TakeoverActivity;
use super::verdicts::VerdictActivity;
use super::{HISTORY, Options, REPORT, Run};
use crate::lab::bench::load::percentile_ms;
use crate::lab::proxy::udp::DatagramCounts;

/// A run with fewer answered operations is too short to support a claim.
const ANSWERED_MIN: usize = 1000;

/// The result of a run.
#[derive(Default, Serialize)]
pub(crate) struct Summary {
    pub(crate) seed: u64,
    pub(super) members: usize,
    pub(super) seconds: f64,
    pub(crate) interrupted: bool,
    pub(crate) answered: usize,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    pub(crate) per_second: f64,
    pub(crate) latency_ms: Latencies,
    checked: Checked,
    pub(crate) verdicts: VerdictActivity,
    /// `None` if the cluster is not sharded.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<ShardActivity>,
    /// `None` unless the run had linked clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<LinkActivity>,
    /// `None` unless the cluster took over from etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) takeover: Option<TakeoverActivity>,
    /// `None` unless lease reads were on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_reads: Option<LeaderReads>,
    /// The engines of the first members.
    pub(crate) engines: Vec<String>,
    /// `None` if all members were in memory.
    pub(crate) stores: Option<StoreActivity>,
    /// `None` unless the members used QUIC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) datagrams: Option<DatagramCounts>,
    /// How often each kind of fault was injected.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    skipped: Option<String>,
    pub(crate) findings: Vec<FindingSummary>,
    /// Whether the run had enough operations and faults for a bug to show.
    pub(super) enough: bool,
    /// The paths of the two files.
    history: String,
    pub(crate) report: String,
}

#[derive(Default, Serialize)]
pub(crate) struct Latencies {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    #[serde(skip)]
    pub(crate) max: f64,
}

#[derive(Serialize)]
pub(crate) struct FindingSummary {
    pub(crate) what: String,
    pub(crate) detail: String,
    /// The operations that prove the finding, by their `invoked` numbers in the history file.
    operations: Vec<u64>,
}

fn is_enough(answered: usize, faults: &BTreeMap<&'static str, u64>) -> bool {
    answered >= ANSWERED_MIN && !faults.is_empty()
}

impl Summary {
    pub(super) fn new(options: &Options, run: &Run) -> Summary {
        let seconds = &run.history.seconds;
        let mut latencies: Vec<_> = seconds.iter().flat_map(|second| &second.latencies).copied().collect();
        latencies.sort_unstable();
        let [p50, p99, max] = [500, 990, 1000].map(|permille| percentile_ms(&latencies, permille));
        let mut faults = BTreeMap::new();
        run.history.faults.iter().for_each(|fault| *faults.entry(fault.kind).or_default() += 1);
        let findings = run.findings.iter().map(|finding| FindingSummary {
            what: finding.what.clone(),
            detail: finding.detail.clone(),
            operations: finding.entries.iter().map(|at| run.history.entries[*at].operation.invoked).collect(),
        });
        Summary {
            seed: options.seed,
            members: options.members(),
            seconds: run.elapsed.as_secs_f64(),
            interrupted: run.is_interrupted,
            answered: latencies.len(),
            refused: seconds.iter().map(|second| u64::from(second.refused)).sum(),
            unknown: seconds.iter().map(|second| u64::from(second.unknown)).sum(),
            per_second: latencies.len() as f64 / run.elapsed.as_secs_f64().max(0.001),
            latency_ms: Latencies { p50, p99, max },
            checked: run.checked,
            verdicts: run.verdicts,
            shards: run.shards,
            links: run.links.clone(),
            takeover: run.takeover,
            leader_reads: run.leader_reads,
            engines: (0..options.nodes).map(|member| options.engines.of(member).to_string()).collect(),
            stores: run.stores,
            datagrams: run.datagrams,
            enough: is_enough(latencies.len(), &faults),
            faults,
            skipped: run.skipped.clone(),
            findings: findings.collect(),
            history: options.out.join(HISTORY).display().to_string(),
            report: options.out.join(REPORT).display().to_string(),
        }
    }

    /// What was checked, in figures.
    pub(crate) fn checked(&self) -> String {
        match (&self.shards, &self.links) {
            (Some(shards), _) => shards.to_string(),
            (_, Some(links)) => links.to_string(),
            _ => self.checked.to_string(),
        }
    }

    /// What a run without findings shows.
    pub(crate) fn clean_verdict(&self) -> String {
        if self.enough {
            return "no violation found".to_owned();
        }
        let answered = self.answered;
        let faults = self.faults.values().sum::<u64>();
        format!("no violation found, but {answered} operations and {faults} faults are too few to rely on")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_run_claims_nothing() {
        let verdict = |answered, faults: &[(&'static str, u64)]| {
            let faults = faults.iter().copied().collect();
            Summary { answered, enough: is_enough(answered, &faults), faults, ..Summary::default() }
                .clean_verdict()
        };
        assert_eq!(verdict(ANSWERED_MIN, &[("kill", 1)]), "no violation found");
        assert!(verdict(ANSWERED_MIN, &[]).contains("and 0 faults are too few"));
        assert!(
            verdict(3, &[("kill", 2)])
                .starts_with("no violation found, but 3 operations and 2 faults are too few")
        );
    }
}
