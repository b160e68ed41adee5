//! The rows of the index: the live keys and the `Past` table, without the large values that an engine stores apart.
//!
//! A reader that needs no value walks these rows and loads nothing. An update or a delete moves the row into `Past` as
//! it is, so its value is neither read nor written again. References are local to one store: they appear in no
//! [`Record`], snapshot, hash or [`Usage`](super::Usage).

use super::tables::{Row, Tables};
use crate::core::kv::{Compare, EngineError, Key, KeyRange, KeyValue, LeaseId, Record, Revision, Target};
use crate::core::raft::Bytes;

/// Names a value that is stored apart from its row.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    pub(crate) id: u64,
    pub(crate) length: u32,
}

/// The bytes of a row, or where they are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Value {
    Inline(Bytes),
    Apart(Reference),
}

/// A [`Row`] as its engine stores it. Its reference is valid only in the state from which it was read.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexRow {
    pub(crate) words: [u64; 4],
    pub(crate) value: Value,
}

/// The item of an iterator over the index.
pub(crate) type Indexed = Result<(Key, IndexRow), EngineError>;

impl From<Row> for IndexRow {
    fn from(Row { words, bytes }: Row) -> IndexRow {
        IndexRow { words, value: Value::Inline(bytes) }
    }
}

impl From<Record> for IndexRow {
    fn from(record: Record) -> IndexRow {
        Row::from(record).into()
    }
}

impl IndexRow {
    /// The length of the value, wherever it is.
    pub(crate) fn value_bytes(&self) -> usize {
        match &self.value {
            Value::Inline(bytes) => bytes.len(),
            Value::Apart(reference) => reference.length as usize,
        }
    }

    /// The length of the value if it is in the row, or else 0.
    pub(crate) fn inline_bytes(&self) -> usize {
        if let Value::Inline(bytes) = &self.value { bytes.len() } else { 0 }
    }

    pub(crate) fn reference(&self) -> Option<Reference> {
        if let Value::Apart(reference) = self.value { Some(reference) } else { None }
    }

    #[cfg(feature = "server")]
    pub(crate) fn create_revision(&self) -> Revision {
        Revision(self.words[0])
    }

    pub(crate) fn mod_revision(&self) -> Revision {
        Revision(self.words[1])
    }

    pub(crate) fn lease(&self) -> LeaseId {
        LeaseId(self.words[3].cast_signed())
    }

    /// The row with its value from `view`.
    pub(crate) fn load(self, view: &(impl Tables + ?Sized)) -> Result<Row, EngineError> {
        let bytes = match self.value {
            Value::Inline(bytes) => bytes,
            Value::Apart(reference) => view.value(reference)?,
        };
        Ok(Row { words: self.words, bytes })
    }

    /// The key with its record. Without `has_value`, the value is empty and nothing is read.
    pub(crate) fn key_value(
        self,
        key: Key,
        view: &impl Tables,
        has_value: bool,
    ) -> Result<KeyValue, EngineError> {
        let record = if has_value { self.load(view)?.into() } else { self.with_value(Bytes::default()) };
        Ok(KeyValue { key, record })
    }

    /// The record with another value.
    pub(crate) fn with_value(&self, bytes: Bytes) -> Record {
        Row { words: self.words, bytes }.into()
    }
}

/// Whether a compare holds in `view`, or `None` if its range has no key. Only a compare of values reads any.
pub(crate) fn verdict(compare: &Compare, view: &impl Tables) -> Result<Option<bool>, EngineError> {
    let holds_for = |row: IndexRow| -> Result<bool, EngineError> {
        // A value in the row costs no read. One that is stored apart is loaded only if it is compared.
        let has_record = row.reference().is_none() || matches!(compare.target, Target::Value(_));
        let record = if has_record { row.load(view)?.into() } else { row.with_value(Bytes::default()) };
        Ok(compare.holds_for(Some(&record)))
    };
    if let KeyRange::One(key) = &compare.keys {
        return view.index_get(key)?.map(|(_, row)| holds_for(row)).transpose();
    }
    // As in etcd, a compare of a range must hold for every key in it.
    let mut verdict = None;
    for found in view.index_range(&compare.keys) {
        let (_, row) = found?;
        if !holds_for(row)? {
            return Ok(Some(false));
        }
        verdict = Some(true);
    }
    Ok(verdict)
}
