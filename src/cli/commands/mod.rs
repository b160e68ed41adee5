//! The subcommands of `dkv`. Each module parses the arguments of its commands, does the work or calls a tool of `cli`,
//! and prints the result.

mod accounts;
mod cert;
mod compact;
mod completions;
mod config;
mod context;
mod del;
mod doctor;
mod du;
mod endpoint;
mod geo;
mod get;
mod history;
mod import;
mod lease;
mod limits;
mod lock;
mod ls;
mod maintenance;
mod member;
mod put;
mod recover;
pub(super) mod serve;
mod shard;
pub(super) mod snapshot;
mod status;
mod takeover;
mod top;
mod txn;
mod undo;
mod up;
mod wal;
mod watch;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use super::output::{USAGE, fail, print, print_build_warning};
use super::{connection, help};
use crate::lab;

/// A replicated key-value store whose consensus code is model-checked as it ships.
#[derive(Parser, Debug)]
#[command(name = "dkv", version, about, mut_subcommands = connection::add_flags)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a local cluster, with one process for each member
    #[command(after_long_help = include_str!("../help/up.md"))]
    Up(up::Arguments),
    /// Run one member of a cluster
    #[command(mut_args = serve::help::common_first, after_help = serve::help::FOOTER)]
    Serve(Box<serve::Arguments>),
    /// Issue TLS certificates for members and clients
    Cert(cert::Arguments),
    /// Verify, print or repair a member's write-ahead log
    #[command(after_long_help = include_str!("../help/wal.md"))]
    Wal(wal::Arguments),
    /// Diagnose a cluster, data directories or certificates, and suggest fixes
    #[command(after_long_help = include_str!("../help/doctor.md"))]
    Doctor(doctor::Arguments),
    /// Save, list, verify, restore or export backups
    #[command(after_long_help = include_str!("../help/snapshot.md"))]
    Snapshot(snapshot::Arguments),
    /// Take over from a running etcd, with every revision and without downtime
    #[command(after_help = include_str!("../help/takeover.md"))]
    Takeover(takeover::Arguments),
    /// Copy a running etcd into a running cluster, and follow it until the switch
    #[command(after_help = include_str!("../help/import.md"))]
    Import(import::Arguments),
    /// Create a new cluster from one surviving member after quorum is lost
    Recover(recover::Arguments),
    /// Set a key
    Put(put::Put),
    /// Print a key and its value, or a range of keys
    Get(get::Get),
    /// Delete a key, or a range of keys
    Del(del::Del),
    /// Run an atomic if/then/else transaction
    #[command(after_help = include_str!("../help/txn.md"))]
    Txn(txn::Arguments),
    /// Print the changes of a key, or of all keys with a prefix, as they happen
    #[command(after_long_help = include_str!("../help/watch.md"))]
    Watch(watch::Watch),
    /// List keys like files in folders
    Ls(ls::Ls),
    /// List the past changes of a key or a range, with their revisions
    #[command(after_long_help = include_str!("../help/history.md"))]
    History(history::History),
    /// Put a key or a range back as it was, from the history or a backup, while the cluster runs
    #[command(after_long_help = include_str!("../help/undo.md"))]
    Undo(undo::Undo),
    /// Grant, renew, inspect or revoke leases, which delete their keys when they expire
    #[command(after_long_help = include_str!("../help/lease.md"))]
    Lease(lease::Arguments),
    /// Hold a lock, or run a command under it
    #[command(after_long_help = include_str!("../help/lock.md"))]
    Lock(lock::Arguments),
    /// Discard the history before a revision
    Compact(compact::Compact),
    /// Print each endpoint's leader, term, applied index and revision
    Status(status::Arguments),
    /// Check the health or print the status of each endpoint
    Endpoint(endpoint::Arguments),
    /// Save the connection settings of clusters under names, and switch between them
    #[command(after_long_help = include_str!("../help/context.md"))]
    Context(context::Arguments),
    /// Show the busiest clients and prefixes
    #[command(after_long_help = include_str!("../help/top.md"))]
    Top(top::Top),
    /// Show the keys and bytes of a cluster or a backup by prefix
    #[command(after_long_help = include_str!("../help/du.md"))]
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
    #[command(after_long_help = include_str!("../help/member.md"))]
    Member(member::Arguments),
    /// Print or change the settings that all members share
    Config(config::Arguments),
    /// Limit the keys and bytes under a prefix
    #[command(after_help = include_str!("../help/quota.md"))]
    Quota(limits::quota::Arguments),
    /// Limit the requests per second of a user, a certificate or an address
    #[command(after_help = include_str!("../help/limit.md"))]
    Limit(limits::rate::Arguments),
    /// Replicate prefixes between clusters
    Geo(geo::Arguments),
    /// List, add, remove or move the groups of a sharded cluster
    #[command(after_long_help = include_str!("../help/shard.md"))]
    Shard(shard::Arguments),
    /// Transfer leadership to another member
    MoveLeader(member::MoveLeader),
    /// Print a completion script for a shell
    Completions(completions::Arguments),
    /// Print the version of this program
    Version,
    #[command(flatten)]
    Lab(lab::commands::Command),
}

/// The parser of the whole command line, with the commands in groups in its help.
pub(super) fn parser() -> clap::Command {
    help::with_groups(Arguments::command())
}

pub(super) fn run(Arguments { command }: Arguments) -> ExitCode {
    if matches!(command, Command::Up(_)) {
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
        Command::Version => print(&parser().render_version()).err().unwrap_or(ExitCode::SUCCESS),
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
        Command::Lab(command) => lab::commands::run(command),
        Command::Completions(arguments) => completions::run(&arguments, Arguments::command()),
    }
}
