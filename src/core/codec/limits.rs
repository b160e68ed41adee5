//! The largest packet that carries entries, and the limit on an entry that follows from it.

/// The largest frame that every release accepts on the lanes for control and for entries. An earlier release closes
/// the connection at a larger one, so no sender may exceed this.
pub(crate) const PACKET_BYTES_MAX: usize = 16 << 20;

/// What an append of one entry adds to the entry's command. A forward adds less.
const APPEND_OVERHEAD_BYTES: usize = 68;

/// The largest command in a log entry. A larger one would reach no follower, and so would block every later entry.
pub(crate) const ENTRY_BYTES_MAX: usize = PACKET_BYTES_MAX - APPEND_OVERHEAD_BYTES;

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;
    use crate::core::codec::to_bytes;
    use crate::core::kv::Response;
    use crate::core::raft::{
        Bytes, Entry, EntryId, Envelope, Index, Limits, Message, NodeId, Payload, RequestId, Term,
    };
    use crate::core::replica::{self, Forward};

    type Packet = replica::Packet<Bytes, Response>;

    fn entries(count: u32, command_bytes: usize) -> Vec<Entry<Bytes>> {
        let payload = Payload::Command(Bytes::from(vec![0; command_bytes]));
        let entry = |index| Entry { id: EntryId::new(Term(1), Index(index)), payload: payload.clone() };
        (1..=u64::from(count)).map(entry).collect()
    }

    fn append_bytes(entries: Vec<Entry<Bytes>>) -> usize {
        let prev = EntryId::new(Term::ZERO, Index::ZERO);
        let message = Message::AppendEntries { prev, entries, leader_commit: Index::ZERO };
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message };
        to_bytes(&Packet::Raft { envelope, chunk: None }).len()
    }

    #[test]
    fn the_largest_entry_fits_a_frame() {
        assert_eq!(append_bytes(entries(1, ENTRY_BYTES_MAX)), PACKET_BYTES_MAX);

        let command = vec![0; ENTRY_BYTES_MAX].into();
        let forward = Forward::Propose { request: RequestId(1), term: Term(1), command };
        let packet = Packet::Forward { from: NodeId(2), to: NodeId(1), forward };
        assert!(to_bytes(&packet).len() <= PACKET_BYTES_MAX);
    }

    /// The limits of an append count [`Entry::size_bytes`]. They hold for joined appends too.
    #[test]
    fn an_append_of_several_entries_fits_a_frame() {
        let Limits { append_entries_max, append_bytes_max, .. } = Limits::default();
        let entries = entries(append_entries_max, 1);
        let counted_bytes: usize = entries.iter().map(Entry::size_bytes).sum();
        let uncounted_bytes = append_bytes(entries).saturating_sub(counted_bytes);
        assert!(append_bytes_max as usize + uncounted_bytes <= PACKET_BYTES_MAX);
    }
}
