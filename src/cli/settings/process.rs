//! Finds the settings in the command line and in the environment.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Command;

use super::{Found, SettingsError, Source, etcd};
use crate::cli::connection;
use crate::cli::supervisor::Event;

/// Whether an argument names a flag. A negative number does not.
fn is_flag(argument: &OsStr) -> bool {
    matches!(argument.as_bytes(), [b'-', second, ..] if !second.is_ascii_digit())
}

/// Whether an argument such as `-x7` is the value of the flag before it. Go takes any argument for that, but a forgotten
/// value must not swallow another flag.
fn is_dashed_value(argument: &OsStr, setting: &str, command: &Command) -> bool {
    let flag = |name: &str| command.get_arguments().find(|flag| flag.get_long() == Some(name));
    let Some(name) = argument.to_str().and_then(|text| text.strip_prefix('-')) else { return false };
    let may_be_flag = name.starts_with('-')
        || name.contains('=')
        || flag(name).is_some()
        || etcd::treatment(name).is_some();
    !may_be_flag && flag(setting).is_some_and(|flag| !flag.is_require_equals_set())
}

/// Splits a command line. As in etcd, a flag has one dash or two, and its value follows `=` or a space.
pub(super) fn flags(arguments: &[OsString], command: &Command) -> Result<Vec<Found>, SettingsError> {
    let mut arguments = arguments.iter().filter(|argument| *argument != "--").peekable();
    let mut found = Vec::new();
    while let Some(argument) = arguments.next() {
        if !is_flag(argument) {
            return Err(SettingsError::NotAFlag(argument.clone()));
        }
        let mut parts = argument.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let setting = parts.next().unwrap_or_default().to_string_lossy().trim_start_matches('-').to_owned();
        let is_value = |next: &&OsString| !is_flag(next) || is_dashed_value(next, &setting, command);
        let value = parts.next().map(ToOwned::to_owned).or_else(|| arguments.next_if(is_value).cloned());
        found.push(Found { place: format!("--{setting}"), setting, value, source: Source::Flag });
    }
    Ok(found)
}

/// The `DKV_*` and `ETCD_*` variables that are not empty, except those of the supervisor and the client commands.
pub(super) fn variables(variables: Vec<(OsString, OsString)>) -> impl Iterator<Item = Found> {
    variables.into_iter().filter_map(|(variable, value)| {
        let place = variable.to_string_lossy().into_owned();
        let (source, name) = match place.split_once('_')? {
            ("DKV", name) if place != Event::VARIABLE && !connection::variables::contains(&place) => {
                (Source::DkvVariable, name)
            }
            ("ETCD", name) => (Source::EtcdVariable, name),
            _ => return None,
        };
        let setting = name.replace('_', "-").to_lowercase();
        Some(Found { setting, value: Some(trimmed(&value)?), place, source })
    })
}

/// The value of a variable, unless it is empty. An environment file that was saved on Windows leaves a carriage return.
fn trimmed(value: &OsStr) -> Option<OsString> {
    let bytes = value.as_bytes().strip_suffix(b"\r").unwrap_or(value.as_bytes());
    (!bytes.is_empty()).then(|| OsStr::from_bytes(bytes).to_owned())
}
