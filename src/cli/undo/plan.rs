//! The keys of an undo, on disk: their [`Facts`] in a B-tree, and their old values in a plain file.

use std::fs::File;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fmt, io};

use prost::Message;
use redb::{Database, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::decision::{Facts, Old};
use crate::server::proto::KeyValue;

const CACHE_BYTES: usize = 16 << 20;

const KEYS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("keys");

fn failed(error: impl fmt::Display) -> io::Error {
    io::Error::other(format!("cannot use the temporary files: {error}. Choose another --scratch-dir"))
}

/// The files of a plan. They stay usable after their directory is removed.
pub(crate) struct PlanFiles {
    /// It is never committed, because no other process reads the plan.
    transaction: WriteTransaction,
    _database: Database,
    values: File,
}

impl PlanFiles {
    pub(crate) fn create(directory: &Path) -> io::Result<PlanFiles> {
        let database =
            Database::builder().set_cache_size(CACHE_BYTES).create(directory.join("keys")).map_err(failed)?;
        let values = File::create_new(directory.join("values")).map_err(failed)?;
        Ok(PlanFiles { transaction: database.begin_write().map_err(failed)?, _database: database, values })
    }

    pub(crate) fn plan(&self) -> io::Result<Plan<'_>> {
        Ok(Plan { keys: self.transaction.open_table(KEYS).map_err(failed)?, values: &self.values, end: 0 })
    }
}

pub(crate) struct Plan<'a> {
    keys: Table<'a, &'static [u8], &'static [u8]>,
    values: &'a File,
    /// The length of that file.
    end: u64,
}

impl Plan<'_> {
    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Facts>> {
        self.keys.get(key).map_err(failed)?.map(|row| Facts::decode(row.value()).map_err(failed)).transpose()
    }

    pub(super) fn set(&mut self, key: &[u8], facts: &Facts) -> io::Result<()> {
        self.keys.insert(key, &facts.encode_to_vec()[..]).map(drop).map_err(failed)
    }

    /// Changes the facts of a key, if the plan has it.
    pub(super) fn update(&mut self, key: &[u8], change: fn(&mut Facts)) -> io::Result<()> {
        let Some(mut facts) = self.get(key)? else { return Ok(()) };
        change(&mut facts);
        self.set(key, &facts)
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.keys.remove(key).map(drop).map_err(failed)
    }

    /// Moves `cursor` to the next key, and returns its facts. A walk starts with an empty cursor, which is no key.
    pub(crate) fn next(&self, cursor: &mut Vec<u8>) -> io::Result<Option<Facts>> {
        let found = self.keys.range((Bound::Excluded(&cursor[..]), Bound::Unbounded)).map_err(failed)?.next();
        let Some((key, row)) = found.transpose().map_err(failed)? else { return Ok(None) };
        key.value().clone_into(cursor);
        Facts::decode(row.value()).map(Some).map_err(failed)
    }

    /// Stores an old value, and returns the facts of a key that had it and is missing now.
    pub(super) fn keep(&mut self, value: &[u8], lease: i64) -> io::Result<Facts> {
        let old = Old { offset: self.end, length_bytes: value.len() as u64, lease, has_lease_ended: false };
        self.values.write_all_at(value, self.end).map_err(failed)?;
        self.end += old.length_bytes;
        Ok(Facts { old: Some(old), ..Facts::default() })
    }

    pub(super) fn value(&self, old: &Old) -> io::Result<Vec<u8>> {
        let mut value = vec![0; old.length_bytes as usize];
        self.values.read_exact_at(&mut value, old.offset).map_err(failed)?;
        Ok(value)
    }

    /// The facts of a key that now has this state, or is missing.
    pub(super) fn observe(&self, facts: Facts, current: Option<&KeyValue>) -> io::Result<Facts> {
        let Some(kv) = current else {
            return Ok(Facts { revision: 0, lease: 0, has_old_value: false, ..facts });
        };
        let has_old_value = match facts.old {
            Some(old) if old.length_bytes == kv.value.len() as u64 => self.value(&old)? == kv.value,
            _ => false,
        };
        Ok(Facts { revision: kv.mod_revision, lease: kv.lease, has_old_value, ..facts })
    }
}
