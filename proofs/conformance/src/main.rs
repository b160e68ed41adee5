//! `cargo conform`: checks that every step of the production code is a step of the proved specification.

use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use clap::{Args, Parser, Subcommand};
use dkv_conformance::Finding;
use dkv_conformance::exhaust::exhaust;
use dkv_conformance::report::{Report, Verdict};
use dkv_conformance::saved::{self, Replay};
use dkv_conformance::selection::{Size, WALKS, of_size};
use dkv_conformance::simulation::{End, Simulation, Summary};
use dkv_conformance::stores::exhaust_logs;
use dkv_conformance::walk::walk;
use dkv_models::bugs::{Bug, with_bug};
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::search::progress::Watch;
use dkv_models::suite::auxiliary;
use dkv_proofs::output::print;
use serde::Serialize;
use serde_json::Value;

/// Each step allocates and frees members, so the allocator's speed matters.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Check that every step of the production code is a step of the proved specification.
///
/// Exit status: 0 every step conforms, 1 a step does not, 2 invalid arguments, 3 truncated, interrupted or output
/// closed.
#[derive(Parser)]
#[command(
    name = "cargo conform",
    bin_name = "cargo conform",
    version,
    args_conflicts_with_subcommands = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    exhaustive: Exhaustive,
}

/// Options of the exhaustive search, which runs if no subcommand is given.
#[derive(Args)]
struct Exhaustive {
    /// Check only this model configuration (repeatable).
    #[arg(long = "config", value_name = "NAME")]
    configurations: Vec<String>,
    /// Check only the small configurations, as `cargo test` does.
    #[arg(long, conflicts_with = "configurations")]
    quick: bool,
    /// Truncate each search after this many state pairs.
    #[arg(long, value_name = "COUNT")]
    states_max: Option<NonZeroUsize>,
    #[command(flatten)]
    shared: SharedOptions,
}

/// Options that all searches share.
#[derive(Args)]
struct SharedOptions {
    /// Inject this bug; `cargo model list --bugs` lists the names.
    #[arg(long, value_name = "NAME", value_parser = bug)]
    bug: Option<Bug>,
    /// Number of threads (default: one per core).
    #[arg(long, value_name = "COUNT")]
    threads: Option<NonZeroUsize>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Replay the models' saved counterexamples, and name the guard that each bug violates.
    Bugs {
        /// Replay only these bugs, and print their paths.
        #[arg(value_name = "NAME", value_parser = bug)]
        bugs: Vec<Bug>,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Check random walks through configurations that are too large for an exhaustive search.
    Walk {
        /// Configurations to walk (default: the five-member ones).
        #[arg(value_name = "CONFIG")]
        configurations: Vec<String>,
        /// Random seed.
        #[arg(long, default_value_t = 0)]
        seed: u64,
        /// Steps per configuration.
        #[arg(long, value_name = "COUNT", default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
        steps: u64,
        /// Evaluate all proved properties once per this many steps.
        #[arg(long = "judge-every", value_name = "COUNT", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
        sample_every: u64,
        #[command(flatten)]
        shared: SharedOptions,
    },
    /// Check the runs of `dkv sim`, each until it exceeds the checker's finite bounds.
    Sim {
        /// First seed.
        #[arg(long, default_value_t = 0)]
        seed: u64,
        /// Number of seeds.
        #[arg(long, value_name = "COUNT", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        seeds: u64,
        /// Steps per seed, as in `dkv sim --steps`.
        #[arg(long, value_name = "COUNT", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
        steps: u64,
        /// Evaluate all proved properties once per this many steps.
        #[arg(long = "judge-every", value_name = "COUNT", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
        sample_every: u64,
        /// Use the membership theory, and continue through membership changes.
        #[arg(long)]
        members: bool,
        #[command(flatten)]
        shared: SharedOptions,
    },
    /// Check two stores against the sessions theory, on every short log of retried requests.
    Stores {
        /// Entries per log.
        #[arg(long, value_name = "ENTRIES", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=8))]
        length: u8,
        /// Inject this store bug; `cargo model list --bugs` lists the names.
        #[arg(long, value_name = "NAME", value_parser = bug)]
        bug: Option<Bug>,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
}

fn bug(name: &str) -> Result<Bug, String> {
    Bug::from_name(name).ok_or_else(|| "unknown bug; `cargo model list --bugs` lists the names".to_owned())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let watch = Arc::new(Watch::default());
    let watched = watch.clone();
    if let Err(error) = ctrlc::set_handler(move || watched.stop()) {
        eprintln!("warning: cannot handle Ctrl-C, so an interrupt will print no report: {error}");
    }
    match watch.narrating(|| run(&arguments, &watch)) {
        Ok(status) => ExitCode::from(status),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the chosen subcommand and returns the exit status.
fn run(arguments: &Arguments, watch: &Watch) -> Result<u8, String> {
    match &arguments.command {
        None => run_exhaustive(&arguments.exhaustive, watch),
        Some(Command::Bugs { bugs, json }) => Ok(run_bugs(bugs, *json)),
        Some(Command::Walk { configurations, seed, steps, sample_every, shared }) => {
            let names: Vec<&str> = match configurations.as_slice() {
                [] => WALKS.to_vec(),
                names => names.iter().map(String::as_str).collect(),
            };
            let walk = |name: &&str| {
                let configuration = configurations::named(name).ok_or_else(|| unknown(name))?;
                walk(&configuration, *seed, *steps, *sample_every, watch)
            };
            let walks = in_parallel(shared, &names, walk, |walks| print(walks.line()))?;
            if shared.json {
                print_json(&Output::Walks { walks: walks.iter().map(|walks| walks.json()).collect() });
            }
            Ok(status(walks.iter().map(|walks| &walks.verdict)))
        }
        Some(Command::Sim { seed, seeds, steps, sample_every, members, shared }) => {
            let last = seed.checked_add(seeds - 1);
            let last =
                last.ok_or_else(|| format!("--seed {seed} with --seeds {seeds} exceeds the largest seed"))?;
            let follow = if *members { Simulation::of_members } else { Simulation::new };
            let simulation = follow(*steps, *sample_every)?;
            let summary = run_simulations(&simulation, *seed..=last, shared, watch)?;
            print(if shared.json { summary.json().to_string() } else { summary.text() });
            Ok(summary.verdict.status())
        }
        Some(Command::Stores { length, bug, json }) => {
            let logs = with_bug(*bug, || exhaust_logs(*length, watch))?;
            print(if *json { logs.json().to_string() } else { logs.text() });
            if let (Some(bug), false, &Verdict::Explained) = (bug, *json, &logs.verdict) {
                print(format_args!(
                    "{} was not detected in the store; `cargo conform --bug` checks consensus bugs",
                    bug.name()
                ));
            }
            Ok(logs.verdict.status())
        }
    }
}

/// Checks the simulated runs of `seeds`. After a finding, higher seeds are skipped, so the report names the lowest
/// failing seed.
fn run_simulations(
    simulation: &Simulation,
    seeds: RangeInclusive<u64>,
    shared: &SharedOptions,
    watch: &Watch,
) -> Result<Summary, String> {
    let progress = simulation.progress();
    let _watched = watch.begin("sim", None, progress);
    let failed = AtomicU64::new(u64::MAX);
    let follow = |seed: &u64| {
        if progress.stopped.load(Ordering::Relaxed) || *seed > failed.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let run = simulation.follow(*seed);
        if matches!(run.end, End::Found { .. }) {
            failed.fetch_min(*seed, Ordering::Relaxed);
        }
        Ok(Some(run))
    };
    let seeds: Vec<u64> = seeds.rev().collect();
    let runs = in_parallel(shared, &seeds, follow, |_| {})?;
    let failed = failed.into_inner();
    let runs = runs.into_iter().flatten().filter(|run| run.seed <= failed).collect();
    Ok(Summary::sum(simulation, runs, watch.is_stopped()))
}

/// Replays saved counterexamples. Returns 1 unless the specification rejects the path of every bug in `bugs`.
fn run_bugs(bugs: &[Bug], as_json: bool) -> u8 {
    let wanted = if bugs.is_empty() { Bug::ALL } else { bugs };
    let replays: Vec<_> = wanted.iter().filter_map(|bug| Some((bug, saved::play(*bug)?))).collect();
    let is_rejected = |replay: &Replay| replay.finding.as_ref().is_some_and(Finding::is_rejection);
    let text = |finding: &Option<Finding>| finding.as_ref().map(Finding::to_string);
    if as_json {
        let bugs = replays.iter().map(|(bug, replay)| BugJson {
            bug: bug.name(),
            finding: text(&replay.finding),
            path: &replay.path,
        });
        print_json(&Output::Bugs { bugs: bugs.collect() });
    } else {
        for (bug, replay) in &replays {
            let found = text(&replay.finding);
            let found = found.as_deref().unwrap_or("the specification allows the whole path");
            print(format_args!("{:<34} {found}", bug.name()));
            if !bugs.is_empty() {
                for line in &replay.path {
                    print(format_args!("    {line}"));
                }
            }
        }
        let rejected = replays.iter().filter(|(_, replay)| is_rejected(replay)).count();
        print(format_args!("the specification rejects {rejected} of {} paths", replays.len()));
        for bug in bugs.iter().filter(|bug| replays.iter().all(|(replayed, _)| replayed != bug)) {
            print(format_args!("{}: there is no saved path that the specification can check", bug.name()));
        }
    }
    let is_found =
        |bug: &Bug| replays.iter().any(|(replayed, replay)| *replayed == bug && is_rejected(replay));
    u8::from(!bugs.iter().all(is_found))
}

fn unknown(name: &str) -> String {
    match auxiliary::named(name) {
        Some(_) => {
            format!("{name} is an auxiliary model; only configurations of the direct model can be checked")
        }
        None => format!("unknown configuration {name}; `cargo model list` lists the names"),
    }
}

/// Searches the selected configurations exhaustively, prints the reports and returns the exit status.
fn run_exhaustive(arguments: &Exhaustive, watch: &Watch) -> Result<u8, String> {
    let shared = &arguments.shared;
    let mut selected: Vec<Configuration> = if arguments.configurations.is_empty() {
        of_size(if arguments.quick { Size::Quick } else { Size::Full })
    } else {
        let named = |name: &String| match configurations::named(name) {
            Some(configuration) if configuration.set == Set::Simulation => Err(format!(
                "{name} is too large for an exhaustive search; `cargo conform walk {name}` samples it"
            )),
            found => found.ok_or_else(|| unknown(name)),
        };
        arguments.configurations.iter().map(named).collect::<Result<_, _>>()?
    };
    // The list is processed from its end, where the largest configurations are. A bug shows sooner in small ones.
    if shared.bug.is_some() {
        selected.reverse();
    }
    if !shared.json {
        print(Report::head());
    }

    let is_found = AtomicBool::new(false);
    let check = |configuration: &Configuration| {
        // One finding is enough to detect a bug.
        if shared.bug.is_some() && is_found.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let report = exhaust(configuration, arguments.states_max, watch)?;
        is_found.fetch_or(matches!(report.verdict, Verdict::Found { .. }), Ordering::Relaxed);
        Ok(Some(report))
    };
    let reports = in_parallel(shared, &selected, check, |report| {
        if let Some(report) = report {
            print(report.line());
        }
    })?;

    let reports: Vec<Report> = reports.into_iter().flatten().collect();
    let steps: usize = reports.iter().map(|report| report.steps).sum();
    let distinct = reports.iter().flat_map(|report| &report.explained).collect::<HashSet<_>>().len();
    if shared.json {
        let configurations: Vec<_> = reports.iter().map(Report::json).collect();
        print_json(&Output::Exhaustive { steps, distinct_steps: distinct, configurations });
    } else {
        let open = reports.iter().filter(|report| report.verdict != Verdict::Explained);
        let open: Vec<_> = open.map(|report| report.name).collect();
        let end = match (shared.bug, open.is_empty()) {
            (Some(bug), true) => format!("all steps conform, so {} was not detected", bug.name()),
            (None, true) => "all steps conform".to_owned(),
            _ => format!("conformance is not shown for {}", open.join(", ")),
        };
        print(format_args!("{steps} cluster steps checked, {distinct} distinct member steps; {end}"));
    }
    Ok(status(reports.iter().map(|report| &report.verdict)))
}

/// The exit status for several verdicts. A failure takes precedence over truncation.
fn status<'a>(verdicts: impl Iterator<Item = &'a Verdict>) -> u8 {
    let all: Vec<u8> = verdicts.map(Verdict::status).collect();
    [1, 3].into_iter().find(|status| all.contains(status)).unwrap_or(0)
}

/// Runs `work` on the items in parallel, starting with the last, and returns the results in the items' order. Unless
/// the output is JSON, calls `show` on each result as soon as it is ready.
fn in_parallel<T: Sync, U: Send>(
    shared: &SharedOptions,
    items: &[T],
    work: impl Fn(&T) -> Result<U, String> + Sync,
    show: impl Fn(&U) + Sync,
) -> Result<Vec<U>, String> {
    let threads = shared.threads.or_else(|| thread::available_parallelism().ok());
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..threads.map_or(1, NonZeroUsize::get).min(items.len()) {
            scope.spawn(|| {
                loop {
                    // The largest items come last, and starting them first balances the threads.
                    let taken = next.fetch_add(1, Ordering::Relaxed);
                    let Some(at) = items.len().checked_sub(taken + 1) else { return };
                    let result = with_bug(shared.bug, || work(&items[at]));
                    if let (Ok(result), false) = (&result, shared.json) {
                        show(result);
                    }
                    done.lock().expect("the lock is not poisoned").push((at, result));
                }
            });
        }
    });
    let mut done = done.into_inner().expect("the lock is not poisoned");
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, result)| result).collect()
}

/// The schema of `--json` for the commands that combine several reports.
#[derive(Serialize)]
#[serde(untagged)]
enum Output<'a> {
    Exhaustive { steps: usize, distinct_steps: usize, configurations: Vec<Value> },
    Walks { walks: Vec<Value> },
    Bugs { bugs: Vec<BugJson<'a>> },
}

#[derive(Serialize)]
struct BugJson<'a> {
    bug: &'a str,
    finding: Option<String>,
    path: &'a [String],
}

fn print_json(output: &Output) {
    print(serde_json::to_string(output).expect("every key is a string"));
}
