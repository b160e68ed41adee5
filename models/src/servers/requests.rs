//! What clients propose to the servers.

use std::fmt;

use dkv::auth::{self, Access, Caller, Change, Permission, ROOT, Secret};
use dkv::kv::{LeaseId, Put, Revision};
use dkv::machine::Command;

/// The only lease.
pub(super) const LEASE: LeaseId = LeaseId(1);
/// The user who is not root, and that user's role.
const USER: &str = "app";

/// A proposal. Root sends all but [`Request::PutAsUser`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Request {
    /// Puts this number at the key `k`.
    Put(u8),
    /// Grants the lease for one second.
    Grant,
    /// Puts the key `l` with the lease.
    Attach,
    /// Renews the lease.
    Renew,
    /// Discards the history before the member's current revision.
    Compact,
    /// One of the changes that let the user write `k`, and turn authentication on.
    Account(u8),
    /// The user puts `k`.
    PutAsUser,
    /// Takes the permission for `k` from the user's role.
    RevokePermission,
}

/// The command of a request.
pub(super) enum Proposal {
    Machine(Command),
    Auth(auth::Command),
}

/// The changes of [`Request::Account`].
pub(super) fn accounts() -> Vec<Change> {
    let account = |name: &str| {
        [
            Change::AddUser { name: name.into(), password: Some(Secret::default()) },
            Change::AddRole(name.into()),
            Change::GrantRole { user: name.into(), role: name.into() },
        ]
    };
    let permission = Permission::new(Access::ReadWrite, "k", "l");
    let last = [Change::GrantPermission { role: USER.into(), permission }, Change::Enable];
    [ROOT, USER].into_iter().flat_map(account).chain(last).collect()
}

impl Request {
    pub(super) fn caller(self) -> Caller {
        Caller::Certificate(if self == Request::PutAsUser { USER } else { ROOT }.into())
    }

    /// Its command at a member whose store has this revision.
    pub(super) fn proposal(self, revision: Revision) -> Proposal {
        let change = |change| Proposal::Auth(auth::Command::Change(self.caller(), change));
        match self {
            Request::Put(value) => Proposal::Machine(Command::Put(Put::new("k", value.to_string().as_str()))),
            Request::Grant => Proposal::Machine(Command::Grant { id: LEASE, ttl_seconds: 1 }),
            Request::Attach => {
                Proposal::Machine(Command::Put(Put { lease: LEASE, ..Put::new("l", "leased") }))
            }
            Request::Renew => Proposal::Machine(Command::Renew(vec![LEASE])),
            Request::Compact => Proposal::Machine(Command::Compact(revision)),
            Request::Account(number) => change(accounts().swap_remove(number.into())),
            Request::PutAsUser => Proposal::Machine(Command::Put(Put::new("k", USER))),
            Request::RevokePermission => {
                change(Change::RevokePermission { role: USER.into(), key: "k".into(), range_end: "l".into() })
            }
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Put(value) => write!(f, "put k={value}"),
            Request::Grant => f.write_str("grant"),
            Request::Attach => f.write_str("put l with the lease"),
            Request::Renew => f.write_str("renew"),
            Request::Compact => f.write_str("compact"),
            Request::Account(number) => write!(f, "account change {number}"),
            Request::PutAsUser => write!(f, "put k={USER} as {USER}"),
            Request::RevokePermission => write!(f, "revoke_permission of {USER}"),
        }
    }
}
