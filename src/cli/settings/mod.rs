//! Merges the settings of `dkv serve`. Flags override the environment, which overrides the configuration file.
//!
//! `--heartbeat-interval` is `DKV_HEARTBEAT_INTERVAL` or `ETCD_HEARTBEAT_INTERVAL` in the environment, and
//! `heartbeat-interval` in the file. All values become one command line, so the flag alone defines what is valid. Each
//! value is first parsed by itself, so that an error names its source. [`etcd`] decides about the flags that dkv lacks,
//! [`values`] about values that only etcd accepts, and [`unknown`] about names that neither has.

mod etcd;
mod file;
mod lookalikes;
mod origins;
mod process;
mod unknown;
mod values;
mod yaml;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{Arg, Command};

use self::etcd::Treatment;
use self::origins::Origins;
use self::unknown::Unknown;
use crate::server::embed::config::{duration_warning, headline};
use crate::server::node::durations::parse_duration;

/// The setting that names the file.
const FILE: &str = "config-file";

/// An empty value unsets a flag of etcd, except for these. Their defaults could start the wrong cluster.
const NEVER_UNSET: [&str; 5] =
    ["name", "data-dir", "initial-cluster", "initial-cluster-state", "initial-cluster-token"];

/// A file with more unknown keys than this is not a configuration of etcd.
const UNKNOWN_KEYS_MAX: usize = 1000;

/// The name under which the program was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Dkv,
    Etcd,
}

/// Why the settings are invalid. `place` names a flag, an environment variable, or a line of the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettingsError {
    #[error("{}", headline(.0))]
    Arguments(#[from] clap::Error),
    #[error(
        "unexpected argument {0:?}: the server takes only flags, and has no gateway or grpc-proxy command"
    )]
    NotAFlag(OsString),
    #[error("{place} is not supported: {advice}. Remove the setting to start without it")]
    Unsupported { place: String, advice: &'static str },
    #[error("{0}")]
    Conflict(String),
    #[error("{place}: {reason}")]
    Invalid { place: String, reason: String },
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
}

/// Where a value comes from. A later source overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Yaml,
    Toml,
    EtcdVariable,
    DkvVariable,
    Flag,
}

/// A value for a setting, and where it was found.
struct Found {
    setting: String,
    /// `None` for a bare flag.
    value: Option<OsString>,
    place: String,
    source: Source,
}

impl Found {
    fn text(&self) -> String {
        self.value.as_ref().map_or("true".into(), |value| value.to_string_lossy()).into_owned()
    }

    fn invalid(&self, reason: String) -> SettingsError {
        SettingsError::Invalid { place: self.place.clone(), reason }
    }

    /// Whether the value is `expected`, or another spelling of the same boolean.
    fn is(&self, expected: &str) -> bool {
        let boolean =
            |text: &str| BoolishValueParser::new().parse_ref(&Command::default(), None, text.as_ref()).ok();
        self.text() == expected || boolean(expected).is_some_and(|it| boolean(&self.text()) == Some(it))
    }

    fn to_argument(&self) -> OsString {
        let mut argument = OsString::from(format!("--{}", self.setting));
        argument.extend(self.value.iter().flat_map(|value| ["=".as_ref(), value.as_os_str()]));
        argument
    }
}

/// What the operator must be told about the settings.
pub(super) struct Notices {
    pub(super) warnings: Vec<String>,
    /// Why the settings can only restart a member.
    pub(super) refusal_of_new_member: Option<SettingsError>,
}

/// Reads the arguments of a command that has the flag `--config-file`, with what the environment and the file add to them.
/// Also returns a notice for each setting that has no effect. It omits the value, which may be a secret.
///
/// # Errors
/// A value is invalid, a setting must not be ignored, or the file cannot be read.
pub(super) fn complete<A: clap::Args>(
    program: Program,
    given: &[OsString],
    variables: Vec<(OsString, OsString)>,
) -> Result<(A, Notices, Origins), SettingsError> {
    let command = A::augment_args(Command::new("dkv serve").no_binary_name(true));
    let mut merge = Merge {
        command: &command,
        program,
        values: BTreeMap::new(),
        unknown: Vec::new(),
        notices: Vec::new(),
    };
    let mut of_process = process::flags(given, &command)?;
    of_process.extend(process::variables(variables));
    merge.notices = values::strip_variables(&mut of_process);
    of_process.into_iter().try_for_each(|found| merge.add(found))?;
    merge.add_file()?;
    let (arguments, notices, origins) = merge.finish()?;
    let matches = command.try_get_matches_from(arguments).map_err(|error| match error.kind() {
        clap::error::ErrorKind::ArgumentConflict => {
            SettingsError::Conflict(origins.locate(&headline(&error)))
        }
        _ => error.into(),
    })?;
    Ok((A::from_arg_matches(&matches)?, notices, origins))
}

/// The value that applies to each setting so far.
struct Merge<'a> {
    command: &'a Command,
    program: Program,
    values: BTreeMap<String, Found>,
    unknown: Vec<Unknown>,
    notices: Vec<String>,
}

impl<'a> Merge<'a> {
    /// The command's flag for a setting.
    fn flag(&self, Found { setting, source, .. }: &Found) -> Option<&'a Arg> {
        let is_of_etcd = etcd::treatment(setting).is_some();
        if *source == Source::EtcdVariable && !is_of_etcd {
            return None;
        }
        let takes_hidden = *source == Source::Flag;
        let flags =
            Vec::from_iter(self.command.get_arguments().filter(|flag| takes_hidden || !flag.is_hide_set()));
        if let Some(exact) = flags.iter().find(|flag| flag.get_long() == Some(setting)) {
            return Some(*exact);
        }
        // Only the flags of etcd have a second spelling, with or without `experimental-`.
        if !is_of_etcd {
            return None;
        }
        let stable = etcd::stable(setting);
        flags.into_iter().find(|flag| flag.get_long().map(etcd::stable) == Some(stable))
    }

    /// Adds the settings of the configuration file, if a flag or a variable has named one.
    fn add_file(&mut self) -> Result<(), SettingsError> {
        let Some(path) = self.values.get(FILE).and_then(|found| found.value.clone()) else { return Ok(()) };
        if path.is_empty() {
            return Ok(());
        }
        let settings = file::read(Path::new(&path))?;
        if settings.is_empty() {
            self.notices.push(format!("the configuration file {} has no settings", path.display()));
        }
        let unknown_max = self.unknown.len() + UNKNOWN_KEYS_MAX;
        settings.into_iter().try_for_each(|found| self.add(found))?;
        if let Some(Unknown { found, .. }) = self.unknown.get(unknown_max) {
            return Err(found.invalid(format!("a file can have at most {UNKNOWN_KEYS_MAX} unknown keys")));
        }
        Ok(())
    }

    fn add(&mut self, mut found: Found) -> Result<(), SettingsError> {
        if found.setting == "feature-gates" {
            return self.add_gates(&found);
        }
        let flag = self.flag(&found);
        let is_known = flag.is_some() || etcd::treatment(&found.setting).is_some();
        if let Some(name) = flag.and_then(Arg::get_long) {
            name.clone_into(&mut found.setting);
        }
        match found.source {
            // A key without a value unsets what an earlier key or a merge has set.
            Source::Yaml if found.is("") => {
                self.values.retain(|name, earlier| *name != found.setting || earlier.source != Source::Yaml);
                return Ok(());
            }
            Source::Yaml if found.setting == FILE => {
                self.notices.push(format!("ignoring {}: a file cannot name another", found.place));
                return Ok(());
            }
            Source::Toml if found.setting == FILE => {
                return Err(found.invalid("a file cannot name another".to_owned()));
            }
            // etcd refuses an unknown flag too. The parser will suggest another.
            Source::Flag if !found.setting.starts_with(etcd::EXPERIMENTAL) => {}
            _ if !is_known => return self.add_unknown(found),
            _ => {}
        }
        let is_list = flag.is_some_and(|flag| flag.get_value_delimiter().is_some());
        if is_list && found.value.is_some() {
            found.value = Some(self.list_of(&found).into());
        }
        self.keep_unless_overridden(found);
        Ok(())
    }

    /// The items of a list setting. A repeated list flag adds to the list in dkv, and replaces it in etcd.
    fn list_of(&self, found: &Found) -> String {
        let adds = self.program == Program::Dkv && found.source == Source::Flag;
        let earlier = match self.values.get(&found.setting) {
            Some(earlier) if adds => earlier.text(),
            _ => String::new(),
        };
        extend_list(&earlier, &found.text())
    }

    /// Makes this the value of its setting, unless a source with a higher rank has set one.
    fn keep_unless_overridden(&mut self, found: Found) {
        let Some(winner) = self.values.get(&found.setting).filter(|earlier| earlier.source > found.source)
        else {
            self.values.insert(found.setting.clone(), found);
            return;
        };
        let etcd_would_use_it = self.program == Program::Etcd && found.source == Source::Yaml;
        if etcd_would_use_it && !winner.is(&found.text()) {
            self.notices
                .push(format!("{} overrides {}, whereas etcd would use the file", winner.place, found.place));
        }
    }

    /// Keeps an unknown setting until it is clear which known ones are set.
    fn add_unknown(&mut self, found: Found) -> Result<(), SettingsError> {
        let outer = found.setting.split_once('.').filter(|_| found.source == Source::Yaml);
        if outer
            .is_some_and(|(outer, _)| self.command.get_arguments().any(|flag| flag.get_long() == Some(outer)))
        {
            return Err(found.invalid(file::WRONG_TYPE.to_owned()));
        }
        self.unknown.push(Unknown { found, is_gate: false });
        Ok(())
    }

    /// Adds the flags that the feature gates stand for.
    fn add_gates(&mut self, found: &Found) -> Result<(), SettingsError> {
        for gate in items(&found.text()) {
            let Some((name, value)) = gate.split_once('=').map(|(name, value)| (name.trim(), value.trim()))
            else {
                return Err(found.invalid(format!("{gate:?} is not GATE=true or GATE=false")));
            };
            let place = format!("{} {name}", found.place);
            let found =
                Found { setting: name.to_owned(), value: Some(value.into()), place, source: found.source };
            match etcd::GATES.iter().find(|(known, _)| *known == name) {
                Some(&(_, flag)) => self.add(Found { setting: flag.to_owned(), ..found })?,
                None => self.unknown.push(Unknown { found, is_gate: true }),
            }
        }
        Ok(())
    }

    /// Whether a setting has a value that turns something on.
    fn is_set(&self, setting: &str) -> bool {
        self.values.get(setting).is_some_and(|found| !found.is("") && !found.is("false"))
    }

    /// The names that could have been meant by an unknown one.
    fn known_names(&self, unknown: &Unknown) -> Vec<&'a str> {
        if unknown.is_gate {
            return etcd::GATES.iter().map(|(gate, _)| *gate).collect();
        }
        let own = self.command.get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(Arg::get_long);
        // An `ETCD_` variable cannot set one of dkv's own flags, but it may be meant to.
        let own =
            own.filter(|name| unknown.found.source != Source::EtcdVariable || *name == unknown.found.setting);
        own.chain(etcd::FLAGS.iter().flat_map(|(names, _)| names.split(' '))).map(etcd::stable).collect()
    }

    /// The treatment of a flag of etcd, given its value and the other settings.
    fn treatment(&self, found: &Found) -> Option<Treatment> {
        let has_empty_default = self.program == Program::Etcd && found.is("");
        let counts_revisions =
            self.values.get("auto-compaction-mode").is_some_and(|mode| mode.is("revision"));
        let reason = match found.setting.as_str() {
            _ if found.source == Source::Toml => return etcd::treatment(&found.setting),
            "name" | "data-dir" if has_empty_default => "it is empty, so the default applies",
            "ca-file" if self.is_set("trusted-ca-file") => "--trusted-ca-file has replaced it",
            "peer-ca-file" if self.is_set("peer-trusted-ca-file") => "--peer-trusted-ca-file has replaced it",
            // etcd uses 10 in the place of a cost above 31.
            "bcrypt-cost"
                if values::integer(&found.text()).is_some_and(|cost| !(10..=31).contains(&cost)) =>
            {
                "dkv hashes passwords with argon2, at a fixed cost"
            }
            // etcd keeps one revision for each nanosecond, which is no limit in practice.
            values::RETENTION
                if counts_revisions && parse_duration(&found.text()).is_ok_and(|time| !time.is_zero()) =>
            {
                "--auto-compaction-mode revision needs a number of revisions"
            }
            setting => return etcd::treatment(setting),
        };
        Some(Treatment::Ignored(reason))
    }

    /// Gives each value the form that its flag takes. dkv's own file gets no such help.
    fn translate_values(&mut self) {
        for mut found in std::mem::take(&mut self.values).into_values() {
            let warning =
                self.flag(&found).and_then(|flag| duration_warning(flag, &found.place, &found.text()));
            self.notices.extend(warning);
            if found.source != Source::Toml {
                let is_duration = self.flag(&found).is_some_and(takes_duration);
                self.notices.extend(values::translate(&mut found, is_duration));
            }
            self.values.insert(found.setting.clone(), found);
        }
    }

    /// Returns the command line, the notices and the origins. An overridden value is never checked: only etcd may accept it.
    fn finish(mut self) -> Result<(Vec<OsString>, Notices, Origins), SettingsError> {
        for unknown in &self.unknown {
            let notice = unknown.judge(&self.known_names(unknown), |setting| self.is_set(setting))?;
            self.notices.push(notice);
        }
        self.notices.dedup();
        self.translate_values();

        let treatments = Vec::from_iter(self.values.values().map(|found| self.treatment(found)));
        let mut notices = Notices { warnings: self.notices, refusal_of_new_member: None };
        let mut arguments = Vec::new();
        let mut origins = Origins::default();
        let mut parser = self.command.clone();
        for (found, treatment) in self.values.into_values().zip(treatments) {
            match treatment {
                Some(_) if found.is("") && !NEVER_UNSET.contains(&found.setting.as_str()) => {}
                Some(Treatment::Ignored(reason)) => {
                    notices.warnings.push(format!("ignoring {}: {reason}", found.place))
                }
                Some(Treatment::OnlyAtRestart { advice }) => {
                    notices.warnings.push(format!("ignoring {}: a restart does not need it", found.place));
                    notices.refusal_of_new_member =
                        Some(SettingsError::Unsupported { place: found.place, advice });
                }
                Some(Treatment::Refused { unless: Some(harmless), .. }) if found.is(harmless) => {}
                Some(Treatment::Refused { advice, .. }) => {
                    return Err(SettingsError::Unsupported { place: found.place, advice });
                }
                Some(Treatment::Works) | None => {
                    arguments.push(found.to_argument());
                    if found.source != Source::Flag {
                        let parsed = parser.try_get_matches_from_mut([found.to_argument()]);
                        parsed.map_err(|error| found.invalid(headline(&error)))?;
                        origins.0.push(found);
                    }
                }
            }
        }
        Ok((arguments, notices, origins))
    }
}

fn takes_duration(flag: &Arg) -> bool {
    flag.get_value_names().is_some_and(|names| names == ["DURATION"])
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Appends the items that `earlier` lacks.
fn extend_list(earlier: &str, later: &str) -> String {
    let added = items(later).filter(|item| items(earlier).all(|known| known != *item));
    Vec::from_iter(items(earlier).chain(added)).join(",")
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
        super::complete(Program::Dkv, &Vec::from_iter(given.iter().map(OsString::from)), variables)
            .map(|(sample, ..)| sample)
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
        refused(
            "\nmilk_litres = 3",
            "milk_litres: there is no such setting; the nearest known name is milk-litres",
        );
        refused(
            "\nauto_replace = 'on'",
            "auto_replace: there is no such setting; the cluster stores it, so use",
        );
        refused("\nEgs = 3", "Egs: there is no such setting; the nearest known name is eggs");
        refused("\nconfig-file = 'other'", "config-file: a file cannot name another");
        refused("\nsecret = 3", "secret: there is no such setting");
        let far = with("quota = 3", &[], &[]).expect_err("it is unknown").to_string();
        assert!(far.ends_with("quota: there is no such setting"), "{far}");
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
