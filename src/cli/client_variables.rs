//! Lets the connection flags of the client commands precede the command, or come from `DKV_*` variables.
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
pub(super) fn parse<A: clap::FromArgMatches>(root: &clap::Command, mut line: Vec<OsString>) -> A {
    let mut command = root;
    let mut position = 1;
    let mut leading = Vec::new();
    while let Some(word) = line.get(position) {
        if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            position += 1;
        } else if let Some(count) = connection_words(word).filter(|_| command.has_subcommands()) {
            leading.extend(line.drain(position..line.len().min(position + count)));
        } else {
            break;
        }
    }
    // Without a complete command, the error must be about that.
    if !command.has_subcommands() || !command.is_subcommand_required_set() {
        line.splice(position..position, leading);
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
    let matches = root.clone().try_get_matches_from(line);
    let arguments =
        matches.and_then(|matches| A::from_arg_matches(&matches).map_err(|it| it.format(&mut root.clone())));
    let arguments = arguments.unwrap_or_else(|error| {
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

/// How many words a connection flag or `--json` takes with its value, if `word` is one.
fn connection_words(word: &OsStr) -> Option<usize> {
    let word = word.to_string_lossy();
    let (flag, count) = word.split_once('=').map_or((&*word, 2), |(flag, _)| (flag, 1));
    let flag = flag.strip_prefix("--")?;
    if flag == "json" {
        Some(1)
    } else {
        CONNECTIONS[0].iter().chain(&LOGINS[..2]).any(|it| *it == flag).then_some(count)
    }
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
        if value.is_empty() || (name == "API" && value == "3") {
            continue;
        }
        if !contains(&own) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv has no such variable"));
        } else if env::var_os(&own) != Some(value) {
            warn(&format_args!("ignoring ETCDCTL_{name}: dkv reads {own}"));
        }
    }
}
