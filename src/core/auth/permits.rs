//! The one decision of authorization: whether a caller may make a request in a given state.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use core::marker::PhantomData;

use super::AuthError;
use super::accounts::{Access, User};
use super::rights::{Caller, Rights};
use super::rules::Rules;
use crate::core::kv::{self, Blob, Compare, Delete, KeyRange, LeaseId, Put, SimpleOp, TxnOp};
use crate::core::machine::{Halt, Lease, Op, Refusal, Tables, Txn};

/// What a request needs.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Need<'a> {
    /// The role `root`.
    Root,
    /// Any user.
    User,
    /// To be the user with this name.
    ToBe(&'a str),
    /// To have the role with this name.
    ToHave(&'a str),
    /// To read or watch a range.
    Read(&'a KeyRange),
    /// This access to all keys of a lease.
    Lease(Access, LeaseId),
    /// To read the keys of all leases.
    AllLeases,
    /// To run a transaction, whichever branches it takes.
    Txn(&'a Txn),
    /// To run a transaction of level 1, whichever branches it takes.
    TxnOfLevel1(&'a kv::Txn),
    /// To evaluate these compares, and to run any of these operations.
    Ops(&'a [Compare], &'a [Op]),
    /// To set a key and attach it to a lease, and with `prev_kv` to read it.
    Put { key: &'a [u8], lease: LeaseId, prev_kv: bool },
    /// To run a delete.
    Delete(&'a Delete),
}

impl Need<'_> {
    pub(crate) fn of_put(put: &Put<impl Blob>) -> Need<'_> {
        Need::Put { key: put.key.as_slice(), lease: put.lease, prev_kv: put.prev_kv }
    }
}

impl From<AuthError> for Halt {
    fn from(error: AuthError) -> Halt {
        Halt::Refused(Refusal::Auth(error))
    }
}

/// Decides a request. It is allowed if authentication is off in `view`, or if the caller has the role `root`.
pub fn permits<R: Rules>(view: &impl Tables, caller: &Caller, need: Need<'_>) -> Result<(), Halt> {
    let Some(rights) = Rights::of::<R>(view, caller)? else { return Ok(()) };
    let check = Check { view, rights, rules: PhantomData::<R> };
    let name = caller.user().unwrap_or_default();
    match need {
        // A caller with the role `root` has passed above.
        Need::Root => require(false),
        // `Rights::of` has refused a caller that is no user.
        Need::User => Ok(()),
        Need::ToBe(user) => require(user == name),
        Need::ToHave(role) => require(User::get(view, name)?.is_some_and(|user| user.roles.contains(role))),
        Need::Read(keys) => check.read(keys),
        Need::Lease(access, id) => check.lease(access, id),
        Need::AllLeases => Lease::all(view).try_for_each(|lease| check.lease(Access::Read, lease?.id)),
        Need::Txn(txn) => check.txn(txn, Check::op),
        Need::TxnOfLevel1(txn) => check.txn(txn, Check::op_of_level_1),
        Need::Ops(compares, ops) => check.ops(compares, ops),
        Need::Put { key, lease, prev_kv } => check.put(key, lease, prev_kv),
        Need::Delete(delete) => check.delete(delete),
    }
}

type Checked = Result<(), Halt>;

/// Denies the request unless the condition `holds`.
fn require(holds: bool) -> Checked {
    if holds { Ok(()) } else { Err(AuthError::PermissionDenied.into()) }
}

/// The checks for a caller without the role `root`.
struct Check<'a, V, R> {
    view: &'a V,
    rights: Rights,
    rules: PhantomData<R>,
}

impl<V: Tables, R: Rules> Check<'_, V, R> {
    /// Checks the compares of a transaction, and each of its operations with `check`.
    fn txn<O>(&self, txn: &kv::Txn<O>, check: fn(&Self, &O) -> Checked) -> Checked {
        self.compares(&txn.compares)?;
        // Both branches are checked, so the result does not depend on the compares, which may not be evaluated yet.
        let otherwise = txn.otherwise.iter().filter(|_| R::checks_both_branches());
        txn.then.iter().chain(otherwise).try_for_each(|op| check(self, op))
    }

    fn ops(&self, compares: &[Compare], ops: &[Op]) -> Checked {
        self.compares(compares)?;
        ops.iter().try_for_each(|op| self.op(op))
    }

    /// A compare reveals something about its keys, so it needs the permission to read them.
    fn compares(&self, compares: &[Compare]) -> Checked {
        compares.iter().try_for_each(|compare| self.read(&compare.keys))
    }

    fn op(&self, op: &Op) -> Checked {
        match op {
            Op::Range(range, _) => self.read(&range.keys),
            Op::Put(put) => self.put(&put.key, put.lease, put.prev_kv),
            Op::Delete(delete) => self.delete(delete),
            // Nesting must not hide an operation from the check. Only an injected bug skips it.
            Op::Txn(nested) if R::checks_nested() => self.txn(nested, Self::op),
            Op::Txn(_) => Ok(()),
        }
    }

    fn op_of_level_1(&self, op: &TxnOp) -> Checked {
        match op {
            TxnOp::Simple(op) => self.simple_op(op),
            TxnOp::Txn(nested) => self.txn(nested, Self::simple_op),
        }
    }

    fn simple_op(&self, op: &SimpleOp) -> Checked {
        match op {
            SimpleOp::Range(range) => self.read(&range.keys),
            SimpleOp::Put(put) => self.put(&put.key, put.lease, put.prev_kv),
            SimpleOp::Delete(delete) => self.delete(delete),
        }
    }

    fn read(&self, keys: &KeyRange) -> Checked {
        require(self.rights.covers::<R>(Access::Read, keys))
    }

    /// Checks a put of `key` with `lease`. `prev_kv` says whether the put returns the previous value.
    fn put(&self, key: &[u8], lease: LeaseId, prev_kv: bool) -> Checked {
        require(self.rights.covers_key(Access::Write, key))?;
        // The previous value is returned, which is a read.
        if prev_kv && R::checks_prev_kv() {
            require(self.rights.covers_key(Access::Read, key))?;
        }
        self.lease(Access::Write, lease)
    }

    fn delete(&self, delete: &Delete) -> Checked {
        require(self.rights.covers::<R>(Access::Write, &delete.keys))?;
        // The deleted values are returned, which is a read.
        if delete.prev_kv && R::checks_prev_kv() { self.read(&delete.keys) } else { Ok(()) }
    }

    /// A lease has no owner. Revoking it deletes its keys, and describing it can list them,
    /// so its keys decide who may use it.
    fn lease(&self, access: Access, id: LeaseId) -> Checked {
        if id == LeaseId::NONE || !R::checks_lease_keys() {
            return Ok(());
        }
        Lease::keys(self.view, id).try_for_each(|key| require(self.rights.covers_key(access, &key?)))
    }
}
