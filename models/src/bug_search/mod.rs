//! Searches for every injected bug with the checks that the production code passes.
//!
//! ```text
//!   quick configurations ─► simulation runs ─► large configurations ─► more simulation runs
//! ```
//!
//! Cheap searches come first and the order is the same for every bug, so no search is tailored to a bug. The
//! configurations are those of `cargo model check`. The simulation runs are those of `dkv sim`, from seed 0.
//!
//! A finding is saved as a [`Trace`] shortened by breadth-first search, or as a scenario shrunk from a
//! simulation run.
//!
//! Left out: bugs that violate no guarantee ([`Bug::detected_by`] is empty). They only cost messages or time.

pub mod table;

use std::fmt;
use std::num::NonZeroUsize;
use std::ops::{ControlFlow, Range};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dkv::cluster::scenario::{Report, Scenario};
use dkv::sim::replay::{replay, reproduce};
use dkv::sim::script::script;
use dkv::sim::shrink::{Step, shrink};
use dkv::sim::system::Failure;
use dkv::sim::{BriefSessions, Run};

use crate::bugs::{Bug, Injected, with_bug};
use crate::checker::check::{Truncated, first_violation, shorten};
use crate::checker::trace::{End, Trace};
use crate::configurations::{Configuration, Set, all};
use crate::inputs::actions::Action;
use crate::properties::{NO_PANIC, SETUP_IS_ENABLED};
use crate::support::guard::guarded;

/// The length of a simulation run's fault phase, in steps.
const RUN_STEPS: u64 = 2_000;
/// The maximum number of states that one exhaustive search generates. The quick configurations stay below it.
const STATES_MAX: usize = 60_000_000;
/// The maximum number of states that the search for a shorter path generates.
const SHORTEN_STATES_MAX: usize = 500_000;
/// The maximum number of replays spent on shrinking one simulation run.
const TRIES_MAX: u32 = 3_000;

/// [`scenario`] tries at most this many failures to find one that replays from its actions alone.
const FAILURES_MAX: usize = 10;
/// The maximum number of seeds that [`scenario`] tries to find the next failure.
const SEEDS_MAX: u64 = 1_000;

/// One stage of the search for a bug.
#[derive(Clone, Debug)]
enum Stage {
    /// Exhausts the configurations that this set adds to the smaller sets.
    Configurations(Set),
    /// Runs the simulation with each of these seeds.
    Simulation(Range<u64>),
}

/// One search of a stage.
enum Attempt {
    Configuration(Box<Configuration>),
    Simulation(Range<u64>),
}

impl Stage {
    fn attempts(self) -> Vec<Attempt> {
        match self {
            Stage::Configurations(set) => {
                // Under symmetry reduction, a bug that depends on member ids violates `symmetry`, which hides the
                // property that it really breaks. A replay ends with a convergence check, so that must be on.
                let is_suitable = |configuration: &Configuration| {
                    configuration.set == set && !configuration.symmetry && configuration.converge_every > 0
                };
                let suitable = all().into_iter().filter(is_suitable);
                suitable.map(|configuration| Attempt::Configuration(Box::new(configuration))).collect()
            }
            Stage::Simulation(seeds) => vec![Attempt::Simulation(seeds)],
        }
    }
}

const STAGES: [Stage; 4] = [
    Stage::Configurations(Set::Quick),
    Stage::Simulation(0..5_000),
    Stage::Configurations(Set::Ci),
    Stage::Simulation(5_000..20_000),
];

/// The search that found a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// The exhaustive search of this configuration.
    Exhaustive(&'static str),
    /// The simulation run with this seed.
    Simulation(u64),
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Method::Exhaustive(name) => write!(f, "checking {name}"),
            Method::Simulation(seed) => write!(f, "simulating seed {seed}"),
        }
    }
}

/// A bug that a search has detected.
#[derive(Clone, Debug)]
pub struct Found {
    /// The injected bug.
    pub bug: Bug,
    /// The violated property.
    pub property: String,
    /// The description of the violation.
    pub detail: String,
    /// The search that found it.
    pub method: Method,
    /// The distinct states that the successful search visited, or the steps of all its simulation runs.
    pub searched: u64,
    /// The time from the start of the successful search to the violation.
    pub duration: Duration,
    /// The time of all searches together, including the unsuccessful ones.
    pub total: Duration,
    /// The counterexample.
    pub evidence: Evidence,
}

/// The result of the search for one bug.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// A search found the bug.
    Found(Box<Found>),
    /// Every search ran to its end, and none found the bug.
    NotFound,
    /// The search was interrupted or truncated, so it shows nothing about the bug.
    Unknown,
}

impl Verdict {
    /// The finding, if there is one.
    #[must_use]
    pub fn found(&self) -> Option<&Found> {
        if let Verdict::Found(found) = self { Some(found) } else { None }
    }
}

/// A counterexample that can be saved.
#[derive(Clone, Debug)]
pub enum Evidence {
    /// A path through a configuration.
    Path(Box<Trace>),
    /// A failed simulation run, which [`scenario`] can shrink to a scenario.
    Simulation {
        /// The run's seed.
        seed: u64,
        /// The run's failure.
        failure: Failure,
    },
}

impl Evidence {
    /// The number of actions or simulation steps up to the violation.
    #[must_use]
    pub fn steps(&self) -> u64 {
        match self {
            Evidence::Path(trace) => trace.actions.len() as u64,
            Evidence::Simulation { failure, .. } => failure.step,
        }
    }
}

/// The bugs that violate a property. No search can find the others.
#[must_use]
pub fn detectable_bugs() -> Vec<Bug> {
    Bug::ALL.iter().copied().filter(|bug| !bug.detected_by().is_empty()).collect()
}

/// Searches for one bug. Polls `is_stopped` before each configuration and each simulation run.
#[must_use]
pub fn search(bug: Bug, is_stopped: impl Fn() -> bool) -> Verdict {
    search_dyn(bug, &is_stopped)
}

/// The body of [`search`]. It is not generic, so only this crate compiles it.
fn search_dyn(bug: Bug, is_stopped: &dyn Fn() -> bool) -> Verdict {
    let start = Instant::now();
    let mut is_truncated = false;
    let found = STAGES.into_iter().flat_map(Stage::attempts).find_map(|attempt| {
        if is_stopped() {
            return None;
        }
        let found = with_bug(Some(bug), || match attempt {
            Attempt::Configuration(configuration) => {
                exhaust(bug, &configuration).unwrap_or_else(|Truncated| {
                    is_truncated = true;
                    None
                })
            }
            Attempt::Simulation(seeds) => simulate(bug, seeds, is_stopped),
        })?;
        Some(Found { total: start.elapsed(), ..found })
    });

    match found {
        Some(found) => Verdict::Found(Box::new(found)),
        None if is_truncated || is_stopped() => Verdict::Unknown,
        None => Verdict::NotFound,
    }
}

/// Searches for the bugs in parallel, and returns the verdicts in the order of `bugs`. Calls `on_verdict` as each
/// search ends, unless the verdict is [`Verdict::Unknown`].
#[must_use]
pub fn search_all(
    bugs: &[Bug],
    threads: NonZeroUsize,
    is_stopped: impl Fn() -> bool + Sync,
    on_verdict: impl Fn(Bug, &Verdict) + Sync,
) -> Vec<(Bug, Verdict)> {
    let next = AtomicUsize::new(0);
    let verdicts = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads.get() {
            scope.spawn(|| {
                while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let verdict = search(*bug, &is_stopped);
                    if !matches!(verdict, Verdict::Unknown) {
                        on_verdict(*bug, &verdict);
                    }
                    verdicts.lock().expect("no thread panics with the lock").push((*bug, verdict));
                }
            });
        }
    });

    let mut verdicts = verdicts.into_inner().expect("no thread panics with the lock");
    verdicts.sort_by_key(|(bug, _)| bugs.iter().position(|other| other == bug));
    verdicts
}

/// Searches a configuration depth-first for a violation, then breadth-first for a shorter path to it.
fn exhaust(bug: Bug, configuration: &Configuration) -> Result<Option<Found>, Truncated> {
    let start = Instant::now();
    let Some((actions, searched)) = first_violation::<Injected>(configuration, STATES_MAX)? else {
        return Ok(None);
    };
    let duration = start.elapsed();

    let first =
        Counterexample::of(bug, configuration, actions).expect("the checker's path ends in a violation");
    if first.trace.property == SETUP_IS_ENABLED {
        // The bug only disables a setup step, which does not show what property it violates.
        return Ok(None);
    }

    let shortest = shorten::<Injected>(configuration, &first.trace.property, SHORTEN_STATES_MAX)
        .and_then(|(_, actions)| Counterexample::of(bug, configuration, actions))
        .filter(|other| other.trace.property == first.trace.property && other.rank() < first.rank())
        .unwrap_or(first);
    Ok(Some(Found {
        bug,
        property: shortest.trace.property.clone(),
        detail: shortest.detail,
        method: Method::Exhaustive(configuration.name),
        searched: searched as u64,
        duration,
        total: duration,
        evidence: Evidence::Path(Box::new(shortest.trace)),
    }))
}

/// A path that ends in a violation.
struct Counterexample {
    trace: Trace,
    detail: String,
    /// Whether the last action violates the property, rather than the convergence check after it.
    ends_in_violation: bool,
}

impl Counterexample {
    fn of(bug: Bug, configuration: &Configuration, actions: Vec<Action>) -> Option<Counterexample> {
        let mut trace =
            Trace { configuration: configuration.clone(), bug: Some(bug), property: String::new(), actions };
        let playback = trace.play::<Injected>();
        let End::Broken(broken) = playback.end else { return None };
        trace.property = broken.property.to_owned();
        let ends_in_violation = playback.states.last().is_some_and(|state| state.violated.is_some());
        Some(Counterexample { trace, detail: broken.detail, ends_in_violation })
    }

    /// A sort key, lowest first: a violation by a step beats one in the convergence check, then the shorter path wins.
    fn rank(&self) -> (bool, usize) {
        (!self.ends_in_violation, self.trace.actions.len())
    }
}

/// Runs the simulation with one seed after another until a run fails.
fn simulate(bug: Bug, seeds: Range<u64>, is_stopped: &dyn Fn() -> bool) -> Option<Found> {
    let start = Instant::now();
    let mut steps = 0;
    for seed in seeds {
        if is_stopped() {
            return None;
        }
        let mut run: Run<Injected, BriefSessions<Injected>> = Run::new(seed, RUN_STEPS);
        let failure = match guarded(|| run.finish()) {
            Ok(report) => report.failure,
            Err(detail) => Some(Failure { name: NO_PANIC, detail, step: run.system().steps() }),
        };
        steps += run.system().steps();

        let Some(failure) = failure else { continue };
        let duration = start.elapsed();
        return Some(Found {
            bug,
            property: failure.name.to_owned(),
            detail: failure.detail.clone(),
            method: Method::Simulation(seed),
            searched: steps,
            duration,
            total: duration,
            evidence: Evidence::Simulation { seed, failure },
        });
    }
    None
}

/// Runs a scenario with the [active](with_bug) bug, if there is one.
#[must_use]
pub fn play(scenario: &Scenario, trace: bool) -> Report {
    scenario.run_with::<Injected, Injected>(trace)
}

/// Shrinks a failed simulation run to a scenario for `dkv::cluster::scenario`. If the failure does not replay from the
/// run's actions, tries the next failing seeds.
///
/// # Errors
/// None of the failures that were tried replays from its actions alone.
pub fn scenario(bug: Bug, seed: u64, failure: &Failure) -> Result<String, String> {
    let mut result = shrink_run(bug, seed, failure);
    let mut next = seed + 1;
    for _ in 1..FAILURES_MAX {
        if result.is_ok() {
            break;
        }
        let found = with_bug(Some(bug), || simulate(bug, next..next + SEEDS_MAX, &|| false));
        let Some(Evidence::Simulation { seed, failure }) = found.map(|found| found.evidence) else { break };
        next = seed + 1;
        result = shrink_run(bug, seed, &failure);
    }
    result
}

/// Shrinks the failed run of one seed, and returns it as the text of a scenario.
fn shrink_run(bug: Bug, seed: u64, failure: &Failure) -> Result<String, String> {
    type Rules = BriefSessions<Injected>;
    with_bug(Some(bug), || {
        let mut run: Run<Injected, Rules> = Run::remembered(seed, RUN_STEPS);
        // This run only records the actions. Its failure is already known.
        let _ = guarded(|| run.finish());
        let plan = run.plan().clone();
        let (mut rounds, recovery) = run.take_rounds();

        let fails = |plan: &_, steps: &[Step]| {
            let mut kept = Vec::new();
            let result = guarded(|| reproduce::<Injected, Rules>(plan, steps, failure.name, seed, &mut kept));
            let is_same = result.map_or(failure.name == NO_PANIC, |found| found.is_some());
            ControlFlow::<(), _>::Continue(is_same.then_some(kept))
        };
        let mut shrunk = shrink(&plan, rounds.clone(), fails, TRIES_MAX);
        // A replay draws its own recovery phase, but this liveness failure may need the recorded one.
        if shrunk.actions.is_none() && !recovery.is_empty() {
            rounds.push(recovery);
            shrunk = shrink(&plan, rounds, fails, TRIES_MAX);
        }
        let Some(actions) = shrunk.actions else {
            return Err(format!("seed {seed}: replaying its actions does not reproduce the failure"));
        };

        let replayed = guarded(|| replay::<Injected, Rules>(&shrunk.plan, &actions).failure().cloned());
        let replayed = replayed.ok().flatten().filter(|replayed| replayed.name == failure.name);
        let failure = replayed.as_ref().unwrap_or(failure);
        let reproduces = |scenario: &Scenario| {
            guarded(|| play(scenario, false))
                .is_ok_and(|report| report.failure.is_some() && scenario.run(false).failure.is_none())
        };
        let text = guarded(|| script::<Injected, Rules>(&shrunk.plan, &actions, failure, seed, reproduces))?;

        // A panic ends the scenario at its last line. Any other failure must recur when the whole scenario runs.
        let is_reproduced =
            failure.name == NO_PANIC || Scenario::parse(&text).is_ok_and(|scenario| reproduces(&scenario));
        is_reproduced
            .then_some(text)
            .ok_or_else(|| format!("seed {seed}: the shrunk scenario does not reproduce the failure"))
    })
}
