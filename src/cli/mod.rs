//! The `dkv` command: arguments in, exit status out.
//!
//! Status 0 is success, 1 a promise that did not hold, 2 arguments that make no sense, 130 an interrupt.

mod bench;
mod cert;
mod credentials;
mod del;
mod demo;
mod doctor;
mod environment;
mod get;
mod initial_cluster;
mod listen;
mod log;
mod member;
mod output;
mod put;
mod recover;
mod replay;
mod request;
mod revision_bump;
mod scenario;
mod serve;
mod service;
mod settings;
mod sim;
mod snapshot;
mod status;
mod torture;
mod txn;
mod up;
mod wal;
mod workload;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use sha2::{Digest, Sha256};

pub use self::serve::serve_by;

/// A replicated key-value store whose consensus code is model-checked as it ships.
#[derive(Parser, Debug)]
#[command(name = "dkv", version, about)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a whole cluster on this machine, for etcd's clients and ours
    Up(up::Arguments),
    /// Run one member of a cluster
    Serve(Box<serve::Arguments>),
    /// Make certificates for members and clients, for a start
    Cert(cert::Arguments),
    /// Look at what a member keeps, beside it if it runs; cut off what a crash left
    Wal(wal::Arguments),
    /// Say what is wrong with members, and what to do
    Doctor(doctor::Arguments),
    /// Save all keys in a file, and begin a new cluster with it
    Snapshot(snapshot::Arguments),
    /// Begin a new cluster with the one member that is left
    Recover(recover::Arguments),
    /// Do once more what a member recorded, and compare
    Replay(replay::Arguments),
    /// Set a key
    Put(put::Put),
    /// Print a key and its value
    Get(get::Get),
    /// Remove keys
    Del(request::Keys),
    /// Compare keys, then do one thing or the other, all at once
    Txn(txn::Arguments),
    /// Ask members how they are
    Status(request::RequestOptions),
    /// See who takes part in a cluster, and change that while it runs
    Member(member::Arguments),
    /// Have another member lead
    MoveLeader(member::MoveLeader),
    /// Measure a cluster of dkv or etcd: requests per second, and how long they take
    Bench(bench::Arguments),
    /// Start a cluster, do to it whatever goes wrong with machines and networks, and judge what clients saw
    Torture(torture::Arguments),
    /// Watch five replicas: operations, a minority, a new leader, a heal
    Demo(demo::Arguments),
    /// Run scenario files: what can happen to a cluster, and what must hold
    Scenario(scenario::Arguments),
    /// Run seeded worlds in which everything goes wrong that may, or one of them again
    Sim(sim::Arguments),
    /// Run one of the frozen workloads and print the SHA-256 of the snapshot it leaves behind
    Workload(workload::Arguments),
}

/// Runs the command that the process was started with.
#[must_use]
pub fn run() -> ExitCode {
    match Arguments::parse().command {
        Command::Up(arguments) => up::run(&arguments),
        // It reads its arguments once more, with what stands elsewhere.
        Command::Serve(_) => serve::run(),
        Command::Cert(arguments) => cert::run(&arguments),
        Command::Wal(arguments) => wal::run(&arguments),
        Command::Doctor(arguments) => doctor::run(&arguments),
        Command::Snapshot(arguments) => snapshot::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Replay(arguments) => replay::run(&arguments),
        Command::Put(arguments) => put::put(&arguments),
        Command::Get(arguments) => get::get(&arguments),
        Command::Del(arguments) => del::del(&arguments),
        Command::Txn(arguments) => txn::txn(&arguments),
        Command::Status(arguments) => status::status(&arguments),
        Command::Member(arguments) => member::member(&arguments),
        Command::MoveLeader(arguments) => member::move_leader(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Torture(arguments) => torture::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Scenario(arguments) => scenario::run(&arguments),
        Command::Sim(arguments) => sim::run(&arguments),
        Command::Workload(arguments) => workload::run(&arguments),
    }
}

/// Lowercase hexadecimal SHA-256.
fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes to standard output. Whoever closed it has seen enough; anything else that goes wrong there is a
/// failure.
fn print(text: &str) -> Result<(), ExitCode> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(ExitCode::SUCCESS),
        Err(error) => Err(fail(FAILED, &format_args!("cannot write the output: {error}"))),
    }
}

/// Says what went wrong, on standard error.
fn fail(status: u8, message: &dyn core::fmt::Display) -> ExitCode {
    eprintln!("dkv: {message}");
    ExitCode::from(status)
}

/// A promise did not hold, or the outside did not cooperate.
const FAILED: u8 = 1;
/// The arguments make no sense; clap ends with the same status.
const USAGE: u8 = 2;
