//! Uses `dkv::cli` as of release 0.1.0. Frozen: see `mod.rs`.

use std::ffi::OsString;
use std::process::ExitCode;

use dkv::cli::{run, serve_by};
use dkv::node::disk::{Directory, Disk};
use dkv::replica::Rules;

// cli::run
fn call_run() -> ExitCode { run() }

// cli::serve_by
fn call_serve_by<R: Rules, D: Disk<File: Send> + Send + Sync + 'static>(
    arguments: Vec<OsString>, disk: impl FnOnce(Directory) -> D,
) -> ExitCode {
    serve_by::<R, D>(arguments, disk)
}
