//! The encoding of commands, replies, batches and the stored state. Fields follow each other in the listed order.
//!
//! A command begins with the version 4, which tells it from those of the [state machine](crate::core::machine) and of shards.

use alloc::vec::Vec;

use super::epoch::Epoch;
use super::message::{Batch, Change, Command, Conflict, Cursor, Pull, Refusal, Reply};
use super::stamp::{Frontier, Gap, Stamp, Version};
use super::state::{Link, Peer, Phase, Space, State};
use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes};

const VERSION: u8 = 4;

const WRITE: u8 = 0;

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
}

/// Whether the bytes of an entry begin as a [`Command::Write`].
pub(crate) fn is_write(bytes: &[u8]) -> bool {
    bytes.starts_with(&[VERSION, WRITE])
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
        from_bytes(bytes.strip_prefix(&[VERSION]).ok_or(DecodeError::new(0, "not a command of a link"))?)
    }
}

wire_fields! {
    Stamp<>, 16, { time, origin };
    Frontier<>, 4, { stamps };
    Gap<>, 24, { after, before };
    Version<>, 17, { stamp, value };
    Change<>, 21, { key, version };
    Cursor<>, 25, { origin, sequence, head, copying };
    Pull<>, 53, { source, target, target_origin, prefix, cursor };
    Batch<>, 108, { pull, next, copied_from, changes, is_complete, clock, frontier, gaps, acknowledged };
    Conflict<>, 37, { key, winner, loser, is_overwritten };
    Peer<>, 16, { name, id, urls };
    Link<>, 73, { peer, cursor, acknowledged, merged, conflicts, overwritten, state_merges };
    Epoch<>, 16, { origin, end };
}

/// As `wire_fields`, for the fields of a space that every feature level stores.
macro_rules! space_fields {
    ($($field:ident),*) => {
        impl Wire for Space {
            const MIN_BYTES: usize = 82;

            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$field.encode(out);)*
            }

            fn decode(reader: &mut Reader<'_>) -> Result<Space, DecodeError> {
                Ok(Space { $($field: Wire::decode(reader)?,)* epochs: Vec::new(), awaits_epoch: false })
            }
        }
    };
}

space_fields! {
    prefix, phase, first_origin, origin, clock, frontier, term, gaps, is_rolled_back, sequence, swept, collected,
    tombstones, links
}

/// The epochs of all spaces follow at the end. They are left out while there are none, as below feature level 4.
impl Wire for State {
    const MIN_BYTES: usize = 24;

    fn encode(&self, out: &mut Vec<u8>) {
        self.id.encode(out);
        self.origins.encode(out);
        self.peers.encode(out);
        self.spaces.encode(out);
        if self.spaces.iter().any(|space| !space.epochs.is_empty()) {
            for space in &self.spaces {
                space.epochs.encode(out);
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<State, DecodeError> {
        let mut state = State {
            id: Wire::decode(reader)?,
            origins: Wire::decode(reader)?,
            peers: Wire::decode(reader)?,
            spaces: Wire::decode(reader)?,
        };
        if reader.remaining() > 0 {
            for space in &mut state.spaces {
                space.epochs = Wire::decode(reader)?;
            }
        }
        Ok(state)
    }
}

wire_variants! {
    Phase, 1, {
        0 => Stamping { 0: from };
        1 => Active {};
        2 => Forgetting {};
    }
    Command, 5, {
        WRITE => Write { clock: clock, command: command };
        1 => Identify { 0: random };
        2 => Link { peer: peer, prefixes: prefixes };
        3 => Unlink { name: name, prefix: prefix };
        4 => Forget { 0: prefix };
        5 => Merge { 0: batch };
        6 => Tidy { 0: random };
    }
    Reply, 1, {
        0 => Done {};
        1 => More {};
        2 => Id { 0: id };
        3 => Written { 0: stamp, 1: response };
        4 => Merged { 0: conflicts };
        5 => Refused { 0: refusal };
    }
    Refusal, 1, {
        0 => LevelTooLow {};
        1 => Itself {};
        2 => LinkedAs { 0: name };
        3 => Overlaps { 0: prefix };
        4 => TooLarge {};
        5 => NotLinked {};
        6 => NotReplicated {};
        7 => StillLinked {};
        8 => Busy {};
        9 => OtherCluster {};
        10 => Behind {};
        11 => Stale {};
        12 => Malformed {};
        13 => NameTaken { 0: prefix };
        14 => RolledBack {};
    }
}
