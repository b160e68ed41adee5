//! Finds `etcd`, `etcdctl` and other programs that the tests run.

use std::env;
use std::ffi::{OsStr, OsString};
use std::process::Command;

/// The `PATH` for child processes. The etcd of `.ci/install` comes before the system's.
pub(crate) fn search_path() -> OsString {
    let mut path = OsString::from(concat!(env!("CARGO_MANIFEST_DIR"), "/.tools/etcd/bin:"));
    path.push(env::var_os("PATH").unwrap_or_default());
    path
}

/// A program that is looked up on the [`search_path`], as its children are.
pub(crate) fn on_path(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    command
}
