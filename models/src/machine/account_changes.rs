//! The notation for the commands of authentication.
//!
//! ```text
//! enable | disable | add-user USER [without-password] | delete-user USER | password USER PASSWORD
//! add-role ROLE | delete-role ROLE | grant-role USER ROLE | revoke-role USER ROLE
//! allow ROLE r|w|rw KEYS | forbid ROLE KEYS | token-key KEY | by USER change
//! ```
//!
//! `KEYS` is as in [`script`]. A change comes from root's certificate, unless `by` names another. The name `empty` has
//! no byte, and the name `long-N` has N.

use dkv::auth::{Access, Caller, Change, Command, Permission, ROOT, Secret};
use dkv::kv::KeyRange;
use dkv::raft::Bytes;

use super::script;

fn name(text: &str) -> String {
    match text.strip_prefix("long-") {
        Some(length) => "n".repeat(script::number(length)),
        None => text.replace("empty", ""),
    }
}

fn key_and_end(text: &str) -> (Bytes, Bytes) {
    match script::keys(text) {
        KeyRange::One(key) => (key, "".into()),
        KeyRange::Between(from, until) => (from, until),
        KeyRange::From(from) => (from, "\0".into()),
    }
}

/// Returns `None` if the text is not in this notation.
pub(crate) fn parse(text: &str) -> Option<Command> {
    let words = Vec::from_iter(text.split(' '));
    let (caller, words) = if words[0] == "by" { (words[1], &words[2..]) } else { (ROOT, &words[..]) };
    let secret = |text: &str| Secret::from(text.as_bytes());
    let change = match *words {
        ["token-key", key] => return Some(Command::TokenKey(secret(key))),
        ["enable"] => Change::Enable,
        ["disable"] => Change::Disable,
        ["add-user", user] => Change::AddUser { name: name(user), password: Some(secret("first")) },
        ["add-user", user, "without-password"] => Change::AddUser { name: name(user), password: None },
        ["delete-user", user] => Change::DeleteUser(name(user)),
        ["password", user, password] => Change::SetPassword { name: name(user), password: secret(password) },
        ["add-role", role] => Change::AddRole(name(role)),
        ["delete-role", role] => Change::DeleteRole(name(role)),
        ["grant-role", user, role] => Change::GrantRole { user: name(user), role: name(role) },
        ["revoke-role", user, role] => Change::RevokeRole { user: name(user), role: name(role) },
        ["allow", role, access, keys] => {
            let access = match access {
                "r" => Access::Read,
                "w" => Access::Write,
                _ => Access::ReadWrite,
            };
            let (key, end) = key_and_end(keys);
            Change::GrantPermission { role: name(role), permission: Permission::new(access, key, end) }
        }
        ["forbid", role, keys] => {
            let (key, range_end) = key_and_end(keys);
            Change::RevokePermission { role: name(role), key, range_end }
        }
        _ => return None,
    };
    Some(Command::Change(Caller::Certificate(caller.to_owned()), change))
}
