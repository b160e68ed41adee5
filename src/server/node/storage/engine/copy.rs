//! The messages of a [copy](crate::core::checkpoint::copy), and its two ends on real stores.
//!
//! ```text
//! fetch    0 | 1 cursor | 2 index:8        start, go on, or ask for a checkpoint
//! cursor   lineage:8  number:8  applied index:8  rest: optional bytes
//! piece    0 | kind:1  cursor  position  sessions  notes  write…  then a CRC-32C of all before it
//! kind     1 the first rows | 2 further rows | 3 the changes of a flush | one of these + 4, then the state's size:8
//! write    key:bytes  0 | key:bytes  1  words:4×8  bytes | key:bytes  2  words:4×8  value:8  length:4
//! ```
//!
//! A key begins with the number of its space. The pieces are the same for all engines. The size, references and
//! the space of values occur only from level 3 on. Values follow the index, in the order in which they were written.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::base::Base;
use super::head::{Head, Replicated};
use super::layer::{SPACES, batch_bytes, change_bytes, split, stored_key};
use super::options::Options;
use super::shared::SharedEngine;
use super::store::{Write, writes_before};
use super::stored::StoredEngine;
use super::writer::Writer as StoreWriter;
use crate::core::checkpoint::copy::{Answer, Donor, Image};
use crate::core::checkpoint::values::{Space, Spaces};
use crate::core::checkpoint::{FlushId, Shipped};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, crc32c};
use crate::core::kv::{Key, KeyRange, View};
use crate::core::machine::{IndexRow, Level, Reference, Sizes, Tables, Value};
use crate::core::raft::{Bytes, Index, NodeId};
use crate::server::node::runtime::random;

pub(crate) type Cursor = crate::core::checkpoint::copy::Cursor<Vec<u8>>;
pub(crate) type Fetch = crate::core::checkpoint::copy::Fetch<Vec<u8>>;

/// The size of a piece of rows in a server.
const ROWS_BYTES: u64 = 4 << 20;

/// The largest piece that a recipient accepts: twice the flushes that any donor keeps.
pub(crate) const PIECE_BYTES_MAX: usize = 2 * Options::KEPT_FLUSH_BYTES as usize;

/// The first key after all spaces. What follows is derived, and each member derives it for itself.
const END: [u8; 1] = [SPACES];

const NOTHING: u8 = 0;
const START: u8 = 1;
const ROWS: u8 = 2;
const CHANGES: u8 = 3;
const HAS_SIZE: u8 = 4;

// What follows the key of a write.
const DELETED: u8 = 0;
const INLINE: u8 = 1;
const APART: u8 = 2;

/// What a piece says about the donor's state.
#[derive(Clone)]
struct Summary {
    replicated: Replicated,
    /// Release 0.1.1 would not understand it, so it is `None` below level 3.
    size_bytes: Option<u64>,
}

impl Summary {
    fn of(head: &Head) -> Summary {
        let size_bytes = (head.level() >= Level::QUEUES).then(|| head.usage.total_bytes());
        Summary { replicated: head.replicated.clone(), size_bytes }
    }
}

fn encode_cursor(Cursor { flush, applied, rest }: &Cursor, out: &mut Vec<u8>) {
    out.put_u64(flush.lineage);
    out.put_u64(flush.number);
    out.put_u64(applied.0);
    out.put_bool(rest.is_some());
    if let Some(rest) = rest {
        out.put_bytes(rest);
    }
}

fn decode_cursor(reader: &mut Reader<'_>) -> Result<Cursor, DecodeError> {
    let flush = FlushId { lineage: reader.u64()?, number: reader.u64()? };
    let applied = Index(reader.u64()?);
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

fn encode_row(row: Option<&IndexRow>, out: &mut Vec<u8>) {
    let Some(IndexRow { words, value }) = row else {
        out.put_u8(DELETED);
        return;
    };
    out.put_u8(if matches!(value, Value::Apart(_)) { APART } else { INLINE });
    for word in words {
        out.put_u64(*word);
    }
    match value {
        Value::Inline(bytes) => out.put_bytes(bytes),
        Value::Apart(Reference { id, length }) => {
            out.put_u64(*id);
            out.put_u32(*length);
        }
    }
}

fn decode_row(space: Space, reader: &mut Reader<'_>) -> Result<Option<IndexRow>, DecodeError> {
    // The engine expects a reference only in a record, so a peer must not put one into any other row.
    let tag_max = if space.has_records() { APART } else { INLINE };
    let tag = reader.tag(tag_max + 1)?;
    if tag == DELETED {
        return Ok(None);
    }
    let words = [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
    let value = match tag {
        INLINE => Value::Inline(Bytes::decode(reader)?),
        _ => Value::Apart(Reference { id: reader.u64()?, length: reader.u32()? }),
    };
    Ok(Some(IndexRow { words, value }))
}

/// An answer of a donor that has content.
pub(crate) struct Piece {
    kind: u8,
    /// The cursor after it.
    pub(crate) cursor: Cursor,
    summary: Summary,
    writes: Vec<(Space, Key, Option<IndexRow>)>,
}

impl Piece {
    fn encode(
        kind: u8,
        flush: FlushId,
        rest: Option<Vec<u8>>,
        Summary { replicated, size_bytes }: &Summary,
        writes: &[Write],
    ) -> Vec<u8> {
        let mut out = Vec::with_capacity(batch_bytes(writes) as usize);
        if let Some(size_bytes) = size_bytes {
            out.put_u8(kind + HAS_SIZE);
            out.put_u64(*size_bytes);
        } else {
            out.put_u8(kind);
        }
        encode_cursor(&Cursor { flush, applied: replicated.position.applied.index, rest }, &mut out);
        replicated.encode(&mut out);
        for (key, row) in writes {
            out.put_bytes(key);
            encode_row(row.as_ref(), &mut out);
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
        let content = match bytes.split_last_chunk() {
            Some((content, sum)) if crc32c(content) == u32::from_le_bytes(*sum) => content,
            _ => return Err(DecodeError::new(0, "checksum mismatch")),
        };
        let mut reader = Reader::new(content);
        let kind = reader.tag(HAS_SIZE + CHANGES + 1)?;
        if kind % HAS_SIZE == NOTHING {
            return Err(DecodeError::new(0, "unknown kind of piece"));
        }
        let size_bytes = if kind > HAS_SIZE { Some(reader.u64()?) } else { None };
        let cursor = decode_cursor(&mut reader)?;
        let replicated = Replicated::decode(&mut reader)?;
        let mut writes = Vec::new();
        while reader.remaining() > 0 {
            let (space, key) = split(reader.bytes()?).ok_or(reader.error("unknown table"))?;
            let row = decode_row(space, &mut reader)?;
            writes.push((space, key.into(), row));
        }
        Ok(Some(Piece { kind: kind % HAS_SIZE, cursor, summary: Summary { replicated, size_bytes }, writes }))
    }

    /// Whether the copy starts over with this piece.
    pub(crate) fn is_start(&self) -> bool {
        self.kind == START
    }

    /// Adds the piece to a copy. A flush may follow only when all of it is added.
    pub(crate) fn add_to(self, copy: &mut StoredEngine) -> io::Result<()> {
        let engine = &mut copy.engine;
        let apart_bytes_min = Sizes::PRODUCTION.apart_bytes_min;
        for (space, key, row) in self.writes {
            if let Some(row) = &row {
                engine.values().note::<Shipped>(space, &key, row, apart_bytes_min);
            }
            match row {
                Some(row) if self.kind != CHANGES => {
                    let arrived_bytes = if space == Space::Values { row.value_bytes() } else { 0 };
                    copy.awaited_bytes += (row.value_bytes() - row.inline_bytes()) as u64;
                    copy.awaited_bytes = copy.awaited_bytes.saturating_sub(arrived_bytes as u64);
                    engine.append(space, key, row);
                }
                row => drop(engine.set(space, key, row)?),
            }
        }
        engine.head.replicated = self.summary.replicated;
        copy.total_bytes = self.summary.size_bytes;
        Ok(())
    }
}

/// The donor of a member.
pub(crate) struct Source {
    /// The size of a piece of rows.
    rows_bytes: u64,
    state: Mutex<Option<State>>,
    /// Takes the place of `state` if the engine is in memory. The apply thread decides how long it lasts.
    image: Mutex<Weak<Image<SharedEngine>>>,
}

struct State {
    donor: Donor<Arc<KeptFlush>>,
    base: Base,
    summary: Summary,
}

/// The batch of a flush, and the donor's state after it.
struct KeptFlush {
    batch: Vec<Write>,
    summary: Summary,
}

impl Default for Source {
    fn default() -> Source {
        Source::new(ROWS_BYTES)
    }
}

impl Source {
    pub(crate) fn new(rows_bytes: u64) -> Source {
        Source { rows_bytes, state: Mutex::default(), image: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the latest base of a writer. `batch` is the flush that led to it, if there was one.
    pub(crate) fn follow(&self, writer: &StoreWriter, batch: Option<Vec<Write>>) {
        let summary = Summary::of(writer.head.as_ref().expect("a live store is complete"));
        let mut state = self.state();
        let kept = state.take().map(|state| state.donor);
        let mut donor = match kept {
            // The flushes of another lineage belong to a store that this one has replaced.
            Some(donor) if donor.latest().lineage == writer.id.lineage => donor,
            _ => Donor::new(writer.id, writer.options().kept_flush_bytes),
        };
        if let Some(batch) = batch {
            let size_bytes = batch_bytes(&batch);
            donor.flushed(Arc::new(KeptFlush { batch, summary: summary.clone() }), size_bytes);
        }
        *state = Some(State { donor, base: writer.base.clone(), summary });
    }

    /// Serves the present state of an engine in memory, for as long as the caller keeps the result.
    pub(crate) fn offer(&self, engine: &SharedEngine) -> io::Result<Option<Arc<Image<SharedEngine>>>> {
        if engine.is_on_disk() {
            return Ok(None);
        }
        let image = Arc::new(Image::new(engine.clone(), engine.position().applied.index, random()?));
        *self.image.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&image);
        Ok(Some(image))
    }

    /// Gives up the store.
    pub(crate) fn close(&self) {
        *self.state() = None;
    }

    /// The piece that follows a cursor. This blocks on the disk.
    pub(crate) fn piece(&self, to: NodeId, cursor: Option<Cursor>) -> io::Result<Vec<u8>> {
        let image = self.image.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        if let Some(image) = image {
            return piece_of_image(&image, to, cursor, self.rows_bytes);
        }
        let mut guard = self.state();
        let Some(state) = &mut *guard else { return Ok(Piece::nothing()) };
        let answer = state.donor.answer(to, cursor);
        let base = state.base.clone();
        let summary = state.summary.clone();
        drop(guard);
        let (kind, id, from) = match answer {
            Answer::UpToDate => return Ok(Piece::nothing()),
            Answer::Changes(id, flush, rest) => {
                // The recipient gets the rows from `rest` on later, with these changes in them.
                let until = rest.as_deref().unwrap_or(&END).min(&END);
                let writes = writes_before(&flush.batch, Some(until));
                return Ok(Piece::encode(CHANGES, id, rest, &flush.summary, writes));
            }
            Answer::Start(id) => (START, id, Vec::new()),
            Answer::Rows(id, from) => (ROWS, id, from.min(END.to_vec())),
        };
        let (rows, rest) = base.piece(from, Some(END.to_vec()), self.rows_bytes)?;
        Ok(Piece::encode(kind, id, rest, &summary, &rows))
    }
}

/// The rows of an engine in memory, with the keys that a store would give them. All values are in their rows.
fn piece_of_image(
    image: &Image<SharedEngine>,
    to: NodeId,
    cursor: Option<Cursor>,
    rows_bytes: u64,
) -> io::Result<Vec<u8>> {
    let (kind, id, from) = match image.answer(to, cursor) {
        Answer::Start(id) => (START, id, Vec::new()),
        Answer::Rows(id, from) => (ROWS, id, from),
        Answer::UpToDate | Answer::Changes(_, (), _) => return Ok(Piece::nothing()),
    };
    let view = &image.state;
    let summary = Summary::of(&view.head);
    let (&first_space, first_key) = from.split_first().unwrap_or((&0, &[]));
    let mut rows: Vec<Write> = Vec::new();
    let mut size_bytes = 0;
    for number in first_space..SPACES {
        let first = if number == first_space { first_key } else { &[] };
        let live = KeyRange::From(first.into());
        let found: Box<dyn Iterator<Item = _>> = match split(&[number]) {
            Some((Space::Live, _)) => Box::new(view.index_range(&live)),
            Some((Space::Table(table), _)) => {
                Box::new(view.rows(table, first.into()).map(|row| row.map(|(key, row)| (key, row.into()))))
            }
            Some((Space::Values, _)) | None => continue,
        };
        for row in found {
            let (key, row) = row?;
            let key = stored_key(number, &key);
            if size_bytes >= rows_bytes {
                return Ok(Piece::encode(kind, id, Some(key), &summary, &rows));
            }
            size_bytes += change_bytes(&key, Some(&row));
            rows.push((key, Some(row)));
        }
    }
    Ok(Piece::encode(kind, id, None, &summary, &rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_of_an_unknown_kind_is_not_taken_for_rows() {
        let summary = Summary::of(&SharedEngine::new(1).head);
        let decodes = |kind: u8| {
            let bytes = Piece::encode(kind, FlushId { lineage: 1, number: 1 }, None, &summary, &[]);
            Piece::decode(&bytes).is_ok()
        };
        assert_eq!([NOTHING, START, ROWS, CHANGES, HAS_SIZE].map(decodes), [false, true, true, true, false]);
    }
}
