//! `dkv snapshot`: saves, lists, verifies, restores and exports backups. It also reads etcd's snapshots.

mod cobra;
mod destination;
mod error;
mod etcdutl;
mod export;
mod input;
mod list;
mod passwords;
mod restore;
mod rewind;
mod save;
pub(super) mod start;
mod verify;

use std::ffi::OsString;
use std::process::ExitCode;

use self::error::SnapshotError;
use crate::cli::output::{fail, print};
use crate::cli::request::run as run_request;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Save a backup of one member's store; the file appears only once it is complete
    Save(save::Save),
    /// List the scheduled backups in a directory or a bucket, the oldest first
    List(list::List),
    /// Check a backup or an etcd snapshot, and print its revision, key count, hash, history and leases
    #[command(alias = "status")]
    Verify(verify::Verify),
    /// Create a data directory for a new cluster from a backup or an etcd snapshot; run it once for each member
    Restore(restore::Restore),
    /// Convert a backup into a snapshot that etcd can restore, with its revisions, history, leases, users and roles
    #[command(after_long_help = include_str!("../../help/snapshot-export.md"))]
    Export(export::Export),
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    match &arguments.command {
        Command::Save(arguments) => run_request(save::save(arguments)),
        Command::List(arguments) => list::list(arguments),
        Command::Verify(arguments) => verify::verify(arguments),
        Command::Restore(arguments) => conclude(restore::restore(arguments)),
        Command::Export(arguments) => conclude(export::export(arguments)),
    }
}

/// Runs the program under the name `etcdutl`.
pub(in crate::cli) fn run_etcdutl(flags: &[OsString]) -> ExitCode {
    etcdutl::run(flags)
}

fn conclude(outcome: Result<String, SnapshotError>) -> ExitCode {
    match outcome {
        Ok(text) => print(&text).err().unwrap_or(ExitCode::SUCCESS),
        Err(error) => fail(error.exit_status(), &error),
    }
}
