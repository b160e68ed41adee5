//! Finds the settings in the command line and in the environment.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use super::{Found, SettingsError, Source};
use crate::tools::supervisor::Event;

/// The variables of the supervisor and of the client commands.
const NOT_SETTINGS: [&str; 3] = [Event::VARIABLE, "DKV_USER", "DKV_PASSWORD"];

/// Whether an argument names a flag. A negative number does not.
fn is_flag(argument: &OsStr) -> bool {
    matches!(argument.as_bytes(), [b'-', second, ..] if !second.is_ascii_digit())
}

/// Splits a command line. As in etcd, a flag has one dash or two, and its value follows `=` or a space.
pub(super) fn flags(arguments: &[OsString]) -> Result<Vec<Found>, SettingsError> {
    let (mut arguments, mut found) =
        (arguments.iter().filter(|argument| *argument != "--").peekable(), Vec::new());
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

/// The `DKV_*` and `ETCD_*` variables that are not empty.
pub(super) fn variables(variables: Vec<(OsString, OsString)>) -> impl Iterator<Item = Found> {
    variables.into_iter().filter_map(|(variable, value)| {
        let place = variable.to_string_lossy().into_owned();
        let (source, name) = match place.split_once('_')? {
            ("DKV", name) if !NOT_SETTINGS.contains(&place.as_str()) => (Source::DkvVariable, name),
            ("ETCD", name) => (Source::EtcdVariable, name),
            _ => return None,
        };
        // An environment file that was saved on Windows leaves a carriage return.
        let value = OsStr::from_bytes(value.as_bytes().strip_suffix(b"\r").unwrap_or(value.as_bytes()));
        let setting = name.replace('_', "-").to_lowercase();
        (!value.is_empty()).then(|| Found { setting, value: Some(value.to_owned()), place, source })
    })
}
