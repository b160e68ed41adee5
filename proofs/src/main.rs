//! `cargo prove`: proves the protocol safe, and checks that the proof is not vacuous.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use clap::{Args, Parser, Subcommand};
use dkv_proofs::conditions::{Goal, goals};
use dkv_proofs::hints::Hints;
use dkv_proofs::mutants::{MutantList, witness};
use dkv_proofs::output::{Progress, print, try_print};
use dkv_proofs::prove::{Outcome, Report, Settings, Verdict, prove};
use dkv_proofs::solver::Solver;
use dkv_proofs::spec::Spec;
use dkv_proofs::{Theory, executions, executions_file};
use serde::Serialize;
use serde_json::Value;

/// Prove the protocol safe for any number of nodes, terms and entries.
///
/// Exit status: 0 everything is proved, 1 a condition is refuted or undecided, 2 invalid arguments or no solver,
/// 3 interrupted or output closed.
#[derive(Parser)]
#[command(name = "cargo prove", bin_name = "cargo prove", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    proof: Proof,
}

/// Options of the proof itself, which runs if no subcommand is given.
#[derive(Args)]
struct Proof {
    /// Prove only this theory: protocol, membership or sessions.
    #[arg(long, value_name = "NAME", value_parser = theory)]
    theory: Option<Theory>,
    /// Prove only the conditions of this action, invariant, theorem, step property or lemma (repeatable).
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Omit this axiom, to see which conditions depend on it (repeatable).
    #[arg(long, value_name = "AXIOM", conflicts_with = "record")]
    without: Vec<String>,
    /// Random seed of the solver.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    seed: u32,
    /// Print every condition instead of totals by action and property.
    #[arg(long)]
    list: bool,
    /// Ignore the hints and give every condition all hypotheses.
    #[arg(long)]
    no_hints: bool,
    /// Prove without hints, and save the hypotheses that were needed to hints.txt.
    #[arg(long, conflicts_with = "only")]
    record: bool,
    #[command(flatten)]
    shared: SharedOptions,
}

/// Options that all subcommands share.
#[derive(Args)]
struct SharedOptions {
    /// Name or path of the solver, z3 or cvc5 (default: DKV_SOLVER, or z3).
    #[arg(long, value_name = "PROGRAM")]
    solver: Option<PathBuf>,
    /// Number of solver processes (default: one per core).
    #[arg(long, value_name = "COUNT")]
    threads: Option<NonZeroUsize>,
    /// Print one line of JSON for each theory.
    #[arg(long)]
    json: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Find a counterexample to induction for each mutant (a weakened action).
    Mutants {
        /// Mutants to check (default: all).
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Check only this theory: protocol, membership or sessions.
        #[arg(long, value_name = "NAME", value_parser = theory)]
        theory: Option<Theory>,
        #[command(flatten)]
        shared: SharedOptions,
    },
    /// Find executions that lead from the initial state to a mutant's violation.
    ///
    /// Each is printed as specification steps and as a scenario. `cargo model replay proofs/executions/BUG.scn` plays
    /// the scenario.
    Executions {
        /// Mutants to check (default: all in executions.list).
        #[arg(value_name = "MUTANT")]
        names: Vec<String>,
        #[command(flatten)]
        shared: SharedOptions,
    },
    /// Find a non-trivial state in which each action is enabled.
    Witnesses {
        /// Actions to check (default: all).
        #[arg(value_name = "ACTION")]
        names: Vec<String>,
        /// Check only this theory: protocol, membership or sessions.
        #[arg(long, value_name = "NAME", value_parser = theory)]
        theory: Option<Theory>,
        #[command(flatten)]
        shared: SharedOptions,
    },
}

fn theory(name: &str) -> Result<Theory, String> {
    let names = Theory::ALL.map(Theory::name).join(", ");
    let named = Theory::ALL.into_iter().find(|theory| theory.name() == name);
    named.ok_or_else(|| format!("unknown theory; choose one of {names}"))
}

impl Arguments {
    fn shared(&self) -> &SharedOptions {
        match &self.command {
            None => &self.proof.shared,
            Some(
                Command::Mutants { shared, .. }
                | Command::Executions { shared, .. }
                | Command::Witnesses { shared, .. },
            ) => shared,
        }
    }

    /// The theory that the command is restricted to, if any.
    fn theory(&self) -> Option<Theory> {
        match &self.command {
            None => self.proof.theory,
            Some(Command::Mutants { theory, .. } | Command::Witnesses { theory, .. }) => *theory,
            // Executions become scenarios, which support only the actions of this theory.
            Some(Command::Executions { .. }) => Some(Theory::Protocol),
        }
    }

    /// The names given on the command line, and a description of their kind for error messages.
    fn names(&self) -> (&[String], &'static str) {
        match &self.command {
            None => (&self.proof.only, "condition, action or property"),
            Some(Command::Mutants { names, .. }) => (names, "mutant"),
            Some(Command::Executions { names, .. }) => (names, "mutant with an execution"),
            Some(Command::Witnesses { names, .. }) => (names, "action"),
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let stop = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&stop);
    if let Err(error) = ctrlc::set_handler(move || flag.store(true, Ordering::Relaxed)) {
        eprintln!("warning: cannot handle Ctrl-C, so an interrupt will print no report: {error}");
    }
    match run(&arguments, &stop) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the command on each selected theory and returns the exit status. A failure outranks an interrupt.
fn run(arguments: &Arguments, stop: &AtomicBool) -> Result<u8, String> {
    let solver = arguments.shared().solver.clone().unwrap_or_else(Solver::default_program);
    let theories = theories(arguments)?;
    let solver = Solver::open(&solver)?;
    let mut statuses = Vec::new();
    for (theory, spec) in theories {
        if stop.load(Ordering::Relaxed) {
            eprintln!("{}: skipped, because the run was stopped", theory.name());
            statuses.push(3);
            continue;
        }
        statuses.push(run_theory(arguments, theory, &spec, solver.clone(), stop)?);
    }
    let worst = [1, 3].into_iter().find(|status| statuses.contains(status));
    Ok(worst.unwrap_or(0))
}

/// Reads the theories to run. If names are given, only the theories that define one of them are returned.
fn theories(arguments: &Arguments) -> Result<Vec<(Theory, Spec)>, String> {
    let (names, what) = arguments.names();
    let mut wanted = Vec::new();
    let mut unknown = names.to_vec();
    let selected = Theory::ALL.into_iter().filter(|one| arguments.theory().is_none_or(|only| only == *one));
    for theory in selected {
        let mut spec = theory.read()?;
        if !arguments.proof.without.iter().all(|axiom| spec.remove_axiom(axiom)) {
            continue;
        }
        let known = names_in(arguments, theory, &spec)?;
        if names.is_empty() || names.iter().any(|name| known.contains(name)) {
            unknown.retain(|name| !known.contains(name));
            wanted.push((theory, spec));
        }
    }
    match unknown.first() {
        Some(name) => {
            let place = arguments.theory().map_or(String::new(), |theory| format!(" in {}", theory.name()));
            Err(format!("there is no {what} called {name:?}{place}"))
        }
        None if wanted.is_empty() => {
            Err(format!("no theory has the axioms {}", arguments.proof.without.join(", ")))
        }
        None => Ok(wanted),
    }
}

/// The names that the command accepts for a theory: its conditions, mutants or actions.
fn names_in(arguments: &Arguments, theory: Theory, spec: &Spec) -> Result<Vec<String>, String> {
    Ok(match &arguments.command {
        None => {
            let (goals, by_frame) = goals(spec);
            let names = |goal: &Goal| [goal.group().to_string(), goal.name().to_string(), goal.to_string()];
            goals.iter().chain(&by_frame).flat_map(names).collect()
        }
        Some(Command::Mutants { .. }) => {
            let mutants = MutantList::read(&theory.mutants_file(), spec)?.mutants;
            mutants.into_iter().map(|mutant| mutant.name).collect()
        }
        Some(Command::Executions { .. }) => {
            executions::read(&executions_file())?.into_iter().map(|execution| execution.mutant).collect()
        }
        Some(Command::Witnesses { .. }) => spec.actions.iter().map(|action| action.name.clone()).collect(),
    })
}

/// Caps `--threads`, so that a huge value cannot exhaust the machine's threads.
const THREADS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("it is not zero");

/// Runs the proof or the chosen search on one theory, and returns the exit status.
fn run_theory(
    arguments: &Arguments,
    theory: Theory,
    spec: &Spec,
    solver: Solver,
    stop: &AtomicBool,
) -> Result<u8, String> {
    let shared = arguments.shared();
    let threads = shared.threads.or_else(|| thread::available_parallelism().ok());
    let threads = threads.unwrap_or(NonZeroUsize::MIN).min(THREADS_MAX);
    if !shared.json {
        print(format_args!("--- {} ---", theory.name()));
    }
    match &arguments.command {
        None => run_proof(&arguments.proof, theory, spec, solver, threads, stop),
        Some(Command::Mutants { names, .. }) => {
            let mutant_list = MutantList::read(&theory.mutants_file(), spec)?;
            let all: Vec<&str> = mutant_list.mutants.iter().map(|mutant| mutant.name.as_str()).collect();
            let search = |name: &str| {
                let mutant = mutant_list.mutants.iter().find(|mutant| mutant.name == name);
                mutant.ok_or("unknown".to_string())?.find_counterexample(spec, &mutant_list, &solver, stop)
            };
            run_searches("mutants refused", &all, names, search, shared.json, threads, stop)
        }
        Some(Command::Executions { names, .. }) => {
            let mutant_list = MutantList::read(&theory.mutants_file(), spec)?;
            let list = executions::read(&executions_file())?;
            let all: Vec<&str> = list.iter().map(|execution| execution.mutant.as_str()).collect();
            let search = |name: &str| -> Result<String, String> {
                let execution = list.iter().find(|execution| execution.mutant == name).ok_or("unknown")?;
                let found = execution.find(spec, &mutant_list, &solver, stop)?;
                Ok(format!("{}\n{}", found.text, found.scenario))
            };
            run_searches("executions found", &all, names, search, shared.json, threads, stop)
        }
        Some(Command::Witnesses { names, .. }) => {
            let mutant_list = MutantList::read(&theory.mutants_file(), spec)?;
            let all: Vec<&str> = spec.actions.iter().map(|action| action.name.as_str()).collect();
            let search =
                |name: &str| witness(spec, spec.action(name).ok_or("unknown")?, &mutant_list, &solver, stop);
            run_searches("actions can happen", &all, names, search, shared.json, threads, stop)
        }
    }
}

/// If the first this many conditions are all undecided, the solver is taken to be broken and the run stops.
const UNANSWERED_MAX: usize = 4;

/// Proves the selected conditions and prints the report. `--record` writes hints only if the run succeeds.
fn run_proof(
    arguments: &Proof,
    theory: Theory,
    spec: &Spec,
    solver: Solver,
    threads: NonZeroUsize,
    stop: &AtomicBool,
) -> Result<u8, String> {
    let hints = if arguments.no_hints { Hints::default() } else { Hints::read(&theory.hints_file())? };
    let settings = Settings { solver, seed: arguments.seed, threads, hints, record: arguments.record };
    let wanted =
        |goal: &Goal| arguments.only.is_empty() || arguments.only.iter().any(|name| is_named(goal, name));
    let progress = Progress::default();
    let unanswered = AtomicUsize::new(0);
    let on_outcome = |outcome: &Outcome, done: usize, all: usize| {
        // Report a failure at once, because the whole run may take long.
        match &outcome.verdict {
            Verdict::Proved | Verdict::Interrupted => {}
            failed => progress.note(format_args!("{}: {}", outcome.goal, failed.describe())),
        }
        if matches!(outcome.verdict, Verdict::Undecided(_)) {
            let unanswered = unanswered.fetch_add(1, Ordering::Relaxed) + 1;
            if unanswered == done && done == UNANSWERED_MAX && done < all {
                progress.note("stopping: the solver has answered no condition so far");
                stop.store(true, Ordering::Relaxed);
            }
        }
        progress.update(format_args!("{done} of {all}  {}", outcome.goal));
    };
    let report = prove(spec, &settings, wanted, on_outcome, stop);
    progress.end();
    if arguments.record && report.status() == 0 {
        let text = report.hints().text();
        std::fs::write(theory.hints_file(), text)
            .map_err(|error| format!("cannot write the hints: {error}"))?;
    }
    if arguments.shared.json {
        print_json(&Output::Proof { theory: theory.name(), report: report.json(&settings) });
    } else {
        print_report(&report, &settings, arguments.list);
    }
    Ok(report.status())
}

fn is_named(goal: &Goal, name: &str) -> bool {
    goal.group() == name || goal.name() == name || goal.to_string() == name
}

/// Prints each condition if `list` is set and the totals otherwise, then the failures and a summary.
fn print_report(report: &Report, settings: &Settings, list: bool) {
    // After an interrupt, partial totals could be mistaken for complete ones.
    let is_complete = report.outcomes.iter().all(|outcome| outcome.verdict != Verdict::Interrupted);
    if list {
        for Outcome { goal, verdict, seconds, .. } in &report.outcomes {
            print(format_args!("{seconds:8.3} s  {:60} {}", goal.to_string(), verdict.describe()));
        }
        for goal in &report.by_frame {
            print(format_args!("{:10}  {:60} holds by frame", "", goal.to_string()));
        }
    } else if is_complete {
        print_totals(report, settings, "action", Goal::group, Goal::name);
        print_totals(report, settings, "property", Goal::property, Goal::group);
    }
    match &report.order {
        Ok(_) if !is_complete => {}
        Ok(order) => print(format_args!("decidable: the sorts are stratified as {}", order.join(" > "))),
        Err(cycle) => {
            print(format_args!("NOT DECIDABLE: the sort graph has a cycle among {}", cycle.join(", ")));
        }
    }
    for outcome in report.failures() {
        print(format_args!("NOT PROVED: {}: {}", outcome.goal, outcome.verdict.describe()));
    }
    print(format_args!(
        "{} of {} conditions proved in {:.1} s by {} with seed {}, {} more hold by frame",
        report.proved(),
        report.conditions,
        report.seconds,
        settings.solver.version(),
        settings.seed,
        report.by_frame.len()
    ));
}

/// Prints one row for each value of `key`: the conditions proved, their total time, and `part` of the slowest one.
fn print_totals(
    report: &Report,
    settings: &Settings,
    title: &str,
    key: fn(&Goal) -> &str,
    part: fn(&Goal) -> &str,
) {
    let mut keys: Vec<&str> = Vec::new();
    for outcome in &report.outcomes {
        if !keys.contains(&key(&outcome.goal)) {
            keys.push(key(&outcome.goal));
        }
    }
    let solver = settings.solver.name();
    print(format_args!("{title:36} proved by {solver:>8}   by frame   seconds   slowest"));
    for wanted in keys {
        let members = || report.outcomes.iter().filter(|outcome| key(&outcome.goal) == wanted);
        let proved = members().filter(|outcome| outcome.verdict == Verdict::Proved).count();
        let by_frame = report.by_frame.iter().filter(|goal| key(goal) == wanted).count();
        let seconds: f64 = members().map(|outcome| outcome.seconds).sum();
        let longest = members().max_by(|a, b| a.seconds.total_cmp(&b.seconds));
        let longest = longest.map_or("", |outcome| part(&outcome.goal));
        print(format_args!(
            "{wanted:36} {proved:7} of {:7} {by_frame:10} {seconds:9.2}   {longest}",
            members().count()
        ));
    }
}

/// Runs the searches in parallel, and prints each result as soon as it is known. Returns the exit status.
fn run_searches(
    what: &str,
    all: &[&str],
    names: &[String],
    search: impl Fn(&str) -> Result<String, String> + Sync,
    as_json: bool,
    threads: NonZeroUsize,
    stop: &AtomicBool,
) -> Result<u8, String> {
    let wanted = |name: &&&str| names.is_empty() || names.iter().any(|wanted| wanted == **name);
    let wanted: Vec<&str> = all.iter().filter(wanted).copied().collect();
    let start = Instant::now();
    let next = AtomicUsize::new(0);
    let progress = Progress::default();
    let work = || {
        let mut found = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(name) = wanted.get(at).filter(|_| !stop.load(Ordering::Relaxed)) else { break };
            progress.update(format_args!("{} of {}  {name}", at + 1, wanted.len()));
            let start = Instant::now();
            let result = search(name);
            let seconds = start.elapsed().as_secs_f64();
            let text = match &result {
                Ok(model) => format!("{name} ({seconds:.1} s)\n{model}"),
                Err(error) => format!("NOT FOUND: {name}: {error}\n"),
            };
            if !as_json && !try_print(text) {
                // The output is closed. Stop the running solvers instead of exiting without them.
                stop.store(true, Ordering::Relaxed);
            }
            found.push((*name, result, seconds));
        }
        found
    };
    let mut found: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.get()).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a search does not panic")).collect()
    });
    found.sort_by_key(|(name, ..)| all.iter().position(|other| other == name));
    progress.end();
    let good = found.iter().filter(|(_, result, _)| result.is_ok()).count();
    if as_json {
        let results = found.iter().map(|(name, result, seconds)| ResultJson {
            name,
            model: result.as_ref().ok(),
            error: result.as_ref().err(),
            seconds: *seconds,
        });
        let count = BTreeMap::from([(what.replace(' ', "_"), good)]);
        print_json(&Output::Searches { count, results: results.collect() });
    } else {
        print(format_args!("{good} of {} {what}, in {:.1} s", wanted.len(), start.elapsed().as_secs_f64()));
    }
    let failed = found.iter().any(|(_, result, _)| result.is_err());
    Ok(match (stop.load(Ordering::Relaxed), failed) {
        (true, _) => 3,
        (false, true) => 1,
        (false, false) => 0,
    })
}

/// The schema of `--json`.
#[derive(Serialize)]
#[serde(untagged)]
enum Output<'a> {
    Proof {
        theory: &'a str,
        #[serde(flatten)]
        report: Value,
    },
    Searches {
        /// The number of searches that succeeded, under a key that names their kind.
        #[serde(flatten)]
        count: BTreeMap<String, usize>,
        results: Vec<ResultJson<'a>>,
    },
}

#[derive(Serialize)]
struct ResultJson<'a> {
    name: &'a str,
    model: Option<&'a String>,
    error: Option<&'a String>,
    seconds: f64,
}

fn print_json(output: &Output) {
    print(serde_json::to_string(output).expect("every key is a string"));
}
