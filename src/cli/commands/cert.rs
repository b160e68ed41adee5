//! `dkv cert`: issues certificates for a CA, for members and for clients.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::cli::certificates::{AUTHORITY, CLIENTS, DAYS, Holder, file, make, of_clients, settings};
use crate::cli::output::{FAILED, USAGE, fail, print};
use crate::server::node::durations::{Unit, time_in};

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Each member's name, with the host names and IP addresses for its certificate; user:NAME for a client
    /// certificate that names a user; or client, to issue the default client certificate again
    #[arg(required = true, value_name = "NAME=HOST,…")]
    members: Vec<String>,
    /// Directory for the certificates and keys; a CA is created there if it has none
    #[arg(long, value_name = "DIRECTORY", default_value = "certs")]
    directory: PathBuf,
    /// Validity period of member and client certificates
    #[arg(long, value_name = "DAYS", default_value_t = DAYS, value_parser = time_in::<u32>(Unit::DAYS, 1..=3650))]
    days: u32,
}

/// Why a `NAME=HOST,…` argument is invalid.
#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("{0:?} is not NAME=HOST,…, user:NAME or {CLIENTS}")]
    Syntax(String),
    #[error(
        "invalid name {0:?}: it is used as a file name, so it must not be empty, start with a \
             dot, contain a slash, or be {AUTHORITY} or {CLIENTS}"
    )]
    InvalidName(String),
    #[error("{0:?} has an empty host")]
    EmptyHost(String),
    #[error("{0:?} is not a host: pass a host name or an IP address, without a port")]
    HostWithPort(String),
}

fn check_name(name: &str) -> Result<(), ArgumentError> {
    let is_file = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    if !is_file || name == AUTHORITY || name == CLIENTS {
        return Err(ArgumentError::InvalidName(name.to_owned()));
    }
    Ok(())
}

fn holder(text: &str) -> Result<Holder, ArgumentError> {
    if text == CLIENTS {
        return Ok((CLIENTS.to_owned(), Vec::new()));
    }
    if let Some(user) = text.strip_prefix("user:").filter(|user| !user.contains('=')) {
        return check_name(user).map(|()| (user.to_owned(), Vec::new()));
    }
    let (name, hosts) = text.split_once('=').ok_or_else(|| ArgumentError::Syntax(text.to_owned()))?;
    check_name(name)?;
    let hosts: Vec<_> = hosts.split(',').map(str::to_owned).collect();
    if hosts.iter().any(String::is_empty) {
        return Err(ArgumentError::EmptyHost(text.to_owned()));
    }
    if let Some(host) = hosts.iter().find(|host| host.contains(':') && host.parse::<IpAddr>().is_err()) {
        return Err(ArgumentError::HostWithPort(host.to_owned()));
    }
    Ok((name.to_owned(), hosts))
}

/// Makes what is asked for, and says how to use it.
pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let members: Result<Vec<_>, _> = arguments.members.iter().map(|text| holder(text)).collect();
    let members = match members {
        Ok(members) => members,
        Err(error) => return fail(USAGE, &error),
    };
    let mut names = BTreeSet::new();
    if let Some((name, _)) = members.iter().find(|(name, _)| !names.insert(name)) {
        return fail(
            USAGE,
            &format!("{name} is listed twice: put all its hosts in one argument, as in {name}=HOST,HOST"),
        );
    }
    if let Err(error) = make(&arguments.directory, &members, arguments.days) {
        return fail(FAILED, &error);
    }
    let (users, members): (Vec<_>, Vec<_>) = members.iter().partition(|(_, hosts)| hosts.is_empty());
    let directory = &arguments.directory;
    let mut text = members.first().map_or(String::new(), |(first, _)| {
        format!(
            "Keep {} off the members' machines: it can issue certificates that the cluster trusts.\nEach \
         member needs {AUTHORITY}.crt and its own certificate and key:\n\n  \
         dkv serve --name {first} … {}\n\nClients connect with:\n\n  dkv status --endpoints … {}\n",
            file(directory, AUTHORITY, "key").display(),
            settings(directory, first).join(" "),
            of_clients(directory),
        )
    });
    for (name, _) in users {
        let [certificate, key] = ["crt", "key"].map(|kind| file(directory, name, kind).display().to_string());
        let who = if name == CLIENTS {
            "A client".to_owned()
        } else {
            format!("With --client-cert-auth, the user {name}")
        };
        text += &format!("{who} connects with --cert {certificate} --key {key}\n");
    }
    print(&text).map_or_else(|ended| ended, |()| ExitCode::SUCCESS)
}
