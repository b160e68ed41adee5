//! Decides which cluster a command uses, and which credentials belong to that cluster.
//!
//! The variables describe one cluster, and each context describes one. Only flags combine the settings of two.
//! `DKV_PASSWORD` by itself describes no cluster, so it goes to the one that a flag names.

use std::ffi::{OsStr, OsString};
use std::{env, io};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use super::contexts::{Context, ContextError, Contexts};
use super::variables::{self, Misspelt, variable};
use super::{FLAGS, connects, find_flag};
use crate::cli::output::warn;
use crate::cli::prompt::Terminal;

/// The flags that name a cluster.
const NAMING: [&str; 2] = ["context", "endpoints"];

/// The flags whose values belong to one cluster, apart from the password.
const DESCRIBING: [&str; 6] = ["context", "endpoints", "cacert", "cert", "key", "user"];

#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error("DKV_CONTEXT and DKV_ENDPOINTS both name a cluster: unset one, or pass --context")]
    TwoClusters,
    #[error("{variable} is empty: set it, or unset it to use context {context}")]
    Empty { variable: String, context: String },
    #[error("{0} has several lines: save its file with Unix line ends")]
    SeveralLines(String),
    #[error("{0} Correct or unset it, or pass --endpoints or --context")]
    Misspelt(Misspelt),
    #[error("the user has no password, and there is no terminal to ask on: {0}")]
    NoPassword(String),
    #[error("cannot read the password: {0}")]
    Prompt(#[from] io::Error),
}

/// The arguments that the user has typed.
pub(super) struct Given<'a> {
    command: &'a Command,
    matches: ArgMatches,
}

impl<'a> Given<'a> {
    /// Ignores errors, because a variable may still supply a required flag. Returns `None` for `--help`.
    pub(super) fn parse(command: &'a Command, words: &[OsString]) -> Option<Given<'a>> {
        let lenient = command.clone().no_binary_name(true).ignore_errors(true);
        Some(Given { command, matches: lenient.try_get_matches_from(words).ok()? })
    }

    fn value(&self, flag: &str) -> Option<&OsStr> {
        let id = find_flag(self.command, flag)?.get_id().as_str();
        let is_typed = self.matches.value_source(id) == Some(ValueSource::CommandLine);
        self.matches.get_raw(id).filter(|_| is_typed)?.next()
    }

    /// Two commands have other arguments that take the place of `--endpoints`.
    fn has(&self, flag: &str) -> bool {
        self.value(flag).is_some()
            || match (flag, self.command.get_name()) {
                ("endpoints", "doctor") => self.matches.contains_id("targets"),
                ("endpoints", "du") => self.matches.contains_id("file"),
                _ => false,
            }
    }
}

/// What completes a command line.
#[derive(Default)]
pub(super) struct Additions {
    pub(super) arguments: Vec<OsString>,
    /// Where they come from, to explain an error.
    pub(super) origins: Vec<String>,
    pub(super) missing_passwords: Vec<MissingPassword>,
}

pub(super) struct MissingPassword {
    flag: String,
    question: String,
    remedy: String,
}

impl MissingPassword {
    /// Prompts for the password, and returns it as an argument.
    pub(super) fn ask(&self) -> Result<OsString, SourceError> {
        let terminal = Terminal::open().ok_or_else(|| SourceError::NoPassword(self.remedy.clone()))?;
        Ok(argument(&self.flag, terminal.ask(&self.question)?.as_ref()))
    }
}

fn argument(flag: &str, value: &OsStr) -> OsString {
    OsString::from_iter([format!("--{flag}=").as_ref(), value])
}

/// The sources that describe one cluster, besides the flags.
struct Sources {
    context: Option<(String, Context)>,
    uses_variables: bool,
    /// Whether `DKV_PASSWORD` applies, even if the other variables do not.
    uses_password: bool,
}

const VARIABLES: Sources = Sources { context: None, uses_variables: true, uses_password: true };

/// Finds the values of the connection flags that were not typed.
pub(super) fn resolve(given: &Given<'_>, misspelt: &[Misspelt]) -> Result<Additions, SourceError> {
    let mut additions = Additions::default();
    // `dkv up` logs in to the cluster that it runs.
    if !connects(given.command) {
        VARIABLES.add_login(given, "", &mut additions);
        return Ok(additions);
    }
    // The other lines may have a password, which an error about the value would show.
    let has_lines =
        |flag: &&str| variables::value(flag).is_some_and(|it| it.as_encoded_bytes().contains(&b'\r'));
    let shown = FLAGS.into_iter().filter(|flag| *flag != "user" && *flag != "password");
    if let Some(flag) = shown.filter(|flag| !given.has(flag)).find(has_lines) {
        return Err(SourceError::SeveralLines(variable(flag)));
    }
    let is_named = NAMING.iter().any(|flag| given.has(flag) || variables::value(flag).is_some());
    for found in misspelt {
        // A warning would come too late for a write to the wrong cluster.
        if !is_named && NAMING.contains(&found.flag) {
            return Err(SourceError::Misspelt(found.clone()));
        }
        warn(found);
    }

    if find_flag(given.command, "from-cacert").is_some() {
        VARIABLES.add(given, &["from", "from-cacert", "from-cert", "from-key"], &mut additions);
        VARIABLES.add_login(given, "from-", &mut additions);
    }
    let sources = Sources::choose(given, misspelt)?;
    sources.warn_of_unused_variables();
    sources.add(given, &["endpoints", "cacert", "cert", "key", "command-timeout"], &mut additions);
    sources.add_login(given, "", &mut additions);
    Ok(additions)
}

/// Whether a context that `DKV_CONTEXT` does not name gets `DKV_PASSWORD`.
fn takes_lone_password(given: &Given<'_>, context: &Context, misspelt: &[Misspelt]) -> bool {
    // `dkv context use` in another shell changes the current context, and the password must not follow it.
    let is_typed = given.has("context");
    let has_user = given.has("user") || context.contains_key("user");
    // Beside a variable that describes a cluster, the password is for that cluster. A misspelling shows the same intent.
    let has_other_cluster = DESCRIBING.iter().any(|flag| variables::value(flag).is_some());
    let may_have_other_cluster = misspelt.iter().any(|found| DESCRIBING.contains(&found.flag));
    is_typed && has_user && !has_other_cluster && !may_have_other_cluster
}

impl Sources {
    fn choose(given: &Given<'_>, misspelt: &[Misspelt]) -> Result<Sources, SourceError> {
        let exported = variables::value("context");
        let has_endpoints = variables::value("endpoints").is_some();
        let name = match (given.value("context"), exported.as_deref()) {
            (Some(name), _) => Some(name),
            _ if given.has("endpoints") => {
                let uses_variables = exported.is_none();
                return Ok(Sources { context: None, uses_variables, uses_password: uses_variables });
            }
            (_, Some(_)) if has_endpoints => return Err(SourceError::TwoClusters),
            (_, None) if has_endpoints => return Ok(VARIABLES),
            (_, name) => name,
        };
        let contexts = Contexts::load()?;
        // A script that has failed to fill its variable must not write to the cluster of the current context.
        if name.is_none()
            && let Some(context) = contexts.current.clone()
            && let Some(variable) = NAMING.map(variable).into_iter().find(|it| env::var_os(it).is_some())
        {
            return Err(SourceError::Empty { variable, context });
        }
        let name = name.map(|name| name.to_string_lossy().into_owned());
        let Some(name) = name.or_else(|| contexts.current.clone()) else {
            return Ok(VARIABLES);
        };
        let context = contexts.get(&name)?.clone();
        let uses_variables = !has_endpoints && exported.is_some_and(|exported| exported == *name);
        let uses_password = uses_variables || takes_lone_password(given, &context, misspelt);
        Ok(Sources { context: Some((name, context)), uses_variables, uses_password })
    }

    fn uses_variable(&self, flag: &str) -> bool {
        match flag {
            "password" => self.uses_password,
            // A time limit belongs to no cluster.
            "command-timeout" => true,
            _ => self.uses_variables,
        }
    }

    fn warn_of_unused_variables(&self) {
        let credentials = ["cacert", "cert", "key", "user", "password"].into_iter();
        let set = credentials.filter(|flag| variables::value(flag).is_some());
        let unused = Vec::from_iter(set.filter(|flag| !self.uses_variable(flag)).map(variable));
        if unused.is_empty() {
            return;
        }
        let reason = match &self.context {
            Some((name, _)) => format!("to use variables with context {name}, set DKV_CONTEXT={name}"),
            None => "the command does not use the cluster of DKV_CONTEXT".to_owned(),
        };
        warn(&format_args!("ignoring {}: {reason}", unused.join(", ")));
    }

    /// A value from the context, and its origin.
    fn saved(&self, flag: &str) -> Option<(OsString, String)> {
        let (name, context) = self.context.as_ref()?;
        Some((context.get(flag)?.into(), format!("context {name}")))
    }

    fn add(&self, given: &Given<'_>, flags: &[&str], additions: &mut Additions) {
        for &flag in flags.iter().filter(|flag| !given.has(flag)) {
            let exported = variables::value(flag).filter(|_| self.uses_variable(flag));
            if let Some((value, origin)) =
                exported.map(|it| (it, variable(flag))).or_else(|| self.saved(flag))
            {
                additions.arguments.push(argument(flag, &value));
                additions.origins.push(format!("--{flag} comes from {origin}"));
            }
        }
    }

    fn add_login(&self, given: &Given<'_>, prefix: &str, additions: &mut Additions) {
        let find = |flag: &str| {
            let exported =
                env::var_os(variable(flag)).filter(|value| self.uses_variable(flag) && !value.is_empty());
            given.value(flag).map(OsStr::to_owned).or(exported)
        };
        let user_flag = format!("{prefix}user");
        let user = find(&user_flag).unwrap_or_else(|| {
            let (user, _) = self.saved("user").unwrap_or_default();
            // Even an empty flag keeps `Login` from reading the variable of another cluster.
            additions.arguments.push(argument(&user_flag, &user));
            user
        });
        let user = user.to_string_lossy();
        let flag = format!("{prefix}password");
        if user.is_empty() || user.contains(':') || find(&flag).is_some() {
            return;
        }
        let remedy = match &self.context {
            _ if self.uses_password => format!("set {}, or pass --{flag}", variable(&flag)),
            Some((name, _)) => {
                format!("set DKV_PASSWORD together with DKV_CONTEXT={name}, or pass --password")
            }
            None => "pass --context or --password".to_owned(),
        };
        let question = match &self.context {
            Some((name, _)) => format!("Password of {user} in context {name}"),
            None if prefix.is_empty() => format!("Password of {user}"),
            None => format!("Password of {user} at the source"),
        };
        additions.missing_passwords.push(MissingPassword { flag, question, remedy });
    }
}
