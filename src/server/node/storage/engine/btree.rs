//! The B-tree: one table of plain bytes in redb.
//!
//! Every commit has two phases and saves the allocator's state, so opening the file after a crash does not walk it. The
//! file is never closed cleanly, which makes recovery the only way to start.

use std::io;
use std::iter;
use std::ops::Bound;
use std::sync::Arc;

use redb::{
    BackendError, Database, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, Table,
    TableDefinition,
};

use super::blocks::Blocks;
use super::store::{Rows, Tree, TreeView, Write, decode_row, encode_row};
use crate::core::kv::after_prefix;
use crate::core::machine::IndexRow;

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");

/// A row that shrinks by this much may leave its page nearly empty.
const SHRUNK_BYTES: usize = 400;

pub(super) struct BTree {
    database: Database,
    blocks: Arc<Blocks>,
}

/// After an I/O error redb fails every call without a cause, so the cause comes from the blocks.
fn failure(blocks: &Blocks, error: impl Into<redb::Error>) -> io::Error {
    blocks.first_error().unwrap_or_else(|| io::Error::other(error.into()))
}

impl BTree {
    /// Opens the tree in a file, or creates it if the file is empty.
    pub(super) fn open(blocks: Blocks, cache_bytes: u64) -> io::Result<BTree> {
        let is_new = blocks.length_bytes() == 0;
        let blocks = Arc::new(blocks);
        let mut builder = Database::builder();
        builder.set_cache_size(usize::try_from(cache_bytes).unwrap_or(usize::MAX));
        let database = builder.create_with_backend(Backend(Arc::clone(&blocks)));
        let tree = BTree { database: database.map_err(|error| failure(&blocks, error))?, blocks };
        if is_new {
            tree.write(&[])?;
        }
        Ok(tree)
    }

    fn commit(&self, batch: &[Write]) -> Result<(), redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_quick_repair(true);
        let mut table = transaction.open_table(TABLE)?;
        for space in batch.chunk_by(|(key, _), (next, _)| key.first() == next.first()) {
            // New values and events follow all rows of their space, and so do the rows of a copy or a rewrite.
            // Appending is cheaper than inserting, so each space is split at its last row.
            let end = after_prefix(&space[0].0[..1]);
            let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let last = last_key_before(&table, end)?;
            let within_count = match &last {
                Some(last) => space.partition_point(|(key, _)| key <= last),
                None => 0,
            };
            let (within, after) = space.split_at(within_count);
            change(&mut table, within)?;
            append(&mut table, end, after)?;
        }
        drop(table);
        Ok(transaction.commit()?)
    }
}

type OpenTable<'a> = Table<'a, &'static [u8], &'static [u8]>;

fn last_key_before(table: &OpenTable<'_>, end: Bound<&[u8]>) -> Result<Option<Vec<u8>>, redb::Error> {
    let Some(last) = table.range((Bound::Unbounded, end))?.next_back() else { return Ok(None) };
    let (key, _) = last?;
    Ok(Some(key.value().to_vec()))
}

fn change(table: &mut OpenTable<'_>, writes: &[Write]) -> Result<(), redb::Error> {
    let mut value = Vec::new();
    for (key, row) in writes {
        let Some(row) = row else {
            table.remove(key.as_slice())?;
            continue;
        };
        value.clear();
        encode_row(row, &mut value);
        let old_bytes = table.insert(key.as_slice(), value.as_slice())?.map(|old| old.value().len());
        // redb merges pages only after a removal. Each converted row would keep a page to itself.
        if old_bytes.is_some_and(|old_bytes| old_bytes >= value.len() + SHRUNK_BYTES) {
            table.remove(key.as_slice())?;
            table.insert(key.as_slice(), value.as_slice())?;
        }
    }
    Ok(())
}

/// Writes rows that lie between the last row before `end` and that bound. redb builds their pages once.
fn append(table: &mut OpenTable<'_>, end: Bound<&[u8]>, writes: &[Write]) -> Result<(), redb::Error> {
    let mut cursor = table.upper_bound_mut(end)?;
    let mut value = Vec::new();
    for (key, row) in writes {
        // The table has no row in this range, so a delete has nothing to remove.
        let Some(row) = row else { continue };
        value.clear();
        encode_row(row, &mut value);
        cursor.insert_before(key.as_slice(), value.as_slice())?;
    }
    Ok(cursor.close()?)
}

impl Tree for BTree {
    fn write(&self, batch: &[Write]) -> io::Result<()> {
        self.commit(batch).map_err(|error| failure(&self.blocks, error))
    }

    fn view(&self) -> io::Result<Arc<dyn TreeView>> {
        let transaction = self.database.begin_read().map_err(|error| failure(&self.blocks, error))?;
        let table = transaction.open_table(TABLE).map_err(|error| failure(&self.blocks, error))?;
        Ok(Arc::new(View { table, blocks: Arc::clone(&self.blocks) }))
    }

    fn disk_bytes(&self) -> io::Result<u64> {
        self.blocks.disk_bytes()
    }

    fn cache_reads(&self) -> [u64; 2] {
        let statistics = self.database.cache_stats();
        [statistics.read_hits(), statistics.read_misses()]
    }
}

struct View {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    blocks: Arc<Blocks>,
}

impl TreeView for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<IndexRow>> {
        let value = self.table.get(key).map_err(|error| failure(&self.blocks, error))?;
        value.map(|value| decode_row(key, value.value(), true)).transpose()
    }

    fn scan(self: Arc<Self>, from: Vec<u8>, until: Option<Vec<u8>>, has_bytes: bool) -> Rows {
        let bounds =
            (Bound::Included(from.as_slice()), until.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        match self.table.range_owned(bounds) {
            Ok(rows) => Box::new(rows.map(move |row| {
                let (key, value) = row.map_err(|error| failure(&self.blocks, error))?;
                Ok((key.value().into(), decode_row(key.value(), value.value(), has_bytes)?))
            })),
            Err(error) => Box::new(iter::once(Err(failure(&self.blocks, error)))),
        }
    }
}

#[derive(Debug)]
struct Backend(Arc<Blocks>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.length_bytes())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.noted(self.0.read(offset, out))?)
    }

    fn set_len(&self, length_bytes: u64) -> Result<(), BackendError> {
        Ok(self.0.noted(self.0.set_length(length_bytes))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.noted(self.0.sync())?)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.noted(self.0.write(offset, bytes))?)
    }
}
