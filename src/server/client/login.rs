//! The user that a command acts as, from `--user` and `--password` or their environment variables.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::{env, fmt};

use clap::error::ErrorKind;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use tonic::transport::Channel;

use super::connection::{Connection, Session};
use super::saved::Readings;

/// Text that may contain a password. `Debug` does not show it.
#[derive(Clone)]
pub(crate) struct Secret(String);

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[derive(Args)]
struct LoginFlags {
    /// User to authenticate as; a terminal asks for a missing password [env: DKV_USER]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<Secret>,
    /// Password of --user; the variable keeps it out of the process list [env: DKV_PASSWORD]
    #[arg(long, allow_hyphen_values = true)]
    password: Option<Secret>,
}

/// Why the flags with a prefix do not name a user and a password. No message repeats a value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("--{}user has no password: set {}, or pass --{}password", .0, variable(.0, "password"), .0)]
    NoPassword(&'static str),
    #[error("the password has no user name: pass --{}user, or set {}", .0, variable(.0, "user"))]
    NoName(&'static str),
    #[error("{0} is not valid UTF-8")]
    NotText(String),
}

fn variable(prefix: &str, flag: &str) -> String {
    format!("DKV_{prefix}{flag}").replace('-', "_").to_uppercase()
}

/// A user and its tokens, which clones share. The default sends no token.
#[derive(Clone, Default)]
pub(crate) struct Login(Option<Arc<Account>>);

struct Account {
    user: Readings,
    /// By address: a silent member must not delay logins at others, and the addresses may be of several clusters.
    sessions: Mutex<BTreeMap<String, Arc<Session>>>,
}

impl Login {
    pub(crate) fn has_user(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn new(name: &str, password: &str) -> Login {
        Login::of(Readings::exact(name, password))
    }

    pub(crate) fn of(user: Readings) -> Login {
        Login(Some(Arc::new(Account { user, sessions: Mutex::default() })))
    }

    /// Combines the flags `--PREFIXuser` and `--PREFIXpassword` with their variables. As in `etcdctl`, a name may contain
    /// colons if the password has its own flag.
    pub(crate) fn resolve(
        user: Option<Secret>,
        password: Option<Secret>,
        prefix: &'static str,
    ) -> Result<Login, LoginError> {
        let read = |flag| {
            let value = env::var_os(variable(prefix, flag)).filter(|value| !value.is_empty());
            value
                .map(|value| value.into_string())
                .transpose()
                .map_err(|_| LoginError::NotText(variable(prefix, flag)))
        };
        let is_typed = user.as_ref().is_some_and(|user| password.is_some() || user.0.contains(':'));
        let user = user.map_or_else(|| read("user"), |user| Ok(Some(user.0)))?.unwrap_or_default();
        let (name, password) = match (password, user.split_once(':')) {
            (Some(password), _) => (&*user, password.0),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) if user.is_empty() => return Ok(Login::default()),
            (None, None) => (&*user, read("password")?.ok_or(LoginError::NoPassword(prefix))?),
        };
        if name.is_empty() {
            return Err(LoginError::NoName(prefix));
        }
        Ok(Login::of(if is_typed {
            Readings::exact(name, &password)
        } else {
            Readings::saved(name, &password)
        }))
    }

    /// Makes this user's calls over a channel to `address`.
    pub(crate) fn over(&self, address: &str, channel: Channel) -> Connection {
        let session = self.0.as_deref().map(|Account { user, sessions }| {
            let mut sessions = sessions.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(
                sessions.entry(address.to_owned()).or_insert_with(|| Session::new(user.clone()).into()),
            )
        });
        Connection::new(channel, session)
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

impl Args for Login {
    fn augment_args(command: Command) -> Command {
        LoginFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        LoginFlags::augment_args_for_update(command)
    }
}

impl FromArgMatches for Login {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Login, clap::Error> {
        let LoginFlags { user, password } = LoginFlags::from_arg_matches(matches)?;
        Login::resolve(user, password, "")
            .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, error))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Login::from_arg_matches(matches).map(|login| *self = login)
    }
}
