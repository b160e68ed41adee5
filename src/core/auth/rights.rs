//! Who makes a request, and which keys the roles of that caller cover.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::string::String;
use alloc::vec::Vec;

use super::AuthError;
use super::accounts::{Access, ROLES, ROOT, Summary, USERS, malformed, named_row};
use super::rules::Rules;
use crate::core::codec::{Reader, Wire};
use crate::core::kv::KeyRange;
use crate::core::machine::{Halt, Tables};
use crate::core::raft::Bytes;

/// Who makes a request, as far as the member that received it could verify.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Caller {
    /// The request has no credentials.
    #[default]
    Anonymous,
    /// Its token is forged or has expired.
    InvalidToken,
    /// Its token was issued to this user at this [version](Summary::version).
    Token { user: String, issued: u64 },
    /// Its client certificate has this Common Name.
    Certificate(String),
}

impl Caller {
    /// The caller's user name.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Caller::Token { user, .. } | Caller::Certificate(user) => Some(user),
            Caller::Anonymous | Caller::InvalidToken => None,
        }
    }
}

/// The encoded permissions of a caller's roles. Every request reads them, so they are not decoded into a list.
pub(super) struct Rights(Vec<Bytes>);

impl Rights {
    /// The rights of a caller. `None` means that it may do everything.
    pub(super) fn of<R: Rules>(view: &impl Tables, caller: &Caller) -> Result<Option<Rights>, Halt> {
        if !Summary::is_enabled_in(view)? {
            return Ok(None);
        }

        let summary = Summary::of(view)?;
        let (name, if_unknown) = match caller {
            Caller::Anonymous => return Err(AuthError::NoUserName.into()),
            Caller::InvalidToken => return Err(AuthError::InvalidToken.into()),
            // A token ends with its user. A certificate stays valid, but gives no rights.
            Caller::Token { user, .. } => (user, AuthError::InvalidToken),
            Caller::Certificate(user) => (user, AuthError::PermissionDenied),
        };
        // Every request gets here, so the row is read in place. It begins with `password_set` and the roles.
        let user = named_row(view, USERS, name.as_bytes())?.ok_or(if_unknown)?;
        let mut user = Reader::new(&user);
        let password_set = user.u64().map_err(malformed)?;

        // A token ends when its user's password changes, when authentication is turned off, and at a restore.
        if let Caller::Token { issued, .. } = caller
            && !R::token_is_current(*issued, password_set.max(summary.tokens_since))
        {
            return Err(AuthError::InvalidToken.into());
        }

        let mut roles = Vec::new();
        for _ in 0..user.u32().map_err(malformed)? {
            let role = user.bytes().map_err(malformed)?;
            // The role `root` may do everything, whatever permissions it lists.
            if role == ROOT.as_bytes() {
                return Ok(None);
            }
            roles.extend(named_row(view, ROLES, role)?);
        }
        Ok(Some(Rights(roles)))
    }

    /// The `key` and `range_end` of each permission that gives this access.
    fn ranges(&self, access: Access) -> impl Iterator<Item = (&[u8], &[u8])> {
        let permissions = self.0.iter().flat_map(|role| {
            // The row begins with the number of its permissions, which is skipped.
            let mut role = Reader::new(role.get(size_of::<u32>()..).unwrap_or_default());
            core::iter::from_fn(move || {
                Some((role.bytes().ok()?, role.bytes().ok()?, Access::decode(&mut role).ok()?))
            })
        });
        permissions
            .filter(move |(.., has)| *has == access || *has == Access::ReadWrite)
            .map(|(key, end, _)| (key, end))
    }

    /// Whether some permission gives this access to a key.
    pub(super) fn covers_key(&self, access: Access, wanted: &[u8]) -> bool {
        self.ranges(access).any(|(key, end)| match end {
            // In etcd's notation, an empty end means one key, and a zero byte means all keys from the first on.
            [] => key == wanted,
            [0] => key <= wanted,
            _ => key <= wanted && wanted < end,
        })
    }

    /// Whether the permissions together cover a range. An empty range counts as its first key.
    pub(super) fn covers<R: Rules>(&self, access: Access, keys: &KeyRange) -> bool {
        let (from, until) = match keys {
            KeyRange::Between(from, until) if from < until => (from, Some(until)),
            // Only a permission without an end covers a range without one.
            KeyRange::From(from) if R::checks_open_end() => (from, None),
            KeyRange::One(key) | KeyRange::Between(key, _) | KeyRange::From(key) => {
                return self.covers_key(access, key);
            }
        };

        // Several permissions may cover the range together. They are taken in order, and each may push the first key
        // that is not covered further on.
        let mut ranges = Vec::from_iter(self.ranges(access));
        ranges.sort_unstable();
        let mut uncovered = from.to_vec();
        for (key, end) in ranges {
            match end {
                // This permission starts after that key, and so do all later ones.
                _ if *key > *uncovered => break,
                // It has no end, so it covers all the rest.
                [0] => return true,
                // It is for exactly that key. The next possible key has one more zero byte.
                [] if *key == *uncovered => uncovered.push(0),
                _ if *end > *uncovered => uncovered = end.to_vec(),
                // It lies within what is covered already.
                _ => {}
            }
        }
        until.is_some_and(|until| *uncovered >= **until)
    }
}
