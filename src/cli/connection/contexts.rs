//! The file of contexts. It has the key `current`, and a table `[contexts.NAME]` of flags for each context.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, thread};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::cli::text_file::{self, flag_value, toml_string};

/// The flags that a context may hold.
const KEYS: [&str; 6] = ["endpoints", "cacert", "cert", "key", "user", "command-timeout"];

pub(in crate::cli) const NO_PASSWORD: &str = "a context stores no password: give only the user's name";

/// How long a change waits for another one.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Values by the name of their flag.
pub(in crate::cli) type Context = BTreeMap<String, String>;

#[derive(Default)]
pub(in crate::cli) struct Contexts {
    pub(in crate::cli) current: Option<String>,
    pub(in crate::cli) all: BTreeMap<String, Context>,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum ContextError {
    #[error("there is no context {0:?}: see `dkv context list`")]
    Unknown(String),
    #[error("there is no directory for contexts: set HOME or XDG_CONFIG_HOME to an absolute path")]
    NoDirectory,
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{}, line {line}: {reason}", path.display())]
    Invalid { path: PathBuf, line: usize, reason: String },
}

/// An offset in the file, and what is wrong there.
type Problem = (usize, String);

fn location() -> Option<PathBuf> {
    let directory = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(base.join("dkv/contexts.toml"))
}

impl Contexts {
    pub(in crate::cli) fn load() -> Result<Contexts, ContextError> {
        // A service may run with the HOME of another user, which it cannot enter. It then has no contexts.
        let Some(path) = location().filter(|path| path.symlink_metadata().is_ok()) else {
            return Ok(Contexts::default());
        };
        let text =
            text_file::load(&path).map_err(|source| ContextError::File { path: path.clone(), source })?;
        parse(&text).map_err(|(at, reason)| ContextError::Invalid {
            path,
            line: text_file::line_at(&text, at),
            reason,
        })
    }

    pub(in crate::cli) fn get(&self, name: &str) -> Result<&Context, ContextError> {
        self.all.get(name).ok_or_else(|| ContextError::Unknown(name.to_owned()))
    }

    /// Changes the file atomically. Concurrent changes take turns.
    pub(in crate::cli) fn update<T>(
        change: impl FnOnce(&mut Contexts) -> Result<T, ContextError>,
    ) -> Result<T, ContextError> {
        let path = location().ok_or(ContextError::NoDirectory)?;
        // A symbolic link to the file stays one.
        let path = path.canonicalize().unwrap_or(path);
        let failed = |source| ContextError::File { path: path.clone(), source };
        let directory = lock(path.parent().ok_or(ContextError::NoDirectory)?).map_err(failed)?;
        let mut contexts = Contexts::load()?;
        let result = change(&mut contexts)?;
        replace(&path, &contexts.to_toml()).map_err(failed)?;
        directory.sync_all().map_err(failed)?;
        Ok(result)
    }

    fn to_toml(&self) -> String {
        let mut text = "# `dkv context` rewrites this file, and keeps no comments.\n".to_owned();
        text.extend(self.current.iter().map(|name| format!("current = {}\n", toml_string(name))));
        for (name, context) in &self.all {
            text += &format!("\n[contexts.{}]\n", toml_string(name));
            text.extend(context.iter().map(|(key, value)| format!("{key} = {}\n", toml_string(value))));
        }
        text
    }
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let directory = File::open(directory)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    // A file system without locks, such as NFS for a directory, still replaces the file atomically.
    while let Err(fs::TryLockError::WouldBlock) = directory.try_lock() {
        if Instant::now() > deadline {
            return Err(io::Error::other("another `dkv context` is changing the file"));
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(directory)
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    let mut file = File::create(&temporary)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

fn parse(text: &str) -> Result<Contexts, Problem> {
    let document = DeTable::parse(text)
        .map_err(|error| (error.span().map_or(0, |span| span.start), error.message().to_owned()))?;
    let mut contexts = Contexts::default();
    for (key, value) in document.get_ref() {
        match (&**key.get_ref(), value.get_ref()) {
            ("current", DeValue::String(name)) => contexts.current = Some(name.to_string()),
            ("contexts", DeValue::Table(all)) => {
                for (name, table) in all {
                    contexts.all.insert(name.get_ref().to_string(), parse_context(table)?);
                }
            }
            _ => return Err((key.span().start, "expected current = \"NAME\" or [contexts.NAME]".to_owned())),
        }
    }
    Ok(contexts)
}

fn parse_context(table: &Spanned<DeValue<'_>>) -> Result<Context, Problem> {
    let mut context = Context::new();
    for (key, value) in table.get_ref().as_table().into_iter().flatten() {
        let reason = match (&**key.get_ref(), flag_value(value.get_ref())) {
            ("password", _) => NO_PASSWORD.to_owned(),
            ("user", Some(user)) if user.contains(':') => NO_PASSWORD.to_owned(),
            (key, _) if !KEYS.contains(&key) => format!("{key} is not one of {}", KEYS.join(", ")),
            (key, None) => format!("{key} must be a string"),
            (key @ ("cacert" | "cert" | "key"), Some(path)) if Path::new(&path).is_relative() => {
                format!("{key} must be an absolute path")
            }
            (key, Some(value)) => {
                context.insert(key.to_owned(), value);
                continue;
            }
        };
        return Err((key.span().start, reason));
    }
    // Its credentials would go to the default address.
    if !context.contains_key("endpoints") {
        return Err((table.span().start, "the context has no endpoints".to_owned()));
    }
    Ok(context)
}
