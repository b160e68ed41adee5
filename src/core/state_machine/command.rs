//! Decodes a log entry.
//!
//! The first byte of a command names the part that owns it. Two commands only wrap another one:
//!
//! ```text
//! entry   auth command | takeover command | As(caller, inner) | inner
//! inner   shard command | geo command | Write(clock, machine command) | machine command
//! ```
//!
//! Any other nesting is undecodable.

use alloc::borrow::Cow;

use crate::core::auth::{self, Caller};
use crate::core::codec::DecodeError;
use crate::core::machine::Decoded;
use crate::core::raft::Bytes;
#[cfg(feature = "server")]
use crate::core::raft::{Entry, Payload};
use crate::core::{geo, shard, takeover};

/// A command of any part, without its wrappers.
pub(crate) enum Command<'a> {
    Machine(Decoded<'a>),
    Auth(auth::Command),
    Geo(geo::Command),
    Shard(shard::Command),
    Takeover(takeover::Command),
}

impl Command<'_> {
    /// Whether the command would make a copy of etcd differ from etcd.
    pub(super) fn is_local_write(&self) -> bool {
        match self {
            Command::Machine(command) => takeover::is_local_write(command),
            // The cluster signs its own tokens.
            Command::Takeover(_) | Command::Auth(auth::Command::TokenKey(_)) => false,
            Command::Auth(_) | Command::Geo(_) | Command::Shard(_) => true,
        }
    }
}

/// Whether an entry should not overtake the earlier ones of its kind. A link or a takeover has several batches under way,
/// and one that comes early is refused.
pub(crate) fn keeps_order(entry: &[u8]) -> bool {
    (geo::is_command(entry) && !geo::is_write(entry)) || takeover::is_command(entry)
}

/// The key that an entry looks up first, if it is a put or a transaction with a compare. This decodes no value.
#[cfg(feature = "server")]
pub(crate) fn first_key(entry: &Entry<Bytes>) -> Option<Bytes> {
    let Payload::Command(command) = &entry.payload else { return None };
    crate::core::machine::first_key(&Envelope::open(command).body)
}

/// An encoded command, and what its wrappers say about it.
pub(crate) struct Envelope<'a> {
    /// The client on whose behalf the command was proposed.
    pub(crate) caller: Option<Caller>,
    /// The proposer's time in microseconds since 1970, from which the stamps of replicated keys derive.
    pub(crate) clock: Option<u64>,
    body: Cow<'a, Bytes>,
}

impl Envelope<'_> {
    /// Removes the wrappers of an entry. A malformed wrapper stays, and [`command`](Self::command) reports it.
    pub(crate) fn open(entry: &Bytes) -> Envelope<'_> {
        let mut envelope = Envelope { caller: None, clock: None, body: Cow::Borrowed(entry) };
        // The first bytes rule out most entries, so a plain put is not decoded here.
        if auth::has_caller(entry)
            && let Ok(auth::Command::As(caller, inner)) = auth::Command::of_entry(entry)
        {
            envelope.caller = Some(caller);
            envelope.body = Cow::Owned(inner);
        }
        if geo::is_write(&envelope.body)
            && let Ok(geo::Command::Write { clock, command }) = geo::Command::of_entry(&envelope.body)
        {
            envelope.clock = Some(clock);
            envelope.body = Cow::Owned(command);
        }
        envelope
    }

    pub(super) fn is_wrapped(&self) -> bool {
        self.caller.is_some() || self.clock.is_some()
    }

    /// Decodes the command within the wrappers.
    pub(crate) fn command(&self) -> Result<Command<'_>, DecodeError> {
        let body = &*self.body;
        // A command in a wrapper that it may not have falls through to the machine's decoder,
        // which rejects its first byte.
        if auth::is_command(body) && !self.is_wrapped() {
            auth::Command::of_entry(body).map(Command::Auth)
        } else if geo::is_command(body) && self.clock.is_none() {
            geo::Command::of_entry(body).map(Command::Geo)
        } else if shard::is_command(body) && self.clock.is_none() {
            shard::Command::of_entry(body).map(Command::Shard)
        } else if takeover::is_command(body) && !self.is_wrapped() {
            takeover::Command::of_entry(body).map(Command::Takeover)
        } else {
            Decoded::of_entry(body).map(Command::Machine)
        }
    }
}
