//! The part of an engine that is always in memory, and the rows that hold it in a store.
//!
//! ```text
//! 0xF0 start   a bucket of the counts: its size in the first word
//! 0xFF         the head. Words: live bytes, history bytes, keys, leases.
//!              Bytes: "DKVSTOR1"  log:8  was live:1  packed percent:8  position  sessions  notes
//!              From level 3 on: "DKVSTOR2", the same, next value:8  first unconverted row:option(bytes)
//! ```
//!
//! A store without a head is incomplete. The head sorts last, so a copy in key order gets it with its last rows.

use std::io;
use std::sync::Arc;

use super::base::Base;
use super::layer::{prefix, split, stored_key};
use super::map::Map;
use super::store::Write;
use crate::core::checkpoint::values::{Space, Values};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, kv};
use crate::core::kv::{Key, Members, Position, Sessions};
use crate::core::machine::{Counts, IndexRow, Level, Meta, Row, Table, Usage, Value};

const MAGIC: &[u8; 8] = b"DKVSTOR1";
/// Release 0.1.1 refuses a store with this magic, whose rows may have references.
const MAGIC_APART: &[u8; 8] = b"DKVSTOR2";
const BUCKETS: u8 = 0xF0;
const HEAD: u8 = 0xFF;

/// The replicated state beside the rows.
#[derive(Clone, Debug)]
pub(super) struct Replicated {
    pub(super) position: Position,
    /// Copied on write, so that taking a view does not copy the sessions.
    pub(super) sessions: Arc<Sessions>,
    pub(super) members: Members,
}

impl Replicated {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.position.encode(out);
        kv::put_sessions(&self.sessions, out);
        kv::put_notes(&self.members, out);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Replicated, DecodeError> {
        let position = Position::decode(reader)?;
        Ok(Replicated {
            position,
            sessions: Arc::new(kv::sessions(reader, position)?),
            members: kv::notes(reader)?,
        })
    }
}

/// What a store records about itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    /// The id of the log that it belongs to.
    pub(super) log: u64,
    /// Whether the member has applied entries of that log to it.
    pub(super) was_live: bool,
    /// Its disk space after its last rewrite, in percent of its content.
    pub(super) packed_percent: u64,
}

/// The replicated state beside the rows, and what is derived from the rows.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) replicated: Replicated,
    pub(super) usage: Usage,
    pub(super) keys: u64,
    pub(super) leases: u64,
    pub(super) counts: Counts,
    pub(super) values: Values,
    /// A copy of the `Meta` table, which every request reads.
    pub(super) meta: Map<Option<Row>>,
}

impl Head {
    /// The head of an engine without rows.
    pub(super) fn new(replicated: Replicated) -> Head {
        let usage = Usage::default();
        let counts = Counts::of([].into_iter());
        Head {
            replicated,
            usage,
            keys: 0,
            leases: 0,
            counts,
            values: Values::default(),
            meta: Map::default(),
        }
    }

    pub(super) fn level(&self) -> Level {
        Meta::level_of(|key| self.meta_row(key))
    }

    pub(super) fn meta_row(&self, key: &[u8]) -> Option<&Row> {
        self.meta.get(key).and_then(|(_, row)| row.as_ref())
    }

    /// Appends the rows of this head to a batch. `stored` are the counts that the store has.
    pub(super) fn write(&self, origin: Origin, stored: Option<&Counts>, batch: &mut Vec<Write>) {
        self.write_counts(stored, batch);
        batch.push((vec![HEAD], Some(self.to_row(origin).into())));
    }

    /// Appends the buckets that differ from `stored`, in the order of their keys.
    fn write_counts(&self, stored: Option<&Counts>, batch: &mut Vec<Write>) {
        let mut old = stored.into_iter().flat_map(Counts::buckets).peekable();
        for (start, size) in self.counts.buckets() {
            let mut old_size = None;
            while let Some((old_start, size)) = old.next_if(|(old_start, _)| *old_start <= start) {
                if old_start == start {
                    old_size = Some(size);
                } else {
                    batch.push((stored_key(BUCKETS, old_start), None));
                }
            }
            if old_size != Some(size) {
                let row = Row { words: [size.into(), 0, 0, 0], ..Row::default() };
                batch.push((stored_key(BUCKETS, start), Some(row.into())));
            }
        }
        for (old_start, _) in old {
            batch.push((stored_key(BUCKETS, old_start), None));
        }
    }

    fn to_row(&self, origin: Origin) -> Row {
        let is_apart = self.level() >= Level::QUEUES;
        let mut bytes = if is_apart { MAGIC_APART } else { MAGIC }.to_vec();
        bytes.put_u64(origin.log);
        bytes.put_bool(origin.was_live);
        bytes.put_u64(origin.packed_percent);
        self.replicated.encode(&mut bytes);
        if is_apart {
            bytes.put_u64(self.values.next);
            bytes.put_bool(self.values.unconverted.is_some());
            if let Some((space, key)) = &self.values.unconverted {
                bytes.put_bytes(&stored_key(prefix(*space), key));
            }
        }
        let words = [self.usage.live_bytes, self.usage.history_bytes, self.keys, self.leases];
        Row { words, bytes: bytes.into() }
    }

    /// Reads the head of a store, unless the store is incomplete.
    pub(super) fn read(base: &Base) -> io::Result<Option<(Head, Origin)>> {
        let Some(row) = base.get(&[HEAD])? else { return Ok(None) };
        let Row { words: [live_bytes, history_bytes, keys, leases], bytes } = whole(row);
        let Some(fields) = bytes.strip_prefix(MAGIC).or(bytes.strip_prefix(MAGIC_APART)) else {
            let reason = "its format is unknown: use the version of dkv that wrote it, or a later one";
            return Err(io::Error::other(reason));
        };
        let mut reader = Reader::new(fields);
        let origin = Origin { log: reader.u64()?, was_live: reader.bool()?, packed_percent: reader.u64()? };
        let replicated = Replicated::decode(&mut reader)?;
        let mut values = Values::unconverted();
        if bytes.starts_with(MAGIC_APART) {
            values.next = reader.u64()?;
            values.unconverted = reader.option(|reader| {
                let (space, key) = split(reader.bytes()?).ok_or(reader.error("unknown table"))?;
                Ok((space, key.into()))
            })?;
        }
        reader.finish()?;

        let counts = read_counts(base)?;
        let meta = read_meta(base)?;
        let usage = Usage { live_bytes, history_bytes };
        Ok(Some((Head { replicated, usage, keys, leases, counts, values, meta }, origin)))
    }
}

fn read_counts(base: &Base) -> io::Result<Counts> {
    let mut buckets = Vec::new();
    for found in base.scan(vec![BUCKETS], Some(vec![BUCKETS + 1]), true) {
        let (key, row) = found?;
        buckets.push((Key::from(&key[1..]), row.words[0] as u32));
    }
    Counts::from_buckets(buckets).ok_or_else(|| io::Error::other("the counts of its keys are missing"))
}

fn read_meta(base: &Base) -> io::Result<Map<Option<Row>>> {
    let first = prefix(Space::Table(Table::Meta));
    let mut meta = Map::default();
    for found in base.scan(vec![first], Some(vec![first + 1]), true) {
        let (key, row) = found?;
        meta.set(&Key::from(&key[1..]), Some(whole(row)));
    }
    Ok(meta)
}

/// A row that is no record, and so has its bytes.
pub(super) fn whole(IndexRow { words, value }: IndexRow) -> Row {
    let Value::Inline(bytes) = value else { unreachable!("only a record has a reference") };
    Row { words, bytes }
}
