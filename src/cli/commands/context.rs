//! `dkv context`: saves the connection settings of clusters under names.

use std::path::{self, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;

use crate::cli::connection::contexts::{Context, ContextError, Contexts, NO_PASSWORD};
use crate::cli::connection::{time_limit, variables};
use crate::cli::output::table::table;
use crate::cli::output::{FAILED, USAGE, escape, fail, json, print, warn};
use crate::server::client::{ClientTls, EndpointError, Endpoints, lacks_port};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create a context, or replace all its settings
    Set(Set),
    /// Choose the context of commands that name no cluster
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Choose no context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts, and mark the current one
    List {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Delete a context
    Remove {
        /// Name of the context
        name: String,
    },
}

#[derive(clap::Args, Debug)]
struct Set {
    /// Name of the context
    #[arg(value_parser = name)]
    name: String,
    /// Client addresses of the members
    #[arg(long, value_name = "ADDRESS,…", value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    /// CA of the members' certificates, in PEM; enables TLS
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    cacert: Option<String>,
    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE", value_parser = absolute, requires_all = ["key", "cacert"])]
    cert: Option<String>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", value_parser = absolute, requires = "cert")]
    key: Option<String>,
    /// User to authenticate as, without the password
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Time limit of each request
    #[arg(long, value_name = "DURATION", value_parser = time_limit)]
    command_timeout: Option<Duration>,
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with(char::is_alphanumeric)
        && text.chars().all(|character| character.is_alphanumeric() || "-_.@/:".contains(character));
    is_valid
        .then(|| text.to_owned())
        .ok_or("a name starts with a letter or digit, and may also contain -_.@/:")
}

/// Symbolic links stay, because a renewal of certificates may point them elsewhere.
fn absolute(text: &str) -> Result<String, String> {
    let path = path::absolute(text).map_err(|error| error.to_string())?;
    path.into_os_string().into_string().map_err(|_| "the absolute path is not UTF-8".to_owned())
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error("{NO_PASSWORD}")]
    Password,
    #[error("{0} has no port: a client address is HOST:PORT, as in 10.0.0.1:2379")]
    NoPort(String),
}

#[derive(Serialize)]
struct ListJson<'a> {
    current: Option<&'a String>,
    contexts: Vec<ContextJson<'a>>,
}

#[derive(Serialize)]
struct ContextJson<'a> {
    name: &'a str,
    endpoints: Vec<&'a str>,
    cacert: Option<&'a String>,
    cert: Option<&'a String>,
    key: Option<&'a String>,
    user: Option<&'a String>,
    command_timeout: Option<&'a String>,
}

pub(super) fn run(Arguments { command }: Arguments) -> ExitCode {
    let line = |sentence: String| escape::line(sentence) + "\n";
    let output = match command {
        Command::Set(arguments) => set(arguments).map(line),
        Command::Use { name, .. } => choose(name).map(line),
        Command::List { json } => list(json),
        Command::Remove { name } => remove(&name).map(line),
    };
    match output {
        Ok(text) => print(&text).err().unwrap_or(ExitCode::SUCCESS),
        Err(error @ Error::Context(ContextError::File { .. })) => fail(FAILED, &error),
        Err(error) => fail(USAGE, &error),
    }
}

/// Keeps nothing of an earlier context, whose credentials may be those of another cluster.
fn set(Set { name, endpoints, cacert, cert, key, user, command_timeout }: Set) -> Result<String, Error> {
    let has_password_in_url = endpoints.iter().any(|url| !url.starts_with("unix") && url.contains('@'));
    if has_password_in_url || user.as_ref().is_some_and(|user| user.contains(':')) {
        return Err(Error::Password);
    }
    let path = |file: &Option<String>| file.as_ref().map(PathBuf::from);
    let credentials = ClientTls::of(path(&cacert), path(&cert), path(&key));
    let members = Endpoints { credentials, ..Endpoints::plain(endpoints) };
    for address in &members.endpoints {
        members.endpoint(address)?;
        if lacks_port(address) {
            return Err(Error::NoPort(address.clone()));
        }
    }
    let values = [
        ("endpoints", Some(members.endpoints.join(","))),
        ("cacert", cacert),
        ("cert", cert),
        ("key", key),
        ("user", user),
        ("command-timeout", command_timeout.map(|limit| humantime::format_duration(limit).to_string())),
    ];
    let context =
        Context::from_iter(values.into_iter().filter_map(|(key, value)| Some((key.into(), value?))));
    Ok(Contexts::update(|contexts| {
        Ok(match contexts.all.insert(name.clone(), context) {
            Some(_) => format!("Replaced all settings of context {name}."),
            None => {
                format!("Saved context {name}. Pass `--context {name}`, or run `dkv context use {name}`.")
            }
        })
    })?)
}

fn choose(name: Option<String>) -> Result<String, Error> {
    Contexts::update(|contexts| {
        if let Some(name) = &name {
            contexts.get(name)?;
        }
        contexts.current.clone_from(&name);
        Ok(())
    })?;
    warn_of_override();
    Ok(name.map_or("No context is current.".to_owned(), |name| format!("The current context is {name}.")))
}

fn remove(name: &str) -> Result<String, Error> {
    let was_current = Contexts::update(|contexts| {
        contexts.get(name)?;
        contexts.all.remove(name);
        Ok(contexts.current.take_if(|current| current == name).is_some())
    })?;
    let effect = if was_current { " Commands that name no cluster now use 127.0.0.1:2379." } else { "" };
    Ok(format!("Removed context {name}.{effect}"))
}

fn list(as_json: bool) -> Result<String, Error> {
    let Contexts { current, all } = Contexts::load()?;
    warn_of_override();
    let contexts = all.iter().map(|(name, context)| ContextJson {
        name,
        endpoints: context["endpoints"].split(',').collect(),
        cacert: context.get("cacert"),
        cert: context.get("cert"),
        key: context.get("key"),
        user: context.get("user"),
        command_timeout: context.get("command-timeout"),
    });
    if as_json {
        return Ok(json::line(&ListJson { current: current.as_ref(), contexts: contexts.collect() }));
    }
    if all.is_empty() {
        return Ok("There are no contexts. `dkv context set` creates one.\n".to_owned());
    }
    let rows = contexts.map(|ContextJson { name, endpoints, user, cacert, cert, .. }| {
        let mark = if current.as_deref() == Some(name) { "*" } else { "" };
        let [user, cacert, cert] = [user, cacert, cert].map(|value| value.map_or("-", String::as_str));
        [mark, name, &endpoints.join(","), user, cacert, cert].map(str::to_owned)
    });
    Ok(table(["", "name", "endpoints", "user", "cacert", "cert"], rows))
}

fn warn_of_override() {
    for flag in ["context", "endpoints"].into_iter().filter(|flag| variables::value(flag).is_some()) {
        warn(&format_args!("DKV_{} is set, and overrides the current context", flag.to_uppercase()));
    }
}
