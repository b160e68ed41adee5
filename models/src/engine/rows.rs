//! The tiny maps of the model, and the committed log that they are compared with.

use dkv::codec::to_bytes;
use dkv::kv::{Command, Delete, KeyRange, Op, Put};
use dkv::raft::{Bytes, Entry, EntryId, Index, Payload, Term};

/// The keys are `a`, `b` and `c`.
pub(super) const KEYS: usize = 3;

/// The value of each key. A value is the index of the entry that put it.
pub(super) type Rows = [Option<u8>; KEYS];

/// The new value of each key that has changed.
pub(super) type Layer = [Option<Option<u8>>; KEYS];

/// Writes the changes to the keys before `end`.
pub(super) fn write(rows: &mut Rows, layer: Layer, end: usize) {
    for (row, change) in rows.iter_mut().zip(layer).take(end) {
        *row = change.unwrap_or(*row);
    }
}

/// The occupied slots from key `from` on.
pub(super) fn ascending<V: Copy>(map: &[Option<V>; KEYS], from: usize) -> impl Iterator<Item = (usize, V)> {
    (from..KEYS).filter_map(|key| Some((key, map[key]?)))
}

/// The id of a committed entry. Term 2 has committed nothing.
pub(super) fn entry(index: u8) -> EntryId {
    let term = if index < 2 { index } else { 3 };
    EntryId { term: Term(term.into()), index: Index(index.into()) }
}

/// The committed entries. Each is `put KEY` or `delete KEY`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Log(Vec<(usize, Option<u8>)>);

impl Log {
    pub(super) fn push(&mut self, command: &str) {
        let (verb, key) = command.split_once(' ').expect("a command has a verb and a key");
        let key = "abc".find(key).expect("the key is a, b or c");
        self.0.push((key, (verb == "put").then_some(self.last() + 1)));
    }

    pub(super) fn last(&self) -> u8 {
        self.0.len() as u8
    }

    /// An entry as the state machine takes it. Its key and its value are one byte each.
    pub(super) fn encoded(&self, index: u8) -> Entry<Bytes> {
        let (key, value) = self.0[usize::from(index - 1)];
        let key = Bytes::from(vec![key as u8]);
        let op = match value {
            Some(value) => Op::Put(Put::new(key, vec![value])),
            None => Op::Del(Delete::new(KeyRange::One(key))),
        };
        Entry { id: entry(index), payload: Payload::Command(to_bytes(&Command::new(op)).into()) }
    }

    /// Adds the changes of the entries `after + 1..=to` to a layer.
    pub(super) fn apply(&self, after: u8, to: u8, layer: &mut Layer) {
        for &(key, value) in &self.0[after.into()..to.into()] {
            layer[key] = Some(value);
        }
    }

    /// The state after entry `index`.
    pub(super) fn fold(&self, index: u8) -> Rows {
        let mut rows = Rows::default();
        for &(key, value) in &self.0[..index.into()] {
            rows[key] = value;
        }
        rows
    }
}
