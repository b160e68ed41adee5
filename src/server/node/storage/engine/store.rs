//! A store: an ordered map of rows on disk, with atomic and durable writes and immutable views.
//!
//! No store knows about keys, history or leases. Each has a single map, so no crash can leave two tables at different
//! entries.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fmt, io, thread};

use super::layer::split;
use super::monitor::Monitor;
use super::reclaimer::Reclaimer;
use crate::core::checkpoint::values::Space;
use crate::core::codec::{Reader, Writer};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::{IndexRow, Reference, Value};
use crate::core::raft::Bytes;
use crate::server::node::storage::corruption::{REPLACE_STORE, system_remedy};
use crate::server::node::storage::disk::is_full;

/// Sets a row, or removes it.
pub(crate) type Write = (Vec<u8>, Option<IndexRow>);

/// Rows in ascending order.
pub(super) type Rows = Box<dyn Iterator<Item = io::Result<(Key, IndexRow)>> + Send>;

/// What a library provides.
pub(super) trait Tree: Send + Sync {
    /// Writes a batch atomically and durably. Its keys ascend strictly.
    fn write(&self, batch: &[Write]) -> io::Result<()>;

    /// A view of everything that is written.
    fn view(&self) -> io::Result<Arc<dyn TreeView>>;

    /// The space that its files take.
    fn disk_bytes(&self) -> io::Result<u64>;

    /// The same without the files that only old views and running compactions need.
    fn lasting_bytes(&self) -> io::Result<u64> {
        self.disk_bytes()
    }

    /// The memory that it takes beside its cache, as far as that grows with its rows.
    fn resident_bytes(&self) -> u64 {
        0
    }

    /// The number of deleted rows that a scan still has to pass.
    fn tombstones(&self) -> u64 {
        0
    }

    /// Whether it rewrites large values in each compaction, as the trees of release 0.1.1 do.
    fn compacts_values(&self) -> bool {
        false
    }

    /// The hits and misses of its cache.
    fn cache_reads(&self) -> [u64; 2];
}

/// An immutable view of a [`Tree`].
pub(super) trait TreeView: Send + Sync {
    fn get(&self, key: &[u8]) -> io::Result<Option<IndexRow>>;

    /// The rows from `from` on and before `until`. Without `has_bytes`, the rows may lack their bytes.
    fn scan(self: Arc<Self>, from: Vec<u8>, until: Option<Vec<u8>>, has_bytes: bool) -> Rows;
}

/// Marks a record that has a reference in place of its value. No revision has this bit.
const IS_APART: u64 = 1 << 63;

/// Appends the value that holds a row in a tree.
pub(super) fn encode_row(IndexRow { words, value }: &IndexRow, out: &mut Vec<u8>) {
    out.put_u64(if matches!(value, Value::Apart(_)) { words[0] | IS_APART } else { words[0] });
    words[1..].iter().for_each(|word| out.put_u64(*word));
    match value {
        Value::Inline(bytes) => out.extend_from_slice(bytes),
        Value::Apart(Reference { id, length }) => {
            out.put_u64(*id);
            out.put_u32(*length);
        }
    }
}

pub(super) fn decode_row(key: &[u8], value: &[u8], has_bytes: bool) -> io::Result<IndexRow> {
    let mut reader = Reader::new(value);
    let mut words = [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
    // Only a record begins with a revision. In any other row, that bit is part of the word.
    let is_apart = words[0] & IS_APART != 0 && split(key).is_some_and(|(space, _)| Space::has_records(space));
    if is_apart {
        words[0] &= !IS_APART;
        let reference = Reference { id: reader.u64()?, length: reader.u32()? };
        return Ok(IndexRow { words, value: Value::Apart(reference) });
    }
    let bytes = if has_bytes { &value[reader.offset()..] } else { &[] };
    Ok(IndexRow { words, value: Value::Inline(Bytes::from(bytes)) })
}

/// The message of a failed operation on a store. An error of the disk has named the operation and the file already.
pub(super) fn in_store(operation: &str, name: &str, error: &impl fmt::Display) -> String {
    let message = error.to_string();
    let is_named = message.starts_with("cannot ") && message.contains(name);
    if is_named { message } else { format!("cannot {operation} {name}: {message}") }
}

/// The name and the role of a store, which its tree needs too.
#[derive(Debug)]
pub(super) struct Role {
    pub(super) name: String,
    pub(super) monitor: Arc<Monitor>,
    pub(super) reclaimer: Weak<Reclaimer>,
    pub(super) full_disk_pause: Duration,
    /// Whether the member runs on this store. Any other store is given up when the disk is full.
    pub(super) is_live: AtomicBool,
    /// Whether its writer is gone. The directory may then belong to another process.
    pub(super) is_closed: AtomicBool,
    /// The first read that failed. Clients may read a store before the flush thread has made it live.
    pub(super) failure: OnceLock<String>,
}

impl Role {
    pub(super) fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Relaxed)
    }

    /// Repeats a write while the disk is full, if the store is live. The server refuses clients' writes meanwhile.
    pub(super) fn with_space(&self, mut write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        loop {
            match write() {
                Err(error) if is_full(&error) && self.is_live() => {}
                outcome => return outcome,
            }
            // The member itself may hold the space, and no other thread would free it.
            if let Some(reclaimer) = self.reclaimer.upgrade()
                && reclaimer.make_room()?
            {
                continue;
            }
            self.monitor.is_full.store(true, Ordering::Relaxed);
            self.monitor.check_running()?;
            thread::sleep(self.full_disk_pause);
        }
    }

    /// Notes a read that failed, which stops the member if this is its store.
    pub(super) fn unreadable(&self, error: io::Error) -> EngineError {
        let remedy = system_remedy(&error.to_string()).unwrap_or(REPLACE_STORE);
        let reason = format!("{}. {remedy}", in_store("read", &self.name, &error));
        self.failure.get_or_init(|| reason.clone());
        EngineError { reason }
    }
}

/// An open store.
pub(crate) struct Store {
    pub(super) tree: Box<dyn Tree>,
    pub(super) role: Arc<Role>,
}

impl Store {
    /// The name of its file or directory.
    pub(crate) fn name(&self) -> &str {
        &self.role.name
    }

    /// Writes a batch atomically and durably.
    pub(super) fn write(&self, batch: &[Write]) -> io::Result<()> {
        let written = if batch.is_empty() { Ok(()) } else { self.tree.write(batch) };
        if self.role.is_live() {
            self.role.monitor.is_full.store(false, Ordering::Relaxed);
        }
        written.map_err(|error| io::Error::new(error.kind(), in_store("write", self.name(), &error)))
    }
}

/// The writes of a batch to the keys before `until`, or all of them.
pub(super) fn writes_before<'a>(batch: &'a [Write], until: Option<&[u8]>) -> &'a [Write] {
    let Some(until) = until else { return batch };
    &batch[..batch.partition_point(|(key, _)| key.as_slice() < until)]
}
