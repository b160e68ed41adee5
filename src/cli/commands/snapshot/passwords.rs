//! Gives the users of an export hashes that etcd can check. etcd knows only bcrypt, and dkv writes argon2id.
//!
//! No error quotes the password file. Any part of a malformed line may be a password.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::cli::output::warn;
use crate::core::auth::{Accounts, ROOT, Secret};
use crate::server::tls::text;

/// The default of etcd's `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

/// The hash of a locked user, which no password matches. etcd's `no_password` would last even after `user passwd`.
const LOCKED: &[u8] = b"!";

#[derive(Debug, thiserror::Error)]
pub(super) enum PasswordError {
    #[error("{}: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{}, line {line}: {reason}", path.display())]
    Line { path: PathBuf, line: usize, reason: String },
    #[error(
        "root would be unable to log in to etcd, which cannot check a password that was set in dkv: pass --passwords-file \
         with a line root:PASSWORD. These users need a new password: {}", .0.join(", ")
    )]
    RootLocked(Vec<String>),
    #[error("cannot hash a password: {0}")]
    Hash(String),
}

/// Lines of the form `NAME:PASSWORD`.
#[derive(Default)]
pub(super) struct PasswordFile {
    path: PathBuf,
    text: String,
}

impl PasswordFile {
    pub(super) fn read(path: &Path) -> Result<PasswordFile, PasswordError> {
        match text::read(path) {
            Ok(text) => Ok(PasswordFile { path: path.to_owned(), text }),
            Err(source) => Err(PasswordError::Unreadable { path: path.to_owned(), source }),
        }
    }

    /// Sets the file's passwords, and locks the other users whose hash is not bcrypt. Returns the locked users.
    pub(super) fn apply(&self, accounts: &mut Accounts) -> Result<Vec<String>, PasswordError> {
        let passwords = self.parse(accounts)?;
        let mut locked = Vec::new();
        for (name, user) in &mut accounts.users {
            if let Some((_, password)) = passwords.get(name) {
                user.password = Some(bcrypt_hash(password)?);
            } else if user.password.as_ref().is_some_and(|hash| !hash.bytes.starts_with(b"$2")) {
                user.password = Some(LOCKED.into());
                locked.push(name.clone());
            }
        }
        if locked.iter().any(|name| name == ROOT) {
            Err(PasswordError::RootLocked(locked))
        } else {
            Ok(locked)
        }
    }

    /// The line number and the password of each user that the file names.
    fn parse(&self, accounts: &Accounts) -> Result<BTreeMap<String, (usize, &str)>, PasswordError> {
        let mut passwords = BTreeMap::new();
        let lines = (1..).zip(self.text.lines());
        for (line, text) in lines.filter(|(_, text)| !text.trim().is_empty()) {
            let invalid = |reason: String| Err(PasswordError::Line { path: self.path.clone(), line, reason });
            // Names and passwords may both contain colons, so the longest name decides.
            let found =
                text.rmatch_indices(':').find_map(|(at, _)| accounts.users.get_key_value(&text[..at]));
            let Some((name, user)) = found else {
                return invalid(if text.contains(':') {
                    "the backup has no such user".to_owned()
                } else {
                    "expected NAME:PASSWORD".to_owned()
                });
            };
            let password = &text[name.len() + 1..];
            if user.password.is_none() {
                return invalid(format!("user {name:?} was added without a password, and cannot have one"));
            } else if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
                return invalid(format!(
                    "the password of {name:?} must have 1 to {PASSWORD_BYTES_MAX} bytes"
                ));
            } else if password.contains(char::REPLACEMENT_CHARACTER) {
                return invalid(format!("the password of {name:?} is not UTF-8: save the file as UTF-8"));
            } else if let Some((first, _)) = passwords.insert(name.clone(), (line, password)) {
                return invalid(format!("line {first} has already set the password of {name:?}"));
            }
            if text::bare(password) != password {
                warn(&format_args!(
                    "line {line}: its quotes, spaces or comment are part of the password of {name:?}"
                ));
            }
        }
        Ok(passwords)
    }
}

fn bcrypt_hash(password: &str) -> Result<Secret, PasswordError> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).map_err(|error| PasswordError::Hash(error.to_string()))?;
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt)
        .map_err(|error| PasswordError::Hash(error.to_string()))?;
    Ok(hash.format_for_version(bcrypt::Version::TwoA).as_bytes().into())
}
