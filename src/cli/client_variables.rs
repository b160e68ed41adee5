//! Lets `DKV_*` variables stand in for the connection flags of the client commands.
//!
//! A variable becomes an argument, so the flag alone defines what is valid. [`Login`](crate::client::Login) reads the
//! variables for users and passwords itself, because an error must not repeat their values.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use super::warn;

/// The flags of a connection. They have variables only in a command that has the first: `shard move` has another `--from`.
const CONNECTIONS: [[&str; 4]; 2] =
    [["cacert", "cert", "key", "endpoints"], ["from-cacert", "from-cert", "from-key", "from"]];

const LOGINS: [&str; 4] = ["user", "password", "from-user", "from-password"];

fn variable(flag: &str) -> String {
    format!("DKV_{flag}").replace('-', "_").to_uppercase()
}

/// Whether the client commands read this variable.
pub(super) fn contains(name: &str) -> bool {
    CONNECTIONS.as_flattened().iter().chain(&LOGINS).any(|flag| variable(flag) == name)
}

/// The value of a variable, unless it is empty. An environment file that was saved on Windows leaves a carriage return.
pub(super) fn trimmed(value: &OsStr) -> Option<OsString> {
    let bytes = value.as_bytes().strip_suffix(b"\r").unwrap_or(value.as_bytes());
    (!bytes.is_empty()).then(|| OsStr::from_bytes(bytes).to_owned())
}

/// Parses a command line, with the variables in the place of missing flags. Exits if it is invalid.
pub(super) fn parse<A: clap::Parser>(mut line: Vec<OsString>) -> A {
    let root = A::command();
    let (mut command, mut position) = (&root, 1);
    while let Some(inner) = line.get(position).and_then(|word| command.find_subcommand(word)) {
        (command, position) = (inner, position + 1);
    }
    let takes = |flag: &str| command.get_arguments().any(|known| known.get_long() == Some(flag));
    let mut added = Vec::new();
    for flag in CONNECTIONS.into_iter().filter(|flags| takes(flags[0])).flatten() {
        if takes(flag)
            && !has_flag(&line, flag)
            && let Some(value) = env::var_os(variable(flag)).as_deref().and_then(trimmed)
        {
            line.insert(position, OsString::from_iter([format!("--{flag}=").into(), value]));
            added.push(flag);
        }
    }
    let arguments = A::try_parse_from(line).unwrap_or_else(|error| {
        for flag in added.iter().filter(|_| error.use_stderr()) {
            warn(&format_args!("--{flag} comes from {}", variable(flag)));
        }
        error.exit()
    });
    if takes("cacert") {
        warn_of_etcdctl_variables();
    }
    arguments
}

fn has_flag(line: &[OsString], flag: &str) -> bool {
    let mut words = line.iter().take_while(|word| *word != "--");
    words.any(|word| word.to_string_lossy().split('=').next() == Some(&format!("--{flag}")))
}

/// dkv does not follow these variables, because during a migration they name the etcd cluster.
fn warn_of_etcdctl_variables() {
    for (name, value) in env::vars_os() {
        let Some(name) = name.to_str().and_then(|name| name.strip_prefix("ETCDCTL_")) else { continue };
        let own = format!("DKV_{name}");
        if value.is_empty() || name == "API" && value == "3" {
            continue;
        }
        if !contains(&own) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv has no such variable"));
        } else if env::var_os(&own) != Some(value) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv reads {own}"));
        }
    }
}
