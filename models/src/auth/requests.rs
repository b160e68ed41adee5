//! What root and the user may ask for, and the table of rights that the properties compare with.

use dkv::auth::{Access, Change, Permission, ROOT, Secret};
use dkv::kv::{Compare, Delete, KeyRange, LeaseId, Put, Range, Relation, Target};
use dkv::machine::{Command, Op, Txn};

pub(super) const USER: &str = "app";

/// The lease of the key `b`.
pub(super) const LEASE: LeaseId = LeaseId(1);

/// A change of the accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admin {
    GrantA(Access),
    RevokeA,
    /// Full access to `b` and all later keys.
    GrantRest,
    RevokeRole,
    SetPassword,
}

impl Admin {
    pub(super) const ALL: [Admin; 7] = [
        Admin::GrantA(Access::Read),
        Admin::GrantA(Access::Write),
        Admin::GrantA(Access::ReadWrite),
        Admin::RevokeA,
        Admin::GrantRest,
        Admin::RevokeRole,
        Admin::SetPassword,
    ];

    pub(super) fn change(self) -> Change {
        let user = USER.to_owned();
        let role = USER.to_owned();
        match self {
            Admin::GrantA(access) => {
                Change::GrantPermission { role, permission: Permission::new(access, "a", "b") }
            }
            Admin::RevokeA => Change::RevokePermission { role, key: "a".into(), range_end: "b".into() },
            Admin::GrantRest => {
                Change::GrantPermission { role, permission: Permission::new(Access::ReadWrite, "b", "\0") }
            }
            Admin::RevokeRole => Change::RevokeRole { user, role },
            Admin::SetPassword => Change::SetPassword { name: user, password: Secret::default() },
        }
    }
}

/// The changes that give the user full access to `a`, and turn authentication on.
pub(super) fn setup() -> Vec<Change> {
    let account = |name: &str| {
        let user = name.to_owned();
        let role = name.to_owned();
        [
            Change::AddUser { name: user.clone(), password: Some(Secret::default()) },
            Change::AddRole(role.clone()),
            Change::GrantRole { user, role },
        ]
    };
    [ROOT, USER]
        .into_iter()
        .flat_map(account)
        .chain([Admin::GrantA(Access::ReadWrite).change(), Change::Enable])
        .collect()
}

/// What the user's token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Rights {
    a: Option<Access>,
    b: Option<Access>,
    /// Whether the user has lost the role, or the token is from before a new password.
    has_ended: bool,
}

impl Rights {
    pub(super) const INITIAL: Rights = Rights { a: Some(Access::ReadWrite), b: None, has_ended: false };

    /// Updates the rights after a change of the accounts.
    pub(super) fn follow(&mut self, admin: Admin) {
        match admin {
            Admin::GrantA(access) => self.a = Some(access),
            Admin::RevokeA => self.a = None,
            Admin::GrantRest => self.b = Some(Access::ReadWrite),
            Admin::RevokeRole | Admin::SetPassword => self.has_ended = true,
        }
    }

    pub(super) fn allow(self, access: Access, key: &[u8]) -> bool {
        let granted = if key == b"a" { self.a } else { self.b };
        let is_covered = granted == Some(access) || granted == Some(Access::ReadWrite);
        is_covered && !self.has_ended
    }
}

/// A request of the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Request {
    PutA,
    PutAWithPrevKvInTxn,
    PutAWithLeaseInTxn,
    PutAElseB,
    PutAAndNestedB,
    PutAAndReadAll,
    DeleteAll,
    RevokeLease,
}

impl Request {
    pub(super) const ALL: [Request; 8] = [
        Request::PutA,
        Request::PutAWithPrevKvInTxn,
        Request::PutAWithLeaseInTxn,
        Request::PutAElseB,
        Request::PutAAndNestedB,
        Request::PutAAndReadAll,
        Request::DeleteAll,
        Request::RevokeLease,
    ];

    pub(super) fn command(self) -> Command {
        let [a, b] = ["a", "b"].map(|key| Put::new(key, USER));
        let all = KeyRange::From("a".into());
        let txn = |then: Vec<Op>| Txn { compares: Vec::new(), then, otherwise: Vec::new() };
        Command::Txn(match self {
            Request::PutA => return Command::Put(a),
            Request::RevokeLease => return Command::Revoke(LEASE),
            Request::PutAWithPrevKvInTxn => txn(vec![Op::Put(Put { prev_kv: true, ..a })]),
            Request::PutAWithLeaseInTxn => txn(vec![Op::Put(Put { lease: LEASE, ..a })]),
            Request::PutAElseB => {
                let fails = Compare {
                    keys: KeyRange::One("a".into()),
                    relation: Relation::Equal,
                    target: Target::ModRevision(0),
                };
                Txn { compares: vec![fails], then: vec![Op::Put(a)], otherwise: vec![Op::Put(b)] }
            }
            Request::PutAAndNestedB => txn(vec![Op::Put(a), Op::Txn(txn(vec![Op::Put(b)]))]),
            Request::PutAAndReadAll => txn(vec![Op::Put(a), Op::Range(Range::new(all), None)]),
            Request::DeleteAll => txn(vec![Op::Delete(Delete::new(all))]),
        })
    }
}
