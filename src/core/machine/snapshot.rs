//! Snapshots of the state machine. At level 1 they have version 1 or 2 of [`codec::kv`](crate::core::codec::kv).
//!
//! ```text
//! snapshot  version:1=3  term:8  index:8  revision:8  session ttl:8  sessions:list  notes:list  item…  end:1=0
//! item      1 key | 2 table:1  key:bytes  words:4×8  bytes
//! ```
//!
//! The live keys come first, then the rows by table and key, all strictly ascending. The first row is the [`Meta`] row.
//! Rows that await the sweep are left out, so equal logs give equal bytes.
//!
//! The *sweep* removes the rows of history that a compaction has made obsolete. A *level* is the cluster's feature
//! level, which says which commands its members may log.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

#[cfg(feature = "server")]
pub(super) mod rewrite;

use alloc::vec::Vec;

use super::history::{ChangeId, is_escaped, is_obsolete};
use super::leases::ID_BYTES;
use super::meta::{self, Level, Meta};
use super::rules::Rules;
use super::tables::{Row, RowChange, Table, TableEngine, Tables, commit_rows};
use crate::core::codec::pieces::Pieces;
use crate::core::codec::{DecodeError, Reader, Wire, Writer, kv as v1};
use crate::core::kv::{self, EngineError, Key, KeyRange, KeyValue, Position, Revision};

const VERSION: u8 = 3;

const END: u8 = 0;
const KEY: u8 = 1;
const ROW: u8 = 2;

/// Streams a snapshot of `view` to `take`. Every piece except the last has at least `piece_bytes` bytes.
///
/// # Errors
/// An error from the engine or from `take`.
pub fn write_snapshot<R: Rules, E: From<EngineError>>(
    view: &impl Tables,
    piece_bytes: usize,
    mut take: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let meta = Meta::of(view)?;
    // At level 1, a member with an older release may have to read the snapshot.
    if meta.level == Level::FIRST && !R::writes_tables_at_level_1() {
        return v1::write_snapshot::<kv::Shipped, E>(view, piece_bytes, take);
    }

    let mut piece = Vec::new();
    put_head(view, &mut piece);
    let mut flush = |piece: &mut Vec<u8>| {
        if piece.len() >= piece_bytes {
            take(piece)?;
            piece.clear();
        }
        Ok::<(), E>(())
    };
    for kv in view.range(&KeyRange::all()) {
        piece.put_u8(KEY);
        kv?.encode(&mut piece);
        flush(&mut piece)?;
    }
    for table in Table::ALL.into_iter().filter(|table| R::snapshot_has(*table)) {
        for found in view.rows(table, "".into()) {
            let (key, row) = found?;
            // Members sweep at different times. Without the obsolete rows, their snapshots are still equal.
            if !is_obsolete::<R>(&meta, table, &key, &row.words) && R::snapshot_has_row(table, &key) {
                put_row(table, &key, &row, &mut piece);
                flush(&mut piece)?;
            }
        }
    }
    piece.put_u8(END);
    take(&piece)
}

/// Encodes what precedes the items of a snapshot.
fn put_head(view: &impl Tables, piece: &mut Vec<u8>) {
    piece.put_u8(VERSION);
    view.position().encode(piece);
    v1::put_sessions(view.sessions(), piece);
    v1::put_notes(view.members(), piece);
}

fn put_row(table: Table, key: &Key, row: &Row, piece: &mut Vec<u8>) {
    piece.extend([ROW, table as u8]);
    key.encode(piece);
    for word in row.words {
        piece.put_u64(word);
    }
    row.bytes.encode(piece);
}

/// A decoded snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    store: kv::Snapshot,
    rows: Vec<RowChange>,
}

/// A part of a snapshot.
pub(crate) enum Item {
    /// The first part. It has no keys.
    Head(kv::Snapshot),
    Key(KeyValue),
    Row(Table, Key, Row),
}

/// Decodes a snapshot of any version, and passes each part to `take`. `more` appends the next piece to the buffer, and
/// returns false at the end.
pub(crate) fn read_items<E: From<DecodeError>>(
    more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>,
    mut take: impl FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let mut pieces = Pieces::new(more);
    // Older versions count their keys and have no rows.
    let (head, mut keys_left) = if pieces.next(|reader| reader.clone().u8())? == VERSION {
        (pieces.next(head)?, None)
    } else {
        pieces.next(v1::snapshot_head).map(|(head, count)| (head, Some(count)))?
    };
    let mut order = Order { revision: head.position.revision, last_key: None, last_row: None };
    take(Item::Head(head))?;

    loop {
        let item = match &mut keys_left {
            None => pieces.next(|reader| order.item(reader))?,
            Some(0) => None,
            Some(count) => {
                *count -= 1;
                Some(pieces.next(|reader| order.key(reader))?)
            }
        };
        let Some(item) = item else { return pieces.finish() };
        match &item {
            Item::Key(kv) => order.last_key = Some(kv.key.clone()),
            Item::Row(table, key, _) => order.last_row = Some((*table, key.clone())),
            Item::Head(_) => {}
        }
        take(item)?;
    }
}

/// The feature level of a snapshot. It is stated after the keys, and this reads no further.
#[cfg(feature = "server")]
pub(crate) fn read_level<E: From<DecodeError>>(
    mut more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>,
) -> Result<Level, E> {
    // The first row states the level. The input then ends early, and the error that this causes is ignored.
    let level = core::cell::Cell::new(None);
    let read = read_items(
        |buffer| if level.get().is_none() { more(buffer) } else { Ok(false) },
        |item| {
            if let (Item::Row(_, _, row), None) = (item, level.get()) {
                level.set(Some(Meta::of_row(&row).level));
            }
            Ok(())
        },
    );
    match level.get() {
        Some(level) => Ok(level),
        // A snapshot of level 1 has no rows.
        None => read.map(|()| Level::FIRST),
    }
}

impl Snapshot {
    /// Decodes a snapshot of any version. `more` appends the next piece to the buffer, and returns false at the end.
    ///
    /// # Errors
    /// An error from `more`, or the bytes are not a valid snapshot.
    pub fn read<E: From<DecodeError>>(
        more: impl FnMut(&mut Vec<u8>) -> Result<bool, E>,
    ) -> Result<Snapshot, E> {
        let mut head = None;
        let mut keys = Vec::new();
        let mut rows = Vec::new();
        read_items(more, |item| {
            match item {
                Item::Head(store) => head = Some(store),
                Item::Key(kv) => keys.push(kv),
                Item::Row(table, key, row) => rows.push(RowChange::new(table, key, Some(row))),
            }
            Ok(())
        })?;
        Ok(Snapshot { store: kv::Snapshot { keys, ..head.expect("the head comes first") }, rows })
    }

    /// Decodes a snapshot that is all in memory.
    pub fn from_bytes(bytes: &[u8]) -> Result<Snapshot, DecodeError> {
        let mut rest = Some(bytes);
        Snapshot::read(|buffer| {
            let Some(bytes) = rest.take() else { return Ok(false) };
            buffer.extend_from_slice(bytes);
            Ok(true)
        })
    }

    /// The position of the state.
    #[must_use]
    pub fn position(&self) -> Position {
        self.store.position
    }

    /// Replaces all content of an engine.
    pub(crate) fn install<R: Rules>(self, engine: &mut impl TableEngine) -> Result<(), EngineError> {
        let Snapshot { mut store, rows } = self;
        // The stored revision counts. The newest key does not tell it, because the last change may have been a delete.
        let newest = || store.keys.iter().map(|kv| kv.record.mod_revision).max().unwrap_or_default();
        store.position.revision = R::restored_revision(store.position.revision, newest);
        engine.replace(store)?;
        commit_rows(engine, rows)
    }
}

/// What the next item of a snapshot is checked against.
struct Order {
    revision: Revision,
    last_key: Option<Key>,
    last_row: Option<(Table, Key)>,
}

impl Order {
    fn key(&self, reader: &mut Reader<'_>) -> Result<Item, DecodeError> {
        v1::snapshot_key(reader, self.last_key.as_ref(), self.revision).map(Item::Key)
    }

    /// Decodes an item, or the end.
    fn item(&self, reader: &mut Reader<'_>) -> Result<Option<Item>, DecodeError> {
        let invalid = reader.error("a snapshot item is out of order or malformed");
        match reader.tag(3)? {
            END if self.last_row.is_none() => Err(reader.error("the snapshot lacks its feature level")),
            END => Ok(None),
            KEY if self.last_row.is_none() => self.key(reader).map(Some),
            // All keys precede the first row.
            KEY => Err(invalid),
            _ => self.row(reader)?.map(Some).ok_or(invalid),
        }
    }

    /// Decodes a row. Returns `None` if it is out of order, or if its key does not fit its table.
    fn row(&self, reader: &mut Reader<'_>) -> Result<Option<Item>, DecodeError> {
        let table = Table::ALL[usize::from(reader.tag(Table::ALL.len() as u8)?)];
        let key = Key::decode(reader)?;
        let words = [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
        let row = Row { words, bytes: Wire::decode(reader)? };

        // The readers of these two rows trust them, so they are checked here.
        let is_meta = table == Table::Meta && *key == *meta::KEY;
        if is_meta {
            check_meta(&Meta::of_row(&row), self.revision).map_err(|why| reader.error(why))?;
        } else if table == Table::Meta && *key == *super::settings::KEY {
            super::settings::decode(&row).map_err(|_| reader.error("the settings are malformed"))?;
        }

        let ascends = match &self.last_row {
            Some((last_table, last_key)) => (*last_table, last_key) < (table, &key),
            // The first row must state the feature level.
            None => is_meta,
        };
        let is_valid = ascends && is_row_key(table, &key);
        Ok(is_valid.then_some(Item::Row(table, key, row)))
    }
}

/// Checks that this build can run a store with this state, and that its bounds fit the snapshot's revision.
fn check_meta(meta: &Meta, revision: Revision) -> Result<(), &'static str> {
    if meta.level > Level::LATEST {
        Err("the snapshot has a feature level that needs a later release")
    } else if meta.level < Level::HISTORY {
        Err("the snapshot has tables below feature level 2")
    } else if meta.compacted > Some(revision) || meta.first_event > revision.next() {
        Err("the snapshot is compacted beyond its revision")
    } else {
        Ok(())
    }
}

/// Whether a key has the form that the readers of its table rely on.
fn is_row_key(table: Table, key: &[u8]) -> bool {
    match table {
        Table::Meta => key.starts_with(meta::KEY),
        Table::Events => key.len() == ChangeId::BYTES,
        Table::Past => key.len() > ChangeId::BYTES && is_escaped(ChangeId::split(key).0),
        Table::Leases => key.len() == ID_BYTES,
        Table::Leased => key.len() >= ID_BYTES,
        Table::Stamps | Table::Feed => true,
    }
}

/// Decodes what precedes the items of a snapshot. The caller has checked the version.
fn head(reader: &mut Reader<'_>) -> Result<kv::Snapshot, DecodeError> {
    reader.u8()?;
    // One entry may take several revisions, so the log index does not bound the revision.
    let position = Position::decode(reader)?;
    if position.revision < Revision::FIRST || i64::try_from(position.revision.0).is_err() {
        return Err(reader.error("the revision is out of range"));
    }
    let sessions = v1::sessions(reader, position)?;
    let members = v1::notes(reader)?;
    Ok(kv::Snapshot { position, sessions, members, keys: Vec::new() })
}
