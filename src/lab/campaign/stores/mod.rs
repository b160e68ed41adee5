//! `dkv sim stores`: the server's storage code on one thread, with steps and disk faults that a seed draws.
//!
//! The other simulations replace the log and the stores by sorted maps. This one runs them, and replaces the cluster by a
//! list of committed commands.
//!
//! | file | job |
//! |---|---|
//! | [`plan`] | draws the sizes and the steps of a seed |
//! | [`history`] | the committed entries, and the reference engine's state after each |
//! | [`disk`] | injects the faults |
//! | [`member`] | one process: its start, and its work on its own files |
//! | [`transfers`] | the snapshots and copies that it gets from a leader |
//! | [`space`] | the bounds on its files |
//! | [`supervisor`] | ends and starts processes, and restores and recovers directories |
//!
//! Left out: the order between the server's threads, which the engine's model checks, and corruption of durable bytes.

mod disk;
mod history;
mod member;
mod plan;
mod space;
mod supervisor;
mod transfers;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::ControlFlow;

use serde::Serialize;

use self::plan::Files;
pub(crate) use self::plan::Plan;
use self::supervisor::Supervisor;
use super::format::grouped;
use super::trial::{NO_PANIC, catch};
use super::{Campaign, seeds};
use crate::cli::interrupt;

/// The default number of steps of a seed.
pub(crate) const STEPS: u64 = 150;

/// What a run checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Property {
    /// A start and every later operation succeed, or fail with the error of an injected fault.
    OnlyFaultsStop,
    /// A start finds all that an earlier process has acknowledged or has found itself.
    PromisesKept,
    /// Every engine, view and archive has the content of the reference.
    EqualsReference,
    /// The files stay within their bounds.
    SpaceBounded,
}

impl Property {
    fn name(self) -> &'static str {
        match self {
            Property::OnlyFaultsStop => "only_faults_stop",
            Property::PromisesKept => "promises_kept",
            Property::EqualsReference => "equals_reference",
            Property::SpaceBounded => "space_bounded",
        }
    }

    fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Stop> {
        if holds { Ok(()) } else { Err(Stop::Violated(self, detail())) }
    }
}

/// Why a process ends.
#[derive(Debug)]
enum Stop {
    /// The storage code has returned an error for which a server would exit.
    Failed(io::Error),
    Violated(Property, String),
}

impl<E: Into<io::Error>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}

/// How often each situation has occurred.
#[derive(Debug, Default, Serialize)]
struct Situations(BTreeMap<&'static str, u64>);

impl Situations {
    fn count(&mut self, situation: &'static str) {
        *self.0.entry(situation).or_default() += 1;
    }

    fn add(&mut self, other: &Situations) {
        for (situation, count) in &other.0 {
            *self.0.entry(situation).or_default() += count;
        }
    }
}

/// The totals over all seeds.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Totals {
    seeds: u64,
    steps: u64,
    situations: Situations,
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
    #[serde(skip)]
    plan: Plan,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "real stores: seeds {}, steps {}", grouped(self.seeds), grouped(self.steps))?;
        for (situation, count) in &self.situations.0 {
            writeln!(f, "{:>12}  {}", grouped(*count), situation.replace('_', " "))?;
        }
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { seed, name, detail, replay, .. } = self;
        write!(
            f,
            "seed {seed} of the store simulation violates {name}: {detail}\nTo see its steps, run: {replay}"
        )
    }
}

impl Totals {
    fn add(&mut self, other: Totals) {
        self.seeds += other.seeds;
        self.steps += other.steps;
        self.situations.add(&other.situations);
        let failures = self.failure.take().into_iter().chain(other.failure);
        self.failure = failures.min_by_key(|failure| failure.seed);
    }
}

/// Runs one plan, and passes a line for each step to `show`.
pub(crate) fn trace(plan: &Plan, show: &mut dyn FnMut(fmt::Arguments<'_>)) -> Totals {
    let mut totals = Totals { seeds: 1, ..Totals::default() };
    for files in plan.files() {
        show(format_args!("-- seed {} on {files}", plan.seed));
        let outcome = catch(|| run_on(plan, *files, &mut totals, show));
        let (name, detail) = match outcome {
            Ok(Ok(())) => continue,
            Ok(Err(Stop::Violated(property, detail))) => (property.name(), detail),
            Ok(Err(Stop::Failed(error))) => (Property::OnlyFaultsStop.name(), error.to_string()),
            Err(panic) => (NO_PANIC, panic.to_string()),
        };
        let detail = format!("on {files}, {detail}");
        totals.failure =
            Some(Failure { seed: plan.seed, name, detail, replay: plan.command(), plan: plan.clone() });
        break;
    }
    totals
}

fn run_on(
    plan: &Plan,
    files: Files,
    totals: &mut Totals,
    show: &mut dyn FnMut(fmt::Arguments<'_>),
) -> Result<(), Stop> {
    let mut supervisor = Supervisor::new(plan.sizes(files), files, &mut totals.situations, show)?;
    for number in plan.numbers() {
        totals.steps += 1;
        supervisor.step(plan.step(number))?;
    }
    supervisor.finish(plan.last_random())
}

/// Runs the plans of a campaign's seeds until the first failure or an interrupt, and shrinks that failure.
pub(crate) fn run(campaign: Campaign, plan: &(dyn Fn(u64) -> Plan + Sync), may_draw: bool) -> Totals {
    let mut totals = Totals::default();
    let add = |seed: Totals| {
        totals.add(seed);
        if totals.failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(totals.steps) }
    };
    seeds::run_all(campaign, may_draw, |seed| trace(&plan(seed), &mut |_| ()), add);
    if let Some(failure) = totals.failure.take() {
        if may_draw {
            eprintln!("seed {} violates {}; shrinking it, which Ctrl-C ends", failure.seed, failure.name);
        }
        totals.failure = Some(shrink(failure, |plan| trace(plan, &mut |_| ()).failure));
    }
    totals
}

/// Leaves out steps for as long as the same property is violated. The chunks halve from all steps down to one.
fn shrink(mut smallest: Failure, run: impl Fn(&Plan) -> Option<Failure>) -> Failure {
    let mut numbers: Vec<u64> = smallest.plan.numbers().collect();
    let mut chunk = 2 * numbers.len();
    while chunk > 1 {
        chunk = chunk.div_ceil(2);
        // Leaving out late steps changes the least, so they go first.
        let mut end = numbers.len();
        while end > 0 && !interrupt::is_requested() {
            let start = end.saturating_sub(chunk);
            let kept = numbers[..start].iter().chain(&numbers[end..]).copied().collect();
            let smaller = Plan { only: Some(kept), ..smallest.plan.clone() };
            if let Some(failure) = run(&smaller)
                && failure.name == smallest.name
            {
                smallest = failure;
                numbers.drain(start..end);
            }
            end = start;
        }
    }
    smallest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        Plan { seed, steps: STEPS, only: None }
    }

    fn lines(plan: &Plan) -> Vec<String> {
        let mut lines = Vec::new();
        let totals = trace(plan, &mut |line| lines.push(line.to_string()));
        assert!(totals.failure.is_none(), "{:?}", totals.failure);
        lines
    }

    #[test]
    fn a_seed_takes_the_same_steps_each_time() {
        let first = lines(&plan(1));
        assert!(first.len() > STEPS as usize, "{first:?}");
        assert_eq!(lines(&plan(1)), first);
    }

    #[test]
    fn a_snapshot_that_a_start_has_removed_stays_removed_after_a_power_cut() {
        let only = Some([62, 74, 75, 76].into_iter().collect());
        let lines = lines(&Plan { only, ..plan(20_270_105_001_645) });
        let failure = lines.iter().position(|line| line.contains("injected FailedSync"));
        let failure = failure.expect("the snapshot has its name, but no record in the log");
        assert!(lines[failure + 2].contains("a process starts"), "{lines:#?}");
        assert!(lines[failure + 3].contains("the power is cut"), "{lines:#?}");
    }

    #[test]
    fn a_copy_whose_name_cannot_be_synced_leaves_no_image() {
        let only = Some([2, 6, 10, 12, 22, 23, 26].into_iter().collect());
        let totals = trace(&Plan { only, ..plan(20_270_105_006_117) }, &mut |_| ());
        assert!(totals.failure.is_none(), "{:?}", totals.failure);
        assert!(totals.situations.0.contains_key("copies_without_space"), "{totals}");
    }

    /// `.ci/run` has more seeds, with an optimised build.
    #[test]
    #[ignore = "gate"]
    fn the_first_seeds_hold_and_reach_every_situation() {
        let totals = run(Campaign { first_seed: 0, seeds: 30, steps: STEPS, threads: 1 }, &plan, false);
        assert!(totals.failure.is_none(), "{:?}", totals.failure);
        assert_eq!(totals.situations.0.len(), 32, "{totals}");
    }

    #[test]
    fn a_failure_shrinks_to_the_steps_that_it_needs() {
        let fails = |plan: &Plan| {
            let has_both = [17, 90].iter().all(|needed| plan.numbers().any(|number| number == *needed));
            let failure = Failure {
                seed: 3,
                name: "it",
                detail: String::new(),
                replay: plan.command(),
                plan: plan.clone(),
            };
            has_both.then_some(failure)
        };
        let smallest = shrink(fails(&plan(3)).expect("it has all steps"), fails);
        assert_eq!(smallest.replay, "dkv sim stores --seed 3 --steps 150 --only 17,90 --trace");
    }
}
