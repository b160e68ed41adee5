//! What a follower fetches from its leader when the log no longer reaches it: purged entries, or a piece of the store.
//!
//! ```text
//! fetch     a fetch of a copy | 3 index:8        the purged entries after this one
//! entries   0 | 1  write  crc32c:4               the leader lacks them, or a log record with them
//! ```

use super::engine::copy;
use crate::core::codec::{DecodeError, Reader, Wire, Writer, crc32c, from_bytes};
use crate::core::host::Fetched;
use crate::core::raft::{Bytes, Entry, Index, Write};

/// The tag after those of a [copy](copy::encode_fetch).
const ENTRIES: u8 = 3;

const MISSING: u8 = 0;
const FOUND: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fetch {
    Store(copy::Fetch),
    /// The purged entries after this one. Only for feature level 3.
    Entries(Index),
}

impl Fetch {
    /// The largest answer that a follower accepts.
    pub(crate) const ANSWER_BYTES_MAX: usize = copy::PIECE_BYTES_MAX;

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Fetch::Store(fetch) => copy::encode_fetch(fetch, out),
            Fetch::Entries(after) => {
                out.put_u8(ENTRIES);
                out.put_u64(after.0);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Fetch, DecodeError> {
        if reader.clone().u8()? != ENTRIES {
            return copy::decode_fetch(reader).map(Fetch::Store);
        }
        reader.u8()?;
        Ok(Fetch::Entries(Index(reader.u64()?)))
    }
}

/// The answer to [`Fetch::Entries`].
pub(crate) fn encode_entries(entries: Option<Vec<Entry<Bytes>>>) -> Vec<u8> {
    let Some(entries) = entries else { return vec![MISSING] };
    let mut out = vec![FOUND];
    Write { entries, ..Write::default() }.encode(&mut out);
    out.put_u32(crc32c(&out));
    out
}

pub(crate) fn decode_entries(bytes: &[u8]) -> Fetched {
    if bytes == [MISSING] {
        return Fetched::Missing;
    }
    let Some((content, sum)) = bytes.split_last_chunk() else { return Fetched::Failed };
    let [FOUND, record @ ..] = content else { return Fetched::Failed };
    if crc32c(content) != u32::from_le_bytes(*sum) {
        return Fetched::Failed;
    }
    match from_bytes::<Write<Bytes>>(record) {
        Ok(write) => Fetched::Entries(write.entries),
        Err(_) => Fetched::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{EntryId, Payload, Term};

    #[test]
    fn fetches_and_entries_round_trip_and_a_changed_byte_is_noticed() {
        for fetch in [Fetch::Entries(Index(7)), Fetch::Store(copy::Fetch::Checkpoint(Index(3)))] {
            let mut bytes = Vec::new();
            fetch.encode(&mut bytes);
            assert_eq!(Fetch::decode(&mut Reader::new(&bytes)), Ok(fetch));
        }
        assert_eq!(decode_entries(&encode_entries(None)), Fetched::Missing);
        let entry = Entry { id: EntryId::new(Term(2), Index(8)), payload: Payload::Command("put".into()) };
        for entries in [vec![], vec![entry]] {
            let bytes = encode_entries(Some(entries.clone()));
            assert_eq!(decode_entries(&bytes), Fetched::Entries(entries));
            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                changed[at] ^= 1;
                assert_eq!(decode_entries(&changed), Fetched::Failed);
            }
        }
    }
}
