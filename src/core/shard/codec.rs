//! The encoding of requests, replies and stored state. Fields follow each other in the order that is listed here.
//!
//! A command begins with the version 3, which tells it from those of the [state machine](crate::core::machine).

use alloc::vec::Vec;

use super::locks::{Footprint, Lock, Queued};
use super::map::{Cancellation, Cause, Change, ChangeError, GroupId, Leader, Map, Move, Pending, Placement};
use super::message::{Command, Cursor, Page, Part, Query, Reply, Request, Scope, Summary, TxnId, Vote};
use super::state::{Arrival, Incoming, Outgoing, Ownership};
use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer};
use crate::core::machine::{Event, Level};

const VERSION: u8 = 3;

/// Whether the bytes of an entry are a [`Command`].
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first() == Some(&VERSION)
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
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(DecodeError::new(0, "not a command of a sharded cluster"));
        }
        let command = Command::decode(&mut reader)?;
        reader.finish().map(|()| command)
    }
}

impl Wire for GroupId {
    const MIN_BYTES: usize = 2;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u16(self.0);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<GroupId, DecodeError> {
        reader.u16().map(GroupId)
    }
}

/// Appends what level 3 has added to a row. The default takes no bytes, so a row of level 2 keeps its encoding.
fn put_extension<T: Wire + Default + PartialEq>(extension: &T, out: &mut Vec<u8>) {
    if *extension != T::default() {
        extension.encode(out);
    }
}

fn extension<T: Wire + Default>(reader: &mut Reader<'_>) -> Result<T, DecodeError> {
    if reader.remaining() == 0 { Ok(T::default()) } else { T::decode(reader) }
}

/// As `wire_fields`, for a whole row whose last field is an extension.
macro_rules! extended_rows {
    ($($type:ident { $($field:ident),* } + $last:ident;)*) => {$(
        impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$field.encode(out);)*
                put_extension(&self.$last, out);
            }

            fn decode(reader: &mut Reader<'_>) -> Result<$type, DecodeError> {
                Ok($type { $($field: Wire::decode(reader)?,)* $last: extension(reader)? })
            }
        }
    )*};
}

extended_rows! {
    Lock { prepared, slots, footprint } + queued;
    Ownership { slots, epoch, arrivals, incoming, outgoing, purge } + is_revocable;
}

impl Wire for Map {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_count(self.groups.len());
        for (group, placement) in &self.groups {
            group.encode(out);
            placement.encode(out);
        }
        self.moves.encode(out);
        out.put_u16(self.initial_groups);
        out.put_u16(self.last_group);
        out.put_u64(self.last_epoch);
        put_extension(&self.pending, out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Map, DecodeError> {
        let version = reader.u64()?;
        let groups = (0..reader.counted(Placement::MIN_BYTES)?)
            .map(|_| Ok((GroupId::decode(reader)?, Placement::decode(reader)?)))
            .collect::<Result<_, DecodeError>>()?;
        let moves = Wire::decode(reader)?;
        let initial_groups = reader.u16()?;
        let last_group = reader.u16()?;
        let last_epoch = reader.u64()?;
        let pending = extension(reader)?;
        let level = Level::HISTORY;
        Ok(Map { version, level, groups, moves, initial_groups, last_group, last_epoch, pending })
    }
}

impl Wire for Event {
    const MIN_BYTES: usize = 14;

    fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(self.unread.is_none(), "a reference means nothing to another member");
        self.key.encode(out);
        self.revision.encode(out);
        self.record.encode(out);
        self.previous.encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let key = Wire::decode(reader)?;
        let revision = Wire::decode(reader)?;
        let record = Wire::decode(reader)?;
        let previous = Wire::decode(reader)?;
        Ok(Event { key, revision, record, previous, unread: None })
    }
}

wire_fields! {
    Placement<>, 26, { slots, replicas, leaving, founders, unstarted, lost, unsettled, is_retiring };
    Move<>, 16, { epoch, slots, from, to };
    TxnId<>, 14, { home, nonce, attempt };
    Scope<>, 12, { slots, bytes_max };
    Footprint<>, 8, { reads, writes };
    Part<>, 28, { scope, footprint, compares, ops };
    Vote<>, 14, { group, prepared, chosen };
    Page<>, 20, { from, to, puts, deletes, revision, is_caught_up, is_last };
    Summary<>, 36, { revision, slots, locks, records, received_keys };
    Queued<>, 9, { is_ticket, renewed };
    Arrival<>, 12, { slots, revision };
    Incoming<>, 21, { epoch, slots, cursor, received_keys };
    Outgoing<>, 13, { epoch, slots, frozen_at };
    Leader<>, 10, { group, member };
    Cancellation<>, 17, { epoch, version, cause };
    Pending<>, 6, { cancellation, added, leaders };
}

wire_variants! {
    Change, 1, {
        0 => Found { groups: groups, members: members };
        1 => AddGroup { group: group, members: members };
        2 => RemoveGroup { 0: group };
        3 => MoveSlots { slots: slots, to: to };
        4 => MoveReplica { group: group, from: from, to: to };
        5 => Rebalance { members: members };
        6 => Switch { 0: epoch };
        7 => EndMove { 0: epoch };
        8 => Settle { group: group, version: version };
        9 => Retire { 0: group };
        10 => Start { group: group, member: member };
        11 => Lose { group: group, replica: replica };
        12 => Cancel { epoch: epoch, cause: cause };
        13 => Revert { 0: epoch };
        14 => Lead { 0: leaders };
    }
    Cause, 1, {
        0 => Operator {};
        1 => NoRoom { 0: group };
        2 => TooSlow { 0: group };
    }
    ChangeError, 1, {
        0 => NotFounded {};
        1 => NoSuchGroup { 0: group };
        2 => Busy {};
        3 => LastGroup {};
        4 => TooManyGroups {};
        5 => TooFewMembers {};
        6 => NotAReplica {};
        7 => AlreadyAReplica {};
    }
    Cursor, 1, {
        0 => Start {};
        1 => Scan { next: next, since: since };
        2 => Follow { revision: revision, sequence: sequence };
    }
    Command, 1, {
        0 => Map { 0: change };
        1 => Found { 0: slots };
        2 => Run { scope: scope, txn: txn };
        3 => Prepare { txn: txn, part: part, is_read_only: is_read_only };
        4 => Decide { txn: txn, record: record };
        5 => Finish { txn: txn, vote: vote };
        6 => Abort { 0: txn };
        7 => Forget { 0: txn };
        8 => Receive { epoch: epoch, slots: slots };
        9 => Import { epoch: epoch, page: page };
        10 => Freeze { epoch: epoch, slots: slots };
        11 => Release { 0: epoch };
        12 => Purge {};
        13 => Compact { 0: revision };
        14 => Enqueue { txn: txn, part: part, is_ticket: is_ticket };
        15 => Renew { 0: txn };
        16 => Suspend { epoch: epoch, slots: slots, cursor: cursor };
        17 => Resume { 0: epoch };
        18 => Cancel { epoch: epoch, slots: slots };
        19 => Discard { 0: epoch };
    }
    Query, 1, {
        0 => Run { scope: scope, txn: txn };
        1 => Probe { 0: part };
        2 => Confirm { part: part, chosen: chosen, since: since };
        3 => Export { epoch: epoch, slots: slots, cursor: cursor };
        4 => Changes { keys: keys, slot: slot, from: from, prev_kv: prev_kv };
        5 => Describe {};
        6 => Turn { txn: txn, index: index, part: part };
        7 => Measure { slots: slots, from: from };
        8 => Events { keys: keys, slots: slots, from: from, prev_kv: prev_kv, feed: feed };
    }
    Request, 2, {
        0 => Propose { 0: command };
        1 => Read { 0: query };
        2 => StaleRead { 0: query };
        3 => Entry { 0: command };
    }
    Reply, 1, {
        0 => Done {};
        1 => Ran { revision: revision, outcome: outcome };
        2 => Prepared { index: index, verdicts: verdicts };
        3 => Probed { revision: revision, verdicts: verdicts };
        4 => Finished { revision: revision, outcomes: outcomes };
        5 => Committed { 0: record };
        6 => Conflict {};
        7 => NotOwner {};
        8 => TooLarge {};
        9 => Refused { 0: refusal };
        10 => Receiving { 0: cursor };
        11 => Purging {};
        12 => Page { 0: page };
        13 => Events { events: events, next: next };
        14 => Compacted { 0: revision };
        15 => Summary { 0: summary };
        16 => Unchanged { 0: error };
        17 => Removed {};
        18 => Failed { 0: failure };
        19 => Measured { bytes: bytes, next: next };
        20 => Waiting { 0: index };
    }
}
