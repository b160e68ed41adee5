//! Gives every command that connects the same settings, from flags, `DKV_*` variables and contexts.
//!
//! A value becomes an argument, so the flag alone defines what is valid. [`Login`](crate::server::client::Login) reads the
//! variables for users and passwords itself, because it tries several readings of them.

pub(super) mod contexts;
mod sources;
pub(super) mod variables;

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};

use self::sources::{Additions, Given};
use super::output::{USAGE, warn};
use crate::server::client::set_command_timeout;
use crate::server::node::durations::{months_warning, parse_duration};

/// The flags of every command that connects. Each has a variable.
pub(super) const FLAGS: [&str; 8] =
    ["endpoints", "cacert", "cert", "key", "user", "password", "context", "command-timeout"];

/// The flags for the source of `dkv import`.
const SOURCE_FLAGS: [&str; 6] =
    ["from", "from-cacert", "from-cert", "from-key", "from-user", "from-password"];

fn find_flag<'a>(command: &'a Command, flag: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|known| known.get_long() == Some(flag))
}

/// `dkv context set` has endpoints too, but no password.
fn connects(command: &Command) -> bool {
    ["endpoints", "password"].iter().all(|flag| find_flag(command, flag).is_some())
}

/// Adds the flags that this module handles to each command that connects.
pub(super) fn add_flags(command: Command) -> Command {
    if !connects(&command) {
        return command.mut_subcommands(add_flags);
    }
    let context = Arg::new("context")
        .long("context")
        .value_name("NAME")
        .help("Connect with the settings that `dkv context set` has saved [env: DKV_CONTEXT]");
    let timeout = Arg::new("command-timeout")
        .long("command-timeout")
        .value_name("DURATION")
        .value_parser(time_limit)
        .help("Time limit of each request [default: 10s for most] [env: DKV_COMMAND_TIMEOUT]");
    command.arg(context).arg(timeout)
}

/// Parses a duration that can be added to the clock.
pub(super) fn time_limit(text: &str) -> Result<Duration, &'static str> {
    let valid = Duration::from_millis(1)..=Duration::from_hours(365 * 24);
    let limit = parse_duration(text).ok().filter(|limit| valid.contains(limit));
    limit.ok_or("expected a duration from 1ms to 365d, such as 5s")
}

/// Parses a command line, with variables or a context in the place of missing flags. Exits if it is invalid.
pub(super) fn parse<A: clap::FromArgMatches>(root: &Command, mut line: Vec<OsString>) -> A {
    let (command, position) = move_leading_flags(root, &mut line);
    let mut additions = Additions::default();
    if find_flag(command, "password").is_some()
        && let Some(given) = Given::parse(command, &line[position..])
    {
        additions =
            sources::resolve(&given, &variables::misspelt(root)).unwrap_or_else(|error| refuse(&error));
    }
    line.splice(position..position, additions.arguments);
    let reject = |error: clap::Error| -> ! {
        additions.origins.iter().filter(|_| error.use_stderr()).for_each(|origin| warn(origin));
        error.exit()
    };
    let check = |line: &[OsString]| root.clone().try_get_matches_from(line).unwrap_or_else(|it| reject(it));

    // A person types a password only for a valid command.
    let mut matches = check(&line);
    for missing in &additions.missing_passwords {
        line.insert(position, missing.ask().unwrap_or_else(|error| refuse(&error)));
        matches = check(&line);
    }
    if connects(command) {
        variables::warn_of_etcdctl();
        if let Some(limit) = innermost(&matches).get_one("command-timeout") {
            set_command_timeout(*limit);
        }
        let limits = innermost(&matches).get_raw("command-timeout").into_iter().flatten();
        for warning in limits.filter_map(|text| months_warning("--command-timeout", text.to_str()?)) {
            warn(&warning);
        }
    }
    A::from_arg_matches(&matches).unwrap_or_else(|error| reject(error.format(&mut root.clone())))
}

fn refuse(error: &dyn Display) -> ! {
    warn(error);
    std::process::exit(USAGE.into())
}

fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

/// Moves connection flags that precede the command behind it. Returns the command, and where its arguments start.
fn move_leading_flags<'a>(root: &'a Command, line: &mut Vec<OsString>) -> (&'a Command, usize) {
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
    (command, position)
}

/// How many words a connection flag or `--json` takes with its value, if `word` is one.
fn connection_words(word: &OsStr) -> Option<usize> {
    let word = word.to_string_lossy();
    let (flag, count) = word.split_once('=').map_or((&*word, 2), |(flag, _)| (flag, 1));
    let flag = flag.strip_prefix("--")?;
    if flag == "json" { Some(1) } else { FLAGS.contains(&flag).then_some(count) }
}
