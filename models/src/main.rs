//! The `cargo model` command: checks the models, serves them in the Explorer and measures the checker's speed.

/// Prints a line to standard error. Unlike `eprintln!`, it does not panic if the stream is closed.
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
use dkv_models::auth::bugs::AuthBug;
use dkv_models::bugs::Bug;
use dkv_models::configurations::{self, Configuration, Set};
use dkv_models::engine::bugs::EngineBug;
use dkv_models::geo::bugs::GeoBug;
use dkv_models::host::bugs::HostBug;
use dkv_models::machine::bugs::MachineBug;
use dkv_models::shard::bugs::ShardBug;
use dkv_models::suite::auxiliary;
use dkv_models::takeover::bugs::TakeoverBug;

use crate::cli::check::{self, Budgets, Selection};
use crate::cli::explore::explore;
use crate::cli::names::ExplorableBug;
use crate::cli::process::{cores, refuse, say};
use crate::cli::replay::{self, Window};
use crate::cli::sharding::Sharding;
use crate::cli::simulate::Simulation;
use crate::cli::{figures, names};

/// Random walks allocate and free a member at about every other step. The allocator also puts the sets of visited
/// states in huge pages if the environment allows it (see `.cargo/config.toml`).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Model-checks the production consensus code: every order of events within stated bounds.
#[derive(Parser)]
#[command(name = "cargo model", bin_name = "cargo model", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Checks every reachable state of the selected configurations.
    ///
    /// Exit status: 0 all properties hold; 1 a violation, a missed witness or changed counts; 2 bad
    /// arguments; 3 truncated.
    Check {
        #[command(flatten)]
        selection: Selection,
        /// Run every model: also the scenarios of host, machine, engine, shard, geo, auth and takeover, with the deep
        /// ones if --deep is given. Prints one table with a total.
        #[arg(long, conflicts_with_all = ["configurations", "quick", "bug", "property", "budgets"])]
        all: bool,
        /// Print one JSON object with the reports.
        #[arg(long)]
        json: bool,
        /// Stop each configuration after this many transitions, and report it as truncated.
        #[arg(long, value_name = "COUNT", value_parser = names::count)]
        states_max: Option<NonZeroUsize>,
        /// Save each counterexample of the direct model as FOLDER/CONFIG.trace, for `replay`.
        #[arg(long, value_name = "FOLDER")]
        save: Option<PathBuf>,
        #[command(flatten)]
        sharding: Sharding,
    },
    /// Checks each small configuration with each budget raised by one, under a cap.
    ///
    /// Exit status: 0 no violation, even if some runs were capped; 1 a violation; 2 bad arguments; 3 a run
    /// did not finish.
    Widen(cli::widen::Arguments),
    /// Finds the nearest state that this code reaches and the code that wrote FILE did not.
    ///
    /// Exit status: 0 no new state; 1 a trace to a new state was printed; 2 bad arguments; 3 interrupted, or
    /// a property is violated.
    Difference {
        /// The configuration to compare.
        #[arg(value_name = "CONFIG", value_parser = names::direct)]
        configuration: &'static str,
        /// The fingerprints of the old states, as written by --write.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Write the reachable states to FILE instead of comparing.
        #[arg(long)]
        write: bool,
        #[command(flatten)]
        budgets: Budgets,
    },
    /// Takes random walks through configurations that are too large to exhaust.
    ///
    /// Exit status: 0 no violation; 1 a violation or a missed witness; 2 bad arguments; 3 interrupted.
    Simulate(Simulation),
    /// Searches for every injected bug.
    ///
    /// Exit status: 0 all were found; 1 some were not; 2 bad arguments; 3 interrupted.
    Bugs {
        /// Search for these bugs only.
        #[arg(value_name = "NAME", value_parser = names::bug)]
        bugs: Vec<Bug>,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
        /// Save counterexamples in this folder: traces as NAME.trace, simulation runs as NAME.scn.
        #[arg(long, value_name = "FOLDER")]
        save: Option<PathBuf>,
        /// Number of parallel searches. The default is the number of cores.
        #[arg(long, value_name = "COUNT", value_parser = names::threads)]
        threads: Option<NonZeroUsize>,
        #[command(flatten)]
        sharding: Sharding,
    },
    /// Merges the reports of the shards of one run of `check`, `bugs`, `simulate` or `dkv sim`.
    ///
    /// Exit status: 0 the whole run passed; 1 a shard found a failure; 2 a report is unreadable, missing,
    /// duplicated, or of other options or source code; 3 a shard was truncated.
    Merge {
        /// The file that each shard wrote with --report.
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Print the merged report, which equals the report of the unsharded run.
        #[arg(long)]
        json: bool,
    },
    /// Serves stateright's Explorer and prints links to saved counterexamples.
    Explore {
        /// The configuration, or the scenario of `shard` or `takeover`, to show. The default is the actor model
        /// `actors-conflict-wide`. With --bug it is one that shows the bug, and with --budget it is `replication`.
        #[arg(value_name = "CONFIG", value_parser = names::explorable)]
        configuration: Option<&'static str>,
        /// Inject this bug.
        #[arg(long, value_name = "NAME", value_parser = names::explorable_bug)]
        bug: Option<ExplorableBug>,
        /// Show the actor model with this property alone. Refinement is then off.
        #[arg(long, value_name = "NAME", value_parser = names::property)]
        property: Option<&'static str>,
        #[command(flatten)]
        budgets: Budgets,
        /// Address to listen on. Port 0 picks a free port.
        #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:3000")]
        address: String,
    },
    /// Replays a trace, a scenario or the recordings of a cluster's members, step by step.
    ///
    /// Exit status: 0 all properties hold, or the injected bug causes its expected violation; 1 otherwise; 2
    /// unreadable input; 3 a step is no longer enabled, or the search of a recording was truncated.
    Replay {
        /// A saved trace or scenario, the name of a bug, or every member's file from `dkv serve --record`.
        #[arg(value_name = "TRACE", required = true)]
        files: Vec<PathBuf>,
        #[command(flatten)]
        window: Window,
        /// Replay without the injected bug. Every property must then hold.
        #[arg(long)]
        shipped: bool,
        /// Print the state after every step.
        #[arg(long)]
        states: bool,
    },
    /// Checks the model of the host, which makes a server's decisions outside Raft.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Host(cli::scenarios::Arguments<HostBug>),
    /// Checks the models of the state machine: history, leases, feature levels and watch delivery.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Machine(cli::scenarios::Arguments<MachineBug>),
    /// Checks the model of the disk engines: flushes, checkpoints, crashes and the copy of a store.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Engine(cli::scenarios::Arguments<EngineBug>),
    /// Checks the model of sharding: transactions across groups, their recovery, and moves of slots.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Shard(cli::scenarios::Arguments<ShardBug>),
    /// Checks the model of linked clusters: merges, the collection of tombstones, and restores.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Geo(cli::scenarios::Arguments<GeoBug>),
    /// Checks the model of authorization: nothing is written or delivered after its permission was revoked.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Auth(cli::scenarios::Arguments<AuthBug>),
    /// Checks the model of a takeover from etcd: no write is lost, and no revision has two meanings.
    ///
    /// Exit status: 0 all properties hold, or --bugs found all bugs; 1 otherwise; 2 bad arguments; 3
    /// interrupted.
    Takeover(cli::scenarios::Arguments<TakeoverBug>),
    /// Lists the configurations.
    List {
        /// List the injected bugs instead.
        #[arg(long)]
        bugs: bool,
    },
    /// Pins new state counts in models/counts.txt and models/RESULTS.md after an intended change.
    ///
    /// Exit status: 0 success; 2 a check failed (no file is changed) or a file cannot be written.
    Accept {
        /// The configurations to run. The default is the CI set.
        #[arg(value_name = "CONFIG", value_parser = names::exhaustible_direct)]
        configurations: Vec<&'static str>,
    },
    /// Prints table rows for models/RESULTS.md, running each configuration in its own process.
    Figures {
        /// The configurations to run. The default is the CI set.
        #[arg(value_name = "CONFIG", value_parser = names::exhaustible_direct)]
        configurations: Vec<&'static str>,
    },
    /// Compares a set's speed with that of a baseline model that computes nothing.
    Bench {
        #[command(flatten)]
        selection: Selection,
    },
}

fn main() -> ExitCode {
    let status = match Arguments::parse().command {
        Command::Check { selection, all, json, states_max, save, sharding } => {
            check::check(&selection, all, &sharding, json, states_max, save.as_deref()).unwrap_or_else(refuse)
        }
        Command::Difference { configuration, file, write, budgets } => {
            let configuration = configurations::named(configuration).expect("the parser checked the name");
            let run = if write { check::write_states } else { check::difference };
            let status = budgets.change(configuration).and_then(|configuration| run(&configuration, &file));
            status.unwrap_or_else(refuse)
        }
        Command::Widen(arguments) => cli::widen::run(&arguments),
        Command::Simulate(simulation) => simulation.run(),
        Command::Host(arguments) => cli::scenarios::run(&arguments),
        Command::Machine(arguments) => cli::scenarios::run(&arguments),
        Command::Engine(arguments) => cli::scenarios::run(&arguments),
        Command::Auth(arguments) => cli::scenarios::run(&arguments),
        Command::Takeover(arguments) => cli::scenarios::run(&arguments),
        Command::Geo(arguments) => cli::scenarios::run(&arguments),
        Command::Shard(arguments) => cli::scenarios::run(&arguments),
        Command::Bugs { bugs, json, save, threads, sharding } => {
            let threads = threads.unwrap_or_else(cores);
            cli::bugs::search(bugs, &sharding, json, save.as_deref(), threads)
        }
        Command::Merge { files, json } => cli::merge::run(&files, json).unwrap_or_else(refuse),
        Command::Explore { configuration, bug, property, budgets, address } => {
            explore(configuration, bug, property, &budgets, &address).map_or_else(refuse, |()| 0)
        }
        Command::Replay { files, window, shipped, states } => {
            replay::replay(&files, &window, shipped, states)
        }
        Command::Bench { selection } => check::bench(&selection).unwrap_or_else(refuse),
        Command::Accept { configurations } => figures::accept(configurations).unwrap_or_else(refuse),
        Command::Figures { configurations } => figures::print(configurations),
        Command::List { bugs } => {
            if bugs {
                list_bugs();
            } else {
                list_configurations();
            }
            0
        }
    };
    ExitCode::from(status)
}

fn list_bugs() {
    for bug in Bug::ALL {
        say(&format!("{:<36} {}", bug.name(), bug.summary()));
    }
}

fn list_configurations() {
    let print_row = |name: &str, set: Set, states: Option<usize>, reason: &str| {
        let states = states.map_or("–".to_owned(), |states| states.to_string());
        say(&format!("{name:<24} {:<10} {states:>11}  {reason}", format!("{set:?}").to_lowercase()));
    };

    say(&format!("{:<24} {:<10} {:>11}", "config", "set", "states"));
    for Configuration { name, set, pinned, reason, .. } in configurations::all() {
        print_row(name, set, pinned.map(|(states, _)| states), reason);
    }
    for model in auxiliary::ALL {
        print_row(model.name, model.set, Some(model.pinned.0), model.reason);
    }
}
