//! Keeps the host's [`SavedTimers`] in the file `timers`.
//!
//! The file and its thread exist only once a timer has run. Updates are not synced and errors are ignored, because an
//! older or missing value is safe.

use std::sync::Arc;
use std::time::Duration;

use crate::core::codec::{DecodeError, Reader, Writer};
use crate::core::host::SavedTimers;
use crate::core::kv::Revision;
use crate::server::handoff::{Receiver, Sender, block_on, queue};
use crate::server::node::process::Process;
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::two_slot::TwoSlotFile;

const FILE: &str = "timers";
const MAGIC: &[u8; 8] = b"DKVTIME1";

/// The event loop's handle of the file.
pub(super) struct TimerFile {
    log: u64,
    pub(super) saved: SavedTimers,
    updates: Sender<Vec<u8>>,
    /// What the thread needs, until it starts.
    unstarted: Option<(AnyDisk, Receiver<Vec<u8>>)>,
}

impl TimerFile {
    /// Reads what was saved beside the log with this id.
    pub(super) fn open<D: Disk<File: Send> + Send + Sync + 'static>(disk: &Arc<D>, log: u64) -> TimerFile {
        let disk = AnyDisk::new(Arc::clone(disk));
        let (updates, received) = queue(1);
        let found = TwoSlotFile::open_if_usable(&disk, FILE);
        let saved = found.and_then(|(_, content)| decode(&content, log).ok()).unwrap_or_default();
        TimerFile { log, saved, updates, unstarted: Some((disk, received)) }
    }

    /// Begins an update, unless nothing has changed or an update still waits.
    pub(super) fn save(&mut self, timers: SavedTimers, process: &Process) {
        if timers == self.saved {
            return;
        }
        // The previous update still waits. `saved` stays as it is, so the next call tries again.
        if self.updates.push(encode(&timers, self.log)).is_err() {
            return;
        }
        self.saved = timers;

        // The first update starts the thread.
        if let Some((disk, updates)) = self.unstarted.take() {
            drop(process.spawn("timers", move || {
                write_all(&disk, updates);
                Ok(())
            }));
        }
    }
}

/// Writes each update until the event loop is gone. It creates the file if there is none that it can open.
fn write_all(disk: &AnyDisk, mut updates: Receiver<Vec<u8>>) {
    let mut file = TwoSlotFile::open_if_usable(disk, FILE).map(|(file, _)| file);
    let mut batch = Vec::new();
    while block_on(updates.take(&mut batch)).is_ok() {
        for content in batch.drain(..) {
            match &mut file {
                Some(file) => drop(file.write(&content)),
                None => file = TwoSlotFile::create(disk, FILE, &content).ok(),
            }
        }
    }
}

fn encode(timers: &SavedTimers, log: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    let nanos = |time: Duration| time.as_nanos() as u64;
    let head = [log, timers.ticks, nanos(timers.since_tick), nanos(timers.uptime)];
    let samples = timers.samples.iter().flat_map(|(at, revision)| [nanos(*at), revision.0]);
    // Release 0.1.2 takes a file with this odd word for an empty one.
    let deleted = Some(timers.deleted_bytes).filter(|bytes| *bytes > 0);
    for word in head.into_iter().chain(samples).chain(deleted) {
        bytes.put_u64(word);
    }
    bytes
}

/// The file of another log or of an unknown version counts as empty.
fn decode(content: &[u8], log: u64) -> Result<SavedTimers, DecodeError> {
    let mut reader = Reader::new(content);
    let mut timers = SavedTimers::default();
    if reader.take(MAGIC.len())? == MAGIC && reader.u64()? == log {
        timers.ticks = reader.u64()?;
        timers.since_tick = Duration::from_nanos(reader.u64()?);
        timers.uptime = Duration::from_nanos(reader.u64()?);
        while let Ok(word) = reader.u64() {
            match reader.u64() {
                Ok(revision) => timers.samples.push((Duration::from_nanos(word), Revision(revision))),
                Err(_) => timers.deleted_bytes = word,
            }
        }
    }
    Ok(timers)
}
