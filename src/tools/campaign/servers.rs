//! Runs the [simulation of whole servers](crate::sim::servers) for many seeds, with the server's own store engine.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;

use serde::Serialize;

use super::format::grouped;
use super::trial::{NO_PANIC, catch};
use super::{Campaign, interrupt, seeds};
use crate::host::Shipped;
use crate::kv::SESSION_TTL_ENTRIES;
use crate::node::SharedEngine;
use crate::sim::servers::{Action, Report, Run, Situation};

/// The totals over all seeds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    pub(super) seeds: u64,
    steps: u64,
    rounds: u64,
    requests_succeeded: u64,
    requests_failed: u64,
    /// How often each situation above level 1 has occurred.
    situations: BTreeMap<&'static str, u64>,
    /// The failure of the lowest seed that has one. No further seeds start after a failure.
    pub(crate) failure: Option<Failure>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    pub(super) seed: u64,
    name: &'static str,
    detail: String,
    /// The command that prints the failing run.
    replay: String,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [seeds, steps, rounds, succeeded, failed] =
            [self.seeds, self.steps, self.rounds, self.requests_succeeded, self.requests_failed].map(grouped);
        write!(f, "whole servers: seeds {seeds}, steps {steps}, recoveries {rounds}; ")?;
        write!(f, "{succeeded} requests succeeded and {failed} failed under faults")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { seed, name, detail, replay } = self;
        write!(
            f,
            "seed {seed} of the server simulation violates {name}: {detail}\nTo see its steps, run: {replay}"
        )
    }
}

/// Runs whole rounds of one seed until it has done `steps` steps. `trace` gets every action.
pub(crate) fn run_seed(
    seed: u64,
    steps: u64,
    mut trace: Option<&mut dyn FnMut(Action)>,
) -> (Report, Option<Failure>) {
    let mut run = Run::<_, Shipped>::new(seed, SharedEngine::new(SESSION_TTL_ENTRIES));
    if trace.is_some() {
        run = run.traced();
    }
    let mut outcome = Ok(true);
    while matches!(outcome, Ok(true)) && run.report().steps < steps && !interrupt::is_requested() {
        outcome = catch(|| run.round());
        trace.iter_mut().for_each(|trace| run.take_trace().into_iter().for_each(trace));
    }
    let report = run.report();
    let violation =
        report.violation.as_ref().map(|violation| (violation.property.name(), violation.detail.clone()));
    let failure = outcome.err().map(|panic| (NO_PANIC, panic.to_string())).or(violation);
    let replay = format!("dkv sim servers --seed {seed} --steps {steps} --trace");
    (report, failure.map(|(name, detail)| Failure { seed, name, detail, replay }))
}

impl Totals {
    /// A line for each situation, with its count.
    pub(crate) fn situations(&self) -> String {
        let line = |situation: &Situation| {
            let count = self.situations.get(situation.name()).copied().unwrap_or(0);
            format!("{:>12}  {}\n", grouped(count), situation.name().replace('_', " "))
        };
        Situation::ALL.iter().map(line).collect()
    }

    pub(crate) fn add(&mut self, (report, failure): (Report, Option<Failure>)) {
        self.seeds += 1;
        self.steps += report.steps;
        self.rounds += report.rounds;
        self.requests_succeeded += report.succeeded;
        self.requests_failed += report.failed;
        for situation in Situation::ALL {
            *self.situations.entry(situation.name()).or_default() +=
                report.situations.get(situation).unwrap_or(&0);
        }
        self.failure = self.failure.take().into_iter().chain(failure).min_by_key(|failure| failure.seed);
    }
}

/// Runs the seeds of a campaign until the first failure or an interrupt.
pub(crate) fn run(campaign: Campaign, may_draw: bool) -> Totals {
    let mut totals = Totals::default();
    let add = |outcome| {
        totals.add(outcome);
        if totals.failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(totals.steps) }
    };
    seeds::run_all(campaign, may_draw, |seed| run_seed(seed, campaign.steps, None), add);
    totals
}
