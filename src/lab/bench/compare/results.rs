//! The results of the comparison, as medians and ratios over the rounds. The field names are the JSON keys.

use serde::Serialize;

use super::plan::{Name, Plan};
use crate::lab::bench::load::{Connections, Measurement};
use crate::lab::bench::rounds::Spread;
use crate::server::node::EngineKind;

#[derive(Serialize)]
pub(crate) struct Comparison {
    pub(crate) etcd_version: String,
    /// The median latency of an fsync.
    pub(crate) sync_ms: f64,
    pub(crate) cores: usize,
    pub(crate) threads: Option<u16>,
    pub(crate) rounds: u16,
    pub(crate) loads: Vec<Row>,
    pub(crate) idle: Vec<Idle>,
}

/// An empty cluster without clients. Each figure is that of the member that uses the most.
#[derive(Serialize)]
pub(crate) struct Idle {
    pub(crate) system: String,
    pub(crate) resident_mib: Spread,
    /// In percent of one core.
    pub(crate) cpu_percent: Spread,
}

/// The results of one load on one engine.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) name: Name,
    pub(crate) load: String,
    pub(crate) engine: String,
    clients: u16,
    connections: Connections,
    keys: u64,
    filled_keys: u32,
    value_bytes: u32,
    pub(crate) dkv: Summary,
    pub(crate) etcd: Summary,
    pub(crate) floor: Option<Summary>,
    pub(crate) baseline: Option<Summary>,
    /// dkv's median throughput divided by etcd's.
    ratio: f64,
    /// Ratios that are above 1 where dkv is better: dkv's throughput over etcd's, and etcd's costs over dkv's.
    pub(crate) advantage: Spreads,
    /// The same ratios against the baseline.
    pub(crate) gain: Option<Spreads>,
    /// dkv's CPU time per request divided by the floor's.
    pub(crate) cpu_over_floor: Option<Spread>,
}

/// What one system did in one round.
#[derive(Clone, Serialize)]
pub(crate) struct Round {
    #[serde(flatten)]
    pub(super) measurement: Measurement,
    /// The CPU time of all members per request.
    pub(super) cpu_micros: f64,
    /// The context switches of all members per request.
    pub(crate) switches: Option<f64>,
    /// The TCP segments per request, of all processes on the machine.
    pub(crate) packets: Option<f64>,
    /// The syncs of all members' logs per request.
    pub(crate) log_syncs: Option<f64>,
    /// The peak resident memory of the largest member since its start.
    pub(crate) peak_mib: f64,
    /// The share of consensus and peers in the CPU time of dkv's leader.
    pub(crate) consensus_percent: Option<f64>,
    /// Whether the members finished their background work. Otherwise `cpu_micros` lacks the rest of it.
    pub(crate) settled: bool,
}

/// What one system did in all rounds.
#[derive(Serialize)]
pub(crate) struct Summary {
    /// Medians, except that the memory is the highest.
    #[serde(flatten)]
    pub(crate) overall: Round,
    pub(crate) spread: Spreads,
    rounds: Vec<Round>,
}

#[derive(Serialize)]
pub(crate) struct Spreads {
    pub(crate) per_second: Spread,
    pub(crate) p50_ms: Spread,
    pub(crate) p99_ms: Spread,
    pub(crate) cpu_micros: Spread,
}

impl Spreads {
    /// The ratios of two systems, which are above 1 where `dkv` is better.
    fn of_advantage(dkv: &[Round], other: &[Round]) -> Spreads {
        Spreads {
            per_second: Spread::of_ratios(dkv, other, |round| round.measurement.per_second),
            p50_ms: Spread::of_ratios(other, dkv, |round| round.measurement.p50_ms),
            p99_ms: Spread::of_ratios(other, dkv, |round| round.measurement.p99_ms),
            cpu_micros: Spread::of_ratios(other, dkv, |round| round.cpu_micros),
        }
    }
}

impl Summary {
    fn new(rounds: &[Round]) -> Summary {
        let of = |figure: fn(&Round) -> f64| Spread::of(rounds.iter().map(figure));
        let spread = Spreads {
            per_second: of(|round| round.measurement.per_second),
            p50_ms: of(|round| round.measurement.p50_ms),
            p99_ms: of(|round| round.measurement.p99_ms),
            cpu_micros: of(|round| round.cpu_micros),
        };
        let median = |figure: fn(&Round) -> Option<f64>| {
            rounds.iter().map(figure).collect::<Option<Vec<_>>>().map(|values| Spread::of(values).median)
        };
        let overall = Round {
            measurement: Measurement::median(&Vec::from_iter(rounds.iter().map(|round| &round.measurement))),
            cpu_micros: spread.cpu_micros.median,
            peak_mib: of(|round| round.peak_mib).max,
            switches: median(|round| round.switches),
            packets: median(|round| round.packets),
            log_syncs: median(|round| round.log_syncs),
            consensus_percent: median(|round| round.consensus_percent),
            settled: rounds.iter().all(|round| round.settled),
        };
        Summary { overall, spread, rounds: rounds.to_vec() }
    }
}

impl Row {
    pub(super) fn new(
        plan: &Plan,
        engine: EngineKind,
        dkv: &[Round],
        etcd: &[Round],
        floor: Option<&[Round]>,
        baseline: Option<&[Round]>,
    ) -> Row {
        let advantage = Spreads::of_advantage(dkv, etcd);
        let gain = baseline.map(|baseline| Spreads::of_advantage(dkv, baseline));
        let cpu_over_floor = floor.map(|floor| Spread::of_ratios(dkv, floor, |round| round.cpu_micros));
        let dkv = Summary::new(dkv);
        let etcd = Summary::new(etcd);
        Row {
            name: plan.name,
            load: plan.title.clone(),
            engine: engine.to_string(),
            clients: plan.clients,
            connections: plan.connections,
            keys: plan.keys,
            filled_keys: plan.filled_keys(),
            value_bytes: plan.value_bytes,
            ratio: dkv.spread.per_second.median / etcd.spread.per_second.median,
            dkv,
            etcd,
            floor: floor.map(Summary::new),
            baseline: baseline.map(Summary::new),
            advantage,
            gain,
            cpu_over_floor,
        }
    }
}
