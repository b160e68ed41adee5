//! Users, roles and key-range permissions as in etcd, without I/O.
//!
//! The accounts are rows of the store, and there is no cache. One function, [`permits()`], decides every request. For a
//! write it runs when the entry is applied. For a read or a watch it runs on the view that answers. The shell checks
//! passwords, tokens and certificates, and reduces them to a [`Caller`].
//!
//! | file | content |
//! |---|---|
//! | `accounts`, `change` | users and roles, their rows, and their changes |
//! | `permits`, `rights` | what a request needs, and what a caller has |
//! | `evaluate`, `codec` | the commands, their evaluation and their encoding |
//! | `watch` | ends the watchers that have lost their permission |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! # Guarantees
//!
//! * No write takes effect after the entry that revoked its permission or changed its user's password.
//! * Keys and events are returned only from a state in which the caller may read them.
//! * In a sharded cluster each data group decides from its own [copy](Command::Copy) of the accounts. The guarantees
//!   hold once every group has confirmed its copy.

mod accounts;
mod change;
mod codec;
mod compat;
mod evaluate;
mod permits;
mod rights;
mod rules;
mod watch;

pub use self::accounts::{
    ACCOUNTS_BYTES_MAX, Access, Accounts, NAME_BYTES_MAX, Permission, ROOT, Secret, Summary, User, end_tokens,
};
pub use self::change::Change;
pub(crate) use self::codec::has_caller;
pub use self::codec::is_command;
#[doc(hidden)]
pub use self::codec::may_revoke;
pub use self::compat::apply_entry;
pub use self::evaluate::Command;
pub(crate) use self::evaluate::evaluate;
pub use self::permits::{Need, permits};
pub use self::rights::Caller;
pub use self::rules::{Rules, Shipped};
pub use self::watch::WatchGuard;
pub use crate::core::machine::AuthError;
