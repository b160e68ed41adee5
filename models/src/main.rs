//! `cargo model`: checks the models, shows them in a browser, measures their speed.

/// Says something on standard error. Whoever closed that does not want to know.
macro_rules! tell {
    ($($text:tt)*) => {
        _ = ::std::io::Write::write_fmt(&mut ::std::io::stderr(), format_args!("{}\n", format_args!($($text)*)))
    };
}

mod cli;

use std::io::{ErrorKind, Write as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use dkv::cluster::Shipped;
use dkv_models::bug_search::{self, Verdict, table};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::report::program;
use dkv_models::checker::simulate::{self, Bound, simulate};
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::explorer;
use dkv_models::search::progress::Watch;
use dkv_models::suite::auxiliary;

use cli::check::{self, Budgets, Selection};
use cli::{figures, names, replay};

/// Walks make and drop a member at every other step. Sets of states are in large pages where the environment allows it
/// (`.cargo/config.toml`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Explores the consensus code that ships: every order of events within stated bounds.
#[derive(Parser)]
#[command(name = "cargo model", bin_name = "cargo model", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Visits every reachable state. Exit status: 0 all holds, 1 something does not, 2 bad arguments, 3
    /// truncated.
    Check {
        #[command(flatten)]
        selection: Selection,
        /// Print one JSON object with the reports.
        #[arg(long)]
        json: bool,
        /// Stop a configuration after this many generated states, one for each transition; it is then truncated.
        #[arg(long, value_name = "COUNT", value_parser = names::count)]
        states_max: Option<NonZeroUsize>,
        /// Keep the path to each violation of the direct model in this folder, as CONFIG.trace, for `replay`.
        #[arg(long, value_name = "FOLDER")]
        save: Option<PathBuf>,
    },
    /// Finds the nearest state that this code reaches, and the code that wrote FILE did not. Exit status: 0 there is none, 1 the
    /// path there is printed, as a file for `replay`, 2 bad arguments, 3 interrupted or something is broken.
    Difference {
        /// The configuration.
        #[arg(value_name = "CONFIG", value_parser = names::direct)]
        configuration: &'static str,
        /// The states that some code reaches, eight bytes for each.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Write FILE, and compare nothing.
        #[arg(long)]
        write: bool,
        #[command(flatten)]
        budgets: Budgets,
    },
    /// Walks at random through what is too large to be exhausted. Exit status: 0 nothing broke, 1 something did or
    /// what is to be met was not, 2 bad arguments, 3 interrupted.
    Simulate(Simulation),
    /// Looks for every injected bug. Exit status: 0 all found, 1 not all, 2 bad arguments, 3 interrupted.
    Bugs {
        /// Only these bugs.
        #[arg(value_name = "NAME", value_parser = names::bug)]
        bugs: Vec<Bug>,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
        /// Keep what is found in this folder: paths as NAME.trace, simulated worlds as NAME.scn.
        #[arg(long, value_name = "FOLDER")]
        save: Option<PathBuf>,
        /// How many bugs are looked for side by side; as many as there are cores unless told.
        #[arg(long, value_name = "COUNT", value_parser = names::threads)]
        threads: Option<NonZeroUsize>,
    },
    /// Serves stateright's Explorer, and says where a bug's saved path is.
    Explore {
        /// The configuration to look at, or `actors` for the actor model; unless told that of the bug's saved path, or `replication`.
        #[arg(value_name = "CONFIG", value_parser = names::explorable)]
        configuration: Option<&'static str>,
        /// The replicas have this bug.
        #[arg(long, value_name = "NAME", value_parser = names::bug)]
        bug: Option<Bug>,
        #[command(flatten)]
        budgets: Budgets,
        /// Where to listen; port 0 is any that is free.
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:3000")]
        address: String,
    },
    /// Tells a saved path or scenario step by step, and where the Explorer shows a path; or what the members of a
    /// cluster recorded. Exit status: 0 all holds, or the bug with which it is played breaks what it says, 1 otherwise, 2 it
    /// cannot be read, 3 one of its steps has become impossible.
    Replay {
        /// A file that `bugs --save` wrote; or the name of a bug; or the files that `dkv serve --record` wrote, of all
        /// members.
        #[arg(value_name = "TRACE", required = true)]
        files: Vec<PathBuf>,
        #[command(flatten)]
        window: Window,
        /// Play it with the rules that ship, under which every property must hold.
        #[arg(long)]
        shipped: bool,
        /// Print the state after every step.
        #[arg(long)]
        states: bool,
    },
    /// Lists the configurations.
    List {
        /// The injected bugs instead.
        #[arg(long)]
        bugs: bool,
    },
    /// Takes over what a run counts as what is expected, after a change that was meant to change it: into models/counts.txt and the
    /// tables of models/README.md. Exit status: 0 everything holds, 2 something does not or cannot be written; then nothing is
    /// taken over.
    Accept {
        /// These configurations; those of every merge if there are none.
        #[arg(value_name = "CONFIG", value_parser = names::exhaustible_direct)]
        configurations: Vec<&'static str>,
    },
    /// Prints the rows of the tables in models/README.md, from a process for each configuration.
    Figures {
        /// These configurations; those of every merge if there are none.
        #[arg(value_name = "CONFIG", value_parser = names::exhaustible_direct)]
        configurations: Vec<&'static str>,
    },
    /// Measures the speed of a set against that of the checker with a model that computes nothing.
    Bench {
        #[command(flatten)]
        selection: Selection,
    },
}

/// Which part of recordings, and what to do with it.
#[derive(Args)]
pub(crate) struct Window {
    /// Of recordings, the first step; the last ones if nothing is said.
    #[arg(long, value_name = "STEP")]
    from: Option<u64>,
    /// Of recordings, the last step.
    #[arg(long, value_name = "STEP")]
    to: Option<u64>,
    /// Of recordings, serve these steps in stateright's Explorer; port 0 is any that is free.
    #[arg(long, value_name = "HOST:PORT")]
    explore: Option<String>,
}

impl Window {
    /// One of its options that was given, if any was.
    pub(crate) fn option(&self) -> Option<&'static str> {
        let given = [
            self.from.map(|_| "--from"),
            self.to.map(|_| "--to"),
            self.explore.as_ref().map(|_| "--explore"),
        ];
        given.into_iter().flatten().next()
    }
}

/// Random walks.
#[derive(Args)]
struct Simulation {
    /// These configurations, of any set; those for simulation if there are none.
    #[arg(value_name = "CONFIG", value_parser = names::direct)]
    configurations: Vec<&'static str>,
    /// The same seed makes the same walks, on any number of threads.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Steps in each configuration, and the rest of the last walks; up to ten times as many while something was not met that it
    /// exists for.
    #[arg(long, value_name = "COUNT", default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// Seconds in each configuration, instead of steps.
    #[arg(long, value_name = "COUNT", conflicts_with = "steps", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Plant this bug.
    #[arg(long, value_name = "NAME", value_parser = names::bug)]
    bug: Option<Bug>,
    /// How many threads; as many as there are cores unless told.
    #[arg(long, value_name = "COUNT", value_parser = names::threads)]
    threads: Option<NonZeroUsize>,
    /// Print one JSON object with the reports.
    #[arg(long)]
    json: bool,
    /// Keep the path of a violation in this folder, for `replay`.
    #[arg(long, value_name = "FOLDER")]
    save: Option<PathBuf>,
}

impl Simulation {
    fn configurations(&self) -> Vec<Configuration> {
        let is_wanted = |configuration: &Configuration| match self.configurations.as_slice() {
            [] => configuration.set == Set::Simulation,
            names => names.contains(&configuration.name),
        };
        configurations::all().into_iter().filter(is_wanted).collect()
    }

    /// Walks through one configuration after the other, and returns the exit status.
    fn run(&self) -> u8 {
        if let Err(error) = prepare(self.save.as_deref()) {
            return refuse(error);
        }
        let watch = Arc::new(Watch::default());
        stop_when_interrupted(&watch);
        let bound = self
            .seconds
            .map_or(Bound::Steps(self.steps), |seconds| Bound::Time(Duration::from_secs(seconds)));
        let threads = self.threads.unwrap_or_else(cores);
        if !self.json {
            say(&simulate::Report::head());
        }
        let mut reports = Vec::new();
        for configuration in self.configurations() {
            if watch.is_stopped() {
                break;
            }
            let report = match self.bug {
                None => simulate::<Shipped>(&configuration, self.seed, bound, threads, &watch),
                bug => {
                    with_bug(bug, || simulate::<Injected>(&configuration, self.seed, bound, threads, &watch))
                }
            };
            if !self.json {
                say(&report.line());
            }
            match self.save.as_deref().map(|folder| report.save(folder)) {
                None if report.violation.is_some() => {
                    tell!("`--save FOLDER` keeps such a path for `replay`")
                }
                None | Some(Ok(None)) => {}
                Some(Ok(Some(path))) => tell!("`{} replay {}` plays it", program(), path.display()),
                Some(Err(error)) => tell!("the path is not kept: {error}"),
            }
            reports.push(report);
        }
        if self.json {
            say(&simulate::json(&reports).to_string());
        } else if reports.len() > 1 {
            say(&simulate::summary(&reports));
        }
        let worst = |status| reports.iter().any(|report| report.status() == status);
        if worst(1) {
            1
        } else if worst(3) || watch.is_stopped() {
            3
        } else {
            0
        }
    }
}

fn cores() -> NonZeroUsize {
    std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN)
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Check { selection, json, states_max, save } => {
            ExitCode::from(check::check(&selection, json, states_max, save.as_deref()).unwrap_or_else(refuse))
        }
        Command::Difference { configuration, file, write, budgets } => {
            let configuration = configurations::named(configuration).expect("it is one of them");
            let compared = budgets.change(configuration);
            let run = if write { check::write_states } else { check::difference };
            let status = compared.and_then(|configuration| run(&configuration, &file));
            ExitCode::from(status.unwrap_or_else(refuse))
        }
        Command::Simulate(simulation) => ExitCode::from(simulation.run()),
        Command::Bugs { bugs, json, save, threads } => {
            ExitCode::from(hunt_all(bugs, json, save.as_deref(), threads.unwrap_or_else(cores)))
        }
        Command::Explore { configuration, bug, budgets, address } => {
            ExitCode::from(explore(configuration, bug, &budgets, &address).map_or_else(refuse, |()| 0))
        }
        Command::Replay { files, window, shipped, states } => {
            ExitCode::from(replay::replay(&files, &window, shipped, states))
        }
        Command::Bench { selection } => ExitCode::from(check::bench(&selection).unwrap_or_else(refuse)),
        Command::List { bugs: true } => {
            Bug::ALL.iter().for_each(|bug| say(&format!("{:<36} {}", bug.name(), bug.summary())));
            ExitCode::SUCCESS
        }
        Command::Accept { configurations } => {
            ExitCode::from(figures::accept(configurations).unwrap_or_else(refuse))
        }
        Command::Figures { configurations } => ExitCode::from(figures::print(configurations)),
        Command::List { bugs: false } => {
            say(&format!("{:<24} {:<10} {:>11}", "config", "set", "states"));
            let tell = |name: &str, set: Set, states: Option<usize>, reason: &str| {
                let states = states.map_or("–".to_owned(), |states| states.to_string());
                say(&format!("{name:<24} {:<10} {states:>11}  {reason}", format!("{set:?}").to_lowercase()));
            };
            for Configuration { name, set, pinned, reason, .. } in configurations::all() {
                tell(name, set, pinned.map(|(states, _)| states), reason);
            }
            auxiliary::ALL
                .iter()
                .for_each(|layer| tell(layer.name, layer.set, Some(layer.frozen.0), layer.reason));
            ExitCode::SUCCESS
        }
    }
}

/// Serves the Explorer until the process ends.
fn explore(name: Option<&str>, bug: Option<Bug>, budgets: &Budgets, address: &str) -> Result<(), String> {
    let served = if let Some(layer) = name.and_then(auxiliary::named) {
        budgets.refuse_for(&layer)?;
        explorer::serve_actors(&layer, bug, address, say)
    } else {
        let saved = bug.and_then(explorer::saved_path_of).map(|trace| trace.configuration);
        let chosen =
            name.and_then(configurations::named).or(saved).or_else(|| configurations::named("replication"));
        explorer::serve(budgets.change(chosen.expect("it is one of them"))?, bug, address, say)
    };
    served.map_err(|error| format!("cannot serve at {address}: {error}"))
}

/// Says what is wrong with the arguments, and returns the exit status.
fn refuse(error: String) -> u8 {
    tell!("error: {error}");
    2
}

/// Whether something can be kept in a folder, before it has taken long to find. The error says what to print.
fn prepare(folder: Option<&Path>) -> Result<(), String> {
    let Some(folder) = folder else { return Ok(()) };
    table::prepare(folder).map_err(|error| format!("nothing can be kept in {}: {error}", folder.display()))
}

/// Whoever closed standard output does not want to know. Where it cannot be written, nobody may take this for a success.
fn say(text: &str) {
    if let Err(error) = writeln!(std::io::stdout(), "{text}")
        && error.kind() != ErrorKind::BrokenPipe
    {
        tell!("error: cannot say what came of it: {error}");
        std::process::exit(2);
    }
}

/// Interrupts that follow each other so closely are one: some who end a program tell it and its group.
const ONE_INTERRUPT: Duration = Duration::from_millis(500);

/// The first interrupt ends what is watched, the second the process.
fn stop_when_interrupted(watch: &Arc<Watch>) {
    let (watch, mut first) = (watch.clone(), None);
    if let Err(error) = ctrlc::set_handler(move || {
        if first.get_or_insert_with(Instant::now).elapsed() > ONE_INTERRUPT {
            std::process::exit(3);
        }
        watch.stop();
    }) {
        tell!("an interrupt will end this without a report: {error}");
    }
}

/// Looks for bugs, and returns the exit status.
fn hunt_all(bugs: Vec<Bug>, json: bool, save: Option<&Path>, threads: NonZeroUsize) -> u8 {
    if let Some(harmless) = bugs.iter().find(|bug| bug.killed_by().is_empty()) {
        tell!(
            "{harmless} breaks no promise of a member, so that there is nothing to look for: {}",
            harmless.summary()
        );
        return 2;
    }
    if let Err(error) = prepare(save) {
        return refuse(error);
    }
    let watch = Arc::new(Watch::default());
    stop_when_interrupted(&watch);
    let is_wanted = |bug: &Bug| bugs.contains(bug);
    let bugs: Vec<Bug> = if bugs.is_empty() {
        bug_search::quarry()
    } else {
        Bug::ALL.iter().copied().filter(is_wanted).collect()
    };
    if !json {
        say(&table::head());
    }
    let start = Instant::now();
    let (done, unsaved) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let verdicts = bug_search::hunt_all(
        &bugs,
        threads,
        || watch.is_stopped(),
        |bug, verdict| {
            if !json {
                say(&table::line(bug, verdict));
            }
            if let (Some(found), Some(folder)) = (verdict.found(), save)
                && let Err(error) = table::save(found, folder)
            {
                tell!("{bug} is not kept: {error}");
                unsaved.fetch_add(1, Ordering::Relaxed);
            }
            let done = 1 + done.fetch_add(1, Ordering::Relaxed);
            tell!("tried {done} of {} bugs in {:.0} s", bugs.len(), start.elapsed().as_secs_f64());
        },
    );
    let seconds = start.elapsed().as_secs_f64();
    say(&if json { table::json(&verdicts, seconds).to_string() } else { table::summary(&verdicts, seconds) });
    let is_any = |is: fn(&Verdict) -> bool| verdicts.iter().any(|(_, verdict)| is(verdict));
    if unsaved.into_inner() > 0 || is_any(|verdict| matches!(verdict, Verdict::NotFound)) {
        1
    } else if is_any(|verdict| matches!(verdict, Verdict::Unknown)) {
        3
    } else {
        0
    }
}
