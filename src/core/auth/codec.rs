//! The encoding of commands and accounts. Fields follow each other in the listed order.
//! A command begins with version 5.
//!
//! `rights` reads the encodings of [`User`] and [`Permission`] in place.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::accounts::{Access, Accounts, Permission, Secret, Summary, User};
use super::change::Change;
use super::evaluate::Command;
use super::rights::Caller;
use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes};

const VERSION: u8 = 5;

const AS: u8 = 0;

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// Whether the bytes of an entry begin as a [`Command::As`].
pub(crate) fn has_caller(bytes: &[u8]) -> bool {
    bytes.starts_with(&[VERSION, AS])
}

/// Whether the bytes of an entry are a change of the accounts that may deny a request which was allowed.
#[must_use]
pub fn may_revoke(bytes: &[u8]) -> bool {
    matches!(Command::of_entry(bytes), Ok(Command::Change(_, change)) if change.may_revoke())
}

impl Command {
    /// The bytes of the command's log entry.
    #[must_use]
    pub fn to_entry(&self) -> Vec<u8> {
        let mut bytes = alloc::vec![VERSION];
        self.encode(&mut bytes);
        bytes
    }

    /// Decodes the bytes of a log entry.
    pub fn of_entry(bytes: &[u8]) -> Result<Command, DecodeError> {
        from_bytes(
            bytes.strip_prefix(&[VERSION]).ok_or(DecodeError::new(0, "not a command of authentication"))?,
        )
    }
}

impl Caller {
    /// The entry of a [`Command::As`] with this caller.
    #[must_use]
    pub fn wrap(&self, command: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(command.len() + 64);
        bytes.extend([VERSION, AS]);
        self.encode(&mut bytes);
        bytes.put_bytes(command);
        bytes
    }
}

impl<T: Wire> Wire for BTreeMap<String, T> {
    const MIN_BYTES: usize = 4;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_count(self.len());
        for (name, value) in self {
            name.encode(out);
            value.encode(out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.counted(String::MIN_BYTES + T::MIN_BYTES)?;
        (0..count).map(|_| Ok((String::decode(reader)?, T::decode(reader)?))).collect()
    }
}

wire_fields! {
    Secret<>, 4, { bytes };
    Permission<>, 9, { key, range_end, access };
    User<>, 13, { password_set, roles, password };
    Summary<>, 29, { is_enabled, version, revision, tokens_since, token_key };
    Accounts<>, 37, { summary, roles, users };
}

wire_variants! {
    Access, 1, {
        0 => Read {};
        1 => Write {};
        2 => ReadWrite {};
    }
    Caller, 1, {
        0 => Anonymous {};
        1 => InvalidToken {};
        2 => Token { user: user, issued: issued };
        3 => Certificate { 0: user };
    }
    Change, 1, {
        0 => Enable {};
        1 => Disable {};
        2 => AddUser { name: name, password: password };
        3 => DeleteUser { 0: name };
        4 => SetPassword { name: name, password: password };
        5 => GrantRole { user: user, role: role };
        6 => RevokeRole { user: user, role: role };
        7 => AddRole { 0: name };
        8 => DeleteRole { 0: name };
        9 => GrantPermission { role: role, permission: permission };
        10 => RevokePermission { role: role, key: key, range_end: range_end };
    }
    Command, 3, {
        AS => As { 0: caller, 1: command };
        1 => Change { 0: caller, 1: change };
        2 => TokenKey { 0: key };
        3 => Copy { 0: accounts };
    }
}
