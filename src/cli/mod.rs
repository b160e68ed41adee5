//! The `dkv` command: parses the arguments, runs a subcommand and returns its exit status.
//!
//! The status is 0 for success, 1 for a failed operation or check, 2 for invalid arguments and 130 for an
//! interrupt. `dkv torture` returns 3 if its harness fails.

mod accounts;
mod bench;
mod breakdown;
mod cert;
mod cluster;
mod compact;
mod completions;
mod config;
mod connection;
mod context;
mod del;
mod demo;
mod doctor;
mod du;
mod endpoint;
mod entries;
mod geo;
mod get;
mod help;
mod history;
mod import;
mod lease;
mod limits;
mod lock;
mod log;
mod ls;
mod maintenance;
mod member;
mod member_table;
mod preview;
mod prompt;
mod put;
mod recover;
mod renewal;
mod replay;
mod request;
mod revision_bump;
mod scenario;
mod scratch;
mod serve;
mod service;
mod settings;
mod shard;
mod sim;
mod snapshot;
mod snapshot_file;
mod status;
mod table;
mod takeover;
mod text_file;
mod top;
mod torture;
mod txn;
mod undo;
mod up;
mod wal;
mod watch;
mod workload;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use sha2::{Digest, Sha256};

pub use self::serve::serve_by;
use self::settings::Program;
use crate::tools::escape;

/// A replicated key-value store whose consensus code is model-checked as it ships.
#[derive(Parser, Debug)]
#[command(name = "dkv", version, about, mut_subcommands = connection::add_flags)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a local cluster, with one process for each member
    #[command(after_long_help = include_str!("help/up.md"))]
    Up(up::Arguments),
    /// Run one member of a cluster
    #[command(mut_args = serve::help::common_first, after_help = serve::help::FOOTER)]
    Serve(Box<serve::Arguments>),
    /// Issue TLS certificates for members and clients
    Cert(cert::Arguments),
    /// Verify, print or repair a member's write-ahead log
    #[command(after_long_help = include_str!("help/wal.md"))]
    Wal(wal::Arguments),
    /// Diagnose a cluster, data directories or certificates, and suggest fixes
    #[command(after_long_help = include_str!("help/doctor.md"))]
    Doctor(doctor::Arguments),
    /// Save, list, verify, restore or export backups
    #[command(after_long_help = include_str!("help/snapshot.md"))]
    Snapshot(snapshot::Arguments),
    /// Take over from a running etcd, with every revision and without downtime
    #[command(after_help = include_str!("help/takeover.md"))]
    Takeover(takeover::Arguments),
    /// Copy a running etcd into a running cluster, and follow it until the switch
    #[command(after_help = include_str!("help/import.md"))]
    Import(import::Arguments),
    /// Create a new cluster from one surviving member after quorum is lost
    Recover(recover::Arguments),
    /// Replay and check recordings made with `dkv serve --record`
    #[command(after_long_help = include_str!("help/replay.md"))]
    Replay(replay::Arguments),
    /// Set a key
    Put(put::Put),
    /// Print a key and its value, or a range of keys
    Get(get::Get),
    /// Delete a key, or a range of keys
    Del(del::Del),
    /// Run an atomic if/then/else transaction
    #[command(after_help = include_str!("help/txn.md"))]
    Txn(txn::Arguments),
    /// Print the changes of a key, or of all keys with a prefix, as they happen
    #[command(after_long_help = include_str!("help/watch.md"))]
    Watch(watch::Watch),
    /// List keys like files in folders
    Ls(ls::Ls),
    /// List the past changes of a key or a range, with their revisions
    #[command(after_long_help = include_str!("help/history.md"))]
    History(history::History),
    /// Put a key or a range back as it was, from the history or a backup, while the cluster runs
    #[command(after_long_help = include_str!("help/undo.md"))]
    Undo(undo::Undo),
    /// Grant, renew, inspect or revoke leases, which delete their keys when they expire
    #[command(after_long_help = include_str!("help/lease.md"))]
    Lease(lease::Arguments),
    /// Hold a lock, or run a command under it
    #[command(after_long_help = include_str!("help/lock.md"))]
    Lock(lock::Arguments),
    /// Discard the history before a revision
    Compact(compact::Compact),
    /// Print each endpoint's leader, term, applied index and revision
    Status(status::Arguments),
    /// Check the health or print the status of each endpoint
    Endpoint(endpoint::Arguments),
    /// Save the connection settings of clusters under names, and switch between them
    #[command(after_long_help = include_str!("help/context.md"))]
    Context(context::Arguments),
    /// Show the busiest clients and prefixes
    #[command(after_long_help = include_str!("help/top.md"))]
    Top(top::Top),
    /// Show the keys and bytes of a cluster or a backup by prefix
    #[command(after_long_help = include_str!("help/du.md"))]
    Du(du::Du),
    /// List or disarm the alarms of all members
    Alarm(maintenance::Alarm),
    /// Make members free unused disk space in their stores and logs
    Defrag(maintenance::Defrag),
    /// Manage users, their passwords and their roles
    User(accounts::user::Arguments),
    /// Manage roles and their permissions
    Role(accounts::role::Arguments),
    /// Turn authentication on or off
    Auth(accounts::Arguments),
    /// List, add, promote, remove or update members
    #[command(after_long_help = include_str!("help/member.md"))]
    Member(member::Arguments),
    /// Print or change the settings that all members share
    Config(config::Arguments),
    /// Limit the keys and bytes under a prefix
    #[command(after_help = include_str!("help/quota.md"))]
    Quota(limits::quota::Arguments),
    /// Limit the requests per second of a user, a certificate or an address
    #[command(after_help = include_str!("help/limit.md"))]
    Limit(limits::rate::Arguments),
    /// Replicate prefixes between clusters
    Geo(geo::Arguments),
    /// List, add, remove or move the groups of a sharded cluster
    #[command(after_long_help = include_str!("help/shard.md"))]
    Shard(shard::Arguments),
    /// Transfer leadership to another member
    MoveLeader(member::MoveLeader),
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
    /// Print a completion script for a shell
    Completions(completions::Arguments),
    /// Print the version of this program
    Version,
}

/// Runs the command that the process was started with. Under the name `etcd`, that is `dkv serve`. Under the name
/// `etcdutl`, it checks and restores backups.
#[must_use]
pub fn run() -> ExitCode {
    let line: Vec<OsString> = std::env::args_os().collect();
    match &line[..] {
        [program, flags @ ..] if Path::new(program).ends_with("etcd") => run_server(Program::Etcd, flags),
        [program, flags @ ..] if Path::new(program).ends_with("etcdutl") => snapshot::run_etcdutl(flags),
        [_, command, flags @ ..] if command == "serve" => run_server(Program::Dkv, flags),
        _ => run_command(connection::parse::<Arguments>(&help::command(), line).command),
    }
}

/// The server parses its own flags, because it takes etcd's flags and spellings too.
fn run_server(program: Program, flags: &[OsString]) -> ExitCode {
    let has = |names: &[&str]| flags.iter().any(|flag| names.iter().any(|name| flag == name));
    if has(&["-h", "-help", "--help"]) {
        // clap prints the help and exits.
        run_command(Arguments::parse_from(["dkv", "serve", "--help"]).command)
    } else if has(&["-version", "--version"]) {
        print(&serve::help::etcd_version(program, flags)).err().unwrap_or(ExitCode::SUCCESS)
    } else {
        serve::run(program, flags)
    }
}

/// What a build with debug assertions says when it starts a server or a benchmark.
fn build_warning() -> Option<&'static str> {
    cfg!(debug_assertions)
        .then_some("this is a debug build, not for production or benchmarks: build with --release for those")
}

fn print_build_warning() {
    if let Some(warning) = build_warning() {
        eprintln!("dkv: {warning}");
    }
}

fn run_command(command: Command) -> ExitCode {
    if matches!(command, Command::Up(_) | Command::Bench(_)) {
        print_build_warning();
    }
    match command {
        Command::Up(arguments) => up::run(&arguments),
        Command::Serve(_) => fail(USAGE, &"the flags of the server must follow `serve`"),
        Command::Cert(arguments) => cert::run(&arguments),
        Command::Wal(arguments) => wal::run(&arguments),
        Command::Doctor(arguments) => doctor::run(&arguments),
        Command::Takeover(arguments) => takeover::run(arguments),
        Command::Import(arguments) => import::run(arguments),
        Command::Snapshot(arguments) => snapshot::run(&arguments),
        Command::Recover(arguments) => recover::run(&arguments),
        Command::Replay(arguments) => replay::run(&arguments),
        Command::Put(arguments) => put::put(&arguments),
        Command::Get(arguments) => get::get(&arguments),
        Command::Del(arguments) => del::del(&arguments),
        Command::Txn(arguments) => txn::txn(&arguments),
        Command::Watch(arguments) => watch::watch(arguments),
        Command::Ls(arguments) => ls::ls(&arguments),
        Command::History(arguments) => history::history(&arguments),
        Command::Undo(arguments) => undo::undo(&arguments),
        Command::Lease(arguments) => lease::lease(&arguments),
        Command::Compact(arguments) => compact::compact(&arguments),
        Command::Status(arguments) => status::status(&arguments),
        Command::Endpoint(arguments) => endpoint::endpoint(&arguments),
        Command::Context(arguments) => context::run(arguments),
        Command::Lock(arguments) => lock::lock(&arguments),
        Command::Version => print(&help::command().render_version()).err().unwrap_or(ExitCode::SUCCESS),
        Command::Top(arguments) => top::top(&arguments),
        Command::Du(arguments) => du::du(&arguments),
        Command::Alarm(arguments) => maintenance::alarm(&arguments),
        Command::Defrag(arguments) => maintenance::defrag(&arguments),
        Command::User(arguments) => accounts::user::user(&arguments),
        Command::Role(arguments) => accounts::role::role(&arguments),
        Command::Auth(arguments) => accounts::auth(&arguments),
        Command::Member(arguments) => member::member(&arguments),
        Command::Config(arguments) => config::config(&arguments),
        Command::Quota(arguments) => limits::quota::quota(&arguments),
        Command::Limit(arguments) => limits::rate::limit(&arguments),
        Command::Geo(arguments) => geo::geo(arguments),
        Command::Shard(arguments) => shard::shard(&arguments),
        Command::MoveLeader(arguments) => member::move_leader(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Torture(arguments) => torture::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Scenario(arguments) => scenario::run(&arguments),
        Command::Sim(arguments) => sim::run(&arguments),
        Command::Workload(arguments) => workload::run(&arguments),
        Command::Completions(arguments) => completions::run(&arguments),
    }
}

/// Lowercase hexadecimal SHA-256.
fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes to standard output, with control characters escaped if it is a terminal. A closed pipe ends the command
/// successfully, and any other error is a failure.
fn print(text: &(impl AsRef<[u8]> + ?Sized)) -> Result<(), ExitCode> {
    let mut out = io::stdout().lock();
    let escaped = out.is_terminal().then(|| escape::lines(text.as_ref()));
    match out.write_all(escaped.as_ref().map_or(text.as_ref(), String::as_bytes)).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(ExitCode::SUCCESS),
        Err(error) => Err(fail(FAILED, &format_args!("cannot write the output: {error}"))),
    }
}

/// Writes one line to standard error, with control characters escaped.
fn warn(message: &dyn core::fmt::Display) {
    drop(writeln!(io::stderr(), "dkv: {}", escape::line(message)));
}

/// As [`fail`], for the report of a test tool, which may have several lines.
fn fail_with_report(status: u8, report: &dyn core::fmt::Display) -> ExitCode {
    eprintln!("dkv: {}", escape::lines(report.to_string().as_bytes()));
    ExitCode::from(status)
}

/// Says what went wrong, on standard error.
fn fail(status: u8, message: &dyn core::fmt::Display) -> ExitCode {
    warn(message);
    ExitCode::from(status)
}

/// A promise did not hold, or the outside did not cooperate.
const FAILED: u8 = 1;
/// The arguments make no sense; clap ends with the same status.
const USAGE: u8 = 2;
