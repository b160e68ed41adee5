//! The `dkv` command: parses the arguments, runs a subcommand and returns its exit status.
//!
//! The status is 0 for success, 1 for a failed operation or check, 2 for invalid arguments and 130 for an
//! interrupt. `dkv torture` returns 3 if its harness fails.

mod backups;
mod breakdown;
pub(crate) mod certificates;
mod cluster;
mod commands;
mod connection;
mod doctor;
mod findings;
mod help;
mod import;
mod inspect;
pub(crate) mod interrupt;
mod keyspace;
mod log;
pub(crate) mod output;
mod prompt;
mod renewal;
mod request;
mod revision_bump;
mod salvage;
mod scratch;
mod service;
mod settings;
mod shards;
mod snapshot_file;
pub(crate) mod supervisor;
mod text_file;
mod undo;
pub(crate) mod up;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;

pub use self::commands::serve::serve_by;
use self::commands::{Arguments, serve, snapshot};
use self::output::print;
use self::settings::Program;

/// Runs the command that the process was started with. Under the name `etcd`, that is `dkv serve`. Under the name
/// `etcdutl`, it checks and restores backups.
pub fn run() -> ExitCode {
    let line: Vec<OsString> = std::env::args_os().collect();
    match &line[..] {
        [program, flags @ ..] if Path::new(program).ends_with("etcd") => run_server(Program::Etcd, flags),
        [program, flags @ ..] if Path::new(program).ends_with("etcdutl") => snapshot::run_etcdutl(flags),
        [_, command, flags @ ..] if command == "serve" => run_server(Program::Dkv, flags),
        _ => commands::run(connection::parse::<Arguments>(&commands::parser(), line)),
    }
}

/// The server parses its own flags, because it takes etcd's flags and spellings too.
fn run_server(program: Program, flags: &[OsString]) -> ExitCode {
    let has = |names: &[&str]| flags.iter().any(|flag| names.iter().any(|name| flag == name));
    if has(&["-h", "-help", "--help"]) {
        // clap prints the help and exits.
        commands::run(Arguments::parse_from(["dkv", "serve", "--help"]))
    } else if has(&["-version", "--version"]) {
        print(&serve::help::etcd_version(program, flags)).err().unwrap_or(ExitCode::SUCCESS)
    } else {
        serve::run(program, flags)
    }
}
