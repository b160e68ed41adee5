//! Runs a simulation of several Raft groups for many seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;

use serde::Serialize;

use super::format::grouped;
use super::trial::{NO_PANIC, catch};
use super::{Campaign, seeds};
use crate::sim::isolation::Anomaly;
use crate::sim::links;
use crate::sim::shards::{Report, Run, SmallPages};

/// What the groups are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Shards,
    Links,
}

impl Kind {
    fn command(self) -> &'static str {
        match self {
            Kind::Shards => "shards",
            Kind::Links => "links",
        }
    }
}

/// The totals over all seeds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    seeds: u64,
    steps: u64,
    /// How often each fault and each situation has occurred.
    counts: BTreeMap<&'static str, u64>,
    /// The failure of the lowest seed that has one. No further seeds start after a failure.
    pub(crate) failure: Option<Failure>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    seed: u64,
    name: &'static str,
    detail: String,
    /// The command that prints the failing run.
    replay: String,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seeds {}, steps {}", grouped(self.seeds), grouped(self.steps))?;
        self.counts
            .iter()
            .try_for_each(|(name, count)| writeln!(f, "{:>12}  {}", grouped(*count), name.replace('_', " ")))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { seed, name, detail, replay } = self;
        write!(f, "seed {seed} shows {name}: {detail}\nTo see its steps, run: {replay}")
    }
}

/// Runs one seed. Also returns its trace, which is empty unless `is_traced`.
pub(crate) fn run_seed(kind: Kind, seed: u64, is_traced: bool) -> (Report, Vec<String>) {
    let (report, trace) = match kind {
        Kind::Shards => {
            let mut run = Run::<SmallPages>::new(seed, is_traced);
            (catch(|| run.run()), run.take_trace())
        }
        Kind::Links => {
            let mut run = links::Run::new(seed, is_traced);
            (catch(|| run.run()), run.take_trace())
        }
    };
    let report = report.unwrap_or_else(|panic| Report {
        violations: vec![Anomaly { name: NO_PANIC, witness: panic.to_string() }],
        ..Report::default()
    });
    (report, trace)
}

impl Totals {
    pub(crate) fn add(&mut self, kind: Kind, seed: u64, report: Report) {
        self.seeds += 1;
        self.steps += report.steps;
        report.counts.into_iter().for_each(|(name, count)| *self.counts.entry(name).or_default() += count);
        let failure = report.violations.into_iter().next().map(|Anomaly { name, witness }| Failure {
            seed,
            name,
            detail: witness,
            replay: format!("dkv sim {} --seed {seed} --trace", kind.command()),
        });
        self.failure = self.failure.take().into_iter().chain(failure).min_by_key(|failure| failure.seed);
    }
}

/// Runs the seeds of a campaign until the first failure or an interrupt.
pub(crate) fn run(kind: Kind, campaign: Campaign, may_draw: bool) -> Totals {
    let mut totals = Totals::default();
    let add = |(seed, report)| {
        totals.add(kind, seed, report);
        if totals.failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(totals.steps) }
    };
    seeds::run_all(campaign, may_draw, |seed| (seed, run_seed(kind, seed, false).0), add);
    totals
}
