//! The two kinds of file that `dkv snapshot` reads: dkv's backups and etcd's snapshots.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::codec::Crc32c;
use crate::kv::{Batch, Change, Engine, EngineError, Key, KeyRange, View};
use crate::machine::{Shipped, write_snapshot};
use crate::node::SharedEngine;
use crate::node::backup::{self, Frame, Progress, Summary};
use crate::node::storage::snapshots::{CHUNK_BYTES, Put};
use crate::tools::etcd::snapshot::{self as etcd, Converted};

/// The time between two lines about long work.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Reports on standard error how far long work is.
pub(super) fn progress(work: &str) -> impl FnMut(u64, u64) {
    let mut reported_at = Instant::now();
    move |done_bytes, total_bytes| {
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            drop(writeln!(io::stderr(), "{work}: {} of {} MiB", done_bytes >> 20, total_bytes >> 20));
        }
    }
}

/// A verified file.
pub(super) enum SnapshotFile {
    /// A backup of dkv, which is read again for each use.
    Backup(File, Frame),
    /// A snapshot of etcd. The head of its [`Summary`] is the whole store.
    Etcd {
        /// The length of the converted store's encoding.
        length_bytes: u64,
        /// Its checksum. etcd's revision does not tell apart two states whose leases or accounts differ.
        checksum: u32,
        detached_keys: usize,
    },
}

impl SnapshotFile {
    pub(super) fn open(path: &Path, skips_etcd_hash: bool) -> io::Result<(SnapshotFile, Summary)> {
        let file = File::open(path)?;
        if !etcd::is_snapshot(&file) {
            let frame = backup::open(&file, &mut progress("verifying the checksum"))?;
            let summary = frame.summarize(&file, &mut progress("verifying the keys"))?;
            return Ok((SnapshotFile::Backup(file, frame), summary));
        }
        if !skips_etcd_hash {
            etcd::check_hash(&file, &mut progress("verifying the checksum"))?;
        }
        let Converted { store, detached_keys } =
            etcd::convert(&file, &mut progress("reading etcd's revisions into memory"))?;
        let (mut length_bytes, mut sum) = (0, Crc32c::new());
        write_snapshot::<Shipped, EngineError>(&store, CHUNK_BYTES, |chunk| {
            (length_bytes, sum) = (length_bytes + chunk.len() as u64, sum.update(chunk));
            Ok(())
        })?;
        let summary = Summary {
            keys: store.key_count(),
            leases: store.lease_count(),
            hash: backup::hash(&store)?,
            head: store,
        };
        Ok((SnapshotFile::Etcd { length_bytes, checksum: sum.finish(), detached_keys }, summary))
    }

    /// Streams the snapshot of the whole store. The caller may have changed the head of `store`.
    pub(super) fn rewrite(&self, store: &Summary, progress: Progress<'_>, put: Put<'_>) -> io::Result<()> {
        match self {
            SnapshotFile::Backup(file, frame) => frame.rewrite(file, store, progress, put),
            SnapshotFile::Etcd { length_bytes, .. } => write(&store.head, *length_bytes, progress, put),
        }
    }

    /// Streams the snapshot of `head` with those keys of `store` that `keeps` accepts.
    pub(super) fn extract(
        &self,
        store: &Summary,
        (head, keeps): (&SharedEngine, &dyn Fn(&Key) -> bool),
        progress: Progress<'_>,
        put: Put<'_>,
    ) -> io::Result<()> {
        match self {
            SnapshotFile::Backup(file, frame) => frame.extract(file, head, keeps, progress, put),
            SnapshotFile::Etcd { length_bytes, .. } => {
                let (mut part, mut changes) = (head.clone(), Vec::new());
                for kv in store.head.range(&KeyRange::all()) {
                    changes.extend(Some(kv?).filter(|kv| keeps(&kv.key)).map(Change::Put));
                }
                part.commit(Batch { changes, sessions: Vec::new(), note: None, position: head.position() })?;
                write(&part, *length_bytes, progress, put)
            }
        }
    }
}

fn write(store: &SharedEngine, total_bytes: u64, progress: Progress<'_>, put: Put<'_>) -> io::Result<()> {
    let mut done_bytes = 0;
    write_snapshot::<Shipped, _>(store, CHUNK_BYTES, |chunk| {
        done_bytes += chunk.len() as u64;
        progress(done_bytes, total_bytes);
        put(chunk)
    })
}
