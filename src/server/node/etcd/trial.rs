//! Runs every reader of etcd's files on one directory, for the tests and the fuzzer.

use std::fs::File;
use std::io;
use std::path::Path;

use super::layout::{self, DATABASE, WAL};
use super::scratch::Scratch;
use super::snapshot;
use super::source::Source;
use crate::core::machine::{Shipped, write_snapshot};

const CACHE_BYTES: u64 = 1 << 20;

/// What the readers make of a data directory of etcd.
#[derive(Debug)]
#[non_exhaustive]
pub struct EtcdReadings {
    /// Whether the log and the database are readable, and a member may continue their cluster.
    pub is_continued: bool,
    /// Whether `dkv snapshot status` describes the database.
    pub has_status: bool,
    /// The snapshot from which a member would start.
    pub converted: io::Result<Vec<u8>>,
}

impl EtcdReadings {
    /// Reads a directory, in which it also creates a temporary store.
    ///
    /// # Errors
    /// The database cannot be opened.
    pub fn of(data: &Path) -> io::Result<EtcdReadings> {
        let database = File::open(data.join(DATABASE))?;
        // These only have to return.
        _ = snapshot::is_snapshot(&database);
        _ = snapshot::check_hash(&database, &mut |_, _| ());
        _ = layout::compare(data);
        let source = Source::read(Some(&database), &data.join(WAL));
        let is_continued =
            source.is_ok_and(|source| source.decide(false).or_else(|_| source.decide(true)).is_ok());
        let has_status = snapshot::status(&database, &mut |_, _| ()).is_ok();
        Ok(EtcdReadings { is_continued, has_status, converted: convert(&database, data) })
    }
}

fn convert(database: &File, parent: &Path) -> io::Result<Vec<u8>> {
    let scratch = Scratch::create(parent)?;
    let converted =
        snapshot::convert(database, scratch, CACHE_BYTES, [&mut |_, _| (), &mut |_, _| ()], &|| Ok(()))?;
    let mut bytes = Vec::new();
    write_snapshot::<Shipped, io::Error>(&converted.view().for_new_cluster(), usize::MAX, |piece| {
        bytes.extend_from_slice(piece);
        Ok(())
    })?;
    Ok(bytes)
}
