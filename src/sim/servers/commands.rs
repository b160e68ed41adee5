//! Reads the commands of entries for the checks.
//!
//! The match in [`kind`] has no wildcard. A new command therefore does not compile until it has a name there, and the
//! tests of the simulation then fail until a run commits it.

use crate::core::machine::{Command, Decoded};
use crate::core::raft::{Bytes, Entry, Payload};
use crate::core::state_machine::{Command as Any, Envelope};
use crate::core::{auth, geo, kv, shard};

/// Passes an entry's command to `read`, without its wrappers.
pub(super) fn read_command<T>(entry: &Entry<Bytes>, read: impl FnOnce(Any<'_>) -> Option<T>) -> Option<T> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    read(Envelope::open(bytes).command().expect("simulated commands are valid"))
}

/// The command of an entry, if `machine` evaluates it and level 1 does not know it.
pub(super) fn level_2_command(entry: &Entry<Bytes>) -> Option<Command> {
    read_command(entry, |command| match command {
        Any::Machine(Decoded::Other(command)) if !matches!(command, Command::Store(_)) => Some(command),
        _ => None,
    })
}

/// Whether a release that knows only level 1 stops at this entry.
pub(super) fn needs_level_2(entry: &Entry<Bytes>) -> bool {
    let Payload::Command(bytes) = &entry.payload else { return false };
    !matches!(Decoded::of_entry(bytes), Ok(Decoded::Put { .. } | Decoded::Other(Command::Store(_))))
}

macro_rules! kinds {
    ($($name:literal $pattern:pat,)*) => {
        /// The names of all kinds of command.
        pub const COMMANDS: &[&str] = &[$($name),*];

        /// The name of a command's kind.
        pub(super) fn kind(command: &Any<'_>) -> &'static str {
            match command {
                $($pattern => $name,)*
                Any::Takeover(_) => unreachable!("simulated servers have no etcd to take over from"),
                Any::Auth(auth::Command::As(..)) | Any::Geo(geo::Command::Write { .. }) => {
                    unreachable!("the envelope has removed the wrappers")
                }
            }
        }
    };
}

macro_rules! level_1 {
    ($op:pat) => {
        Any::Machine(Decoded::Other(Command::Store(kv::Command { op: $op, .. })))
    };
}

macro_rules! level_2 {
    ($command:pat) => {
        Any::Machine(Decoded::Other($command))
    };
}

macro_rules! account {
    ($change:pat) => {
        Any::Auth(auth::Command::Change(_, $change))
    };
}

kinds! {
    "put_of_level_1" Any::Machine(Decoded::Put { .. }) | level_1!(kv::Op::Put(_)),
    "delete" level_1!(kv::Op::Del(_)),
    "txn_of_level_1" level_1!(kv::Op::Txn(_)),
    "open_session" level_1!(kv::Op::OpenSession),
    "close_session" level_1!(kv::Op::CloseSession { .. }),
    "no_op" level_1!(kv::Op::NoOp),
    "member_metadata" level_1!(kv::Op::Note(_)),
    "raise" level_2!(Command::Raise { .. }),
    "put" level_2!(Command::Put(_)),
    "txn" level_2!(Command::Txn(_)),
    "compact" level_2!(Command::Compact(_)),
    "grant" level_2!(Command::Grant { .. }),
    "revoke" level_2!(Command::Revoke(_)),
    "renew" level_2!(Command::Renew(_)),
    "expire" level_2!(Command::Expire { .. }),
    "tick" level_2!(Command::Tick(_)),
    "configure" level_2!(Command::Configure(_)),
    "read_lease" level_2!(Command::ReadLease { .. }),
    "release_read_lease" level_2!(Command::ReleaseReadLease(_)),
    "change_limit" level_2!(Command::Limit(_)),
    "count_quota" level_2!(Command::CountQuota),
    "auth_enable" account!(auth::Change::Enable),
    "auth_disable" account!(auth::Change::Disable),
    "add_user" account!(auth::Change::AddUser { .. }),
    "delete_user" account!(auth::Change::DeleteUser(_)),
    "set_password" account!(auth::Change::SetPassword { .. }),
    "grant_role" account!(auth::Change::GrantRole { .. }),
    "revoke_role" account!(auth::Change::RevokeRole { .. }),
    "add_role" account!(auth::Change::AddRole(_)),
    "delete_role" account!(auth::Change::DeleteRole(_)),
    "grant_permission" account!(auth::Change::GrantPermission { .. }),
    "revoke_permission" account!(auth::Change::RevokePermission { .. }),
    "token_key" Any::Auth(auth::Command::TokenKey(_)),
    "copy_accounts" Any::Auth(auth::Command::Copy(_)),
    "identify" Any::Geo(geo::Command::Identify(_)),
    "link" Any::Geo(geo::Command::Link { .. }),
    "unlink" Any::Geo(geo::Command::Unlink { .. }),
    "forget_prefix" Any::Geo(geo::Command::Forget(_)),
    "merge" Any::Geo(geo::Command::Merge(_)),
    "tidy" Any::Geo(geo::Command::Tidy(_)),
    "change_map" Any::Shard(shard::Command::Map(_)),
    "found_group" Any::Shard(shard::Command::Found(_)),
    "run_in_group" Any::Shard(shard::Command::Run { .. }),
    "prepare" Any::Shard(shard::Command::Prepare { .. }),
    "decide" Any::Shard(shard::Command::Decide { .. }),
    "finish" Any::Shard(shard::Command::Finish { .. }),
    "abort" Any::Shard(shard::Command::Abort(_)),
    "forget_txn" Any::Shard(shard::Command::Forget(_)),
    "receive_slots" Any::Shard(shard::Command::Receive { .. }),
    "import" Any::Shard(shard::Command::Import { .. }),
    "freeze" Any::Shard(shard::Command::Freeze { .. }),
    "release_slots" Any::Shard(shard::Command::Release(_)),
    "purge" Any::Shard(shard::Command::Purge),
    "compact_group" Any::Shard(shard::Command::Compact(_)),
    "enqueue" Any::Shard(shard::Command::Enqueue { .. }),
    "renew_lock" Any::Shard(shard::Command::Renew(_)),
    "suspend_slots" Any::Shard(shard::Command::Suspend { .. }),
    "resume_slots" Any::Shard(shard::Command::Resume(_)),
    "cancel_move" Any::Shard(shard::Command::Cancel { .. }),
    "discard_copy" Any::Shard(shard::Command::Discard(_)),
}
