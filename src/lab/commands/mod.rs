//! The subcommands of `dkv` that test it. The folder `help` has the notes that `--help` prints after their flags.

mod bench;
mod demo;
mod replay;
mod scenario;
mod sim;
mod torture;
mod workload;

use std::process::ExitCode;

use clap::Subcommand;

use crate::cli::output::print_build_warning;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Replay and check recordings made with `dkv serve --record`
    #[command(after_long_help = include_str!("help/replay.md"))]
    Replay(replay::Arguments),
    /// Measure the throughput and latency of a dkv or etcd cluster
    #[command(after_long_help = include_str!("help/bench.md"))]
    Bench(bench::Arguments),
    /// Inject faults into a local cluster and check the client history for linearizability
    #[command(after_long_help = include_str!("help/torture.md"))]
    Torture(torture::Arguments),
    /// Show five simulated replicas going through partitions and an election
    Demo(demo::Arguments),
    /// Run scripted scenarios on a simulated cluster and check their expectations
    Scenario(scenario::Arguments),
    /// Run deterministic simulations with fault injection, or replay one seed
    #[command(after_long_help = include_str!("help/sim.md"))]
    Sim(sim::Arguments),
    /// Run a deterministic workload and print the SHA-256 of the resulting snapshot
    Workload(workload::Arguments),
}

pub(crate) fn run(command: Command) -> ExitCode {
    if matches!(command, Command::Bench(_)) {
        print_build_warning();
    }
    match command {
        Command::Replay(arguments) => replay::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Torture(arguments) => torture::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Scenario(arguments) => scenario::run(&arguments),
        Command::Sim(arguments) => sim::run(&arguments),
        Command::Workload(arguments) => workload::run(&arguments),
    }
}
