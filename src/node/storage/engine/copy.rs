//! The messages of a [copy](crate::checkpoint::copy), and its two ends on real stores.
//!
//! ```text
//! fetch    0 | 1 cursor | 2 index:8        start, go on, or ask for a checkpoint
//! cursor   lineage:8  number:8  applied index:8  rest: optional bytes
//! piece    0 | kind:1  cursor  position  sessions  notes  write…  then a CRC-32C of all before it
//! kind     1 the first rows | 2 further rows | 3 the changes of a flush
//! write    key:bytes  0 | key:bytes  1  words:4×8  bytes
//! ```
//!
//! A key begins with the number of its space. The pieces are the same for all engines.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::head::Replicated;
use super::layer::{Space, change_bytes};
use super::store::{Base, Write, writes_before};
use super::stored::StoredEngine;
use super::writer::Writer as StoreWriter;
use crate::checkpoint::FlushId;
use crate::checkpoint::copy::{Answer, Donor};
use crate::codec::{DecodeError, Reader, Wire, Writer, crc32c};
use crate::machine::Row;
use crate::raft::{Bytes, Index, NodeId};

pub(crate) type Cursor = crate::checkpoint::copy::Cursor<Vec<u8>>;
pub(crate) type Fetch = crate::checkpoint::copy::Fetch<Vec<u8>>;

/// The memory for flushes that recipients still need. A recipient that falls further behind starts over.
const KEPT_BYTES_MAX: u64 = 128 << 20;

/// The size of a piece of rows.
const ROWS_BYTES: u64 = 4 << 20;

/// The largest piece that a recipient accepts.
pub(crate) const PIECE_BYTES_MAX: usize = 2 * KEPT_BYTES_MAX as usize;

/// The first key after all spaces. What follows is derived, and each member derives it for itself.
const END: [u8; 1] = [Space::COUNT];

const NOTHING: u8 = 0;
const START: u8 = 1;
const ROWS: u8 = 2;
const CHANGES: u8 = 3;

fn encode_cursor(Cursor { flush, applied, rest }: &Cursor, out: &mut Vec<u8>) {
    [flush.lineage, flush.number, applied.0].into_iter().for_each(|word| out.put_u64(word));
    out.put_bool(rest.is_some());
    rest.iter().for_each(|rest| out.put_bytes(rest));
}

fn decode_cursor(reader: &mut Reader<'_>) -> Result<Cursor, DecodeError> {
    let (flush, applied) = (FlushId { lineage: reader.u64()?, number: reader.u64()? }, Index(reader.u64()?));
    Ok(Cursor { flush, applied, rest: reader.option(|reader| reader.bytes().map(<[u8]>::to_vec))? })
}

pub(crate) fn encode_fetch(fetch: &Fetch, out: &mut Vec<u8>) {
    match fetch {
        Fetch::After(None) => out.put_u8(0),
        Fetch::After(Some(cursor)) => {
            out.put_u8(1);
            encode_cursor(cursor, out);
        }
        Fetch::Checkpoint(least) => {
            out.put_u8(2);
            out.put_u64(least.0);
        }
    }
}

pub(crate) fn decode_fetch(reader: &mut Reader<'_>) -> Result<Fetch, DecodeError> {
    Ok(match reader.tag(3)? {
        0 => Fetch::After(None),
        1 => Fetch::After(Some(decode_cursor(reader)?)),
        _ => Fetch::Checkpoint(Index(reader.u64()?)),
    })
}

/// An answer of a donor that has content.
pub(crate) struct Piece {
    kind: u8,
    /// The cursor after it.
    pub(crate) cursor: Cursor,
    replicated: Replicated,
    writes: Vec<(Space, crate::kv::Key, Option<Row>)>,
}

impl Piece {
    fn encode(
        kind: u8,
        flush: FlushId,
        rest: Option<Vec<u8>>,
        replicated: &Replicated,
        writes: &[Write],
    ) -> Vec<u8> {
        let mut out = vec![kind];
        encode_cursor(&Cursor { flush, applied: replicated.position.applied.index, rest }, &mut out);
        replicated.encode(&mut out);
        for (key, row) in writes {
            out.put_bytes(key);
            out.put_bool(row.is_some());
            if let Some(row) = row {
                row.words.iter().for_each(|word| out.put_u64(*word));
                out.put_bytes(&row.bytes);
            }
        }
        out.put_u32(crc32c(&out));
        out
    }

    /// The answer that has no content.
    pub(crate) fn nothing() -> Vec<u8> {
        vec![NOTHING]
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Option<Piece>, DecodeError> {
        if bytes == [NOTHING] {
            return Ok(None);
        }
        let checked =
            bytes.split_last_chunk().filter(|(content, sum)| crc32c(content) == u32::from_le_bytes(**sum));
        let mut reader = Reader::new(checked.ok_or(DecodeError::new(0, "checksum mismatch"))?.0);
        let (kind, cursor) = (reader.tag(CHANGES + 1)?, decode_cursor(&mut reader)?);
        let (replicated, mut writes) = (Replicated::decode(&mut reader)?, Vec::new());
        while reader.remaining() > 0 {
            let (space, key) = Space::split(reader.bytes()?).ok_or(reader.error("unknown table"))?;
            let row = reader.option(|reader| {
                let words = [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
                Ok(Row { words, bytes: Bytes::decode(reader)? })
            })?;
            writes.push((space, key.into(), row));
        }
        Ok(Some(Piece { kind, cursor, replicated, writes }))
    }

    /// Whether the copy starts over with this piece.
    pub(crate) fn is_start(&self) -> bool {
        self.kind == START
    }

    /// Adds the piece to a copy. A flush may follow only when all of it is added.
    pub(crate) fn add_to(self, copy: &mut StoredEngine) -> io::Result<()> {
        for (space, key, row) in self.writes {
            match row {
                Some(row) if self.kind != CHANGES => copy.engine.append(space, key, row),
                row => copy.engine.set(space, key, row)?,
            }
        }
        copy.engine.head.replicated = self.replicated;
        Ok(())
    }
}

/// The donor of a member. It has nothing to give while the engine is in memory.
#[derive(Default)]
pub(crate) struct Source(Mutex<Option<State>>);

struct State {
    donor: Donor<Arc<(Vec<Write>, Replicated)>>,
    base: Base,
    replicated: Replicated,
}

impl Source {
    fn state(&self) -> MutexGuard<'_, Option<State>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the latest base of a writer. `batch` is the flush that led to it, if there was one.
    pub(crate) fn follow(&self, writer: &StoreWriter, batch: Option<Vec<Write>>) {
        let replicated = writer.head.as_ref().expect("a live store is complete").replicated.clone();
        let mut state = self.state();
        let kept =
            state.take().map(|state| state.donor).filter(|donor| donor.latest().lineage == writer.id.lineage);
        let mut donor = kept.unwrap_or_else(|| Donor::new(writer.id, KEPT_BYTES_MAX));
        if let Some(batch) = batch {
            let size_bytes = batch.iter().map(|(key, row)| change_bytes(key, row.as_ref())).sum();
            donor.flushed(Arc::new((batch, replicated.clone())), size_bytes);
        }
        *state = Some(State { donor, base: writer.base.clone(), replicated });
    }

    /// Gives up the store.
    pub(crate) fn close(&self) {
        *self.state() = None;
    }

    /// The piece that follows a cursor. This blocks on the disk.
    pub(crate) fn piece(&self, to: NodeId, cursor: Option<Cursor>) -> io::Result<Vec<u8>> {
        let mut guard = self.state();
        let Some(state) = &mut *guard else { return Ok(Piece::nothing()) };
        let (answer, base, replicated) =
            (state.donor.answer(to, cursor), state.base.clone(), state.replicated.clone());
        drop(guard);
        let (kind, id, from) = match answer {
            Answer::UpToDate => return Ok(Piece::nothing()),
            Answer::Changes(id, flush, rest) => {
                let writes = writes_before(&flush.0, Some(rest.as_deref().unwrap_or(&END).min(&END)));
                return Ok(Piece::encode(CHANGES, id, rest, &flush.1, writes));
            }
            Answer::Start(id) => (START, id, Vec::new()),
            Answer::Rows(id, from) => (ROWS, id, from.min(END.to_vec())),
        };
        let (rows, rest) = base.piece(from, Some(END.to_vec()), ROWS_BYTES)?;
        Ok(Piece::encode(kind, id, rest, &replicated, &rows))
    }
}
