//! Runs the [simulation of whole servers](crate::sim::servers) for many seeds, with the server's own engine in memory.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::ops::ControlFlow;

use serde::Serialize;

use super::format::grouped;
use super::trial::{NO_PANIC, catch};
use super::{Campaign, seeds};
use crate::cli::interrupt;
use crate::core::host::Shipped;
use crate::core::kv::SESSION_TTL_ENTRIES;
use crate::server::node::SharedEngine;
use crate::sim::servers::{COMMANDS, Feature, Plan, Report, Run, Situation, shrink};

/// The totals over all seeds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    pub(super) seeds: u64,
    steps: u64,
    rounds: u64,
    requests_succeeded: u64,
    requests_failed: u64,
    /// How often each situation has occurred.
    pub(crate) situations: BTreeMap<&'static str, u64>,
    /// How often each kind of command was committed.
    commands: BTreeMap<&'static str, u64>,
    /// In how many seeds each supported pair of features has met under a fault.
    pairs: BTreeMap<String, u64>,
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
    /// The plan of that run, and its number of rounds.
    #[serde(skip)]
    run: (Plan, u64),
}

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Length {
    /// After the round in which it reaches this many steps.
    Steps(u64),
    Rounds(u64),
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
        let Failure { seed, name, detail, replay, .. } = self;
        write!(
            f,
            "seed {seed} of the server simulation violates {name}: {detail}\nTo see its steps, run: {replay}"
        )
    }
}

/// Runs one plan. `trace` gets a line for every step.
pub(crate) fn run_plan(
    plan: &Plan,
    length: Length,
    mut trace: Option<&mut dyn FnMut(String)>,
) -> (Report, Option<Failure>) {
    let mut run = Run::<_, Shipped>::of_plan(plan.clone(), SharedEngine::new(SESSION_TTL_ENTRIES));
    if trace.is_some() {
        run = run.traced();
    }
    let mut outcome = Ok(true);
    let mut rounds = 0;
    let goes_on = |run: &Run<_, _>, rounds| match length {
        Length::Steps(steps) => run.report().steps < steps,
        Length::Rounds(wanted) => rounds < wanted,
    };
    while matches!(outcome, Ok(true)) && goes_on(&run, rounds) && !interrupt::is_requested() {
        outcome = catch(|| run.round());
        rounds += 1;
        trace.iter_mut().for_each(|trace| run.take_trace().into_iter().for_each(trace));
    }
    let report = run.report();
    let violation =
        report.violation.as_ref().map(|violation| (violation.property.name(), violation.detail.clone()));
    let failure =
        violation.or(outcome.err().map(|panic| (NO_PANIC, panic.to_string()))).map(|(name, detail)| {
            let Plan { seed, features, turns, .. } = plan;
            let turns =
                turns.as_ref().map(|turns| format!(" --turns {}", turns.within(rounds))).unwrap_or_default();
            let replay = format!(
                "dkv sim servers --seed {seed} --features {features} --rounds {rounds}{turns} --trace"
            );
            Failure { seed: *seed, name, detail, replay, run: (plan.clone(), rounds) }
        });
    (report, failure)
}

impl Failure {
    /// The smallest run that is found to violate the same property. An interrupt ends the search.
    fn shrunk(self) -> Failure {
        let (plan, rounds) = self.run.clone();
        let name = self.name;
        let mut smallest = self;
        shrink(plan, rounds, |plan| {
            let failure =
                run_plan(plan, Length::Rounds(smallest.run.1), None).1.filter(|failure| failure.name == name);
            failure.map(|failure| smallest = failure).is_some()
        });
        smallest
    }
}

fn pair_name(a: Feature, b: Feature) -> String {
    format!("{}+{}", a.name(), b.name())
}

impl Totals {
    /// A line for each situation that has occurred, with its count.
    pub(crate) fn situations(&self) -> String {
        let names = Situation::ALL.iter().map(|situation| situation.name());
        let counts =
            names.filter_map(|name| Some((name, *self.situations.get(name).filter(|count| **count > 0)?)));
        counts.map(|(name, count)| format!("{:>12}  {}\n", grouped(count), name.replace('_', " "))).collect()
    }

    /// The table of the pairs of features, and what no seed has reached.
    pub(crate) fn coverage(&self) -> String {
        let mut text = format!(
            "\nseeds in which two features met under a fault; - marks an unsupported pair\n{:14}",
            ""
        );
        let rows = &Feature::ALL[1..];
        (1..=rows.len()).for_each(|column| _ = write!(text, " {column:>6}"));
        for (number, feature) in (1..).zip(Feature::ALL) {
            _ = write!(text, "\n{number:>2} {:11}", feature.name());
            for other in &Feature::ALL[..number - 1] {
                let count = self.pairs.get(&pair_name(*other, *feature));
                _ = write!(text, " {:>6}", count.map_or("-".into(), u64::to_string));
            }
        }
        let unreached = [
            ("pairs that never met", unreached(&self.pairs)),
            ("commands never committed", unreached(&self.commands)),
            ("situations never seen", unreached(&self.situations)),
        ];
        unreached.into_iter().fold(text + "\n", |text, (title, names)| text + &format!("{title}: {names}\n"))
    }

    pub(crate) fn add(&mut self, report: Report, failure: Option<Failure>) {
        self.seeds += 1;
        self.steps += report.steps;
        self.rounds += report.rounds;
        self.requests_succeeded += report.succeeded;
        self.requests_failed += report.failed;
        for situation in Situation::ALL {
            *self.situations.entry(situation.name()).or_default() +=
                report.situations.get(situation).unwrap_or(&0);
        }
        for command in COMMANDS {
            *self.commands.entry(command).or_default() += report.commands.get(command).unwrap_or(&0);
        }
        for (a, b) in Feature::pairs() {
            *self.pairs.entry(pair_name(a, b)).or_default() += u64::from(report.pairs.contains(&(a, b)));
        }
        self.failure = self.failure.take().into_iter().chain(failure).min_by_key(|failure| failure.seed);
    }
}

/// The names whose count is zero.
fn unreached(counts: &BTreeMap<impl AsRef<str>, u64>) -> String {
    let names: Vec<&str> =
        counts.iter().filter(|(_, count)| **count == 0).map(|(name, _)| name.as_ref()).collect();
    if names.is_empty() { "none".into() } else { names.join(", ") }
}

/// Runs the plans of a campaign's seeds until the first failure or an interrupt, and shrinks that failure.
pub(crate) fn run(
    campaign: Campaign,
    plan: &(dyn Fn(u64) -> Plan + Sync),
    length: Length,
    may_draw: bool,
) -> Totals {
    let mut totals = Totals::default();
    let add = |outcome| {
        let (report, failure) = outcome;
        totals.add(report, failure);
        if totals.failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(totals.steps) }
    };
    seeds::run_all(campaign, may_draw, |seed| run_plan(&plan(seed), length, None), add);
    totals.failure = totals.failure.take().map(|failure| {
        if may_draw {
            eprintln!("seed {} violates {}; shrinking it, which Ctrl-C ends", failure.seed, failure.name);
        }
        failure.shrunk()
    });
    totals
}
