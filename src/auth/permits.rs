//! The one decision of authorization: whether a caller may make a request in a given state.

use core::marker::PhantomData;

use super::AuthError;
use super::accounts::{Access, User};
use super::rights::{Caller, Rights};
use super::rules::Rules;
use crate::codec::from_bytes;
use crate::kv::{self, Compare, Delete, KeyRange, LeaseId, Put, SimpleOp, TxnOp};
use crate::machine::{Command, Halt, Lease, Op, Refusal, Tables, Txn};
use crate::shard::{Part, Query};
use crate::{geo, shard};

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
    /// To ask a data group.
    Query(&'a Query),
    /// To have this encoded command applied.
    Entry(&'a [u8]),
}

impl From<AuthError> for Halt {
    fn from(error: AuthError) -> Halt {
        Halt::Refused(Refusal::Auth(error))
    }
}

/// Decides a request. It is allowed if authentication is off in `view`, or if the caller has the role `root`.
pub fn permits<R: Rules>(view: &impl Tables, caller: &Caller, need: Need<'_>) -> Result<(), Halt> {
    let Some(rights) = Rights::of::<R>(view, caller)? else { return Ok(()) };
    let (check, name) = (Check { view, rights, rules: PhantomData::<R> }, caller.user().unwrap_or_default());
    match need {
        Need::Root => require(false),
        Need::User => Ok(()),
        Need::ToBe(user) => require(user == name),
        Need::ToHave(role) => require(User::get(view, name)?.is_some_and(|user| user.roles.contains(role))),
        Need::Read(keys) | Need::Query(Query::Changes { keys, .. }) => check.read(keys),
        Need::Lease(access, id) => check.lease(access, id),
        Need::AllLeases => Lease::all(view).try_for_each(|lease| check.lease(Access::Read, lease?.id)),
        Need::Txn(txn) | Need::Query(Query::Run { txn, .. }) => check.txn(txn, Check::op),
        Need::Query(Query::Probe(part) | Query::Confirm { part, .. }) => check.part(part),
        Need::Query(Query::Export { .. } | Query::Describe) => require(false),
        Need::Entry(bytes) => check.entry(bytes),
    }
}

/// Whether members propose such an entry by themselves, so that it needs no caller. A member checks root's calls that
/// lead to one, and the keep-alives that it batches.
pub(super) fn is_internal(bytes: &[u8]) -> bool {
    use shard::Command::{Prepare, Run};
    if shard::is_command(bytes) {
        !matches!(shard::Command::of_entry(bytes), Ok(Run { .. } | Prepare { .. }))
    } else if geo::is_command(bytes) {
        !matches!(geo::Command::of_entry(bytes), Ok(geo::Command::Write { .. }))
    } else {
        match from_bytes(bytes) {
            Ok(Command::Store(command)) => matches!(command.op, kv::Op::NoOp | kv::Op::Note(_)),
            Ok(
                Command::Put(_)
                | Command::Txn(_)
                | Command::Grant { .. }
                | Command::Revoke(_)
                | Command::Configure(_),
            ) => false,
            _ => true,
        }
    }
}

type Checked = Result<(), Halt>;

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
    /// Any command that is not listed needs root.
    fn entry(&self, bytes: &[u8]) -> Checked {
        if shard::is_command(bytes) {
            return match shard::Command::of_entry(bytes) {
                Ok(shard::Command::Run { txn, .. }) => self.txn(&txn, Self::op),
                Ok(shard::Command::Prepare { part, .. }) => self.part(&part),
                _ => require(false),
            };
        }
        let command = match geo::Command::of_entry(bytes) {
            Ok(geo::Command::Write { command, .. }) => from_bytes(&command),
            _ => from_bytes(bytes),
        };
        match command {
            Ok(Command::Put(put) | Command::Store(kv::Command { op: kv::Op::Put(put), .. })) => {
                self.put(&put)
            }
            Ok(Command::Store(kv::Command { op: kv::Op::Del(delete), .. })) => self.delete(&delete),
            Ok(Command::Store(kv::Command { op: kv::Op::Txn(txn), .. })) => {
                self.txn(&txn, Self::op_of_level_1)
            }
            Ok(Command::Txn(txn)) => self.txn(&txn, Self::op),
            Ok(Command::Grant { .. }) => Ok(()),
            Ok(Command::Revoke(id)) => self.lease(Access::Write, id),
            _ => require(false),
        }
    }

    fn txn<O>(&self, txn: &kv::Txn<O>, check: fn(&Self, &O) -> Checked) -> Checked {
        self.compares(&txn.compares)?;
        let otherwise = txn.otherwise.iter().filter(|_| R::checks_both_branches());
        txn.then.iter().chain(otherwise).try_for_each(|op| check(self, op))
    }

    fn part(&self, part: &Part) -> Checked {
        self.compares(&part.compares)?;
        part.ops.iter().try_for_each(|op| self.op(op))
    }

    fn compares(&self, compares: &[Compare]) -> Checked {
        compares.iter().try_for_each(|compare| self.read(&compare.keys))
    }

    fn op(&self, op: &Op) -> Checked {
        match op {
            Op::Range(range, _) => self.read(&range.keys),
            Op::Put(put) => self.put(put),
            Op::Delete(delete) => self.delete(delete),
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
            SimpleOp::Put(put) => self.put(put),
            SimpleOp::Delete(delete) => self.delete(delete),
        }
    }

    fn read(&self, keys: &KeyRange) -> Checked {
        require(self.rights.covers::<R>(Access::Read, keys))
    }

    fn put(&self, put: &Put) -> Checked {
        require(self.rights.covers_key(Access::Write, &put.key))?;
        require(!(put.prev_kv && R::checks_prev_kv()) || self.rights.covers_key(Access::Read, &put.key))?;
        self.lease(Access::Write, put.lease)
    }

    fn delete(&self, delete: &Delete) -> Checked {
        require(self.rights.covers::<R>(Access::Write, &delete.keys))?;
        if delete.prev_kv && R::checks_prev_kv() { self.read(&delete.keys) } else { Ok(()) }
    }

    fn lease(&self, access: Access, id: LeaseId) -> Checked {
        if id == LeaseId::NONE || !R::checks_lease_keys() {
            return Ok(());
        }
        Lease::keys(self.view, id).try_for_each(|key| require(self.rights.covers_key(access, &key?)))
    }
}
