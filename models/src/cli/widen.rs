//! `cargo model widen`: runs configurations with each budget raised by one, and prints the results.
//!
//! Each run has its own process, because a search never frees its interned values and there are thousands
//! of runs.

use std::io::{self, Read as _};
use std::num::NonZeroUsize;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::Args;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::checker::report::{Report, program};
use dkv_models::configurations::counts::Pinned;
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::inputs::budgets::Budget;
use dkv_models::search::progress::Watch;
use dkv_models::suite::widen::{Outcome, Widened, widen};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::names;
use super::process::{cores, say, stop_when_interrupted};

/// By default, `widen` takes the configurations with at most this many pinned states, and [`LARGER`].
const SMALL_STATES_MAX: usize = 100_000;
/// One larger configuration each for reads, crashes, snapshots, membership and transfers.
const LARGER: [&str; 5] = ["two-reads", "crash", "late-reads", "removal", "transfer"];
/// By default, a run may take as many transitions as its configuration has, within these limits.
const CAP_MIN: usize = 150_000;
const CAP_MAX: usize = 3_000_000;

/// How often a thread that waits for a run checks for an interrupt.
const POLL: Duration = Duration::from_millis(50);

/// The outcomes as the summary and the JSON output name them.
const OUTCOMES: [&str; 6] = ["exhausted", "capped", "no_effect", "cannot_raise", "violated", "unfinished"];

/// The arguments of `cargo model widen`.
#[derive(Args, Default)]
pub(crate) struct Arguments {
    /// The configurations to widen. The default is all with at most 100,000 states, and five larger ones.
    #[arg(value_name = "CONFIG", value_parser = names::exhaustible_direct)]
    configurations: Vec<&'static str>,
    /// Also give each default configuration, one at a time, the budgets that it lacks and a named one has.
    #[arg(long, requires = "configurations")]
    related: bool,
    /// Stop each run after this many transitions, and report it as capped. The default is the
    /// configuration's pinned transitions, but at least 150,000 and at most 3,000,000.
    #[arg(long, value_name = "COUNT", value_parser = names::count)]
    states_max: Option<NonZeroUsize>,
    /// Number of parallel runs. The default is the number of cores.
    #[arg(long, value_name = "COUNT", value_parser = names::threads)]
    threads: Option<NonZeroUsize>,
    /// Stop at the first violation.
    #[arg(long)]
    fail_fast: bool,
    /// Inject this bug.
    #[arg(long, value_name = "NAME", value_parser = names::bug)]
    bug: Option<Bug>,
    /// Print one JSON object with all runs.
    #[arg(long)]
    json: bool,
    /// Raise only this budget of the first configuration, in this process, and print the run as JSON.
    #[arg(long, hide = true, value_name = "BUDGET", requires = "configurations")]
    child: Option<Budget>,
}

impl Arguments {
    /// The arguments with which `accept` widens. The configuration whose counts changed may be too small to show the
    /// harm, and one that could show it may lack the triggering event. The `related` runs cover that case.
    pub(crate) fn before_pinning(configurations: Vec<&'static str>, related: bool) -> Arguments {
        Arguments { configurations, related, fail_fast: true, ..Arguments::default() }
    }

    /// Lists the runs. Named configurations come first, and small ones before large ones, because their counterexamples
    /// are the easiest to read.
    fn plan<'a>(&self, all: &'a [Configuration]) -> Vec<(&'a Configuration, Budget)> {
        let is_named = |it: &Configuration| self.configurations.contains(&it.name);
        let is_default = |it: &Configuration| pinned(it).0 <= SMALL_STATES_MAX || LARGER.contains(&it.name);
        let is_related = |it: &Configuration, budget| {
            it.budgets.get(budget) == 0
                && all.iter().any(|named| is_named(named) && named.budgets.get(budget) > 0)
        };

        let mut plan: Vec<_> = all.iter().flat_map(|it| Budget::ALL.map(|budget| (it, budget))).collect();
        plan.retain(|&(it, budget)| match self.configurations.is_empty() {
            true => is_default(it),
            false if is_named(it) => true,
            false => self.related && is_default(it) && is_related(it, budget),
        });
        plan.sort_by_key(|(it, _)| (!is_named(it), pinned(it).0));
        plan
    }

    fn cap(&self, configuration: &Configuration) -> NonZeroUsize {
        let default = NonZeroUsize::new(pinned(configuration).1.clamp(CAP_MIN, CAP_MAX));
        self.states_max.or(default).expect("CAP_MIN is not zero")
    }
}

fn pinned(configuration: &Configuration) -> Pinned {
    configuration.pinned.unwrap_or_default()
}

/// One run, as its process reports it and as `--json` prints it.
#[derive(Default, Serialize, Deserialize)]
struct Run {
    name: String,
    budget: String,
    /// The raised value, as `--budget` takes it.
    count: Option<u8>,
    states_max: usize,
    /// One of [`OUTCOMES`].
    outcome: String,
    /// The outcome in words, with the path of a violation.
    text: String,
    /// The `check` command that repeats the search without a cap.
    command: Option<String>,
    /// The report of the search as `check --json` prints it, or null if there was none.
    report: Value,
}

impl Run {
    fn unfinished(arguments: &Arguments, configuration: &Configuration, budget: Budget) -> Run {
        Run {
            name: configuration.name.to_owned(),
            budget: budget.name(),
            states_max: arguments.cap(configuration).get(),
            outcome: "unfinished".to_owned(),
            text: "stopped".to_owned(),
            ..Run::default()
        }
    }

    fn with_result(self, Widened { count, outcome, report, .. }: Widened, bug: Option<Bug>) -> Run {
        let (outcome, text) = match outcome {
            Outcome::Exhausted => ("exhausted", "exhausted, all hold".to_owned()),
            Outcome::Capped { is_used: true } => ("capped", "capped".to_owned()),
            Outcome::Capped { .. } => ("capped", "capped before the raised budget was used".to_owned()),
            Outcome::NoEffect => ("no_effect", "no effect: the raised budget is never used".to_owned()),
            Outcome::CannotRaise(reason) => ("cannot_raise", format!("cannot raise: {reason}")),
            Outcome::Violated => ("violated", report.as_ref().map(Report::verdict_text).unwrap_or_default()),
            _ => return self,
        };
        let bug = bug.map_or(String::new(), |bug| format!(" --bug {bug}"));
        let command =
            format!("{} check --config {} --budget {}={count}{bug}", program(), self.name, self.budget);
        Run {
            count: Some(count),
            outcome: outcome.to_owned(),
            text,
            command: report.is_some().then_some(command),
            report: report.as_ref().map_or(Value::Null, Report::json),
            ..self
        }
    }

    fn line(&self, position: &str) -> String {
        let number = |key: &str| self.report[key].as_u64().map_or("–".to_owned(), |it| it.to_string());
        let budget = self.count.map_or(self.budget.clone(), |count| format!("{}={count}", self.budget));
        row(position, &self.name, &budget, &number("distinct_states"), &number("transitions"), &self.text)
    }
}

fn row(run: &str, name: &str, budget: &str, states: &str, transitions: &str, result: &str) -> String {
    format!("{run:>9}  {name:<28} {budget:<17} {states:>9} {transitions:>11}  {result}")
}

/// Runs the command. Returns 1 after a violation, 3 if a run did not finish, and 0 otherwise, even if runs
/// were capped.
pub(crate) fn run(arguments: &Arguments) -> u8 {
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let start = Instant::now();
    let all = configurations::of_set(Set::Deep);
    let plan = arguments.plan(&all);

    if let (Some(budget), Some((configuration, _))) = (arguments.child, plan.first()) {
        let search = || widen(configuration, budget, arguments.cap(configuration), &watch);
        let widened = watch.narrating(|| with_bug(arguments.bug, search));
        let run = Run::unfinished(arguments, configuration, budget).with_result(widened, arguments.bug);
        say(&json!(run).to_string());
        return 0;
    }
    if !arguments.json {
        say(&row("run", "config", "budget", "distinct", "transitions", "result"));
    }
    let runs = run_all(arguments, &plan, &watch);
    let seconds = start.elapsed().as_secs_f64();

    let count = |outcome: &str| runs.iter().filter(|run| run.outcome == outcome).count();
    let transitions: u64 = runs.iter().filter_map(|run| run.report["transitions"].as_u64()).sum();
    if arguments.json {
        let outcomes = Value::from_iter(OUTCOMES.map(|outcome| (outcome, count(outcome))));
        let all =
            json!({ "seconds": seconds, "transitions": transitions, "outcomes": outcomes, "runs": runs });
        say(&all.to_string());
    } else {
        let counts = OUTCOMES.map(|outcome| format!("{} {}", count(outcome), outcome.replace('_', " ")));
        say(&format!(
            "{} runs, {transitions} transitions in {seconds:.1} s: {}",
            runs.len(),
            counts.join(", ")
        ));
        let violated = runs.iter().filter(|run| run.outcome == "violated");
        for command in violated.flat_map(|run| &run.command) {
            say(&format!("to repeat: {command}"));
        }
    }

    match (count("violated"), count("unfinished")) {
        (0, 0) => 0,
        (0, _) => 3,
        _ => 1,
    }
}

/// Executes the plan in parallel and reports progress. Returns the runs in the order of the plan.
fn run_all(arguments: &Arguments, plan: &[(&Configuration, Budget)], watch: &Watch) -> Vec<Run> {
    let unfinished = |&(configuration, budget): &_| Run::unfinished(arguments, configuration, budget);
    let runs = Mutex::new(plan.iter().map(unfinished).collect::<Vec<_>>());
    let started = AtomicUsize::new(0);
    let done = AtomicUsize::new(0);
    let work = || {
        while !watch.is_stopped() {
            let at = started.fetch_add(1, Ordering::Relaxed);
            let Some(planned @ &(configuration, budget)) = plan.get(at) else { return };
            let run = match in_own_process(arguments, configuration, budget, watch) {
                Ok(run) => run,
                Err(_) if watch.is_stopped() => return,
                Err(error) => Run { text: format!("FAILED: {error}"), ..unfinished(planned) },
            };
            if arguments.fail_fast && run.outcome == "violated" {
                watch.stop();
            }
            let done = 1 + done.fetch_add(1, Ordering::Relaxed);
            if !arguments.json {
                say(&run.line(&format!("{done}/{}", plan.len())));
            } else if done.is_multiple_of(100) {
                tell!("finished {done} of {} runs", plan.len());
            }
            runs.lock().expect("no thread panics with the lock")[at] = run;
        }
    };

    let threads = arguments.threads.unwrap_or_else(cores).get().min(plan.len());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    runs.into_inner().expect("no thread panics with the lock")
}

/// Executes one run in a child process, and kills that process when `watch` is stopped.
fn in_own_process(
    arguments: &Arguments,
    configuration: &Configuration,
    budget: Budget,
    watch: &Watch,
) -> io::Result<Run> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["widen", configuration.name, "--child", &budget.name()]);
    command.args(["--states-max", &arguments.cap(configuration).to_string()]);
    command.args(arguments.bug.iter().flat_map(|bug| ["--bug", bug.name()]));
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut stdout = child.stdout.take().expect("it is piped");

    let mut output = Vec::new();
    let (reading, has_read) = mpsc::channel();
    thread::scope(|scope| {
        let output = &mut output;
        // A failed read leaves incomplete JSON, which is reported below.
        scope.spawn(move || _ = reading.send(stdout.read_to_end(output)));
        while matches!(has_read.recv_timeout(POLL), Err(RecvTimeoutError::Timeout)) {
            if watch.is_stopped() {
                _ = child.kill();
            }
        }
    });

    let status = child.wait()?;
    serde_json::from_slice(&output)
        .map_err(|_| io::Error::other(format!("its process ended without a report ({status})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/mutants/planted` has a bug that changes only the first configuration's counts, and whose stale
    /// read needs this run.
    #[test]
    fn accept_plans_the_budgets_of_a_changed_configuration_for_those_that_lack_them() {
        let all = configurations::of_set(Set::Deep);
        let raised_in_two_reads = |related| {
            let plan = Arguments::before_pinning(vec!["quick-unconfirmed-reads"], related).plan(&all);
            plan.iter()
                .filter(|(it, _)| it.name == "two-reads")
                .map(|(_, budget)| *budget)
                .collect::<Vec<_>>()
        };
        assert_eq!(raised_in_two_reads(true), [Budget::QuorumChecks, Budget::Heartbeats]);
        assert_eq!(raised_in_two_reads(false), []);
    }

    #[test]
    fn the_default_plan_raises_every_budget_of_the_larger_configurations() {
        let all = configurations::of_set(Set::Deep);
        let plan = Arguments::default().plan(&all);
        for name in LARGER {
            assert_eq!(plan.iter().filter(|(it, _)| it.name == name).count(), Budget::ALL.len(), "{name}");
        }
    }
}
