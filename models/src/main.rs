//! `cargo model`: checks the models, shows them in a browser, measures their speed.

/// Says something on standard error. Whoever closed that does not want to know.
macro_rules! tell {
    ($($text:tt)*) => {
        _ = ::std::io::Write::write_fmt(&mut ::std::io::stderr(), format_args!("{}\n", format_args!($($text)*)))
    };
}

mod cli;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use dkv_models::bugs::Bug;
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::suite::auxiliary;

use crate::cli::check::{self, Budgets, Selection};
use crate::cli::explore::explore;
use crate::cli::process::{cores, refuse, say};
use crate::cli::replay::{self, Window};
use crate::cli::simulate::Simulation;
use crate::cli::{figures, names};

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
    /// Checks the model of the host, which makes a server's decisions beyond Raft. Exit status: 0 all properties hold or
    /// all bugs are found, 1 otherwise, 2 bad arguments, 3 interrupted.
    Host(cli::host::Arguments),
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
        Command::Host(arguments) => ExitCode::from(cli::host::run(&arguments)),
        Command::Bugs { bugs, json, save, threads } => {
            ExitCode::from(cli::bugs::search(bugs, json, save.as_deref(), threads.unwrap_or_else(cores)))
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
