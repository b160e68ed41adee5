//! Finds the settings in the command line and in the environment.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use super::{Found, SettingsError, Source};
use crate::cli::client_variables;
use crate::tools::supervisor::Event;

/// Whether an argument names a flag. A negative number does not.
fn is_flag(argument: &OsStr) -> bool {
    matches!(argument.as_bytes(), [b'-', second, ..] if !second.is_ascii_digit())
}

/// Splits a command line. As in etcd, a flag has one dash or two, and its value follows `=` or a space.
pub(super) fn flags(arguments: &[OsString]) -> Result<Vec<Found>, SettingsError> {
    let mut arguments = arguments.iter().filter(|argument| *argument != "--").peekable();
    let mut found = Vec::new();
    while let Some(argument) = arguments.next() {
        if !is_flag(argument) {
            return Err(SettingsError::NotAFlag(argument.clone()));
        }
        let mut parts = argument.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let setting = parts.next().unwrap_or_default().to_string_lossy().trim_start_matches('-').to_owned();
        let value =
            parts.next().map(ToOwned::to_owned).or_else(|| arguments.next_if(|next| !is_flag(next)).cloned());
        found.push(Found { place: format!("--{setting}"), setting, value, source: Source::Flag });
    }
    Ok(found)
}

/// The `DKV_*` and `ETCD_*` variables that are not empty, except those of the supervisor and the client commands.
pub(super) fn variables(variables: Vec<(OsString, OsString)>) -> impl Iterator<Item = Found> {
    variables.into_iter().filter_map(|(variable, value)| {
        let place = variable.to_string_lossy().into_owned();
        let (source, name) = match place.split_once('_')? {
            ("DKV", name) if place != Event::VARIABLE && !client_variables::contains(&place) => {
                (Source::DkvVariable, name)
            }
            ("ETCD", name) => (Source::EtcdVariable, name),
            _ => return None,
        };
        let setting = name.replace('_', "-").to_lowercase();
        Some(Found { setting, value: Some(client_variables::trimmed(&value)?), place, source })
    })
}
