//! The encoding of commands and of the stored state. Fields follow each other in the listed order.
//! A command begins with version 6.

use alloc::vec::Vec;

use super::command::{Command, Event, Grant, Step};
use super::state::{Phase, Source, State};
use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes};
use crate::core::kv::Change;

const VERSION: u8 = 6;

/// Whether the bytes of an entry are a [`Command`].
pub(crate) fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// Whether the bytes of an entry replace the accounts, and so may deny a request that was allowed.
pub(crate) fn may_revoke(bytes: &[u8]) -> bool {
    matches!(Command::of_entry(bytes), Ok(Command::Step { step: Step::Begin { .. } | Step::Accounts(_), .. }))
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
        from_bytes(bytes.strip_prefix(&[VERSION]).ok_or(DecodeError::new(0, "not a command of a takeover"))?)
    }
}

wire_fields! {
    Source<>, 12, { cluster, urls };
    Event<>, 13, { revision, change };
    Grant<>, 16, { id, ttl_seconds };
    State<>, 49, {
        phase, source, fence_tag, attempts, hold_millis, cancelled, session, batches, floor, clearing, switched_at
    };
}

wire_variants! {
    Phase, 1, {
        0 => None {};
        1 => Copying {};
        2 => Following {};
        3 => Switching {};
        4 => Finished {};
        5 => Aborted {};
    }
    Change, 5, {
        0 => Put { 0: kv };
        1 => Delete { 0: key };
    }
    Command, 1, {
        0 => Start { source: source, fence_tag: fence_tag };
        1 => Hold { attempt: attempt, millis: millis };
        2 => Cancel { attempt: attempt, reason: reason };
        3 => Abort {};
        4 => Compact { 0: revision };
        5 => Open { 0: session };
        6 => Step { session: session, step: step };
    }
    Step, 1, {
        0 => Begin { compacted: compacted, accounts: accounts };
        1 => Clear {};
        2 => Batch { number: number, events: events, is_partial: is_partial };
        3 => End { batches: batches, revision: revision, compacted: compacted };
        4 => Accounts { 0: accounts };
        5 => Leases { granted: granted, ended: ended };
        6 => Switch { attempt: attempt, revision: revision };
    }
}
