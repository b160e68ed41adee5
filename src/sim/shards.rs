//! Runs the [server simulation](super::servers) with the preset for a sharded cluster.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::isolation::{Anomaly, Transaction};
use super::servers::{self, Feature, PRESET_ROUNDS, Plan, Violation};
use crate::core::machine::ReferenceEngine;
use crate::core::shard::{self, Rules};
use crate::core::state_machine::RuleSet;
use crate::core::{auth, geo, host, machine};

/// The production rules. The page size is sampled from the seed.
pub type SmallPages = shard::Shipped;

/// The result of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of steps of all servers.
    pub steps: u64,
    /// How often each fault and each coverage point occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// The history of the list-append workload.
    pub history: Vec<Transaction>,
    /// The violated properties.
    pub violations: Vec<Anomaly>,
}

/// The simulation run of one seed on a sharded cluster.
pub struct Run<R: Rules = SmallPages>(
    servers::Run<ReferenceEngine, host::Shipped, RuleSet<machine::Shipped, auth::Shipped, geo::Shipped, R>>,
);

impl<R: Rules> Run<R> {
    /// Prepares a run. With `is_traced` it keeps a line for every step.
    #[must_use]
    pub fn new(seed: u64, is_traced: bool) -> Run<R> {
        Run::of_preset(seed, Feature::Shards, is_traced)
    }

    pub(super) fn of_preset(seed: u64, feature: Feature, is_traced: bool) -> Run<R> {
        let run = servers::Run::of_plan(Plan::preset(seed, feature), ReferenceEngine::default());
        Run(if is_traced { run.traced() } else { run })
    }

    /// Runs all phases and checks.
    pub fn run(&mut self) -> Report {
        for _ in 0..PRESET_ROUNDS {
            if !self.0.round() {
                break;
            }
        }

        let servers::Report { steps, situations, violation, .. } = self.0.report();
        let anomaly = |Violation { property, detail }| Anomaly { name: property.name(), witness: detail };
        Report {
            steps,
            counts: situations.into_iter().map(|(situation, count)| (situation.name(), count)).collect(),
            history: self.0.history().to_vec(),
            violations: violation.map(anomaly).into_iter().collect(),
        }
    }

    /// Takes the lines of a traced run.
    pub fn take_trace(&mut self) -> Vec<String> {
        self.0.take_trace()
    }
}
