//! Users and roles, and their rows in the `Meta` table.
//!
//! | key | words | bytes |
//! |---|---|---|
//! | `state/auth` | enabled, version, revision, first version of valid tokens | the key that signs tokens |
//! | `state/auth/r/NAME` | | the role's permissions |
//! | `state/auth/u/NAME` | | the [`User`] |

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::core::codec::{DecodeError, Wire, from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::{Row, RowChange, Sizes, Table, TableEngine, Tables, commit_rows};
use crate::core::raft::Bytes;

const SUMMARY: &[u8] = b"state/auth";
pub(super) const ROLES: &[u8] = b"state/auth/r/";
pub(super) const USERS: &[u8] = b"state/auth/u/";

/// The role that may do everything, and the user that must have it.
pub const ROOT: &str = "root";

/// The longest name of a user or a role.
pub const NAME_BYTES_MAX: usize = 256;

/// The encoded size of all users and roles. A copy for a data group must fit into one entry.
pub const ACCOUNTS_BYTES_MAX: usize = Sizes::PRODUCTION.accounts_bytes_max;

/// Bytes that `Debug` does not show.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Secret {
    /// The content.
    pub bytes: Bytes,
}

impl From<&[u8]> for Secret {
    fn from(bytes: &[u8]) -> Secret {
        Secret { bytes: bytes.into() }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// What a permission allows. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Access {
    /// Ranges, compares and watches.
    Read = 0,
    /// Puts and deletes.
    Write = 1,
    /// Both.
    ReadWrite = 2,
}

/// Access to a range of keys, in etcd's notation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Permission {
    /// The first key.
    pub key: Bytes,
    /// The end, which is excluded. It is empty for one key, and a zero byte for all keys from the first on.
    pub range_end: Bytes,
    /// What is allowed.
    pub access: Access,
}

impl Permission {
    /// Describes a permission.
    #[must_use]
    pub fn new(access: Access, key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Permission {
        Permission { key: key.into(), range_end: range_end.into(), access }
    }
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct User {
    /// The [version](Summary::version) that set the password. Older tokens are invalid.
    pub password_set: u64,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// An argon2 or bcrypt hash in its usual text form. Without one, only a certificate names the user.
    pub password: Option<Secret>,
}

impl User {
    /// Reads a user from a view.
    pub fn get(view: &impl Tables, name: &str) -> Result<Option<User>, EngineError> {
        named_row(view, USERS, name.as_bytes())?
            .map(|bytes| from_bytes(&bytes).map_err(malformed))
            .transpose()
    }
}

/// What every request needs to know about the accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Summary {
    /// Whether requests are checked.
    pub is_enabled: bool,
    /// Rises with every change. It is 0 only if there has never been an account.
    pub version: u64,
    /// The number of changes as etcd counts them. `AuthStatus` reports one more.
    pub revision: u64,
    /// Tokens of earlier versions are invalid.
    pub tokens_since: u64,
    /// The key that signs tokens. It is empty until a member needs it.
    pub token_key: Secret,
}

impl Summary {
    /// Reads the summary of a view.
    pub fn of(view: &impl Tables) -> Result<Summary, EngineError> {
        let Some(Row { words, bytes }) = view.row(Table::Meta, SUMMARY)? else {
            return Ok(Summary::default());
        };
        let [is_enabled, version, revision, tokens_since] = words;
        Ok(Summary {
            is_enabled: is_enabled != 0,
            version,
            revision,
            tokens_since,
            token_key: Secret { bytes },
        })
    }

    /// Whether authentication is on. Every request asks, so this allocates nothing.
    pub(super) fn is_enabled_in(view: &impl Tables) -> Result<bool, EngineError> {
        Ok(view.row(Table::Meta, SUMMARY)?.is_some_and(|row| row.words[0] != 0))
    }

    pub(super) fn to_change(&self) -> RowChange {
        let words = [self.is_enabled.into(), self.version, self.revision, self.tokens_since];
        let row = Row { words, bytes: self.token_key.bytes.clone() };
        RowChange::new(Table::Meta, SUMMARY.into(), Some(row))
    }

    /// Invalidates all tokens so far, and drops the key that has signed them.
    pub(super) fn end_tokens(&mut self) {
        self.tokens_since = self.version;
        self.token_key = Secret::default();
    }
}

/// All users and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Accounts {
    /// Their version, and whether they are enforced.
    pub summary: Summary,
    /// The permissions of each role, in the order of their first keys.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// The users by name.
    pub users: BTreeMap<String, User>,
}

impl Accounts {
    /// Reads the accounts of a view.
    pub fn of(view: &impl Tables) -> Result<Accounts, EngineError> {
        Ok(Accounts { summary: Summary::of(view)?, roles: all(view, ROLES)?, users: all(view, USERS)? })
    }

    /// The rows of a store with these accounts, in ascending order. There are none at version 0.
    #[must_use]
    pub fn to_rows(&self) -> Vec<RowChange> {
        self.rows_over(&Accounts::default())
    }

    /// The changes that give a store these accounts from etcd. A token stays valid if its user's password does.
    pub(crate) fn adopt(mut self, view: &impl Tables) -> Result<Vec<RowChange>, EngineError> {
        let old = Accounts::of(view)?;
        let Summary { is_enabled, revision, .. } = self.summary;
        let version = old.summary.version + 1;
        self.summary = Summary { is_enabled, revision, version, ..old.summary.clone() };
        if !is_enabled {
            self.summary.end_tokens();
        }
        for (name, user) in &mut self.users {
            // A hash has a salt, so it differs even after a change back to the same password.
            let unchanged = old.users.get(name).filter(|known| known.password == user.password);
            user.password_set = unchanged.map_or(version, |known| known.password_set);
        }
        Ok(self.rows_over(&old))
    }

    /// The changes that turn the rows of `old` into those of these accounts.
    pub(super) fn rows_over(&self, old: &Accounts) -> Vec<RowChange> {
        let mut rows = Vec::new();
        if self.summary != old.summary {
            rows.push(self.summary.to_change());
        }
        differences(ROLES, &old.roles, &self.roles, &mut rows);
        differences(USERS, &old.users, &self.users, &mut rows);
        rows
    }
}

/// Prepares a store for a restored or recovered cluster, which must not accept the tokens of the old one. The version
/// skips those that the old cluster may have reached, and copied to its data groups.
pub fn end_tokens(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let mut summary = Summary::of(engine)?;
    // The store has never had an account, and version 0 must go on saying so.
    if summary.version == 0 {
        return Ok(());
    }
    summary.version += 1 << 32;
    summary.end_tokens();
    commit_rows(engine, alloc::vec![summary.to_change()])
}

pub(super) fn malformed(error: DecodeError) -> EngineError {
    EngineError { reason: format!("a user or a role is malformed: {error}") }
}

/// The encoded user or role with this name. `kind` is [`USERS`] or [`ROLES`].
pub(super) fn named_row(view: &impl Tables, kind: &[u8], name: &[u8]) -> Result<Option<Bytes>, EngineError> {
    debug_assert!(kind == USERS || kind == ROLES, "only users and roles have names");
    Ok(view.row(Table::Meta, &[kind, name].concat())?.map(|row| row.bytes))
}

/// All users or all roles, by name.
fn all<T: Wire>(view: &impl Tables, kind: &[u8]) -> Result<BTreeMap<String, T>, EngineError> {
    let mut all = BTreeMap::new();
    for found in view.rows(Table::Meta, kind.into()) {
        let (key, row) = found?;
        let Some(name) = key.strip_prefix(kind) else { break };
        all.insert(String::from_utf8_lossy(name).into_owned(), from_bytes(&row.bytes).map_err(malformed)?);
    }
    Ok(all)
}

/// Adds a change for each user or role that is new, has changed or is gone.
fn differences<T: Wire + PartialEq>(
    kind: &[u8],
    old: &BTreeMap<String, T>,
    new: &BTreeMap<String, T>,
    rows: &mut Vec<RowChange>,
) {
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    for name in new.keys().filter(|name| old.get(*name) != new.get(*name)).chain(removed) {
        let row = new.get(name).map(|value| Row { bytes: to_bytes(value).into(), ..Row::default() });
        rows.push(RowChange::new(Table::Meta, Key::from(&[kind, name.as_bytes()].concat()[..]), row));
    }
}
