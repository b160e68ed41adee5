//! Proves the conditions of a specification in parallel.
//!
//! Conditions with hints first go to the solver in batches. A condition that remains unproved is retried alone: with
//! its hint, with all hypotheses, with another seed, and with a long time limit. A model refutes a condition only if
//! all hypotheses were present. A condition without an answer is not proved. Only hints persist between runs.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use serde::Serialize;
use serde_json::Value;

use crate::conditions::{Goal, condition, goals};
use crate::fragment::{Edges, edges, order};
use crate::hints::Hints;
use crate::solver::{Answer, Solver};
use crate::spec::Spec;

/// The number of conditions that one solver process gets in a batch.
const BATCH_SIZE: usize = 8;

/// The attempts at one condition: whether to use the hint, the time limit in seconds, and the offset of the seed.
const ATTEMPTS: [(bool, u32, u32); 4] = [(true, 10, 0), (false, 10, 0), (false, 20, 1), (false, 90, 2)];

/// The settings of a proof run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The solver to run.
    pub solver: Solver,
    /// The solver's random seed. Retries use the following seeds.
    pub seed: u32,
    /// The number of solver processes that run in parallel.
    pub threads: NonZeroUsize,
    /// The hypotheses that each condition needed when the hints were recorded.
    pub hints: Hints,
    /// Whether to record new hints, by trying all hypotheses first and requesting unsatisfiable cores.
    pub record: bool,
}

/// The solver's verdict on a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The condition holds.
    Proved,
    /// The condition has a counterexample.
    Refuted,
    /// No attempt gave an answer. Holds the reason of the last one.
    Undecided(String),
    /// The run was stopped before an answer.
    Interrupted,
}

impl Verdict {
    /// Describes the verdict for the text and JSON reports.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Verdict::Proved => "proved".to_string(),
            Verdict::Refuted => "refuted".to_string(),
            Verdict::Undecided(why) => format!("not proved: {why}"),
            Verdict::Interrupted => "interrupted".to_string(),
        }
    }
}

/// The result of proving one condition.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The condition.
    pub goal: Goal,
    /// The verdict after all attempts.
    pub verdict: Verdict,
    /// The time spent, in seconds.
    pub seconds: f64,
    /// The number of attempts.
    pub attempts: usize,
    /// The hypotheses in the unsatisfiable core, if hints are being recorded.
    pub core: Option<BTreeSet<String>>,
}

/// The result of a proof run.
#[derive(Debug)]
pub struct Report {
    /// The outcomes of all attempted conditions, in specification order.
    pub outcomes: Vec<Outcome>,
    /// The number of conditions, including those that an interrupt skipped.
    pub conditions: usize,
    /// The conditions that hold because the action changes no symbol of the invariant.
    pub by_frame: Vec<Goal>,
    /// The stratification of the sorts, or the sorts that a cycle left unordered.
    pub order: Result<Vec<String>, Vec<String>>,
    /// The duration of the run, in seconds.
    pub seconds: f64,
}

impl Report {
    /// The conditions that are not proved.
    pub fn failures(&self) -> impl Iterator<Item = &Outcome> {
        self.outcomes.iter().filter(|outcome| outcome.verdict != Verdict::Proved)
    }

    /// The number of proved conditions.
    #[must_use]
    pub fn proved(&self) -> usize {
        self.outcomes.len() - self.failures().count()
    }

    /// The exit status: 0 if everything is proved, 1 if something failed, and otherwise 3 for an interrupt.
    #[must_use]
    pub fn status(&self) -> u8 {
        let interrupted = self.outcomes.iter().any(|outcome| outcome.verdict == Verdict::Interrupted);
        let failed = self.failures().any(|outcome| outcome.verdict != Verdict::Interrupted);
        match (failed || self.order.is_err(), interrupted) {
            (true, _) => 1,
            (false, true) => 3,
            (false, false) => 0,
        }
    }

    /// The hints of this run, if it recorded any.
    #[must_use]
    pub fn hints(&self) -> Hints {
        let mut hints = Hints::default();
        for outcome in &self.outcomes {
            if let Some(core) = &outcome.core {
                hints.insert(outcome.goal.to_string(), core.clone());
            }
        }
        hints
    }

    /// The report as JSON.
    #[must_use]
    pub fn json(&self, settings: &Settings) -> Value {
        let conditions = self.outcomes.iter().map(|outcome| ConditionJson {
            group: outcome.goal.group(),
            kind: outcome.goal.kind(),
            name: outcome.goal.name(),
            verdict: outcome.verdict.describe(),
            seconds: outcome.seconds,
            attempts: outcome.attempts,
        });
        let report = ReportJson {
            solver: settings.solver.version(),
            seed: settings.seed,
            seconds: self.seconds,
            conditions_in_all: self.conditions,
            proved: self.proved(),
            not_proved: self.failures().count(),
            by_frame: self.by_frame.len(),
            order_of_sorts: self.order.as_deref().ok(),
            conditions: conditions.collect(),
        };
        serde_json::to_value(report).expect("every key is a string")
    }
}

/// The schema of [`Report::json`].
#[derive(Serialize)]
struct ReportJson<'a> {
    solver: &'a str,
    seed: u32,
    seconds: f64,
    conditions_in_all: usize,
    proved: usize,
    not_proved: usize,
    by_frame: usize,
    order_of_sorts: Option<&'a [String]>,
    conditions: Vec<ConditionJson<'a>>,
}

#[derive(Serialize)]
struct ConditionJson<'a> {
    group: &'a str,
    kind: &'a str,
    name: &'a str,
    verdict: String,
    seconds: f64,
    attempts: usize,
}

/// Proves the goals that `wanted` selects. Calls `on_outcome` with each outcome, the number of finished conditions and
/// their total.
pub fn prove(
    spec: &Spec,
    settings: &Settings,
    wanted: impl Fn(&Goal) -> bool,
    on_outcome: impl Fn(&Outcome, usize, usize) + Sync,
    stop: &AtomicBool,
) -> Report {
    let start = Instant::now();
    let (mut goals, mut by_frame) = goals(spec);
    goals.retain(&wanted);
    by_frame.retain(&wanted);

    let next = AtomicUsize::new(0);
    let done = Mutex::new((Vec::new(), Edges::new()));
    thread::scope(|scope| {
        for _ in 0..settings.threads.get() {
            scope.spawn(|| {
                while let Some((first, batch)) = claim_batch(&goals, &next, stop) {
                    let batch_outcomes = attempt_batch(spec, batch, settings, stop);
                    for ((at, goal), proved) in (first..).zip(batch).zip(batch_outcomes) {
                        if stop.load(Ordering::Relaxed) && proved.is_none() {
                            return;
                        }
                        let found = edges(spec, &condition(spec, goal, None));
                        let outcome = proved.unwrap_or_else(|| attempt(spec, goal, settings, stop));
                        let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
                        let (outcomes, all_edges) = &mut *done;
                        on_outcome(&outcome, outcomes.len() + 1, goals.len());
                        outcomes.push((at, outcome));
                        all_edges.extend(found);
                    }
                }
            });
        }
    });

    let (mut outcomes, edges) = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    outcomes.sort_by_key(|(at, _)| *at);
    let first_skipped =
        (0..goals.len()).find(|at| outcomes.get(*at).is_none_or(|(position, _)| position != at));
    let mut outcomes: Vec<Outcome> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    if let Some(at) = first_skipped {
        // Record the first skipped condition, so that an interrupted run cannot report success.
        let goal = goals[at].clone();
        let verdict = Verdict::Interrupted;
        outcomes.push(Outcome { goal, verdict, seconds: 0.0, attempts: 0, core: None });
    }
    let conditions = goals.len();
    Report { outcomes, conditions, by_frame, order: order(&edges), seconds: start.elapsed().as_secs_f64() }
}

/// Claims the next batch of goals, and returns it with the position of its first goal.
fn claim_batch<'a>(goals: &'a [Goal], next: &AtomicUsize, stop: &AtomicBool) -> Option<(usize, &'a [Goal])> {
    if stop.load(Ordering::Relaxed) {
        return None;
    }
    let first = next.fetch_add(BATCH_SIZE, Ordering::Relaxed);
    let batch = goals.get(first..goals.len().min(first.saturating_add(BATCH_SIZE)))?;
    (!batch.is_empty()).then_some((first, batch))
}

/// Sends the goals that have hints to one solver process. Returns an outcome for each goal that this proves.
fn attempt_batch(
    spec: &Spec,
    goals: &[Goal],
    settings: &Settings,
    stop: &AtomicBool,
) -> Vec<Option<Outcome>> {
    let mut outcomes = vec![None; goals.len()];
    if settings.record {
        return outcomes;
    }
    let hinted = |(at, goal): (usize, &Goal)| Some((at, settings.hints.get(&goal.to_string())?));
    let hinted: Vec<_> = goals.iter().enumerate().filter_map(hinted).collect();
    let query = |(at, hint): &(usize, &_)| condition(spec, &goals[*at], Some(*hint)).text(false);
    let queries: Vec<String> = hinted.iter().map(query).collect();
    let (_, seconds, _) = ATTEMPTS[0];
    let proved = settings.solver.ask_batch(&queries, seconds, settings.seed, stop);
    for ((at, _), seconds) in hinted.iter().zip(proved) {
        let outcome = |seconds| Outcome {
            goal: goals[*at].clone(),
            verdict: Verdict::Proved,
            seconds,
            attempts: 1,
            core: None,
        };
        outcomes[*at] = seconds.map(outcome);
    }
    outcomes
}

/// Tries the `ATTEMPTS` until one decides `goal`. Only a query with all hypotheses can refute it.
fn attempt(spec: &Spec, goal: &Goal, settings: &Settings, stop: &AtomicBool) -> Outcome {
    let start = Instant::now();
    let hint = settings.hints.get(&goal.to_string());
    let mut attempts = ATTEMPTS;
    if settings.record {
        // A new hint should come from all hypotheses. The old hint becomes the last resort.
        attempts.rotate_left(1);
    }
    let mut outcome = Outcome {
        goal: goal.clone(),
        verdict: Verdict::Undecided("no attempt was made".to_string()),
        seconds: 0.0,
        attempts: 0,
        core: None,
    };

    for (hinted, seconds, seed) in attempts {
        if hinted && hint.is_none() {
            continue;
        }
        let query = condition(spec, goal, hint.filter(|_| hinted)).text(settings.record);
        let (answer, rest) = settings.solver.ask(&query, seconds, settings.seed.wrapping_add(seed), stop);
        outcome.attempts += 1;
        match answer {
            Answer::Unsat => {
                outcome.verdict = Verdict::Proved;
                outcome.core = settings.record.then(|| core(&rest));
                break;
            }
            // The hint may have omitted a hypothesis that the condition needs, so this model refutes nothing.
            Answer::Sat if hinted => {}
            Answer::Sat => {
                outcome.verdict = Verdict::Refuted;
                break;
            }
            Answer::None(why) => outcome.verdict = Verdict::Undecided(why),
            Answer::Interrupted => {
                outcome.verdict = Verdict::Interrupted;
                break;
            }
        }
    }
    outcome.seconds = start.elapsed().as_secs_f64();
    outcome
}

/// Extracts the names of the optional hypotheses from an unsatisfiable core.
fn core(printed: &str) -> BTreeSet<String> {
    let names = printed.split(|c: char| c.is_whitespace() || c == '(' || c == ')');
    names.filter_map(|name| name.strip_prefix("known.")).map(str::to_string).collect()
}
