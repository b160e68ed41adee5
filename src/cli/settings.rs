//! Merges a command's settings. Flags override the environment, which overrides the configuration file.
//!
//! `--heartbeat-interval` is `DKV_HEARTBEAT_INTERVAL` or `ETCD_HEARTBEAT_INTERVAL` in the environment, and
//! `heartbeat-interval` in the TOML file. Values from there are appended to the command line, so the flag alone defines
//! what is valid. Each value is first parsed by itself, so that an error names its source.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use toml::de::{DeTable, DeValue};

use super::environment::{Environment, UnsupportedVariable};

/// The setting that names the file.
const FILE: &str = "config-file";

/// No file of settings is longer.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why the settings are invalid. `place` names an environment variable, or a line of the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("{}", headline(.0))]
    Arguments(#[from] clap::Error),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVariable),
    #[error("{place}: {}", headline(.source))]
    InvalidValue { place: String, source: clap::Error },
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{place}: {}", source.message())]
    Syntax { place: String, source: Box<toml::de::Error> },
    #[error("{place}: there is no such setting")]
    UnknownSetting { place: String },
    #[error("{place}: the value must be a string, an integer, a boolean or an array of these")]
    UnsupportedType { place: String },
}

/// A clap error without its prefix and its usage text.
fn headline(error: &clap::Error) -> String {
    error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// A value for a setting, and where it was found.
struct Found {
    setting: String,
    value: OsString,
    place: String,
}

/// Reads the arguments of a command that has the flag `--config-file`, with what the environment and the file add to them.
/// Also returns a warning for each unknown variable.
///
/// # Errors
/// A value is invalid, a variable must not be ignored, or the file cannot be read.
pub(super) fn complete<A: clap::Args>(
    mut given: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
) -> Result<(A, Vec<String>), SettingsError> {
    let command = A::augment_args(clap::Command::new("dkv").no_binary_name(true));
    let parse = |arguments: &[OsString]| command.clone().try_get_matches_from(arguments);
    let matches = parse(&given)?;
    let shown = command.get_arguments().filter(|argument| !argument.is_hide_set());
    let settings: Vec<(&str, &str)> =
        shown.filter_map(|argument| Some((argument.get_id().as_str(), argument.get_long()?))).collect();
    let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);

    let names: Vec<_> = settings.iter().map(|(_, name)| *name).collect();
    let Environment { values, warnings } = Environment::read(variables, &names)?;
    let is_flag = |setting: &str| settings.iter().any(|(id, name)| *name == setting && is_given(id));
    let found = values.into_iter().map(|(setting, (place, value))| Found { setting, value, place });
    // A flag may override a variable precisely because only etcd accepts its value.
    let mut found: Vec<_> = found.filter(|found| !is_flag(&found.setting)).collect();
    let named = matches.get_raw("config_file").and_then(|mut values| values.next());
    let elsewhere = found.iter().find(|found| found.setting == FILE).map(|found| found.value.clone());
    if let Some(path) = named.map(ToOwned::to_owned).or(elsewhere) {
        let in_file = read(Path::new(&path), &settings)?;
        // The environment comes first.
        let is_new = |one: &Found| found.iter().all(|found| found.setting != one.setting);
        let added: Vec<_> = in_file.into_iter().filter(is_new).collect();
        found.extend(added);
    }
    for Found { setting, value, place } in found {
        let mut argument = OsString::from(format!("--{setting}="));
        argument.push(value);
        parse(std::slice::from_ref(&argument))
            .map_err(|source| SettingsError::InvalidValue { place, source })?;
        if !is_flag(&setting) {
            given.push(argument);
        }
    }
    Ok((A::from_arg_matches(&parse(&given)?)?, warnings))
}

/// What a file says of these settings.
fn read(path: &Path, settings: &[(&str, &str)]) -> Result<Vec<Found>, SettingsError> {
    let name = path.display();
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
    let line = |at: usize| text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
    let table = DeTable::parse(&text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        SettingsError::Syntax { place: format!("{name}, line {}", line(at)), source: Box::new(error) }
    })?;
    let found = table.get_ref().iter().map(|(key, value)| {
        let setting = key.get_ref().to_string();
        let place = format!("{name}, line {}: {setting}", line(key.span().start));
        if setting == FILE || settings.iter().all(|(_, known)| *known != setting) {
            return Err(SettingsError::UnknownSetting { place });
        }
        let Some(value) = plain(value.get_ref()) else {
            return Err(SettingsError::UnsupportedType { place });
        };
        Ok(Found { setting, value: value.into(), place })
    });
    found.collect()
}

/// A value as it would stand on the command line.
fn plain(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Boolean(is_so) => Some(is_so.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| plain(item.get_ref())).collect();
            Some(items?.join(","))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::{env, fs, process};

    use super::*;

    #[derive(clap::Args, Debug, PartialEq)]
    struct Sample {
        #[arg(long, default_value = "nobody")]
        name: String,
        #[arg(long, default_value_t = 1)]
        milk_litres: u32,
        #[arg(long, value_delimiter = ',')]
        eggs: Vec<String>,
        #[arg(long)]
        config_file: Option<PathBuf>,
        #[arg(long, hide = true)]
        secret: bool,
    }

    fn complete(given: &[&str], environment: &[(&str, &str)]) -> Result<Sample, SettingsError> {
        let variables = environment.iter().map(|(name, value)| (name.into(), value.into())).collect();
        super::complete(given.iter().map(OsString::from).collect(), variables).map(|(sample, _)| sample)
    }

    #[test]
    fn etcd_variables_yield_to_flags_and_to_dkv_variables() {
        let name = |given, environment| complete(given, environment).expect("it is valid").name;
        assert_eq!(name(&[], &[("ETCD_NAME", "etcd"), ("DKV_NAME", "")]), "etcd");
        assert_eq!(name(&[], &[("ETCD_NAME", "etcd"), ("DKV_NAME", "dkv")]), "dkv");
        assert_eq!(name(&[], &[("DKV_NAME", "dkv"), ("ETCD_NAME", "etcd")]), "dkv");
        assert_eq!(name(&["--name=flag"], &[("ETCD_NAME", "etcd")]), "flag");
        assert_eq!(name(&["--milk-litres=2"], &[("ETCD_MILK_LITRES", "much")]), "nobody");
    }

    #[test]
    fn flags_come_before_the_environment_and_that_before_the_file() {
        let path = env::temp_dir().join(format!("dkv-settings-{}.toml", process::id()));
        let place = path.to_str().expect("it is text");
        let with = |text: &str, given: &[&str], environment: &[(&str, &str)]| {
            fs::write(&path, text).expect("there is room");
            complete(&[&["--config-file", place], given].concat(), environment)
        };
        let file = "# for the shop\nname = \"file\"\nmilk-litres = 3\neggs = [\"a\", \"b\"]\n";
        let found = with(file, &["--name", "flag"], &[("DKV_NAME", "variable"), ("DKV_MILK_LITRES", "2")]);
        let Sample { name, milk_litres, eggs, .. } = found.expect("it makes sense");
        assert_eq!((name.as_str(), milk_litres, eggs), ("flag", 2, vec!["a".to_owned(), "b".to_owned()]));
        let elsewhere = complete(&[], &[("DKV_CONFIG_FILE", place), ("DKV_MILK_LITRES", "")]);
        assert_eq!(elsewhere.expect("it makes sense").milk_litres, 3);

        let refused = |text, expected: &str| {
            let error = with(text, &[], &[]).expect_err("it is invalid").to_string();
            assert!(error.starts_with(&format!("{place}, line 2: {expected}")), "{error}");
        };
        refused("\nmilk-litres = \"much\"", "milk-litres: invalid value 'much' for '--milk-litres");
        refused("\nmilk = 3", "milk: there is no such setting");
        refused("\nsecret = 3", "secret: there is no such setting");
        refused("\nname = 1.5", "name: the value must be a string");
        refused("\nname = ", "");
        fs::remove_file(&path).expect("it is there");
        assert!(with_missing(place).starts_with(place));
        let error = complete(&[], &[("DKV_MILK_LITRES", "much")]).expect_err("it is invalid").to_string();
        assert!(error.starts_with("DKV_MILK_LITRES: invalid value 'much'"), "{error}");
    }

    fn with_missing(place: &str) -> String {
        complete(&["--config-file", place], &[]).expect_err("it is gone").to_string()
    }
}
