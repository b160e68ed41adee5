//! The encoding of a replica's inputs, used only by recordings (the `recording` module).
//!
//! An input is a tag byte followed by its fields. The WAL and the peer protocol do not use this encoding.

use alloc::vec::Vec;

use super::{DecodeError, Reader, Wire, Writer, to_bytes};
use crate::core::raft::{
    Command, Durable, EntryId, Index, Limits, MemberChange, NodeId, RequestId, SnapshotMeta, Timer,
};
use crate::core::replica::{Input, Packet, Request, SnapshotPolicy};

impl Wire for Timer {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(*self as u8);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Timer, DecodeError> {
        let tag = reader.tag(Timer::ALL.len() as u8)?;
        Ok(Timer::ALL[usize::from(tag)])
    }
}

impl Wire for MemberChange {
    const MIN_BYTES: usize = 9;

    fn encode(&self, out: &mut Vec<u8>) {
        let (tag, id) = match self {
            MemberChange::AddLearner(id) => (0, id),
            MemberChange::Promote(id) => (1, id),
            MemberChange::Remove(id) => (2, id),
        };
        out.put_u8(tag);
        id.encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<MemberChange, DecodeError> {
        let tag = reader.tag(3)?;
        let id = NodeId::decode(reader)?;
        Ok(match tag {
            0 => MemberChange::AddLearner(id),
            1 => MemberChange::Promote(id),
            _ => MemberChange::Remove(id),
        })
    }
}

/// Two values, one after the other.
struct Pair<A, B>(A, B);

impl<A: Wire, B: Wire> Wire for Pair<A, B> {
    const MIN_BYTES: usize = A::MIN_BYTES + B::MIN_BYTES;

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Pair<A, B>, DecodeError> {
        Ok(Pair(A::decode(reader)?, B::decode(reader)?))
    }
}

fn encode_pairs<A: Wire, B: Wire>(pairs: &[(A, B)], out: &mut Vec<u8>) {
    out.put_count(pairs.len());
    for (a, b) in pairs {
        a.encode(out);
        b.encode(out);
    }
}

fn decode_pairs<A: Wire, B: Wire>(reader: &mut Reader<'_>) -> Result<Vec<(A, B)>, DecodeError> {
    let pairs: Vec<Pair<A, B>> = Vec::decode(reader)?;
    Ok(pairs.into_iter().map(|Pair(a, b)| (a, b)).collect())
}

impl<C: Wire> Wire for Request<C> {
    const MIN_BYTES: usize = 5;

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Request::Propose(commands) => {
                out.put_u8(0);
                encode_pairs(commands, out);
            }
            Request::Read(request) => {
                out.put_u8(1);
                request.encode(out);
            }
            Request::ChangeMembers(request, changes) => {
                out.put_u8(2);
                request.encode(out);
                changes.encode(out);
            }
            Request::TransferLeadership(request, to) => {
                out.put_u8(3);
                request.encode(out);
                to.encode(out);
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Request<C>, DecodeError> {
        Ok(match reader.tag(4)? {
            0 => Request::Propose(decode_pairs(reader)?),
            1 => Request::Read(RequestId::decode(reader)?),
            2 => Request::ChangeMembers(RequestId::decode(reader)?, Vec::decode(reader)?),
            _ => Request::TransferLeadership(RequestId::decode(reader)?, NodeId::decode(reader)?),
        })
    }
}

impl<C: Command + Wire, A: Wire> Wire for Input<C, A> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Input::Packet(packet) => {
                out.put_u8(0);
                packet.encode(out);
            }
            Input::Timeout(timer) => {
                out.put_u8(1);
                timer.encode(out);
            }
            Input::Persisted(count) => {
                out.put_u8(2);
                out.put_u32(*count);
            }
            Input::Request(request) => {
                out.put_u8(3);
                request.encode(out);
            }
            Input::Cancel(request) => {
                out.put_u8(4);
                request.encode(out);
            }
            Input::Applied { last, responses } => {
                out.put_u8(5);
                last.encode(out);
                encode_pairs(responses, out);
            }
            Input::Compact => out.put_u8(6),
            Input::SnapshotWritten { last, size_bytes, checksum } => {
                out.put_u8(7);
                last.encode(out);
                out.put_u64(*size_bytes);
                out.put_u32(*checksum);
            }
            Input::SnapshotInstalled(last) => {
                out.put_u8(8);
                last.encode(out);
            }
            Input::SnapshotRejected(last) => {
                out.put_u8(9);
                last.encode(out);
            }
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Input<C, A>, DecodeError> {
        Ok(match reader.tag(10)? {
            0 => Input::Packet(Packet::decode(reader)?),
            1 => Input::Timeout(Timer::decode(reader)?),
            2 => Input::Persisted(reader.u32()?),
            3 => Input::Request(Request::decode(reader)?),
            4 => Input::Cancel(RequestId::decode(reader)?),
            5 => Input::Applied { last: Index::decode(reader)?, responses: decode_pairs(reader)? },
            6 => Input::Compact,
            7 => Input::SnapshotWritten {
                last: EntryId::decode(reader)?,
                size_bytes: reader.u64()?,
                checksum: reader.u32()?,
            },
            8 => Input::SnapshotInstalled(EntryId::decode(reader)?),
            _ => Input::SnapshotRejected(EntryId::decode(reader)?),
        })
    }
}

impl Wire for Limits {
    const MIN_BYTES: usize = 45;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.append_entries_max);
        out.put_u64(self.append_bytes_max);
        out.put_u32(self.inflight_appends_max);
        out.put_u64(self.inflight_bytes_max);
        out.put_u64(self.unapplied_entries_max);
        out.put_u32(self.waiting_reads_max);
        out.put_u32(self.remembered_forwards_max);
        out.put_u32(self.chunk_bytes_max);
        out.put_bool(self.eager_commit);
    }

    /// Rejects a limit of zero.
    fn decode(reader: &mut Reader<'_>) -> Result<Limits, DecodeError> {
        let offset = reader.offset();
        let limits = Limits {
            append_entries_max: reader.u32()?,
            append_bytes_max: reader.u64()?,
            inflight_appends_max: reader.u32()?,
            inflight_bytes_max: reader.u64()?,
            unapplied_entries_max: reader.u64()?,
            waiting_reads_max: reader.u32()?,
            remembered_forwards_max: reader.u32()?,
            chunk_bytes_max: reader.u32()?,
            eager_commit: reader.bool()?,
        };
        let counts = [
            limits.append_entries_max,
            limits.inflight_appends_max,
            limits.waiting_reads_max,
            limits.remembered_forwards_max,
            limits.chunk_bytes_max,
        ];
        let sizes = [limits.append_bytes_max, limits.inflight_bytes_max, limits.unapplied_entries_max];
        let is_possible = !counts.contains(&0) && !sizes.contains(&0);
        if is_possible { Ok(limits) } else { Err(DecodeError::new(offset, "a limit is zero")) }
    }
}

impl Wire for SnapshotPolicy {
    const MIN_BYTES: usize = 25;

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.every_entries);
        out.put_u64(self.keep_entries);
        out.put_bool(self.by_size);
        out.put_u64(self.log_bytes);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<SnapshotPolicy, DecodeError> {
        Ok(SnapshotPolicy {
            every_entries: reader.u64()?,
            keep_entries: reader.u64()?,
            by_size: reader.bool()?,
            log_bytes: reader.u64()?,
        })
    }
}

/// Streams the encoding of `disk` to `take` in chunks of about `piece_bytes`, so that a long log is not
/// duplicated in memory.
///
/// # Errors
/// The first error from `take`, which ends the stream.
pub fn write_durable<C: Clone + Wire, E>(
    disk: &Durable<C>,
    piece_bytes: usize,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let Durable { hard_state, snapshot, purged, entries } = disk;
    let snapshot = SnapshotMeta::clone(snapshot);
    let without_entries =
        Durable::<C> { hard_state: *hard_state, snapshot, purged: *purged, entries: Default::default() };
    let mut piece = to_bytes(&without_entries);
    // It ends with the number of entries.
    piece.truncate(piece.len() - u32::MIN_BYTES);
    piece.put_count(entries.len());
    for entry in entries {
        entry.id.term.encode(&mut piece);
        entry.payload.encode(&mut piece);
        if piece.len() >= piece_bytes {
            take(&piece)?;
            piece.clear();
        }
    }
    take(&piece)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::core::codec::from_bytes;
    use crate::core::raft::{Bytes, Configuration, Entry, Payload, Term};

    #[test]
    fn a_disk_in_pieces_is_the_disk() {
        let mut disk = Durable::<Bytes>::genesis(NodeId(1), Configuration::of_voters([NodeId(1), NodeId(2)]));
        for index in 1..=9 {
            let payload = Payload::Command(Bytes::from(vec![7; index as usize]));
            disk.entries.push_back(Entry { id: EntryId::new(Term(1), Index(index)), payload });
        }
        for piece_bytes in [1, 40, 10_000] {
            let mut whole = Vec::new();
            let mut pieces = 0;
            let written: Result<(), ()> = write_durable(&disk, piece_bytes, |piece| {
                whole.extend_from_slice(piece);
                pieces += 1;
                Ok(())
            });
            assert!(written.is_ok() && (pieces > 1) == (piece_bytes < 10_000), "{pieces}");
            assert_eq!(whole, to_bytes(&disk));
            assert_eq!(from_bytes(&whole).as_ref(), Ok(&disk));
        }
    }
}
