//! A deliberately naive reference for users, roles and permissions.
//!
//! It shares the data types and codecs of [`auth`], but none of its logic. It lists what a request requires, and
//! decides each requirement key by key. No match on a command has a wildcard, so a new command must state its rule
//! here.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::isolation::Anomaly;
use crate::core::auth::{self, Access, Accounts, AuthError, Caller, Change, Need, Permission, Secret, User};
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::{self, Compare, Delete, KeyRange, LeaseId, Put, SimpleOp, TxnOp};
use crate::core::machine::{self, Lease, Level, Meta, Op, Outcome, Refusal, Tables};
use crate::core::raft::Bytes;
use crate::core::state_machine::Response;
use crate::core::{geo, shard};

const IN_MEMORY: &str = "an engine in memory does not fail";
const ROOT: &str = "root";

/// Whether a request is allowed, or why not.
pub type Decision = Result<(), AuthError>;

/// One condition that a caller must meet.
enum Requirement {
    Root,
    Name(String),
    Role(String),
    Keys(Access, KeyRange),
    LeaseKeys(Access, LeaseId),
}

type Requirements = Vec<Requirement>;

/// The accounts that result from a log. Methods that take a view read only its feature level, sizes and leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Permissions {
    accounts: Accounts,
}

impl Permissions {
    /// The accounts that the store must have.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Applies the command of any entry, and returns the decision that its response must show. `view` is the state
    /// before the entry.
    pub fn apply(&mut self, view: &impl Tables, entry: &[u8]) -> Decision {
        let has_accounts = || Meta::of(view).expect(IN_MEMORY).level >= Level::HISTORY;
        match auth::Command::of_entry(entry) {
            Err(_) | Ok(auth::Command::As(..)) => return self.decide_entry(view, entry),
            Ok(_) if !has_accounts() => {}
            Ok(auth::Command::Change(caller, change)) => {
                self.meets(view, &caller, &[Requirement::Root])?;
                self.accounts = changed(&self.accounts, change, view.sizes().accounts_bytes_max)?;
            }
            Ok(auth::Command::TokenKey(key)) => {
                let summary = &mut self.accounts.summary;
                if summary.token_key == Secret::default() {
                    summary.token_key = key;
                    summary.version += 1;
                }
            }
            Ok(auth::Command::Copy(accounts)) => {
                if accounts.summary.version > self.accounts.summary.version {
                    self.accounts = accounts;
                }
            }
        }
        Ok(())
    }

    /// Applies the restore of a backup, which invalidates all tokens.
    pub fn end_tokens(&mut self) {
        let summary = &mut self.accounts.summary;
        if summary.version > 0 {
            summary.version += 1 << 32;
            summary.tokens_since = summary.version;
            summary.token_key = Secret::default();
        }
    }

    /// Checks that a store has exactly these accounts.
    pub fn check(&self, view: &impl Tables) -> Result<(), Anomaly> {
        let found = Accounts::of(view).expect(IN_MEMORY);
        let expected = &self.accounts;
        let witness = || format!("the store has {found:?}, not {expected:?}");
        if found == *expected { Ok(()) } else { Err(Anomaly { name: "accounts_match", witness: witness() }) }
    }

    /// Whether a caller may read or write one key.
    #[must_use]
    pub fn allows(&self, view: &impl Tables, caller: &Caller, access: Access, key: &[u8]) -> bool {
        self.meets(view, caller, &[Requirement::Keys(access, KeyRange::One(key.into()))]).is_ok()
    }

    /// Decides a request.
    pub fn decide(&self, view: &impl Tables, caller: &Caller, need: Need<'_>) -> Decision {
        let requirements = match need {
            Need::Root => vec![Requirement::Root],
            Need::User => vec![],
            Need::ToBe(name) => vec![Requirement::Name(name.into())],
            Need::ToHave(role) => vec![Requirement::Role(role.into())],
            Need::Read(keys) => vec![read(keys)],
            Need::Lease(access, id) => vec![Requirement::LeaseKeys(access, id)],
            Need::AllLeases => Lease::all(view)
                .map(|lease| Requirement::LeaseKeys(Access::Read, lease.expect(IN_MEMORY).id))
                .collect(),
            Need::Txn(txn) => of_txn(txn, of_op),
            Need::TxnOfLevel1(txn) => of_txn(txn, of_op_of_level_1),
            Need::Ops(compares, ops) => of_ops(compares, ops),
            Need::Put { key, lease, prev_kv } => of_put(&Put { lease, prev_kv, ..Put::new(key, "") }),
            Need::Delete(delete) => of_delete(delete),
        };
        self.meets(view, caller, &requirements)
    }

    /// Decides a client's query to a data group.
    pub fn decide_query(&self, view: &impl Tables, caller: &Caller, query: &shard::Query) -> Decision {
        use shard::Query::{Changes, Confirm, Describe, Events, Export, Measure, Probe, Run, Turn};
        let requirements = match query {
            Run { txn, .. } => of_txn(txn, of_op),
            Probe(part) | Confirm { part, .. } | Turn { part, .. } => of_ops(&part.compares, &part.ops),
            Changes { keys, .. } | Events { keys, .. } => vec![read(keys)],
            Export { .. } | Measure { .. } | Describe => vec![Requirement::Root],
        };
        self.meets(view, caller, &requirements)
    }

    /// Decides whether an entry is authorized. A change to the accounts passes here, and is checked in
    /// [`apply`](Permissions::apply).
    pub fn decide_entry(&self, view: &impl Tables, entry: &[u8]) -> Decision {
        let (caller, body) = match auth::Command::of_entry(entry) {
            Ok(auth::Command::As(caller, inner)) => (Some(caller), inner),
            _ => (None, Bytes::from(entry)),
        };
        let (has_clock, body) = match geo::Command::of_entry(&body) {
            Ok(geo::Command::Write { command, .. }) => (true, command),
            _ => (false, body),
        };
        let requirements = match (from_bytes(&body), shard::Command::of_entry(&body)) {
            (Ok(command), _) => of_command(&command),
            (_, Ok(command)) if !has_clock => of_shard_command(&command),
            _ => None,
        };
        // Members propose their internal commands without a wrapper. A wrapped one comes from a client, and requires
        // root.
        match requirements.or_else(|| (caller.is_some() || has_clock).then(|| vec![Requirement::Root])) {
            Some(requirements) => self.meets(view, &caller.unwrap_or(Caller::Anonymous), &requirements),
            None => Ok(()),
        }
    }

    /// The user that `caller` stands for. A token is invalid if it is older than the user's password, or than the last
    /// time that authentication was disabled.
    fn authenticate<'a>(&self, caller: &'a Caller) -> Result<(&'a str, &User), AuthError> {
        let Accounts { summary, users, .. } = &self.accounts;
        match caller {
            Caller::Anonymous => Err(AuthError::NoUserName),
            Caller::InvalidToken => Err(AuthError::InvalidToken),
            Caller::Certificate(name) => Ok((name, users.get(name).ok_or(AuthError::PermissionDenied)?)),
            Caller::Token { user: name, issued } => match users.get(name) {
                Some(user) if user.password_set <= *issued && summary.tokens_since <= *issued => {
                    Ok((name, user))
                }
                _ => Err(AuthError::InvalidToken),
            },
        }
    }

    /// Decides whether `caller` meets all `requirements`. The root role meets any, and so does everyone while
    /// authentication is disabled.
    fn meets(&self, view: &impl Tables, caller: &Caller, requirements: &[Requirement]) -> Decision {
        if !self.accounts.summary.is_enabled {
            return Ok(());
        }
        let (name, user) = self.authenticate(caller)?;
        let granted = |access: Access| -> Vec<KeyRange> {
            let permissions = user.roles.iter().filter_map(|role| self.accounts.roles.get(role)).flatten();
            let giving = permissions.filter(|it| [access, Access::ReadWrite].contains(&it.access));
            giving.map(|it| KeyRange::of_pair(it.key.clone(), it.range_end.clone())).collect()
        };
        let is_met = |requirement: &Requirement| match requirement {
            Requirement::Root => false,
            Requirement::Name(wanted) => wanted == name,
            Requirement::Role(role) => user.roles.contains(role),
            Requirement::Keys(access, keys) => covers(&granted(*access), keys),
            Requirement::LeaseKeys(access, id) => Lease::keys(view, *id)
                .map(|key| key.expect(IN_MEMORY))
                .all(|key| granted(*access).iter().any(|range| range.contains(&key))),
        };
        refuse_if(!user.roles.contains(ROOT) && !requirements.iter().all(is_met), AuthError::PermissionDenied)
    }
}

/// The decision that a response shows.
pub fn decision_of(response: &Response) -> Decision {
    match response {
        Response::Machine(machine::Response { outcome: Outcome::Refused(Refusal::Auth(error)), .. }) => {
            Err(*error)
        }
        _ => Ok(()),
    }
}

/// Compares a decision with the reference's. Allowing too much and refusing too much are both anomalies.
pub fn check_decision(
    found: Decision,
    expected: Decision,
    request: impl FnOnce() -> String,
) -> Result<(), Anomaly> {
    let name = match (found, expected) {
        _ if found == expected => return Ok(()),
        (Ok(()), _) => "nothing_forbidden_is_allowed",
        (_, Ok(())) => "nothing_allowed_is_refused",
        _ => "refusals_match",
    };
    Err(Anomaly { name, witness: format!("{} gets {found:?}, not {expected:?}", request()) })
}

/// Whether `granted` covers every key of `wanted`. The smallest uncovered key would be the first key of `wanted` or the
/// end of a granted range, so only those are tested. An empty range counts as its first key.
fn covers(granted: &[KeyRange], wanted: &KeyRange) -> bool {
    let (KeyRange::One(first) | KeyRange::Between(first, _) | KeyRange::From(first)) = wanted;
    let ends = granted.iter().filter_map(|range| match range {
        KeyRange::One(key) => Some([key, &[0][..]].concat()),
        KeyRange::Between(_, until) => Some(until.to_vec()),
        KeyRange::From(_) => None,
    });
    let mut candidates = ends.filter(|end| wanted.contains(end)).chain([first.to_vec()]);
    candidates.all(|key| granted.iter().any(|range| range.contains(&key)))
}

fn read(keys: &KeyRange) -> Requirement {
    Requirement::Keys(Access::Read, keys.clone())
}

fn of_delete(Delete { keys, prev_kv }: &Delete) -> Requirements {
    [Requirement::Keys(Access::Write, keys.clone())].into_iter().chain(prev_kv.then(|| read(keys))).collect()
}

/// A put also needs write access to its lease's keys, because attaching a key could keep their owners from revoking the
/// lease.
fn of_put(put: &Put) -> Requirements {
    let mut all = of_delete(&Delete { keys: KeyRange::One(put.key.clone()), prev_kv: put.prev_kv });
    all.push(Requirement::LeaseKeys(Access::Write, put.lease));
    all
}

fn of_txn<O>(txn: &kv::Txn<O>, of_op: fn(&O) -> Requirements) -> Requirements {
    let ops = txn.then.iter().chain(&txn.otherwise).flat_map(of_op);
    txn.compares.iter().map(|compare| read(&compare.keys)).chain(ops).collect()
}

fn of_ops(compares: &[Compare], ops: &[Op]) -> Requirements {
    compares.iter().map(|compare| read(&compare.keys)).chain(ops.iter().flat_map(of_op)).collect()
}

fn of_op(op: &Op) -> Requirements {
    match op {
        Op::Range(range, _) => vec![read(&range.keys)],
        Op::Put(put) => of_put(put),
        Op::Delete(delete) => of_delete(delete),
        Op::Txn(nested) => of_txn(nested, of_op),
    }
}

fn of_op_of_level_1(op: &TxnOp) -> Requirements {
    let of_simple = |op: &SimpleOp| match op {
        SimpleOp::Range(range) => vec![read(&range.keys)],
        SimpleOp::Put(put) => of_put(put),
        SimpleOp::Delete(delete) => of_delete(delete),
    };
    match op {
        TxnOp::Simple(op) => of_simple(op),
        TxnOp::Txn(nested) => of_txn(nested, of_simple),
    }
}

/// The requirements of a command, or `None` for an internal command that members propose.
fn of_command(command: &machine::Command) -> Option<Requirements> {
    use machine::Command::*;
    Some(match command {
        Store(command) => match &command.op {
            kv::Op::Put(put) => of_put(put),
            kv::Op::Del(delete) => of_delete(delete),
            kv::Op::Txn(txn) => of_txn(txn, of_op_of_level_1),
            kv::Op::OpenSession | kv::Op::CloseSession { .. } => vec![Requirement::Root],
            kv::Op::NoOp | kv::Op::Note(_) => return None,
        },
        Put(put) => of_put(put),
        Txn(txn) => of_txn(txn, of_op),
        Grant { .. } => vec![],
        Revoke(id) => vec![Requirement::LeaseKeys(Access::Write, *id)],
        Configure(machine::Setting::EntryLimits(_)) => return None,
        Configure(_) | Limit(_) => vec![Requirement::Root],
        Raise { .. } | Compact(_) | Renew(_) | Expire { .. } | Tick(_) => return None,
        ReadLease { .. } | ReleaseReadLease(_) | CountQuota => return None,
    })
}

fn of_shard_command(command: &shard::Command) -> Option<Requirements> {
    use shard::Command::*;
    match command {
        Run { txn, .. } => Some(of_txn(txn, of_op)),
        Prepare { part, .. } | Enqueue { part, .. } => Some(of_ops(&part.compares, &part.ops)),
        Map(_) | Found(_) | Decide { .. } | Finish { .. } | Abort(_) | Forget(_) | Compact(_) => None,
        Receive { .. } | Import { .. } | Freeze { .. } | Release(_) | Purge => None,
        Renew(_) | Suspend { .. } | Resume(_) | Cancel { .. } | Discard(_) => None,
    }
}

fn refuse_if(is_wrong: bool, error: AuthError) -> Decision {
    if is_wrong { Err(error) } else { Ok(()) }
}

/// Checks the preconditions of a change, in the same order as etcd.
fn check_change(Accounts { summary, roles, users }: &Accounts, change: &Change) -> Decision {
    use AuthError::*;
    let user = |name: &str| users.get(name).ok_or(UserNotFound);
    let role = |name: &str| roles.get(name).ok_or(RoleNotFound);
    let protect_root = |hits_root: bool| refuse_if(summary.is_enabled && hits_root, InvalidChange);
    let new_name = |name: &str, if_empty| {
        refuse_if(name.is_empty(), if_empty).and(refuse_if(name.len() > 256, TooLarge))
    };
    match change {
        Change::Enable => refuse_if(!users.get(ROOT).ok_or(NoRootUser)?.roles.contains(ROOT), NoRootRole),
        Change::Disable => Ok(()),
        Change::AddUser { name, .. } => {
            new_name(name, NoUserName).and(refuse_if(user(name).is_ok(), UserExists))
        }
        Change::DeleteUser(name) => protect_root(name == ROOT).and(user(name).map(drop)),
        Change::SetPassword { name, .. } => user(name).map(drop),
        Change::GrantRole { user: to, role: name } => {
            user(to).and(refuse_if(name != ROOT && role(name).is_err(), RoleNotFound))
        }
        Change::RevokeRole { user: from, role: name } => {
            protect_root(from == ROOT && name == ROOT)?;
            refuse_if(!user(from)?.roles.contains(name), RoleNotGranted)
        }
        Change::AddRole(name) => new_name(name, NoRoleName).and(refuse_if(role(name).is_ok(), RoleExists)),
        Change::DeleteRole(name) => protect_root(name == ROOT).and(role(name).map(drop)),
        Change::GrantPermission { role: name, permission: Permission { key, range_end, .. } } => {
            let has_keys = KeyRange::of_pair(key.clone(), range_end.clone()).contains(key);
            refuse_if(key.is_empty() || !has_keys, InvalidChange).and(role(name).map(drop))
        }
        Change::RevokePermission { role: name, key, range_end } => {
            let is_granted = role(name)?.iter().any(|it| (&it.key, &it.range_end) == (key, range_end));
            refuse_if(!is_granted, PermissionNotGranted)
        }
    }
}

/// The accounts after `change`, or the reason to refuse it. Only a new password may grow them beyond `bytes_max`.
fn changed(old: &Accounts, change: Change, bytes_max: usize) -> Result<Accounts, AuthError> {
    const CHECKED: &str = "the change was checked";
    check_change(old, &change)?;
    let Accounts { mut summary, mut roles, mut users } = old.clone();
    summary.version += 1;
    let mut counts_in_etcd = true;
    let mut may_exceed = false;
    match change {
        Change::Enable => {
            summary.is_enabled = true;
            counts_in_etcd = false;
        }
        Change::Disable => {
            summary.is_enabled = false;
            counts_in_etcd = old.summary.is_enabled;
            summary.tokens_since = summary.version;
            summary.token_key = Secret::default();
        }
        Change::AddUser { name, password } => {
            users.insert(name, User { password_set: summary.version, roles: [].into(), password });
        }
        Change::DeleteUser(name) => users.retain(|other, _| *other != name),
        Change::SetPassword { name, password } => {
            let user = users.get_mut(&name).expect(CHECKED);
            user.password_set = summary.version;
            may_exceed = true;
            user.password = user.password.is_some().then_some(password);
        }
        Change::GrantRole { user, role } => {
            counts_in_etcd = users.get_mut(&user).expect(CHECKED).roles.insert(role)
        }
        Change::RevokeRole { user, role } => {
            users.get_mut(&user).expect(CHECKED).roles.retain(|it| *it != role)
        }
        Change::AddRole(name) => roles.extend([(name, Vec::new())]),
        Change::DeleteRole(name) => {
            roles.retain(|other, _| *other != name);
            for user in users.values_mut() {
                user.roles.retain(|other| *other != name);
            }
        }
        Change::GrantPermission { role, permission: new } => {
            let list = roles.get_mut(&role).expect(CHECKED);
            list.retain(|it| (&it.key, &it.range_end) != (&new.key, &new.range_end));
            list.insert(list.partition_point(|it| *it < new), new);
        }
        Change::RevokePermission { role, key, range_end } => {
            roles.get_mut(&role).expect(CHECKED).retain(|it| (&it.key, &it.range_end) != (&key, &range_end));
        }
    }
    summary.revision += u64::from(counts_in_etcd);
    let new = Accounts { summary, roles, users };
    refuse_if(!may_exceed && to_bytes(&new).len() > bytes_max.max(to_bytes(old).len()), AuthError::TooLarge)?;
    Ok(new)
}
